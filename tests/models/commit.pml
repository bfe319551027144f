/*
 * A transaction across shards (cluster/transactions/), which is committed as soon as
 * every shard has prepared.
 *
 * A message stays in its variable for any time, and is lost if it is never taken. The router may
 * stop for good after any step, and a shard may give up on it at any time. A failover keeps what a
 * shard has replicated (replication.pml), and a power cut what all its members have fsynced. A
 * pipeline commits without the fsync, and meets no power cut. The slot by which the others address
 * the last shard may move to the first one, and back.
 *
 * The invariant: once a client has its reply or a shard has committed, every shard has its changes,
 * and the router does not run the request again. Progress is left to the simulations.
 *
 * Deliberate bugs, each of which must break the invariant:
 *   UNLOGGED_PREPARE     a shard confirms PREPARE before its replicas have it
 *   NO_FSYNC             a shard confirms PREPARE before it is fsynced
 *   UNCHANGED_IS_ENOUGH  the router commits although a shard has only answered UNCHANGED
 *   ABORT_ON_LOST_REPLY  the router aborts without knowing that a shard has not prepared
 *   QUERY_KEEPS_LOCKS    a shard answers "absent", and keeps its open part
 *   IGNORED_TOKEN        a shard accepts a PREPARE that its answer "absent" has overtaken
 *   EARLY_ANSWER         a shard answers a query before its log is durable
 *   EARLY_QUERY          a shard counts itself as prepared before its log is durable
 *   ANSWER_FOR_ANY_SLOT  a slot's new owner describes its own part instead of the previous owner's
 *   MOVE_KEEPS_TOKEN     a shard's token is still valid after a slot has left and returned
 *   EARLY_FORGET         the router sends FORGET before all commits are fsynced
 *   ANY_STATUS_IS_ENOUGH the router trusts an fsync by a master that may have lost the commit
 *   FORGET_UNASKED       a shard forgets its commit while another one is still prepared
 *   FORGET_UNSYNCED      a shard forgets its commit before that is fsynced
 *
 * cluster/transactions/protocol/invariants.py asserts such rules in the code.
 */

/* After a change, also check -DSHARDS=3, which has 60 times as many states. */
#ifndef SHARDS
#define SHARDS 2
#endif
#define LAST (SHARDS - 1)
#define ALL ((1 << SHARDS) - 1)
#define BIT(s) (1 << (s))

/* To the protocol, "forgotten" is the same as "absent". Only the invariant tells them apart. */
mtype = { absent, prepared, committed, forgotten };
mtype = { PREPARE, FORCED_PREPARE, COMMIT, RELEASE, STATUS, FORGET };
mtype = { OK, UNCHANGED, REFUSED };

/* A part's state on the master, on its replicas, and on all their disks. */
mtype logged[SHARDS] = absent;
mtype replicated[SHARDS] = absent;
mtype synced[SHARDS] = absent;
bool is_open[SHARDS];       /* it has locks, and has logged nothing */
bool has_new_token[SHARDS]; /* since the router sent its PREPAREs */

mtype request[SHARDS];
mtype held[SHARDS]; /* a reply that waits for the log */
mtype reply[SHARDS];

/* The answers to a shard's TRANSACTION_STATUS, on which it may act much later. */
byte agreeing[SHARDS];
mtype outcome[SHARDS];

bool is_atomic, is_slot_away, has_taken_effect, is_retried;
hidden byte i;

inline replicate(s) {
    replicated[s] = logged[s]
}

inline make_durable(s) {
    replicate(s);
    synced[s] = (is_atomic -> logged[s] : absent)
}

inline enter(s, state) {
    logged[s] = state;
    is_open[s] = false;
    agreeing[s] = 0;
    outcome[s] = 0;
    has_taken_effect = has_taken_effect || logged[s] == committed
}

inline advance(s, before, after) {
    if
    :: logged[s] == before -> enter(s, after)
    :: else
    fi
}

inline broadcast(message) {
    for (i : 0 .. LAST) {
        request[i] = message;
        held[i] = 0;
        reply[i] = 0
    }
}

/* These cover two or three shards. */
#define ALL_ARE(array, x) (array[0] == x && array[1] == x && array[LAST] == x)
#define ANY_IS(array, x) (array[0] == x || array[1] == x || array[LAST] == x)

inline force_prepares() {
    for (i : 0 .. LAST) {
        if
#ifdef UNCHANGED_IS_ENOUGH
        :: reply[i] == UNCHANGED -> reply[i] = OK
#else
        :: reply[i] == UNCHANGED -> reply[i] = 0; request[i] = FORCED_PREPARE
#endif
        :: else
        fi
    }
}

proctype router() {
end_prepare:
    do
    :: atomic { ALL_ARE(reply, OK) -> has_taken_effect = true; broadcast(COMMIT) }; break
    :: atomic { ANY_IS(reply, OK) && ANY_IS(reply, UNCHANGED) -> force_prepares() }
    :: atomic {
#ifndef ABORT_ON_LOST_REPLY
           ANY_IS(reply, REFUSED) || ALL_ARE(reply, UNCHANGED) ->
#endif
           broadcast(RELEASE);
           is_retried = true
       };
       goto done
    od;
#ifndef EARLY_FORGET
    atomic { broadcast(STATUS) };
#endif
end_status:
    atomic { ALL_ARE(reply, OK) -> broadcast(FORGET) };
done:
    skip
}

#ifdef IGNORED_TOKEN
#define IS_FENCED(s) false
#else
#define IS_FENCED(s) has_new_token[s]
#endif
#define IS_AWAY(s) (s == LAST && is_slot_away)
#define MAY_OPEN(s) (request[s] == PREPARE && !IS_FENCED(s) && !IS_AWAY(s))

inline execute(s) {
    if
    :: MAY_OPEN(s) -> is_open[s] = true; reply[s] = UNCHANGED
    :: MAY_OPEN(s) || (request[s] == FORCED_PREPARE && is_open[s]) ->
        enter(s, prepared);
        held[s] = PREPARE
    /* Any PREPARE may meet another transaction's lock. */
    :: request[s] == PREPARE || (request[s] == FORCED_PREPARE && !is_open[s]) -> reply[s] = REFUSED
    :: request[s] == RELEASE -> is_open[s] = false; advance(s, prepared, absent)
    :: request[s] == COMMIT ->
        advance(s, prepared, committed);
        held[s] = COMMIT
    :: request[s] == STATUS ->
        make_durable(s);
#ifdef ANY_STATUS_IS_ENOUGH
        reply[s] = OK
#else
        reply[s] = (logged[s] == committed -> OK : REFUSED)
#endif
    :: request[s] == FORGET -> advance(s, committed, forgotten)
    fi;
    request[s] = 0
}

inline confirm(s) {
    if
    :: held[s] == COMMIT -> replicate(s)
    :: else ->
#if defined(UNLOGGED_PREPARE)
        skip
#elif defined(NO_FSYNC)
        replicate(s)
#else
        make_durable(s)
#endif
    fi;
    held[s] = 0;
    reply[s] = OK
}

#ifdef ANSWER_FOR_ANY_SLOT
#define STATE(s) (IS_AWAY(s) -> logged[0] : logged[s])
#else
#define STATE(s) logged[s]
#endif
#define HAS_RECORD(s) (logged[s] == prepared || logged[s] == committed)
#define MAY_ASK(s, other) (HAS_RECORD(s) && !outcome[s] && !(agreeing[s] & BIT(other)))

inline query(s, other) {
#ifndef EARLY_ANSWER
    /* "Absent" needs no fsync. Nor does "committing", on which only a prepared shard acts. */
    if
    :: STATE(other) == prepared || (STATE(other) == committed && logged[s] == committed) ->
        make_durable(other)
    :: else -> replicate(other)
    fi;
#endif
    if
    :: !HAS_RECORD(other) && !IS_AWAY(other) ->
#ifndef QUERY_KEEPS_LOCKS
        is_open[other] = false;
#endif
        has_new_token[other] = true
    :: else
    fi;
    if
    :: (logged[s] == prepared) == (STATE(other) == prepared) ->
        agreeing[s] = agreeing[s] | BIT(other)
    :: logged[s] == prepared && STATE(other) != prepared ->
        outcome[s] = (STATE(other) == committed -> committed : absent);
        agreeing[s] = 0
    :: else
    fi
}

/* All others are prepared too, or none of them needs the evidence of the commit any more. */
inline conclude(s) {
    if
    :: logged[s] == prepared ->
#ifndef EARLY_QUERY
        make_durable(s);
#endif
        enter(s, committed)
    :: else ->
#ifndef FORGET_UNSYNCED
        make_durable(s);
#endif
        enter(s, forgotten)
    fi
}

/* The router recovers a held reply from the completion record, if the log still has that. */
inline replace_master(s) {
    enter(s, replicated[s]);
    has_new_token[s] = true;
    if
    :: held[s] == PREPARE && logged[s] == absent -> held[s] = 0; reply[s] = REFUSED
    :: held[s] == COMMIT && logged[s] == prepared -> held[s] = 0; request[s] = COMMIT
    :: else
    fi
}

#define NEXT ((me + 1) % SHARDS)
#define PREVIOUS ((me + LAST) % SHARDS)

proctype shard(byte me) {
end:
    do
    :: atomic { request[me] -> execute(me) }
    :: d_step { held[me] -> confirm(me) }
    :: d_step { replicate(me) }
    :: d_step { is_atomic -> synced[me] = replicated[me] }
    /* Without the router. */
    :: is_open[me] = false
    :: d_step { MAY_ASK(me, NEXT) -> query(me, NEXT) }
    :: d_step { MAY_ASK(me, PREVIOUS) -> query(me, PREVIOUS) }
    :: d_step { outcome[me] -> enter(me, outcome[me]) }
    :: d_step { (agreeing[me] | BIT(me)) == ALL -> conclude(me) }
#ifdef FORGET_UNASKED
    :: d_step { synced[me] == committed -> enter(me, forgotten) }
#endif
    /* A failover, and a power cut. */
    :: d_step { replace_master(me) }
    :: d_step { is_atomic -> replicated[me] = synced[me]; replace_master(me) }
    /* A part pins its slot, and so does the evidence of its commit. */
    :: d_step {
           me == LAST && !is_open[me] && !HAS_RECORD(me) ->
           make_durable(me);
#ifndef MOVE_KEEPS_TOKEN
           has_new_token[me] = true;
#endif
           is_slot_away = !is_slot_away
       }
    od
}

init {
    atomic {
        if
        :: is_atomic = true
        :: is_atomic = false
        fi;
        broadcast(PREPARE);
        run router();
        for (i : 0 .. LAST) {
            run shard(i)
        }
    }
end:
    atomic { has_taken_effect && (is_retried || ANY_IS(logged, absent)) -> assert(false) }
}
