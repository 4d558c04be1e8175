/* SPDX-License-Identifier: Apache-2.0 */

/* WATCH. Only the leader keeps track of it, and nothing is stored with the keys, because within one
 * term every write passes here in log order. A write that was
 *
 *     proposed before WATCH    is applied when WATCH is answered, because WATCH is a read
 *     proposed after it        breaks the watch, even if it turns out to change nothing
 *     in another term          may be anything, so a new term breaks the watch too
 *
 * A FLUSHALL changes only keys that exist, so it breaks a watch only if one of them did.
 *
 * A watch also breaks when the earliest deadline among its keys passes. Nothing can come between
 * the check and EXEC's entry. */

#include "client.h"

#include <stdlib.h>
#include <string.h>

#define MAX_KEYS 1024u /* One connection may watch this many keys. */

/* One watched key of one connection. */
struct watched
{
    /* This links the keys in one bucket of server->watched. */
    LIST_ENTRY(watched) link;
    struct watched *next; /* This is the next key of the same watch. */
    struct watch *watch;  /* All keys that one connection watches. */
    size_t len;
    char key[];
};

struct watch
{
    struct kv_server *server;
    struct watched *keys;
    unsigned n;
    uint64_t term, flushes; /* These are the term and server->flushes when the watch began. */
    int64_t soonest;        /* This is the earliest deadline among the keys. */
    bool found;             /* True if any of the keys existed when it was watched. */
    bool broken;
};

static struct watchers *bucket_of(struct kv_server *s, struct kv_slice key)
{
    return &s->watched[kv_hash(key) % WATCH_BUCKETS];
}

static struct watch *new_watch(struct kv_server *s)
{
    struct watch *w = malloc(sizeof *w);
    if (w == NULL) {
        return NULL;
    }
    *w = (struct watch){
        .server = s, .term = kv_info(&s->ctx).term, .flushes = s->flushes, .soonest = INT64_MAX};
    if (s->watches++ == 0) {
        s->ctx.latest = 0; /* Forget a time from when the clock was ahead. */
    }
    return w;
}

static bool add_key(struct watch *w, struct kv_slice key)
{
    struct watched *k =
        w->n < MAX_KEYS && key.len <= KV_MAX_KEY ? malloc(sizeof *k + key.len) : NULL;
    if (k == NULL) {
        return false;
    }
    *k = (struct watched){.next = w->keys, .watch = w, .len = key.len};
    memcpy(k->key, key.data, key.len);
    struct watchers *bucket = bucket_of(w->server, key);
    LIST_INSERT_HEAD(bucket, k, link);
    w->keys = k;
    w->n++;
    return true;
}

void kv_serve_watch(struct call *call)
{
    struct client *c = call->client;
    struct kv_server *s = c->server;
    if (c->multi.open) {
        resp_error(call->out, "ERR WATCH inside MULTI is not allowed");
        return;
    }
    if (c->watch == NULL && (c->watch = new_watch(s)) == NULL) {
        kv_client_close(c);
        return;
    }
    if (!c->watch->found && c->reads == 0) {
        c->watch->flushes = s->flushes; /* A FLUSHALL since an earlier WATCH has changed no key. */
    }
    for (unsigned i = 1; i < call->argc; i++) {
        if (!add_key(c->watch, call->argv[i])) {
            c->watch->broken = true;
            resp_error(call->out, "ERR no more than %u keys of %u bytes are watched", MAX_KEYS,
                       KV_MAX_KEY);
            return;
        }
    }
    call->argv[0] = KV_WORD("REAP");
    kv_begin(&s->scratch, 0);
    kv_add_step(&s->scratch, call->argv, call->argc);
    kv_queue_read(c, &s->scratch, KV_READS, c->watch);
}

void kv_watch_confirm(struct watch *w, const struct kv_workspace *read)
{
    if (read == NULL || read->reply[0] != '+') {
        w->broken = true;
        return;
    }
    w->found |= read->found;
    kv_lower_to(&w->soonest, read->soonest);
}

static void break_watches(void *user, const struct kv_command *command, const struct kv_slice *key)
{
    struct kv_server *s = user;
    if (!(command->traits & KV_WRITES)) {
        return;
    }
    if (key == NULL) {
        s->flushes++;
        return;
    }
    for (struct watched *k = LIST_FIRST(bucket_of(s, *key)); k != NULL; k = LIST_NEXT(k, link)) {
        k->watch->broken |= k->len == key->len && memcmp(k->key, key->data, k->len) == 0;
    }
}

void kv_watch_proposed(struct kv_server *s, const void *entry)
{
    if (s->watches > 0) {
        kv_each_key(entry, s->ctx.workspace->argv, break_watches, s);
    }
}

bool kv_watch_holds(const struct watch *w)
{
    if (w == NULL) {
        return true;
    }
    const struct kv_server *s = w->server;
    return !w->broken && (w->flushes == s->flushes || !w->found) && w->soonest >= s->ctx.latest &&
           w->term == kv_info(&s->ctx).term;
}

bool kv_watch_defers(struct call *call)
{
    call->deferred = call->client->watch != NULL && call->client->reads > 0;
    return call->deferred;
}

void kv_serve_unwatch(struct call *call)
{
    if (!kv_watch_defers(call)) {
        kv_watch_free(call->client->watch);
        call->client->watch = NULL;
        resp_simple(call->out, "OK");
    }
}

void kv_watch_free(struct watch *w)
{
    if (w == NULL) {
        return;
    }
    for (struct watched *k = w->keys, *next; k != NULL; k = next) {
        next = k->next;
        LIST_REMOVE(k, link);
        free(k);
    }
    w->server->watches--;
    free(w);
}
