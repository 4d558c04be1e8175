/* SPDX-License-Identifier: Apache-2.0 */
/* The UDP sockets of handover messages, and the MACs that authenticate those messages.
 *
 *     MAC = {serial u64, HMAC-SHA-256(key, head of the message | serial)}
 *
 * The key is exported from the TLS session that the sender has opened to the receiver. So a MAC is
 * worthless to a third node, in the other direction, or in a later session. Within a session,
 * serial numbers are accepted only in rising order, so each is accepted once.
 *
 * Without TLS, the sender draws the key, and sends it right after its HELLO. Only this user and root
 * can be at the other end (owner.h).
 *
 *     {0 u32, key}                  ------------------------------->   from now on, demands a MAC
 *     from now on, adds a MAC       <---   {RGUARD_PROBE_KEY_TAKEN u32}
 *
 * The first is an ANNOUNCE frame with no address. Release 0.9 ignores it, and behind it still waits for
 * a stranger's handshake. The second is a probe frame. So a peer of 0.9 gets its datagrams without a
 * MAC, and may send them so once another frame has followed its HELLO.
 *
 * Invariant: a peer's descriptor stays open as long as the channel does, because a signal handler
 * on any thread may be using it. Only the socket that it refers to is replaced. */
#include "guard/support/testing.h"
#include "raftlog/net/transport.h"

#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/random.h>
#include <unistd.h>

/* The label for exporting the key begins as private use requires. @source RFC 5705, 4. */
#define LABEL "EXPERIMENTAL raftguard notice"

static_assert(RGUARD_HANDOVER_MAC == 8 + RGUARD_KEY_BYTES, "a serial and an HMAC");

/* Derives @k from the TLS session of @conn. */
static void export_key(struct handover_key *k, const struct connection *conn)
{
    *k = (struct handover_key){.is_shared = true};
    k->valid = rguard__session_export(&conn->session, LABEL, k->key);
}

/* Tells whether @f is a frame of @type that begins with @kind, and has at least @more bytes after that. */
static bool is_of_kind(const struct rguard_frame *f, uint16_t type, uint32_t kind, size_t more)
{
    return f->type == type && f->len >= 4 + more && rguard__get32(f->body) == kind;
}

static bool make_mac(const struct handover_key *k, const uint8_t *head, uint64_t serial,
                     uint8_t *mac)
{
    uint8_t text[RGUARD_HANDOVER_HEAD + 8];
    rguard__put64(mempcpy(text, head, RGUARD_HANDOVER_HEAD), serial);
    return rguard__hmac(k->key, text, sizeof text, rguard__put64(mac, serial));
}

/* A MAC is shorter than the text of any MAC, so the secret never appears in a message. */
bool rguard__transport_handover_key(struct rguard_channel *base, uint64_t id, bool sends,
                                    const uint8_t *mac, uint8_t key[RGUARD_HANDOVER_KEY])
{
    static_assert(
        RGUARD_HANDOVER_KEY == RGUARD_KEY_BYTES && RGUARD_HANDOVER_MAC < RGUARD_HANDOVER_HEAD + 8,
        "an HMAC of another text");
    const struct peer *p = rguard__transport_find_peer(transport_of(base), id);
    if (p == NULL) {
        return false;
    }
    const struct handover_key *k = sends ? &p->to : &p->from;
    memset(key, 0, RGUARD_HANDOVER_KEY);
    return k->valid && (!k->is_shared || rguard__hmac(k->key, mac, RGUARD_HANDOVER_MAC, key));
}

/* ---- sending --------------------------------------------------------------------------------- */

/* Tells the channel's owner that the sockets and MACs which it holds are out of date. */
static void tell_change(const struct transport *c)
{
    if (c->cfg.events.handover_stale != NULL && !c->closing) {
        c->cfg.events.handover_stale(c->cfg.events.user);
    }
}

/* Connects the descriptor for handover messages to the endpoint @to, keeping its number. */
static bool connect_socket(struct peer *p, const union rguard_endpoint *to)
{
    int fd = socket(to->any.sa_family, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (p->handover_fd < 0) {
        p->handover_fd = fd;
    } else if (fd >= 0) {
        (void)dup3(fd, p->handover_fd, O_CLOEXEC);
        close(fd);
    }
    return p->handover_fd >= 0 && connect(p->handover_fd, &to->any, sizeof *to) == 0;
}

/* Draws the key for datagrams to @p, and sends it on the plain-text connection. */
static int offer_key(struct peer *p)
{
    uint8_t body[4 + RGUARD_KEY_BYTES];
    uint8_t *key = rguard__put32(body, 0);
    if (getrandom(key, RGUARD_KEY_BYTES, 0) != (ssize_t)RGUARD_KEY_BYTES) {
        return -EIO;
    }
    p->to = (struct handover_key){.valid = true};
    memcpy(p->to.key, key, RGUARD_KEY_BYTES);
    return rguard__connection_send_bytes(p->out, RGUARD_FRAME_ANNOUNCE, p->id, body, sizeof body);
}

int rguard__transport_handover_to(struct peer *p)
{
    RGUARD_ASSERT(p->out != NULL && p->out->tried > 0);
    int rv = 0;
    if (p->c->tls != NULL) {
        export_key(&p->to, p->out);
    } else {
        rv = offer_key(p);
    }
    p->to.valid &= connect_socket(p, &p->out->endpoints.at[p->out->tried - 1]);
    tell_change(p->c);
    return rv;
}

bool rguard__transport_handover_confirmed(struct peer *p, const struct rguard_frame *f)
{
    if (p->to.is_shared || !is_of_kind(f, RGUARD_FRAME_PROBE, RGUARD_PROBE_KEY_TAKEN, 0)) {
        return false;
    }
    p->to.is_shared = true;
    tell_change(p->c);
    return true;
}

void rguard__transport_handover_stop(struct peer *p)
{
    const struct sockaddr nowhere = {.sa_family = AF_UNSPEC};
    if (p->to.valid) {
        p->to = (struct handover_key){0};
        (void)connect(p->handover_fd, &nowhere, sizeof nowhere);
        tell_change(p->c);
    }
}

int rguard__transport_handover_fd(struct rguard_channel *base, uint64_t id)
{
    const struct peer *p = rguard__transport_find_peer(transport_of(base), id);
    return p != NULL && p->to.valid ? p->handover_fd : -1;
}

size_t rguard__transport_handover_mac(struct rguard_channel *base, uint64_t id, const uint8_t *head,
                                      uint8_t *mac)
{
    struct peer *p = rguard__transport_find_peer(transport_of(base), id);
    if (p == NULL || !p->to.valid || !p->to.is_shared) {
        return 0;
    }
    return make_mac(&p->to, head, ++p->to.serial, mac) ? RGUARD_HANDOVER_MAC : 0;
}

/* ---- receiving ------------------------------------------------------------------------------- */

void rguard__transport_handover_from(struct peer *p)
{
    RGUARD_ASSERT(p->in != NULL);
    p->from = (struct handover_key){0};
    if (p->c->tls != NULL) {
        export_key(&p->from, p->in);
    }
}

bool rguard__transport_handover_offered(struct peer *p, const struct rguard_frame *f)
{
    uint8_t taken[4];
    /* Only the first frame of a plain-text connection decides. */
    if (p->from.valid || p->c->tls != NULL) {
        return false;
    }
    p->from.valid = true;
    /* A peer of 0.9 begins with another frame. */
    if (!is_of_kind(f, RGUARD_FRAME_ANNOUNCE, 0, RGUARD_KEY_BYTES)) {
        return false;
    }
    p->from.is_shared = true;
    memcpy(p->from.key, f->body + 4, RGUARD_KEY_BYTES);
    rguard__put32(taken, RGUARD_PROBE_KEY_TAKEN);
    if (rguard__connection_send_bytes(p->in, RGUARD_FRAME_PROBE, p->id, taken, sizeof taken) != 0) {
        rguard__connection_end(
            p->in); /* Otherwise the peer's datagrams would lack the MAC for ever. */
    }
    return true;
}

static bool is_genuine(const struct handover_key *k, const uint8_t *head, const uint8_t *mac)
{
    uint8_t expected[RGUARD_HANDOVER_MAC];
    return mac != NULL && make_mac(k, head, rguard__get64(mac), expected) &&
           CRYPTO_memcmp(mac, expected, sizeof expected) == 0;
}

bool rguard__transport_handover_is_from(struct rguard_channel *base, uint64_t id, uint64_t nonce,
                                        const uint8_t *head, const uint8_t *mac)
{
    struct transport *c = transport_of(base);
    struct peer *p = rguard__transport_find_peer(c, id);
    if (p == NULL || !p->from.valid || p->nonce != nonce) {
        return false;
    }
    if (!p->from.is_shared) {
        return mac == NULL;
    }
    if (!is_genuine(&p->from, head, mac)) {
        c->bad_frames++;
        return false;
    }
    if (rguard__get64(mac) <= p->from.serial) {
        /* A replay does not count in bad_frames, because every message is sent twice. */
        return false;
    }
    p->from.serial = rguard__get64(mac);
    return true;
}

static void on_alloc(uv_handle_t *h, size_t suggested, uv_buf_t *buf)
{
    struct transport *c = h->data;
    (void)suggested;
    *buf = uv_buf_init(c->datagram, sizeof c->datagram);
}

static void on_datagram(uv_udp_t *u, ssize_t n, const uv_buf_t *buf, const struct sockaddr *from,
                        unsigned flags)
{
    struct transport *c = u->data;
    if (n < 0 || from == NULL || c->closing) {
        return;
    }
    if ((flags & UV_UDP_PARTIAL) != 0) {
        c->bad_frames++;
        return;
    }
    if (!rguard__probe_on_datagram(c, (const uint8_t *)buf->base, (size_t)n)) {
        c->cfg.events.handover(c->cfg.events.user, (const uint8_t *)buf->base, (size_t)n);
    }
}

int rguard__transport_handover_listen(struct transport *c)
{
    int rv = uv_udp_bind(&c->udp, &c->self.any, 0);
    return rv != 0 ? rv : uv_udp_recv_start(&c->udp, on_alloc, on_datagram);
}
