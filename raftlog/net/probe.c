/* SPDX-License-Identifier: Apache-2.0 */
/* Probes find three troubles before they do harm: blocked UDP, a wrong clock, and two processes
 * with one id. Once a second, the transport sends each peer a datagram and a request:
 *
 *     datagram   --- UDP, on the socket for handover messages --->
 *     request    --- the connection that this node has dialled -->
 *                <-- back on the same connection ----------------    reply
 *
 * The reply says whether a datagram has come, and has the peer's wall clock. Its boot nonce
 * identifies the process at the peer's configured address. While that process replies, any other
 * that calls with the peer's id is refused. A multi-Raft host probes once for all its groups.
 *
 * Invariant: at most one request to a peer awaits its reply, and only a peer that has sent its
 * handshake is sent one.
 *
 *     frame    = {kind u32, flags u32 (1 duplicate, 2 datagram), time in ms u64}; later releases
 *                may append fields
 *     datagram = {magic u64, sender u64, boot nonce u64}
 *
 * The datagram has no MAC, because a forged one can do no more than hide that UDP is blocked. */
#include "guard/support/testing.h"
#include "raftlog/net/transport.h"

#include <raftguard/failpoint.h>

#include <inttypes.h>
#include <stdlib.h>
#include <time.h>

#define PROBE_EVERY_MS 1000u
#define DATAGRAM_MAGIC UINT64_C(0x3145424f52504752) /* The bytes spell "RGPROBE1". */
#define DATAGRAM_BYTES 24u
/* UDP counts as blocked after this many replies in a row that report no datagram. */
#define MAX_MISSED 3u
/* A clock counts as wrong from this offset on, and as right again below half of it. */
#define MAX_OFFSET_MS 1000
/* A reply that has taken longer than this says too little about the peer's clock. */
#define MAX_ROUND_TRIP_MS 500
/* No clock shows a later time than this, so sums of times cannot overflow. */
#define MAX_TIME_MS (UINT64_C(1) << 50)
/* The process at a peer's address keeps others with its id out for this long after each reply. */
#define HOLDS_ID_MS 3000
/* An id counts as used twice for this long after the last sign of that. */
#define DUPLICATE_MS 5000
/* The restarts of a peer are forgotten when it has had none for this long. */
#define RESTARTS_MS 600000

enum { FLAG_DUPLICATE = 1, FLAG_DATAGRAM = 2 };

void rguard__probe_encode(const struct rguard_probe_msg *m, uint8_t *bytes)
{
    uint8_t *p = rguard__put32(bytes, m->kind);
    p = rguard__put32(p, (uint32_t)(m->duplicate * FLAG_DUPLICATE | m->datagram * FLAG_DATAGRAM));
    rguard__put64(p, (uint64_t)m->time_ms);
}

bool rguard__probe_decode(const uint8_t *bytes, size_t len, struct rguard_probe_msg *out)
{
    if (len < RGUARD_PROBE_BYTES || rguard__get32(bytes) < RGUARD_PROBE_REQUEST ||
        rguard__get32(bytes) > RGUARD_PROBE_REFUSAL || rguard__get64(bytes + 8) > MAX_TIME_MS) {
        return false;
    }
    *out = (struct rguard_probe_msg){.kind = rguard__get32(bytes),
                                     .duplicate = (rguard__get32(bytes + 4) & FLAG_DUPLICATE) != 0,
                                     .datagram = (rguard__get32(bytes + 4) & FLAG_DATAGRAM) != 0,
                                     .time_ms = (int64_t)rguard__get64(bytes + 8)};
    return true;
}

static int send_message(struct connection *conn, uint64_t to, struct rguard_probe_msg m)
{
    uint8_t body[RGUARD_PROBE_BYTES];
    rguard__probe_encode(&m, body);
    return rguard__connection_send_bytes(conn, RGUARD_FRAME_PROBE, to, body, sizeof body);
}

/* ---- clocks ---------------------------------------------------------------------------------- */

static int64_t read_ms(clockid_t clock)
{
    struct timespec t = {0};
    (void)clock_gettime(clock, &t);
    return (int64_t)t.tv_sec * 1000 + t.tv_nsec / 1000000;
}

/* Reads a clock that nobody sets, and that goes on while the machine is suspended. */
static int64_t boot_ms(void)
{
    return read_ms(CLOCK_BOOTTIME);
}

int64_t rguard__transport_steady_ms(struct rguard_channel *)
{
    return boot_ms();
}

static int64_t wall_ms(void)
{
    const bool wrong = RGUARD_FP_IF("raftlog/clock", "the wall clock is an hour ahead");
    const bool late = RGUARD_FP_IF("raftlog/clock.behind", "the wall clock is an hour behind");
    return read_ms(CLOCK_REALTIME) + (int64_t)(wrong - late) * 3600 * 1000;
}

static bool is_far(int64_t offset_ms, const struct rguard_peer_health *reported)
{
    return llabs(offset_ms) > (reported->clock_off ? MAX_OFFSET_MS / 2 : MAX_OFFSET_MS);
}

/* Returns by how much this node's wall clock, which shows @wall, is ahead of the majority's, or 0
 * unless it is far from that. The majority is one of this node and all its peers, and lies wholly
 * on one side of this node. A peer that is down counts with its last measurement. */
static int64_t ahead_of_majority(struct transport *c, int64_t wall)
{
    const int64_t own_epoch = wall - boot_ms();
    int64_t ahead[RGUARD_CHANNEL_MAX_PEERS], most = 0;
    unsigned nodes = 1, n = 0;
    FOR_EACH_PEER_SLOT (p, c) {
        nodes += p->id != 0;
        if (p->probe.clock_known && is_far(own_epoch - p->probe.epoch_ms, &c->probe.reported)) {
            ahead[n++] = own_epoch - p->probe.epoch_ms;
        }
    }
    for (unsigned i = 0; i < n; i++) {
        unsigned as_far = 0;
        for (unsigned k = 0; k < n; k++) {
            as_far += ahead[i] > 0 ? ahead[k] >= ahead[i] : ahead[k] <= ahead[i];
        }
        most = as_far > nodes / 2 && llabs(ahead[i]) > llabs(most) ? ahead[i] : most;
    }
    return most;
}

int64_t rguard__transport_time_ms(struct rguard_channel *base)
{
    const int64_t wall = wall_ms();
    return wall - ahead_of_majority(transport_of(base), wall);
}

/* A peer that is down counts with its last measurement. So the clock of a leader that has died still outvotes a
 * survivor's that is behind. */
bool rguard__transport_clock(struct rguard_channel *base, uint64_t id, int64_t *ms)
{
    struct transport *c = transport_of(base);
    if (id == c->cfg.id) {
        *ms = wall_ms();
        return true;
    }
    const struct peer *p = rguard__transport_find_peer(c, id);
    if (p == NULL || !p->probe.has_replied) {
        return false;
    }
    *ms = boot_ms() + p->probe.least_epoch_ms;
    return true;
}

/* Learns from a reply, for which the peer has read @time_ms from its clock between q->asked_ms and q->replied_ms. */
static void measure_clock(struct probe *q, int64_t time_ms)
{
    const int64_t least = time_ms - q->replied_ms, most = time_ms - q->asked_ms;
    /* A slow reply gives a poor bound, so the earlier one stays unless the reply contradicts it. */
    if (!q->has_replied || q->least_epoch_ms < least || q->least_epoch_ms > most) {
        q->least_epoch_ms = least;
    }
    q->has_replied = true;
    if (q->replied_ms - q->asked_ms <= MAX_ROUND_TRIP_MS) {
        q->clock_known = true;
        q->epoch_ms = time_ms - (q->asked_ms + q->replied_ms) / 2;
    }
}

/* ---- what has been found --------------------------------------------------------------------- */

static struct rguard_peer_health health_of(const struct peer *p)
{
    const struct probe *q = &p->probe;
    const int64_t now = boot_ms();
    struct rguard_peer_health h = {.udp_known = q->replied_by != 0 && q->udp_known,
                                   .clock_known = q->replied_by != 0 && q->clock_known,
                                   .duplicate = now < q->duplicate_until_ms};
    h.udp_blocked = h.udp_known && q->missed == MAX_MISSED;
    h.clock_offset_ms = h.clock_known ? now + q->epoch_ms - wall_ms() : 0;
    h.clock_off = is_far(h.clock_offset_ms, &q->reported);
    h.restarts = now - q->restarted_ms < RESTARTS_MS ? q->restarts : 0;
    if (q->understood_by != 0 && q->understood_by == p->nonce) {
        const int64_t late_ms = now - q->replied_ms - PROBE_EVERY_MS;
        h.unanswered_ms = q->replied_ms == 0 ? UINT64_MAX : late_ms > 0 ? (uint64_t)late_ms : 0;
    }
    return h;
}

static struct rguard_peer_health own_health(struct transport *c)
{
    const int64_t ahead = ahead_of_majority(c, wall_ms());
    return (struct rguard_peer_health){.clock_known = true,
                                       .clock_off = ahead != 0,
                                       .clock_offset_ms = ahead,
                                       .duplicate = boot_ms() < c->probe.duplicate_until_ms};
}

struct rguard_peer_health rguard__transport_health(struct rguard_channel *base, uint64_t id)
{
    struct transport *c = transport_of(base);
    const struct peer *p = rguard__transport_find_peer(c, id);
    return id == c->cfg.id ? own_health(c)
           : p != NULL     ? health_of(p)
                           : (struct rguard_peer_health){0};
}

static void log_clock(struct transport *c, uint64_t id, const struct rguard_peer_health *h)
{
    const char *other = id == c->cfg.id ? "the majority's" : "this node's";
    const long long ms = llabs(h->clock_offset_ms);
    if (h->clock_off) {
        rguard__transport_say(c, RGUARD_LOG_WARN,
                              "the clock of member %" PRIu64
                              " is %lld.%lld s %s %s: keep the "
                              "machines' clocks in step, for example with NTP",
                              id, ms / 1000, ms % 1000 / 100,
                              h->clock_offset_ms > 0 ? "ahead of" : "behind", other);
    } else {
        rguard__transport_say(c, RGUARD_LOG_INFO,
                              "the clock of member %" PRIu64 " no longer differs from %s", id,
                              other);
    }
}

static void log_udp(const struct peer *p, bool blocked)
{
    if (blocked) {
        rguard__transport_say(p->c, RGUARD_LOG_WARN,
                              "UDP does not reach member %" PRIu64
                              " at %s, so a fault of this "
                              "node may cost an election timeout: open that port for UDP too",
                              p->id, p->address);
    } else {
        rguard__transport_say(p->c, RGUARD_LOG_INFO, "UDP reaches member %" PRIu64 " again", p->id);
    }
}

/* Logs and reports to the channel's owner what has changed about peer @p, or about this node if @p
 * is NULL. */
static void report(struct transport *c, struct peer *p)
{
    struct rguard_peer_health *reported = p != NULL ? &p->probe.reported : &c->probe.reported;
    const struct rguard_peer_health was = *reported, h = p != NULL ? health_of(p) : own_health(c);
    const uint64_t id = p != NULL ? p->id : c->cfg.id;
    *reported = h;
    if (p != NULL && h.udp_blocked != was.udp_blocked) {
        log_udp(p, h.udp_blocked);
    }
    if (h.clock_off != was.clock_off) {
        log_clock(c, id, &h);
    }
    const bool changed = h.udp_blocked != was.udp_blocked || h.clock_off != was.clock_off ||
                         h.duplicate != was.duplicate;
    if (changed && c->cfg.events.health != NULL && !c->closing) {
        c->cfg.events.health(c->cfg.events.user, id, &h);
    }
}

/* Notes that peer @p has said that two processes use this node's id. It has @refused this one, or
 * else the other. */
static void note_own_duplicate(const struct peer *p, bool refused)
{
    struct transport *c = p->c;
    c->probe.duplicate_until_ms = boot_ms() + DUPLICATE_MS;
    if (rguard__transport_should_warn(c, p->address, refused ? "refused id" : "shared id")) {
        rguard__transport_say(
            c, RGUARD_LOG_ERROR, "two processes use id %" PRIu64 ", says member %" PRIu64 ": %s",
            c->cfg.id, p->id,
            refused ? "this one is refused, because the other is at the member's address. Stop "
                      "this one, or give it a new id and another directory"
                    : "this one is at the member's address, and the other is refused");
    }
    report(c, NULL);
}

/* ---- asking ---------------------------------------------------------------------------------- */

static bool may_ask(const struct peer *p)
{
    const struct probe *q = &p->probe;
    return p->up && !q->awaits_reply && !p->c->closing &&
           (q->replied_by != 0 || (p->in != NULL && p->nonce == q->understood_by));
}

/* Sends a request, and before it the datagram twice, as a handover message would be. */
static void ask(struct peer *p)
{
    struct probe *q = &p->probe;
    uint8_t datagram[DATAGRAM_BYTES];
    if (!may_ask(p)) {
        return;
    }
    uint8_t *at = rguard__put64(rguard__put64(datagram, DATAGRAM_MAGIC), p->c->cfg.id);
    rguard__put64(at, p->c->cfg.nonce);
    for (int round = 0; round < 2 && p->to.valid; round++) {
        (void)send(p->handover_fd, datagram, sizeof datagram, MSG_DONTWAIT | MSG_NOSIGNAL);
    }
    q->asked_ms = boot_ms();
    const struct rguard_probe_msg request = {.kind = RGUARD_PROBE_REQUEST,
                                             .duplicate = q->asked_ms < q->duplicate_until_ms};
    q->awaits_reply = send_message(p->out, p->id, request) == 0;
    q->refused_before = q->refused_since;
    q->refused_since = false;
}

static void on_timer(uv_timer_t *t)
{
    ask(t->data);
}

/* The timer for redialling is free while the connection is up, and is taken back when that ends. */
void rguard__probe_begin(struct peer *p)
{
    if (p->probe.replied_by == 0 && may_ask(p)) {
        p->retry.data = p;
        uv_timer_start(&p->retry, on_timer, 0, PROBE_EVERY_MS);
    }
}

void rguard__transport_probe(struct rguard_channel *base, uint64_t id)
{
    struct peer *p = rguard__transport_find_peer(transport_of(base), id);
    if (p != NULL) {
        p->probe.understood_by = p->nonce;
        rguard__probe_begin(p);
    }
}

void rguard__probe_restarted(struct peer *p)
{
    p->probe.restarts = health_of(p).restarts + 1;
    p->probe.restarted_ms = boot_ms();
}

void rguard__probe_end(struct peer *p)
{
    struct probe *q = &p->probe;
    q->replied_by = 0;
    q->awaits_reply = q->refused_since = q->refused_before = false;
}

/* Learns from the reply @m of the process with @nonce, which is at the address of @p. */
static void take_reply(struct peer *p, uint64_t nonce, const struct rguard_probe_msg *m)
{
    struct probe *q = &p->probe;
    /* The first request on a connection may overtake its datagram, which a process that has just started ignores anyway. */
    const bool counts = q->replied_by != 0 && q->missed < MAX_MISSED;
    q->awaits_reply = false;
    q->replied_by = nonce;
    q->replied_ms = boot_ms();
    q->missed = m->datagram ? 0 : q->missed + counts;
    q->udp_known = q->udp_known || m->datagram || q->missed == MAX_MISSED;
    measure_clock(q, m->time_ms);
    /* A process that replies to a request sent after another one has called was not replaced by
     * that one. */
    if (q->refused_before) {
        q->duplicate_until_ms = q->replied_ms + DUPLICATE_MS;
    }
    if (p->nonce != nonce) {
        rguard__connection_end(p->in);
    }
    report(p->c, p);
    report(p->c, NULL);
}

void rguard__probe_on_reply(struct connection *conn, const struct rguard_frame *f)
{
    struct peer *p = conn->peer;
    struct rguard_probe_msg m;
    RGUARD_ASSERT(p->out == conn);
    if (f->type != RGUARD_FRAME_PROBE || f->from != p->id || f->to != p->c->cfg.id ||
        !rguard__probe_decode(f->body, f->len, &m)) {
        return; /* A later release may send back what this one does not know. */
    }
    if (m.kind == RGUARD_PROBE_REFUSAL) {
        note_own_duplicate(p, true);
    } else if (m.kind == RGUARD_PROBE_REPLY && p->probe.awaits_reply) {
        take_reply(p, f->nonce, &m);
    }
}

/* ---- being asked ----------------------------------------------------------------------------- */

bool rguard__probe_on_datagram(struct transport *c, const uint8_t *bytes, size_t len)
{
    if (len != DATAGRAM_BYTES || rguard__get64(bytes) != DATAGRAM_MAGIC) {
        return false;
    }
    struct peer *p = rguard__transport_find_peer(c, rguard__get64(bytes + 8));
    if (p != NULL && p->nonce == rguard__get64(bytes + 16)) {
        p->probe.datagram_arrived = true;
    }
    return true;
}

void rguard__probe_on_request(struct connection *conn, const struct rguard_frame *f)
{
    struct peer *p = conn->peer;
    struct rguard_probe_msg m;
    if (!rguard__probe_decode(f->body, f->len, &m) || m.kind != RGUARD_PROBE_REQUEST) {
        return;
    }
    const int64_t wall = wall_ms();
    const struct rguard_probe_msg reply = {.kind = RGUARD_PROBE_REPLY,
                                           .datagram = p->probe.datagram_arrived,
                                           .time_ms = wall > 0 ? wall : 0};
    p->probe.datagram_arrived = false;
    if (send_message(conn, p->id, reply) != 0) {
        rguard__connection_end(conn); /* Otherwise the peer would wait for the reply for ever. */
    } else if (m.duplicate) {
        note_own_duplicate(p, false);
    }
}

/* ---- two processes with one id --------------------------------------------------------------- */

/* A caller with a new nonce may also be the peer itself, restarted on a machine that has closed
 * nothing. The request that is sent here then ends the old connection, and the caller gets in at
 * its next attempt. */
bool rguard__probe_admits(struct connection *conn, struct peer *p, uint64_t nonce)
{
    struct probe *q = &p->probe;
    const int64_t now = boot_ms();
    if (q->replied_by == 0 || q->replied_by == nonce || now - q->replied_ms > HOLDS_ID_MS) {
        return true;
    }
    if (now < q->duplicate_until_ms) {
        (void)send_message(conn, p->id, (struct rguard_probe_msg){.kind = RGUARD_PROBE_REFUSAL});
        if (rguard__transport_should_warn(p->c, p->address, "duplicate")) {
            rguard__transport_say(p->c, RGUARD_LOG_ERROR,
                                  "two processes use id %" PRIu64
                                  ": the one at %s is the member, "
                                  "and the one that calls from %s is refused",
                                  p->id, p->address, conn->address);
        }
    }
    rguard__connection_end(conn);
    q->refused_since = true;
    ask(p);
    return false;
}
