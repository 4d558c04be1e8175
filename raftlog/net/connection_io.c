/* SPDX-License-Identifier: Apache-2.0 */
/* Writing to a connection and reading from it: the TLS handshake, and then frames.
 *
 * An outgoing frame is copied into a write buffer, and encrypted within that buffer:
 *
 *     0               wire         text                    end
 *     | TLS records   |  gap       | not encrypted yet     |
 *
 * Invariant: the records never catch up with the plain text, because the gap starts out as large as
 * all that TLS will add.
 *
 * A large frame is encrypted one slice at a time, as the socket takes it. So a snapshot needs no
 * second buffer and does not hold up the loop. Later frames wait behind it. */
#include "raftlog/net/channel_uv.h"

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* Sends are refused while so many bytes wait for one peer. InstallSnapshot frames do not count. */
#define MAX_QUEUED   (64u << 20)
#define LEAST_PARCEL 4096u
/* A connection ends so long after a write has failed. */
#define BROKEN_MS 100u
/* At most so many bytes of a frame are encrypted at a time. */
#define SLICE (2 * RGUARD_FRAME_CHUNK)

static void flush(struct link *l);

/* Returns a write buffer for @len bytes of plain text after a @gap, or NULL if memory is short. */
static struct parcel *parcel_new(struct link *l, size_t room, size_t len)
{
    struct uvc *c = l->c;
    struct parcel *p = c->free_parcels != NULL ? c->free_parcels : calloc(1, sizeof *p);
    if (p == NULL) {
        return NULL;
    }
    c->free_parcels = p->next;
    *p = (struct parcel){
        .link = l, .bytes = p->bytes, .cap = p->cap, .text = room, .end = room + len};
    p->req.data = p;
    if (p->cap < p->end) {
        free(p->bytes);
        p->cap = p->end < LEAST_PARCEL ? LEAST_PARCEL : p->end;
        p->bytes = malloc(p->cap);
    }
    if (p->bytes == NULL) {
        free(p);
        return NULL;
    }
    return p;
}

/* Stops writing, and lets the connection end soon. It must not end now: the sender expects no
 * event, and the other end's reason for hanging up may still be there to read. */
static void break_off(struct link *l)
{
    if (l->state != LINK_ENDED && !l->broken) {
        l->broken = true;
        rguard__link_deadline(l, BROKEN_MS);
    }
}

static void on_written(uv_write_t *req, int status)
{
    struct parcel *p = req->data;
    struct link *l = p->link;
    p->writing = false;
    if (status != 0) {
        break_off(l);
    }
    if (p == l->waiting) {
        flush(l);
    } else {
        rguard__parcel_done(p, status);
    }
}

/* Passes the first @len bytes of the buffer to libuv. */
static bool write_first(struct parcel *p, size_t len)
{
    RGUARD_ASSERT(!p->writing && len <= p->cap);
    uv_buf_t buf = uv_buf_init((char *)p->bytes, (unsigned)len);
    p->writing = uv_write(&p->req, (uv_stream_t *)&p->link->tcp, &buf, 1, on_written) == 0;
    return p->writing;
}

/* Writes bytes that TLS has produced by itself, such as a handshake message or an alert. */
static bool emit_alone(struct link *l, const void *bytes, size_t len)
{
    struct parcel *p = parcel_new(l, 0, len);
    if (p == NULL) {
        return false;
    }
    l->replied = true;
    memcpy(p->bytes, bytes, len);
    if (!write_first(p, len)) {
        rguard__parcel_done(p, UV_EPIPE);
        return false;
    }
    return true;
}

/* Takes the output of TLS. It goes into the buffer that is being encrypted, if there is one. */
static bool emit(void *link, const void *bytes, size_t len)
{
    struct link *l = link;
    struct parcel *p = l->encrypting;
    if (p == NULL) {
        return emit_alone(l, bytes, len);
    }
    RGUARD_ASSERT(p->wire <= p->text && p->text <= p->end);
    if (len > p->text - p->wire) {
        return false;
    }
    memcpy(p->bytes + p->wire, bytes, len);
    p->wire += len;
    return true;
}

/* Encrypts and writes the next slice of @p. Without TLS the whole frame is written at once. */
static bool write_slice(struct link *l, struct parcel *p)
{
    if (l->c->tls == NULL) {
        p->text = p->end;
        return write_first(p, p->end);
    }
    RGUARD_ASSERT(l->encrypting == NULL);
    const uint8_t *text = p->bytes + p->text;
    size_t len = p->end - p->text < SLICE ? p->end - p->text : SLICE;
    p->text += len;
    p->wire = 0;
    l->encrypting = p;
    bool encrypted = rguard__session_write(&l->session, text, len);
    l->encrypting = NULL;
    return encrypted && write_first(p, p->wire);
}

/* Writes the waiting frames in order, until one has to wait for the write of its previous slice. */
static void flush(struct link *l)
{
    while (l->state == LINK_READY && !l->broken && l->waiting != NULL && !l->waiting->writing) {
        struct parcel *p = l->waiting;
        if (!write_slice(l, p)) {
            break_off(l);
        } else if (p->text == p->end) {
            l->waiting = p->next;
        }
    }
    if (l->waiting == NULL) {
        l->waiting_end = &l->waiting;
    }
}

static void gather(uint8_t *at, const struct iovec *iov, int n)
{
    for (int i = 0; i < n; i++) {
        if (iov[i].iov_len > 0) {
            at = mempcpy(at, iov[i].iov_base, iov[i].iov_len);
        }
    }
}

int rguard__link_send(struct link *l, struct rguard_frame f, const struct iovec *iov, int n,
                      rguard_channel_sent sent, void *user)
{
    const struct uvc *c = l->c;
    f.from = c->cfg.id;
    f.nonce = c->cfg.nonce;
    for (int i = 0; i < n; i++) {
        f.len += iov[i].iov_len;
    }
    if (f.len > rguard__frame_limit(&c->cfg, true, f.type)) {
        return RGUARD_ETOOBIG;
    }
    if (l->queued > MAX_QUEUED) {
        return RGUARD_EBUSY;
    }
    size_t len = RGUARD_FRAME_HEAD + f.len;
    struct parcel *p = parcel_new(l, c->tls != NULL ? rguard__session_overhead(len) : 0, len);
    if (p == NULL) {
        return -ENOMEM;
    }
    uint8_t *frame = p->bytes + p->text;
    gather(frame + RGUARD_FRAME_HEAD, iov, n);
    rguard__frame_seal(frame, &f);
    (void)RGUARD_FP_DAMAGE("raftlog/frame.out", "a frame with its checksum, on its way out", 0,
                           frame, len);
    p->sent = sent;
    p->user = user;
    /* A snapshot does not count towards the limit, so that heartbeats can still be queued behind
     * it. */
    p->counts = f.type == RAFT_IO_INSTALL_SNAPSHOT ? 0 : len;
    l->queued += p->counts;
    *l->waiting_end = p;
    l->waiting_end = &p->next;
    flush(l);
    return 0;
}

int rguard__link_tell(struct link *l, uint16_t type, uint64_t to, const void *body, size_t len)
{
    const struct iovec iov = {(void *)(uintptr_t)body, len};
    return rguard__link_send(l, (struct rguard_frame){.type = type, .to = to}, &iov, 1, NULL, NULL);
}

/* ==== reading ================================================================================= */

/* With TLS, no byte reaches the frame parser before both ends are authenticated. An invalid frame
 * ends the connection and is counted. The read buffer grows with the bytes that have arrived, never
 * with the length that they claim. */

#define FIRST_BUFFER (64u * 1024u)
/* A read buffer that has grown beyond this size is shrunk once it is empty. */
#define KEEP_BUFFER (4u << 20)
/* A plain-text frame must arrive at so many bytes per ms, which is safe because it stays on
 * loopback. */
#define SLOWEST_PER_MS 10000
/* After so much work on incoming TLS handshakes, those handshakes pause for just as long. */
#define SHAKING_MS 10u

static void start_reading(struct link *l);

/* ---- frames ---------------------------------------------------------------------------------- */

static const char *unmeasurable(int64_t error)
{
    return error == RGUARD_EUNSUPPORTED ? "peer speaks another version of the protocol"
           : error == RGUARD_ETOOBIG    ? "frame is longer than the limit"
                                        : "not a raftguard frame";
}

/* Handles the frame at @bytes if all of it has arrived. Returns its length, or else 0. */
static size_t take_frame(struct link *l, const uint8_t *bytes, size_t have)
{
    struct rguard_frame f;
    int64_t n = rguard__frame_measure(&l->c->cfg, l->peer != NULL, bytes, have);
    if (n < 0) {
        rguard__link_reject(l, unmeasurable(n));
    }
    if (n <= 0 || (size_t)n > have) {
        return 0;
    }
    if (rguard__frame_open(bytes, l->c->cluster, &f) != 0) {
        rguard__link_reject(l, "checksum of a frame does not match");
    } else if (l->role->frame != NULL) {
        l->role->frame(l, &f);
    }
    return (size_t)n;
}

/* Sets a deadline for the rest of a partly received plain-text frame; @begun is true if it is a new
 * one. The checksum can be verified only on a whole frame. So a length that was corrupted upwards
 * would swallow the frames behind it, for hours on a quiet connection. TLS detects such corruption
 * by itself, and only TLS may cross a slow network. */
static void await_rest(struct link *l, bool begun)
{
    if (l->c->tls != NULL || l->session.calls || l->peer == NULL || l->state != LINK_READY ||
        RGUARD_TEST_OFF("frame_deadline")) {
        return;
    }
    const int64_t claimed = rguard__frame_measure(&l->c->cfg, true, l->buf, l->have);
    if (claimed <= 0) {
        l->deadline_ms = 0;
    } else if (begun || l->deadline_ms == 0) {
        rguard__link_deadline(l, l->c->cfg.timeout_ms + (unsigned)(claimed / SLOWEST_PER_MS));
    }
}

/* Handles every whole frame in the read buffer, to which @len bytes have just been added. */
static void take_text(struct link *l, size_t len)
{
    RGUARD_ASSERT(len <= l->cap - l->have);
    size_t at = 0, n;
    (void)RGUARD_FP_DAMAGE("raftlog/frame.in", "bytes from a peer, before any of them is looked at",
                           0, l->buf + l->have, len);
    l->have += len;
    while (l->state == LINK_READY && (n = take_frame(l, l->buf + at, l->have - at)) > 0) {
        at += n;
    }
    if (at > 0) {
        memmove(l->buf, l->buf + at, l->have - at);
        l->have -= at;
    }
    await_rest(l, at > 0);
}

/* Returns the free part of the read buffer, after resizing it if need be. The result is empty if
 * memory is short. */
static uv_buf_t room_for_text(struct link *l)
{
    size_t cap = l->cap;
    /* An empty buffer gives back the memory that a snapshot has needed. */
    if (l->have == 0 && (cap == 0 || cap > KEEP_BUFFER)) {
        cap = FIRST_BUFFER;
    } else if (l->have == cap) {
        cap *= 2;
    }
    uint8_t *bytes = cap != l->cap ? realloc(l->buf, cap) : l->buf;
    if (bytes == NULL) {
        return uv_buf_init(NULL, 0);
    }
    l->buf = bytes;
    l->cap = cap;
    return uv_buf_init((char *)bytes + l->have, (unsigned)(cap - l->have));
}

static void decrypt(struct link *l)
{
    while (l->state == LINK_READY) {
        uv_buf_t room = room_for_text(l);
        if (room.len == 0) {
            rguard__link_fail(l, "out of memory");
            return;
        }
        ssize_t n = rguard__session_read(&l->session, room.base, room.len);
        if (n < 0) {
            rguard__link_reject(l, l->session.why);
        }
        if (n <= 0) {
            return;
        }
        take_text(l, (size_t)n);
    }
}

/* ---- the handshake --------------------------------------------------------------------------- */

/* Tells whether @l is an incoming connection in the middle of its TLS handshake. */
static bool caller_shakes(const struct link *l)
{
    return l->state == LINK_SHAKING && !l->session.calls;
}

static void on_rested(uv_timer_t *t)
{
    const struct uvc *c = t->data;
    for (struct link *l = c->links; l != NULL; l = l->next) {
        if (caller_shakes(l)) {
            start_reading(l);
        }
    }
}

/* Accounts for @ns spent on an incoming TLS handshake, and pauses all of them when they have used
 * their share. Anybody can make this node compute handshakes, and heartbeats must go on. */
static void charge(struct uvc *c, uint64_t ns)
{
    c->shaking_ns += ns;
    if (c->shaking_ns < SHAKING_MS * UINT64_C(1000000)) {
        return;
    }
    c->shaking_ns = 0;
    uv_update_time(c->loop);
    uv_timer_start(&c->rest, on_rested, SHAKING_MS, 0);
    for (struct link *l = c->links; l != NULL; l = l->next) {
        if (caller_shakes(l)) {
            uv_read_stop((uv_stream_t *)&l->tcp);
        }
    }
}

static void become_ready(struct link *l)
{
    l->state = LINK_READY;
    start_reading(l);
    flush(l);
    if (l->state == LINK_READY && l->role->ready != NULL) {
        l->role->ready(l);
    }
}

static void shake(struct link *l)
{
    uint64_t began = uv_hrtime();
    int rv = rguard__session_shake(&l->session);
    if (caller_shakes(l)) {
        charge(l->c, uv_hrtime() - began);
    }
    if (rv < 0) {
        l->session.attempt++;
        rguard__link_reject(l, l->session.why);
    } else if (rv > 0) {
        become_ready(l);
    }
}

bool rguard__link_admits(struct link *l, uint64_t id)
{
    if (l->c->tls == NULL || rguard__session_is_with(&l->session, id)) {
        return true;
    }
    rguard__link_reject(l, "its certificate does not name the node that it says it is");
    return false;
}

/* ---- the socket ------------------------------------------------------------------------------ */

static void on_alloc(uv_handle_t *h, size_t suggested, uv_buf_t *buf)
{
    struct link *l = h->data;
    (void)suggested;
    *buf = l->c->tls != NULL ? uv_buf_init(l->c->ciphertext, sizeof l->c->ciphertext)
                             : room_for_text(l);
}

static void hung_up(struct link *l, ssize_t error)
{
    if (error != UV_EOF && error != UV_ECONNRESET && error != UV_EPIPE) {
        rguard__link_fail(l, uv_strerror((int)error));
    } else if (l->state == LINK_SHAKING && l->session.calls) {
        rguard__link_fail(l, "it hangs up in the TLS handshake: it may have no key");
    } else {
        rguard__link_end(l);
    }
}

static void take_ciphertext(struct link *l, size_t len)
{
    l->session.fed = (const uint8_t *)l->c->ciphertext;
    l->session.n_fed = len;
    if (l->state == LINK_SHAKING) {
        shake(l);
    }
    decrypt(l);
}

static void on_read(uv_stream_t *s, ssize_t n, const uv_buf_t *buf)
{
    struct link *l = s->data;
    (void)buf;
    if (n == 0) {
        return;
    }
    if (n < 0) {
        hung_up(l, n);
    } else if (l->c->tls != NULL) {
        take_ciphertext(l, (size_t)n);
    } else if (rguard__looks_like_tls(l->buf, (size_t)n)) {
        rguard__link_reject(l, "it speaks TLS, and this node has neither key nor certificate");
    } else {
        take_text(l, (size_t)n);
    }
}

static void start_reading(struct link *l)
{
    int rv = uv_read_start((uv_stream_t *)&l->tcp, on_alloc, on_read);
    if (rv != 0 && rv != UV_EALREADY) {
        rguard__link_end(l);
    }
}

/* Has the kernel end the connection if its path is dead for @timeout_ms, whether it is idle
 * or not. */
static void watch_path(struct link *l, unsigned timeout_ms)
{
    const int every_s = 1;
    int fd = -1;
    uv_tcp_keepalive(&l->tcp, 1, timeout_ms / 2000 + 1);
    uv_fileno((uv_handle_t *)&l->tcp, &fd);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &every_s, sizeof every_s);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &timeout_ms, sizeof timeout_ms);
}

void rguard__link_connected(struct link *l)
{
    struct uvc *c = l->c;
    uv_tcp_nodelay(&l->tcp, 1);
    watch_path(l, c->cfg.timeout_ms);
    rguard__link_deadline(l, c->cfg.timeout_ms);
    if (c->tls == NULL) {
        become_ready(l);
        return;
    }
    l->state = LINK_SHAKING;
    l->session.emit = emit;
    l->session.user = l;
    if (l->session.calls) {
        shake(l);
    }
    if (l->session.calls || !uv_is_active((uv_handle_t *)&c->rest)) {
        start_reading(l);
    }
}
