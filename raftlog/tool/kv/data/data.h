/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_DATA_H
#define KV_DATA_H

#include "raftlog/resp/resp.h"
#include "store.h"

/* The commands on keys: their table, and how an entry or a read is run on any store. */

/* The properties of a command, as bits of kv_command.traits. */
enum kv_trait {
    KV_READS = 1,
    KV_WRITES = 2,
    KV_GIVES_VALUES = 4, /* The reply holds values, so it may be large. */
    KV_ALL_KEYS = 8,     /* The command lists or removes all keys. */
    /* Only the server adds this command to a transaction; clients cannot send it. */
    KV_INTERNAL = 16
};

struct kv_run;

/* One row of the table of commands. A word is one argument of a request, and word 0 is the
 * command's name. */
struct kv_command
{
    const char *name; /* The name is in upper case. */
    int arity;        /* The number of words, the name included. -N means at least N. */
    unsigned traits;  /* These are bits of enum kv_trait. */
    /* Words 1 to last_key are keys, and 0 means none. -N means every Nth word from word 1 to the
     * end. */
    int last_key;
    void (*run)(struct kv_run *r);
    int variant; /* This tells commands apart that share a function, such as INCR and DECR. */
};

/* The table of commands. It ends with a row whose name is NULL. */
extern const struct kv_command kv_commands[];

/* Returns the command called @name, in upper or lower case, or NULL. */
const struct kv_command *kv_command_find(struct kv_slice name);

/* Returns whether @c takes @argc words. */
bool kv_arity_fits(const struct kv_command *c, unsigned argc);

/* Checks the number of words and the lengths of the keys. On failure it writes the error reply to
 * @out and returns false. */
bool kv_command_takes(const struct kv_command *c, const struct kv_slice *argv, unsigned argc,
                      struct resp_out *out);

/* Returns the traits of @c with these arguments: the option GET adds KV_GIVES_VALUES to SET. */
unsigned kv_traits(const struct kv_command *c, const struct kv_slice *argv, unsigned argc);

/* Returns the index of the first key after word @i, or 0 if there is none. Start with 0. */
unsigned kv_next_key(const struct kv_command *c, unsigned argc, unsigned i);

/* Returns a command's name in lower case, as Redis prints it. The next call overwrites the
 * result. */
const char *kv_lower(const char *name);

/* Writes the error reply for a wrong number of arguments to command @name, in lower case. */
void kv_reply_arity(const char *name, struct resp_out *out);

/* Writes the reply for the @result of a short command (see encoding.h). */
void kv_reply_result(const void *result, struct resp_out *out);

/* The callback of kv_each_key(). @key is NULL if command @c touches all keys. */
typedef void (*kv_key_cb)(void *user, const struct kv_command *c, const struct kv_slice *key);

/* Calls @visit for each key of @entry, which the server has encoded, and not read from a log. @argv
 * is scratch space for KV_MAX_WORDS slices. */
void kv_each_key(const void *entry, struct kv_slice *argv, kv_key_cb visit, void *user);

/* Returns whether @text matches @pattern, by the rules of Redis's KEYS. */
bool kv_glob(struct kv_slice pattern, struct kv_slice text);

/* A reply that has grown beyond this many bytes gets no further value. */
#define KV_MAX_REPLY   (32u << 20)
#define KV_MAX_ERROR   128u  /* An error reply needs at most this many bytes. */
#define KV_MAX_EXPIRED 1024u /* One read collects at most this many expired keys. */

/* Copies of the expired keys that a read has found. The leader proposes an entry to remove them. */
struct kv_expired_keys
{
    unsigned n;
    struct kv_slice keys[KV_MAX_EXPIRED];
    char bytes[KV_MAX_EXPIRED][KV_MAX_KEY];
};

/* Adds a copy of @key unless the list is full. Returns whether there is space for another. */
bool kv_expired_add(struct kv_expired_keys *expired, struct kv_slice key);

/* Sets *@soonest to @deadline if that is earlier. A @deadline of 0 means none, and is ignored. */
void kv_lower_to(int64_t *soonest, int64_t deadline);

/* The result of a transaction, which the client session keeps so that a retried ONCE gets the same
 * reply. A reply that does not fit into bytes is not kept. */
struct kv_answer
{
    uint32_t len; /* This is the length of the whole reply, even if it does not fit. */
    char bytes[RGUARD_MAX_ANSWER - sizeof(uint32_t)];
};

/* Returns @result as the answer of a transaction, or NULL if it is the result of a short
 * command. */
const struct kv_answer *kv_result_answer(const void *result);

/* Where a read in slices has paused, which it does only inside KEYS. */
struct kv_progress
{
    bool paused;   /* If this is false, the next slice begins the read, and the rest is unused. */
    unsigned step; /* This many steps of the transaction are finished. */
    size_t reply_start, reply_len; /* The keys so far lie between these offsets of the reply. */
    size_t listed;
    uint64_t cursor, effort, work;
};

/* All the memory that a transaction may need, because code in a window must not call malloc. It is
 * only address space until it is used, and is no part of the replicated state. */
struct kv_workspace
{
    struct kv_answer answer; /* This is the result of the last transaction. */
    int64_t soonest; /* This is the earliest deadline among the keys that a read has found. */
    bool found;      /* True if a read has found any key. */
    /* A read takes a key with a deadline before this time for removed, and does not list it in
     * @expired. The caller of the read sets it. */
    int64_t removed_before;
    int64_t
        ahead; /* A read shows a deadline since 1970 as so many ms earlier. Its caller sets this too. */
    struct kv_progress progress;
    struct kv_expired_keys expired;
    struct kv_slice argv[KV_MAX_WORDS]; /* These are the words of the running command. */
    char value[KV_MAX_VALUE];           /* This holds a checked copy of one value. */
    char reply[KV_MAX_REPLY + KV_MAX_TRANSACTION + KV_MAX_WORDS * KV_MAX_ERROR];
    struct kv_wbuf *wbuf; /* The first transaction that needs the write buffer maps it. */
};

/* Maps a workspace, or returns NULL. kv_workspace_free() unmaps it, and accepts NULL. */
struct kv_workspace *kv_workspace_new(void);
void kv_workspace_free(struct kv_workspace *workspace);

/* Applies one log entry to @store, inside a window. Returns 0 or the store's error. The whole reply
 * of a transaction stays in store->workspace until the next one. */
int kv_apply(struct kv_store *store, const void *cmd, size_t len, void **result);

/* Runs a transaction that only reads, and leaves its reply in @workspace. If it finds expired keys,
 * it lists them in workspace->expired and the reply must not be sent: an entry has to remove them
 * first. */
int kv_read(struct kv_store *store, struct kv_workspace *workspace, const void *transaction);

/* Works like kv_read(), but a KEYS pauses after a few thousand keys. While
 * workspace->progress.paused is set, another call goes on from there. The store must not have
 * changed meanwhile; if it has, clear that field to start over. */
int kv_read_slice(struct kv_store *store, struct kv_workspace *workspace, const void *transaction);

#endif
