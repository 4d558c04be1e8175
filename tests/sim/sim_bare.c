/* SPDX-License-Identifier: Apache-2.0 */
/* This system under test is stock libraft, used as its documentation says. A write is raft_apply(),
 * a read is raft_barrier(), and a planned handover is raft_transfer(). The supervisor restarts a
 * node that has become RAFT_UNAVAILABLE.
 *
 * An answer that leaves the outcome open, such as lost leadership or an I/O error, counts as
 * unknown. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "sim_bare.h"

#define ENTRY_BYTES (1u << 20)

static struct bare *sut(const struct node *n)
{
    return n->sut;
}

/* Ends a loop step, once libraft has returned: it submits the queued writes, and ends the process
 * if libraft has become unavailable. */
static void end_loop_step(struct bare *b)
{
    bare_disk_process(b);
    rguard__answer_requests(&b->raft);
    if (b->started && !b->closing && b->raft.state == RAFT_UNAVAILABLE) {
        snprintf(b->n->why, sizeof b->n->why, "libraft is unavailable: %.200s", b->raft.errmsg);
        node_die(b->n);
    }
}

/* ---- the state machine ----------------------------------------------------------------------- */

static int fsm_apply(struct raft_fsm *fsm, const struct raft_buffer *buf, void **result)
{
    struct bare *b = fsm->data;
    return kv_engine_apply(b->n->engine, b->raft.last_applied + 1, buf->base, buf->len, result);
}

static int fsm_snapshot(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n_bufs)
{
    struct bare *b = fsm->data;
    void *data;
    size_t len;
    if (kv_engine_snapshot(b->n->engine, &data, &len) != 0) {
        return RAFT_BUSY;
    }
    *n_bufs = 1;
    *bufs = raft_malloc(sizeof **bufs);
    (*bufs)[0] = (struct raft_buffer){raft_malloc(len > 0 ? len : 1), len};
    memcpy((*bufs)[0].base, data, len);
    free(data);
    return 0;
}

static int fsm_restore(struct raft_fsm *fsm, struct raft_buffer *buf)
{
    struct bare *b = fsm->data;
    int rv = kv_engine_restore(b->n->engine, buf->base, buf->len);
    if (rv == 0) {
        raft_free(buf->base);
    }
    return rv == 0 ? 0 : RAFT_INVALID;
}

/* ---- raft_io: the loop's part ---------------------------------------------------------------- */

static int io_init(struct raft_io *io, raft_id id, const char *address)
{
    (void)io;
    (void)id;
    (void)address;
    return 0;
}

static int io_start(struct raft_io *io, unsigned msecs, raft_io_tick_cb tick, raft_io_recv_cb recv)
{
    struct bare *b = bare_of(io);
    struct world *w = b->n->w;
    b->tick_cb = tick;
    b->recv_cb = recv;
    b->tick_ms = msecs;
    for (unsigned i = 0; i < w->n; i++) {
        b->channel->ops->peer(b->channel, w->nodes[i].id, w->nodes[i].address);
    }
    b->channel->ops->arm(b->channel, RGUARD_TIMER_TICK, msecs);
    return b->channel->ops->start(b->channel);
}

static void channel_closed(void *user)
{
    struct bare *b = user;
    bare_net_flush(b);
    bare_disk_close(b);
    b->close_cb(&b->io);
}

static void io_close(struct raft_io *io, raft_io_close_cb cb)
{
    struct bare *b = bare_of(io);
    b->close_cb = cb;
    b->channel->ops->close(b->channel, channel_closed, b);
}

static raft_time io_time(struct raft_io *io)
{
    return node_clock(bare_of(io)->n) / MS;
}

static int io_random(struct raft_io *io, int min, int max)
{
    const struct bare *b = bare_of(io);
    uint32_t span = max > min ? (uint32_t)(max - min) : 1u;
    return min + (int)(b->channel->ops->random(b->channel) % span);
}

static int io_recover(struct raft_io *io, const struct raft_configuration *conf)
{
    (void)io;
    (void)conf;
    return RAFT_INVALID;
}

/* ---- the loop -------------------------------------------------------------------------------- */

static void on_timer(void *user, enum rguard_timer which)
{
    struct bare *b = user;
    if (b->closing) {
        return;
    }
    if (which == RGUARD_TIMER_TICK) {
        b->channel->ops->arm(b->channel, RGUARD_TIMER_TICK, b->tick_ms);
        b->tick_cb(&b->io);
    } else {
        bare_net_flush(b);
    }
    end_loop_step(b);
}

static void on_readable(void *user)
{
    end_loop_step(user);
}

static void on_frame(void *user, uint64_t peer, uint16_t type, const uint8_t *body, size_t len)
{
    bare_net_frame(user, peer, type, body, len);
    end_loop_step(user);
}

static void on_handover(void *user, const uint8_t *bytes, size_t len)
{
    (void)user; /* Stock libraft has no handover messages. */
    (void)bytes;
    (void)len;
}

static void on_link(void *user, uint64_t peer, bool up)
{
    (void)user;
    (void)peer;
    (void)up;
}

/* ---- start and stop
 * ---------------------------------------------------------------------------- */

static int open_engine(struct node *n)
{
    static const struct kv_engine_limits limits = {
        .keys = 64, .pages = 256, .buckets = 64, .node_bytes = 256 << 10, .value_bytes = 8 << 20};
    return kv_engine_open(&limits, &n->engine);
}

static int open_channel(struct bare *b)
{
    struct node *n = b->n;
    const struct rguard_channel_config config = {
        .id = n->id,
        .nonce = sim_fork(n->w->schedule->seed, 20000 + n->id * 1000 + n->boot),
        .address = n->address,
        .announce = n->announce,
        .max_frame = (size_t)64 << 20,
        .max_snapshot = (size_t)64 << 20,
        .events = {.user = b,
                   .frame = on_frame,
                   .handover = on_handover,
                   .link = on_link,
                   .timer = on_timer,
                   .readable = on_readable}};
    return channel_open(n, &config, &b->channel);
}

static int bootstrap(struct bare *b)
{
    struct raft_configuration conf;
    const struct world *w = b->n->w;
    raft_configuration_init(&conf);
    int rv = 0;
    for (unsigned i = 0; rv == 0 && i < w->n; i++) {
        rv = raft_configuration_add(&conf, w->nodes[i].id, w->nodes[i].address, RAFT_VOTER);
    }
    if (rv == 0) {
        rv = raft_bootstrap(&b->raft, &conf);
    }
    raft_configuration_close(&conf);
    return rv;
}

static int start(struct bare *b, bool fresh)
{
    struct raft *r = &b->raft;
    const struct schedule *s = b->n->w->schedule;
    int rv = raft_init(r, &b->io, &b->fsm, b->n->id, b->n->address);
    if (rv != 0) {
        return rv;
    }
#if RGUARD_LIBRAFT >= 22
    b->io.capacity = UINT16_MAX;
#endif
    raft_set_election_timeout(r, ELECTION_MS);
    raft_set_heartbeat_timeout(r, HEARTBEAT_MS);
    raft_set_snapshot_threshold(r, s->threshold != 0 ? s->threshold : s->trailing);
    raft_set_snapshot_trailing(r, s->trailing);
    rv = fresh ? bootstrap(b) : 0;
    return rv == 0 ? raft_start(r) : rv;
}

static int bare_boot(struct node *n)
{
    struct bare *b = world_calloc(1, sizeof *b);
    bool fresh = false;
    n->sut = b;
    b->n = n;
    b->io = (struct raft_io){.version = 1,
                             .impl = b,
                             .init = io_init,
                             .close = io_close,
                             .start = io_start,
                             .recover = io_recover,
                             .time = io_time,
                             .random = io_random};
    bare_disk_io(&b->io);
    bare_net_io(&b->io);
    b->fsm = (struct raft_fsm){.version = 1,
                               .data = b,
                               .apply = fsm_apply,
                               .snapshot = fsm_snapshot,
                               .restore = fsm_restore};
    int rv = open_engine(n);
    if (rv == 0) {
        rv = bare_disk_open(b, &fresh);
    }
    if (rv == 0) {
        rv = open_channel(b);
    }
    if (rv != 0) {
        snprintf(n->why, sizeof n->why, "%s", rguard_strerror(rv));
        return rv;
    }
    rv = start(b, fresh);
    if (rv != 0) {
        snprintf(n->why, sizeof n->why, "%s: %.180s", raft_strerror(rv), b->raft.errmsg);
        return b->load_status != 0 ? b->load_status : rv == RAFT_IOERR ? -EIO : RGUARD_ECORRUPT;
    }
    b->started = true;
    n->raft = &b->raft;
    bare_disk_process(b);
    return 0;
}

static void bare_drop(struct node *n)
{
    if (n->engine != NULL) {
        kv_engine_close(n->engine);
    }
}

static void raft_closed(struct raft *r)
{
    node_closed(((struct bare *)r->io->impl)->n);
}

static void bare_close(struct node *n)
{
    struct bare *b = sut(n);
    if (!b->closing) {
        b->closing = true;
        raft_close(&b->raft, raft_closed);
    }
}

/* ---- client operations
 * ------------------------------------------------------------------------- */

struct write
{
    struct raft_apply req; /* The request must come first. */
    struct op *op;
};

struct read
{
    struct raft_barrier req; /* The request must come first. */
    struct op *op;
};

static int refused(int rv)
{
    return rv == RAFT_NOTLEADER || rv == RAFT_LEADERSHIPLOST ? RGUARD_ENOTLEADER : -EIO;
}

static void on_applied(struct raft_apply *req, int status, void *result)
{
    struct write *x = (struct write *)req;
    (void)result;
    op_done(x->op, status == 0 ? 0 : RGUARD_ELOST, req->index);
}

static int bare_propose(struct node *n, struct op *op, const void *cmd, size_t len)
{
    struct bare *b = sut(n);
    struct write *x = world_calloc(1, sizeof *x);
    struct raft_buffer buf = {raft_malloc(len), len};
    if (b->closing) {
        return RGUARD_ENOTLEADER;
    }
    memcpy(buf.base, cmd, len);
    x->op = op;
    int rv = raft_apply(&b->raft, &x->req, &buf, 1, on_applied);
    end_loop_step(b);
    return rv == 0 ? 0 : refused(rv);
}

static void on_barrier(struct raft_barrier *req, int status)
{
    struct read *x = (struct read *)req;
    op_done(x->op, status == 0 ? 0 : RGUARD_ELOST,
            status == 0 ? x->op->node->raft->last_applied : 0);
}

static int bare_read(struct node *n, struct op *op)
{
    struct bare *b = sut(n);
    struct read *x = world_calloc(1, sizeof *x);
    if (b->closing) {
        return RGUARD_ENOTLEADER;
    }
    x->op = op;
    int rv = raft_barrier(&b->raft, &x->req, on_barrier);
    end_loop_step(b);
    return rv == 0 ? 0 : refused(rv);
}

static void on_transferred(struct raft_transfer *req)
{
    ((struct bare *)req->data)->transferring = false;
}

static int bare_handover(struct node *n)
{
    struct bare *b = sut(n);
    if (b->transferring || b->closing) {
        return RGUARD_EBUSY;
    }
    b->transfer.data = b;
    b->transferring = true;
    int rv = raft_transfer(&b->raft, &b->transfer, 0, on_transferred);
    if (rv != 0) {
        b->transferring = false;
    }
    end_loop_step(b);
    return rv == 0 ? 0 : refused(rv);
}

/* ---- what the oracles ask
 * ---------------------------------------------------------------------- */

static bool bare_may_ack(const struct node *n)
{
    (void)n;
    return true;
}

static void bare_promised(const struct node *n, struct promise *p)
{
    const struct bare *b = sut(n);
    const struct raft *r = n->raft;
    uint64_t last = b->disk.next_index - 1;
    p->last = r->last_stored < last ? r->last_stored : last;
    const struct raft_entry *e = log_entry(r, p->last);
    p->last_term = e != NULL ? e->term : 0;
    p->term = b->disk.term;
    p->vote = b->disk.vote;
}

static uint64_t bare_leader(const struct node *n)
{
    raft_id leader = 0;
    const char *address = NULL;
    raft_leader(n->raft, &leader, &address);
    return leader;
}

static const char *bare_state(const struct node *n)
{
    return n->raft != NULL && n->raft->state == RAFT_UNAVAILABLE ? "unavailable" : "serving";
}

static void bare_check(struct node *n)
{
    (void)n;
}

const struct system system_bare = {
    .name = "bare",
    .envelope = 0,
    .boot = bare_boot,
    .drop = bare_drop,
    .close = bare_close,
    .propose = bare_propose,
    .read = bare_read,
    .handover = bare_handover,
    .leader = bare_leader,
    .check = bare_check,
    .may_ack = bare_may_ack,
    .promised = bare_promised,
    .state = bare_state,
};
