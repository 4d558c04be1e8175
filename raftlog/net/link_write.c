/* SPDX-License-Identifier: Apache-2.0 */
/* Frames on their way out. A frame is copied into a parcel, and encrypted within it:
 *
 *     0              wire         text                    end
 *     | TLS records   |  room      | not encrypted yet     |
 *
 * The room at the start is what TLS will add, so the records never catch up with the text. A large
 * frame is encrypted a slice at a time, as the socket takes it: a snapshot needs no second buffer and
 * does not hold up the loop. Later frames wait behind it. */
#include "raftlog/net/channel_uv.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#define MAX_QUEUED   (64u << 20) /* bytes waiting for one peer, snapshots apart */
#define LEAST_PARCEL 4096u
#define BROKEN_MS    100u
#define SLICE        (2 * RGUARD_FRAME_CHUNK)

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

/* Nothing more is written, and the link ends soon. Not now: the sender expects no event, and the
 * other end's reason for hanging up may still be there to read. */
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
        rguard__link_flush(l);
    } else {
        rguard__parcel_done(p, status);
    }
}

static bool write_first(struct parcel *p, size_t len)
{
    uv_buf_t buf = uv_buf_init((char *)p->bytes, (unsigned)len);
    p->writing = uv_write(&p->req, (uv_stream_t *)&p->link->tcp, &buf, 1, on_written) == 0;
    return p->writing;
}

/* What TLS says by itself: the handshake, an alert. */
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

bool rguard__link_emit(void *link, const void *bytes, size_t len)
{
    struct link *l = link;
    struct parcel *p = l->encrypting;
    if (p == NULL) {
        return emit_alone(l, bytes, len);
    }
    if (len > p->text - p->wire) {
        return false;
    }
    memcpy(p->bytes + p->wire, bytes, len);
    p->wire += len;
    return true;
}

static bool write_slice(struct link *l, struct parcel *p)
{
    if (l->c->tls == NULL) {
        p->text = p->end;
        return write_first(p, p->end);
    }
    const uint8_t *text = p->bytes + p->text;
    size_t len = p->end - p->text < SLICE ? p->end - p->text : SLICE;
    p->text += len;
    p->wire = 0;
    l->encrypting = p;
    bool encrypted = rguard__session_write(&l->session, text, len);
    l->encrypting = NULL;
    return encrypted && write_first(p, p->wire);
}

void rguard__link_flush(struct link *l)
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
    p->counts = f.type == RAFT_IO_INSTALL_SNAPSHOT ? 0 : len; /* heartbeats may follow it */
    l->queued += p->counts;
    *l->waiting_end = p;
    l->waiting_end = &p->next;
    rguard__link_flush(l);
    return 0;
}

int rguard__link_tell(struct link *l, uint16_t type, uint64_t to, const void *body, size_t len)
{
    const struct iovec iov = {(void *)(uintptr_t)body, len};
    return rguard__link_send(l, (struct rguard_frame){.type = type, .to = to}, &iov, 1, NULL, NULL);
}
