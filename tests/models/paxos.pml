/*
 * One epoch of a shard's record or a cluster's catalog (proposer.py and votes.py in
 * node/consensus/): two nodes propose, with two ballots each, to three sentinels.
 *
 * A response is a snapshot of the sentinel's vote. A node may see any of them late, or never.
 *
 * The invariant: a majority never accepts two different values.
 *
 * Deliberate bugs, each of which must break the invariant:
 *   IGNORE_ACCEPTED   a node proposes its own value although another one has been accepted
 *   FORGET_PROMISE    a sentinel answers before its promise is on disk, and crashes
 */

#define SENTINELS 3
#define MAX_BALLOT 4

byte promised[SENTINELS];
byte accepted[SENTINELS];
byte value[SENTINELS];
byte acceptances[MAX_BALLOT + 1]; /* by ballot, a bit for each sentinel */
byte decided = 0;

#define IS_MAJORITY(bits) (bits == 3 || bits >= 5)

inline ask_for_promise(sentinel) {
    ballot >= promised[sentinel] && !(promises >> sentinel & 1) ->
    promised[sentinel] = ballot;
    promises = promises | 1 << sentinel;
#ifndef IGNORE_ACCEPTED
    proposal = (accepted[sentinel] > highest -> value[sentinel] : proposal);
    highest = (accepted[sentinel] > highest -> accepted[sentinel] : highest)
#endif
}

inline ask_for_acceptance(sentinel) {
    IS_MAJORITY(promises) && ballot >= promised[sentinel] && !(acceptances[ballot] >> sentinel & 1) ->
    promised[sentinel] = ballot;
    accepted[sentinel] = ballot;
    value[sentinel] = proposal;
    acceptances[ballot] = acceptances[ballot] | 1 << sentinel;
    assert(!IS_MAJORITY(acceptances[ballot]) || decided == 0 || decided == proposal);
    decided = (IS_MAJORITY(acceptances[ballot]) -> proposal : decided)
}

active [2] proctype node() {
    byte ballot = _pid + 1, promises, highest, proposal;

    do
    :: ballot <= MAX_BALLOT ->
        d_step { promises = 0; highest = 0; proposal = _pid + 1 }
        do
        :: d_step { ask_for_promise(0) }
        :: d_step { ask_for_promise(1) }
        :: d_step { ask_for_promise(2) }
        :: break
        od;
        do
        :: d_step { ask_for_acceptance(0) }
        :: d_step { ask_for_acceptance(1) }
        :: d_step { ask_for_acceptance(2) }
        :: break
        od;
        ballot = ballot + 2
    :: else -> break
    od
}

#ifdef FORGET_PROMISE
active proctype crash() {
    promised[1] = accepted[1]
}
#endif
