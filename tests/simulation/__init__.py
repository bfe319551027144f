"""Whole servers in one process, in virtual time, with faults drawn from a seed.

A *world* is a set of servers with their network, disks, clients and faults. The same seed always
produces the same run, to the last byte (:mod:`.worlds`). Invariants are checked after each step. A
run that violates one ends with :class:`tests.workload.platform.Broken`.

The worlds of :mod:`.everything` have whole nodes, routers and sentinels under the workload of
:mod:`tests.workload`, and :mod:`.gray` and :mod:`.progress` add checks of liveness.
:mod:`.replication` has whole nodes, checked after each step. The others have the state machines of
the cluster and the sentinels, in larger numbers and for longer, and :mod:`.in_sync` those of
synchronous replication.

- :mod:`.machine_world`: what the worlds of state machines share. :mod:`.bus_world` adds the nodes
  of a cluster, :mod:`.monitoring_world` sentinels;
- :mod:`.timeline`: virtual time and the actions planned in it;
- :mod:`.clockwork`: trio in that time, and processes that stall;
- :mod:`.trace`: what has happened;
- :mod:`.schedule`: faults at times drawn from the seed;
- :mod:`.network`: connections between hosts, and their faults. Whole servers use it through
  :mod:`.sockets`, state machines through :mod:`.hosts`;
- :mod:`.stall_watch`: how a server that is held up reports that;
- :mod:`.disk`: files, and what remains of them after a power failure.

``python -m tests.simulation`` runs many seeds (:mod:`.__main__`). :mod:`.growth` counts the control
traffic of large clusters, and :mod:`.replays` has the worked examples of the kernel's guide.

Power cuts and failed fsyncs
============================

Most seeds with synchronous replication use the default `appendfsync always`, and may then lose
nothing. In `everything-sync`, `failovers`, `kills` and `shop`, half of the seeds have slow disks:
each node's fsync takes from 4 ms up to its own limit, at most 50 ms.

`power-cuts` runs a cluster or a master with sentinels, and `standalone` one node, mostly on slow
disks. Each seed has two rounds:

Round      Fault                                          What must hold
---------  ---------------------------------------------  ------------------------------------------
Power      Any set of nodes, routers and sentinels loses  Every write survives that a reply, a read,
cuts       power: between two disk operations, in a       an event, an invalidation or a
           rewrite, a slot move or a transaction across   transaction's message has revealed.
           shards, or after a blocked pop. One member     Pipelines keep their order, and no write
           may return with an empty disk                  runs twice

Failed     One fsync fails, or all do for up to 2.5       The same. No node with synchronous
fsyncs     seconds. Processes may restart, and then the   replication ends, and the shard is whole
           power is cut                                   again within eight seconds

Around each fault, extra clients write, read and watch one key without a pause, so that the cut
meets a write that is not durable yet. As on Linux, a failed fsync marks the dirty sectors as clean:
they stay readable, but a power cut leaves a hole unless they were written anew.

Every fifth seed of `power-cuts` uses `everysec` instead. A shard may then lose its last writes, but
must report that, and tear no transaction.

Progress
========

A fault that ends by itself also frees the requests that were stuck. So the world `progress`, like
TigerBeetle's liveness mode, causes one fault in the middle of a commit and leaves it in place. Once
the servers have had time to notice, it sends commands, transactions, scripts, SCAN, DBSIZE and INFO
to routers and masters. Each must succeed within two seconds, or within `router-timeout` if the
fault is slowness. These are the only exceptions, and an error may take at most 15 seconds longer
than `router-timeout`:

Fault                                     Exception                            Remedy
----------------------------------------  -----------------------------------  ---------------------
A lost shard                              Errors for its keys, and for those   `sentrio cluster fix`
                                          that its transactions may have       and `del-node`
                                          locked

CLIENT PAUSE WRITE, at a master or a      Writes on paused shards wait         CLIENT UNPAUSE
router

Full disks, in one shard or all           Errors for writes on those shards    Free space

A dead replica, with `min-sync-replicas   Errors for writes on that shard      A restart
1`

A dead replica otherwise, or a cache's    None                                 A restart
dead master

A starved node or router, or a slow link  None, even for a large MSET          Normal speed

A router that keeps stalling for over a   Errors for its own clients           Normal speed
second

After the remedy, every request must succeed, no transaction may be left, and the checks of safety
must pass. Computing takes no virtual time, so these checks say nothing about the processor time of
large requests.
"""
