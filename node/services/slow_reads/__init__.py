"""Slow reads, which run in forked children (`docs/reference/memory.md`).

Command handlers decide whether a read is slow (:mod:`sentrio.node.engine.offloading`).
:mod:`.component` admits the reads and enforces the limits, :mod:`.child` manages the child process,
:mod:`.execution` is the code that the child runs, and :mod:`.relay` forwards the child's output to
the client.
"""
