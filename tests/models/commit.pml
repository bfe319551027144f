/*
 * A transaction over three shards (docs/internals/transactions.md): two-phase commit with presumed
 * abort, in which one of the shards logs the decision.
 *
 * The router may die at any time, and its requests may arrive later. A shard's master may be
 * replaced, which keeps what the shard has logged (replication.pml), and loses the rest.
 *
 * The invariant: if one shard has applied its changes, none has discarded its own.
 *
 * Deliberate bugs, each of which must break the invariant:
 *   QUERY_KEEPS_LOCKS   the decider answers "aborted" to a prepared shard, and may still decide
 *   UNLOGGED_PREPARE    a shard confirms that it is prepared before its log has that
 *   EARLY_FORGET        the decider forgets its decision before all shards have applied it
 *
 * The code asserts the rule that each of them breaks (cluster/transactions/protocol/):
 *   - QUERY_KEEPS_LOCKS: check_absent in invariants.py
 *   - UNLOGGED_PREPARE: check_request and check_obligations
 *   - EARLY_FORGET: check_obligations, and the _assert_ methods in coordinator.py
 */

#define SHARDS 3
#define DECIDER 0

mtype = { locked, prepared, committed, aborted };

mtype part[SHARDS] = locked;
bool has_decision = false; /* in the decider's log */

#define ANY_IS(state) (part[0] == state || part[1] == state || part[2] == state)

inline prepare(shard) {
    atomic { part[shard] == locked -> part[shard] = prepared }
}

inline apply(shard) {
    part[shard] = (part[shard] == prepared -> committed : part[shard])
}

/* Each step may be the last: a process that is never scheduled again is a dead router. */
active proctype router() {
end_1:
    prepare(1);
end_2:
    prepare(2);
end_3:
    atomic { part[DECIDER] == locked -> part[DECIDER] = committed; has_decision = true }
#ifdef EARLY_FORGET
    has_decision = false;
#endif
    apply(1);
    apply(2);
    has_decision = false
}

/* A shard that has lost its master, or its connection to the router. */
inline recover(shard) {
    atomic {
        if
        :: part[shard] == locked -> part[shard] = aborted
#ifdef UNLOGGED_PREPARE
        :: part[shard] == prepared -> part[shard] = aborted
#endif
        :: part[shard] == prepared && has_decision -> part[shard] = committed
        :: part[shard] == prepared && !has_decision ->
#ifndef QUERY_KEEPS_LOCKS
            part[DECIDER] = (part[DECIDER] == locked -> aborted : part[DECIDER]);
#endif
            part[shard] = aborted
        fi
    }
}

active proctype faults() {
end:
    do
    :: recover(0)
    :: recover(1)
    :: recover(2)
    od
}

active proctype invariant() {
end:
    atomic { ANY_IS(committed) && ANY_IS(aborted) -> assert(false) }
}
