/* SPDX-License-Identifier: Apache-2.0 */

/* The table of the commands on keys. A new command needs a higher KV_VERSION. */

#include "run.h"

#include <ctype.h>
#include <string.h>

/* Runs the internal step "SAY reply". Inside MULTI it stands for a command that the server has
 * already answered itself, such as PING. */
static void say(struct kv_run *r)
{
    resp_raw(&r->out, r->argv[1].data, r->argv[1].len);
}

const struct kv_command kv_commands[] = {
    {"GET", 2, KV_READS | KV_GIVES_VALUES, 1, kv_get, 0},
    {"SET", -3, KV_WRITES, 1, kv_set, 0},
    {"DEL", -2, KV_WRITES, -1, kv_del, 0},
    {"INCR", 2, KV_WRITES, 1, kv_incr, 1},
    {"EXISTS", -2, KV_READS, -1, kv_exists, 0},
    {"MGET", -2, KV_READS | KV_GIVES_VALUES, -1, kv_mget, 0},
    {"MSET", -3, KV_WRITES, -2, kv_mset, 0},
    {"MSETNX", -3, KV_WRITES, -2, kv_mset, KV_IF_NEW},
    {"SETNX", 3, KV_WRITES, 1, kv_mset, KV_IF_NEW},
    {"SETEX", 4, KV_WRITES, 1, kv_setex, 0},
    {"PSETEX", 4, KV_WRITES, 1, kv_setex, KV_MS},
    {"GETSET", 3, KV_WRITES | KV_GIVES_VALUES, 1, kv_getset, 0},
    {"GETDEL", 2, KV_WRITES | KV_GIVES_VALUES, 1, kv_getdel, 0},
    {"GETEX", -2, KV_WRITES | KV_GIVES_VALUES, 1, kv_getex, 0},
    {"APPEND", 3, KV_WRITES, 1, kv_append, 0},
    {"STRLEN", 2, KV_READS, 1, kv_strlen, 0},
    {"GETRANGE", 4, KV_READS | KV_GIVES_VALUES, 1, kv_getrange, 0},
    {"SETRANGE", 4, KV_WRITES, 1, kv_setrange, 0},
    {"INCRBY", 3, KV_WRITES, 1, kv_incr, 1},
    {"DECR", 2, KV_WRITES, 1, kv_incr, -1},
    {"DECRBY", 3, KV_WRITES, 1, kv_incr, -1},
    {"INCRBYFLOAT", 3, KV_WRITES, 1, kv_incrbyfloat, 0},
    {"EXPIRE", -3, KV_WRITES, 1, kv_expire, 0},
    {"PEXPIRE", -3, KV_WRITES, 1, kv_expire, KV_MS},
    {"EXPIREAT", -3, KV_WRITES, 1, kv_expire, KV_AT},
    {"PEXPIREAT", -3, KV_WRITES, 1, kv_expire, KV_MS | KV_AT},
    {"PERSIST", 2, KV_WRITES, 1, kv_persist, 0},
    {"TTL", 2, KV_READS, 1, kv_ttl, 0},
    {"PTTL", 2, KV_READS, 1, kv_ttl, KV_MS},
    {"EXPIRETIME", 2, KV_READS, 1, kv_ttl, KV_AT},
    {"PEXPIRETIME", 2, KV_READS, 1, kv_ttl, KV_MS | KV_AT},
    {"UNLINK", -2, KV_WRITES, -1, kv_del, 0},
    {"TOUCH", -2, KV_READS, -1, kv_exists, 0},
    {"TYPE", 2, KV_READS, 1, kv_type, 0},
    {"RENAME", 3, KV_WRITES, 2, kv_rename, 0},
    {"RENAMENX", 3, KV_WRITES, 2, kv_rename, KV_IF_NEW},
    {"COPY", -3, KV_WRITES, 2, kv_copy, 0},
    {"DBSIZE", 1, KV_READS, 0, kv_dbsize, 0},
    {"KEYS", 2, KV_READS | KV_ALL_KEYS, 0, kv_keys, 0},
    {"SCAN", -2, KV_READS | KV_ALL_KEYS, 0, kv_scan, 0},
    {"FLUSHALL", -1, KV_WRITES | KV_ALL_KEYS, 0, kv_flush, 0},
    {"FLUSHDB", -1, KV_WRITES | KV_ALL_KEYS, 0, kv_flush, 0},
    {"REAP", -1, KV_INTERNAL, -1, kv_reap, 0},
    {"SAY", 2, KV_INTERNAL, 0, say, 0},
    {.name = NULL},
};

const struct kv_command *kv_command_find(struct kv_slice name)
{
    for (const struct kv_command *c = kv_commands; c->name != NULL; c++) {
        if (kv_is_word(name, c->name)) {
            return c;
        }
    }
    return NULL;
}

unsigned kv_traits(const struct kv_command *c, const struct kv_slice *argv, unsigned argc)
{
    for (unsigned i = 3; c->run == kv_set && i < argc; i++) {
        if (kv_is_word(argv[i], "GET")) {
            return c->traits | KV_GIVES_VALUES;
        }
    }
    return c->traits;
}

unsigned kv_next_key(const struct kv_command *c, unsigned argc, unsigned i)
{
    if (c->last_key >= 0) {
        return i < (unsigned)c->last_key ? i + 1 : 0;
    }
    i += i == 0 ? 1 : (unsigned)-c->last_key;
    return i < argc ? i : 0;
}

static void visit_keys(const struct kv_slice *argv, unsigned argc, kv_key_cb visit, void *user)
{
    const struct kv_command *c = kv_command_find(argv[0]);
    if (c->traits & KV_ALL_KEYS) {
        visit(user, c, NULL);
    }
    for (unsigned i = 0; (i = kv_next_key(c, argc, i)) != 0;) {
        visit(user, c, &argv[i]);
    }
}

void kv_each_key(const void *entry, struct kv_slice *argv, kv_key_cb visit, void *user)
{
    static const char *const names[] = {
        [KV_OP_DEL] = "DEL", [KV_OP_FLUSH] = "FLUSHALL", [KV_OP_SET_WIDE] = "SET"};
    const uint8_t op = *(const uint8_t *)entry;
    const char *step = entry;
    struct kv_transaction head;
    if (op != KV_OP_TRANSACTION) {
        argv[0] = (struct kv_slice){names[op], strlen(names[op])};
        visit_keys(argv, 1 + kv_step_read(&step, argv + 1), visit, user);
        return;
    }
    memcpy(&head, entry, sizeof head);
    step += sizeof head;
    for (unsigned i = 0; i < head.steps; i++) {
        visit_keys(argv, kv_step_read(&step, argv), visit, user);
    }
}

bool kv_arity_fits(const struct kv_command *c, unsigned argc)
{
    return c->arity > 0 ? (int)argc == c->arity : (int)argc >= -c->arity;
}

bool kv_command_takes(const struct kv_command *c, const struct kv_slice *argv, unsigned argc,
                      struct resp_out *out)
{
    if (!kv_arity_fits(c, argc)) {
        kv_reply_arity(c->name, out);
        return false;
    }
    for (unsigned i = 0; (i = kv_next_key(c, argc, i)) != 0;) {
        if (argv[i].len > KV_MAX_KEY) {
            resp_error(out, "ERR key is longer than %d bytes", KV_MAX_KEY);
            return false;
        }
    }
    return true;
}

const char *kv_lower(const char *name)
{
    static char lower[16];
    size_t n = 0;
    for (; n < sizeof lower - 1 && name[n] != '\0'; n++) {
        lower[n] = (char)tolower(name[n]);
    }
    lower[n] = '\0';
    return lower;
}

void kv_reply_arity(const char *name, struct resp_out *out)
{
    resp_error(out, "ERR wrong number of arguments for '%s' command", kv_lower(name));
}
