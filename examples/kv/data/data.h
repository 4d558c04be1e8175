/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_DATA_H
#define KV_DATA_H

#include "examples/kv/support/resp.h"
#include "store.h"

/* The commands on keys, as the server and the stores see them. */

enum kv_trait {
    KV_READS = 1,
    KV_WRITES = 2,
    KV_GIVES_VALUES = 4, /* its reply may be large */
    KV_ALL_KEYS = 8,
    KV_INTERNAL = 16 /* a step that the server adds */
};

struct kv_run;

struct kv_command
{
    const char *name; /* upper case */
    int arity;        /* words, the name included; negative: at least so many */
    unsigned traits;
    int last_key; /* word 1 is the first; 0: none; negative: from the end, and at that stride */
    void (*run)(struct kv_run *r);
    int variant; /* where commands share a function */
};

extern const struct kv_command kv_commands[]; /* up to one without a name */

const struct kv_command *kv_command_find(struct kv_slice name);
bool kv_arity_fits(const struct kv_command *c, unsigned argc);
/* Checks the number of words and the lengths of keys. If not, @out has got the error. */
bool kv_command_takes(const struct kv_command *c, const struct kv_slice *argv, unsigned argc,
                      struct resp_out *out);
/* Those of @c, and what its options add. */
unsigned kv_traits(const struct kv_command *c, const struct kv_slice *argv, unsigned argc);
/* The next word behind word @i that is a key, or 0. */
unsigned kv_next_key(const struct kv_command *c, unsigned argc, unsigned i);
/* As Redis spells a name. Valid until the next call. */
const char *kv_lower(const char *name);
void kv_reply_arity(const char *name, struct resp_out *out);
/* The reply for the result of a short command. */
void kv_reply_result(const void *result, struct resp_out *out);

/* The keys of a sound entry of either kind; @key NULL: all. @argv has room for KV_MAX_WORDS. */
typedef void (*kv_key_cb)(void *user, const struct kv_command *c, const struct kv_slice *key);
void kv_each_key(const void *entry, struct kv_slice *argv, kv_key_cb visit, void *user);

bool kv_glob(struct kv_slice pattern, struct kv_slice text);

#define KV_MAX_REPLY   (32u << 20) /* beyond this, no further value is added */
#define KV_MAX_ERROR   128u
#define KV_MAX_EXPIRED 1024u

/* Copies of keys whose deadline has passed. */
struct kv_expired_keys
{
    unsigned n;
    struct kv_slice keys[KV_MAX_EXPIRED];
    char bytes[KV_MAX_EXPIRED][KV_MAX_KEY];
};

/* False: it is full now. */
bool kv_expired_add(struct kv_expired_keys *expired, struct kv_slice key);

/* Unless @deadline is later, or none. */
void kv_lower_to(int64_t *soonest, int64_t deadline);

/* The result of a transaction: what ONCE keeps of its reply. */
struct kv_answer
{
    uint32_t len; /* of the whole reply */
    char bytes[RGUARD_MAX_ANSWER - sizeof(uint32_t)];
};

/* NULL if @result is that of a short command. */
const struct kv_answer *kv_result_answer(const void *result);

/* All the memory that a transaction may need, for a window may not allocate. It is address space
 * until it is used, and no part of the state. */
struct kv_workspace
{
    struct kv_answer answer;
    int64_t soonest; /* deadline among the keys that a read has found */
    struct kv_expired_keys expired;
    struct kv_slice argv[KV_MAX_WORDS];
    char value[KV_MAX_VALUE];
    char reply[KV_MAX_REPLY + KV_MAX_TRANSACTION + KV_MAX_WORDS * KV_MAX_ERROR];
    struct kv_wbuf *wbuf; /* The first transaction that needs it maps it. */
};

struct kv_workspace *kv_workspace_new(void);
void kv_workspace_free(struct kv_workspace *workspace);

/* An entry of the log. The whole reply of a transaction is on store->desk until the next one. */
int kv_apply(struct kv_store *store, const void *cmd, size_t len, void **result);

/* A transaction that only reads. Its reply is on @desk, and void if keys are due there: an entry has
 * to remove these first. */
int kv_read(struct kv_store *store, struct kv_workspace *workspace, const void *transaction);

/* Runs an EXEC that lacks KV_ATOMIC without changing the store, in a read window. Sets *@stops if a
 * limit would stop it halfway. The error for the client is then the reply on @desk. */
int kv_dry_run(struct kv_store *store, struct kv_workspace *workspace, const void *transaction,
               bool *stops);

/* Has @key a number that is too long for the short INCR? Inside a window. */
int kv_outgrows_incr(const struct kv_store *store, struct kv_slice key, bool *out);

/* Might a SET behind @pending commands come near the narrow limits? */
bool kv_needs_wide(const struct kv_store *store, uint64_t pending);

#endif
