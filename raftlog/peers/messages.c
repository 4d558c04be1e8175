/* SPDX-License-Identifier: Apache-2.0 */
/* libraft's messages on our channel.
 *
 * Out: encoded, split into frames of about 1 MiB, copied; the callback comes from the loop. No answer fails synchronously:
 * libraft 0.15 frees an AppendEntries twice when the answer to it cannot be sent.
 * In: the frame's checksum, then every envelope, is checked before libraft sees an entry; what is damaged is dropped and
 * counted. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>

#include "raftlog/raftlog_internal.h"

/* ---- messages out ---------------------------------------------------------------------------- */

static struct rguard_sending *sending_get(rguard_replica *rep)
{
    struct rguard_sending *s = rep->sending_free;
    if (s != NULL) {
        rep->sending_free = s->next;
        return s;
    }
    return malloc(sizeof *s);
}

static void sending_finish(rguard_replica *rep, struct rguard_sending *s)
{
    struct raft_io_send *req = s->req;
    raft_io_send_cb cb = s->cb;
    int status = s->status == 0 ? 0 : RAFT_NOCONNECTION;
    if (s->install != NULL) {
        rguard__cure_installed(rep, s->install, status);
    }
    s->next = rep->sending_free;
    rep->sending_free = s;
    if (cb != NULL) {
        cb(req, status);
    }
}

static void sending_part_done(void *user, int status)
{
    struct rguard_sending *s = user;
    s->status = status != 0 ? status : s->status;
    if (--s->parts > 0) {
        return;
    }
    rguard_replica *rep = s->rep;
    rguard__turn_begin(rep);
    sending_finish(rep, s);
    rguard__turn_end(rep);
}

/* Nothing was queued: libraft hears of it from the loop. */
static void sending_over(rguard_replica *rep, struct rguard_sending *s, int status)
{
    rep->send_dropped += status != 0;
    s->status = status;
    s->next = rep->sends_failed;
    rep->sends_failed = s;
    rep->net->arm(rep->channel, RGUARD_TIMER_SOON, 0);
}

void rguard__io_sends_failed(rguard_replica *rep)
{
    while (rep->sends_failed != NULL) {
        struct rguard_sending *s = rep->sends_failed;
        rep->sends_failed = s->next;
        sending_finish(rep, s);
    }
}

static int send_frame(rguard_replica *rep, const struct raft_message *m, unsigned first, unsigned n,
                      struct rguard_sending *s)
{
    struct iovec iov[2];
    int rv = rguard__rpc_encode(&rep->out, m, first, n);
    if (rv != 0) {
        return rv;
    }
    (void)RGUARD_FP_DAMAGE("raftlog/message", "a message, before the frame's checksum is made", 0,
                           rep->out.bytes, rep->out.len);
    iov[0] = (struct iovec){rep->out.bytes, rep->out.len};
    if (m->type == RAFT_IO_INSTALL_SNAPSHOT) {
        iov[1] = (struct iovec){m->install_snapshot.data.base, m->install_snapshot.data.len};
    }
    s->parts++;
    rv = rep->net->send(rep->channel, m->server_id, m->type, iov,
                        m->type == RAFT_IO_INSTALL_SNAPSHOT ? 2 : 1, sending_part_done, s);
    if (rv != 0) {
        s->parts--;
    }
    return rv;
}

/* How many entries from @first on fit one frame; at least one. */
static unsigned chunk(const rguard_replica *rep, const struct raft_append_entries *a,
                      unsigned first)
{
    size_t bytes = 0;
    size_t limit = rep->seams.frame_chunk != 0 ? rep->seams.frame_chunk : RGUARD_FRAME_CHUNK;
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

static int send_message(rguard_replica *rep, const struct raft_message *m, struct rguard_sending *s)
{
    unsigned first = 0;
    if (m->type != RAFT_IO_APPEND_ENTRIES) {
        return send_frame(rep, m, 0, 0, s);
    }
    do {
        unsigned n = chunk(rep, &m->append_entries, first);
        int rv = send_frame(rep, m, first, n, s);
        if (rv != 0) {
            return rv;
        }
        first += n;
    } while (first < m->append_entries.n_entries);
    return 0;
}

int rguard__io_send(struct raft_io *io, struct raft_io_send *req,
                    const struct raft_message *message, raft_io_send_cb cb)
{
    rguard_replica *rep = io->impl;
    struct raft_message m = *message;
    if (rguard__round_holds(rep, &m)) {
        return RAFT_NOCONNECTION; /* said at once, it leaves the peer's progress as it was */
    }
    struct rguard_sending *s = sending_get(rep);
    if (s == NULL) {
        return RAFT_NOMEM;
    }
    *s = (struct rguard_sending){.req = req, .cb = cb, .rep = rep, .parts = 1};
    if (m.type == RAFT_IO_TIMEOUT_NOW || !rguard__contact_speaks(rep, m.server_id) ||
        rguard__io_meta_flush(rep) != 0 || (rep->muted && !RGUARD_TEST_OFF("mute")) ||
        RGUARD_FP_IF("raftlog/send", "a message to a peer is dropped instead of being sent")) {
        sending_over(rep, s, -ENOTCONN);
        return 0;
    }
    if (m.type == RAFT_IO_INSTALL_SNAPSHOT) {
        s->install = rguard__cure_install(rep, m.server_id);
        if (s->install == NULL) {
            sending_over(rep, s, 0);
            return 0;
        }
        struct rguard_contact *c = rguard__contact(rep, m.server_id);
        if (c != NULL) {
            c->given = m.install_snapshot.last_index;
        }
    }
    rguard__cure_outgoing(rep, &m);
    if (m.type == RAFT_IO_REQUEST_VOTE) {
        rep->vote = m;
    }
    rep->net->peer(rep->channel, m.server_id, m.server_address);
    int rv = send_message(rep, &m, s);
    if (rv != 0 && s->parts == 1) {
        sending_over(rep, s, -ENOTCONN);
    } else {
        s->status = rv;
        s->parts--; /* the frames' own completions remain */
    }
    return 0;
}

/* A node says who it is before anything else. A candidate repeats its request on a fresh connection: it is
 * idempotent, and the first one may have gone into a connection whose other end had just died. */
void rguard__io_link(void *user, uint64_t peer, bool up)
{
    rguard_replica *rep = user;
    const struct raft *r = rep->raft;
    if (up) {
        rguard__contact_greet(rep, peer);
    } else {
        rguard__founding_shut_out(rep, peer);
    }
    if (!up || r->state != RAFT_CANDIDATE || !rguard__may_campaign(rep) ||
        rep->vote.type != RAFT_IO_REQUEST_VOTE) {
        return;
    }
    uint64_t term = r->candidate_state.in_pre_vote ? r->current_term + 1 : r->current_term;
    if (rep->vote.request_vote.term != term || rguard__io_meta_flush(rep) != 0 ||
        rguard__rpc_encode(&rep->out, &rep->vote, 0, 0) != 0) {
        return;
    }
    struct iovec iov = {rep->out.bytes, rep->out.len};
    rep->net->send(rep->channel, peer, RAFT_IO_REQUEST_VOTE, &iov, 1, NULL, NULL);
}

/* ---- messages in ----------------------------------------------------------------------------- */

static const char *address_of(const rguard_replica *rep, uint64_t id)
{
    const struct raft *r = rep->raft;
    for (unsigned i = 0; i < r->configuration.n; i++) {
        if (r->configuration.servers[i].id == id) {
            return r->configuration.servers[i].address;
        }
    }
    for (size_t i = 0; i < rep->opt.n_peers; i++) {
        if (rep->opt.peers[i].id == id) {
            return rep->opt.peers[i].address;
        }
    }
    return NULL;
}

/* It was a candidate already when it was rolled back: nothing that it had asked for makes it lead. */
static bool late_vote(const rguard_replica *rep, const struct raft_message *m)
{
    if (m->type == RAFT_IO_REQUEST_VOTE && rguard__is_learner(rep) &&
        !RGUARD_TEST_OFF("learner_votes")) {
        return true; /* it may have voted already, and forgotten */
    }
    return m->type == RAFT_IO_REQUEST_VOTE_RESULT && m->request_vote_result.vote_granted &&
           !rguard__may_campaign(rep) && !RGUARD_TEST_OFF("late_vote");
}

void rguard__io_deliver(rguard_replica *rep, struct raft_message *m)
{
    bool mute = rep->muted && !RGUARD_TEST_OFF("mute");
    if (mute || rep->dead || rep->recv_cb == NULL || rep->close_cb != NULL || late_vote(rep, m) ||
        rguard__cure_comes_back(rep, m)) {
        rguard__rpc_discard(m);
        return;
    }
    if (RGUARD_FP_IF("raftlog/receive",
                     "a message from a peer is dropped before libraft sees it")) {
        rguard__rpc_discard(m);
        return;
    }
    rguard__round_hear(rep, m);
    rguard__cure_incoming(rep, m);
    int role = rguard__cure_lend_vote(rep, m);
    raft_index stored = rguard__cure_hide_stored(rep, m);
    rep->recv_cb(&rep->io, m);
    if (stored != 0) {
        rep->raft->last_stored = stored;
    }
    rguard__cure_return_vote(rep, role);
}

void rguard__io_frame(void *user, uint64_t peer, uint16_t type, const uint8_t *body, size_t len)
{
    rguard_replica *rep = user;
    struct raft_message m;
    if (rguard__contact_frame(rep, peer, type, body, len)) {
        rguard__founding_poll(rep);
        rguard__turn_begin(rep);
        rguard__turn_end(rep); /* settling acts on it */
        return;
    }
    rguard__founding_frame(rep, peer, type);
    if (!rep->started || !rguard__contact_listens(rep, peer, type)) {
        return;
    }
    if (type == RGUARD_FRAME_DIGEST_ASK || type == RGUARD_FRAME_DIGEST) {
        rguard__probation_frame(rep, peer, type, body, len);
        return;
    }
    m.server_address = address_of(rep, peer);
    const char *address = m.server_address;
    int rv = address != NULL ? rguard__rpc_decode(type, body, len, &m) : RGUARD_EPROTO;
    if (rv != 0) {
        rguard__replica_log(rep, RGUARD_LOG_WARN, "message of type %u from peer %llu dropped: %s",
                            type, (unsigned long long)peer, rguard_strerror(rv));
        return;
    }
    m.server_id = peer;
    m.server_address = address;
    if (m.type == RAFT_IO_APPEND_ENTRIES &&
        !rguard__entries_intact(rep, m.append_entries.entries, m.append_entries.n_entries)) {
        rguard__replica_log(rep, RGUARD_LOG_ERROR,
                            "peer %llu sent a command with a damaged envelope",
                            (unsigned long long)peer);
        rguard__rpc_discard(&m);
        return;
    }
    rguard__turn_begin(rep);
    rguard__io_deliver(rep, &m);
    rguard__turn_end(rep);
}
