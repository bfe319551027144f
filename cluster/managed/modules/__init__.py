"""Lets the async commands of modules use all shards.

A module's command with keys is routed like any other. An async command, such as FT.SEARCH, needs
all shards: the node that receives it calls a function on every master and merges the results. The
code, in `cluster/managed/modules/`, knows nothing about search. Plain clusters refuse such
commands.

Steps
=====

An async command runs in atomic steps, from one suspension to the next, and each step's changes are
logged as one transaction (`node/module_api/execution.py`). If the client disconnects, a read ends
and a write continues. If the server stops accepting writes midway, a command that has written gets
UNCONFIRMED.

The router sends these commands over up to 32 separate connections, so that other clients do not
wait behind them.

Each key once
=============

Each answer lists the slots that it covers, and the coordinator asks again for the rest. **A stale
view of the cluster costs a round trip, never a key.** A result is never partial, but it is no
snapshot either, since the shards answer at different instants.

- **In an atomic move,** the source stops covering a slot once the target may have taken over.
- **In a key-by-key move,** the source lists all keys that it still has in the slot, and the target
  answers without those. Functions that write wait for the end of the move.
- **Prepared transactions** may have committed, so a shard waits for them.
- **After a failover,** the call is repeated, so a function may run twice. After three seconds of
  failures, the command gets CLUSTERDOWN, and a router repeats it. One that has written gets
  UNCONFIRMED after 30 seconds.

A shard function cannot call other shards, so coordinators never wait for each other. Nodes log in
as `masteruser`, which needs all rights, and run each function with the rights of the client's user.

Links across slots
==================

A value can name other keys, as a time series names the destinations of its rules. A command reaches
those by requests (`node/engine/links.py`), so no value moves, and each shard logs its own writes.

If a command needs a link to another slot, the node changes nothing, and the router starts a
transaction. It locks and reads what the command asks for, repeats the command with the answers, and
adds the resulting writes. Keys without links never pay for this.

Metadata
========

The metadata of all modules, such as index definitions, form one *revision* of at most 4 MB, which
is stored with each shard's data. An update has three steps (`agreement.py`):

1. Give the newest committed revision to all masters. If the command has seen an older one, it
   starts over. That is how the second of two concurrent FT.CREATEs finds that its index exists.
2. Propose a successor to the catalog, by compare-and-set.
3. Spread the newest revision again, and repeat the update unless that descends from the proposal.

Masters also follow the catalog in the background. If a coordinator dies, its client gets
UNCONFIRMED, and either all shards get the update or none. A replica or a new master may briefly
lack an index.

Flushing database 0 of **any shard with slots** drops the indexes of the whole cluster.

Definitions from Redis's files get versions that depend on their history instead of the clock, so
loading such a file again does not override later changes (`node/module_api/foreign.py`).

In a router's transaction
=========================

A call between nodes sees only committed data. So in a transaction or a script, the router locks all
shards and carries the calls itself, as steps (`cluster/router/planning/modules.py`). Without a
router, a command that needs another node fails there.

A transaction's revision commits with its writes, and reaches the catalog afterwards. Its version
beats every revision in flight, and an exclusively locked shard takes no part in other updates. A
concurrent update thus either completes first or is repeated. Other clients' queries wait for that
lock too.
"""
