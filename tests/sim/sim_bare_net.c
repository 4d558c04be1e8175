/* SPDX-License-Identifier: Apache-2.0 */
/* This file is the network half of a bare raft_io. Each message is one frame. As in raft_uv, a send
 * that fails is answered later, from the loop. */
#include <stdlib.h>
#include <string.h>

#include "sim_bare.h"

struct bare_send
{
    struct bare_send *next;
    struct bare *b;
    struct raft_io_send *req;
    raft_io_send_cb cb;
};

static void finish(struct bare_send *s, int status)
{
    if (s->cb != NULL) {
        s->cb(s->req, status == 0 ? 0 : RAFT_NOCONNECTION);
    }
    free(s);
}

static void sent(void *user, int status)
{
    struct bare_send *s = user;
    struct bare *b = s->b;
    finish(s, status);
    bare_disk_process(b);
}

void bare_net_flush(struct bare *b)
{
    while (b->unsent != NULL) {
        struct bare_send *s = b->unsent;
        b->unsent = s->next;
        finish(s, RAFT_NOCONNECTION);
    }
}

/* Encodes a message. The codec lacks TimeoutNow, which is term, last index and last term as u64. */
static int encode(struct bare *b, const struct raft_message *m)
{
    const struct raft_timeout_now *t = &m->timeout_now;
    unsigned n = m->type == RAFT_IO_APPEND_ENTRIES ? m->append_entries.n_entries : 0;
    if (m->type != RAFT_IO_TIMEOUT_NOW) {
        return rguard__rpc_encode(&b->out, m, 0, n);
    }
    b->out.len = 24;
    if (b->out.cap < b->out.len) {
        b->out.bytes = world_calloc(1, b->out.len);
        b->out.cap = b->out.len;
    }
    rguard__put64(rguard__put64(rguard__put64(b->out.bytes, t->term), t->last_log_index),
                  t->last_log_term);
    return 0;
}

static int io_send(struct raft_io *io, struct raft_io_send *req, const struct raft_message *m,
                   raft_io_send_cb cb)
{
    struct bare *b = bare_of(io);
    struct bare_send *s = world_calloc(1, sizeof *s);
    *s = (struct bare_send){NULL, b, req, cb};
    int rv = encode(b, m);
    struct iovec iov[2] = {{b->out.bytes, b->out.len}};
    if (m->type == RAFT_IO_INSTALL_SNAPSHOT) {
        iov[1] = (struct iovec){m->install_snapshot.data.base, m->install_snapshot.data.len};
    }
    if (rv == 0) {
        rv = b->channel->ops->send(b->channel, m->server_id, (uint16_t)m->type, iov,
                                   m->type == RAFT_IO_INSTALL_SNAPSHOT ? 2 : 1, sent, s);
    }
    if (rv != 0) {
        s->next = b->unsent;
        b->unsent = s;
        b->channel->ops->arm(b->channel, RGUARD_TIMER_SOON, 0);
    }
    return 0;
}

static int decode(uint16_t type, const uint8_t *body, size_t len, struct raft_message *m)
{
    if (type != RAFT_IO_TIMEOUT_NOW) {
        return rguard__rpc_decode(type, body, len, m);
    }
    memset(m, 0, sizeof *m);
    m->type = type;
    m->timeout_now.term = rguard__get64(body);
    m->timeout_now.last_log_index = rguard__get64(body + 8);
    m->timeout_now.last_log_term = rguard__get64(body + 16);
    return len == 24 ? 0 : RGUARD_EPROTO;
}

void bare_net_frame(void *user, uint64_t peer, uint16_t type, const uint8_t *body, size_t len)
{
    struct bare *b = user;
    struct raft_message m;
    if (b->closing || decode(type, body, len, &m) != 0) {
        return;
    }
    m.server_id = peer;
    m.server_address = world_node(b->n->w, peer)->address;
    b->recv_cb(&b->io, &m);
    bare_disk_process(b);
}

void bare_net_io(struct raft_io *io)
{
    io->send = io_send;
}
