/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_RUN_H
#define KV_RUN_H

#include "data.h"
#include "write_buffer.h"

/* One entry or read while it runs: what commands are written with. */

#define KV_SYNTAX     "ERR syntax error"
#define KV_NO_INTEGER "ERR value is not an integer or out of range"

/* So many values of an entry meet a guard page. Each holds a page until the window closes. */
#define KV_GUARDED_VALUES 256u

struct kv_run
{
    struct kv_store *store;
    struct kv_workspace *workspace;
    struct kv_wbuf *wbuf; /* Commands go through this if it is set, or else to the store. */
    int64_t now;          /* 0: nothing is due, as in a short command */
    bool logged;          /* it is an entry, and may change the store */
    bool narrow;          /* the limits are those of release 0.1 */
    bool resp3;
    bool atomic;        /* The transaction has KV_ATOMIC. */
    bool limited;       /* A command has met a limit. */
    int rc;             /* the store's first error; from then on nothing is found or changed */
    uint64_t effort;    /* Without KV_ATOMIC, work is the length of a value each time it is met. */
    unsigned stored;    /* values so far */
    size_t reply_start; /* where this command's reply does, in out */
    struct resp_out out;
    const struct kv_command *command;
    const struct kv_slice *argv;
    unsigned argc;
};

/* access.c */
bool kv_is_expired(const struct kv_run *r, const struct kv_pair *p);
/* Returns at->there. A key that is due is not. */
bool kv_find(struct kv_run *r, struct kv_slice key, struct kv_lookup *at);
/* Returns a checked copy, valid until the next call. It is empty if there is no such key. */
struct kv_slice kv_value(struct kv_run *r, const struct kv_lookup *at);
/* Returns that copy with @part written at @offset and any gap zeroed. Pass it to kv_put(). */
struct kv_slice kv_value_with(struct kv_run *r, const struct kv_lookup *at, size_t offset,
                              struct kv_slice part);
struct kv_engine_stats kv_stats(const struct kv_run *r);
void kv_clear(struct kv_run *r);
/* Counts @bytes against the limit of work. */
void kv_spend(struct kv_run *r, uint64_t bytes);
enum kv_result_code kv_try_put(struct kv_run *r, struct kv_lookup *at, struct kv_slice value,
                               int64_t deadline);
void kv_remove(struct kv_run *r, const struct kv_lookup *at);
void kv_reply_value(struct kv_run *r, const struct kv_lookup *at);
/* OK; or 1, from the variant that writes only new keys. */
enum { KV_IF_NEW = 1 };
void kv_reply_done(struct kv_run *r);
/* Where these return false, the error has been said. */
bool kv_refuse(struct kv_run *r, const char *error);
bool kv_put(struct kv_run *r, struct kv_lookup *at, struct kv_slice value, int64_t deadline);
bool kv_has_space(struct kv_run *r, uint64_t more_keys, uint64_t more_bytes);
bool kv_value_fits(struct kv_run *r, uint64_t len);
bool kv_reply_fits(struct kv_run *r);
bool kv_work_fits(struct kv_run *r); /* It is asked before each command. */
bool kv_may_go_on(struct kv_run *r); /* to the next of many keys */
bool kv_take_integer(struct kv_run *r, struct kv_slice word, int64_t *out);

/* expiry.c. How a time is given; 0: in seconds from now. */
enum { KV_MS = 1, KV_AT = 2 };
bool kv_take_deadline(struct kv_run *r, struct kv_slice word, int form, int64_t least,
                      int64_t *out);
/* Of a key that is there. */
void kv_set_deadline(struct kv_run *r, struct kv_lookup *at, int64_t deadline);
void kv_expire(struct kv_run *r);
void kv_persist(struct kv_run *r);
void kv_ttl(struct kv_run *r);

/* strings.c */
void kv_get(struct kv_run *r);
void kv_mget(struct kv_run *r);
void kv_getdel(struct kv_run *r);
void kv_getex(struct kv_run *r);
void kv_set(struct kv_run *r);
void kv_setex(struct kv_run *r);
void kv_getset(struct kv_run *r);
void kv_mset(struct kv_run *r);
void kv_strlen(struct kv_run *r);
void kv_getrange(struct kv_run *r);
void kv_setrange(struct kv_run *r);
void kv_append(struct kv_run *r);

/* counters.c */
void kv_incr(struct kv_run *r);
void kv_incrbyfloat(struct kv_run *r);

/* keys.c */
void kv_del(struct kv_run *r);
void kv_exists(struct kv_run *r);
void kv_type(struct kv_run *r);
void kv_rename(struct kv_run *r);
void kv_copy(struct kv_run *r);
void kv_dbsize(struct kv_run *r);
void kv_flush(struct kv_run *r);
void kv_keys(struct kv_run *r);
void kv_scan(struct kv_run *r);
void kv_reap(struct kv_run *r);

#endif
