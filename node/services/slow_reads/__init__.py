"""Slow reads, which run in forked children (`docs/reference/slow-reads.md`).

Handlers say what is slow (:mod:`sentrio.node.engine.offloading`). :mod:`.component` admits the
reads and enforces the limits, :mod:`.child` is the process, :mod:`.execution` what it does, and
:mod:`.relay` passes its output on to the client.
"""
