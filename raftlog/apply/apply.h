/* SPDX-License-Identifier: Apache-2.0 */
/* This module is the only one that calls the engine. It applies entries under guard, takes
 * snapshots of the engine's state, and rebuilds that state after damage.
 *
 *     apply.c      the guarded call of engine.apply(): begin here
 *     rollback.c   rebuilding the state from an image or a snapshot, and the log
 *     snapshot.c   saving and loading snapshots through the engine's callbacks
 *     sessions.c   client sessions, which make a retried write apply only once
 *     durable.c    engines whose state outlives the process
 *
 * A function that finds memory damage returns RGUARD_EVIOLATION and describes it in @v. What
 * follows is decided in replica/rollback.c. All functions run on the loop's thread, unless their
 * comment names a worker. */
#ifndef RGUARD_RAFTLOG_APPLY_H
#define RGUARD_RAFTLOG_APPLY_H

#include "raftlog/libraft/access.h"

#include <pthread.h>

struct rguard_apply;

/* A command is a committed log entry that is meant for the engine. */
struct rguard_command
{
    uint64_t term, index;
    /* The buffer holds the checksummed envelope, followed by the program's bytes. */
    struct raft_buffer buf;
};

/* This record counts how often one entry has failed in the engine. It survives a restart. */
struct rguard_poison
{
    /* This is the index of the entry that failed last. */
    uint64_t index;
    /* The entry has failed this many times. A count of 0 means that the record only carries
     * undeclared.last_suspect over to the next process. */
    unsigned count;
};

/* This is the evidence on whether the engine writes to its arenas without rguard_touch(). To
 * "examine" an entry is to apply it with every store trapped (rguard_window_examine()). */
struct rguard_undeclared
{
    /* The entries up to this index are examined when they are applied again; 0 means none. */
    uint64_t last_suspect;
    /* True if only a few entries up to last_suspect are examined, and not some hundreds. */
    bool few;
    /* True if the next apply is the retry of an entry after a rollback. */
    bool retries;
    /* True if the last apply was such a retry. */
    bool retried;
    /* True if the last window got as far as calling engine.apply(). */
    bool engine_ran;
    /* True once a retry has made an undeclared write. No rewind or image is trusted afterwards. */
    bool forgets;
    /* True once a suspected entry has made an undeclared write. The replica then stops, and its
     * state matches no log index. */
    bool convicted;
};

/* The session table remembers each client's last write and its answer (sessions.c). */
struct rguard_sessions
{
    /* The table has the same bytes in memory as in a snapshot. */
    struct raft_buffer table;
    /* This copy of the table was made together with the images of the arenas. */
    struct raft_buffer image;
    /* This many bytes are allocated for the table. */
    size_t capacity;
    /* True while the copy in @image equals the table. */
    bool imaged;
    /* The proposer of the entry that was applied last is answered with this status. */
    int status;
    /* That proposer is told this index. For a retried write it is the index of the first try. */
    uint64_t index;
    /* This is the id of the client that was registered last. The proposer's result points here. */
    uint64_t registered;
};

/* Images are in-memory copies of the engine's arenas, from which a reload starts if it can. */
struct rguard_images
{
    /* The array has one image for each arena. It is NULL if images are switched off. */
    rguard_image **each;
    /* The images hold the state after this entry, with this digest. Index 0 means: not usable. */
    uint64_t index, digest;
    /* New images are due when this entry has been applied. */
    uint64_t next;
    /* No pages are copied before this time, which limits the load on the loop. */
    uint64_t pause_ms;
};

/* This is the progress of a snapshot that is taken while entries go on being applied. */
struct rguard_frozen
{
    /* The buffer holds the slice that engine.read_frozen() returned last. */
    struct raft_buffer slice;
    /* This many bytes of the snapshot have not been read yet. */
    size_t left;
    /* This is the value that applied_bytes had when the last slice was read. */
    uint64_t bytes_then;
    /* The final integrity check is at this arena, which it walks from its end to its start, and has
     * this many bytes of it left. */
    size_t arena, unchecked;
    /* True while the engine keeps the state frozen, or pinned by a view, for this snapshot. */
    bool held;
};

/* This is what is known about an engine's state that outlives the process (durable.c). */
struct rguard_durable
{
    /* The origin identifies the data directory. The generation changes whenever the state is
     * replaced or distrusted. A state is kept only if its applied position has both values. */
    uint64_t origin, generation;
    /* The engine reported this applied position at the start. */
    struct rguard_mark found;
    /* The state that was kept at the start has the entries up to this index; 0 if it was
     * replaced. */
    uint64_t kept;
    /* The engine's last committed applied position has this index. */
    uint64_t committed;
};

/* A view is a state that the engine has pinned, so that a worker can write it to a snapshot. */
struct rguard_view
{
    /* engine.view_open() returned this handle. */
    void *handle;
    /* True from a successful engine.view_open() until engine.view_close(). */
    bool open;
    /* The loop sets this flag to make the worker's next write fail with RGUARD_ECANCELED. */
    atomic_bool canceled;
    /* The worker holds this mutex while it uses the view. */
    pthread_mutex_t in_use;
};

/* These callbacks save and load the library's own replicated state, the session table, which forms
 * a section in front of the engine's bytes in every snapshot. Both run on the loop. If they are
 * NULL, snapshots have no section. */
struct rguard_section
{
    /* Returns the section in memory from malloc(), at most RGUARD_MAX_SECTION bytes. It must be
     * empty while any member runs a release that knows no sections. */
    int (*take)(struct rguard_apply *ap, struct raft_buffer *out);
    /* Loads the section, at every load of a snapshot. @len is 0 if the snapshot has none. */
    int (*give)(struct rguard_apply *ap, const void *bytes, size_t len);
};

/* This is the progress of a snapshot that is being loaded into the engine. */
struct rguard_loading
{
    /* The engine is given this description. Its reason is 0 while nothing is being loaded. */
    struct rguard_load what;
    /* True if a durable engine keeps its state, so that only the library's section is loaded. */
    bool keeps;
    /* The loop sets this flag to make the worker's next read fail with RGUARD_ECANCELED. */
    atomic_bool canceled;
    /* The status is 0, or the first error of this load. */
    int status;
    /* The library's section of the snapshot waits here until the load ends. */
    struct raft_buffer section;
    /* For an engine with restore() instead of load(), the buffer holds all of its bytes. */
    struct raft_buffer buffer;
    /* True if the old state was found damaged during this load, so that nothing may read it. */
    bool replaces_damage;
};

/* The content check compares a new snapshot with the digest of the state that it was taken from. */
struct rguard_check
{
    /* The snapshot ends at this index, and must have the expected digest. */
    uint64_t index, expected;
    /* The worker sets this flag if the snapshot's content does not match the state. */
    bool failed;
    /* The loop sets this flag when the replica closes, to stop the worker. */
    atomic_bool canceled;
};

/* This struct holds the engine, its guards, and all that the library knows about its state. */
struct rguard_apply
{
    struct rguard_node *node;
    const struct raft *raft;
    /* This is the library's copy of options.engine. */
    struct rguard_engine engine;
    /* Entries are applied in this window. It is NULL if the engine has neither arenas nor
     * rollback(). */
    rguard_window *window;
    /* A window needs an arena, so an engine with rollback() but no arenas gets this empty one. */
    rguard_arena *stand_in;

    /* This command is being applied, or was applied last. */
    struct rguard_command command;
    /* The proposer of that command is given this result. */
    void *result;
    /* True while rguard__apply() is in the guarded call. The signal handler reads it. */
    volatile bool applying;
    /* True if the last violation in a replay was of a kind that another reload can cure. */
    bool replay_may_repeat;
    /* True after a failed load has left the state damaged or half replaced. Nobody may read it. */
    bool is_unusable;
    /* These count the bytes of all commands applied, and the commands whose checksum was wrong. */
    uint64_t applied_bytes, bad_envelopes;

    struct rguard_durable durable;
    struct rguard_sessions sessions;
    struct rguard_poison poison;
    struct rguard_undeclared undeclared;
    struct rguard_images images;
    struct rguard_frozen frozen;
    struct rguard_view view;
    struct rguard_section section;
    struct rguard_loading loading;
    struct rguard_check check;
    /* The digests of recent states are kept here, for comparisons with the peers. */
    struct rguard_digests digests;
};

/* ---- apply.c: the guarded call --------------------------------------------------------------- */

/* Applies the command @c inside the guard window. Returns 0, with the engine's answer in
 * ap->result; or RGUARD_EVIOLATION, after the window has undone what it could; or the engine's own
 * error. */
int rguard__apply(struct rguard_apply *ap, const struct rguard_command *c,
                  struct rguard_violation *v);
/* Applies @c once more, while a reload replays the log up to last_applied. It returns what
 * rguard__apply() does, or RGUARD_ECHECKSUM for a damaged command, and logs a violation itself. */
int rguard__apply_again(struct rguard_apply *ap, const struct rguard_command *c);
/* Skips a command that the engine's durable state contains already. Only the session table is
 * updated. The process ends if the command is damaged both in memory and on disk. */
void rguard__skip_entry(struct rguard_apply *ap, struct rguard_command c);
/* Verifies the checksum of @c. If it is wrong, reads the entry from the log on disk into *@copy,
 * which the caller frees, and points @c at that. Returns 0 if @c is intact afterwards. */
int rguard__verify_command(const struct rguard_apply *ap, struct rguard_command *c, void **copy);
/* Returns why the rewind of the last window cannot be trusted, or NULL if it can. */
const char *rguard__rewind_doubt(struct rguard_apply *ap);

/* Reads the failure count that an earlier process has stored, if there is a valid one. */
void rguard__poison_load(struct rguard_apply *ap);
/* Counts a failure of entry @index, and returns how often it has failed, this time included. */
unsigned rguard__poison_count(struct rguard_apply *ap, uint64_t index);
/* Writes the failure count to the data directory. An error is only logged. */
void rguard__poison_store(struct rguard_apply *ap, uint64_t term);
/* Forgets the failures of entry @index, which has been applied after all. */
void rguard__poison_clear(struct rguard_apply *ap, uint64_t index);

/* Installs the fault trap, and creates the window and the images for the engine's arenas. After an
 * error nothing is left open, and @errmsg has the reason. */
int rguard__apply_open(struct rguard_apply *ap, char *errmsg, size_t cap);
/* Undoes rguard__apply_open(), and frees the session table. */
void rguard__apply_close(struct rguard_apply *ap);
/* Returns true if the engine can load a snapshot, with load() or with restore(). */
bool rguard__can_load(const struct rguard_apply *ap);
/* Returns true while a worker may be replacing the engine's state, or a load is about to replace a
 * damaged one. Nothing may read the state then. */
bool rguard__state_is_loading(const struct rguard_apply *ap);
/* Returns the engine's digest, or 0 if it has no digest(). During a load it returns the last
 * known. */
uint64_t rguard__engine_digest(const struct rguard_apply *ap);
/* Records the engine's present digest as that of the state after entry @index. */
void rguard__digest_remember(struct rguard_apply *ap, uint64_t index);
/* Records the digest at last_applied if that is missing, as it is after a snapshot, a barrier or a
 * configuration entry. Call it at the end of a loop step. */
void rguard__digest_catch_up(struct rguard_apply *ap);
/* Checks every slot of the engine's arenas. Returns false, and fills @v, if it finds damage. */
bool rguard__arenas_intact(const struct rguard_apply *ap, struct rguard_violation *v);
/* Logs that the engine made no snapshot because of the error @why. Returns true if that error means
 * that the state is damaged; @v then describes the violation. */
bool rguard__snapshot_failed(const struct rguard_apply *ap, int why, struct rguard_violation *v);

/* ---- rollback.c: rebuilding the state -------------------------------------------------------- */

/* Returns true if a reload can cure @v, because the damage is confined to the engine's state. */
bool rguard__reload_helps(const struct rguard_violation *v);
/* Rebuilds the state after entry @to from the images and the log, and sets *@base to the index of
 * the images. After an error the arenas may hold anything. */
int rguard__reload_from_image(struct rguard_apply *ap, uint64_t to, uint64_t *base);
/* Applies the entries behind @base, up to and including @to, to the state after entry @base. */
int rguard__replay(struct rguard_apply *ap, uint64_t base, uint64_t to);

/* Creates an image for each arena, if the options ask for images and the engine has no transactions
 * of its own. */
int rguard__images_open(struct rguard_apply *ap);
/* Destroys the images. It does nothing if there are none. */
void rguard__images_close(struct rguard_apply *ap);
/* Copies some changed pages into the images, if new images are due. Returns 0, or RGUARD_EVIOLATION
 * if it has met damage in the arenas. */
int rguard__images_take(struct rguard_apply *ap, struct rguard_violation *v);
/* Marks the images as unusable, because the state has been replaced or they may share its
 * damage. */
void rguard__images_invalidate(struct rguard_apply *ap);

/* ---- snapshot.c: saving and loading ---------------------------------------------------------- */

/* Begins a snapshot. With engine.snapshot(), @out gets all bytes, in memory from malloc(). With
 * freeze() it gets only their number, and rguard__frozen_next() reads them. With a view it stays
 * empty, and rguard__view_write() writes them. Returns 0, -ENOMEM or the engine's error. */
int rguard__serialise(struct rguard_apply *ap, struct raft_buffer *out);
/* Returns true if the engine saves its state in one call of snapshot(), without slices or a
 * view. */
bool rguard__in_one_piece(const struct rguard_apply *ap);
/* Reads the next slice into ap->frozen.slice, and sets *@last when the snapshot is complete and the
 * arenas are checked. After RGUARD_ECANCELED or RGUARD_EVIOLATION the snapshot is abandoned. */
int rguard__frozen_next(struct rguard_apply *ap, bool *last, struct rguard_violation *v);
/* Lets the engine release its frozen state. A snapshot that is not complete is thereby
 * abandoned. */
void rguard__frozen_thaw(struct rguard_apply *ap);
/* Releases all that rguard__serialise() holds for slices or a view. It may wait for the worker. */
void rguard__frozen_end(struct rguard_apply *ap);
/* Has the engine write its open view to @out. It runs on a worker. */
int rguard__view_write(struct rguard_apply *ap, rguard_stream *out);

/* Notes the digest that a snapshot of the present state, that after entry @index, must have. */
void rguard__check_begin(struct rguard_apply *ap, uint64_t index);
/* Runs engine.digest_snapshot() on a worker. After an error the snapshot must not be kept;
 * check.failed says whether its content was the reason. */
int rguard__check_content(struct rguard_apply *ap, struct rguard_load what);
/* Returns true if this error of an engine blames the snapshot, and not a shortage or a missing
 * feature. */
bool rguard__blames_snapshot(int error);

/* Begins to load the snapshot at @index, which has @bytes for the engine. After an error the state
 * is unchanged: the engine has refused, or another load is under way. Otherwise the caller must
 * call rguard__loading_end(). */
int rguard__loading_begin(struct rguard_apply *ap, int reason, uint64_t index, uint64_t bytes);
/* Passes the snapshot's bytes from @in to the engine, on any thread. @files says that they are a
 * bundle of files. */
int rguard__loading_read(struct rguard_apply *ap, rguard_stream *in, bool files);
/* Ends the load and returns its outcome, which includes an error in ap->loading.status. */
int rguard__loading_end(struct rguard_apply *ap);

/* ---- sessions.c: client sessions ------------------------------------------------------------- */

/* Returns true if the engine is to apply ap->command, and false for a registration, a duplicate or
 * an unknown client. It changes nothing. */
bool rguard__sessions_admit(const struct rguard_apply *ap);
/* Records ap->command and its answer in the table. Call it after the window has closed cleanly. */
void rguard__sessions_applied(struct rguard_apply *ap);
/* Records ap->command, which a durable engine applied in an earlier run, with the answer that the
 * engine has stored for it. */
void rguard__sessions_skipped(struct rguard_apply *ap);
/* Returns the highest engine.version that an applied entry has needed. */
uint64_t rguard__version_in_use(const struct rguard_apply *ap);
/* Copies the table for a snapshot, into memory from malloc(). The copy is empty until an entry has
 * carried a request id. */
int rguard__sessions_save(struct rguard_apply *ap, struct raft_buffer *out);
/* Replaces the table with a saved one. Returns RGUARD_ECHECKSUM if that is damaged, and
 * RGUARD_EUNSUPPORTED if it is malformed or needs a newer engine. */
int rguard__sessions_load(struct rguard_apply *ap, const void *bytes, size_t len);
/* Copies the table into sessions.image, to go with the images of the arenas. */
int rguard__sessions_image(struct rguard_apply *ap);
/* Frees the table and its image. */
void rguard__sessions_free(struct rguard_apply *ap);

/* ---- durable.c: a state that outlives the process -------------------------------------------- */

/* Asks a durable engine for its applied position. Returns RGUARD_EFOREIGN if the engine's state
 * belongs to another data directory. */
int rguard__durable_open(struct rguard_apply *ap, char *errmsg, size_t cap);
/* Returns the index up to which the engine's own state makes snapshots unnecessary, or 0. */
uint64_t rguard__durable_covers(const struct rguard_apply *ap);
/* Decides at the start whether the engine keeps its state instead of loading the snapshot at
 * @index, which is 0 if there is none. Returns true if it does. */
bool rguard__durable_keep(struct rguard_apply *ap, uint64_t index, uint64_t term);
/* Returns true while the engine's state contains entries that libraft has yet to replay. */
bool rguard__durable_ahead(const struct rguard_apply *ap);
/* Has the engine commit its transaction, with this entry as its applied position. The process ends
 * if the engine fails. */
void rguard__commit(struct rguard_apply *ap, uint64_t index, uint64_t term);
/* Commits a new applied position if the newest snapshot is ahead of the last one, as it is after a
 * load or when the snapshot ends with a barrier. Call it at the end of a loop step. */
void rguard__durable_catch_up(struct rguard_apply *ap);
/* Makes sure that no later start keeps the engine's present state. Call it before the state is
 * replaced, or when it is distrusted. Returns the error of the disk, which it has logged. */
int rguard__durable_invalidate(struct rguard_apply *ap);

#endif
