/* SPDX-License-Identifier: Apache-2.0 */
/* Writing to a connection and reading from it: the TLS handshake, and then frames.
 *
 * Without TLS, a large frame goes to the socket from where its parts lie, and only what the socket
 * does not take is copied. Any other frame is copied into a write buffer, and encrypted there:
 *
 *     0               wire         text                    end
 *     | TLS records   |  gap       | not encrypted yet     |
 *
 * Invariant: the records never catch up with the plain text, because the gap starts out as large as
 * all that TLS will add.
 *
 * A large frame is encrypted one slice at a time, as the socket takes it. So a snapshot needs no
 * second buffer and does not hold up the loop. Later frames wait for it. */
#include "guard/support/testing.h"
#include "raftlog/net/transport.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

/* Sends are refused while this many bytes wait for one peer. */
#define MAX_QUEUED   (64u << 20)
#define LEAST_BUFFER 4096u
/* A connection ends this many ms after a write has failed. */
#define BROKEN_MS 100u
/* At most this many bytes of a frame are encrypted at a time. */
#define SLICE (2 * RGUARD_FRAME_CHUNK)

static void flush(struct connection *conn);

/* Returns a write buffer for @len bytes of plain text after a @gap, or NULL if memory is short. */
static struct write_buffer *write_buffer_new(struct connection *conn, size_t gap, size_t len)
{
    struct transport *c = conn->c;
    struct write_buffer *p = c->free_buffers != NULL ? c->free_buffers : calloc(1, sizeof *p);
    if (p == NULL) {
        return NULL;
    }
    c->free_buffers = p->next;
    *p = (struct write_buffer){
        .connection = conn, .bytes = p->bytes, .cap = p->cap, .text = gap, .end = gap + len};
    p->req.data = p;
    if (p->cap < p->end) {
        free(p->bytes);
        p->cap = p->end < LEAST_BUFFER ? LEAST_BUFFER : p->end;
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
static void break_off(struct connection *conn)
{
    if (conn->state != CONN_ENDED && !conn->broken) {
        conn->broken = true;
        rguard__connection_deadline(conn, BROKEN_MS);
    }
}

static void on_written(uv_write_t *req, int status)
{
    struct write_buffer *p = req->data;
    struct connection *conn = p->connection;
    p->writing = false;
    if (status != 0) {
        break_off(conn);
    }
    if (p == conn->waiting) {
        flush(conn);
    } else {
        rguard__write_buffer_done(p, status);
    }
}

/* Writes @len bytes of the buffer at @from. A queued write costs libuv one or two further system
 * calls, so the end of a frame is first offered to the socket directly. If that takes all of it,
 * the buffer is not left writing. */
static bool write_range(struct write_buffer *p, size_t from, size_t len, bool is_end)
{
    RGUARD_ASSERT(!p->writing && from + len <= p->cap);
    uv_stream_t *stream = (uv_stream_t *)&p->connection->tcp;
    uv_buf_t buf = uv_buf_init((char *)p->bytes + from, (unsigned)len);
    const int taken = is_end ? uv_try_write(stream, &buf, 1) : 0;
    if (taken > 0 && (size_t)taken == len) {
        return true;
    }
    if (taken > 0) {
        buf = uv_buf_init(buf.base + taken, (unsigned)(len - (size_t)taken));
    }
    p->writing = uv_write(&p->req, stream, &buf, 1, on_written) == 0;
    return p->writing;
}

static void on_tell_senders(uv_idle_t *idle)
{
    uv_idle_stop(idle);
    rguard__tell_senders(idle->data);
}

/* Ends a frame that the socket has taken at once. Its sender expects no callback yet. */
static void written_at_once(struct write_buffer *p)
{
    struct transport *c = p->connection->c;
    if (p->sent == NULL) {
        rguard__write_buffer_done(p, 0);
        return;
    }
    if (!c->closing) {
        uv_idle_start(&c->tell_senders, on_tell_senders);
    }
    p->next = NULL;
    *c->written_end = p;
    c->written_end = &p->next;
}

/* Writes bytes that TLS has produced by itself, such as a handshake message or an alert. */
static bool emit_alone(struct connection *conn, const void *bytes, size_t len)
{
    struct write_buffer *p = write_buffer_new(conn, 0, len);
    if (p == NULL) {
        return false;
    }
    conn->replied = true;
    memcpy(p->bytes, bytes, len);
    if (!write_range(p, 0, len, false)) {
        rguard__write_buffer_done(p, UV_EPIPE);
        return false;
    }
    return true;
}

/* Takes the output of TLS. It goes into the buffer that is being encrypted, if there is one. */
static bool emit(void *connection, const void *bytes, size_t len)
{
    struct connection *conn = connection;
    struct write_buffer *p = conn->encrypting;
    if (p == NULL) {
        return emit_alone(conn, bytes, len);
    }
    RGUARD_ASSERT(p->wire <= p->text && p->text <= p->end);
    if (len > p->text - p->wire) {
        return false;
    }
    memcpy(p->bytes + p->wire, bytes, len);
    p->wire += len;
    return true;
}

/* Encrypts and writes the next slice of @p. Without TLS all the rest is written at once. */
static bool write_slice(struct connection *conn, struct write_buffer *p)
{
    if (conn->c->tls == NULL) {
        const size_t from = p->text;
        p->text = p->end;
        return from == p->end || write_range(p, from, p->end - from, true);
    }
    RGUARD_ASSERT(conn->encrypting == NULL);
    const uint8_t *text = p->bytes + p->text;
    size_t len = p->end - p->text < SLICE ? p->end - p->text : SLICE;
    p->text += len;
    p->wire = 0;
    conn->encrypting = p;
    bool encrypted = rguard__session_write(&conn->session, text, len);
    conn->encrypting = NULL;
    return encrypted && write_range(p, 0, p->wire, p->text == p->end);
}

/* Writes the waiting frames in order, until one has to wait for the write of its previous slice. */
static void flush(struct connection *conn)
{
    while (conn->state == CONN_READY && !conn->broken && conn->waiting != NULL &&
           !conn->waiting->writing) {
        struct write_buffer *p = conn->waiting;
        if (!write_slice(conn, p)) {
            break_off(conn);
        } else if (p->text == p->end) {
            conn->waiting = p->next;
            if (!p->writing) {
                written_at_once(p);
            }
        }
    }
    if (conn->waiting == NULL) {
        conn->waiting_end = &conn->waiting;
    }
}

/* Copies the @n parts of a body to their place in @frame, but not to its first @skip bytes. */
static uint8_t *gather(uint8_t *frame, size_t skip, const struct iovec *iov, int n)
{
    size_t at = RGUARD_FRAME_HEAD;
    for (int i = 0; i < n; at += iov[i++].iov_len) {
        const size_t from = MAX(at, skip), to = at + iov[i].iov_len;
        if (from < to) {
            memcpy(frame + from, (const uint8_t *)iov[i].iov_base + (from - at), to - from);
        }
    }
    return frame;
}

/* Offers the socket the header in @p and the @n parts of its body, if the frame is large and may
 * leave now as it is. Returns how many bytes were taken. An error recurs when the rest is written. */
static size_t write_in_place(const struct write_buffer *p, const struct iovec *iov, int n)
{
    struct connection *conn = p->connection;
    uv_buf_t parts[1 + RGUARD_FRAME_PARTS];
    if (p->end <= LEAST_BUFFER || conn->c->tls != NULL || conn->state != CONN_READY ||
        conn->broken || conn->waiting != NULL) {
        return 0;
    }
    RGUARD_ASSERT(n <= RGUARD_FRAME_PARTS);
    parts[0] = uv_buf_init((char *)p->bytes, RGUARD_FRAME_HEAD);
    for (int i = 0; i < n; i++) {
        parts[1 + i] = uv_buf_init(iov[i].iov_base, (unsigned)iov[i].iov_len);
    }
    const int taken = uv_try_write((uv_stream_t *)&conn->tcp, parts, 1 + (unsigned)n);
    return taken > 0 ? (size_t)taken : 0;
}

int rguard__connection_send(struct connection *conn, struct rguard_frame f, const struct iovec *iov,
                            int n, rguard_channel_sent sent, void *user)
{
    const struct transport *c = conn->c;
    f.from = c->cfg.id;
    f.nonce = c->cfg.nonce;
    for (int i = 0; i < n; i++) {
        f.len += iov[i].iov_len;
    }
    if (f.len > rguard__frame_limit(&c->cfg, true, f.type)) {
        return RGUARD_ETOOBIG;
    }
    if (conn->queued > MAX_QUEUED) {
        return RGUARD_EBUSY;
    }
    size_t len = RGUARD_FRAME_HEAD + f.len;
    struct write_buffer *p =
        write_buffer_new(conn, c->tls != NULL ? rguard__session_overhead(len) : 0, len);
    if (p == NULL) {
        return -ENOMEM;
    }
    uint8_t *frame = p->bytes + p->text;
    bool is_gathered = false;
    rguard__frame_head(frame, &f, iov, n);
    (void)RGUARD_FP_DAMAGE("raftlog/frame.out", "a frame with its checksum, on its way out", 0,
                           (is_gathered = true, gather(frame, 0, iov, n)), len);
    if (!is_gathered) {
        const size_t taken = write_in_place(p, iov, n);
        gather(frame, taken, iov, n);
        p->text += taken;
    }
    p->sent = sent;
    p->user = user;
    p->counts = len;
    conn->queued += p->counts;
    *conn->waiting_end = p;
    conn->waiting_end = &p->next;
    flush(conn);
    return 0;
}

int rguard__connection_send_bytes(struct connection *conn, uint16_t type, uint64_t to,
                                  const void *body, size_t len)
{
    const struct iovec iov = {(void *)(uintptr_t)body, len};
    return rguard__connection_send(conn, (struct rguard_frame){.type = type, .to = to}, &iov, 1,
                                   NULL, NULL);
}

/* ==== reading ================================================================================= */

/* No byte reaches the frame parser before the other end is authenticated, by TLS or as a user. An invalid frame
 * ends the connection and is counted. The read buffer grows with the bytes that have arrived, never
 * with the length that they claim. */

#define FIRST_BUFFER (64u * 1024u)
/* A read buffer that has grown beyond this size is shrunk once it is empty. */
#define KEEP_BUFFER (4u << 20)
/* A plain-text frame must arrive at no less than this many bytes per ms, after an allowance of
 * timeout_ms. That is safe because it stays on loopback. */
#define SLOWEST_PER_MS 10000
/* After this many ms of work on incoming TLS handshakes, those handshakes pause for just as
 * long. */
#define HANDSHAKE_MS 10u
/* After reads in a row have taken this many ns, the loop does its other work before the next. */
#define BURST_NS 1000000u

/* This text ends each refusal of a user. */
#define SAME_USER_OR_KEY                                                                        \
    "without a key, a node talks only to its own user and root: run both as the same user, or " \
    "make a key"

static void start_reading(struct connection *conn);

/* ---- frames ---------------------------------------------------------------------------------- */

static const char *unmeasurable(int64_t error)
{
    return error == RGUARD_EUNSUPPORTED ? "peer speaks another version of the protocol"
           : error == RGUARD_ETOOBIG    ? "frame is longer than the limit"
                                        : "not a raftguard frame";
}

/* Handles the frame at @bytes if all of it has arrived. Returns its length, or else 0. */
static size_t take_frame(struct connection *conn, const uint8_t *bytes, size_t have)
{
    struct rguard_frame f;
    int64_t n = rguard__frame_measure(&conn->c->cfg, conn->peer != NULL, bytes, have);
    if (n < 0) {
        rguard__connection_reject(conn, unmeasurable(n));
    }
    if (n <= 0 || (size_t)n > have) {
        return 0;
    }
    if (rguard__frame_open(bytes, conn->c->cluster, &f) != 0) {
        rguard__connection_reject(conn, "checksum of a frame does not match");
    } else if (conn->role->frame != NULL) {
        conn->role->frame(conn, &f);
    }
    return (size_t)n;
}

/* Sets a deadline for the rest of a partly received plain-text frame; @begun is true if it is a new
 * one. The checksum can be verified only on a whole frame. So a length that was corrupted upwards
 * would swallow the frames after it, for hours on a quiet connection. For the same reason, the
 * deadline is extended for the @arrived bytes, and not for the length that the frame claims. TLS
 * detects such corruption by itself, and only TLS may cross a slow network. */
static void await_rest(struct connection *conn, bool begun, size_t arrived)
{
    if (conn->c->tls != NULL || conn->session.is_client || conn->peer == NULL ||
        conn->state != CONN_READY) {
        return;
    }
    if (rguard__frame_measure(&conn->c->cfg, true, conn->buf, conn->have) <= 0) {
        conn->deadline_ms = 0;
    } else if (begun || conn->deadline_ms == 0) {
        rguard__connection_deadline(conn, conn->c->cfg.timeout_ms);
    } else {
        conn->deadline_ms += arrived / SLOWEST_PER_MS;
    }
}

/* Handles every whole frame in the read buffer, to which @len bytes have just been added. */
static void take_text(struct connection *conn, size_t len)
{
    RGUARD_ASSERT(len <= conn->cap - conn->have);
    size_t at = 0, n;
    (void)RGUARD_FP_DAMAGE("raftlog/frame.in", "bytes from a peer, before any of them is looked at",
                           0, conn->buf + conn->have, len);
    conn->have += len;
    while (conn->state == CONN_READY &&
           (n = take_frame(conn, conn->buf + at, conn->have - at)) > 0) {
        at += n;
    }
    if (at > 0) {
        memmove(conn->buf, conn->buf + at, conn->have - at);
        conn->have -= at;
    }
    await_rest(conn, at > 0, len);
}

/* Returns the free part of the read buffer, after resizing it if need be. The result is empty if
 * memory is short. */
static uv_buf_t read_space(struct connection *conn)
{
    size_t cap = conn->cap;
    /* An empty buffer gives back the memory that a snapshot has needed. */
    if (conn->have == 0 && (cap == 0 || cap > KEEP_BUFFER)) {
        cap = FIRST_BUFFER;
    } else if (conn->have == cap) {
        cap *= 2;
    }
    uint8_t *bytes = cap != conn->cap ? realloc(conn->buf, cap) : conn->buf;
    if (bytes == NULL) {
        return uv_buf_init(NULL, 0);
    }
    conn->buf = bytes;
    conn->cap = cap;
    return uv_buf_init((char *)bytes + conn->have, (unsigned)(cap - conn->have));
}

static void decrypt(struct connection *conn)
{
    while (conn->state == CONN_READY) {
        uv_buf_t gap = read_space(conn);
        if (gap.len == 0) {
            rguard__connection_fail(conn, "out of memory");
            return;
        }
        ssize_t n = rguard__session_read(&conn->session, gap.base, gap.len);
        if (n < 0) {
            rguard__connection_reject(conn, conn->session.why);
        }
        if (n <= 0) {
            return;
        }
        take_text(conn, (size_t)n);
    }
}

/* ---- the handshake --------------------------------------------------------------------------- */

/* Tells whether @conn is an incoming connection in the middle of its TLS handshake. */
static bool is_incoming_handshake(const struct connection *conn)
{
    return conn->state == CONN_HANDSHAKING && !conn->session.is_client;
}

static void on_pause_over(uv_timer_t *t)
{
    const struct transport *c = t->data;
    for (struct connection *conn = c->connections; conn != NULL; conn = conn->next) {
        if (is_incoming_handshake(conn)) {
            start_reading(conn);
        }
    }
}

/* Accounts for @ns spent on an incoming TLS handshake, and pauses all of them when they have used
 * their share. Anybody can make this node compute handshakes, and heartbeats must go on. */
static void charge(struct transport *c, uint64_t ns)
{
    c->handshake_ns += ns;
    if (c->handshake_ns < HANDSHAKE_MS * UINT64_C(1000000)) {
        return;
    }
    c->handshake_ns = 0;
    uv_update_time(c->loop);
    uv_timer_start(&c->rest, on_pause_over, HANDSHAKE_MS, 0);
    for (struct connection *conn = c->connections; conn != NULL; conn = conn->next) {
        if (is_incoming_handshake(conn)) {
            uv_read_stop((uv_stream_t *)&conn->tcp);
        }
    }
}

static void become_ready(struct connection *conn)
{
    conn->state = CONN_READY;
    start_reading(conn);
    flush(conn);
    if (conn->state == CONN_READY && conn->role->ready != NULL) {
        conn->role->ready(conn);
    }
}

static void handshake(struct connection *conn)
{
    uint64_t began = uv_hrtime();
    int rv = rguard__session_handshake(&conn->session);
    if (is_incoming_handshake(conn)) {
        charge(conn->c, uv_hrtime() - began);
    }
    if (rv < 0) {
        conn->session.attempt++;
        rguard__connection_reject(conn, conn->session.why);
    } else if (rv > 0) {
        become_ready(conn);
    }
}

/* Tells whether plain text may be exchanged with the user at the other end. If not, the connection is ended. */
static bool admits_owner(struct connection *conn)
{
    const bool has_dialled = conn->session.is_client, is_root = geteuid() == 0;
    const bool is_tool_of_root = is_root && conn->c->cfg.address == NULL;
    char why[192];
    int fd = -1;
    (void)uv_fileno((uv_handle_t *)&conn->tcp, &fd);
    const struct rguard_socket_owner owner = rguard__socket_owner(conn->c->diag, fd, has_dialled);
    if (rguard__owner_is_trusted(owner)) {
        conn->awaits_root = has_dialled && owner.uid == 0 && !is_root;
        return true;
    }
    /* Every node admits root, and a tool has no data to give away. */
    if (owner.kind == RGUARD_USER_KNOWN && is_tool_of_root) {
        return true;
    }
    if (owner.kind == RGUARD_USER_UNKNOWN) {
        rguard__connection_reject(conn, "its user is unknown here; " SAME_USER_OR_KEY);
    } else if (owner.kind == RGUARD_USER_LEFT && (owner.uid == geteuid() || is_tool_of_root)) {
        rguard__connection_end(
            conn); /* It had no reason to refuse this user, and may just have ended. */
    } else {
        snprintf(why, sizeof why, "it runs as user %u; " SAME_USER_OR_KEY, owner.uid);
        rguard__connection_reject(conn, why);
    }
    return false;
}

bool rguard__connection_admits(struct connection *conn, uint64_t id)
{
    if (conn->c->tls == NULL || rguard__session_is_with(&conn->session, id)) {
        return true;
    }
    rguard__connection_reject(conn, "its certificate does not name the node that it says it is");
    return false;
}

/* ---- the socket ------------------------------------------------------------------------------ */

static void on_alloc(uv_handle_t *h, size_t suggested, uv_buf_t *buf)
{
    struct connection *conn = h->data;
    const bool yields = conn->burst_ns >= BURST_NS;
    (void)suggested;
    *buf = conn->c->tls != NULL ? uv_buf_init(conn->c->ciphertext, sizeof conn->c->ciphertext)
                                : read_space(conn);
    buf->len = yields ? 0 : MIN(buf->len, MAX_READ);
}

static void hung_up(struct connection *conn, ssize_t error)
{
    if (error != UV_EOF && error != UV_ECONNRESET && error != UV_EPIPE) {
        rguard__connection_fail(conn, uv_strerror((int)error));
    } else if (conn->state == CONN_HANDSHAKING && conn->session.is_client) {
        rguard__connection_fail(
            conn, "it hangs up in the TLS handshake: it may have no key, or may just have ended");
    } else if (conn->awaits_root) {
        rguard__connection_fail(conn, "it runs as root, and hangs up; " SAME_USER_OR_KEY);
    } else {
        rguard__connection_end(conn);
    }
}

static void take_ciphertext(struct connection *conn, size_t len)
{
    conn->session.fed = (const uint8_t *)conn->c->ciphertext;
    conn->session.n_fed = len;
    if (conn->state == CONN_HANDSHAKING) {
        handshake(conn);
    }
    decrypt(conn);
}

static void take_bytes(struct connection *conn, size_t len)
{
    conn->awaits_root = false;
    if (conn->c->tls != NULL) {
        take_ciphertext(conn, len);
    } else if (rguard__looks_like_tls(conn->buf, len)) {
        rguard__connection_reject(conn,
                                  "it speaks TLS, and this node has neither key nor certificate");
    } else {
        take_text(conn, len);
    }
}

/* libuv reads again at once after each read that fills its buffer, so one iteration of the loop
 * would handle a leader's whole window of entries. An empty buffer makes it poll first. */
static void on_read(uv_stream_t *s, ssize_t n, const uv_buf_t *buf)
{
    struct connection *conn = s->data;
    if (n > 0 && (size_t)n == buf->len) {
        const uint64_t began = uv_hrtime();
        take_bytes(conn, (size_t)n);
        conn->burst_ns += uv_hrtime() - began;
        return;
    }
    const bool has_yielded = n == UV_ENOBUFS && conn->burst_ns >= BURST_NS;
    conn->burst_ns = 0;
    if (n > 0) {
        take_bytes(conn, (size_t)n);
    } else if (n < 0 && !has_yielded) {
        hung_up(conn, n);
    }
}

static void start_reading(struct connection *conn)
{
    int rv = uv_read_start((uv_stream_t *)&conn->tcp, on_alloc, on_read);
    if (rv != 0 && rv != UV_EALREADY) {
        rguard__connection_end(conn);
    }
}

/* Has the kernel end the connection if its path is dead for @timeout_ms, whether it is idle
 * or not. */
static void watch_path(struct connection *conn, unsigned timeout_ms)
{
    const int every_s = 1;
    int fd = -1;
    uv_tcp_keepalive(&conn->tcp, 1, timeout_ms / 2000 + 1);
    uv_fileno((uv_handle_t *)&conn->tcp, &fd);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &every_s, sizeof every_s);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &timeout_ms, sizeof timeout_ms);
}

void rguard__connection_established(struct connection *conn)
{
    struct transport *c = conn->c;
    uv_tcp_nodelay(&conn->tcp, 1);
    watch_path(conn, c->cfg.timeout_ms);
    rguard__connection_deadline(conn, c->cfg.timeout_ms);
    if (c->tls == NULL) {
        if (admits_owner(conn)) {
            become_ready(conn);
        }
        return;
    }
    conn->state = CONN_HANDSHAKING;
    conn->session.emit = emit;
    conn->session.user = conn;
    if (conn->session.is_client) {
        handshake(conn);
    }
    if (conn->session.is_client || !uv_is_active((uv_handle_t *)&c->rest)) {
        start_reading(conn);
    }
}
