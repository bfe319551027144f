"""`sentrio cluster`: the operator's tool, for managed and for plain clusters.

:mod:`.commands` has all of its command lines. Those that move slots or copy data are implemented in
`resharding/`, `backup/` and `archive/`, and the others here:

- :mod:`.membership` creates clusters and changes their members, as :mod:`.layout` plans.
- :mod:`.forming` makes a cluster match a list of nodes, with :mod:`.placement` and :mod:`.quorum`.
- :mod:`.inspection` checks a cluster, and :mod:`.users` applies its nodes' configured users.
- :mod:`.passwords` changes its password, and :mod:`.secret_rotation` its secret.

Each command asks every node for its view (`model/`), and shows its plan before it acts.

form
====

The command makes one cluster of the listed nodes, whatever their state, with as many shards as
their number allows. It is safe to run whenever a host starts, even concurrently.

State                                    What happens
---------------------------------------  -----------------------------------------------------------
There is no cluster                      It is created once all nodes respond

A node has come back empty               It becomes a replica of a shard that lacks one

There are new nodes                      They join, and new shards get an equal share of the slots

With `--prune`, a member is not listed   It is drained and removed

With `--sentinel`, the cluster has       They are replaced, and the quorum becomes a majority. Most
other sentinels                          of the present sentinels must remain and answer

Otherwise, slots and roles that you have arranged by hand stay as they are.

reshard
=======

The command moves a number of slots, or a list such as `0-99,200`, to one master. Write a single
slot as `5-5`. **It does not check that the target has room.** The plan is stored on your machine,
so to resume from another one, give a list rather than a number.

rebalance
=========

The command moves as few slots as possible to give each master a share proportional to its weight.
`--by memory` shares out the data in proportion to `maxmemory` too, and exits with 1 if a master
stays nearly full. On Redis and Valkey, it estimates a slot's size from its number of keys.

`--by load` balances keys, processor time and traffic. It needs CLUSTER SLOT-STATS (Sentrio, Valkey
8, Redis 8.2), and counts only keys unless all nodes have `cluster-slot-stats-enabled`: `yes` on
Valkey, `cpu net` on Redis.

A slot stays where it is if it would nearly fill its target. Draining a master, also with `del-node`
or `form`, is refused if the others have no room and do not evict. With
`cluster-allow-replica-migration`, a master that loses its last slot becomes a replica.

failover
========

The command promotes a replica once it is connected to its master, and waits until all nodes know.
`--force` and `--takeover` do not wait for that connection. In a plain cluster, `--takeover` even
promotes a replica that lacks its master's data. In a managed one, both need an in-sync replica and
a majority of the sentinels.

`--balance` spreads the masters over hosts and zones with as few failovers as possible. `--evacuate`
moves all masters off one host, and is refused if a shard or the sentinels' majority depends on that
host.
"""
