/* SPDX-License-Identifier: Apache-2.0 */

/* What all commands that the server answers itself share: running one, and the common errors. */

#include "client.h"

#include <errno.h>

bool kv_is_subcommand(const struct call *call, const char *subcommand, unsigned argc)
{
    return call->argc == argc && kv_is_word(call->argv[1], subcommand);
}

void kv_run_server_command(struct call *call)
{
    struct resp_out *out = call->out;
    const size_t at = out->len;
    call->server_command->run(call);
    const size_t len = out->len - at;
    if (call->server_command->timing != NO_EFFECT) {
        return; /* Only a command without an effect can have a large reply. */
    }
    out->len = at;
    if (kv_replies_fit(call->client, len)) {
        out->len += len;
    } else {
        kv_reply_failure(call->ctx, (struct kv_failure){.status = -ENOBUFS}, out);
    }
}

void kv_reply_no_subcommand(const struct call *call)
{
    resp_error(call->out, "ERR unknown subcommand or wrong number of arguments for '%.*s'",
               KV_QUOTED(call->argv[1]));
}
