"""Slow reads, which run in forked children (`docs/reference/memory.md`).

Command handlers decide whether a read is slow (:mod:`sentrio.node.engine.offloading`).
:mod:`.component` admits the reads and enforces the limits, :mod:`.child` manages the child process,
:mod:`.execution` is the code that the child runs, and :mod:`.relay` forwards the child's output to
the client.

What the client sees
====================

The client counts as blocked, so its later requests, messages and invalidations wait for the reply.
With synchronous replication, the reply starts once its data are committed.

If                                             Then
---------------------------------------------  -----------------------------------------------------
The client closes its sending side more than   It is assumed to have left, and gets an error
half a second after the request

The client stops reading                       After a minute, or a second if other reads are
                                               waiting, the rest goes to its output buffer

The reply exceeds                              The client is disconnected before it receives
`client-output-buffer-limit` or                anything
`maxmemory-clients`

The child dies or is aborted                   The client gets an error, or is disconnected if it
                                               has part of the reply

The server becomes a replica                   The client is disconnected

Through the router
==================

A slow read does not hold up the router's other clients. It waits up to `router-timeout` for a free
child.

The router buffers the entire reply, so that it can repeat the read if the master dies. If the
client has pipelined a write to the same key behind the read, it gets UNCONFIRMED instead.

A read across shards, such as SUNION, copies its keys to one master. Writes to their slots wait
until that master has forked.
"""
