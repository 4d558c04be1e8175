/* SPDX-License-Identifier: Apache-2.0 */
/* Carries libraft's messages over the channel. An outgoing AppendEntries is split into frames of
 * about 1 MiB.
 *
 * Invariant: libraft sees a received command only after the checksum in its envelope has been
 * verified. A message with a damaged command is dropped and counted. */
#include "guard/support/testing.h"
#include "raftlog/protocol/election.h"
#include "raftlog/protocol/rank.h"

#include <raftguard/failpoint.h>

/* ---- sending --------------------------------------------------------------------------------- */

/* Returns the commit index for a frame that ends after @n entries of @a. The follower must not
 * apply a rejected entry before it has the rejection (rule 2 of node/failed_entry.h). */
static uint64_t commit_to_tell(const struct rguard_peers *ps, const struct raft_append_entries *a,
                               unsigned n)
{
    const struct rguard_rejection *r =
        rguard__rejection_across(&ps->node->rejections, a->prev_log_index + n);
    return r != NULL && a->leader_commit >= r->index && !RGUARD_TEST_OFF("reject_commit")
               ? r->index - 1
               : a->leader_commit;
}

/* Encodes @m as up to @most @parts. Returns their number, or an error; a repeat cannot fail. */
static int encode(struct rguard_rpc_out *out, const struct raft_message *m, unsigned first,
                  unsigned n, struct iovec *parts, int most)
{
    if (m->type == RAFT_IO_APPEND_ENTRIES) {
        return rguard__append_encode(out, &m->append_entries, first, n, parts, most);
    }
    const int rv = rguard__rpc_encode(out, m, first, n);
    *parts = (struct iovec){out->bytes, out->len};
    return rv != 0 ? rv : 1;
}

/* Sends @m in one frame. Of an AppendEntries, the frame has only @n entries from @first on. */
static int send_frame(struct rguard_peers *ps, const struct raft_message *m, unsigned first,
                      unsigned n, rguard_channel_sent sent, void *user)
{
    struct iovec iov[RGUARD_FRAME_PARTS];
    uint8_t nonce[RGUARD_VOTE_NONCE_BYTES], fitness[RGUARD_FITNESS_BYTES];
    struct raft_message lowered;
    if (m->type == RAFT_IO_APPEND_ENTRIES && ps->node->rejections.n > 0) {
        lowered = *m;
        lowered.append_entries.leader_commit = commit_to_tell(ps, &m->append_entries, first + n);
        m = &lowered;
    }
    int parts = encode(&ps->out, m, first, n, iov, RGUARD_FRAME_PARTS - 1);
    if (parts < 0) {
        return parts;
    }
    /* A failpoint that fires gets the message in one part, and so damages no entry of the log. */
    (void)RGUARD_FP_DAMAGE("raftlog/message", "a message, before the frame's checksum is made", 0,
                           (parts = encode(&ps->out, m, first, n, iov, 1), ps->out.bytes),
                           ps->out.len);
    iov[parts] = (struct iovec){nonce, rguard__vote_nonce_put(ps, m, nonce)};
    if (m->type == RAFT_IO_APPEND_ENTRIES_RESULT) {
        iov[parts] = (struct iovec){fitness, rguard__fitness_put(ps, m->server_id, fitness)};
    }
    return ps->node->net->send(ps->node->channel, m->server_id, (uint16_t)m->type, iov,
                               parts + (iov[parts].iov_len > 0), sent, user);
}

/* Returns how many entries from @first on fit into one frame, which is at least one. */
static unsigned chunk(const struct rguard_peers *ps, const struct raft_append_entries *a,
                      unsigned first)
{
    size_t bytes = 0;
    size_t limit = ps->node->env.frame_chunk != 0 ? ps->node->env.frame_chunk : RGUARD_FRAME_CHUNK;
    unsigned n = 0;
    while (first + n < a->n_entries && n < RGUARD_MAX_ENTRIES) {
        bytes += a->entries[first + n].buf.len + 16;
        if (n > 0 && bytes > limit) {
            break;
        }
        n++;
    }
    return n;
}

int rguard__message_send(struct rguard_peers *ps, const struct raft_message *m,
                         rguard_channel_sent sent, void *user, unsigned *frames)
{
    const unsigned entries = m->type == RAFT_IO_APPEND_ENTRIES ? m->append_entries.n_entries : 0;
    unsigned first = 0;
    if (m->type == RAFT_IO_REQUEST_VOTE) {
        rguard__vote_request_keep(ps, m);
    }
    rguard__reach(ps, m->server_id);
    do {
        unsigned n = entries > 0 ? chunk(ps, &m->append_entries, first) : 0;
        RGUARD_ASSERT(first + n <= entries && (n > 0 || entries == 0));
        if (RGUARD_FP_IF("raftlog/duplicate", "a message to a peer is sent twice")) {
            (void)send_frame(ps, m, first, n, NULL, NULL);
        }
        int rv = send_frame(ps, m, first, n, sent, user);
        if (rv != 0) {
            return rv;
        }
        ++*frames;
        first += n;
    } while (first < entries);
    return 0;
}

bool rguard__seeks_votes(const struct rguard_peers *ps)
{
    return rguard__role(ps->raft) == RAFT_CANDIDATE && ps->vote.type == RAFT_IO_REQUEST_VOTE &&
           ps->vote.request_vote.term == rguard__term_sought(ps->raft);
}

void rguard__vote_request_keep(struct rguard_peers *ps, const struct raft_message *m)
{
    ps->vote = *m;
}

void rguard__ask_vote_again(struct rguard_peers *ps, uint64_t peer)
{
    RGUARD_ASSERT(ps->vote.type == RAFT_IO_REQUEST_VOTE);
    if (rguard__rpc_encode(&ps->out, &ps->vote, 0, 0) == 0) {
        rguard__tell(ps->node, peer, RAFT_IO_REQUEST_VOTE, ps->out.bytes, ps->out.len);
    }
}

/* ---- receiving ------------------------------------------------------------------------------- */

bool rguard__message_decode(struct rguard_peers *ps, uint64_t peer, uint16_t type,
                            const uint8_t *body, size_t len, struct raft_message *m)
{
    if (!rguard__vote_nonce_take(ps, type, body, &len)) {
        return false;
    }
    rguard__fitness_take(ps, peer, type, body, &len);
    const char *address = rguard__address_of(ps, peer);
    int rv = address != NULL ? rguard__rpc_decode(type, body, len, m) : RGUARD_EPROTO;
    if (rguard__note_shortage(ps->node, rv) != 0) {
        rguard__say(ps->node, RGUARD_LOG_WARN, "message of type %u from peer %llu dropped: %s",
                    type, (unsigned long long)peer, rguard_strerror(rv));
        return false;
    }
    m->server_id = peer;
    m->server_address = address;
    if (m->type == RAFT_IO_APPEND_ENTRIES &&
        !rguard__entries_intact(m->append_entries.entries, m->append_entries.n_entries)) {
        ps->bad_envelopes++;
        rguard__say(ps->node, RGUARD_LOG_ERROR, "peer %llu sent a command with a damaged envelope",
                    (unsigned long long)peer);
        rguard__rpc_discard(m);
        return false;
    }
    return true;
}
