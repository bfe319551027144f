"""The protocol of synchronous replication, as state machines without I/O.

The sentinels store one :class:`~.record.Record` per shard. It names the master and the *members* of
the in-sync set. Nodes change it by compare-and-set on its epoch (:mod:`.proposer`,
:mod:`.acceptor`).

The invariant: **every member has every acknowledged write.** These rules uphold it:

1. A master acknowledges a write only when all members have it, and all replicas that it has
   proposed as members (:mod:`.commit`).
2. It proposes a replica only after it has begun to wait for it, and the replica has everything
   before that (:mod:`.in_sync_set`). It stops waiting for a member only once its removal is
   recorded.
3. Only a member is promoted, and it stops acknowledging the old master before it proposes that
   (:mod:`.machine`). By rule 1, the old master can acknowledge nothing more.
4. A member is one run of a process. A process that restarts, or follows a master outside the
   protocol, is not that member any more (:mod:`.state`).
5. While the only member is the master, or may become so, its disk takes the replicas' place.

Reads are linearizable by one more rule:

6. A master replies only if all members had granted it a lease when it executed the request, or
   grant one afterwards. A promoted replica replies only when its own last grant has expired.

:mod:`.invariants` asserts what one node can see of these rules. The design is that of PacificA
(Lin et al., MSR-TR-2008-25) and of Kafka's in-sync replicas.
"""
