/* SPDX-License-Identifier: Apache-2.0 */
/* One connection to a node, through the transport that a node itself would use (status/ask.c). The loop runs only
 * while a request waits for its reply. */
#include "guard/support/escape.h"
#include "raftlog/net/transport.h"
#include "raftlog/tool/backup/backup.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* A request fails when nothing has arrived for this many ms. A leader that takes longer has most likely been replaced. */
#define LOG_SILENCE_MS   2000u
#define OTHER_SILENCE_MS 20000u
#define LOOK_MS          100u

struct bk_link
{
    const struct st_options *options;
    char address[RGUARD_MAX_ADDRESS];
    uv_loop_t loop;
    struct transport *transport; /* This is NULL until the first request. */
    struct connection *conn;     /* This is NULL while there is none. */
    unsigned attempt;            /* This number selects the cluster key that is offered. */
    bool is_refused;             /* True if the last connection has failed in its TLS handshake. */

    /* A frame of this type is awaited, or has come with this body. */
    uint16_t awaited;
    bool has_come;
    uint8_t *body;
    size_t len;
    /* So many bytes of it had arrived when they last grew, so many ms ago. */
    size_t arrived;
    unsigned silent_ms;
    char why[512];
};

static struct bk_link *link_of(const struct connection *conn)
{
    return conn->c->cfg.events.user;
}

static int fail(struct bk_link *l, int rv, const char *why)
{
    rguard__connection_end(l->conn);
    rguard__escape(l->why, sizeof l->why, why);
    return rv;
}

static void on_frame(struct connection *conn, const struct rguard_frame *f)
{
    struct bk_link *l = link_of(conn);
    if (!rguard__connection_admits(conn, f->from)) {
        return;
    }
    uint8_t *body = f->type == l->awaited && !l->has_come ? realloc(l->body, f->len + 1) : NULL;
    if (body == NULL) {
        rguard__connection_fail(conn, "its reply cannot be taken");
        return;
    }
    conn->deadline_ms = 0;
    l->body = memcpy(body, f->body, f->len);
    l->len = f->len;
    l->has_come = true;
}

static void on_ended(struct connection *conn)
{
    struct bk_link *l = link_of(conn);
    const char *why = conn->accepted ? "it has hung up" : uv_strerror(conn->dial_error);
    l->conn = NULL;
    l->is_refused = conn->session.why != NULL;
    rguard__escape(l->why, sizeof l->why, conn->failure != NULL ? conn->failure : why);
}

static void on_look(void *link, enum rguard_timer which)
{
    struct bk_link *l = link;
    const size_t arrived = l->conn != NULL ? l->conn->have : 0;
    l->silent_ms = arrived == l->arrived ? l->silent_ms + LOOK_MS : 0;
    l->arrived = arrived;
    l->transport->base.ops->arm(&l->transport->base, which, LOOK_MS);
    uv_stop(&l->loop);
}

/* Sends a frame, and waits for one of the type @awaited. */
static int exchange(struct bk_link *l, uint16_t type, const void *body, size_t len,
                    uint16_t awaited, unsigned silence_ms)
{
    l->awaited = awaited;
    l->has_come = false;
    l->silent_ms = 0;
    if (rguard__connection_send_bytes(l->conn, type, 0, body, len) != 0) {
        return fail(l, -ENOMEM, "no memory");
    }
    uv_update_time(&l->loop);
    l->transport->base.ops->arm(&l->transport->base, RGUARD_TIMER_TICK, LOOK_MS);
    while (!l->has_come && l->conn != NULL && l->silent_ms < silence_ms) {
        (void)uv_run(&l->loop, UV_RUN_ONCE);
    }
    if (l->has_come || l->conn == NULL) {
        return l->has_come ? 0 : -ECONNRESET;
    }
    return fail(l, -ETIMEDOUT, "it does not answer");
}

static int open_transport(struct bk_link *l)
{
    struct rguard_channel *channel;
    const struct rguard_channel_config config = {.max_frame = RGUARD_MAX_FRAME,
                                                 .takes_backups = true,
                                                 .events = {.user = l, .timer = on_look},
                                                 .tls = l->options->tls,
                                                 .errmsg = l->why,
                                                 .errmsg_cap = sizeof l->why};
    const int rv = rguard__channel_uv(&l->loop, &config, &channel);
    if (rv == 0) {
        l->transport = transport_of(channel);
        l->transport->cfg.id = st_own_id(l->transport->tls);
    }
    return rv;
}

static int greet(struct bk_link *l)
{
    static const struct connection_role asking = {.frame = on_frame, .ended = on_ended};
    const struct rguard_status_request request = {.kind = RGUARD_STATUS_BACKUP,
                                                  .group = l->options->group};
    uint8_t bytes[RGUARD_STATUS_REQUEST_BYTES];
    l->conn = rguard__connection_dial(l->transport, &asking, l->address);
    if (l->conn == NULL) {
        return fail(l, -ENOMEM, "no memory");
    }
    l->conn->session.attempt = l->attempt;
    rguard__status_request_encode(&request, bytes);
    return exchange(l, RGUARD_FRAME_QUERY, bytes, sizeof bytes, RGUARD_FRAME_ANSWER,
                    2 * LOG_SILENCE_MS);
}

static int connect_to_node(struct bk_link *l)
{
    struct st_reply reply;
    char why[sizeof l->why];
    int rv = l->transport != NULL ? 0 : open_transport(l);
    if (rv != 0) {
        return rv;
    }
    const struct rguard_tls *tls = l->transport->tls;
    /* While the keys are being changed, the node may know only one of them. */
    while ((rv = greet(l)) != 0 && l->is_refused && l->attempt + 1 < tls->keys.n) {
        l->attempt++;
    }
    if (rv != 0) {
        return rv;
    }
    if (!st_reply_parse(l->body, l->len, &reply)) {
        return fail(l, RGUARD_EPROTO, "its reply cannot be read");
    }
    if (strstr(reply.error, "does not know this request") != NULL) {
        snprintf(why, sizeof why,
                 "it runs release %.32s, which gives no backups over the network. Upgrade it, or "
                 "back up its directory",
                 reply.release);
        return fail(l, -EINVAL, why);
    }
    return reply.error[0] == '\0' ? 0 : fail(l, RGUARD_EREFUSED, reply.error);
}

static int ask_once(struct bk_link *l, const struct rguard_backup_ask *ask)
{
    uint8_t bytes[RGUARD_BACKUP_ASK_BYTES];
    const int rv = l->conn != NULL ? 0 : connect_to_node(l);
    rguard__backup_ask_encode(ask, bytes);
    return rv != 0 ? rv
                   : exchange(l, RGUARD_FRAME_BACKUP_ASK, bytes, sizeof bytes,
                              RGUARD_FRAME_BACKUP_REPLY,
                              ask->wish == RGUARD_BACKUP_LOG ? LOG_SILENCE_MS : OTHER_SILENCE_MS);
}

int bk_link_ask(struct bk_link *l, struct rguard_backup_ask ask, struct rguard_backup_reply *out)
{
    ask.group = l->options->group;
    int rv = ask_once(l, &ask);
    /* A node ends a connection that has been idle, as while a pipe was full. A file is still the same then, which its
     * checksum shows, but a log may be that of another history. */
    if (rv == -ECONNRESET && ask.wish == RGUARD_BACKUP_FILE) {
        rv = ask_once(l, &ask);
    }
    if (rv == 0 && !rguard__backup_reply_decode(l->body, l->len, out)) {
        return fail(l, RGUARD_EPROTO, "its reply cannot be read");
    }
    return rv;
}

const char *bk_link_why(const struct bk_link *l)
{
    return l->why;
}

struct bk_link *bk_link_new(const struct st_options *o, const char *address)
{
    struct bk_link *l = calloc(1, sizeof *l);
    if (l == NULL || uv_loop_init(&l->loop) != 0) {
        free(l);
        return NULL;
    }
    l->options = o;
    strcpy(l->address, address);
    return l;
}

void bk_link_free(struct bk_link *l)
{
    if (l == NULL) {
        return;
    }
    if (l->transport != NULL) {
        l->transport->base.ops->close(&l->transport->base, NULL, NULL);
    }
    while (uv_run(&l->loop, UV_RUN_DEFAULT) != 0) {
        /* A timer may have stopped the loop. */
    }
    (void)uv_loop_close(&l->loop);
    free(l->body);
    free(l);
}
