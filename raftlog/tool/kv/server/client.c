/* SPDX-License-Identifier: Apache-2.0 */

/* The life of one client connection, as the files that serve its commands see it.
 *
 * Invariant: a client outlives its socket until its last outstanding callback has come. */

#include "client.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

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

void kv_client_take(struct client *c, const char *bytes, size_t len)
{
    char *where;
    size_t room;
    if (c->server->tls != NULL) {
        c->tls = c->tls != NULL ? c->tls : kv_tls_accept(c->server->tls);
        len = c->tls != NULL && kv_tls_received(c->tls, bytes, len) ? 0 : len;
    }
    while (c->server->tls == NULL && len > 0 && resp_reserve(&c->in, &where, &room) == 0) {
        room = MIN(room, len);
        memcpy(where, bytes, room);
        resp_received(&c->in, room);
        bytes += room;
        len -= room;
    }
    if (len > 0) {
        kv_client_close(c);
    }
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
    kv_client_free_if_unused(c);
}

void kv_client_close(struct client *c)
{
    c->server->close_socket(c);
}

void kv_client_free_if_unused(struct client *c)
{
    if (c->closed && c->waiting == 0) {
        resp_out_free(&c->out); /* A reply may have come after the socket closed. */
        free(c);
    }
}
