/* SPDX-License-Identifier: Apache-2.0 */
/* A replica tolerates a memory bug that repeats by a mitigation, such as padding around the blocks
 * of one allocation site (guard/mitigation/mitigations.h). */
#ifndef RGUARD_RAFTLOG_REPLICA_TOLERATE_H
#define RGUARD_RAFTLOG_REPLICA_TOLERATE_H

#include "guard/mitigation/mitigations.h"
#include "guard/violation/crash.h"
#include "raftlog/replica/failed_entry/failed_entry.h"

/* A line that describes a tolerated bug fits into this many bytes. */
#define RGUARD_BUG_LINE 448u
/* A status reply has room to describe this many tolerated bugs, and as many that are survived. */
#define RGUARD_NAMED_BUGS 4u

/* A replica has this mode in options.on_repeat by default, on the guarded heap. It works as
 * RGUARD_REPEAT_REJECT for an entry that is to blame (reject.c), and else as RGUARD_REPEAT_TOLERATE. */
#define RGUARD__REPEAT_REJECT_DEADLY (RGUARD_REPEAT_REJECT + 1u)

struct rguard_tolerance
{
    /* This is NULL until the replica has a mitigation. */
    struct rguard__mitigations *table;
    /* True while a peer may lack the table, and while the allocators or the file do. */
    bool unsent, unapplied, unstored;
    /* The log was last told of an ignored table of this build. */
    uint64_t ignored_build;
    /* Padding has absorbed this many writes, and none of them after this entry. */
    uint64_t padding_hits, padding_hit_index;
    /* This many errors of all kinds were tolerated up to the entry with this index. No snapshot is taken
     * for their sake while the pause runs, which has last been this long (ms). */
    uint64_t all_hits, hit_index;
    struct rguard_timeout snapshot_pause;
    uint64_t snapshot_pause_ms;
    /* The log has been told of this many hits, and is told of no more before this time (ms). */
    uint64_t logged_hits, quiet_until_ms;
    /* The heap records the callers of a site until this entry is applied. It is 0 if the heap does
     * not, and UINT64_MAX until the end of the log is known. */
    uint64_t records_until;
    /* True once the log has said that the budget for padding has run out. */
    bool over_budget;
    /* This overrun or underrun has ended the last process image, after it had damaged other blocks. No
     * mitigation is left against it and no entry is to blame, so this image applies nothing. It is all
     * zeros if there is none. */
    struct rguard__diagnosis incurable;
};

/* Loads the stored mitigations and puts them into force. Call it once the data directory is open,
 * before rguard__tolerate() and before the first snapshot is loaded. */
void rguard__tolerance_open(rguard_replica *rep);
/* Takes the mitigations off the engine's arenas, and frees the table. */
void rguard__tolerance_close(rguard_replica *rep);
/* Merges the table of mitigations that @peer has sent. */
void rguard__tolerance_frame(rguard_replica *rep, uint64_t peer, const uint8_t *body, size_t len);
/* Puts the table into force and sends it to the peers, where that has had to wait. Call it before a
 * member's frame is handled, and after a handshake. */
void rguard__tolerance_process(rguard_replica *rep);
/* Sends the table to @peer again, because a new connection to it has come up. */
void rguard__tolerance_on_connect(rguard_replica *rep, uint64_t peer);
/* Returns true if entries must wait for the handshake of @peer, so that they overtake neither the
 * table nor a fault message. */
bool rguard__tolerance_awaits(const rguard_replica *rep, uint64_t peer);
/* Does what had to wait, and logs new hits. Call it at every tick. */
void rguard__tolerance_tick(rguard_replica *rep);

/* Returns true if options.on_repeat allows mitigations, and blocks a replica instead of poisoning
 * it. */
bool rguard__tolerates(const rguard_replica *rep);
/* Returns true if options.on_repeat has a leader reject an entry that keeps failing. The default
 * asks that it @is_to_blame (reject.c). */
bool rguard__rejects(const rguard_replica *rep, bool is_to_blame);
/* Returns the step that follows the failure @f. If that is RGUARD_NEXT_MITIGATE, a mitigation for
 * the violation @v is in force, stored and logged, and goes to the peers. What the search for one
 * has found is added to @f. Call it before the arenas are restored or reloaded. @crash is NULL for a
 * violation of this process image, and otherwise the record that contains @v. */
enum rguard_next_step rguard__tolerate(rguard_replica *rep, struct rguard_failure *f,
                                       const struct rguard_violation *v,
                                       const struct rguard__crash *crash);
/* Has the guarded heap spend more memory in this process image, if that may keep @crash from repeating. That has
 * struck @in_entry, or elsewhere. Nothing of it is stored or sent. Returns true if the budget for padding is now
 * higher than it was at the crash. */
bool rguard__heap_prepare_retry(rguard_replica *rep, const struct rguard__crash *crash,
                                bool in_entry);
/* Finds the mitigation of one site that would be added for the memory error @d behind @v, without
 * adding it. Returns false if there is none. */
bool rguard__mitigation_choose(rguard_replica *rep, const struct rguard_violation *v,
                               const struct rguard__diagnosis *d, struct rguard__mitigation *out);
/* Adds that mitigation to the table, and sends the table to the peers at once. @is_first is as for
 * rguard__mitigations_step(). */
void rguard__mitigation_keep(rguard_replica *rep, const struct rguard_violation *v,
                             const struct rguard__diagnosis *d, bool is_first);
/* Gives the mitigation @m to its allocator. An arena does not get it while a state is loading. */
void rguard__mitigation_enforce(rguard_replica *rep, const struct rguard__mitigation *m);
/* Takes @m from its allocator again, as far as the table does not have it. No state may be loading. */
void rguard__mitigation_withdraw(rguard_replica *rep, const struct rguard__mitigation *m);
/* Writes to @line what the damage in `incurable` is, and how much padding it needs. It is "" if there is none. */
void rguard__incurable_text(const rguard_replica *rep, char line[RGUARD_BUG_LINE]);
/* Ends the padding in each arena that has just refused an allocation for its sake, and stores that.
 * Call it when a load or an apply has failed. Returns true if another load may succeed now. */
bool rguard__arena_padding_gives_way(rguard_replica *rep);
/* Keeps the padding from giving way if an entry since the newest snapshot has needed it. Call it
 * when the apply of an entry that was never applied has failed: that entry can be rejected without
 * loss, and the earlier one cannot. */
void rguard__arena_padding_protects_log(rguard_replica *rep);
/* Returns true if the entry @index has needed a mitigation, here or on a peer. */
bool rguard__tolerate_is_new_at(const rguard_replica *rep, uint64_t index);

/* Returns the site of the bug @v with the diagnosis @d, and words for its place. @crash is as for
 * rguard__tolerate(). A simulated replica reads no symbols. */
struct rguard__mitigation rguard__locate_bug(const rguard_replica *rep,
                                             const struct rguard_violation *v,
                                             const struct rguard__diagnosis *d,
                                             const struct rguard__crash *crash);
/* Returns true if padding against @d could not tell its block from the others of its site, because the allocating
 * @stack has only wrappers such as xmalloc(). It reads symbols. */
bool rguard__lacks_caller(const rguard_replica *rep, const struct rguard__diagnosis *d,
                          const uint64_t *stack);

/* Returns the number of mitigations in force. */
unsigned rguard__mitigation_count(const rguard_replica *rep);
/* Returns how many errors of the kind @error (enum rguard__error) the mitigations were seen to
 * absorb in this process image. RGUARD__ERRORS stands for all kinds. */
uint64_t rguard__tolerated(const rguard_replica *rep, unsigned error);
/* Returns the same for the engine's arenas, and with @counts_heap the heap, whatever the table has. */
uint64_t rguard__hits(const rguard_replica *rep, bool counts_heap, unsigned error);
/* Describes the tolerated bug number @i in one line of printable ASCII. Returns false if there are
 * not so many. */
bool rguard__tolerated_bug(const rguard_replica *rep, unsigned i, char *line, size_t cap);

/* ---- heap.c: what the guarded heap has let the program survive ------------------------------- */

struct rguard_survived
{
    /* This many of the heap's bugs have been logged. The first ones have their lines here. */
    unsigned n_logged;
    char *lines[RGUARD_NAMED_BUGS];
    /* The log has been told of this many lost writes. */
    uint64_t n_lost;
};

/* Logs a bug that has not been logged yet. Call it at every tick. */
void rguard__heap_tick(rguard_replica *rep);
/* Frees the lines. */
void rguard__heap_close(rguard_replica *rep);
/* Appends the troubles and notes that come from the heap. */
struct rguard_status_reply;
void rguard__heap_status(const rguard_replica *rep, struct rguard_status_reply *out);

#endif
