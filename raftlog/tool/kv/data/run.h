/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_RUN_H
#define KV_RUN_H

#include "data.h"
#include "write_buffer.h"

/* The interface with which the commands on keys are written: the state of a running entry or read,
 * and its access to the store. */

#define KV_SYNTAX     "ERR syntax error"
#define KV_NO_INTEGER "ERR value is not an integer or out of range"

/* The first so many values that an entry stores are copied next to a guard page. The number is
 * limited because each holds a page until the window closes. */
#define KV_GUARDED_VALUES 256u

/* One entry or read while it runs. */
struct kv_run
{
    struct kv_store *store;
    struct kv_workspace *workspace;
    /* Commands go through this write buffer if it is set, or else straight to the store. */
    struct kv_wbuf *wbuf;
    /* This is the leader's clock from the entry. It is 0 in a short command, where nothing
     * expires. */
    int64_t now;
    bool logged; /* True for a log entry, which may change the store. False for a read. */
    bool narrow; /* True if the narrow limits of KV_OP_SET apply. */
    bool resp3;
    bool atomic;  /* The transaction has KV_ATOMIC. */
    bool revised; /* The transaction has KV_REVISED. */
    /* These say that a KEYS may pause, that it goes on from workspace->progress, and that it has
     * paused. */
    bool sliced, resumes, pauses;
    bool limited; /* A command has met a limit. */
    int rc;       /* This is the store's first error. After it, nothing is found or changed. */
    /* This is the measure of work without KV_ATOMIC: a value's length counts each time that it is
     * found or stored. */
    uint64_t effort;
    unsigned stored;    /* This many values have been stored so far. */
    size_t reply_start; /* The reply of the running command begins at this offset in out. */
    struct resp_out out;
    const struct kv_command *command;
    const struct kv_slice *argv;
    unsigned argc;
};

/* ---- access.c -------------------------------------------------------------------------------- */

/* Returns whether the deadline of @p lies before the clock of this run. */
bool kv_is_expired(const struct kv_run *r, const struct kv_pair *p);

/* Notes that a read has met an expired @key, whose removal it may have to wait for. */
void kv_note_expired(const struct kv_run *r, struct kv_slice key, int64_t deadline);

/* Runs the failpoint kv/read, unless this run is an entry. */
void kv_inject_in_read(const struct kv_run *r);

/* Looks up @key, fills @at and returns at->exists. An expired key counts as missing: an entry
 * removes it, and a read adds it to workspace->expired. */
bool kv_find(struct kv_run *r, struct kv_slice key, struct kv_lookup *at);

/* Returns a checked copy of the value at @at, valid until the next call. It is empty if there is no
 * such key. */
struct kv_slice kv_value(struct kv_run *r, const struct kv_lookup *at);

/* Returns a copy of the value with @part written at @offset and any gap zeroed. Pass it to
 * kv_put(). */
struct kv_slice kv_value_with(struct kv_run *r, const struct kv_lookup *at, size_t offset,
                              struct kv_slice part);

/* Returns the store's totals, including the changes in the write buffer. */
struct kv_engine_stats kv_stats(const struct kv_run *r);

/* Removes all keys. */
void kv_clear(struct kv_run *r);

/* Counts @bytes against KV_MAX_WORK. */
void kv_spend(struct kv_run *r, uint64_t bytes);

/* Stores @value under the key at @at, unless that would exceed a limit, which it then returns. It
 * writes no reply. A @deadline that has passed removes the key. */
enum kv_result_code kv_try_put(struct kv_run *r, struct kv_lookup *at, struct kv_slice value,
                               int64_t deadline);

/* Removes the key at @at, if it exists. */
void kv_remove(struct kv_run *r, const struct kv_lookup *at);

/* Replies with the value at @at, or with nil. */
void kv_reply_value(struct kv_run *r, const struct kv_lookup *at);

/* The variant of a command that writes only keys that do not exist, such as SETNX. */
enum { KV_IF_NEW = 1 };

/* Replies OK, or 1 if the command's variant is KV_IF_NEW. */
void kv_reply_done(struct kv_run *r);

/* Replaces the running command's reply by @error, and returns false. The functions below have
 * written such an error whenever they return false. */
bool kv_refuse(struct kv_run *r, const char *error);

/* Stores @value like kv_try_put(), and also checks its length. */
bool kv_put(struct kv_run *r, struct kv_lookup *at, struct kv_slice value, int64_t deadline);

/* Checks that the store may grow by so many keys and bytes. */
bool kv_has_space(struct kv_run *r, uint64_t more_keys, uint64_t more_bytes);

/* Checks @len against KV_MAX_VALUE. */
bool kv_value_fits(struct kv_run *r, uint64_t len);

/* Checks the reply so far against KV_MAX_REPLY. */
bool kv_reply_fits(struct kv_run *r);

/* Checks the work so far against KV_MAX_WORK. It is called before each command. */
bool kv_work_fits(struct kv_run *r);

/* Checks whether a command with many keys may go on to the next one, given its work so far. */
bool kv_may_go_on(struct kv_run *r);

/* Parses @word as an integer. */
bool kv_take_integer(struct kv_run *r, struct kv_slice word, int64_t *out);

/* These bits say how a time is given: in milliseconds (KV_MS) and since 1970 (KV_AT). Without them
 * it is in seconds from now. */
enum { KV_MS = 1, KV_AT = 2 };

/* Converts @word, a time in @form, to a deadline. A number below @least is an error. */
bool kv_take_deadline(struct kv_run *r, struct kv_slice word, int form, int64_t least,
                      int64_t *out);

/* Sets the deadline of an existing key. 0 clears it, and one that is not in the future removes the
 * key. */
void kv_set_deadline(struct kv_run *r, struct kv_lookup *at, int64_t deadline);

/* The remaining functions each run the Redis commands that commands.c assigns to them. */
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
