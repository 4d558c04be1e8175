/* SPDX-License-Identifier: Apache-2.0 */

/* The table of the commands that the server answers itself. COMMAND is here too, from which a
 * cluster client learns where the keys are in a request. */

#include "client.h"

#include <ctype.h>
#include <string.h>

static void serve_command(struct call *call);

/* As in Redis, SHUTDOWN has no reply: the connection just closes. */
static void serve_shutdown(struct call *call)
{
    call->ctx->shutdown(call->ctx->user);
}

static const struct server_command server_commands[] = {
    {"PING", -1, KV_MAY_READ, NO_EFFECT, kv_serve_ping},
    {"MULTI", 1, KV_MAY_READ, AT_ONCE, kv_serve_multi},
    {"EXEC", 1, KV_MAY_READ, AT_ONCE, kv_serve_exec},
    {"DISCARD", 1, KV_MAY_READ, AT_ONCE, kv_serve_discard},
    {"WATCH", -2, KV_MAY_READ, AT_ONCE, kv_serve_watch},
    {"UNWATCH", 1, KV_MAY_READ, AT_ONCE, kv_serve_unwatch},
    {"REGISTER", 1, KV_MAY_WRITE, AT_ONCE, kv_serve_register},
    {"ECHO", 2, KV_MAY_READ, NO_EFFECT, kv_serve_echo},
    {"INFO", -1, KV_MAY_READ, NO_EFFECT, kv_serve_info},
    {"ROLE", 1, KV_MAY_READ, NO_EFFECT, kv_serve_role},
    {"TIME", 1, KV_MAY_READ, NO_EFFECT, kv_serve_time},
    {"CONFIG", -2, KV_MAY_READ, NO_EFFECT, kv_serve_config},
    {"SELECT", 2, KV_MAY_READ, NO_EFFECT, kv_serve_select},
    {"COMMAND", -1, KV_MAY_READ, NO_EFFECT, serve_command},
    {"CLUSTER", -2, KV_MAY_READ, NO_EFFECT, kv_serve_cluster},
    {"READONLY", 1, KV_MAY_READ, MODE, kv_serve_readonly},
    {"READWRITE", 1, KV_MAY_READ, MODE, kv_serve_readwrite},
    {"CLIENT", -2, KV_MAY_READ, IN_ORDER, kv_serve_client},
    {"HELLO", -1, KV_MAY_NOTHING, ALONE, kv_serve_hello},
    {"AUTH", -2, KV_MAY_NOTHING, ALONE, kv_serve_auth},
    {"MEMBER", -2, KV_MAY_OPERATE, ALONE, kv_serve_member},
    {"QUIT", -1, KV_MAY_NOTHING, LAST, kv_serve_ok},
    {"SHUTDOWN", -1, KV_MAY_OPERATE, LAST, serve_shutdown},
};
#define N_SERVER_COMMANDS (sizeof server_commands / sizeof server_commands[0])

const struct server_command *kv_server_command_find(struct kv_slice name)
{
    for (size_t i = 0; i < N_SERVER_COMMANDS; i++) {
        if (kv_is_word(name, server_commands[i].name)) {
            return &server_commands[i];
        }
    }
    return NULL;
}

const struct kv_command *kv_public_command(struct kv_slice name)
{
    const struct kv_command *c = kv_command_find(name);
    return c != NULL && c->traits != KV_INTERNAL ? c : NULL;
}

/* ---- COMMAND --------------------------------------------------------------------------------- */

/* Returns the number of public commands in both tables. It relies on the internal ones coming
 * last. */
static size_t n_commands(void)
{
    size_t n = 0;
    while (kv_commands[n].traits != KV_INTERNAL) {
        n++;
    }
    return N_SERVER_COMMANDS + n;
}

static struct kv_command command_at(size_t i)
{
    if (i >= N_SERVER_COMMANDS) {
        return kv_commands[i - N_SERVER_COMMANDS];
    }
    const struct server_command *s = &server_commands[i];
    return (struct kv_command){
        .name = s->name, .arity = s->arity, .last_key = s->run == kv_serve_watch ? -1 : 0};
}

static void describe(struct resp_out *out, struct kv_command c)
{
    resp_array(out, 10);
    resp_string(out, kv_lower(c.name));
    resp_integer(out, c.arity);
    resp_array(out, c.traits != 0);
    if (c.traits != 0) {
        resp_simple(out, c.traits & KV_WRITES ? "write" : "readonly");
    }
    resp_integer(out, c.last_key != 0);
    resp_integer(out, c.last_key < 0 ? -1 : c.last_key);
    resp_integer(out, c.last_key < 0 ? -c.last_key : c.last_key != 0);
    for (int i = 0; i < 4; i++) {
        resp_array(out, 0); /* There are no categories, tips, key specifications or subcommands. */
    }
}

static void describe_named(const struct call *call, struct kv_slice name)
{
    for (size_t i = 0, n = n_commands(); i < n; i++) {
        if (kv_is_word(name, command_at(i).name)) {
            describe(call->out, command_at(i));
            return;
        }
    }
    resp_nothing(call->out, call->client->settings.resp3, '$');
}

static void list_keys(const struct kv_slice *argv, unsigned argc, struct resp_out *out)
{
    const struct kv_command *c = kv_public_command(argv[0]);
    size_t n = 0;
    if (c == NULL || c->last_key == 0) {
        resp_error(out, "ERR The command has no key arguments");
        return;
    }
    if (!kv_command_takes(c, argv, argc, out)) {
        return;
    }
    for (unsigned i = 0; (i = kv_next_key(c, argc, i)) != 0;) {
        n++;
    }
    resp_array(out, n);
    for (unsigned i = 0; (i = kv_next_key(c, argc, i)) != 0;) {
        resp_bulk(out, argv[i].data, argv[i].len);
    }
}

static bool is_listed(struct kv_slice pattern, size_t i)
{
    const char *name = kv_lower(command_at(i).name);
    return kv_glob(pattern, (struct kv_slice){name, strlen(name)});
}

/* Replies with the names that match @pattern, in upper or lower case. */
static void list_names(struct kv_slice pattern, struct resp_out *out)
{
    char lower[2 * KV_MAX_KEY];
    size_t listed = 0;
    if (pattern.len > sizeof lower) {
        resp_error(out, "ERR pattern is longer than %zu bytes", sizeof lower);
        return;
    }
    for (size_t i = 0; i < pattern.len; i++) {
        lower[i] = (char)tolower(((const unsigned char *)pattern.data)[i]);
    }
    pattern.data = lower;
    for (size_t i = 0, n = n_commands(); i < n; i++) {
        listed += is_listed(pattern, i);
    }
    resp_array(out, listed);
    for (size_t i = 0, n = n_commands(); i < n; i++) {
        if (is_listed(pattern, i)) {
            resp_string(out, kv_lower(command_at(i).name));
        }
    }
}

static void serve_command_list(const struct call *call)
{
    const bool filtered = call->argc == 5 && kv_is_word(call->argv[2], "FILTERBY");
    if (call->argc == 2) {
        list_names(KV_WORD("*"), call->out);
    } else if (filtered && kv_is_word(call->argv[3], "PATTERN")) {
        list_names(call->argv[4], call->out);
    } else if (filtered && kv_is_word(call->argv[3], "MODULE")) {
        resp_array(call->out, 0);
    } else if (filtered && kv_is_word(call->argv[3], "ACLCAT")) {
        resp_error(call->out, "ERR there are no ACL categories");
    } else {
        resp_error(call->out, "ERR syntax error");
    }
}

static void serve_command(struct call *call)
{
    const size_t n = n_commands();
    struct resp_out *out = call->out;
    if (call->argc == 1 || kv_is_subcommand(call, "INFO", 2)) {
        resp_array(out, n);
        for (size_t i = 0; i < n; i++) {
            describe(out, command_at(i));
        }
    } else if (kv_is_word(call->argv[1], "INFO")) {
        resp_array(out, call->argc - 2);
        for (unsigned i = 2; i < call->argc; i++) {
            describe_named(call, call->argv[i]);
        }
    } else if (kv_is_word(call->argv[1], "LIST")) {
        serve_command_list(call);
    } else if (kv_is_subcommand(call, "COUNT", 2)) {
        resp_integer(out, (int64_t)n);
    } else if (kv_is_word(call->argv[1], "GETKEYS") && call->argc > 2) {
        list_keys(call->argv + 2, call->argc - 2, out);
    } else if (kv_is_word(call->argv[1], "DOCS")) {
        resp_map(out, call->client->settings.resp3, 0);
    } else {
        kv_reply_no_subcommand(call);
    }
}
