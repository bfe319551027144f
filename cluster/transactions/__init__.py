"""Transactions over several slots.

:mod:`.protocol` has the coordinator and the participant, without I/O. :mod:`.shard` runs the
participant on a master. Routers run the coordinator (:mod:`sentrio.cluster.router.execution`).

The router makes requests atomic across slots. For `MSET a 1 b 2`, it sends each key's master one
message, which locks, writes and prepares. **A transaction is committed once all its shards have
prepared,** so the client has its reply after one round trip, and the router keeps no state that
must outlive it.

On one node
===========

A request whose keys are on one node runs there natively, whatever their slots. If a key is
elsewhere, the node changes nothing and asks for a distributed transaction.

A script finds its keys as it runs, so a node runs it under an undo log
(`node/engine/tentative.py`). At a remote or locked key, the node rolls back, and the router runs
the script itself. It keeps doing so until the script has stayed on one shard for eight runs.

On several nodes
================

The protocol is two-phase locking with the commit of Sinfonia (SOSP 2007). The router is the
coordinator, and the masters are the participants. Both are state machines in
`cluster/transactions/protocol/`.

1. **Lock** the keys on all shards at once. On a conflict, release them all, wait and try again.
2. **Execute** in place, under an undo log. Locked keys neither expire nor are evicted.
3. **Prepare.** Each shard logs its locks, its changes and a slot of every participant.
4. **Commit.** Each shard logs its changes as ordinary commands, and releases its locks.
5. **Forget** the outcome, once all participants have it on disk, with as many copies as a write
   needs.

If the keys are known, the first three share a round trip. A client waits for these rounds:

Transaction                                                Rounds
---------------------------------------------------------  -----------------------------------------
MSET, MULTI, a pipeline with writes                        One

MGET, or a pipeline or MULTI that only reads               One, without locks. Two if a key has just
                                                           changed

Reads of hot keys, or writes that change nothing           Two: the releases prove that all locks
                                                           were held together

Conditional writes, such as DEL, that change only some     Two
shards

With PUBLISH, FLUSHALL or subscribed keyspace events       Two: these take effect at the commit

With data for a client that is blocked on several keys of  Two
one shard

COPY or SUNIONSTORE of small values                        Two: the first fetches the inputs

RENAME of a small value                                    Three

A script                                                   One more for each reply that it waits for

Commands run in step 2, with their client's rights, tracking and NO-TOUCH, and nothing is refused
later. Only flushes, changes of functions, and the BGSAVE or FUNCTION LIST that must see the result
wait for the commit, which needs no client.

A write is executed once, but logged twice. Recovery needs the prepared copy, which Redis ignores.
Redis replicas, the archive and slot moves need the ordinary one.

All shards use the router's timestamp, unless their clock is more than 250 ms from it.

Locks
=====

A key's lock implies intention locks on its slot and shard, which keep slot moves and flushes out.
FLUSHALL and backups lock whole shards. So does a script that has met eight conflicts or has no time
for more, which ensures that it finishes.

A client can have its reply before a shard has the commit. Its next command then waits at the lock.
Commands without keys, such as DBSIZE, wait for the transactions that were prepared when they
arrived (`shard/guard.py`).

Waiting for locks
=================

**A waiting transaction holds nothing, and a holder never waits,** so there is no deadlock. A
transaction queues at all its shards with one ticket from its router's Lamport clock, and tries
again when it is first everywhere. A retry keeps its ticket, so it cannot starve.

An ordinary request that waits for a lock reserves it. If a transaction finds such a lock free, the
shard runs the waiting request first, and the transaction right afterwards. Readers of a hot key
would otherwise make its next transaction fail.

A router's request cannot wait long at the node, because other clients' requests are behind it on
the same connection. The node refuses it after 50 ms, or at once while fsyncs keep locks for more
than 10 ms beyond four round trips to its replicas, which count as at most 8 ms each. Under
overload, those round trips are slow too, and a refusal would cost more than the wait. A refused
request keeps its *turn* (`cluster/router/upstream/turns.py`): the node leaves the lock reserved,
and tells the router when it is free. DBSIZE and SCAN likewise keep their place among the commits. A
turn ends when its request has run or is dropped, when its router has been silent for a second, or
when the lock's holder is in doubt.

A transaction that only reads holds its locks for no fsync, so its ticket gets a head start of eight
of its usual waits. It thus passes most waiting writes, but none that has waited longer than that.

While more than a quarter of a router's writing transactions meet a lock, they queue before their
first attempt. Routers thus take turns at a hot key.

Large values
============

A command that needs whole values, such as SINTER, runs at the shard with the largest one. Values
above `cluster-transaction-chunk-size` travel in chunks (`shard/transfers.py`).

A large result is built and replicated under a temporary key, so the commit is only a RENAME. That
key's deadline is in the past, so every kind of replica hides it, and the master deletes it if the
transaction aborts.

Optimistic reads
================

A batch that only has reads of single keys, MGET, EXISTS and TOUCH first tries to do without locks
(`protocol/optimistic.py`). Each reply of a master carries its *position*, a counter, and the master
stamps a slot with the next position whenever one of its keys changes.

1. The router sends each shard its reads, and the last position that it has from that shard. If no
   slot has a later stamp, all replies were true at the moment of sending.
2. Otherwise, a second round checks that nothing has changed since the first one. If only one shard
   had changed, only the others are asked. So neither a client's own write nor one shard's hot keys
   cost more than two rounds.
3. If that fails too, the batch runs with locks, and so do the next eight that use any of its slots.
   The nodes then execute the reads again, which shows in their `commandstats`, but not in the
   router's, nor in `keyspace_hits` and `keyspace_misses`.

A transaction stamps its keys at its commit. Expiry and eviction stamp a key too, and flushes, swaps
and loads stamp all slots. A position never gets too old, but is void after a restart, a failover or
a slot move. Replies wait for the lease, and for the commit of their keys' last changes. If that
would take an fsync, a batch of several clients is declined, and each of them reads alone.

A shard sends the batch straight to step 3 in these cases (`shard/reads.py`):

- A key is locked for writing, or its slot is moving.
- A key or field has expired by only one of the two clocks, or these are more than 250 ms apart.
- A read is slow enough for a child process.
- `keymiss` events are on, which a repeated read would emit twice.

Modules' commands always take locks, since they may depend on more than their keys.

Failures
========

Fault                               Outcome
----------------------------------  ----------------------------------------------------------------
The router dies before a shard has  The shard aborts when the connection closes, or after a second
prepared                            of silence

The router dies later               Each shard asks the others. It commits if one has committed or
                                    all have prepared, and aborts if one lacks the transaction. Its
                                    keys stay locked while a participant has no master

That question overtakes a shard's   A fencing token makes the shard refuse the request
first request

A master fails                      Its successor has the prepared part or never will. The router
                                    finds out which

A commit or a rollback fails        The master exits before any reply, and its successor has the
halfway, with an unexpected error   part

A master stops answering            New transactions get its locks before they prepare elsewhere, so
                                    they can still abort

A slot is about to move             The move waits until the slot's transactions are forgotten

Slow is not dead
================

A shard cannot tell a late request from a wrong clock, nor a busy router from a dead one. So a
*slow* attempt spends a round on taking its locks before it chooses its time, and asks the shards
for a grace period of up to 30 seconds. An attempt is slow if its request is above 1 MB, or if the
previous attempt came too late. On a link with round trips above 250 ms, all attempts lock first.

Timer                           Length                 When it ends
------------------------------  ---------------------  ---------------------------------------------
The age of a first request's    250 ms                 The next attempt is slow
timestamp

The router's silence            1 s and the grace      An open part aborts, and a prepared one asks
                                period                 the others. The next grace period is three
                                                       times the attempt's duration

An open part without a request  10 s and the grace     The same
                                period

A transaction's wait for its    2 s                    The request queues again, with the same
locks                                                  ticket

The router's probe of a node    1 s, or 11 s after     New requests for that node wait in the router
                                the router has
                                stalled

A question to another shard     5 s                    The question is repeated

The request's deadline          `router-timeout`       The next failure is final: CLUSTERDOWN, or
                                                       UNCONFIRMED if all shards may have prepared

The deadline counts from the first failure, including the wait for a silent master. Nothing renews
it, and it never interrupts an attempt. A master that falls silent gets at least seven seconds,
because it may be running a script.

A lost shard
============

A node that lacks a command of a prepared part, such as a module's, keeps the part prepared and logs
which command it needs.

A part that has been prepared for two seconds is *in doubt*. CLUSTER INFO counts these in
`cluster_in_doubt_transactions`, and has a slot of each shard that has not answered in
`cluster_in_doubt_awaited_slots`. Reads still wait for such a part. SAVE, WAIT and the commands that
tools use to count a slot's keys do not. A snapshot then has the prepared copy, which only a node of
that shard can finish.

Once the operator accepts the loss, `sentrio cluster fix` acts as the coordinator
(`cluster/operator/resharding/resolution.py`). **The lost shard counts as prepared,** and the usual
rule decides. So nothing that was acknowledged is aborted, but the survivors may commit what the
lost shard had refused. The slots get new owners only when all outcomes are durable, since a new
owner lacks the transaction.

If `fix` dies between two commits, the other survivors learn the outcome from the first one within a
second. They can disagree only if the lost shard had never prepared, and returns before they have
learned it.

While writes are stopped
========================

CLIENT PAUSE WRITE, too few replicas, a full disk and `maxmemory` refuse a prepare, but never its
commit or abort. Only the freeze at the end of a handover or a shutdown holds those. After a refused
prepare, the router releases the transaction's locks on the other shards.

A paused master does not hold a router's write, because other clients' reads would wait behind it.
The write waits in the router instead, without locks or a deadline. So a transaction whose only
writing shard refuses the commit is aborted, and starts again after the pause.

A shard that lacks replicas or disk space reports its commit as `committing`. The others then commit
too, but keep their outcomes. A shard that cannot fsync does not confirm a prepare, so that
transaction stays undecided unless another shard knows its outcome.

Power cuts
==========

If a request writes on several shards, all their in-sync members fsync the prepare. A power cut can
then lose only commits, which a shard learns again from the others.

With `appendfsync everysec`, a plain pipeline is prepared without an fsync, unless one request of
its batch reads another's write. A shard that loses power may lose its share, like any recent write.
If the commits are lost too, the other shards abort theirs.

Slow disks
==========

A request waits for another client's transaction only if it needs an undecided key. The exceptions
are:

- Writes across shards, including plain pipelines, share a connection with the prepares, whose
  replies keep their order. So do PFCOUNT and SORT, which may write, and scripts that the router
  runs, other than EVAL_RO and FCALL_RO.
- While KEYS or DBSIZE waits, writes wait for the transactions that it will not see.
- A shared connection stops while more than 64 MB of its replies wait for a disk.
- A request that meets a lock holds up its router's other requests for the same slot, for at most
  250 ms.
- While locks are short, a request waits for one at the node, and holds up the requests behind it on
  its connection. Short means that prepares usually end within 10 ms plus four round trips to the
  replicas, and never more than 42 ms. If all writes wait for disks, an fsync must also take less
  than 2.5 ms.

Two rules keep the other requests away from the disk:

- **Batches that only read have connections of their own.** If one meets a slow lock, its clients
  start again separately.
- **A commit needs no fsync of its own,** and its keys count as committed at once, because the
  prepare has its writes (`shard/visibility.py`). A pop that it serves is in no prepare, and does
  wait. A router asks whether it is durable after a quarter of a second or more. The shard answers
  from any later fsync, and starts one only if none has been asked for.

So a transaction waits for one fsync. It waits for a second if its reply needs the commit: with
PUBLISH, events that have subscribers, or a client that is blocked on several keys.

`tests/simulation/test_slow_disks.py` and `test_group_commit.py` check the waits, and the world
`progress` bounds how often a request is passed.

Long scripts
============

After a second, a script leaves its batch and starts again alone. After another, the router reports
it to its shards, which then answer BUSY and accept SCRIPT KILL. Lua cannot be paused inside a
function such as `table.sort`, so the router may fall silent and lose its locks. The next runs ask
the shards for a grace period.
"""
