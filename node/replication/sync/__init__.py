"""Synchronous replication: a master replies once every in-sync replica has the write.

The sections below specify the protocol, and :mod:`.protocol` implements it as a state machine
without I/O. The other modules connect the state machine with a server:

- :mod:`.component`: drives the state machine, and takes part in role changes
- :mod:`.replies`: holds replies until they are confirmed
- :mod:`.availability`: decides which requests run while the node cannot confirm them
- :mod:`.refusals`: the errors for the requests that may not run
- :mod:`.master_side`, :mod:`.replica_side`: the protocol's two ends of a replication link
- :mod:`.introduction`, :mod:`.frames`: the messages between a master and a replica
- :mod:`.handover`: how a master that shuts down or has a faulty disk gives up its role
- :mod:`.stalls`: how a master shows the sentinels that it is busy, not dead
- :mod:`.sentinels`: the connections to the sentinels
- :mod:`.state_file`: the state that the node keeps across a restart
- :mod:`.info`: the fields of INFO

**Every member of a shard's in-sync set has every acknowledged write, and only a member can be
promoted.** A master executes a request at once, and holds the reply until all members have
acknowledged it. If a replica hangs, the master must have the sentinels remove it from the set
before it replies.

Synchronous replication thus follows PacificA and Kafka. Replicas opt in with `REPLCONF in-sync`, so
Redis and Valkey remain asynchronous replicas.

The record
==========

The sentinels store one *record* per shard: an epoch, the members with the master first, and the IDs
of the voting sentinels. Each change is one instance of Paxos, which a node proposes and a majority
of the previous voters accepts. A sentinel that loses its file does not count until the master makes
it a voter again. The first record needs all sentinels, so an empty node cannot start a known shard
over.

Who         Proposes                             After it has
----------  -----------------------------------  ---------------------------------------------------
The master  Adding a replica                     Started waiting for it, and seen it acknowledge
                                                 everything earlier

The master  Removing a member that is slow,      Fsynced its log, if no other member remains
            disconnected, restarted or about to
            discard data

The master  Other voters                         Heard from all configured sentinels

A member    Itself as the master                 Closed its link to the old master, and fsynced if
                                                 no other member remains

Until it knows a proposal's outcome, a master waits for the members of both records, and a candidate
follows nobody. So a deposed master cannot acknowledge a write, whatever its clock says: its
successor is a member, and no longer answers it. Sentinels and commands such as FAILOVER only ask a
replica to propose itself.

A sole member fsyncs before every reply, and refuses writes without an append-only file. Every
acknowledged write is thus on two nodes or on a disk, except in a cache.

One sentinel is not believed
============================

A false record could make a master give up its data. A node therefore adopts a decision only when
two sentinels report it (`node/consensus/corroboration.py`). If a majority knows nothing of a
decision, the sentinel that reported it sets its file aside and takes a new ID.

A true report cannot be confirmed if the other sentinel that accepted it is lost. So a node believes
an unrefuted report once all sentinels have answered, or a majority has and two seconds have passed.
Damage that escapes a sentinel's checksums is thus harmless only while the others answer.

Leases
======

A read from a deposed master would be stale, so a reply also needs a *lease* from every other
member. A lease lasts 100 ms from the master's request, and a promoted replica waits until 112 ms
after its last grant. An idle shard renews nothing.

Reads are thus linearizable unless two clocks differ in rate by more than 10%. Writes do not depend
on clocks.

Leases also make it unnecessary to stop a master in a minority partition, as Redis does. Such a node
may report `cluster_state:ok` with an outdated view, so a router prefers the view of a node that
reaches a majority.

Gray failures
=============

These mechanisms keep a shard serving on half-broken machines. They only affect when the record
changes, so safety does not depend on them.

- **A flapping replica** waits longer each time before it is readmitted (`probation.py`). Pauses
  below `sync-replica-timeout` add up, in full, if the master sees them last more than a fifth of
  it. Shorter ones never remove a replica, however often they delay replies.
- **A master with a faulty disk,** or at SHUTDOWN FAILOVER, asks a member to take over
  (`handover.py`).
- **An unreachable master** may still reach the sentinels, and would remove the members that can
  replace it. So a sentinel ignores its ballots once a PING has gone unanswered for 250 ms, and
  votes again only if no failover follows.
- **A stalled master** is watched by a thread that needs no GIL, which reports the running request
  (`stalls.py`). The successor returns an error as that request's completion record, so the router
  does not stall it with the same request.

Waiting for disks
=================

With `appendfsync always`, a change is committed once it is on the disks of all members. Changes
leave for the replicas at the moment when the master's sync of them begins, so all members sync at
the same time, and a write waits for one fsync. A replica acknowledges only what is on its disk, but
grants leases at once. So a read of committed keys waits for no disk.

An fsync on one member, with the other's copy in memory, would be faster. But it would lose writes
in a power cut if that one disk did not return.

With `everysec`, only transactions across shards, slot moves and WAITAOF wait for the disks. The
master asks for their sync in the replication stream. A replica joins the set only once it has
synced all such changes. Nothing waits for the disk of a replica with `appendfsync no` or without a
log.

A disk is judged only beside the others. A master that has synced for 750 ms asks its replicas to
sync too, and calls its own disk stalled only if one of them has (`handover.py`). A replica may be
late by two of the master's own syncs, and a reply by four.

Late replies
============

A router's clients share its connections, on which one waiting write would hold up all reads behind
it. So the node sends a placeholder for a reply that waits for a disk, and pushes the reply later
(`node/engine/late_replies.py`). Three rules hide that from the clients:

- Late replies keep their order among themselves, and with the invalidations and messages that wait.
- The router answers no request while an earlier one of the same client is late, since a failover
  might repeat the earlier one.
- It acknowledges no completion record beyond the first late reply.

Restarts
========

Membership belongs to one run of a process, because a restart may lose data.

After                   Outcome
----------------------  ----------------------------------------------------------------------------
A clean shutdown        The new run replaces the old one, if its files end at the recorded position

A crash                 The node is not promoted while another member might have all the data

A crash of all members  Once all have reported, the longest log of the newest epoch wins. With
                        `appendfsync always` or a sole member, it has every acknowledged write, and
                        perhaps a few more. Otherwise, writes may be missing from the offset in
                        `sync_last_loss`

Lost files              The node counts as new

Damaged files           Only an operator can promote the node

If all members have restarted and one is damaged or replaced, the lengths of the logs prove nothing.
Only an intact member with `appendfsync always` is then promoted.

A node started on a copy of another's directory takes a new ID when it notices, which can take ten
seconds. While the original is cut off, a current copy looks like a restart, so **always leave
`sync-state-file` out of copies.**

Slots
=====

The catalog decides who owns a slot. A master also logs the slots that it serves, has offered, has
received or has open, as an ECHO that Redis ignores. Every promotion restores them from the log.

In a key-by-key move, MIGRATE commits the list of its keys first, and deletes them once the target
has committed them. After an interruption, those keys are read-only until the master has resent
them, and a fencing token rejects the late requests. MIGRATE cannot wait inside a transaction or a
script, so there it is refused for a migrating slot.

Sentinels do not monitor a shard without slots, so its replica proposes itself after
`cluster-node-timeout`. To a shard, CLUSTER REPLICATE or CLUSTER RESET on a member is the same as
losing that node's disk.

A busy master
=============

A master that is executing a long request gets `sync-busy-timeout` (15 seconds) on top of
`down-after-milliseconds` before it is replaced. For a script, `busy-reply-threshold` counts instead
if it is longer. A frozen process gets no extra time. On Linux, neither does one that is blocked on
a lock or its disk. With `down-after-milliseconds` below a second, or on an overloaded host, a busy
master may be taken for a dead one.

The router answers the request that caused such a failover with `REFUSED`, along with any that
shared its transaction across shards. If that transaction was already committed, the successor must
execute it, and may get stuck too.

A slow replica
==============

A replica that delays replies for `sync-replica-timeout` (one second) leaves the in-sync set until
it has caught up. If that recurs within two minutes, it stays out for 10 and then 30 times the
timeout. A shard's only replica stays out for at most 10 times the timeout. If the master would
refuse writes without the replica, there is no such delay.

The timeout grows by twice the master's own slowest recent fsync. So if all disks are equally slow,
no replica leaves and no master hands over. Writes then wait for the disks, but PING and reads of
committed keys do not.

A faulty disk
=============

A master hands over to an in-sync replica when its disk is full or failing, or an fsync outlasts
both 1.5 seconds and `sync-replica-timeout` while the replica's is done. If no such replica has a
working disk, it stays, refuses writes with MISCONF, and serves reads. No node exits because its
disk is full or an fsync has failed. It writes the unsynced data anew, and recovers by itself within
seconds once the disk works.

A replica that cannot write its log leaves the in-sync set if its master can. It stops replicating
once it has buffered 32 MB. With `appendfsync no`, it leaves only then.

If an fsync hangs on all members, a master refuses requests after three seconds, except for reads of
keys that are on disk. Behind a router, those can wait too.

Full disks stop reads in two cases:

- A member fails or restarts while most sentinels' disks are full too. They cannot record the
  change.
- A write has been executed that must be on disk before anyone sees it, because of
  `appendfsync always` or because only one member is left, and it does not fit. Whatever could
  reveal it then waits. Each node reserves 1 MB for such writes, which needs Linux and a file system
  such as ext4 or XFS.
"""
