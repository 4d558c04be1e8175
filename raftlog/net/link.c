/* SPDX-License-Identifier: Apache-2.0 */
/* A link's beginning, deadline and end.
 *
 *     dialled:  RESOLVING -> CONNECTING -> SHAKING -> READY        and from each of them -> ENDED
 *     accepted:                            SHAKING -> READY
 *
 * Its role hears of the end once, and at once. Its memory goes when libuv has closed the socket. */
#include "raftlog/net/channel_uv.h"

#include <stdlib.h>

#define DEADLINES_EVERY_MS 100u
#define KEEP_BUFFER        (256u * 1024u)

static struct link **place_of(struct uvc *c, const struct link *l)
{
    struct link **at = &c->links;
    while (*at != l) {
        at = &(*at)->next;
    }
    return at;
}

struct link *rguard__link_new(struct uvc *c, const struct link_role *role)
{
    struct link *l = malloc(sizeof *l);
    if (l == NULL) {
        return NULL;
    }
    *l = (struct link){.c = c, .role = role, .began_ms = uv_now(c->loop), .session.tls = c->tls};
    l->waiting_end = &l->waiting;
    uv_tcp_init(c->loop, &l->tcp);
    l->tcp.data = l;
    *place_of(c, NULL) = l;
    c->refs++;
    return l;
}

/* ---- the end --------------------------------------------------------------------------------- */

void rguard__parcel_done(struct parcel *p, int status)
{
    struct uvc *c = p->link->c;
    p->link->queued -= p->counts;
    if (p->cap > KEEP_BUFFER) {
        free(p->bytes);
        p->bytes = NULL;
        p->cap = 0;
    }
    p->next = c->free_parcels;
    c->free_parcels = p;
    if (p->sent != NULL) {
        p->sent(p->user, status);
    }
}

static void on_socket_closed(uv_handle_t *h)
{
    struct link *l = h->data;
    struct uvc *c = l->c;
    if (l->state != LINK_ENDED) {
        uv_tcp_init(c->loop, &l->tcp);
        l->redial(l);
        return;
    }
    while (l->waiting != NULL) {
        struct parcel *p = l->waiting;
        l->waiting = p->next;
        rguard__parcel_done(p, UV_ECANCELED);
    }
    *place_of(c, l) = l->next;
    rguard__session_free(&l->session);
    free(l->buf);
    free(l);
    rguard__uvc_unref(c);
}

void rguard__link_close_socket(struct link *l)
{
    l->deadline_ms = 0;
    if (!uv_is_closing((uv_handle_t *)&l->tcp)) {
        uv_close((uv_handle_t *)&l->tcp, on_socket_closed);
    }
}

void rguard__link_end(struct link *l)
{
    if (l == NULL || l->state == LINK_ENDED) {
        return;
    }
    l->state = LINK_ENDED;
    rguard__lookup_abandon(l);
    rguard__link_close_socket(l);
    if (l->role->ended != NULL) {
        l->role->ended(l);
    }
}

/* All strangers count as one, so that they can neither fill the log nor crowd the peers out of it. */
void rguard__link_fail(struct link *l, const char *why)
{
    const char *who = l->session.calls || l->peer != NULL ? l->address : "";
    char peer[32] = "";
    if (l->peer != NULL) {
        snprintf(peer, sizeof peer, "peer %llu at ", (unsigned long long)l->peer->id);
    }
    if (l->state != LINK_ENDED && rguard__uvc_is_news(l->c, who, why)) {
        rguard__uvc_say(l->c, RGUARD_LOG_WARN, "connection %s %s%s dropped: %s",
                        l->session.calls ? "to" : "from", peer, l->address, why);
    }
    rguard__link_end(l);
}

void rguard__link_reject(struct link *l, const char *why)
{
    l->c->bad_frames++;
    rguard__link_fail(l, why);
}

/* ---- deadlines ------------------------------------------------------------------------------- */

static void on_deadlines(uv_timer_t *t);

static void watch_deadlines(struct uvc *c)
{
    if (!c->closing && !uv_is_active((uv_handle_t *)&c->deadlines)) {
        uv_timer_start(&c->deadlines, on_deadlines, DEADLINES_EVERY_MS, 0);
    }
}

static void on_deadlines(uv_timer_t *t)
{
    struct uvc *c = t->data;
    for (struct link *l = c->links; l != NULL; l = l->next) {
        if (l->deadline_ms == 0) {
            continue;
        }
        if (l->deadline_ms > uv_now(c->loop)) {
            watch_deadlines(c);
        } else if (l->state == LINK_CONNECTING) {
            rguard__link_close_socket(l);
        } else {
            rguard__link_fail(l, "timed out");
        }
    }
}

void rguard__link_deadline(struct link *l, unsigned ms)
{
    uv_update_time(l->c->loop);
    l->deadline_ms = uv_now(l->c->loop) + ms;
    watch_deadlines(l->c);
}
