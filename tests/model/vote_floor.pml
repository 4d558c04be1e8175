/* SPDX-License-Identifier: Apache-2.0 */
/* This model has three Raft nodes under the rules of raftlog/node/vote_floor.h. check.sh runs it.
 *
 * Any node may campaign at any time, and a leader may count an acknowledgement long after it was
 * given. Campaigning and winning are one step, because a candidate's log does not change and a lost
 * election only skips a term.
 *
 * The assertions are Raft's: a term has one leader, every leader has every committed entry, and no
 * index is committed with two contents.
 *
 * These settings say what may happen. Each is 0 unless it is defined.
 *
 *     CUTS      how often a node discards the end of its log, whether it knows that end or not
 *     TEARS     how often a node loses its last writes in a crash, under RGUARD_TORN_WAIT
 *     WIPES     how often a node loses its log, term and vote
 *     FOUNDING  the nodes begin with empty directories, and a wiped node may bootstrap a cluster
 *     BEFORE, AFTER  the voters, as bits, before and after one membership change; 7 by default
 *
 * OFF names one rule that is switched off. Each comment below says what then happens. */
#define NO_FLOOR     1  /* Rule 1: a loss leaves no floor. */
#define LOW_FLOOR    2  /* Rule 1: an unknown end is taken for the end of what is left. */
#define VOTES        3  /* Rule 2: a node votes whatever its floor is. */
#define STANDS       4  /* Rule 3: a node campaigns whatever its floor is. */
#define SUCCESSOR    5  /* Rule 3: a successor campaigns whatever its floor is. */
#define OLD_LEADER   6  /* Rule 4: a leader of an older term lowers the floor. */
#define ONE_VOTER    7  /* Rule 4: one other voter lowers the floor. */
#define SILENT       8  /* Rule 4: a recovering member says where its log ends. */
#define ACKS         9  /* Rule 5: a node without term and vote counts for commits. */
#define COMMITTED    10 /* Rule 5: the entry of its return counts before it is committed. */
#define PAIR         11 /* Rule 5: two voters by an uncommitted change count as two. */
#define ASKS         12 /* Bootstrap: an empty node does not wait to hear all others. */

#ifndef OFF
#define OFF 0
#endif
#ifndef CUTS
#define CUTS 0
#endif
#ifndef TEARS
#define TEARS 0
#endif
#ifndef WIPES
#define WIPES 0
#endif
#ifndef FOUNDING
#define FOUNDING 0
#endif
#ifndef BEFORE
#define BEFORE 7
#endif
#ifndef AFTER
#define AFTER BEFORE
#endif
#ifndef LEN
#define LEN 2
#endif
#ifndef TERMS
#define TERMS 3
#endif

#define N 3
#define FOLLOWER 0
#define LEADER   1

/* An entry is its term plus one of these kinds. */
#define COMMAND     0
#define CHANGE      4
#define RETURN      8
#define RETURN_OF_2 12
#define TERM(e)     ((e) & 3)
#define KIND(e)     ((e) & 12)
/* An announcement names one loss, so after the next loss it is an entry like any other. */
#define OUTDATED(e) (KIND(e) == CHANGE -> (e) : TERM(e))

/* The end of a log is one number, so that numbers compare as logs do. */
#define E(i, x)        log[(i) * (LEN + 1) + (x)]
#define END(i)         (TERM(E(i, top[i])) * 8 + top[i])
#define END_OF_TERM(i) (term[i] * 8 + 7)
#define UNKNOWN        255
#define MAX(x, y)      ((x) > (y) -> (x) : (y))

#define VOTERS(i)    (change_at[i] != 0 -> AFTER : BEFORE)
#define COUNTS(i, j) ((VOTERS(i) >> (j)) & 1)
#define IS_FRESH(i)  (term[i] == 0 && floor[i] == 0 || asking[i])

byte term[N], role[N], top[N], commit[N], change_at[N], log[N * (LEN + 1)], match[N * N];
byte floor[N], lost_in[N];
bool voted[N], returning[N], asking[N];
byte cuts, tears, wipes;
/* These record what was committed at each index and in which term, and which terms had a leader. */
byte done[LEN + 1], done_in[LEN + 1], led;
hidden byte k;

#define follow(n, t) \
    if :: (t) > term[n] -> term[n] = (t); voted[n] = false :: else fi; \
    role[n] = FOLLOWER; \
    commit[n] = 0; \
    for (k : 0 .. N - 1) { match[n * N + k] = 0 }; \
    skip

#define cut(n, to) \
    do :: top[n] > (to) -> E(n, top[n]) = 0; top[n]-- :: else -> break od; \
    if :: change_at[n] > (to) -> change_at[n] = 0 :: else fi

#define put(n, e) \
    top[n]++; \
    E(n, top[n]) = e; \
    if :: KIND(e) == CHANGE -> change_at[n] = top[n] :: else fi

#define lift(n) \
    floor[n] = 0; \
    lost_in[n] = 0; \
    returning[n] = false

#define set_floor(n, end) \
    floor[n] = (end); \
    if :: END(n) >= floor[n] -> lift(n) :: else fi

#define lose(n, to, end) \
    follow(n, term[n]); \
    floor[n] = (OFF == NO_FLOOR -> 0 : MAX(floor[n], end)); \
    lost_in[n] = term[n]; \
    cut(n, to); \
    set_floor(n, floor[n])

/* In a handover, the leader of a node's term tells it to campaign at once. */
#define IS_SUCCESSOR \
    (role[a] == LEADER && term[a] == term[i] || role[b] == LEADER && term[b] == term[i])
#define MAY_STAND \
    (!asking[i] && COUNTS(i, i) && (floor[i] == 0 || OFF == STANDS || OFF == SUCCESSOR && IS_SUCCESSOR))
/* Where all nodes are alike, it does not matter who wins the first election. */
#define IS_WORTH_TRYING(j) (led != 0 || BEFORE != AFTER || i == 0 && j == 1)

/* Of two or three voters, a candidate needs the vote of one other. */
#define WIN(j, t) \
    :: d_step { MAY_STAND && term[i] < t && t <= TERMS && COUNTS(i, j) && !asking[j] && IS_WORTH_TRYING(j) && \
                (term[j] < t || term[j] == t && !voted[j]) && \
                END(i) >= END(j) && (END(i) >= floor[j] || OFF == VOTES) -> \
        follow(i, t); follow(j, t); voted[i] = true; voted[j] = true; role[i] = LEADER; \
        assert(((led >> t) & 1) == 0); led = led | (1 << t); \
        for (k : 1 .. LEN) { assert(done[k] == 0 || done_in[k] >= t || E(i, k) == done[k]) }; skip }

/* The leader sends entry x to node j. If j is still asking whether to bootstrap, it joins. */
#define SEND(j, x) \
    :: d_step { x <= LEN && role[i] == LEADER && term[j] <= term[i] && top[i] >= x && top[j] >= x - 1 && \
                TERM(E(j, x - 1)) == TERM(E(i, x - 1)) -> \
        follow(j, term[i]); asking[j] = false; \
        if :: TERM(E(j, x)) != TERM(E(i, x)) -> cut(j, x - 1); put(j, E(i, x)) :: else fi; \
        if \
        :: floor[j] != UNKNOWN -> set_floor(j, floor[j]) \
        :: floor[j] == UNKNOWN && (KIND(E(j, x)) == RETURN_OF_2 || \
           KIND(E(j, x)) == RETURN && (commit[i] >= x || OFF == COMMITTED)) -> lift(j) \
        :: else \
        fi; \
        if \
        :: match[i * N + j] < x && (floor[j] != UNKNOWN || x <= commit[i] || OFF == ACKS) -> match[i * N + j] = x \
        :: else \
        fi }

#define HOLDS(j, x) (COUNTS(i, j) && match[i * N + (j)] >= (x))
#define COMMIT(x) \
    :: d_step { x <= LEN && role[i] == LEADER && commit[i] < x && top[i] >= x && TERM(E(i, x)) == term[i] && \
                COUNTS(i, i) + HOLDS(a, x) + HOLDS(b, x) >= 2 -> \
        commit[i] = x; \
        for (k : 1 .. x) { \
            assert(done[k] == 0 || done[k] == E(i, k)); \
            if :: done[k] == 0 -> done[k] = E(i, k); done_in[k] = term[i] :: else fi \
        }; skip }

#define IS_PAIR(j) \
    (VOTERS(i) != 7 && COUNTS(i, i) && COUNTS(i, j) && (commit[i] >= change_at[i] || OFF == PAIR))
#define ANNOUNCE(j) \
    :: d_step { role[i] == LEADER && top[i] < LEN && floor[j] == UNKNOWN && !asking[j] -> \
        put(i, term[i] + (IS_PAIR(j) -> RETURN_OF_2 : RETURN)) }

#define LOWER_BY_LEADER(j) \
    :: d_step { floor[i] != UNKNOWN && floor[i] > END(j) && role[j] == LEADER && \
                (term[j] >= lost_in[i] || OFF == OLD_LEADER) -> set_floor(i, END(j)) }

#define ANSWERS(j) (!COUNTS(i, j) || !returning[j] || OFF == SILENT)
#define ANSWER(j)  (COUNTS(i, j) -> END(j) : 0)
#define LONGEST    (OFF == ONE_VOTER -> ANSWER(a) : MAX(ANSWER(a), ANSWER(b)))

#define LOSE(to) \
    :: d_step { cuts < CUTS && top[i] > to -> cuts++; returning[i] = true; lose(i, to, END(i)) } \
    :: d_step { cuts < CUTS && top[i] > to -> cuts++; returning[i] = true; \
        lose(i, to, (OFF == LOW_FLOOR -> TERM(E(i, to)) * 8 + to : END_OF_TERM(i))) } \
    :: d_step { tears < TEARS && top[i] > to -> tears++; lose(i, to, END_OF_TERM(i)) }

proctype node(byte i; byte a; byte b)
{
end:
    do
    WIN(a, 1)
    WIN(a, 2)
    WIN(a, 3)
    WIN(b, 1)
    WIN(b, 2)
    WIN(b, 3)

    :: d_step { role[i] == LEADER && top[i] < LEN -> put(i, term[i] + COMMAND) }
    :: d_step { role[i] == LEADER && top[i] < LEN && AFTER != BEFORE && change_at[i] == 0 ->
        put(i, term[i] + CHANGE) }
    SEND(a, 1)
    SEND(a, 2)
    SEND(b, 1)
    SEND(b, 2)
    COMMIT(1)
    COMMIT(2)
#if LEN > 2
    SEND(a, 3)
    SEND(b, 3)
    COMMIT(3)
#endif

    LOSE(0)
    LOSE(1)
    :: d_step { wipes < WIPES && term[i] > 0 ->
        wipes++; returning[i] = true; lose(i, 0, UNKNOWN);
        for (k : 0 .. N * (LEN + 1) - 1) { log[k] = OUTDATED(log[k]) };
        for (k : 1 .. LEN) { done[k] = OUTDATED(done[k]) };
        term[i] = 0; voted[i] = false; lost_in[i] = 0; asking[i] = FOUNDING }

    LOWER_BY_LEADER(a)
    LOWER_BY_LEADER(b)
    :: d_step { !returning[i] && floor[i] > LONGEST && ANSWERS(a) && ANSWERS(b) -> set_floor(i, LONGEST) }
    ANNOUNCE(a)
    ANNOUNCE(b)
    :: d_step { asking[i] && (IS_FRESH(a) && IS_FRESH(b) || OFF == ASKS && (IS_FRESH(a) || IS_FRESH(b))) ->
        asking[i] = false; lift(i) }
    od
}

init
{
    atomic {
        for (k : 0 .. N - 1) { asking[k] = FOUNDING; returning[k] = FOUNDING; floor[k] = FOUNDING * UNKNOWN };
        run node(0, 1, 2); run node(1, 0, 2); run node(2, 0, 1)
    }
}
