/*
 * One shard with synchronous replication (node/replication/sync/protocol/): three nodes, their
 * record, and two writes. Leases and restarts are left out.
 *
 * The record is one register with an epoch, which paxos.pml shows to be a compare-and-set. A node
 * may learn of a decision, even on its own proposal, at any later time.
 *
 * The invariant: every member of the record has every acknowledged write.
 *
 * Deliberate bugs, each of which must break the invariant:
 *   EARLY_REMOVAL    a master stops waiting for a member as soon as it proposes its removal
 *   LATE_JOIN        a master waits for a new member only once that is recorded
 *   ANY_CANDIDATE    a replica outside the in-sync set proposes itself
 */

#define NODES 3
#define WRITES 2
#define MAX_EPOCH 4
#define BIT(node) (1 << node)

byte epoch = 1, master = 0, members = 3; /* the record */
byte written = 0;                        /* how many writes clients have sent */
byte acknowledged = 0;                   /* a bit for each write */

byte data[NODES];       /* a bit for each write */
byte known[NODES];      /* the epoch of the record that the node knows */
byte known_master[NODES];
byte known_members[NODES];
byte proposed[NODES];   /* the members in its proposal, or 0 */
byte joining[NODES];    /* on a master, the replicas that it has begun to wait for */
byte confirmed[NODES];  /* on a master, the replicas that have confirmed all its data */
bool is_fenced[NODES];

#define IS_MASTER(node) (known_master[node] == node && !is_fenced[node])
#ifdef EARLY_REMOVAL
#define REQUIRED ((proposed[me] -> proposed[me] : known_members[me]) | joining[me])
#elif defined(LATE_JOIN)
#define REQUIRED known_members[me]
#else
#define REQUIRED (known_members[me] | proposed[me] | joining[me])
#endif
#ifdef ANY_CANDIDATE
#define IS_CANDIDATE true
#else
#define IS_CANDIDATE (known_members[me] & BIT(me))
#endif

/* A replica gets its master's data, by the stream or by a full resync, and confirms that. The
 * master allows no member a resync, so a member only ever gains writes. */
inline follow(other) {
    (other != me && known_master[me] == other && IS_MASTER(other) && !is_fenced[me]
        && !(confirmed[other] & BIT(me)) && known[other] >= known[me]
        && (!(data[me] & ~data[other]) || !(known_members[other] & BIT(me)))) ->
    data[me] = data[other];
    confirmed[other] = confirmed[other] | BIT(me)
}

inline change_membership(other) {
    other != me && IS_MASTER(me) && !proposed[me] ->
    if
    :: known_members[me] & BIT(other) -> proposed[me] = known_members[me] & ~BIT(other)
    :: !((known_members[me] | joining[me]) & BIT(other)) ->
        joining[me] = joining[me] | BIT(other); confirmed[me] = confirmed[me] & ~BIT(other)
    :: joining[me] & confirmed[me] & BIT(other) -> proposed[me] = known_members[me] | BIT(other)
    :: else -> skip
    fi
}

proctype node(byte me) {
end:
    do
    :: d_step {
        IS_MASTER(me) && written < WRITES ->
        data[me] = data[me] | BIT(written); written++; confirmed[me] = 0
    }
    :: d_step {
        IS_MASTER(me) && !(REQUIRED & ~confirmed[me] & ~BIT(me)) && data[me] & ~acknowledged ->
        acknowledged = acknowledged | data[me]
    }
    :: d_step { follow(0) }
    :: d_step { follow(1) }
    :: d_step { follow(2) }
    :: atomic { change_membership(0) }
    :: atomic { change_membership(1) }
    :: atomic { change_membership(2) }
    :: d_step { /* a member proposes itself, without the old master */
        known_master[me] != me && IS_CANDIDATE && !proposed[me] ->
        is_fenced[me] = true; proposed[me] = known_members[me] & ~BIT(known_master[me]) | BIT(me)
    }
    :: d_step {
        proposed[me] && known[me] == epoch && epoch < MAX_EPOCH ->
        epoch++; master = me; members = proposed[me]
    }
    :: d_step {
        known[me] < epoch ->
        confirmed[me] = (known_master[me] == master -> confirmed[me] : 0);
        joining[me] = (master == me -> joining[me] & ~members : 0);
        known[me] = epoch; known_master[me] = master; known_members[me] = members;
        proposed[me] = 0; is_fenced[me] = false
    }
    od
}

#define LACKS(node) (members & BIT(node) && acknowledged & ~data[node])

active proctype invariant() {
end:
    atomic { LACKS(0) || LACKS(1) || LACKS(2) -> assert(false) }
}

init {
    byte each;
    atomic {
        for (each : 0 .. NODES - 1) {
            known[each] = epoch;
            known_members[each] = members;
            run node(each)
        }
    }
}
