/* SPDX-License-Identifier: Apache-2.0 */
/* A replica whose digest differs from a peer's bisects the digests that both remember, to name the first entry whose
 * results differ. The peer gets ordinary digest queries. */
#ifndef RGUARD_RAFTLOG_PROTOCOL_FIRST_DIFFERENCE_H
#define RGUARD_RAFTLOG_PROTOCOL_FIRST_DIFFERENCE_H

#include "raftlog/node/node.h"
#include "raftlog/protocol/tally.h"

struct rguard_peers;

/* Invariant: same <= floor < asked < other, while a query is open. */
struct rguard_first_difference
{
    uint64_t peer;
    /* The digests are known to be equal at the entry @same, unless that is 0, and to differ at @other. */
    uint64_t same, other;
    uint64_t floor; /* Nothing more can be learned about the entries up to this one. */
    /* The peer has yet to give its digest at this index; 0 once the search is over. */
    uint64_t asked;
    struct rguard_timeout time;
};

struct rguard_difference_words
{
    char text[sizeof "among  to " + 2 * 20];
};

/* Begins the search, because @peer has another digest at @index. */
void rguard__difference_seek(struct rguard_peers *ps, uint64_t peer, uint64_t index);
/* Returns true if @heard is the reply for which the search has waited. */
bool rguard__difference_on_reply(struct rguard_peers *ps, struct rguard_digest_reply heard);
/* Tells whether the search goes on, and may still hold up a verdict. It does so for at most a heartbeat. */
bool rguard__difference_is_sought(const struct rguard_peers *ps);
/* Returns the index of that entry, or "among 5 to 9" if no more is known. */
struct rguard_difference_words rguard__difference_words(const struct rguard_peers *ps);

#endif
