/*
 * An atomic move of one slot from shard A to shard B (cluster/managed/protocol/).
 *
 * The catalog is one register with an epoch, which paxos.pml shows to be a compare-and-set. Each
 * shard has a log and two masters in turn. The second may be promoted at any time, after which the
 * first commits nothing and answers no client (replication.pml), but may still send messages and
 * proposals from its outdated copy of the catalog.
 *
 * The invariant: no two shards serve the slot, and the one that serves it has its keys.
 *
 * Deliberate bugs, each of which must break the invariant:
 *   GRANT_BEFORE_COMMIT   the source sends its grant before its log has stopped serving
 *   NO_FENCE              a promoted source takes the catalog's word without setting a fence
 *   TAKE_BEFORE_COMMIT    the target proposes the transfer before its log has the keys
 *
 * The code asserts the rule that each of them breaks (cluster/managed/protocol/):
 *   - GRANT_BEFORE_COMMIT: _send_grant in slot_moves.py
 *   - NO_FENCE: check_state in slot_invariants.py, and _check_transition in slot_moves.py
 *   - TAKE_BEFORE_COMMIT: check_state in slot_invariants.py
 */

#define A 0
#define B 1

typedef Catalog {
    byte epoch;
    bit owner;     /* the shard with the slot */
    byte fence;    /* of A: its grants from before this epoch are void */
    bit master[2]; /* by shard, the master whose promotion is entered */
};

Catalog catalog;
bit recorded[2];   /* by shard, the master that its record names */
bool log_owns[2];  /* by shard, what its committed log says */
bool log_keys[2];
bool serves[4];    /* by shard and master */
byte begun = 0;    /* how many masters have been promoted */
byte grant = 0;    /* the epoch of the grant that is on its way, or 0 */

#define SERVING(shard) serves[2 * shard + recorded[shard]]
#define IS_RECORDED(shard) (recorded[shard] == me)
#define IS_CURRENT (copy.epoch == catalog.epoch)
#ifdef GRANT_BEFORE_COMMIT
#define MAY_GRANT true
#else
#define MAY_GRANT (!log_owns[A] && IS_RECORDED(A))
#endif
#ifdef TAKE_BEFORE_COMMIT
#define MAY_TAKE granted
#else
#define MAY_TAKE is_prepared
#endif

inline fetch() {
    copy.epoch = catalog.epoch;
    copy.owner = catalog.owner;
    copy.fence = catalog.fence;
    copy.master[A] = catalog.master[A];
    copy.master[B] = catalog.master[B]
}

/* A proposal takes effect only if it was made from the current epoch. The proposer need not hear
 * of that. */
inline enter_promotion(shard) {
    catalog.epoch++;
    catalog.master[shard] = me;
#ifndef NO_FENCE
    catalog.fence = (shard == A -> catalog.epoch : catalog.fence)
#endif
}

proctype source(bit me) {
    Catalog copy;
    byte granted = 0; /* the epoch of this master's undecided grant */
    bool is_sent = false, has_offered = false;

    atomic { recorded[A] = me; serves[2 * A + me] = log_owns[A]; fetch(); begun++ }
end:
    do
    :: d_step { !IS_CURRENT -> fetch() }
    :: d_step { copy.master[A] < me && IS_CURRENT -> enter_promotion(A) }
    :: d_step {
        serves[2 * A + me] && copy.master[A] == me && !has_offered ->
        serves[2 * A + me] = false; granted = copy.epoch; has_offered = true
    }
    :: d_step { granted && IS_RECORDED(A) && log_owns[A] -> log_owns[A] = false }
    :: d_step { granted && !is_sent && MAY_GRANT -> grant = granted; is_sent = true }
    :: d_step { /* it revokes its grant */
        granted && granted >= copy.fence && copy.master[A] == me && IS_CURRENT ->
        catalog.epoch++; catalog.fence = catalog.epoch
    }
    :: d_step { /* it serves again, or for the first time */
        (copy.master[A] == me && copy.owner == A && copy.fence > granted && !serves[2 * A + me]
            && (granted || !has_offered)) ->
        serves[2 * A + me] = true; granted = 0
    }
    :: d_step { serves[2 * A + me] && IS_RECORDED(A) && !log_owns[A] -> log_owns[A] = true }
    :: d_step { copy.master[A] == me && copy.owner == B && IS_RECORDED(A) -> log_keys[A] = false }
    od
}

proctype target(bit me) {
    Catalog copy;
    byte granted = 0;
    bool is_prepared = false;

    atomic { recorded[B] = me; serves[2 * B + me] = log_owns[B]; fetch(); begun++ }
end:
    do
    :: d_step { !IS_CURRENT -> fetch() }
    :: d_step { copy.master[B] < me && IS_CURRENT -> enter_promotion(B) }
    :: d_step { grant && !granted && copy.master[B] == me -> granted = grant; grant = 0 }
    :: d_step { granted && !is_prepared && IS_RECORDED(B) -> log_keys[B] = true; is_prepared = true }
    :: d_step {
        MAY_TAKE && copy.master[B] == me && copy.owner == A && copy.fence <= granted && IS_CURRENT ->
        catalog.epoch++; catalog.owner = B
    }
    :: d_step { copy.master[B] == me && copy.owner == B -> serves[2 * B + me] = true }
    :: d_step { serves[2 * B + me] && IS_RECORDED(B) -> log_owns[B] = true }
    :: d_step { /* it discards an import that can no longer succeed */
        (copy.master[B] == me && copy.owner == A && IS_RECORDED(B)
            && (!granted || (copy.epoch >= granted && copy.fence > granted))) ->
        log_keys[B] = false; granted = 0; is_prepared = false
    }
    od
}

active proctype invariant() {
end:
    atomic {
        (SERVING(A) && (SERVING(B) || !log_keys[A])) || (SERVING(B) && !log_keys[B]) ->
        assert(false)
    }
}

init {
    atomic {
        catalog.epoch = 1;
        catalog.fence = 1;
        log_owns[A] = true;
        log_keys[A] = true;
        run source(0);
        run target(0)
    }
    begun == 2;
    atomic { run source(1); run target(1) }
}
