/* SPDX-License-Identifier: Apache-2.0 */
/* This model has five empty nodes that found a cluster under the rules of
 * raftlog/protocol/first_members.h. check.sh runs it.
 *
 * The right list of peers names all five. The wrong one names the first three, so that two of them
 * are a majority of it, and the other three nodes are a majority of the right one. Each founder
 * writes its first entry from its own options.
 *
 * A handshake may be late, so a node may go by any that the peer's process has sent. An election is
 * one step, as in vote_floor.pml, which also has the return of a recovering member. Tokens, cluster
 * ids and addresses are not modelled, and so neither is the wait until all founders have the same
 * token. They only keep further nodes from campaigning or voting.
 *
 * The assertions are that a term has one leader, that a leader's voters and followers have its
 * first entry, and that no fresh node keeps a list that its options have given up.
 *
 * These settings say what may happen. Each is 0 unless it is defined.
 *
 *     MISTYPED  the nodes, as bits, that may have the wrong list at any start
 *     RESTARTS  how often one of them restarts
 *     WIPES     how many of those restarts lose the disk too
 *     MAJORITY  whether a majority of empty nodes may found a cluster while the rest is silent
 *     APART     whether two clusters that refuse each other may each have a leader in a term
 *
 * OFF names one rule that is switched off. Each comment below says what then happens. */
#define COMPARE 1 /* Founders take their first entries for equal. */
#define STORED  2 /* A handshake shows the list of the options, and not that of the first entry. */
#define AWAIT   3 /* A founder obeys a peer whose last handshake showed an empty log. */
#define BOOT    4 /* The handshake of a peer's earlier process still counts. */
#define DROP    5 /* A fresh node keeps its first entry when its options change. */
#define FRESH   6 /* A node that has voted starts as an empty one too when its options change. */
#define ASKS    7 /* A node that has dropped its first entry writes the new one without asking. */

#ifndef OFF
#define OFF 0
#endif
#ifndef MISTYPED
#define MISTYPED 0
#endif
#ifndef RESTARTS
#define RESTARTS 0
#endif
#ifndef WIPES
#define WIPES 0
#endif
#ifndef MAJORITY
#define MAJORITY 0
#endif
#ifndef APART
#define APART 0
#endif
#ifndef TERMS
#define TERMS 1
#endif

#define N 5
/* These are the lists. A set of them is their sum. */
#define NONE  1
#define WRONG 2
#define RIGHT 4

#define BIT(n)        (1 << (n))
#define HAS(set, n)   ((((set) >> (n)) & 1) != 0)
#define SIZE(set)     (HAS(set, 0) + HAS(set, 1) + HAS(set, 2) + HAS(set, 3) + HAS(set, 4))
#define MEMBERS(list) ((list) == WRONG -> 7 : 31)
#define QUORUM(list)  ((list) == WRONG -> 2 : 3)

/* Term 0 is that of the first entry. A node in a later one is no longer fresh. */
byte options[N], entry[N] = NONE, term[N];
bool leads[N], recovering[N];
/* The handshakes of a node's process have shown this set of lists. */
byte shown[N] = NONE;
/* These peers have been fresh at some time since the node began to ask. */
byte seemed_fresh[N] = 31;
/* The leaders of each term have had this set of first entries. */
byte led[TERMS + 1];
byte restarts, wipes;
hidden byte k;

#define IS_FRESH(n) (term[n] == 0 && (!recovering[n] || entry[n] == NONE))
#define IS_ASKING(n) (entry[n] == NONE && IS_FRESH(n))
#define ALL(test) \
    (test(0) * BIT(0) + test(1) * BIT(1) + test(2) * BIT(2) + test(3) * BIT(3) + test(4) * BIT(4))
#define LIST(n) (OFF == STORED && entry[n] != NONE -> options[n] : entry[n])

/* Node n may take a request of node j. It refuses another list, and awaits a missing one. */
#define OBEYS(n, j) \
    (entry[n] == NONE || OFF == COMPARE || (shown[j] & LIST(n)) != 0 || \
     OFF == AWAIT && (shown[j] & NONE) != 0)
/* Node j may take an answer of node n. It refuses another list, and does not await one. */
#define HEARS(j, n) (OFF == COMPARE || (shown[n] & (LIST(j) | NONE)) != 0)
#define TALKS(j, n) ((n) != (j) && HAS(MEMBERS(entry[j]), n) && OBEYS(n, j) && HEARS(j, n))

inline write_entry(list)
{
    entry[i] = list;
    shown[i] = shown[i] | LIST(i);
    seemed_fresh[i] = 0
}

inline become_empty()
{
    entry[i] = NONE;
    for (k : 0 .. N - 1) {
        if
        :: IS_ASKING(k) && IS_FRESH(i) -> seemed_fresh[k] = seemed_fresh[k] | BIT(i)
        :: else
        fi
    }
}

/* This is rguard__first_entry_is_outdated(), and what the start does then. */
inline restart(list)
{
    restarts++;
    options[i] = list;
    leads[i] = false;
    if
    :: entry[i] != NONE && entry[i] != list && OFF != DROP &&
       (term[i] == 0 || recovering[i] || OFF == FRESH) ->
        if :: !recovering[i] -> term[i] = 0 :: else fi;
        become_empty();
        if :: OFF == ASKS && !recovering[i] -> entry[i] = list :: else fi
    :: else
    fi;
    shown[i] = (OFF == BOOT -> shown[i] : 0) | LIST(i);
    seemed_fresh[i] = (IS_ASKING(i) -> ALL(IS_FRESH) : 0);
    assert(!IS_FRESH(i) || entry[i] == NONE || entry[i] == list)
}

inline wipe()
{
    term[i] = 0;
    recovering[i] = false;
    become_empty();
    wipes++
}

/* The node wins term t if the nodes a and b vote for it. For the wrong list they may be one. */
#define GRANTS(n) (entry[n] != NONE && !recovering[n] && term[n] < t && TALKS(i, n))
inline campaign()
{
    if
    :: term[i] < t && (a != b || entry[i] == WRONG) && GRANTS(a) && GRANTS(b) ->
        assert((led[t] & (APART -> entry[i] : WRONG | RIGHT)) == 0);
        assert(entry[a] == entry[i] && entry[b] == entry[i]);
        led[t] = led[t] | entry[i];
        term[i] = t; term[a] = t; term[b] = t;
        leads[i] = true; leads[a] = false; leads[b] = false
    :: else
    fi
}

/* An empty node joins as a recovering member, and takes the first entry of the leader a. A founder
 * keeps its own, which Raft takes for the same. */
inline follow()
{
    if
    :: leads[a] && term[a] >= term[i] && TALKS(a, i) ->
        if :: entry[i] == NONE -> recovering[i] = true; write_entry(entry[a]) :: else fi;
        assert(entry[i] == entry[a]);
        term[i] = term[a];
        leads[i] = false
    :: else
    fi
}

proctype node(byte i)
{
    /* These hold the choices of one step, and are 0 between steps. */
    byte a, b, t;
end:
    do
    :: d_step { IS_ASKING(i) &&
                (MAJORITY -> SIZE(seemed_fresh[i] & MEMBERS(options[i])) >= QUORUM(options[i])
                           : (MEMBERS(options[i]) & ~seemed_fresh[i]) == 0) ->
        recovering[i] = false;
        write_entry(options[i]) }

    :: atomic { entry[i] != NONE && !recovering[i] && term[i] < TERMS ->
        select(a : 0 .. N - 1); select(b : a .. N - 1); select(t : 1 .. TERMS);
        skip; /* Spin lets no loop end at the start of a d_step. */
        d_step { campaign(); a = 0; b = 0; t = 0 } }
    :: atomic { select(a : 0 .. N - 1); skip; d_step { follow(); a = 0 } }

    /* A node that may have a mistyped list campaigns in vain, and is no longer fresh. */
    :: d_step { HAS(MISTYPED, i) && entry[i] != NONE && !recovering[i] && term[i] == 0 ->
        term[i] = 1 }
    /* It learns from some peer that there is a cluster, and concludes that it has lost its data. */
    :: d_step { HAS(MISTYPED, i) && entry[i] != NONE && term[i] == 0 && led[1] != 0 ->
        recovering[i] = true }

    :: atomic { HAS(MISTYPED, i) && restarts < RESTARTS ->
        if :: a = RIGHT :: a = WRONG fi;
        if :: wipes < WIPES && entry[i] != NONE -> d_step { wipe() } :: skip fi;
        d_step { restart(a); a = 0 } }
    od
}

init
{
    byte n;
    atomic {
        for (n : 0 .. N - 1) {
            if
            :: options[n] = RIGHT
            :: HAS(MISTYPED, n) -> options[n] = WRONG
            fi;
            run node(n)
        }
    }
}
