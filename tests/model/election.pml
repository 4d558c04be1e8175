/* SPDX-License-Identifier: Apache-2.0 */
/* This model has three Raft nodes that elect leaders under the rules of raftlog/protocol/election.h.
 * check.sh runs it.
 *
 * vote_floor.pml makes an election one step. Here it has many: a node has one term and vote in
 * memory and one on disk, a candidate's request leaves before its write, and the node may crash in
 * between. Requests and answers stay in the network for ever, and may arrive at any time.
 *
 * A log is not modelled. A voter checks a candidate's log as it always does, and that check holds
 * for the process that has asked, whose log does not change while it is a candidate.
 *
 * The assertions are that a term has one leader, that it is led by one process of that leader, and
 * that each vote which a leader has counted was given to that process.
 *
 * These settings say what may happen. Each is 0 unless it is defined.
 *
 *     CRASHES   how often a node loses its memory
 *     WIPES     how often a node loses its disk too
 *
 * OFF names one rule that is switched off. Each comment below says what then happens. */
#define OWN_VOTE 1 /* Rule 1: a candidate leads before its own vote is durable. */
#define NONCE    2 /* Rule 2: a candidate counts a vote that an earlier process has asked for. */
#define ANSWER   3 /* A voter answers before its vote is durable. */

#ifndef OFF
#define OFF 0
#endif
#ifndef CRASHES
#define CRASHES 0
#endif
#ifndef WIPES
#define WIPES 0
#endif
#ifndef TERMS
#define TERMS 2
#endif

#define N 3
#define NOBODY 0
#define FOLLOWER  0
#define CANDIDATE 1
#define LEADER    2

/* A vote is the candidate's number plus one. A node's boot nonce counts its crashes. */
byte term[N], vote[N], disk_term[N], disk_vote[N], role[N], nonce[N];
bool returning[N];
/* The requests of node i to node j in term t, and the votes that j has granted in return, are sets
 * of the boot nonces of i. */
#define PAIR(i, j, t) ((((t) - 1) * N + (i)) * N + (j))
#define OWN(i)        (1 << nonce[i])
byte asked[TERMS * N * N], granted[TERMS * N * N];
byte crashes, wipes;
/* This records which terms have had a leader. */
byte led;

#define IS_DURABLE(n) (term[n] == disk_term[n] && vote[n] == disk_vote[n])

#define store(n) \
    disk_term[n] = term[n]; \
    disk_vote[n] = vote[n]

#define ask(j) asked[PAIR(i, j, term[i])] = asked[PAIR(i, j, term[i])] | OWN(i)

#define follow(n, t) \
    if :: (t) > term[n] -> term[n] = (t); vote[n] = NOBODY; role[n] = FOLLOWER :: else fi

#define restart(n) \
    term[n] = disk_term[n]; \
    vote[n] = disk_vote[n]; \
    role[n] = FOLLOWER; \
    nonce[n]++

/* The node grants the request of process p of node j. It answers that process, or any later one. */
#define GRANT(j, t, p) \
    :: d_step { t <= TERMS && !returning[i] && IS_DURABLE(i) && (asked[PAIR(j, i, t)] >> p) & 1 && \
                (term[i] < t || term[i] == t && (vote[i] == NOBODY || vote[i] == j + 1)) -> \
        follow(i, t); vote[i] = j + 1; \
        if :: OFF != ANSWER -> store(i) :: else fi; \
        granted[PAIR(j, i, t)] = granted[PAIR(j, i, t)] | (1 << p) }
#define GRANTS(j, t) GRANT(j, t, 0) GRANT(j, t, 1) GRANT(j, t, 2)

/* Of three voters, a candidate needs the vote of one other. */
#define VOTES(j) granted[PAIR(i, j, term[i])]
#define WIN(j) \
    :: d_step { role[i] == CANDIDATE && (IS_DURABLE(i) || OFF == OWN_VOTE) && \
                (OFF != NONCE -> VOTES(j) & OWN(i) : VOTES(j)) != 0 -> \
        role[i] = LEADER; \
        assert(((led >> term[i]) & 1) == 0); led = led | (1 << term[i]); \
        assert(WIPES > 0 || (VOTES(j) & OWN(i)) != 0) }

#define HEAR_LEADER(j) \
    :: d_step { role[j] == LEADER && term[j] > term[i] && IS_DURABLE(i) -> follow(i, term[j]); store(i) }

/* Rule 5 of raftlog/node/vote_floor.h: leader j and node k commit the entry that announces this
 * node's return. It then counts its vote in that term as cast. */
#define RETURN(j, k) \
    :: d_step { returning[i] && role[j] == LEADER && !returning[k] && IS_DURABLE(k) && term[k] <= term[j] && \
                term[i] <= term[j] -> \
        follow(k, term[j]); role[k] = FOLLOWER; store(k); \
        term[i] = term[j]; vote[i] = j + 1; store(i); returning[i] = false }

proctype node(byte i; byte a; byte b)
{
end:
    do
    /* Where all nodes are alike, it does not matter who campaigns first. */
    :: d_step { role[i] != LEADER && !returning[i] && IS_DURABLE(i) && term[i] < TERMS &&
                (i == 0 || nonce[0] + term[0] > 0) ->
        term[i]++; vote[i] = i + 1; role[i] = CANDIDATE;
        ask(a); ask(b) }
    :: d_step { !IS_DURABLE(i) -> store(i) }

    GRANTS(a, 1)
    GRANTS(a, 2)
    GRANTS(b, 1)
    GRANTS(b, 2)
    WIN(a)
    WIN(b)
    HEAR_LEADER(a)
    HEAR_LEADER(b)
    RETURN(a, b)
    RETURN(b, a)

    :: d_step { crashes < CRASHES && term[i] > 0 -> crashes++; restart(i) }
    :: d_step { wipes < WIPES && term[i] > 0 ->
        wipes++; disk_term[i] = 0; disk_vote[i] = NOBODY; returning[i] = true; restart(i) }
    od
}

init
{
    atomic { run node(0, 1, 2); run node(1, 0, 2); run node(2, 0, 1) }
}
