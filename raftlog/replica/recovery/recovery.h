/* SPDX-License-Identifier: Apache-2.0 */
/* A replica recovers from a memory fault by rolling its state back, or by restarting. */
#ifndef RGUARD_RAFTLOG_REPLICA_RECOVERY_H
#define RGUARD_RAFTLOG_REPLICA_RECOVERY_H

#include "raftlog/apply/apply.h"
#include "raftlog/protocol/protocol.h"

/* A start loads its snapshot itself, or leaves that to a worker: after a fault if the engine has
 * RGUARD_ENGINE_LOAD_MEANWHILE, or in any case. */
enum rguard_first_load {
    RGUARD_FIRST_LOAD_BLOCKS,
    RGUARD_FIRST_LOAD_AFTER_FAULT,
    RGUARD_FIRST_LOAD_MEANWHILE
};

/* A reload loads an image or a snapshot, and replays the log from there (rollback.c). */
struct rguard_reload
{
    /* The sources are tried in this order. */
    enum { RGUARD_FROM_IMAGE, RGUARD_FROM_SNAPSHOT, RGUARD_FROM_OLDER_SNAPSHOT } source;
    /* So many replays from the source have met a memory fault. */
    unsigned faults;
    /* The source has the state of the entry @base, and the replay goes on with @next, up to @to. @next
     * is 0 if no reload is under way. */
    uint64_t base, next, to;
    /* The reload began at this time (ms), when the state had this digest. */
    uint64_t began_ms, digest;
    /* A failed read is expected to come again after the reload. A state that has only been computed
     * anew needs no probation. */
    enum { RGUARD_RELOAD_FOR_DAMAGE, RGUARD_RELOAD_FOR_READ, RGUARD_RELOAD_ANEW } purpose;
};

/* This struct tracks the recovery from memory faults (rollback.c). */
struct rguard_recovery
{
    struct rguard_reload reload;
    /* True if the state is damaged, and must be reloaded before anything else uses it. */
    bool suspect;
    /* True if the next reload starts at the oldest snapshot, because the images and the newer
     * snapshots may be as wrong as the state. */
    bool from_oldest;
    /* True if a read has failed on a freshly reloaded state, which shows a bug in the engine.
     * Failing reads then cause no reload, until something else has caused one. */
    bool read_bug;
    /* This timeout starts when a failed read has had the state reloaded. Until it ends, another failed
     * read counts as a bug in the engine, and causes no further reload. */
    struct rguard_timeout reread;
    /* These count the memory faults found, those cured by undoing one entry's writes (rewinds), and
     * the times that the state was rebuilt (reloads). */
    uint64_t violations, rewinds, reloads;
    /* The memory scrubber has found this many pages changed without rguard_touch(), each within a
     * minute of the one before, which is how long @in_a_row runs. */
    unsigned findings;
    struct rguard_timeout in_a_row;
    /* While a leader steps down because the entry with this index has failed, its proposer is kept
     * waiting for the outcome; otherwise it is 0. */
    uint64_t failing;
    /* True if a fault that repeats has ended the last process image. The other members may have met
     * it too, so that nobody leads. */
    bool follows_fault;
    enum rguard_first_load first_load;
    /* The process with this id has opened the replica. A child of it must not hand over. */
    pid_t pid;
};

/* ---- restart.c ------------------------------------------------------------------------------- */

/* Arranges that a fatal fault leaves a record in the directory, which must be open, and restarts
 * the process if @may_restart and the policy say so. It then acts on the record that the last image
 * has left, and sleeps if restarts have followed each other closely. */
int rguard__expect_faults(rguard_replica *rep, bool may_restart, char *errmsg, size_t cap);
/* Acts on the record @crash of the last run, and removes its file. @site_repeats is that of struct
 * rguard_failure. Returns 0, or the disk's error if the doubt about a durable state is not stored. */
int rguard__follow_crash_file(rguard_replica *rep, const struct rguard__crash *crash,
                              bool site_repeats);
/* Reads the record of an entry that has failed in an earlier run. If that run has ended to get a
 * clean state for an entry that keeps failing, this one does not try the entry. */
void rguard__poison_resume(rguard_replica *rep);
/* Logs the policy for memory faults that is in effect, and whether there is a guarded heap. */
void rguard__say_policy(const rguard_replica *rep);

/* ---- rollback.c: the state is damaged -------------------------------------------------------- */

/* Prepares the leader's handover message, and has the guard's signal handler send it at once on a
 * memory fault in an apply, or on a fatal one. */
int rguard__hook_violations(rguard_replica *rep);
/* Stops the signal handler from sending this replica's handover message on a memory fault. */
void rguard__unhook_violations(rguard_replica *rep);
/* Returns why the process image ends, where damage is not cured by a rollback. */
enum rguard_end rguard__why_no_reload(const rguard_replica *rep);
/* Steps down, and makes the replica POISONED. The log gets @why, and the operator's @remedy. */
void rguard__poison_replica(rguard_replica *rep, const char *why, const char *remedy);
/* Handles the damage @v to the engine's state, found between two applies. The replica stops all
 * Raft messages at once, and rguard__reload_if_suspect() rebuilds the state later. If the leader's
 * snapshot is about to replace the state, that cures it instead. Under any policy but
 * RGUARD_POLICY_REWIND the process ends or restarts. */
void rguard__contain_damage(rguard_replica *rep, struct rguard_violation *v);
/* If rguard__contain_damage() has found the state damaged, steps down, rebuilds the state, and
 * begins probation: no campaigning until a quorum confirms the digest. */
void rguard__reload_if_suspect(rguard_replica *rep);
/* Rebuilds a state that has no known damage from the newest snapshot and the log, up to the entry
 * @to. Only a blocked replica can go back. Where that takes a new process image, this one ends
 * for @cause. Call it inside a loop step, outside libraft. */
void rguard__rebuild(rguard_replica *rep, uint64_t to, enum rguard_end cause);
/* Rebuilds the state as of entry @to, from an image or a snapshot, and the log, and moves the
 * recovery state from CONTAINED to ROLLED_BACK. The process ends if that fails. The replica stays
 * CONTAINED if the replay catches the engine at an undeclared write. A long replay may be left
 * unfinished: see rguard__is_reloading(). */
void rguard__reload(rguard_replica *rep, uint64_t to);
/* Replays the next slice of an unfinished reload. Call it inside a loop step, outside libraft. */
void rguard__reload_resume(rguard_replica *rep);
/* Puts a rolled-back replica on probation: it does not campaign until a quorum confirms its
 * digest. */
void rguard__begin_probation(rguard_replica *rep);
/* Asks the peers again for the digests that are still awaited, and acts on the verdict, if any. */
void rguard__probe_digests(rguard_replica *rep);
/* Acts on what a comparison of digests with the peers has shown about this replica's state. */
void rguard__follow_verdict(rguard_replica *rep, enum rguard_verdict verdict);
/* If @v may stem from an undeclared write, arranges that the last entries up to its index run with
 * every store trapped when they are applied again. Returns true if that is left to the next process
 * image, for which the caller must call rguard__poison_store(). */
bool rguard__blame_entries(rguard_replica *rep, const struct rguard_violation *v);
/* Poisons the replica, and returns true, if the evidence of undeclared writes is sufficient. */
bool rguard__stop_if_undeclared(rguard_replica *rep);
/* Stops this replica too, if two peers have stopped because the engine makes undeclared writes. */
void rguard__stop_with_peers(rguard_replica *rep);

#endif
