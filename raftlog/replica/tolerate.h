/* SPDX-License-Identifier: Apache-2.0 */
/* A replica tolerates a memory bug that repeats by a mitigation, such as padding around the blocks
 * of one allocation site (guard/memory/mitigations.h). */
#ifndef RGUARD_RAFTLOG_REPLICA_TOLERATE_H
#define RGUARD_RAFTLOG_REPLICA_TOLERATE_H

#include "guard/memory/mitigations.h"
#include "raftlog/util/util.h"

/* A line that describes a tolerated bug fits into this many bytes. */
#define RGUARD_BUG_LINE 448u
/* A status reply has room to describe this many tolerated bugs, and as many that are survived. */
#define RGUARD_NAMED_BUGS 4u

struct rguard_tolerance
{
    /* This is NULL until the replica has a mitigation. */
    struct rguard__mitigations *table;
    /* This identifies the program's build. It is 0 until it is first needed. */
    uint64_t build;
    /* The peers in the first n_told places have been sent the present table. */
    uint64_t told[RGUARD_CHANNEL_MAX_PEERS];
    unsigned n_told;
    /* True while a peer may lack the table, and while the allocators or the file do. */
    bool unsent, unapplied, unstored;
    /* True if the last error has hit a block that is older than the failed entry. */
    bool needs_reload;
    /* The last warning about a table that is ignored was about this build. */
    uint64_t ignored_build;
    /* Padding has absorbed this many writes, and none of them after this entry. */
    uint64_t padding_hits, padding_hit_index;
    /* The log has been told of this many hits, and is told of no more before this time (ms). */
    uint64_t logged_hits, quiet_until_ms;
};

/* Loads the stored mitigations and puts them into force. Call it once the data directory is open,
 * before rguard__tolerate() and before the first snapshot is loaded. */
void rguard__tolerance_open(rguard_replica *rep);
/* Takes the mitigations off the engine's arenas, and frees the table. */
void rguard__tolerance_close(rguard_replica *rep);
/* Handles a frame of any @type: it merges a peer's table, and sends this replica's where that is
 * due. Call it after a handshake has been evaluated. Returns true if the frame was a table. */
bool rguard__tolerance_frame(rguard_replica *rep, uint64_t peer, uint16_t type, const uint8_t *body,
                             size_t len);
/* Sends the table to @peer again, because a new connection to it has come up. */
void rguard__tolerance_on_connect(rguard_replica *rep, uint64_t peer);
/* Returns true if entries must wait for the handshake of @peer, so that they do not overtake the
 * table. */
bool rguard__tolerance_awaits(const rguard_replica *rep, uint64_t peer);
/* Does what had to wait, and logs new hits. Call it at every tick. */
void rguard__tolerance_tick(rguard_replica *rep);

/* Adds or widens a mitigation, because the entry @v->index has failed again, or @v has damaged a
 * state that was just rebuilt. The table is stored, logged and sent to the peers. Call it before the
 * arenas are restored or reloaded. The caller then rolls back, and tries the entry again.
 *
 * @crash:   NULL for a violation of this process image; otherwise the record that contains @v.
 * Returns:  true also if the table covers the error already, and only the block was older. False if
 *           the error cannot be made harmless, if a bound is reached, or if options.on_repeat does
 *           not allow it. */
bool rguard__tolerate(rguard_replica *rep, const struct rguard_violation *v,
                      const struct rguard__crash *crash);
/* Returns true if the last rguard__tolerate() was about a slot that is older than the failed entry.
 * Neither a rewind nor an image will do then: the state must be loaded from a snapshot. */
bool rguard__tolerate_needs_reload(const rguard_replica *rep);
/* Ends the padding in each arena that has just refused an allocation for its sake, and stores that.
 * Call it when a load or an apply has failed. Returns true if another load may succeed now. */
bool rguard__padding_gives_way(rguard_replica *rep);
/* Keeps the padding from giving way if an entry since the newest snapshot has needed it. Call it
 * when the apply of an entry that was never applied has failed: that entry can be rejected without
 * loss, and the earlier one cannot. */
void rguard__padding_protects_log(rguard_replica *rep);
/* Returns true if the entry @index has needed a mitigation, here or on a peer. */
bool rguard__tolerate_is_new_at(const rguard_replica *rep, uint64_t index);

/* Returns the site of the bug @v with the diagnosis @d, and words for its place. @names are the
 * functions that ran in an earlier process image, or NULL. A simulated replica reads no symbols. */
struct rguard__mitigation rguard__locate_bug(const rguard_replica *rep,
                                             const struct rguard_violation *v,
                                             const struct rguard__diagnosis *d, const char *names);

/* Returns the number of mitigations in force. */
unsigned rguard__mitigation_count(const rguard_replica *rep);
/* Returns how many errors of the kind @error (enum rguard__error) the mitigations were seen to make
 * harmless in this process image. RGUARD__ERRORS stands for all kinds. */
uint64_t rguard__tolerated(const rguard_replica *rep, unsigned error);
/* Describes the tolerated bug number @i in one line of printable ASCII. Returns false if there are
 * not so many. */
bool rguard__tolerated_bug(const rguard_replica *rep, unsigned i, char *line, size_t cap);

/* ---- heap.c: what the guarded heap has let the program survive ------------------------------- */

struct rguard_survived
{
    /* This many of the heap's bugs have been logged. The first ones have their lines here. */
    unsigned n_logged;
    char *lines[RGUARD_NAMED_BUGS];
};

/* Logs a bug that has not been logged yet. Call it at every tick. */
void rguard__heap_tick(rguard_replica *rep);
/* Frees the lines. */
void rguard__heap_close(rguard_replica *rep);
/* Appends the troubles and notes that come from the heap. */
struct rguard_status_reply;
void rguard__heap_status(const rguard_replica *rep, struct rguard_status_reply *out);

#endif
