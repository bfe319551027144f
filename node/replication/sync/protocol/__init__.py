"""The protocol of synchronous replication, as state machines without I/O.

The sentinels store one :class:`~.record.Record` per shard. It names the master and the *members* of
the in-sync set. Nodes change it by compare-and-set on its epoch (:mod:`.proposer`,
:mod:`.acceptor`).

The invariant: **every member has every acknowledged write.** These rules uphold it:

1. A master acknowledges a write only when the write has reached all members, and all replicas that
   the master has proposed as members (:mod:`.commit`).
2. Before a master proposes a replica as a member, it starts to hold replies for that replica, and
   checks that the replica has all earlier writes (:mod:`.in_sync_set`). The master stops waiting
   for a member only once the member's removal is recorded.
3. Only a member is promoted, and it stops acknowledging the old master's stream before it proposes
   its promotion (:mod:`.machine`). By rule 1, the old master can acknowledge nothing more.
4. A member is one run of a process. A process that restarts, or follows a master outside the
   protocol, is not that member any more (:mod:`.state`).
5. While the master is the only member, or has proposed to be, it syncs each write to disk before
   acknowledging the write.

Reads are linearizable by one more rule:

6. A master replies only if all members had granted it a lease when it executed the request, or
   grant one afterwards. A promoted replica replies only when its own last grant has expired.

:mod:`.invariants` asserts what one node can see of these rules. The design is that of PacificA
(Lin et al., MSR-TR-2008-25) and of Kafka's in-sync replicas.
"""
