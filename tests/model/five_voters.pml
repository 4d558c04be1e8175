/* SPDX-License-Identifier: Apache-2.0 */
/* This model has five Raft nodes under rule 5 of raftlog/node/vote_floor.h. check.sh runs it.
 *
 * With three nodes, one vote decides an election. With five, a candidate can hold the vote of a node
 * that then loses its directory, while a majority has not heard of that election. The node comes
 * back in the old term, and may vote in the candidate's term again. That is safe only because a
 * majority of the others has stored the entry that announces its return. The candidate lacks that
 * entry, so none of them votes for it.
 *
 * So an election has a step for each vote here, and a vote or an acknowledgement still counts after
 * its sender has lost everything. The assertions are those of vote_floor.pml.
 *
 * One node leads term 1 at the start. No variable holds a node's number, so the nodes are sorted
 * after each step, and states that differ only in their order are searched once.
 *
 *     WIPES      how often a node loses its log, term and vote; 1 by default, and at most 3
 *     CAMPAIGNS  how many campaigns there are, with that of term 1; 3 by default, and at most 4
 *     TERMS      the last term; 2 or 3, and 3 by default
 *     WRITES     how many commands are proposed; 1 by default
 *
 * OFF names one rule that is switched off. Each comment below says what then happens. */
#define ENTRY 1 /* No entry is needed: the node takes the log of a leader that a majority confirms. */
#define ACKS  2 /* A node without term and vote counts for commits. */

#ifndef OFF
#define OFF 0
#endif
#ifndef WIPES
#define WIPES 1
#endif
#ifndef CAMPAIGNS
#define CAMPAIGNS 3
#endif
#ifndef WRITES
#define WRITES 1
#endif
#ifndef TERMS
#define TERMS 3
#endif

#define N        5
#define MAJORITY 3
#define LEN      2
#define SUM(f)   (f(0) + f(1) + f(2) + f(3) + f(4))

/* An entry is its term, plus four times the number of the loss whose end it announces. A log has
 * four bits for each entry. */
#define TERM(e)      ((e) & 3)
#define LOSS(e)      ((e) >> 2)
#define AT(l, x)     (((l) >> (4 * ((x) - 1))) & 15)
#define PREFIX(l, x) ((l) & ((1 << (4 * (x))) - 1))
#define TOP(n)       ((log[n] > 0) + (log[n] > 15))
#define END(n)       (log[n] > 15 -> TERM(AT(log[n], 2)) * 4 + 2 : TERM(log[n]) * 4 + TOP(n))

/* Campaigns and losses are numbered from 1. A node is the candidate or the leader of campaign[n], and
 * is recovering from loss[n]; 0 means none. */
byte term[N], log[N], campaign[N], loss[N];
bool voted[N];
/* For each campaign, two bits say what its node has got from node n. Before the win that is 1 for a
 * vote, and after it the index that n has acknowledged. */
byte gave[N];
#define GAVE(n, c) ((gave[n] >> (2 * ((c) - 1))) & 3)
bool won[CAMPAIGNS + 1];
byte commit[CAMPAIGNS + 1];
byte campaigns, wipes, writes;
/* These record the committed log, in which term each entry was committed, and which terms had a leader. */
byte done, done_in[LEN + 1], led;
hidden byte k, m, swapped;

#define OWN       campaign[i]
#define LEADS     won[OWN]
#define STANDS    (OWN != 0 && !LEADS)
#define give(n, c, x) gave[n] = gave[n] & ~(3 << (2 * ((c) - 1))) | ((x) << (2 * ((c) - 1)))
#define forget(c) for (k : 0 .. N - 1) { give(k, c, 0) }
#define put(e)    log[i] = log[i] | ((e) << (4 * TOP(i)))

#define follow(n, t) \
    if :: (t) > term[n] -> term[n] = (t); voted[n] = false :: else fi; \
    if \
    :: campaign[n] != 0 -> forget(campaign[n]); won[campaign[n]] = false; commit[campaign[n]] = 0; campaign[n] = 0 \
    :: else \
    fi

#define CAMPAIGN(t) \
    :: d_step { campaigns < CAMPAIGNS && loss[i] == 0 && term[i] < t && t <= TERMS -> \
        follow(i, t); voted[i] = true; campaigns++; OWN = campaigns; give(i, OWN, 1) }

#define VOTE(j) \
    :: d_step { STANDS && loss[j] == 0 && (term[j] < term[i] || term[j] == term[i] && !voted[j]) && \
                END(i) >= END(j) -> \
        follow(j, term[i]); voted[j] = true; give(j, OWN, 1) }

/* The leader sends its log up to entry x to node j. */
#define SEND(j, x) \
    :: d_step { LEADS && j != i && term[j] <= term[i] && TOP(i) >= x -> \
        follow(j, term[i]); \
        if :: PREFIX(log[j], x) != PREFIX(log[i], x) -> log[j] = PREFIX(log[i], x) :: else fi; \
        if :: LOSS(AT(log[j], x)) == loss[j] && commit[OWN] >= x -> loss[j] = 0 :: else fi; \
        if :: GAVE(j, OWN) < x && commit[OWN] < x && (loss[j] == 0 || OFF == ACKS) -> give(j, OWN, x) :: else fi }

#if OFF == ENTRY
#define CONFIRMS(n) (loss[n] == 0 && term[n] == term[i])
#define RETURN(j) \
    :: d_step { LEADS && loss[j] != 0 && term[j] <= term[i] && SUM(CONFIRMS) >= MAJORITY -> \
        term[j] = term[i]; voted[j] = true; log[j] = log[i]; loss[j] = 0 }
#else
#define RETURN(j) :: d_step { LEADS && loss[j] != 0 && TOP(i) < LEN -> put(term[i] + 4 * loss[j]) }
#endif

#define WITH(j) VOTE(j) SEND(j, 1) SEND(j, 2) RETURN(j)

/* Node i wins or commits as soon as it can. To wait would allow nothing more, as it may stay idle. */
#define GAVE_1(n) (GAVE(n, OWN) >= 1)
#define GAVE_2(n) (GAVE(n, OWN) >= 2)
#define CAN_COMMIT(x, gave_x) (LEADS && TERM(AT(log[i], x)) == term[i] && 1 + SUM(gave_x) >= MAJORITY)
#define commit_up_to(x) \
    commit[OWN] = x; \
    for (k : 0 .. N - 1) { if :: GAVE(k, OWN) <= x -> give(k, OWN, 0) :: else fi }; \
    for (k : 1 .. x) { \
        assert(AT(done, k) == 0 || AT(done, k) == AT(log[i], k)); \
        if :: AT(done, k) == 0 -> done = PREFIX(log[i], k); done_in[k] = term[i] :: else fi \
    }
#define count \
    if \
    :: STANDS && SUM(GAVE_1) >= MAJORITY -> \
        LEADS = true; forget(OWN); \
        assert(((led >> term[i]) & 1) == 0); led = led | (1 << term[i]) \
    :: CAN_COMMIT(2, GAVE_2) -> commit_up_to(2) \
    :: CAN_COMMIT(1, GAVE_1) && !CAN_COMMIT(2, GAVE_2) && commit[OWN] == 0 -> commit_up_to(1) \
    :: else \
    fi

#define HAS(n, x)  (AT(done, x) == 0 || done_in[x] >= term[n] || AT(log[n], x) == AT(done, x))
#define LACKS(n)   (won[campaign[n]] && !(HAS(n, 1) && HAS(n, 2)))

#define KEY(n) \
    (((((gave[n] * 256 + log[n]) * 8 + campaign[n]) * 4 + loss[n]) * 4 + term[n]) * 2 + voted[n])
#define swap(a) swapped = a[m]; a[m] = a[m - 1]; a[m - 1] = swapped
#define sort \
    for (k : 1 .. N - 1) { \
        m = k; \
        do \
        :: m > 0 && KEY(m) < KEY(m - 1) -> \
            swap(term); swap(log); swap(campaign); swap(loss); swap(voted); swap(gave); m-- \
        :: else -> break \
        od \
    }; skip

proctype node(byte i)
{
end:
    do
    :: atomic {
        if
        CAMPAIGN(2)
        CAMPAIGN(3)
        :: d_step { LEADS && TOP(i) < LEN && writes < WRITES -> writes++; put(term[i]) }
        WITH(0)
        WITH(1)
        WITH(2)
        WITH(3)
        WITH(4)
        :: d_step { wipes < WIPES -> wipes++; follow(i, 0); loss[i] = wipes; term[i] = 0; voted[i] = false; log[i] = 0 }
        fi;
        d_step { count; assert(SUM(LACKS) == 0); sort }
    }
    od
}

init
{
    atomic {
        d_step { for (k : 0 .. N - 1) { term[k] = 1 }; campaigns = 1; campaign[N - 1] = 1; won[1] = true; led = 2 };
        run node(0); run node(1); run node(2); run node(3); run node(4)
    }
}
