/* SPDX-License-Identifier: Apache-2.0 */
/* This model has the overlapping rounds and queries of raftlog/protocol/read_index.c. check.sh runs
 * it.
 *
 * Node 0 leads a term, and may commit one entry. Any other node may move on to a later term. Once a
 * majority has, another leader may acknowledge a write that node 0 knows nothing of.
 *
 * Messages stay in the network for ever, and may arrive at any time, often or never. A round or query
 * may begin at any time, so the result holds for any clock and any limit on their number.
 *
 * The assertion is that a read's index covers every write that was acknowledged before it arrived.
 *
 * These settings say what may happen.
 *
 *     VOTERS    3 or 5
 *     READER    the node that reads: 0, or the follower 1
 *     ENTRY     1 if node 0 appends its entry, whose commit confirms rounds too
 *
 * OFF names one rule that is switched off. Each comment below says what then happens. */
#define LATER_ROUND 1 /* A confirmed round confirms those that have begun since. */
#define LATER_QUERY 2 /* An answer serves the queries that were sent since. */
#define NEW_ROUND   3 /* A read or query joins a round that has begun. */
#define SAME_TERM   4 /* A node acknowledges a round of an earlier term. */
#define QUERY_ROUND 5 /* A query needs no round, although two nodes are no majority. */
#define LATER_ENTRY 6 /* An entry confirms a round that began after it was appended. */

#ifndef OFF
#define OFF 0
#endif
#ifndef VOTERS
#define VOTERS 3
#endif
#ifndef READER
#define READER 0
#endif
#ifndef ENTRY
#define ENTRY 0
#endif

/* Rounds and queries have the numbers 1 and 2. */
#define MOST  2
#define NEVER 9

/* These are sets of nodes, as bits: those in a later term, those that have stored the entry, and for
 * each round those that have acknowledged it or a later one. */
byte gone, stored = 1, acks[MOST + 1];
#define BIT(set, n)      (((set) >> (n)) & 1)
#define IS_MAJORITY(set) (BIT(set, 0) + BIT(set, 1) + BIT(set, 2) + BIT(set, 3) + BIT(set, 4) > VOTERS / 2)

/* The entry of node 0 has the index 1, and the write of the other leader 2. */
byte appended, committed, acknowledged;
byte round, confirmed, last[MOST + 1];
/* A query waits for the round needs[q]. Its answers are a set of indexes. */
byte queries, needs[MOST + 1] = NEVER, answers[MOST + 1];
/* The reads that wait for the round or query n must see the index must_see[n]. */
byte must_see[MOST + 1];

#define NEXT_ROUND (OFF == NEW_ROUND && round > confirmed -> round : round + 1)

#define ACK(r) \
    :: d_step { r <= round && (!BIT(gone, i) || OFF == SAME_TERM) -> \
        acks[1] = acks[1] | 1 << i; acks[r] = acks[r] | 1 << i }

proctype follower(byte i)
{
end:
    do
    :: d_step { gone = gone | 1 << i }
    :: d_step { appended && !BIT(gone, i) -> stored = stored | 1 << i }
    ACK(1)
    ACK(2)
    od
}

#define CONFIRM(r) \
    :: d_step { confirmed < r && r <= round && (IS_MAJORITY(acks[r] | 1) || committed > last[r]) -> \
        confirmed = (OFF == LATER_ROUND -> round : r) }

/* The leader takes a query, possibly again, and answers it when its round is confirmed. */
#define QUERY(q) \
    :: d_step { q <= queries -> needs[q] = (IS_MAJORITY(3) || OFF == QUERY_ROUND -> 0 : NEXT_ROUND) } \
    :: d_step { needs[q] <= confirmed -> answers[q] = answers[q] | 1 << committed }

proctype leader()
{
end:
    do
    :: d_step { ENTRY -> appended = 1 }
    :: d_step { appended && !committed && IS_MAJORITY(stored) ->
        committed = 1; acknowledged = (acknowledged > 1 -> acknowledged : 1) }
    :: d_step { IS_MAJORITY(gone) -> acknowledged = 2 }
    :: d_step { round < MOST -> round++; last[round] = (OFF == LATER_ENTRY -> last[1] : appended) }
    CONFIRM(1)
    CONFIRM(2)
    QUERY(1)
    QUERY(2)
    od
}

/* The follower takes the answer to the query q, which has this index, for the reads of the query n. */
#define TAKE(q, index, n) \
    :: d_step { BIT(answers[q], index) && (n <= q || OFF == LATER_QUERY) -> assert(index >= must_see[n]) }
#define TAKES(q, index) TAKE(q, index, 1) TAKE(q, index, 2)

proctype reader()
{
end:
    do
    :: d_step { READER == 0 && NEXT_ROUND <= MOST -> must_see[NEXT_ROUND] = acknowledged }
    :: d_step { READER == 0 && confirmed >= 1 -> assert(committed >= must_see[1]) }
    :: d_step { READER == 0 && confirmed >= 2 -> assert(committed >= must_see[2]) }
    :: d_step { READER == 1 && queries < MOST && !BIT(gone, 1) -> queries++; must_see[queries] = acknowledged }
    TAKES(1, 0)
    TAKES(1, 1)
    TAKES(2, 0)
    TAKES(2, 1)
    od
}

init
{
    atomic {
        run leader(); run reader(); run follower(1); run follower(2);
        if :: VOTERS == 5 -> run follower(3); run follower(4) :: else fi
    }
}
