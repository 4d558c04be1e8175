/* SPDX-License-Identifier: Apache-2.0 */
/* The engine's state: entries go into it inside a window, copies come out of it, and it can be
 * loaded again.
 *
 * This room finds damage and says so: RGUARD_EVIOLATION, with the record in @v. What follows from
 * it is decided in replica/recovery.c. */
#ifndef RGUARD_RAFTLOG_APPLY_H
#define RGUARD_RAFTLOG_APPLY_H

#include "raftlog/libraft/access.h"

#include <pthread.h>

struct rguard_apply;

/* An entry with its enveloped command. */
struct rguard_command
{
    uint64_t term, index;
    struct raft_buffer buf;
};

struct rguard_poison
{
    uint64_t index; /* of the entry that failed last */
    unsigned count; /* 0: it is only the last suspect of declared.c */
};

struct rguard_declared
{
    uint64_t last_suspect; /* entry; 0: none is blamed */
    bool few;              /* before it are suspects, too */
    bool retries, retried; /* the next window follows a rollback; the last one did */
    bool engine_ran;       /* in the last window */
    bool forgets;          /* a retry has shown it: no rewind and no image is trusted any more */
    bool convicted;        /* a suspect has: the replica stops, and its state is of no entry */
};

struct rguard_clients
{
    struct raft_buffer table, image; /* the second goes with the arenas' images */
    size_t room;                     /* of the table */
    bool imaged;                     /* they are the same */
    /* For the proposer of the last entry. */
    int status;
    uint64_t index, registered;
};

struct rguard_images
{
    rguard_image **each;    /* one an arena; NULL: none are wanted */
    uint64_t index, digest; /* of the state in them; index 0: they are void */
    uint64_t next;          /* entry at which new ones are due */
    uint64_t pause_ms;      /* no step before */
};

struct rguard_frozen
{
    struct raft_buffer slice; /* the last one read */
    size_t left;              /* bytes */
    uint64_t bytes_then;      /* applied, when that slice was read */
    size_t arena, unchecked;  /* that is being checked, from its end; bytes of it */
    bool held;                /* by the engine */
};

struct rguard_durable
{
    uint64_t origin, generation; /* of the directory */
    struct rguard_mark found;    /* at the start */
    uint64_t kept;               /* entry of that state; 0: it has been replaced */
    uint64_t marked;             /* entry of the last mark */
};

struct rguard_view
{
    void *handle; /* the engine's */
    bool open;
    atomic_bool canceled;
    pthread_mutex_t in_use; /* by the worker */
};

/* The library's own replicated state, which goes into every snapshot. Both run on the loop; NULL:
 * there is none. */
struct rguard_section
{
    /* From malloc(), at most RGUARD_MAX_SECTION. While a member is of a release that knows no
     * sections, it must be empty. */
    int (*take)(struct rguard_apply *ap, struct raft_buffer *out);
    /* At every load. @len 0: the snapshot has none. */
    int (*give)(struct rguard_apply *ap, const void *bytes, size_t len);
};

struct rguard_loading
{
    struct rguard_load what; /* reason 0: nothing is being loaded */
    bool keeps;              /* the engine keeps its state: only the section is loaded */
    atomic_bool canceled;
    int status;
    struct raft_buffer section;
    struct raft_buffer whole; /* for restore() */
    bool replaces_damage;     /* The old state has been found damaged, and nobody may look at it. */
};

/* The comparison of a new snapshot's content with the digest of the state that it was taken from. */
struct rguard_check
{
    uint64_t index, expected;
    bool failed;          /* the content is not that state; written by the worker */
    atomic_bool canceled; /* the replica is closing */
};

struct rguard_apply
{
    struct rguard_node *node;
    const struct raft *raft;
    struct rguard_engine engine;
    rguard_window *window;  /* NULL when the engine has neither arenas nor rollback() */
    rguard_arena *stand_in; /* for a window without any */

    struct rguard_command command; /* that the engine was given last */
    void *result;
    volatile bool applying;
    bool replay_may_repeat; /* The last violation in a replay was one that a reload repairs. */
    uint64_t applied_bytes, bad_envelopes;

    struct rguard_durable durable;
    struct rguard_clients clients;
    struct rguard_poison poison;
    struct rguard_declared declared;
    struct rguard_images images;
    struct rguard_frozen frozen;
    struct rguard_view view;
    struct rguard_section section;
    struct rguard_loading loading;
    struct rguard_check check;
    struct rguard_digests digests;
};

/* ---- entry.c --------------------------------------------------------------------------------- */

/* 0 and ap->result; RGUARD_EVIOLATION, and the window has undone what it could; or the engine's own
 * error. */
int rguard__apply(struct rguard_apply *ap, const struct rguard_command *c,
                  struct rguard_violation *v);
/* The same for an entry that was applied before, on the way back to last_applied. */
int rguard__apply_again(struct rguard_apply *ap, const struct rguard_command *c);
/* For an entry that a durable state has already. */
void rguard__pass_by(struct rguard_apply *ap, struct rguard_command c);
/* 0: the envelope of @c is intact, or that of its *@copy from the log on disk, which the caller
 * frees. */
int rguard__verify_command(const struct rguard_apply *ap, struct rguard_command *c, void **copy);

/* ---- state.c --------------------------------------------------------------------------------- */

int rguard__apply_open(struct rguard_apply *ap, char *errmsg, size_t cap);
void rguard__apply_close(struct rguard_apply *ap);
bool rguard__can_load(const struct rguard_apply *ap);
/* Another thread may be replacing the state: nothing may look at it. */
bool rguard__state_is_away(const struct rguard_apply *ap);
/* 0 for an engine that has none. */
uint64_t rguard__engine_digest(const struct rguard_apply *ap);
/* The state is that after entry @index. */
void rguard__digest_remember(struct rguard_apply *ap, uint64_t index);
void rguard__digest_settle(struct rguard_apply *ap);
bool rguard__arenas_intact(const struct rguard_apply *ap, struct rguard_violation *v);
/* Says that the engine made no snapshot. True, and @v: because it has found damage. */
bool rguard__no_snapshot(const struct rguard_apply *ap, int why, struct rguard_violation *v);

/* ---- loading.c ------------------------------------------------------------------------------- */

/* An error: the engine refuses, and nothing has changed. Else end() follows. */
int rguard__loading_begin(struct rguard_apply *ap, int reason, uint64_t index, uint64_t bytes);
/* On any thread. */
int rguard__loading_read(struct rguard_apply *ap, rguard_stream *in, bool files);
/* Returns the outcome, loading.status included. */
int rguard__loading_end(struct rguard_apply *ap);

/* ---- check.c --------------------------------------------------------------------------------- */

/* Notes the digest that a snapshot of the present state, that after entry @index, must have. */
void rguard__check_begin(struct rguard_apply *ap, uint64_t index);
/* Runs engine.digest_snapshot() on the worker. After an error the snapshot must not be kept;
 * check.failed says whether its content was the reason. */
int rguard__check_content(struct rguard_apply *ap, struct rguard_load what);
/* True if this error of an engine blames the snapshot, and not a shortage or a missing feature. */
bool rguard__blames_snapshot(int error);

/* ---- view.c ---------------------------------------------------------------------------------- */

/* On the worker. */
int rguard__view_write(struct rguard_apply *ap, rguard_stream *out);

/* ---- reload.c -------------------------------------------------------------------------------- */

bool rguard__reload_helps(const struct rguard_violation *v);
/* The state of entry @to. After an error the arenas may hold anything. *@base: the entry of the
 * image. */
int rguard__reload_from_image(struct rguard_apply *ap, uint64_t to, uint64_t *base);
/* The same from the state of entry @base. */
int rguard__replay(struct rguard_apply *ap, uint64_t base, uint64_t to);

/* ---- durable.c ------------------------------------------------------------------------------- */

/* Asks the engine for its mark, and refuses a stranger's. */
int rguard__durable_open(struct rguard_apply *ap, char *errmsg, size_t cap);
/* It will stay instead of any snapshot up to this entry. */
uint64_t rguard__durable_covers(const struct rguard_apply *ap);
/* True: the state stays, instead of the snapshot of entry @index (0: there is none). */
bool rguard__durable_keep(struct rguard_apply *ap, uint64_t index, uint64_t term);
/* It has entries that libraft has yet to replay. */
bool rguard__durable_ahead(const struct rguard_apply *ap);
/* The state is that after this entry. Does not return if the engine fails. */
void rguard__commit(struct rguard_apply *ap, uint64_t index, uint64_t term);
void rguard__durable_settle(struct rguard_apply *ap);
/* Before the state is replaced, or when it is distrusted: no later start keeps it. */
int rguard__durable_void(struct rguard_apply *ap);

/* ---- images.c -------------------------------------------------------------------------------- */

int rguard__images_open(struct rguard_apply *ap);
void rguard__images_close(struct rguard_apply *ap);
/* A step, if it is time. */
int rguard__images_take(struct rguard_apply *ap, struct rguard_violation *v);
/* The state has come from somewhere else. */
void rguard__images_void(struct rguard_apply *ap);

/* ---- frozen.c -------------------------------------------------------------------------------- */

/* The state in memory from malloc(), or only its length if that is known: the bytes then come from
 * next() or view.c. The engine's error. */
int rguard__serialise(struct rguard_apply *ap, struct raft_buffer *out);
bool rguard__in_one_piece(const struct rguard_apply *ap);
/* Into frozen.slice. RGUARD_ECANCELED, RGUARD_EVIOLATION: the snapshot is given up. */
int rguard__frozen_next(struct rguard_apply *ap, bool *last, struct rguard_violation *v);
/* Unless all has been read, the snapshot is given up. */
void rguard__frozen_thaw(struct rguard_apply *ap);
void rguard__frozen_end(struct rguard_apply *ap);

/* ---- clients.c ------------------------------------------------------------------------------- */

/* Is ap->command for the engine? Changes nothing. */
bool rguard__clients_admit(const struct rguard_apply *ap);
/* Its window has closed well; or a durable state has had it in an earlier run. */
void rguard__clients_applied(struct rguard_apply *ap);
void rguard__clients_passed(struct rguard_apply *ap);
/* The highest engine.version that an applied entry has needed. */
uint64_t rguard__version_in_use(const struct rguard_apply *ap);
/* The table as a snapshot's section, from malloc(), and back. It is empty until it is used. */
int rguard__clients_take(struct rguard_apply *ap, struct raft_buffer *out);
int rguard__clients_give(struct rguard_apply *ap, const void *bytes, size_t len);
int rguard__clients_image(struct rguard_apply *ap);
void rguard__clients_free(struct rguard_apply *ap);

/* ---- declared.c ------------------------------------------------------------------------------ */

/* Why the rewind of the last window cannot be trusted, or NULL. */
const char *rguard__rewind_doubt(struct rguard_apply *ap);

/* ---- poison.c -------------------------------------------------------------------------------- */

void rguard__poison_load(struct rguard_apply *ap);
/* How often entry @index has failed, this time included. */
unsigned rguard__poison_count(struct rguard_apply *ap, uint64_t index);
void rguard__poison_store(struct rguard_apply *ap, uint64_t term);
/* Entry @index has been applied after all. */
void rguard__poison_clear(struct rguard_apply *ap, uint64_t index);

#endif
