"""The placement policy: which shard may get a slot, for routers, nodes and tools. It does no I/O.

**Memory outranks every other reason to move a slot.** :mod:`.memory` defines how full a shard may
get. :mod:`.balancing` applies that to an operator's plans, and :mod:`.colocation` to the automatic
moves.

Hot keys move together
======================

When 20 requests per second (`router-colocation-threshold`, per worker) use the same slots of
several shards, the router moves those slots to one shard. This helps queues such as Sidekiq and
Celery. As in any resharding, a WATCH on a moved key fails once, and cluster clients get MOVED. A
request does not count if more than a fifth of its slots are rarely used, because it would still
span shards.

`router-colocation no` on each router turns this off. A shard also suspends it, and then colocation
neither takes nor brings it a slot:

While                                                      Because
---------------------------------------------------------  -----------------------------------------
A client of one of its nodes has a shard subscription      A move would end the subscription

Such a client has sent SCAN or KEYS in the last five       The scan would miss what moves
minutes, or an HSCAN, SSCAN or ZSCAN that needs another
page

`CLUSTER SUSPEND_COLOCATION milliseconds` is in force on   Backups, restores and migrations repeat
its master                                                 this on each node, and so can your own
                                                           job

The router's clients suspend nothing, since their scans and subscriptions follow a slot. Nor does
CLUSTERSCAN. `sentrio status` names the reasons, and so does `cluster_colocation_suspended_by` in
CLUSTER INFO. A scan still counts after a failover. A shard that fills up still gives slots back.

A suspension cancels a move that has begun. If it is too late for that, a SCAN or KEYS at the target
waits for the slot, for at most three seconds. In MULTI or a script, it cannot wait.

At most 32 slots and 256 MB move together, and only while all shards are serving. The target must
have spare memory and processor time, and at most 5% more slots than the source had. A moved slot
stays for five minutes. Each move takes a snapshot, so a master waits ten seconds per GB of its data
between moves.

A shard gives these slots back when its free share of `maxmemory` falls below half that of the
emptiest shard. This cannot be turned off, and a burst can still get OOM before the move ends.

Routers need not coordinate, since all apply this policy to what the nodes report.
"""
