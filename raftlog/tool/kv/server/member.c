/* SPDX-License-Identifier: Apache-2.0 */

/* MEMBER, which lists and changes the members. Its errors mean the same as those of a write
 * (context.c).
 *
 * LIST is a read. After its barrier the leader has committed all that it inherited, so a change by
 * an earlier leader that the list does not show will never happen. STATE is this node's own state
 * in one word; only the node itself knows that it is poisoned, say. */

#include "client.h"
#include "raftlog/tool/kv/support/log.h"
#include "raftlog/tool/kv/support/member_list.h"

#include <string.h>

static void list(struct client *c)
{
    const struct kv_context *ctx = &c->server->ctx;
    struct resp_out text = {0};
    int rc = ctx->ops->members(ctx->backend, kv_member_list_line, &text);
    if (rc == RGUARD_EBUSY) {
        resp_raw(&text, KV_MEMBER_LIST_CHANGING, strlen(KV_MEMBER_LIST_CHANGING));
    }
    if (rc == 0 || rc == RGUARD_EBUSY) {
        resp_bulk(&c->out, text.data, text.len);
    } else {
        kv_reply_failed(&c->server->ctx, KV_READS, rc, 0, &c->out);
    }
    c->out.failed |= text.failed;
    resp_out_free(&text);
}

static void on_barrier(void *user, int status)
{
    struct client *c = user;
    if (status == 0) {
        list(c);
    } else {
        kv_reply_failed(&c->server->ctx, KV_READS, status, 0, &c->out);
    }
    kv_client_resume(c);
}

static void list_as_leader(struct client *c)
{
    const struct kv_context *ctx = &c->server->ctx;
    kv_client_pause(c);
    int rc = ctx->ops->read(ctx->backend, on_barrier, c);
    if (rc != 0) {
        on_barrier(c, rc);
    }
}

/* Replies to a finished change, and schedules all clients, because their writes may have been
 * deferred for it. */
static void on_changed(void *user, int status)
{
    struct client *c = user;
    struct kv_server *s = c->server;
    const char *cause =
        s->ctx.backend != NULL ? s->ctx.ops->change_cause(s->ctx.backend) : rguard_strerror(status);
    if (status == 0) {
        resp_simple(&c->out, "OK");
    } else if (status == -ETIMEDOUT) {
        resp_error(&c->out, "ERR that member has not taken the lead in time: %s", cause);
    } else if (status == RGUARD_EREFUSED) {
        resp_error(&c->out, "ERR no majority of the voters that would remain has answered");
    } else {
        resp_error(&c->out, "UNKNOWN outcome: %s; see MEMBER LIST", cause);
    }
    kv_client_resume(c);
    s->changes--;
    for (struct client *held = s->clients; held != NULL; held = held->next) {
        kv_client_schedule(held);
    }
}

static void change(struct client *c, char *const *words, unsigned n)
{
    struct kv_server *s = c->server;
    struct kv_change wanted;
    char why[256] = "";
    const char *wrong = kv_change_parse(words, n, &wanted);
    if (wrong != NULL) {
        resp_error(&c->out, "ERR %s", wrong);
        return;
    }
    int rc = s->ctx.ops->change(s->ctx.backend, &wanted.what, on_changed, c, why, sizeof why);
    if (rc == RGUARD_ENOTLEADER || rc == RGUARD_ESTATE) {
        kv_reply_failed(&s->ctx, KV_WRITES, rc, 0, &c->out);
    } else if (rc != 0) {
        resp_error(&c->out, "%s %s", rc == RGUARD_EBUSY ? "BUSY" : "ERR", why);
    } else {
        kv_log(RGUARD_LOG_INFO, "MEMBER %s from %s", wanted.text,
               c->user.name[0] != '\0' ? c->user.name : "a client");
        s->changes++;
        kv_client_pause(c);
    }
}

void kv_serve_member(struct call *call)
{
    struct client *c = call->client;
    const struct kv_slice *argv = call->argv;
    const unsigned argc = call->argc;
    char text[KV_CHANGE_WORDS][ADDRESS_CAP] = {""}, *words[] = {text[0], text[1], text[2]};
    for (unsigned i = 1; i < argc && i <= KV_CHANGE_WORDS; i++) {
        if (argv[i].len < ADDRESS_CAP && memchr(argv[i].data, '\0', argv[i].len) == NULL) {
            /* A bad word stays empty, and is refused. */
            memcpy(text[i - 1], argv[i].data, argv[i].len);
        }
    }
    if (argc > 1 + KV_CHANGE_WORDS) {
        kv_reply_arity("MEMBER", call->out);
    } else if (c->server->ctx.ops->members == NULL) {
        resp_error(&c->out, "ERR the members of a bare cluster are fixed");
    } else if (argc == 2 && kv_is_word(argv[1], "STATE")) {
        resp_simple(&c->out, kv_info(&c->server->ctx).state);
    } else if (!kv_is_word(argv[1], "LIST")) {
        change(c, words, argc - 1);
    } else if (argc == 2) {
        list_as_leader(c);
    } else if (argc == 3 && kv_is_word(argv[2], "LOCAL")) {
        list(c);
    } else {
        resp_error(&c->out, "ERR expected list, or list local");
    }
}
