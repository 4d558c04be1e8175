/* SPDX-License-Identifier: Apache-2.0 */

/* Runs KEYS in slices, one in each iteration of the loop, so that heartbeats and reads go on.
 *
 * Invariants:
 *  - All slices of a read see the same pairs, so it is linearizable. If an entry is applied between
 *    two slices, the read starts over.
 *  - No write is proposed between two slices, so a read starts over only for the entries that were
 *    under way. The writes that have waited are proposed before the next listing begins. A follower
 *    cannot hold writes back, so it starts over only once, and then runs all slices in a row.
 *  - One KEYS or SCAN runs at a time, in the order of arrival. A SCAN has to wait because it could
 *    take the place of the cursor that LMDB keeps for the KEYS. */

#include "client.h"

#include <errno.h>

void kv_listings_init(struct kv_server *s)
{
    TAILQ_INIT(&s->listings.clients);
    uv_idle_init(s->loop, &s->listings.idle);
    s->listings.idle.data = s;
}

static void on_idle(uv_idle_t *idle)
{
    struct listings *l = &((struct kv_server *)idle->data)->listings;
    l->yields = false;
    if (TAILQ_EMPTY(&l->clients)) {
        uv_idle_stop(idle);
    } else {
        kv_client_schedule(TAILQ_FIRST(&l->clients));
    }
}

/* Notes the present state, and returns whether it may differ from that of the last slice. */
static bool has_changed(struct kv_server *s, const struct kv_backend_info *info)
{
    struct listings *l = &s->listings;
    const bool changed =
        l->term != info->term || l->reloads != info->reloads || l->entries != s->ctx.store->entries;
    l->term = info->term;
    l->reloads = info->reloads;
    l->entries = s->ctx.store->entries;
    return changed;
}

static int run_slice(struct client *c, int (*body)(void *user), void *user)
{
    struct kv_server *s = c->server;
    struct listings *l = &s->listings;
    const struct kv_backend_info info = kv_info(&s->ctx);
    if (l->workspace == NULL && (l->workspace = kv_workspace_new()) == NULL) {
        return -ENOMEM;
    }
    if (l->holds_writes && info.role != RGUARD_ROLE_LEADER && !c->readonly) {
        return RGUARD_ENOTLEADER;
    }
    const bool changed = has_changed(s, &info);
    const bool at_once = changed && l->holds_writes && info.role != RGUARD_ROLE_LEADER;
    if (changed || !l->holds_writes) {
        l->workspace->progress.paused = false;
    }
    int rc;
    do {
        rc = kv_in_read_window(&s->ctx, body, user);
    } while (rc == 0 && l->workspace->progress.paused && at_once);
    return rc == 0 && l->workspace->progress.paused ? -EINPROGRESS : rc;
}

int kv_listing_run(struct client *c, int (*body)(void *user), void *user)
{
    struct listings *l = &c->server->listings;
    if (!c->lists) {
        c->lists = true;
        TAILQ_INSERT_TAIL(&l->clients, c, listing);
        uv_idle_start(&l->idle, on_idle);
    }
    if (l->yields || c != TAILQ_FIRST(&l->clients)) {
        return -EINPROGRESS;
    }
    const int rc = run_slice(c, body, user);
    if (rc == -EINPROGRESS) {
        l->yields = l->holds_writes = true;
    } else {
        kv_listing_leave(c);
    }
    return rc;
}

void kv_listing_leave(struct client *c)
{
    struct listings *l = &c->server->listings;
    if (!c->lists) {
        return;
    }
    if (c == TAILQ_FIRST(&l->clients) && l->holds_writes) {
        l->holds_writes = false;
        l->yields = true;
        for (struct client *other = c->server->clients; other != NULL; other = other->next) {
            kv_client_schedule(other);
        }
    }
    c->lists = false;
    TAILQ_REMOVE(&l->clients, c, listing);
}
