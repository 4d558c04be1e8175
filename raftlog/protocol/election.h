/* SPDX-License-Identifier: Apache-2.0 */
/* A Raft message leaves only when the sender's term and vote are durable, with one exception. A
 * candidate's RequestVote may leave before, so that candidate and voters write at the same time.
 *
 *     candidate   RequestVote | term and vote |      | first entry | write |
 *     voter                 | term and vote | answer | first entry | write |
 *
 * The request promises nothing. Two rules keep the exception safe:
 *
 *  1. The candidate sends nothing else, and appends nothing, until its own vote is durable. So it
 *     never acts as a leader on a vote that it could forget and cast again.
 *  2. A vote counts only for the process that has asked for it. A candidate that crashes before its
 *     write may campaign in the same term again, and by then the voter may have lost its disk and
 *     voted for another node. So the answer names the boot nonce of the process that has asked, and
 *     a request leaves early only for a voter whose handshake has come.
 *
 *     answer = RequestVoteResult, {nonce u64}
 *
 * tests/model/election.pml shows that each rule is needed. A multi-Raft host makes no exception,
 * because its groups go on while their votes are being written (multiraft/transport.c). */
#ifndef RGUARD_RAFTLOG_PROTOCOL_ELECTION_H
#define RGUARD_RAFTLOG_PROTOCOL_ELECTION_H

#include "raftlog/protocol/protocol.h"

/* The boot nonce at the end of a RequestVoteResult has this many bytes. */
#define RGUARD_VOTE_NONCE_BYTES 8u

/* What becomes of a message while the sender's term and vote are not durable. */
enum rguard_send_order {
    RGUARD_SEND_AFTER_VOTE, /* Term and vote are written first. */
    RGUARD_SEND_AT_ONCE,
    /* The message is a RequestVote for a peer that is not connected, such as the leader that has
     * died. It is dropped, so that the other requests need not wait for the write. The peer's next
     * handshake has it sent again. */
    RGUARD_SEND_AT_HANDSHAKE
};

/* Decides about @m, which is to be sent while term and vote are not durable. */
enum rguard_send_order rguard__send_order(struct rguard_peers *ps, const struct raft_message *m);
/* Writes to @nonce what is to follow the encoded message @m in its frame, and returns how many
 * bytes that is. Only a RequestVoteResult has any. */
size_t rguard__vote_nonce_put(struct rguard_peers *ps, const struct raft_message *m,
                              uint8_t nonce[RGUARD_VOTE_NONCE_BYTES]);
/* Takes the boot nonce, if there is one, off the *@len bytes of a received message of @type.
 * Returns false if the message answers an earlier process of this node. */
bool rguard__vote_nonce_take(const struct rguard_peers *ps, uint16_t type, const uint8_t *body,
                             size_t *len);

#endif
