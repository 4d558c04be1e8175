/* SPDX-License-Identifier: Apache-2.0 */

/* Reads ahead from a client that sends a whole pipeline before it reads any reply.
 *
 * The server runs no more of a connection's commands while its replies pile up. If it also stopped
 * reading, each side would wait for the other for ever. So when the socket has taken no reply for a
 * moment, the input is kept as it came, in a list of chunks, until the client begins to read.
 *
 * Invariant: the backlogs of all connections have at most MAX_BACKLOG bytes, and two chunks more
 * for each. A connection that needs more gets the replies to the commands that have begun, then an
 * error, and is closed. Its further input is read and dropped, so that it comes to see them. */

#include "client.h"

#include "guard/support/testing.h"

#include <stdlib.h>
#include <string.h>

#define MAX_BACKLOG ((size_t)128 << 20)
#define CHUNK_BYTES (4 * KV_TLS_RECORD) /* No read is longer than a quarter of this. */
#define AHEAD_MS    50u /* Reading ahead begins when the socket has taken nothing for this long. */
#define GIVE_UP_MS  2000u /* At the limit, the client has this long to read. */
#define DROP_MS     5000u /* A client that is still sending so long after its error is closed. */

struct chunk
{
    struct chunk *next;
    size_t len;
    char bytes[CHUNK_BYTES];
};

static bool is_full(const struct kv_server *s)
{
    return s->backlog_bytes >= MAX_BACKLOG;
}

bool kv_backlog_wanted(const struct client *c)
{
    const uint64_t patience_ms = is_full(c->server) && !c->ignores_input ? GIVE_UP_MS : AHEAD_MS;
    return !c->eof && !c->paused && !c->unauthenticated &&
           (c->backlog.drops_until_ms != 0 || kv_stalled_ms(c) >= patience_ms);
}

/* A client that never stops sending must not occupy the loop for ever. */
static void drop_input(struct client *c)
{
    const uint64_t now = uv_now(c->server->loop);
    if (c->backlog.drops_until_ms == 0) {
        c->backlog.drops_until_ms = now + DROP_MS;
    } else if (now > c->backlog.drops_until_ms) {
        kv_client_close(c);
    }
}

static void give_up(struct client *c, struct resp_out *refusal)
{
    resp_error(refusal,
               "OOM clients have sent %zu MiB without reading their replies; this command and "
               "those after it were not carried out",
               MAX_BACKLOG >> 20);
    kv_client_warn(c, "is closed: ", "its pipeline is too long, and it does not read its replies");
    drop_input(c);
    kv_backlog_free(c);
}

static bool add_chunk(struct client *c)
{
    struct backlog *b = &c->backlog;
    struct chunk *chunk = malloc(sizeof *chunk);
    if (chunk == NULL) {
        return false;
    }
    chunk->next = NULL;
    chunk->len = 0;
    *(b->first == NULL ? &b->first : &b->last->next) = chunk;
    b->last = chunk;
    c->server->backlog_bytes += CHUNK_BYTES;
    return true;
}

bool kv_backlog_add(struct client *c, const char *bytes, size_t len, struct resp_out *refusal)
{
    struct backlog *b = &c->backlog;
    RGUARD_ASSERT(len <= CHUNK_BYTES);
    if (c->ignores_input) {
        drop_input(c);
        return true;
    }
    const bool fits = b->first != NULL && b->last->len + len <= CHUNK_BYTES;
    if (!fits && ((is_full(c->server) && kv_stalled_ms(c) >= GIVE_UP_MS) || !add_chunk(c))) {
        give_up(c, refusal);
        return false;
    }
    memcpy(b->last->bytes + b->last->len, bytes, len);
    b->last->len += len;
    if (is_full(c->server)) {
        c->reading = false; /* Libuv would go on reading before the client is served. */
        (void)uv_read_stop((uv_stream_t *)&c->tcp);
    }
    return true;
}

static void drop_first(struct client *c)
{
    struct chunk *chunk = c->backlog.first;
    c->backlog.first = chunk->next;
    c->server->backlog_bytes -= CHUNK_BYTES;
    free(chunk);
}

void kv_backlog_feed(struct client *c)
{
    kv_client_take(c, c->backlog.first->bytes, c->backlog.first->len);
    drop_first(c);
}

void kv_backlog_free(struct client *c)
{
    while (c->backlog.first != NULL) {
        drop_first(c);
    }
}
