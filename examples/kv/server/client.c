/* SPDX-License-Identifier: Apache-2.0 */

/* One client connection: reading, writing and closing its socket.
 *
 * Invariants:
 *  - A client outlives its socket until its last outstanding callback has come.
 *  - Under TLS, out is plain text and sending is encrypted. */

#include "client.h"

#include <stdlib.h>
#include <string.h>

#define SHORT_REPLY (16u << 10) /* Output below this size is first tried as a direct write. */

static void on_client_closed(uv_handle_t *handle);
static void free_if_unused(struct client *c);
static void transmit(struct client *c);

struct client *kv_client_new(struct kv_server *s)
{
    struct client *c = calloc(1, sizeof *c);
    if (c == NULL) {
        return NULL;
    }
    c->user.right = s->auth.users != NULL ? KV_MAY_NOTHING : KV_MAY_OPERATE;
    c->server = s;
    resp_init(&c->in);
    uv_tcp_init(s->loop, &c->tcp);
    c->tcp.data = c;
    c->write.data = c;
    c->next = s->clients;
    if (c->next != NULL) {
        c->next->prev = c;
    }
    s->clients = c;
    s->ctx.clients++;
    c->id = ++s->ctx.connections;
    return c;
}

void kv_client_schedule(struct client *c)
{
    if (!c->scheduled && !c->closing) {
        c->scheduled = true;
        c->next_scheduled = c->server->scheduled;
        c->server->scheduled = c;
    }
}

void kv_client_serve(struct client *c)
{
    kv_queue_answer(c);
    kv_dispatch(c);
    kv_queue_answer(c);
    transmit(c);
}

void kv_client_pause(struct client *c)
{
    c->paused = true;
    c->waiting++;
}

void kv_client_resume(struct client *c)
{
    c->paused = false;
    kv_client_release(c);
}

void kv_client_release(struct client *c)
{
    c->waiting--;
    kv_client_schedule(c);
    free_if_unused(c);
}

/* ---- in -------------------------------------------------------------------------------------- */

static void on_alloc(uv_handle_t *handle, size_t suggested, uv_buf_t *buf)
{
    struct client *c = handle->data;
    static char encrypted[KV_TLS_RECORD];
    char *where = encrypted;
    size_t room = sizeof encrypted;
    (void)suggested;
    if (c->server->tls == NULL && resp_reserve(&c->in, &where, &room) != 0) {
        room = 0; /* libuv reports UV_ENOBUFS to on_read */
    }
    *buf = uv_buf_init(where, (unsigned)room);
}

static void receive(struct client *c, const char *bytes, size_t len)
{
    if (c->unauthenticated) {
        c->pending.bytes += len;
        c->reading = false; /* Reading resumes when the client has been served. */
        (void)uv_read_stop((uv_stream_t *)&c->tcp);
    }
    if (c->server->tls == NULL) {
        resp_received(&c->in, len);
        return;
    }
    if (c->tls == NULL) {
        c->tls = kv_tls_accept(c->server->tls);
    }
    if (c->tls == NULL || !kv_tls_received(c->tls, bytes, len)) {
        kv_client_close(c);
    }
}

static void on_read(uv_stream_t *stream, ssize_t n, const uv_buf_t *buf)
{
    struct client *c = stream->data;
    if (n > 0) {
        receive(c, buf->base, (size_t)n);
        kv_client_schedule(c);
    } else if (n == UV_EOF) {
        c->eof = true; /* The client may still be waiting for replies. */
        kv_client_schedule(c);
    } else if (n < 0) {
        kv_client_close(c);
    }
}

bool kv_client_decrypt(struct client *c)
{
    enum kv_tls_status status = kv_tls_decrypt(c->tls, &c->in);
    if (status == KV_TLS_FAILED) {
        c->server->ctx.tls_failures++;
        kv_client_warn(c, "has failed at TLS: ", kv_tls_error());
    } else if (c->user.right != KV_MAY_NOTHING && SSL_is_init_finished(c->tls)) {
        kv_preauth_leave(c);
    }
    c->eof |= status == KV_TLS_END || status == KV_TLS_FAILED;
    return status == KV_TLS_DATA;
}

/* ---- out ------------------------------------------------------------------------------------- */

static void on_written(uv_write_t *write, int status)
{
    struct client *c = write->data;
    c->sending.len = 0;
    if (c->sending.cap > MAX_QUEUED / 4) {
        resp_out_free(&c->sending); /* Do not keep the buffer of one large reply for ever. */
    }
    if (status != 0) {
        kv_client_close(c);
    } else {
        kv_client_schedule(c);
    }
}

/* Tries to write the replies directly, as a queued write costs another system call and another loop
 * iteration. What is left goes to the queued write, which also reports any error. */
static void write_at_once(struct client *c)
{
    uv_buf_t buf = uv_buf_init(c->out.data, (unsigned)c->out.len);
    int n = uv_try_write((uv_stream_t *)&c->tcp, &buf, 1);
    if (n > 0) {
        c->out.len -= (size_t)n;
        memmove(c->out.data, c->out.data + n, c->out.len);
    }
}

/* Starts the next write, stops or resumes reading, and closes a connection that has sent its last
 * reply. */
static void transmit(struct client *c)
{
    if (c->closing) {
        return;
    }
    bool all_answered = c->ignores_input && c->head == NULL && !c->paused;
    if (c->tls != NULL && c->sending.len == 0) {
        kv_tls_encrypt(c->tls, &c->out, all_answered);
    }
    if (c->out.failed) {
        kv_client_close(c);
        return;
    }
    if (c->sending.len == 0 && c->out.len > 0 && c->out.len < SHORT_REPLY) {
        write_at_once(c);
    }
    if (c->sending.len == 0 && c->out.len > 0) {
        struct resp_out done = c->sending;
        c->sending = c->out;
        c->out = done;
        uv_buf_t buf = uv_buf_init(c->sending.data, (unsigned)c->sending.len);
        if (uv_write(&c->write, (uv_stream_t *)&c->tcp, &buf, 1, on_written) != 0) {
            kv_client_close(c);
            return;
        }
    }
    bool read =
        !c->eof && !c->ignores_input && !c->paused && c->held.argc == 0 && !kv_queue_is_full(c);
    if (read != c->reading) {
        c->reading = read;
        if (read) {
            (void)uv_read_start((uv_stream_t *)&c->tcp, on_alloc, on_read);
        } else {
            (void)uv_read_stop((uv_stream_t *)&c->tcp);
        }
    }
    if (all_answered && c->sending.len == 0) {
        kv_client_close(c);
    } else if (c->more && !kv_queue_is_full(c)) {
        kv_client_schedule(c);
    }
}

/* ---- the end --------------------------------------------------------------------------------- */

void kv_client_dismiss(struct client *c)
{
    c->ignores_input = true;
    c->held.argc = 0;
    kv_client_schedule(c);
    kv_auth_cancel(c);
}

void kv_client_close(struct client *c)
{
    if (c->closing) {
        return;
    }
    c->closing = true;
    kv_queue_drop(c);
    kv_preauth_leave(c);
    kv_auth_cancel(c);
    uv_close((uv_handle_t *)&c->tcp, on_client_closed);
}

static void on_client_closed(uv_handle_t *handle)
{
    struct client *c = handle->data;
    struct kv_server *s = c->server;
    struct client **scheduled = &s->scheduled;
    while (c->scheduled && *scheduled != c) {
        scheduled = &(*scheduled)->next_scheduled;
    }
    if (c->scheduled) {
        *scheduled = c->next_scheduled;
    }
    if (c->prev != NULL) {
        c->prev->next = c->next;
    } else {
        s->clients = c->next;
    }
    if (c->next != NULL) {
        c->next->prev = c->prev;
    }
    s->ctx.clients--;
    resp_free(&c->in);
    kv_multi_end(c);
    resp_out_free(&c->out);
    resp_out_free(&c->sending);
    SSL_free(c->tls);
    c->closed = true;
    free_if_unused(c);
    kv_server_end_if_empty(s);
}

static void free_if_unused(struct client *c)
{
    if (c->closed && c->waiting == 0) {
        resp_out_free(&c->out); /* A reply may have come after the socket closed. */
        free(c);
    }
}
