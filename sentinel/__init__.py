"""The sentinel: monitors masters and clusters, and promotes replicas when a master fails.

A sentinel monitors masters as Redis Sentinel does, and also stores records and catalogs.
`sentinel/monitor/` is its state machine, and `sentinel/driver.py` connects that to the server. A
message that depends on saved state, such as a vote, waits until the config file is on disk.

Turning synchronous replication on
==================================

The sentinel with the lowest ID offers the settings to all nodes with SYNCSETUP (`sync_setup.py`).
Each node sends every sentinel a vote request without a ballot, with its own credentials. Once all
nodes are ready, the replicas adopt the settings, and then the master.

The first record needs all sentinels, and the one that made the offer may be the one that fails. So
the nodes undo the change themselves unless they are recorded in time: the master after two seconds,
while it still postpones requests (`node/replication/sync/setup.py`). They store the settings only
after that.

Monitoring a cluster
====================

Each shard with slots is one monitored master. The topology comes from the catalog alone, never from
INFO or another sentinel's hello. Nodes are identified by ID, so a pod that returns at a new address
is still the same node.

The address in `sentinel monitor-cluster` is needed only once, to learn which catalog is the
cluster's (`seeds.py`).

How a shard fails over
======================

1. The leader sends `CLUSTER FAILOVER TAKEOVER` to an in-sync replica. Choosing another takes a new
   election.
2. The replica proposes itself, and serves once the shard's record names it.
3. It enters its promotion in the catalog, and all sentinels announce `+switch-master`.

The old master becomes a replica by itself. As in Redis Cluster, it keeps its clients, and redirects
them with MOVED.

On a live master, `SENTINEL FAILOVER` starts a coordinated CLUSTER FAILOVER, and falls back to
TAKEOVER after six seconds.

Foreign servers
===============

With containers, an unrelated server may take over the address of a failed one. Making it a replica
would delete its keys. So a sentinel counts a server as down, and neither promotes nor reconfigures
it, if its replication IDs are unknown and:

The server                      Is foreign if
------------------------------  --------------------------------------------------------------------
Has replicas, or a connected    None of them is at a monitored address
master

Runs Sentrio, and has keys      It has another group ID. A former master keeps the group's ID in its
                                folder, even without persistence

Runs Redis or Valkey, and has   Its config file, executable, version, port or mode differ from those
keys                            of the last server that this sentinel saw there, or it has loaded
                                another replication history. If nothing differs, **it is demoted**

The sentinel logs what differs, SENTINEL REPLICAS shows the field `foreign-server`, and
`sentrio status` has a note. To make the server a replica all the same, send it REPLICAOF. To forget
its address, run `SENTINEL RESET`. A lone server at the current master's address stays the master
unless a replica refuses to copy it. That replica is then promoted, and the server keeps its keys.

Events
======

Sentrio adds these to the events of Redis:

Event                                Meaning
-----------------------------------  ---------------------------------------------------------------
`+monitor-cluster`,                  Monitoring starts or stops. Each shard has `+monitor` and
`-monitor-cluster`                   `-monitor`

`+slots`, `-slave`                   Slots have moved, or a replica has left its shard or address

`+takeover-sent`, `+handover-sent`   A shard's promotion was requested

`+recorded-master`                   The sentinel follows a recorded promotion, as when a node
                                     promotes itself after a power cut

`+sync-setup`                        The sentinel has turned synchronous replication on, or updated
                                     the nodes' `sync-sentinels`

`+runaway-request`                   A master is stuck in a router's request, which its successor
                                     will not be sent

`-failover-abort-master-up`,         The master has recovered, moved or been replaced by other means
`-failover-abort-master-changed`
"""
