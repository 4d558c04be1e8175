/* SPDX-License-Identifier: Apache-2.0 */
/* Enquiries: one question to an address, and perhaps an answer, on a connection of their own. */
#include "raftlog/peers/channel_uv.h"

#include <stdlib.h>
#include <string.h>

#define PATIENCE_MS 2000u

struct enquiry
{
    uv_tcp_t tcp;
    uv_connect_t req;
    struct uvc *c;
    unsigned place;
    uint64_t began_ms;
    char address[RGUARD_MAX_ADDRESS];
    size_t len;
    uint8_t bytes[RGUARD_FRAME_HEAD + RGUARD_ENQUIRY_BYTES];
};

static void on_closed(uv_handle_t *h)
{
    struct uvc *c = ((struct enquiry *)h)->c;
    free(h);
    rguard__uvc_unref(c);
}

void rguard__uvc_enquiry_end(struct enquiry *e)
{
    if (e != NULL && !uv_is_closing((uv_handle_t *)e)) {
        e->c->enquiries[e->place] = NULL;
        uv_close((uv_handle_t *)e, on_closed);
    }
}

static void on_alloc(uv_handle_t *h, size_t suggested, uv_buf_t *buf)
{
    struct enquiry *e = (struct enquiry *)h;
    (void)suggested;
    *buf = uv_buf_init((char *)e->bytes + e->len, (unsigned)(sizeof e->bytes - e->len));
}

static void on_read(uv_stream_t *s, ssize_t n, const uv_buf_t *buf)
{
    struct enquiry *e = (struct enquiry *)s;
    const struct rguard_channel_config *cfg = &e->c->cfg;
    struct rguard_frame f;
    (void)buf;
    if (n >= 0) {
        e->len += (size_t)n;
        return;
    }
    rguard__uvc_enquiry_end(e);
    if (e->len > 0 && rguard__frame_measure(cfg, false, e->bytes, e->len) == (int64_t)e->len &&
        rguard__frame_open(e->bytes, 0, &f) == 0 && f.type == RGUARD_FRAME_ANSWER &&
        cfg->events.answer != NULL) {
        cfg->events.answer(cfg->events.user, f.from, f.body, f.len);
    }
}

static void on_connected(uv_connect_t *req, int status)
{
    struct enquiry *e = (struct enquiry *)req->handle;
    uv_buf_t buf = uv_buf_init((char *)e->bytes, (unsigned)e->len);
    e->len = 0;
    if (status != 0 || uv_try_write(req->handle, &buf, 1) != (int)buf.len ||
        uv_read_start(req->handle, on_alloc, on_read) != 0) {
        rguard__uvc_enquiry_end(e);
    }
}

void rguard__uvc_enquire(struct rguard_channel *base, const char *address, const void *body,
                         size_t len)
{
    struct uvc *c = uvc_of(base);
    struct sockaddr_in sa;
    unsigned place = MAX_ENQUIRIES;
    for (unsigned i = 0; i < MAX_ENQUIRIES; i++) {
        if (c->enquiries[i] != NULL && uv_now(c->loop) > c->enquiries[i]->began_ms + PATIENCE_MS) {
            rguard__uvc_enquiry_end(c->enquiries[i]);
        }
        if (c->enquiries[i] == NULL) {
            place = i;
        } else if (strcmp(c->enquiries[i]->address, address) == 0) {
            return;
        }
    }
    if (c->closing || place == MAX_ENQUIRIES || len > RGUARD_ENQUIRY_BYTES ||
        rguard__uvc_address(address, &sa) != 0) {
        return;
    }
    struct enquiry *e = malloc(sizeof *e);
    if (e == NULL) {
        return;
    }
    *e = (struct enquiry){
        .c = c, .place = place, .began_ms = uv_now(c->loop), .len = RGUARD_FRAME_HEAD + len};
    strcpy(e->address, address);
    memcpy(e->bytes + RGUARD_FRAME_HEAD, body, len);
    rguard__frame_seal(e->bytes, &(struct rguard_frame){
                                     .type = RGUARD_FRAME_ENQUIRY, .from = c->cfg.id, .len = len});
    uv_tcp_init(c->loop, &e->tcp);
    c->refs++;
    c->enquiries[place] = e;
    if (uv_tcp_connect(&e->req, &e->tcp, (const struct sockaddr *)&sa, on_connected) != 0) {
        rguard__uvc_enquiry_end(e);
    }
}

void rguard__uvc_answer(struct incoming *in, const struct rguard_frame *asked)
{
    const struct rguard_channel_config *cfg = &in->c->cfg;
    uint8_t bytes[RGUARD_FRAME_HEAD + RGUARD_ENQUIRY_BYTES];
    struct rguard_frame f = {.type = RGUARD_FRAME_ANSWER, .from = cfg->id, .to = asked->from};
    if (cfg->events.enquiry != NULL) {
        f.len = cfg->events.enquiry(cfg->events.user, asked->from, asked->body, asked->len,
                                    bytes + RGUARD_FRAME_HEAD);
    }
    if (f.len > 0 && !in->closing) {
        uv_buf_t buf = uv_buf_init((char *)bytes, (unsigned)(RGUARD_FRAME_HEAD + f.len));
        rguard__frame_seal(bytes, &f);
        uv_try_write((uv_stream_t *)&in->tcp, &buf, 1);
    }
    rguard__uvc_hang_up(in);
}
