"""A node's cluster mode: routing, commands, slot migration, the bus and nodes.conf.

A cluster node serves its own slots and redirects requests for others (`cluster/member/routing.py`).
The two kinds of cluster share that code, the bus and slot migration. They differ in who decides:

Question                  In `cluster/plain/`, the nodes  In `cluster/managed/protocol/`, the
                                                          sentinels
------------------------  ------------------------------  ------------------------------------------
Which nodes are members?  `gossip.py`                     `view.py`

Which have failed?        `failure.py`                    `planner.py`

Who owns a slot?          `ownership.py`                  `shard_slots.py`

Who is a shard's master?  `election.py`                   `roles.py`

A plain cluster fails over as Redis Cluster does. In both kinds, a packet that depends on saved
state, such as a vote, waits until `nodes.conf` is on disk, and timeouts use the monotonic clock.

Atomic slot migration
=====================

If both nodes support it, `sentrio cluster` moves whole slots with the protocol of Valkey 9:

1. The source sends a snapshot of the slots' keys, which the target hides from clients.
2. The source sends the writes made since that snapshot began.
3. It pauses writes to these slots, sends the last ones, and lets the target take over.
4. The target claims the slots, on the bus or in the catalog, and the source deletes its keys.

The source has everything until the last step, so an earlier failure rolls the move back.
`cluster/protocol/slot_moves.py` has the rules, and `cluster/member/slot_moves/` does the I/O.

Counting keys
=============

Masters answer a router's DBSIZE at different moments, and a slot may move in between. So each also
reports which slots its answer covers, and the router asks again if a slot was counted twice or
missed (`cluster/router/planning/coverage.py`). KEYS, RANDOMKEY and INFO work the same way.

Key-by-key migration
====================

Otherwise, slots move as in Redis, with SETSLOT, MIGRATE and ASK redirects. MIGRATE does not block
the server: a guard holds back only the requests for keys in transit. An interrupted move leaves the
slot open until the command is repeated or `sentrio cluster fix` runs.

Open slots that transactions wait for
=====================================

A transaction cannot lock an open slot. Participants find each other by their locked slots, and the
target could take this one without asking. A prepared shard would then ask the wrong node for the
outcome, and abort its part of a committed transaction.

So once a transaction, a WATCH or a multi-key request has waited for `cluster-open-slot-timeout`,
the source finishes the move itself (`cluster/managed/open_slots.py`). That is safe beside a slow
tool, and continues after either side fails over. If a key is on both nodes, the source's value
wins. If the target's shard has no master, the requests fail after `router-timeout`.

The source never cancels a move, because a tool that woke up later would take keys out of a slot
that the source serves as its own.
"""
