/* SPDX-License-Identifier: Apache-2.0 */
/* What every room of raftlog stands on: the node, little-endian bytes, envelopes, recent
 * digests. */
#ifndef RGUARD_RAFTLOG_UTIL_H
#define RGUARD_RAFTLOG_UTIL_H

#include "raftlog/util/vote_floor.h"

#include <raftguard/channel.h>
#include <raftguard/disk.h>
#include <raftguard/raftlog.h>
#include <raftguard/wal.h>

#include <stdatomic.h>

#define RGUARD_MAX_ADDRESS 264u /* the longest host name, a port, a NUL */

/* Where the options say 0. */
#define RGUARD_ELECTION_MS  1000u
#define RGUARD_HEARTBEAT_MS 100u
#define RGUARD_ENTRY_BYTES  ((size_t)8 << 20)

/* New addresses that the log does not have yet, as a configuration (protocol/moves.c). */
#define RGUARD_MOVES_FILE  "addresses"
#define RGUARD_MOVES_BYTES (4 + RGUARD_MAX_MEMBERS * (16 + RGUARD_MAX_ADDRESS))

#define RGUARD_FREE_LIST(head) \
    while ((head) != NULL) {   \
        void *first = (head);  \
        (head) = (head)->next; \
        free(first);           \
    }

/* ---- node.c ---------------------------------------------------------------------------------- */

/* What a replica stands on. rguard_replica_open() takes the operating system; a simulator puts a
 * disk in memory, a virtual network and its own idea of death in its place. */
struct rguard_seams
{
    void *user;
    int (*open_log)(void *user, const char *dir, const struct rguard_wal_options *options,
                    rguard_wal **out, struct rguard_wal_report *report);
    int (*open_disk)(void *user, const char *dir, struct rguard_disk **out); /* for snapshots */
    /* rguard__wal_open_ruin(). NULL: the log is not this replica's own, and it does not heal. */
    int (*open_ruin)(void *user, const char *dir, const struct rguard_wal_options *options,
                     rguard_wal **out);
    int (*open_channel)(void *user, const struct rguard_channel_config *config,
                        struct rguard_channel **out);
    int (*nonce)(void *user, uint64_t *out); /* random, of this boot */
    void (*die)(void *user);                 /* does not return */
    void (*release)(void *user);             /* the replica is gone; may be NULL */
    size_t digest_ring;                      /* 0: RGUARD_DIGEST_RING */
    size_t frame_chunk; /* an AppendEntries is split into frames of this size */
    size_t log_room;    /* of an empty state (compaction.c); 0: as it is there */
    size_t slice_bytes; /* of a snapshot (frozen.c); likewise */
    size_t chunk_bytes; /* of one on its way to a follower (net/transfer.c); likewise */

    struct rguard_watcher *watcher; /* of the loop; NULL: none */
};

#define RGUARD_ONE_MORE(name, value, text) +1
enum { RGUARD_KINDS = 0 RGUARD_VIOLATION_KINDS(RGUARD_ONE_MORE) };

/* Who this node is, what it runs on, and how it is. Every part reads it; the conductor changes
 * it. */
struct rguard_node
{
    struct rguard_replica_options opt;
    struct rguard_seams seams;
    struct rguard_channel *channel;
    const struct rguard_channel_ops *net;
    rguard_wal *wal;
    struct rguard_seat *seat;        /* with the watcher; NULL: none of its own */
    struct rguard_disk *disk;        /* for snapshots and other small files */
    struct rguard_wal_member member; /* as on disk; protocol/identity.c keeps it */
    struct rguard_vote_floor floor;
    uint64_t nonce; /* of this boot */

    uint32_t ladder;
    bool muted; /* CONTAINED and beyond: sends, acknowledges and receives nothing */
    bool started, closing;
    bool ended; /* libraft has been closed, or is about to be */
    bool dead;  /* the storage has failed: this turn is the last */

    uint64_t violations[RGUARD_KINDS];
    uint64_t mended; /* places of the log */
    /* What keeps libraft from being started (replica/healing.c). */
    enum {
        RGUARD_DAMAGE_NONE,
        RGUARD_DAMAGE_LOG,
        RGUARD_DAMAGE_SNAPSHOT,
        RGUARD_DAMAGE_STATE
    } damage;

    /* The one way up from a part. It does not come back. */
    void (*last_words)(struct rguard_node *node, const char *why);
};

void rguard__say(const struct rguard_node *node, int level, const char *fmt, ...)
    __attribute__((format(printf, 3, 4)));
/* In the log, as an event, and in the count of its kind. */
void rguard__say_violation(struct rguard_node *node, const struct rguard_violation *v);
/* Puts the text into @errmsg, which may be NULL, and returns @rv. */
int rguard__fail(char *errmsg, size_t cap, int rv, const char *fmt, ...)
    __attribute__((format(printf, 4, 5)));
/* A struct of the caller, who may have been compiled for an older or a newer release: fields that
 * it does not have are 0, fields that this release does not have must be. */
int rguard__take_struct(void *out, size_t size, const void *in, size_t least);
/* Says why, sends the notice if this node leads, and ends the process. */
__attribute__((noreturn)) void rguard__node_die(struct rguard_node *node, const char *why);
uint64_t rguard__now(const struct rguard_node *node);
void rguard__arm(const struct rguard_node *node, enum rguard_timer which, uint64_t ms);
void rguard__disarm(const struct rguard_node *node, enum rguard_timer which);
/* A frame that may be lost: nobody hears whether it has left. */
void rguard__tell(const struct rguard_node *node, uint64_t peer, uint16_t type, void *body,
                  size_t len);
/* It mends its directory if that is damaged; it is doing so, instead of running libraft. */
bool rguard__heals(const struct rguard_node *node);
bool rguard__is_healing(const struct rguard_node *node);
/* Muted for another reason than that. */
bool rguard__is_silent(const struct rguard_node *node);
/* Tells whether this node has given up entries and has not got them back (vote_floor.h). */
bool rguard__is_learner(const struct rguard_node *node);
/* The first entry that the log on disk has, or would have next. */
uint64_t rguard__log_begins(const struct rguard_node *node);

/* ---- text.c ---------------------------------------------------------------------------------- */

#define RGUARD_EVENT_BYTES 8192u

struct rguard_text
{
    char *buf;
    size_t cap;
    size_t len; /* that is needed, as snprintf() counts */
};

void rguard__text_add(struct rguard_text *t, const char *fmt, ...)
    __attribute__((format(printf, 2, 3)));
/* As a JSON string, whatever bytes @s has. */
void rguard__text_quote(struct rguard_text *t, const char *s);
/* For options.event. @fmt gives the object's own members; at RGUARD_EVENT_BYTES they are left out. */
void rguard__event(const struct rguard_node *node, const char *name, const char *fmt, ...)
    __attribute__((format(printf, 3, 4)));

/* ---- bytes.c: every access to bytes of a file or a peer goes through these ------------------- */

uint8_t *rguard__put32(uint8_t *p, uint32_t v);
uint8_t *rguard__put64(uint8_t *p, uint64_t v);
uint32_t rguard__get32(const uint8_t *p);
uint64_t rguard__get64(const uint8_t *p);

/* ---- stream.c -------------------------------------------------------------------------------- */

#define RGUARD_MAX_SECTION (32u << 20)

/* What the data of a snapshot is made of. All zero: of the engine's bytes alone. */
struct rguard_form
{
    uint32_t section; /* bytes in front of them: the library's own state, and its CRC32C */
    uint32_t files;   /* 1: they are a bundle */
};

bool rguard__form_is_plain(struct rguard_form form);
/* In 8 bytes. False: no data of @bytes has that form. */
uint8_t *rguard__form_put(uint8_t *p, struct rguard_form form);
bool rguard__form_get(const uint8_t *p, uint64_t bytes, struct rguard_form *form);

struct rguard_stream
{
    /* One of the two. */
    int (*write)(void *user, const void *data, size_t len);
    int (*read)(void *user, void *buf, size_t len);
    void *user;
    const atomic_bool *canceled; /* by another thread; may be NULL */
    int status;
};

/* ---- bundle.c: a directory of files as a stream ---------------------------------------------- */

/* Has @fill put files into a directory under @parent, and writes them to @out. */
int rguard__bundle_pack(const char *parent, int (*fill)(void *user, const char *dir), void *user,
                        rguard_stream *out);
/* Makes such a directory of the @bytes in @in, for the time of @use. */
int rguard__bundle_unpack(const char *parent, rguard_stream *in, uint64_t bytes,
                          int (*use)(void *user, const char *dir), void *user);
/* Where that directory is, in PATH_MAX bytes; folder() also makes it, empty. */
#define RGUARD_BUNDLE_FOLDER "tmp-files"
int rguard__bundle_path(const char *parent, char *path);
int rguard__bundle_folder(const char *parent, char *path);
/* What a process that was killed has left of it. */
void rguard__bundle_remove(const char *parent);

/* ---- envelope.c ------------------------------------------------------------------------------ */

#define RGUARD_ENVELOPE_BYTES 16u
void rguard__envelope_write(uint8_t *head, const void *cmd, size_t len);
/* 0, or RGUARD_ECHECKSUM when @buf is not one intact envelope. */
int rguard__envelope_check(const void *buf, size_t len);
bool rguard__entries_intact(const struct raft_entry *entries, unsigned n);

/* Whose write a command is (apply/clients.c). */
struct rguard_ticket
{
    uint64_t client, number;
    uint32_t answer_bytes;
    bool registers;   /* a client: there is no command, and the number is random */
    uint16_t version; /* of the engine, that the command needs */
};

#define RGUARD_TICKET_BYTES 24u
/* An envelope and @t behind it. */
void rguard__ticket_write(uint8_t *head, const struct rguard_ticket *t, const void *cmd,
                          size_t len);
bool rguard__has_ticket(const struct raft_buffer *entry);
/* False: it has none. */
bool rguard__ticket_read(const struct raft_buffer *entry, struct rguard_ticket *t);

/* ---- reminders.c ----------------------------------------------------------------------------- */

/* *@index 0: there is none. */
int rguard__reminder_find(const struct rguard_node *node, const char *word, uint64_t *index);
int rguard__reminder_make(const struct rguard_node *node, const char *word, uint64_t index);
void rguard__reminder_drop(const struct rguard_node *node, const char *word);

/* ---- digests.c ------------------------------------------------------------------------------- */

#define RGUARD_DIGEST_RING       8192u
#define RGUARD_DIGEST_ROOM(ring) ((ring) + (ring) / 8) /* with the milestones */

struct rguard_digest_at
{
    uint64_t index, digest;
};

struct rguard_digests
{
    uint64_t every;                /* entries from one milestone to the next */
    uint64_t present;              /* of the state as it is */
    uint64_t index;                /* of the newest one remembered; 0: none since a snapshot */
    size_t n;                      /* in the ring: a power of two */
    struct rguard_digest_at *ring; /* RGUARD_DIGEST_ROOM(n) of them */
};

void rguard__digests_add(struct rguard_digests *d, uint64_t index, uint64_t digest);
void rguard__digests_forget(struct rguard_digests *d);
/* NULL: not known, or not any more. */
const struct rguard_digest_at *rguard__digest_at(const struct rguard_digests *d, uint64_t index);
const struct rguard_digest_at *rguard__digest_newest(const struct rguard_digests *d, uint64_t upto);
uint64_t rguard__last_milestone(const struct rguard_digests *d, uint64_t upto);

#endif
