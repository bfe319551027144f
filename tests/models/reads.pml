/*
 * A read across two shards without locks (cluster/transactions/protocol/optimistic.py), beside a
 * transaction, single writes, a deadline, a failover and the router's other reads.
 *
 * Each shard has one key. `value` is what its master stores, and `truth` is what one Redis would
 * have. A transaction takes effect when its last part is prepared. Leases and acknowledgements are
 * the subject of replication.pml, so a failover loses only the stamps here, as a slot move does.
 *
 * The invariant: the reply was the truth at some instant between the request and the reply.
 *
 * Deliberate bugs, each of which must break the invariant:
 *   IGNORE_LOCKS      a shard reads a key that a transaction has locked
 *   STAMP_IN_PLACE    a transaction stamps its key when it writes, and not when it commits
 *   LATE_POSITION     the router uses a position that it has learned after the round began
 *   IGNORE_EPOCH      a new master accepts its predecessor's position
 *   IGNORE_DEADLINE   a deadline that passes during the read does not count as a change
 *   TRUST_ONE_CHANGE  the other shard is not asked again if one shard has changed
 */

#define EXPIRED 3
#define BIT(first, second) (1 << (4 * first + second))
#define NOTE_TRUTH seen = (is_reading -> seen | BIT(truth[0], truth[1]) : 0)

byte value[2], truth[2];
bool is_locked[2], is_prepared[2];
byte epoch[2], position[2], stamp[2];
byte known_epoch[2], known[2]; /* the router's latest positions */
bool has_passed;               /* the first key's deadline lies after the read's time, and before now */
bool is_reading;
int seen;                      /* a bit for each state that has been the truth during the read */

byte since_epoch[2], since[2], result[2];
bool is_asked[2], is_changed[2], is_refused, is_first = true;

inline note_change(shard) { stamp[shard] = position[shard] + 1 }

inline tell_position(shard) {
    position[shard]++;
    known[shard] = position[shard];
    known_epoch[shard] = epoch[shard]
}

active [2] proctype part() {
    d_step {
        is_locked[_pid] = true;
        is_prepared[_pid] = true;
        value[_pid] = 1;
        note_change(_pid);
        if
        :: is_prepared[1 - _pid] -> truth[0] = 1; truth[1] = 1; NOTE_TRUTH
        :: else
        fi
    }
    d_step {
        is_prepared[1 - _pid];
#ifndef STAMP_IN_PLACE
        note_change(_pid);
#endif
        is_locked[_pid] = false
    }
}

active [2] proctype writer() {
    byte shard = _pid % 2;
    d_step { !is_locked[shard] -> value[shard] = 2; truth[shard] = 2; note_change(shard); NOTE_TRUTH }
}

active [2] proctype other_read() {
    d_step { tell_position(_pid % 2) }
}

active proctype failover() {
    d_step { epoch[1]++; position[1] = 0; stamp[1] = 0 }
}

/* The key is hidden from other clients, but not yet deleted. */
active proctype deadline() {
end:
    d_step { is_reading && value[0] == 0 -> has_passed = true; truth[0] = EXPIRED; NOTE_TRUTH }
}

inline answer(shard) {
    is_asked[shard] -> is_asked[shard] = false;
#ifdef LATE_POSITION
    since[shard] = known[shard];
#endif
#ifndef IGNORE_LOCKS
    is_refused = is_refused || is_locked[shard];
#endif
#ifndef IGNORE_DEADLINE
    is_refused = is_refused || (shard == 0 && has_passed && value[0] == 0);
#endif
    is_changed[shard] = stamp[shard] > since[shard];
#ifndef IGNORE_EPOCH
    is_changed[shard] = is_changed[shard] || since_epoch[shard] != epoch[shard];
#endif
    result[shard] = (is_first -> value[shard] : result[shard]);
    tell_position(shard);
    since[shard] = position[shard];
    since_epoch[shard] = epoch[shard]
}

inline run_round() {
    do
    :: d_step { answer(0) }
    :: d_step { answer(1) }
    :: !is_asked[0] && !is_asked[1] -> break
    od;
    skip
}

active proctype reader() {
    d_step {
        is_reading = true;
        NOTE_TRUTH;
        since[0] = known[0]; since_epoch[0] = known_epoch[0]; is_asked[0] = true;
        since[1] = known[1]; since_epoch[1] = known_epoch[1]; is_asked[1] = true
    }
    run_round();
    d_step {
        is_first = false;
        is_asked[0] = is_changed[1];
        is_asked[1] = is_changed[0];
#ifdef TRUST_ONE_CHANGE
        is_asked[0] = is_changed[0] && is_changed[1];
        is_asked[1] = is_asked[0];
#endif
        is_changed[0] = false;
        is_changed[1] = false
    }
    run_round();
    assert(is_refused || is_changed[0] || is_changed[1] || seen & BIT(result[0], result[1]))
}
