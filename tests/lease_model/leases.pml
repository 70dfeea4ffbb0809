/*
 * A model of the cache's read leases (docs/internals/coherence.md). README.md maps its steps to the code.
 *
 * The log contains only committed entries. Each entry stores the state of the cache after it, so a replica is an
 * index into the log. A value is represented by its version. A missing key has the index of its removal as its version.
 *
 * Every step is optional, so a silent node is a node that takes no steps. `settle` runs after each step. It performs
 * every release, response and local read that has become possible. Delaying one of these cannot make a read stale,
 * because it only hides a value from the clients or prevents a hit.
 *
 * The runner defines these bounds:
 *
 *     KEYS       the number of keys, 1 or 2
 *     ENTRIES    the number of entries, without the first entry of a new leader
 *     SHARERS    the number of nodes that may be sharers at the same time
 *     ELECTIONS  the number of changes of the leader, at most 2
 *     RESTARTS   the number of restarts of a follower
 *     LEASE      the lease duration L, in ticks
 *     DRIFT      1 if clocks may differ by one tick in a lease. The margin has the same value.
 *     LAG        1 if the leader may apply an entry later than its followers
 *     DELAYS     1 if the replies of node 2 and their grants take time
 *     AGING      1 if entries and removals grow old
 *     REMOTE     1 if a client reads all keys in several steps, one read at a time
 *
 * It also defines WITHOUT as the rule that is switched off, and GOAL as the situation to look for. Both may be `none`.
 */

mtype = {
    none,

    /* Rules */
    holder_check, version_check, lease_check, fill_version, withholding, pending_holders, log_order,
    read_index, second_read, second_read_wait, removal_wait, lag_limit,
    creation_wait, leaving_wait, sharer_wait, startup_read,
    quorum_limit, send_time, margin, barrier, opening_entry, election_wait, earlier_leases, forget_release,
    forget_replies, bounded_drift,

    /* Goals */
    local_hit, sharer_hit, sharer_miss, former_sharer_miss, restarted_sharer_hit, hit_before_release,
    release_after_expiry, release_before_election_wait, deposed_leader_hit, deposed_follower_hit, hit_after_drift,
    late_grant, miss_before_release, both_keys_changed,

    /* Phases of a renewal and of a remote read. The value 0 means that none is in progress. */
    replied, granted, asking, proposing, filling, waiting
};

#define NODES 3
#define NOBODY NODES
#define ALL_NODES 7
#define ALL_KEYS ((1 << KEYS) - 1)

#define ON(rule) (WITHOUT != rule)
#define MARGIN (ON(margin) -> DRIFT : 0)

/* Sets of nodes and of keys are bit masks. */
#define BIT(member) (1 << (member))
#define HAS(set, member) (((set) >> (member)) & 1)
#define IS_SUBSET(set, larger) (((set) & ~(larger)) == 0)
#define ADD(set, members) set = set | (members)
#define DROP(set, members) set = set & ~(members)
#define SIZE(set) (HAS(set, 0) + HAS(set, 1) + HAS(set, 2))
#define MIN(a, b) ((a) < (b) -> (a) : (b))
#define MAX(a, b) ((a) > (b) -> (a) : (b))

/* All times are countdowns in ticks of their owner's clock. */

typedef Entry {
    byte version[KEYS];
    byte holders[KEYS];
    byte present;       /* the keys that exist */
    byte sharers;
    byte pending;       /* the nodes that the release of this entry waits for */
    byte proposer;      /* the node that gets copies with its response, or NOBODY */
    byte keys;          /* the keys of these copies */
    byte grace          /* the time until 2L after the commit, on the leader's clock */
};

typedef Node {
    byte term;          /* Node t leads term t, so this is also the node's leader. */
    byte applied;
    byte reported;      /* the highest index that any process of this node has applied */
    byte released;      /* the highest applied index that the leader of `term` has released to this node */
    byte answered;      /* the node has responded to its proposals up to this index */
    byte started;       /* the commit index at the last restart */
    byte copies;        /* the keys whose current version this node knows to be released */
    byte lease;
    byte recent[KEYS];  /* the time until the key's removal is three lease periods old */
    mtype renewal;
    byte reply_age;
    byte duration       /* of the grant that is on its way to this node */
};

typedef Leader {
    byte opening;       /* the index of its first entry */
    byte untracked;     /* its applied index at the election: it knows no pending nodes up to here */
    byte quorum;        /* the time until Q + L */
    byte earlier;       /* the time until all leases of earlier leaders have expired */
    byte expiry[NODES]; /* the time until the leases that it has granted to a node have expired */
    byte waived[NODES]  /* up to this index, it has stopped waiting for a node whose lease had expired */
};

typedef Read {
    mtype phase;
    byte reader;
    byte unknown;       /* the keys that have no result yet */
    byte result[KEYS];
    byte needed;        /* the index that the current phase waits for */
    byte floor          /* `seen` at the request */
};

Entry log[1 + ENTRIES + ELECTIONS];
Node node[NODES];
Leader leader[1 + ELECTIONS];
Read remote;
byte last;              /* the commit index */
byte newest;            /* the highest term */
byte restarts;
byte steady;            /* the number of ticks for which all clocks must still agree */

/* A ghost variable: the highest version that a client has seen. Its value may depend on every earlier entry. */
byte seen;

/* These variables are not part of the state, so no value in them may outlive a d_step. */
hidden byte n, other, own_term, k, i, position, ticks, is_fresh, is_goal_open;

#define REPLICA(n) log[node[n].applied]
#define LEADER(n) leader[node[n].term]
#define LEADS(n) (node[n].term == n)
/* A deposed leader commits nothing. */
#define COMMIT(t) (t == newest -> last : leader[t + 1].opening - 1)
#define HAS_ROOM (last - newest < ENTRIES && (LAG || node[newest].applied == last))

#define EXISTS(n, k) HAS(REPLICA(n).present, k)
#define HOLDS(n, k) (EXISTS(n, k) && (HAS(REPLICA(n).holders[k], n) || !ON(holder_check)))
#define HAS_LEASE(n) (node[n].lease > 0 || !ON(lease_check))
#define IS_HIT(n, k) (HOLDS(n, k) && (HAS(node[n].copies, k) || !ON(version_check)) && HAS_LEASE(n))
#define IS_SHARING(n) (HAS(REPLICA(n).sharers, n) && (node[n].applied >= node[n].started || !ON(startup_read)))
#define IS_SHARED(n, k) (IS_SHARING(n) && (HOLDS(n, k) || !EXISTS(n, k)) && HAS_LEASE(n))
#define IS_OLD_REMOVAL(n, k) (!EXISTS(n, k) && node[n].recent[k] == 0)
#define IS_SURELY_ABSENT(n, k) (IS_OLD_REMOVAL(n, k) || (!EXISTS(n, k) && !ON(removal_wait)))
/* The index whose release a sharer waits for before it returns a key. */
#define SHARED_INDEX(n, k) (IS_OLD_REMOVAL(n, k) || !ON(sharer_wait) -> 0 : REPLICA(n).version[k])

#define IS_READING(n, awaited) (remote.phase == awaited && remote.reader == n)

#define HAS_OPENED(n, t) (node[n].reported >= leader[t].opening)
#define ALL_HAVE_OPENED(t) (HAS_OPENED(0, t) && HAS_OPENED(1, t) && HAS_OPENED(2, t))
#define IS_OPEN(t) (HAS_OPENED(t, t) && (leader[t].earlier == 0 || ALL_HAVE_OPENED(t) || !ON(election_wait)))
#define IS_PENDING(n, t, i) (n != t && HAS(log[i].pending, n) && i > leader[t].untracked \
    && i > node[n].reported && i > leader[t].waived[n])
#define HAS_EXPIRED(n, t) (leader[t].expiry[n] == 0 && (leader[t].earlier == 0 || !ON(earlier_leases)))

#define WHEN(condition, action) if :: condition -> action :: else fi
#define RAISE(variable, value) WHEN(variable < (value), variable = (value))
#define COUNT_DOWN(timer) WHEN(timer > 0, timer--)
#define EACH_NODE(n) for (n : 0 .. NODES - 1)
#define EACH_KEY for (k : 0 .. KEYS - 1)

/* The property. A read must not return a version that an entry up to `known` has replaced. */
inline check_read(reader, returned, known) {
    is_fresh = (returned >= log[known].version[k]);
    WHEN(!is_fresh, printf("STALE: node %d returns version %d of key %d after entry %d\n", reader, returned, k, known));
    assert(is_fresh)
}

inline reveal(me, shown) {
    WHEN(seen < shown, seen = shown; printf("a client at node %d sees entry %d\n", me, seen))
}

/* Spin searches for failed assertions, so reaching the goal fails one. */
#define REACH(goal, condition) is_goal_open = !(GOAL == goal && (condition)); assert(is_goal_open)

/* The log */

inline append() {
    last++;
    EACH_KEY {
        log[last].version[k] = log[last - 1].version[k];
        log[last].holders[k] = log[last - 1].holders[k]
    }
    log[last].present = log[last - 1].present;
    log[last].sharers = log[last - 1].sharers;
    log[last].proposer = NOBODY;
    log[last].grace = 2 * LEASE
}

inline invalidate(changed) {
    EACH_KEY {
        if
        :: HAS(changed, k) ->
            WHEN(ON(pending_holders), ADD(log[last].pending, log[last].holders[k]));
            log[last].version[k] = last;
            log[last].holders[k] = 0
        :: else
        fi
    }
}

/* The writer NOBODY stands for a put that keeps no copy. */
inline write(writer, written) {
    append();
    invalidate(written);
    WHEN(!IS_SUBSET(written, log[last].present) && ON(creation_wait), ADD(log[last].pending, log[last].sharers));
    ADD(log[last].present, written);
    if
    :: writer != NOBODY ->
        printf("entry %d: node %d writes the key set %d\n", last, writer, written);
        EACH_KEY { WHEN(HAS(written, k), log[last].holders[k] = BIT(writer) | log[last].sharers) }
        log[last].proposer = writer;
        log[last].keys = written
    :: else -> printf("entry %d: a put without a copy writes the key set %d\n", last, written)
    fi
}

inline remove(removed) {
    append();
    printf("entry %d: a delete removes the key set %d\n", last, removed);
    invalidate(removed);
    DROP(log[last].present, removed)
}

inline fill(reader, filled) {
    append();
    printf("entry %d: node %d fills the key set %d\n", last, reader, filled);
    log[last].proposer = reader;
    log[last].keys = filled & log[last].present;
    EACH_KEY { WHEN(HAS(log[last].keys, k), ADD(log[last].holders[k], BIT(reader))) }
}

inline enter(sharer) {
    printf("entry %d: node %d enters\n", last, sharer);
    ADD(log[last].sharers, BIT(sharer));
    EACH_KEY { WHEN(log[last].holders[k] != 0, ADD(log[last].holders[k], BIT(sharer))) }
}

inline leave(sharer) {
    printf("entry %d: node %d leaves\n", last, sharer);
    DROP(log[last].sharers, BIT(sharer));
    WHEN(ON(leaving_wait), log[last].pending = BIT(sharer))
}

inline apply(me) {
    node[me].applied++;
    printf("node %d applies entry %d\n", me, node[me].applied);
    RAISE(node[me].reported, node[me].applied);
    EACH_KEY {
        if
        :: REPLICA(me).version[k] == node[me].applied ->
            DROP(node[me].copies, BIT(k));
            node[me].recent[k] = (EXISTS(me, k) -> 0 : 3 * (LEASE + MARGIN))
        :: else
        fi
    }
}

/* Leases */

/* Sets `ticks` to the duration of the lease that the node's leader may give it now. */
inline choose_duration(me) {
    own_term = node[me].term;
    ticks = (ON(quorum_limit) -> leader[own_term].quorum : LEASE);
    /* The latest heartbeat M that allows a lease came just before the commit of the first entry that the node lacks. */
    position = MAX(node[me].reported + 1, leader[own_term].opening);
    WHEN(position <= COMMIT(own_term) && ON(lag_limit), ticks = MIN(ticks, log[position].grace));
    WHEN(!HAS_OPENED(me, own_term) && ON(opening_entry), ticks = 0);
    WHEN(node[me].reported < leader[own_term].waived[me] && ON(barrier), ticks = 0)
}

inline end_renewal(me) {
    node[me].renewal = 0;
    node[me].reply_age = 0;
    node[me].duration = 0
}

inline reply(me) {
    printf("node %d sends a reply\n", me);
    node[me].renewal = replied
}

inline grant(me) {
    choose_duration(me);
    printf("leader %d grants node %d a lease of %d ticks\n", node[me].term, me, ticks);
    WHEN(ticks > 0, RAISE(LEADER(me).expiry[me], ticks + MARGIN));
    node[me].renewal = granted;
    node[me].duration = ticks
}

inline accept(me) {
    RAISE(node[me].lease, node[me].duration - (ON(send_time) -> node[me].reply_age : 0));
    printf("node %d has a lease for %d ticks\n", me, node[me].lease);
    REACH(late_grant, node[me].reply_age > 0 && node[me].duration > node[me].reply_age);
    end_renewal(me)
}

inline expire(me, t) {
    printf("leader %d stops waiting for node %d\n", t, me);
    for (i : 1 .. node[t].applied) { WHEN(IS_PENDING(me, t, i), leader[t].waived[me] = i) }
}

inline tick(clocks) {
    printf("the clocks of the node set %d tick\n", clocks);
    EACH_NODE(n) {
        if
        :: HAS(clocks, n) ->
            COUNT_DOWN(node[n].lease);
            WHEN(node[n].renewal != 0 && node[n].reply_age < LEASE, node[n].reply_age++);
            EACH_KEY { WHEN(AGING, COUNT_DOWN(node[n].recent[k])) }
            if
            :: LEADS(n) ->
                COUNT_DOWN(leader[n].quorum);
                COUNT_DOWN(leader[n].earlier);
                EACH_NODE(other) { COUNT_DOWN(leader[n].expiry[other]) }
                for (i : leader[n].opening .. COMMIT(n)) { WHEN(AGING, COUNT_DOWN(log[i].grace)) }
            :: else
            fi
        :: else
        fi
    }
    steady = (clocks != ALL_NODES && ON(bounded_drift) -> LEASE : MAX(steady - 1, 0))
}

/* Changes of the leader, and restarts */

inline end_term(me) {
    printf("node %d leaves term %d\n", me, node[me].term);
    if
    :: LEADS(me) ->
        /* Nothing reads these records again. Clearing them merges equivalent states. */
        leader[me].untracked = 0;
        leader[me].quorum = 0;
        leader[me].earlier = 0;
        EACH_NODE(other) { leader[me].expiry[other] = 0; leader[me].waived[other] = 0 }
    :: else
    fi;
    WHEN(ON(forget_release), node[me].released = 0);
    WHEN(ON(forget_replies) || node[me].renewal != granted, end_renewal(me))
}

/* No other node takes part, because the voters may be nodes outside the model. */
inline elect(me) {
    newest = me;
    end_term(me);
    node[me].term = me;
    append();
    printf("entry %d: node %d is elected\n", last, me);
    leader[me].opening = last;
    leader[me].untracked = node[me].applied;
    leader[me].earlier = LEASE + MARGIN
}

inline restart(me) {
    printf("node %d restarts\n", me);
    restarts++;
    node[me].applied = 0;
    node[me].released = 0;
    node[me].answered = last;
    node[me].started = last;
    node[me].copies = 0;
    node[me].lease = 0;
    EACH_KEY { node[me].recent[k] = 0 }
    end_renewal(me)
}

/* A read of all keys that may need the leader. `read_rows` in services/cache/reading.py has the same structure. */

inline wait_for(next_phase, awaited) {
    remote.phase = next_phase;
    remote.needed = awaited
}

inline request(me) {
    printf("node %d starts a read\n", me);
    remote.reader = me;
    remote.floor = seen;
    if
    :: IS_SHARED(me, 0) && IS_SHARED(me, KEYS - 1) ->
        wait_for(waiting, 0);
        EACH_KEY { remote.result[k] = REPLICA(me).version[k]; RAISE(remote.needed, SHARED_INDEX(me, k)) }
    :: else ->
        EACH_KEY {
            if
            :: IS_HIT(me, k) -> remote.result[k] = REPLICA(me).version[k]
            :: else -> ADD(remote.unknown, BIT(k))
            fi
        }
        if
        :: remote.unknown == 0 -> wait_for(waiting, 0)
        :: !IS_SUBSET(remote.unknown, REPLICA(me).present) ->
            wait_for(asking, 0);
            WHEN(ON(read_index), remote.needed = last)
        :: else -> wait_for(proposing, 0)
        fi
    fi
}

inline read_again(me) {
    wait_for(waiting, 0);
    if
    :: KEYS > 1 && ON(second_read) ->
        REACH(both_keys_changed, remote.result[0] < remote.result[KEYS - 1]
            && REPLICA(me).version[0] == remote.result[KEYS - 1]);
        EACH_KEY {
            remote.result[k] = REPLICA(me).version[k];
            WHEN(!IS_HIT(me, k) && !IS_SURELY_ABSENT(me, k) && ON(second_read_wait), remote.needed = node[me].applied)
        }
    :: else
    fi
}

inline find_absent(me) {
    printf("node %d has applied its read index\n", me);
    EACH_KEY {
        WHEN(HAS(remote.unknown, k) && IS_SURELY_ABSENT(me, k),
            remote.result[k] = REPLICA(me).version[k]; DROP(remote.unknown, BIT(k)))
    }
    if
    :: remote.unknown == 0 -> read_again(me)
    :: else -> wait_for(proposing, 0)
    fi
}

inline take_fill(me) {
    printf("node %d has the result of its fill\n", me);
    EACH_KEY { WHEN(HAS(remote.unknown, k), remote.result[k] = log[remote.needed].version[k]) }
    remote.unknown = 0;
    read_again(me)
}

inline finish(me) {
    printf("node %d finishes its read\n", me);
    /* The newest value of the response counts as seen, so both keys must come from one state. */
    EACH_KEY { RAISE(remote.floor, remote.result[k]) }
    EACH_KEY { check_read(me, remote.result[k], remote.floor); remote.result[k] = 0 }
    reveal(me, remote.floor);
    wait_for(0, 0);
    remote.reader = 0;
    remote.floor = 0
}

/* The steps that follow every other step */

inline release(me, t) {
    position = 0;
    for (i : 1 .. node[t].applied) {
        /* A node does not wait for itself, because it applies an entry before it responds. */
        if
        :: (me != 0 && IS_PENDING(0, t, i)) || (me != 1 && IS_PENDING(1, t, i)) || (me != 2 && IS_PENDING(2, t, i)) ->
            WHEN(ON(log_order), break)
        :: else -> position = i
        fi
    }
    RAISE(node[me].released, MIN(position, node[me].applied));
    REACH(release_before_election_wait, leader[t].earlier > 0 && position > leader[t].opening);
    EACH_NODE(other) { REACH(release_after_expiry, leader[t].waived[other] > 0 && position >= leader[t].waived[other]) }
}

inline respond(me) {
    do
    :: node[me].answered < (ON(withholding) -> node[me].released : node[me].applied) ->
        node[me].answered++;
        i = node[me].answered;
        EACH_KEY {
            /* A client may watch the key at any node, so the node need not be the proposer. */
            reveal(me, log[i].version[k]);
            WHEN(log[i].proposer == me && HAS(log[i].keys, k) && EXISTS(me, k)
                && (REPLICA(me).version[k] == log[i].version[k] || !ON(fill_version)),
                ADD(node[me].copies, BIT(k)))
        }
    :: else -> break
    od
}

inline serve(me) {
    EACH_KEY {
        WHEN(IS_SHARING(me) && HOLDS(me, k) && REPLICA(me).version[k] <= node[me].released,
            ADD(node[me].copies, BIT(k)));
        WHEN(IS_HIT(me, k) || IS_SURELY_ABSENT(me, k) || (IS_SHARED(me, k) && SHARED_INDEX(me, k) <= node[me].released),
            reveal(me, REPLICA(me).version[k]))
    }
}

inline reach_by_read(me) {
    REACH(local_hit, IS_HIT(me, k) && !LEADS(me) && !IS_SHARING(me) && REPLICA(me).version[k] > 0);
    REACH(sharer_hit, IS_HIT(me, k) && !LEADS(me) && IS_SHARING(me) && !HAS(log[0].sharers, me)
        && !HAS(log[0].holders[k], me) && last == 1);
    REACH(sharer_miss, !EXISTS(me, k) && REPLICA(me).version[k] > 0 && SHARED_INDEX(me, k) <= node[me].released);
    REACH(former_sharer_miss, !EXISTS(me, k) && !HAS(log[last].sharers, me) && HAS(log[last].present, k));
    REACH(restarted_sharer_hit, IS_HIT(me, k) && IS_SHARING(me) && node[me].started > 0);
    REACH(hit_before_release, IS_HIT(me, k) && REPLICA(me).version[k] < log[last].version[k]);
    REACH(deposed_leader_hit, IS_HIT(me, k) && LEADS(me) && log[last].version[k] > COMMIT(me));
    REACH(deposed_follower_hit, IS_HIT(me, k) && !LEADS(me) && log[last].version[k] > COMMIT(node[me].term));
    REACH(hit_after_drift, IS_HIT(me, k) && node[me].term == 0 && LEADER(me).expiry[me] == node[me].lease)
}

/* Clears the values that no longer have an effect, so that Spin sees equivalent states as equal. */
inline forget() {
    EACH_NODE(n) {
        for (i : 0 .. newest) {
            WHEN(leader[i].waived[n] <= node[n].reported, leader[i].waived[n] = 0);
            WHEN(leader[i].expiry[n] <= leader[i].earlier && ON(earlier_leases), leader[i].expiry[n] = 0)
        }
        for (i : 1 .. node[n].reported) { DROP(log[i].pending, BIT(n)) }
        for (i : 1 .. node[n].answered) { WHEN(log[i].proposer == n, log[i].proposer = NOBODY; log[i].keys = 0) }
    }
}

inline settle() {
    WHEN(!LAG && node[newest].applied + 1 == last, apply(newest));
    EACH_NODE(n) {
        WHEN(LEADS(n), choose_duration(n); RAISE(node[n].lease, ticks));
        own_term = node[n].term;
        WHEN(LEADS(own_term) && IS_OPEN(own_term), release(n, own_term));
        respond(n);
        serve(n);
        WHEN(IS_READING(n, waiting) && node[n].released >= remote.needed, finish(n))
    }
    /* A sharer may respond later. Its request can be as late as this moment, but no later. */
    EACH_NODE(n) {
        EACH_KEY {
            WHEN(IS_HIT(n, k) || IS_SHARED(n, k), check_read(n, REPLICA(n).version[k], seen); reach_by_read(n))
        }
    }
    EACH_NODE(n) {
        EACH_KEY { REACH(miss_before_release, IS_OLD_REMOVAL(n, k) && REPLICA(n).version[k] > node[n].released) }
    }
    forget()
}

/* The processes. Spin does not store the states inside an atomic sequence. */

#define STEP(condition, action) :: d_step { condition -> action; skip }
#define FOR_KEY_SETS(step) step(1) step(2) step(3)

#define WRITE(keys) STEP(HAS_ROOM && IS_SUBSET(keys, ALL_KEYS), write(me, keys))
#define FILL(keys) STEP(HAS_ROOM && IS_SUBSET(keys, log[last].present), fill(me, keys))
#define WRITE_WITHOUT_COPY(keys) STEP(HAS_ROOM && IS_SUBSET(keys, ALL_KEYS), write(NOBODY, keys))
#define REMOVE(keys) STEP(HAS_ROOM && IS_SUBSET(keys, log[last].present), remove(keys))
#define EXPIRE(t) STEP(t <= newest && t != me && LEADS(t) && HAS_EXPIRED(me, t), expire(me, t))
#define IS_DELAYED (DELAYS && me == 2)
#define HAS_LEADER (!LEADS(me) && LEADS(node[me].term))

proctype Member(byte me) {
    do
    :: atomic {
        if
        FOR_KEY_SETS(WRITE)
        FOR_KEY_SETS(FILL)
        STEP(HAS_ROOM && !HAS(log[last].sharers, me) && SIZE(log[last].sharers) < SHARERS, append(); enter(me))
        STEP(HAS_ROOM && HAS(log[last].sharers, me), append(); leave(me))
        STEP(node[me].applied < COMMIT(node[me].term), apply(me))

        STEP(!IS_DELAYED && HAS_LEADER, grant(me); accept(me))
        STEP(IS_DELAYED && HAS_LEADER && node[me].renewal == 0, reply(me))
        STEP(HAS_LEADER && node[me].renewal == replied, grant(me))
        STEP(node[me].renewal == granted, accept(me))
        EXPIRE(0) EXPIRE(1) EXPIRE(2)

        /* One clock jumps, or it stops while the others tick. */
        STEP(DRIFT && steady == 0, tick(BIT(me)))
        STEP(DRIFT && steady == 0, tick(ALL_NODES - BIT(me)))

        STEP(me == newest + 1 && me <= ELECTIONS, elect(me))
        STEP(node[me].term < newest, end_term(me); node[me].term++)
        STEP(restarts < RESTARTS && !LEADS(me) && !(remote.phase != 0 && remote.reader == me), restart(me))

        /* Without an election, nodes 1 and 2 are symmetric. */
        STEP(REMOTE && remote.phase == 0 && (me < 2 || ELECTIONS > 0), request(me))
        STEP(IS_READING(me, asking) && node[me].applied >= remote.needed, find_absent(me))
        STEP(IS_READING(me, proposing) && HAS_ROOM, fill(me, remote.unknown); wait_for(filling, last))
        STEP(IS_READING(me, filling) && node[me].answered >= remote.needed, take_fill(me))
        fi;
        d_step { settle(); skip }
    }
    od
}

inline confirm() {
    printf("a majority acknowledges leader %d\n", newest);
    leader[newest].quorum = LEASE
}

proctype Cluster() {
    do
    :: atomic {
        if
        FOR_KEY_SETS(WRITE_WITHOUT_COPY)
        FOR_KEY_SETS(REMOVE)
        STEP(leader[newest].quorum < LEASE, confirm())
        STEP(true, tick(ALL_NODES))
        fi;
        d_step { settle(); skip }
    }
    od
}

/* At the start, each key is missing or has one holder, and one node may be a sharer. */
init {
    byte key, choice;
    atomic {
        for (key : 0 .. KEYS - 1) {
            /* The keys are symmetric, so a choice never goes below the previous one. */
            do
            :: choice < NOBODY -> choice++
            :: break
            od;
            if
            :: choice != NOBODY ->
                printf("entry 0: node %d holds key %d\n", choice, key);
                ADD(log[0].present, BIT(key));
                log[0].holders[key] = BIT(choice);
                ADD(node[choice].copies, BIT(key))
            :: else
            fi
        }
        select (choice : (SHARERS > 0 -> 0 : NOBODY) .. NOBODY);
        WHEN(choice != NOBODY, enter(choice));
        choice = 0;
        run Member(0);
        run Member(1);
        run Member(2);
        run Cluster()
    }
}
