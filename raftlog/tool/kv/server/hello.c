/* SPDX-License-Identifier: Apache-2.0 */

/* HELLO, CLIENT, PING, SELECT and the other commands that a client library sends on a new
 * connection. */

#include "client.h"

#include <inttypes.h>
#include <string.h>

/* Sets the connection's name. Returns false after writing an error reply. */
static bool take_name(const struct call *call, struct kv_slice name, struct client_settings *to)
{
    const unsigned char *s = name.data;
    if (name.len >= sizeof to->name) {
        resp_error(call->out, "ERR a client's name may have 255 bytes");
        return false;
    }
    for (size_t i = 0; i < name.len; i++) {
        if (s[i] <= ' ' || s[i] > '~') {
            resp_error(call->out,
                       "ERR Client names cannot contain spaces, newlines or special characters.");
            return false;
        }
    }
    *(char *)mempcpy(to->name, s, name.len) = '\0';
    return true;
}

static bool take_protocol(const struct call *call, struct client_settings *to)
{
    int64_t version = to->resp3 ? 3 : 2;
    if (call->argc > 1 && !kv_integer(call->argv[1], &version)) {
        resp_error(call->out, "ERR Protocol version is not an integer or out of range");
        return false;
    }
    if (version != 2 && version != 3) {
        resp_error(call->out, "NOPROTO unsupported protocol version");
        return false;
    }
    to->resp3 = version == 3;
    return true;
}

void kv_serve_hello(struct call *call)
{
    struct client *c = call->client;
    const struct kv_slice *argv = call->argv, *login = NULL;
    c->requested = c->settings;
    if (!take_protocol(call, &c->requested)) {
        return;
    }
    for (unsigned i = 2; i < call->argc; i += 2) {
        if (kv_is_word(argv[i], "AUTH") && i + 2 < call->argc) {
            login = &argv[++i];
        } else if (!kv_is_word(argv[i], "SETNAME") || i + 1 == call->argc) {
            resp_error(call->out, "ERR Syntax error in HELLO option '%.*s'", KV_QUOTED(argv[i]));
            return;
        } else if (!take_name(call, argv[i + 1], &c->requested)) {
            return;
        }
    }
    if (login != NULL) {
        c->in_hello = true;
        kv_auth_begin(c, login[0], login[1]);
    } else if (c->user.right == KV_MAY_NOTHING) {
        resp_error(call->out, "NOAUTH Authentication required: HELLO 3 AUTH user password");
    } else {
        kv_finish_hello(c);
    }
}

void kv_finish_hello(struct client *c)
{
    const bool leads = kv_info(&c->server->ctx).role == RGUARD_ROLE_LEADER;
    struct resp_out *out = &c->out;
    c->settings = c->requested;
    resp_map(out, c->settings.resp3, 7);
    resp_field(out, "server", "rguard-kv");
    resp_field(out, "version", KV_REDIS_VERSION);
    resp_number_field(out, "proto", c->settings.resp3 ? 3 : 2);
    resp_number_field(out, "id", (int64_t)c->id);
    resp_field(out, "mode", "cluster");
    resp_field(out, "role", leads ? "master" : "replica");
    resp_string(out, "modules");
    resp_array(out, 0);
}

void kv_serve_client(struct call *call)
{
    struct client *c = call->client;
    struct client_settings *m = &c->settings;
    if (kv_is_subcommand(call, "SETINFO", 4)) {
        kv_serve_ok(call);
    } else if (kv_is_subcommand(call, "SETNAME", 3)) {
        if (take_name(call, call->argv[2], m)) {
            kv_serve_ok(call);
        }
    } else if (kv_is_subcommand(call, "GETNAME", 2) && m->name[0] == '\0') {
        resp_nothing(call->out, m->resp3, '$');
    } else if (kv_is_subcommand(call, "GETNAME", 2)) {
        resp_string(call->out, m->name);
    } else if (kv_is_subcommand(call, "ID", 2)) {
        resp_integer(call->out, (int64_t)c->id);
    } else if (kv_is_subcommand(call, "INFO", 2)) {
        struct resp_out text = {0};
        resp_print(&text, "id=%" PRIu64 " name=%s db=0 user=%s resp=%d\n", c->id, m->name,
                   c->user.name[0] != '\0' ? c->user.name : "default", m->resp3 ? 3 : 2);
        resp_text(call->out, m->resp3, &text);
    } else {
        kv_reply_no_subcommand(call);
    }
}

void kv_serve_ping(struct call *call)
{
    if (call->argc == 1) {
        resp_simple(call->out, "PONG");
    } else if (call->argc == 2) {
        kv_serve_echo(call);
    } else {
        kv_reply_arity("PING", call->out);
    }
}

void kv_serve_echo(struct call *call)
{
    resp_bulk(call->out, call->argv[1].data, call->argv[1].len);
}

void kv_serve_select(struct call *call)
{
    if (kv_is_word(call->argv[1], "0")) {
        kv_serve_ok(call);
    } else {
        resp_error(call->out, "ERR DB index is out of range: there is only 0");
    }
}

void kv_serve_readonly(struct call *call)
{
    call->client->readonly = true;
    kv_serve_ok(call);
}

void kv_serve_readwrite(struct call *call)
{
    call->client->readonly = false;
    kv_serve_ok(call);
}

void kv_serve_ok(struct call *call)
{
    resp_simple(call->out, "OK");
}
