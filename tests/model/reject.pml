/* SPDX-License-Identifier: Apache-2.0 */
/* This model has three Raft nodes and one committed entry that keeps failing. It checks the two
 * decisions about that entry: the verdict on a tolerated result (raftlog/replica/failed_entry/blocked_wait.c),
 * and the rejection (raftlog/replica/failed_entry/reject.c). check.sh runs it.
 *
 * Every log has the entry, and the model's logs are what follows it. Node 0 has proposed it, and
 * its proposer waits. Each try of the entry may succeed or fail, and to give it up untried is the same
 * as to fail. Any node may campaign at any time, and a node may be down for any time. A report stays in
 * force for ever, also after its sender has restarted, as it does while a connection has not noticed that.
 *
 * The assertions are:
 *
 *     an entry that a client has seen is never rejected, and none is seen after its rejection
 *     a client sees only a tolerated result that a majority of the nodes has computed
 *     a node that learns of the entry from a leader with the committed rejection never applies it
 *
 * These settings say what may happen. Each is 0 unless it is defined.
 *
 *     RESTARTS  how often a node restarts
 *     WIPES     1 if a restart may also lose the directory; the log is then repaired at once
 *     TOLERATE  1 if the entry succeeds only under a mitigation, with a digest that may differ
 *     REMOVE    1 if node 0 may be removed; it goes on running, but is no longer asked
 *     UNTRIED   1 if a node that has given up on the entry may try it after all, without a restart
 *     FORCE     1 if an operator rejects the entry whatever the others say
 *
 * OFF names one rule that is switched off. Each comment below says what then happens. */
#define ALL       1  /* The report of one other node is enough for a rejection. */
#define TERM_     2  /* A report of an earlier term counts. */
#define NEVER     3  /* A node that fails takes it that it has never applied the entry. */
#define SYNC      4  /* The record of a failure outlives a success. */
#define LOST      5  /* A node that has lost its directory takes the entry for new. */
#define WAIT      6  /* A node applies the entry although its log has a rejection. */
#define COMMIT    7  /* A leader tells the commit index in a message that lacks the rejection. */
#define UNDO      8  /* A node keeps a state that contains the rejected entry. */
#define JUDGE     9  /* A tolerated result counts at once. */
#define DIGEST    10 /* A peer confirms a tolerated result whatever its digest is. */
#define PROPOSERS 11 /* A node that is filled gives its waiting proposer a result. */
#define MEMBERS   12 /* A change of members since the entry does not prevent a rejection. */
#define LEAVING   13 /* Node 0 has proposed the entry after its own removal. */
#define AFTER_ALL 14 /* A node that tries the entry after all keeps its proposer waiting. */

#ifndef OFF
#define OFF 0
#endif
#ifndef RESTARTS
#define RESTARTS 0
#endif
#ifndef WIPES
#define WIPES 0
#endif
#ifndef TOLERATE
#define TOLERATE 0
#endif
#ifndef REMOVE
#define REMOVE 0
#endif
#ifndef UNTRIED
#define UNTRIED 0
#endif
#ifndef FORCE
#define FORCE 0
#endif
#ifndef TERMS
#define TERMS 3
#endif

#define N   3
#define LEN 3

/* These values say what has become of the entry on one node. */
#define PENDING     0
#define FAILED      1
#define UNCONFIRMED 2
#define APPLIED     3
#define SKIPPED     4

/* An entry of a model's log is its term, plus REJECT if it is the rejection. */
#define REJECT  4
#define TERM(e) ((e) & 3)
#define E(i, x) log[(i) * (LEN + 1) + (x)]
#define END(i)  (TERM(E(i, top[i])) * 8 + top[i])

/* This is the index of the rejection in the log of node i, or 0. */
#define AT(i)      (E(i, 1) >= REJECT -> 1 : (E(i, 2) >= REJECT -> 2 : (E(i, 3) >= REJECT -> 3 : 0)))
#define DECIDED(i) (AT(i) != 0 && AT(i) <= commit[i])
#define SAME(i, j, x) (E(i, x) == E(j, x))
/* Node j has said that it has failed, and has never applied the entry. */
#define VOUCHES(i, j) (vouched[j] == term[i] || OFF == TERM_ && vouched[j] != 0 || j == 0 && gone)
#define SAME_MEMBERS  (!changed || OFF == MEMBERS)

byte term[N], top[N], commit[N], log[N * (LEN + 1)], state[N];
bool leads[N];
/* A node knows that the entry is committed. It is late if it has that from a leader with the
 * committed rejection. */
bool knows[N], late[N];
/* A node is sure that it has never applied the entry, and has a record on its disk that says so. */
bool sure[N], recorded[N];
/* A node has last reported, in this term, that it has failed and is sure; or it has reported a
 * result. */
byte vouched[N];
bool offered[N];
/* If this is below N, that node's tolerated result has a digest of its own. */
byte odd = N;
bool computed_by_odd[N];
bool waiting = true, seen, rejected;
/* Node 0 is no member any more. If the members have changed, that happened after the entry. */
bool gone = (OFF == LEAVING), changed;
byte restarts;
hidden byte x;

inline answer(i)
{
    assert(!rejected);
    assert(!computed_by_odd[i]);
    seen = true;
}

inline count(i)
{
    state[i] = APPLIED;
    sure[i] = false;
    recorded[i] = recorded[i] && OFF == SYNC;
}

inline restart(i)
{
    restarts++;
    leads[i] = false;
    commit[i] = 0;
    knows[i] = false;
    late[i] = false;
    state[i] = PENDING;
    computed_by_odd[i] = false;
    waiting = waiting && i != 0;
}

inline follow(i, j)
{
    leads[j] = false;
    term[j] = term[i];
}

/* The leader i sends node j its log up to the index k. */
#define REPLICATE(i, j, k)                                                                  \
    :: d_step { leads[i] && term[j] <= term[i] && k <= top[i] ->                            \
        follow(i, j);                                                                       \
        if                                                                                  \
        :: k > 0 && !SAME(i, j, k) ->                                                       \
            for (x : 1 .. LEN) { E(j, x) = (x <= k -> E(i, x) : 0) };                       \
            top[j] = k                                                                      \
        :: else                                                                             \
        fi;                                                                                 \
        if                                                                                  \
        :: knows[i] && (AT(i) <= k || OFF == COMMIT) ->                                     \
            late[j] = late[j] || !knows[j] && DECIDED(i);                                   \
            knows[j] = true;                                                                \
            commit[j] = (commit[i] > commit[j] && commit[i] <= k -> commit[i] : commit[j])  \
        :: else                                                                             \
        fi }

/* These are the steps that node i takes with the help of node j. The third node is h. */
#define PAIR(i, j, h)                                                                       \
    :: d_step { !leads[i] && term[i] < TERMS && term[j] <= term[i] && END(i) >= END(j) &&   \
                top[i] < LEN ->                                                             \
        term[i]++; follow(i, j); leads[i] = true; top[i]++; E(i, top[i]) = term[i] }        \
    REPLICATE(i, j, 0) REPLICATE(i, j, 1) REPLICATE(i, j, 2) REPLICATE(i, j, 3)             \
    :: d_step { leads[i] && term[j] == term[i] && commit[i] < top[i] && SAME(i, j, top[i]) -> \
        commit[i] = top[i];                                                                 \
        knows[i] = true;                                                                    \
        rejected = rejected || DECIDED(i);                                                  \
        assert(!(rejected && seen) || FORCE) }                                              \
    /* A leader that has committed its log, and still has a majority, answers a read. */    \
    :: d_step { leads[i] && term[j] == term[i] && commit[i] == top[i] && top[i] > 0 &&      \
                state[i] == APPLIED && (!DECIDED(i) || OFF == UNDO) -> answer(i) }            \
    :: d_step { state[i] == UNCONFIRMED && AT(i) == 0 &&                                    \
                (OFF == JUDGE || offered[j] && (odd != i && odd != j || OFF == DIGEST)) ->  \
        count(i);                                                                           \
        if :: i == 0 && waiting && !FORCE -> answer(i); waiting = false :: else fi }          \
    :: d_step { (state[i] == FAILED || state[i] == UNCONFIRMED) &&                          \
                state[j] == APPLIED && !DECIDED(j) ->                                       \
        count(i);                                                                           \
        computed_by_odd[i] = computed_by_odd[j];                                            \
        if :: i == 0 && waiting && OFF == PROPOSERS -> answer(i) :: else fi;                  \
        waiting = waiting && i != 0 }                                                       \
    :: d_step { leads[i] && state[i] == FAILED && AT(i) == 0 && top[i] < LEN &&             \
                (FORCE || SAME_MEMBERS && sure[i] && VOUCHES(i, j) &&                       \
                          (VOUCHES(i, h) || OFF == ALL)) ->                                 \
        top[i]++; E(i, top[i]) = term[i] + REJECT }

/* Nodes 1 and 2 are alike unless one is odd, so the first restart need not be tried on both. */
#define MAY_RESTART(i) (restarts < RESTARTS && (i != 2 || restarts > 0 || odd == 1))
#define MAY_TRY(i) (state[i] == PENDING && knows[i] && (AT(i) == 0 || OFF == WAIT && !DECIDED(i)))

/* These are the steps that node i takes by itself. */
#define NODE(i, j, h)                                                                       \
    PAIR(i, j, h) PAIR(i, h, j)                                                             \
    :: d_step { MAY_TRY(i) && !TOLERATE -> assert(!late[i]); count(i);                      \
        if :: i == 0 && waiting && !FORCE -> answer(i); waiting = false :: else fi }        \
    :: d_step { MAY_TRY(i) && TOLERATE ->                                                   \
        assert(!late[i]); state[i] = UNCONFIRMED; offered[i] = true;                        \
        computed_by_odd[i] = (odd == i) }                                                   \
    :: d_step { MAY_TRY(i) || state[i] == UNCONFIRMED ->                                    \
        state[i] = FAILED; sure[i] = sure[i] || OFF == NEVER; recorded[i] = sure[i] }       \
    :: d_step { UNTRIED && state[i] == FAILED ->                                            \
        state[i] = PENDING; waiting = waiting && (i != 0 || OFF == AFTER_ALL) }             \
    :: d_step { state[i] == FAILED && sure[i] && !FORCE -> vouched[i] = term[i] }           \
    :: d_step { DECIDED(i) && state[i] != SKIPPED && (state[i] != APPLIED || OFF != UNDO) -> \
        state[i] = SKIPPED; sure[i] = false; recorded[i] = false }                          \
    :: d_step { MAY_RESTART(i) -> restart(i); sure[i] = recorded[i] }                       \
    :: d_step { MAY_RESTART(i) && WIPES ->                                                  \
        restart(i); recorded[i] = false; sure[i] = (OFF == LOST) }

active proctype cluster()
{
    d_step {
        for (x : 0 .. N - 1) { term[x] = 1; sure[x] = true };
        leads[0] = true;
        knows[0] = true
    };
    if
    :: TOLERATE -> odd = 0
    :: TOLERATE -> odd = 1
    :: skip
    fi;
    do
    :: d_step { REMOVE && !gone -> gone = true; changed = true }
    NODE(0, 1, 2)
    NODE(1, 2, 0)
    NODE(2, 0, 1)
    od
}
