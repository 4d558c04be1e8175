/* SPDX-License-Identifier: Apache-2.0 */

/* The socket of one client connection: reading, writing and closing it.
 *
 * Invariant: under TLS, out is plain text and sending is encrypted. */

#include "client.h"

#include <stdlib.h>
#include <string.h>

#define SHORT_REPLY (16u << 10) /* Output below this size is first tried as a direct write. */

#define KEPT_BUFFER (64u << 10) /* A larger buffer is freed when its replies have left. */

static void on_client_closed(uv_handle_t *handle);
static void transmit(struct client *c);

void kv_client_serve(struct client *c)
{
    kv_queue_answer(c);
    kv_dispatch(c);
    kv_queue_answer(c);
    transmit(c);
}

/* ---- in -------------------------------------------------------------------------------------- */

/* Returns whether input goes to the backlog, instead of TLS or the parser. */
static bool is_behind(const struct client *c)
{
    return c->backlog.reads_ahead || c->backlog.first != NULL;
}

static void on_alloc(uv_handle_t *handle, size_t suggested, uv_buf_t *buf)
{
    struct client *c = handle->data;
    static char shared[KV_TLS_RECORD];
    char *where = shared;
    size_t room = sizeof shared;
    (void)suggested;
    if (c->server->tls == NULL && !is_behind(c) && resp_reserve(&c->in, &where, &room) != 0) {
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
    if (is_behind(c)) {
        struct resp_out refusal = {0};
        if (!kv_backlog_add(c, bytes, len, &refusal)) {
            kv_client_dismiss(c);
            kv_queue_reply(c, &refusal);
        }
    } else if (c->server->tls == NULL) {
        resp_received(&c->in, len);
    } else {
        kv_client_take(c, bytes, len);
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
    if (status == KV_TLS_END || status == KV_TLS_FAILED) {
        c->eof = true;
        kv_backlog_free(c);
    }
    return status == KV_TLS_DATA;
}

/* ---- out ------------------------------------------------------------------------------------- */

/* Frees the buffer of a large reply that has left. */
static void trim(struct resp_out *buffer)
{
    if (buffer->len == 0 && buffer->cap > KEPT_BUFFER) {
        resp_out_free(buffer);
    }
}

static void on_written(uv_write_t *write, int status)
{
    struct client *c = write->data;
    c->sending.len = 0;
    trim(&c->sending);
    kv_replies_count(c);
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

static void stop_or_resume_reading(struct client *c)
{
    const bool parses = !c->eof && !c->ignores_input && !c->paused && c->held.argc == 0 &&
                        c->backlog.first == NULL && !kv_queue_is_full(c);
    c->backlog.reads_ahead = !parses && kv_backlog_wanted(c);
    const bool read = parses || c->backlog.reads_ahead;
    if (read && !c->reading) {
        (void)uv_read_start((uv_stream_t *)&c->tcp, on_alloc, on_read);
    } else if (!read && c->reading) {
        (void)uv_read_stop((uv_stream_t *)&c->tcp);
    }
    c->reading = read;
}

/* Ends a connection after its last reply. Input that meets a closed socket resets the connection,
 * which loses replies. So a client that may still be sending has to close first. */
static void hang_up(struct client *c)
{
    uv_os_fd_t fd;
    if (c->backlog.drops_until_ms == 0 || !c->reading ||
        uv_fileno((uv_handle_t *)&c->tcp, &fd) != 0 || shutdown(fd, SHUT_WR) != 0) {
        kv_client_close(c);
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
        kv_throttle_sending(c);
    }
    trim(&c->out);
    kv_replies_count(c);
    stop_or_resume_reading(c);
    if (all_answered && c->sending.len == 0) {
        hang_up(c);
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

void kv_socket_close(struct client *c)
{
    if (c->closing) {
        return;
    }
    c->closing = true;
    kv_queue_drop(c);
    kv_listing_leave(c);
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
    s->reply_bytes -= c->counted;
    resp_free(&c->in);
    kv_backlog_free(c);
    kv_multi_end(c);
    resp_out_free(&c->out);
    resp_out_free(&c->sending);
    SSL_free(c->tls);
    c->closed = true;
    kv_client_free_if_unused(c);
    s->end_if_empty(s);
}
