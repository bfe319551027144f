"""The commands about the deployment as a whole (`docs/reference/router.md`).

- :mod:`.server_commands`: routes ROLE and INFO.
- :mod:`.settings`: CONFIG SET and GET, and the directives that routers copy from the nodes.
- :mod:`.info` and :mod:`.reports`: merge the masters' INFO, logs and statistics.
- :mod:`.clients` and :mod:`.monitoring`: CLIENT and MONITOR over all nodes and routers.
- :mod:`.colocation`: moves hot slots together, where :mod:`sentrio.cluster.placement` allows.
- :mod:`.worker_state` and :mod:`.worker_totals`: make a router's processes look like one.
- :mod:`.peers`: finds the nodes and the other routers, and connects to them on a client's behalf.

Command                                               Reaches                         While a shard
                                                                                      is down
----------------------------------------------------  ------------------------------  --------------
BGREWRITEAOF, SCRUB, MEMORY PURGE                     All masters and running         Fails
                                                      replicas

SAVE, BGSAVE, LASTSAVE, MEMORY reports, DEBUG         All masters, since one          Fails
RELOAD, DIGEST and SLEEP                              snapshot of each shard has all
                                                      keys

CONFIG REWRITE and RESETSTAT, ACL SAVE and LOG,       All running nodes               Skips it
SCRIPT LOAD and FLUSH, resets of logs, DEBUG's
switches

INFO, CONFIG GET, MODULE LIST, LATENCY reports,       All running masters             Skips it
HOTKEYS, PUBSUB, SCRIPT EXISTS, SHOW and KILL,
FUNCTION KILL and STATS

ACL LIST, USERS and GETUSER, FUNCTION LIST and DUMP   One master, since the nodes     Asks another
                                                      share these

LASTSAVE returns the oldest master's time, and after BGSAVE changes only when all have saved. No
single file has all keys, so with several shards `CONFIG GET dir` is refused: use
`sentrio cluster backup`. After a CONFIG SET in the same MULTI, CONFIG GET does not compare the
masters' values. HOTKEYS ranks the keys of all masters, and refuses the option SLOTS. For a request
across shards, it counts the commands that the shards execute. MODULE LIST shows the modules that
all masters have. ACL LOG has the denials of the nodes and of this router. It names the client,
except for a denial that a script catches with `pcall`, which shows the router.

Passwords
=========

The sentinels' config files contain `requirepass`, `masterauth` and password hashes, so keep them
private. In a cluster without a secret, **give every sentinel a password.** If one has none:

- Anyone who reaches the sentinels can read and change index definitions.
- `requirepass` and `masterauth` are not stored.
- Nodes with a password store no settings or functions, and report `cluster_catalog_sharing:no`. A
  change then reaches only the nodes that are up.

Clients
=======

CLIENT LIST, KILL and UNBLOCK, and MONITOR, cover the applications on every router and node, with
IDs that are unique in the cluster. They leave out replicas, sentinels and routers, and any client
of a node that takes a router's or sentinel's name.

CLIENT PAUSE pauses every router's clients and every master's writes. Clients of the nodes can still
read. Transactions across shards that are already prepared still commit. If you pause the writes of
a single master, they wait in the routers, beyond `router-timeout`, and delay no other client. They
do not count in `blocked_clients`. A blocking command keeps its own timeout, unlike in Redis, so it
may time out although its list has elements.

INFO
====

Numbers are sums over the masters, and ratios are computed from the sums, except for these:

Fields                                             Value
-------------------------------------------------  -------------------------------------------------
Server, Clients, connections, traffic, commands    This router's
and errors

The version, `rdb_last_save_time`, `aof_enabled`   The minimum

Flags, durations, statuses, counts of scripts and  The maximum, or the worst
functions

Texts on which the masters disagree, such as       Each distinct value, separated by commas
`maxmemory_policy`

The section Waits                                  That of the master with the highest 99th
                                                   percentile

`total_system_memory`                              The sum over hosts

`maxmemory`                                        0 if any master has no limit

Keyspace                                           Key counts may be inexact during faults and in
                                                   transactions, and expiry statistics while slots
                                                   move

A replica needs as much memory and disk space again, including the kept logs of `aof_history_size`.
Every node also stores all routers' subscriptions. That is `mem_router_subscriptions`, which counts
towards `maxmemory`.

`INFO router` needs no node, so it works during an outage.

SLOWLOG and statistics
======================

SLOWLOG, COMMANDLOG, LATENCY HISTOGRAM and the command statistics describe what **this router's**
clients have sent. An MSET across three shards is one MSET, and retries and calls within scripts do
not appear. Each node's own figures are in `sentrio top`.

A duration is the router's work plus each execution at a node that took at least 0.1 ms. Waiting
does not count, except in the clients' latency that `INFO router` shows. After CLIENT REPLY OFF, a
client's errors and its time at the nodes are not counted.

Stopping
========

On SIGTERM or SIGINT the router *drains*: it answers every request that it has accepted, closes each
connection between two pipelines, and exits. Later requests are not executed, so clients can safely
resend them. A client that never retries gets one error. Allow `router-drain-timeout` (15 seconds)
and a few seconds more before you kill it. `shutdown-on-sigterm now` or a second SIGINT skips the
drain.

A client that                       Is disconnected
----------------------------------  ----------------------------------------------------------------
Is idle                             After half a second

Subscribes or caches                At once. It misses messages, and must clear its cache

Is blocked                          Without losing an element. Behind other requests of a pipeline,
                                    the command times out early

Never stops sending                 After half of the timeout

Is inside WATCH or MULTI            When the transaction ends, or after three quarters of the
                                    timeout

Still lacks replies at the timeout  After an UNCONFIRMED for each

The protocol does not mark the end of a pipeline, so the router infers it from 0.1 seconds of
silence, or from a blocking command that arrives after all earlier replies. A client that stalls
within a pipeline, or never stops sending, may get only some replies. **redis-py then resends the
whole pipeline.**
"""
