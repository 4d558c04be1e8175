/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_SETUP_H
#define RGUARD_SIM_SETUP_H

/* A setup is all that a seed of the general generator draws before the first fault: the shape of the
 * engine, what things cost, and the options of the nodes. A schedule has it in a line such as
 *
 *     setup saves 2 on_disk 1 apply_us 900
 *
 * A setting that is 0 is left out, and stands for the default path. So the shrinker can try each one
 * at 0. A setting whose condition is not met has no effect. A schedule
 * without such a line runs the engine of rguard-kv. */

#include <stdint.h>
#include <stdio.h>

enum saves { SAVES_BUFFER, SAVES_STREAM, SAVES_FILES, SAVES_SLICES };
enum policy { POLICY_RESTART, POLICY_REWIND, POLICY_ABORT };

/* Each row gives the name of a setting and its highest value. */
#define SETTINGS(X)                                                                                \
    /* ---- the engine */                                                                          \
    X(saves, SAVES_SLICES) /* It saves its state in this way (enum saves). */                      \
    X(loads, 1)            /* It has load() in place of restore(), as it has with files. */        \
    X(load_hooks, 1)       /* It has load_begin() and load_end(). */                               \
    X(unverified, 1)       /* It sets RGUARD_ENGINE_LOAD_UNVERIFIED. */                            \
    X(immutable, 1)        /* It declares its tables as immutable files. */                        \
    X(link_alone, 1)       /* It sets RGUARD_ENGINE_LINK_ALONE. */                                 \
    X(prepares, 1)         /* It has view_prepare(). */                                            \
    X(on_disk, 1)          /* Its state outlives the process, in tables. */                        \
    X(silent, 1)           /* On disk, it never returns RGUARD_EEMPTY. */                          \
    X(rolls_back, 1)       /* It has commit() and rollback(). */                                   \
    X(flush_every, 1000)   /* It writes a table after so many entries more than one. */            \
    X(merge_every, 100)    /* Each compaction with this number rewrites all tables; 0: none. */    \
    X(two_volumes, 1)      /* Its tables lie on another volume, so it copies them. */              \
    X(renames, 1)          /* Its load fails with -EXDEV where it could copy. */                   \
    X(checksums, 1)        /* It verifies each value that it reads. */                             \
    X(commit_fails, 1)     /* A compaction that meets damage fails commit(), and not abort(). */   \
    X(reports, 1)          /* A command or a query that meets damage gives RGUARD_ECORRUPT. */     \
    X(verified_later, 1)   /* It sets RGUARD_ENGINE_VERIFY_AFTER_LOAD. */                          \
    X(asserts, 1)     /* Without checksums, its load crashes on a value with a flipped bit. */     \
    X(needs_space, 1) /* On disk, it commits nothing more once a write has found the disk full. */ \
    X(no_digest, 1)   /* It has no digest(). */                                                    \
    X(history, 1)     /* With files and checksums, its digest is of all writes so far. */          \
    X(checks_snapshots, 1) /* It has digest_snapshot(), as it has with files and a digest. */      \
    X(prefetches, 1)       /* It has prefetch(). */                                                \
    X(concurrent, 1)       /* With commit(), it sets RGUARD_ENGINE_CONCURRENT_QUERIES. */          \
    X(version, 100)        /* This is engine.version, which some commands need. */                 \
    X(timed, 2) /* It sets RGUARD_ENGINE_TIME, and with 2 a stamp_version that is its version. */  \
    /* ---- sizes and costs, which differ from member to member by up to 40 % */                   \
    X(cold_bytes, 16000) /* The keys that are seldom written have so many bytes more. */           \
    X(apply_us, 1000000) /* One entry takes this long. */                                          \
    X(save_ms, 10000)    /* Saving a snapshot takes this long. */                                  \
    X(load_ms, 10000)    /* Loading one takes this long. */                                        \
    X(link_kb, 1000000)  /* A link carries so many kB a second; 0: any number. */                  \
    X(load, 70)          /* The callers use this percentage of the capacity, beyond 25. */         \
    X(writes, 1000)      /* They make up to so many writes in an election timeout, beyond 12. */   \
    /* ---- the faults */                                                                          \
    X(more_victims, 1)  /* The states of so many members more than one may be damaged. */          \
    X(loses_every, 100) /* Until the faults end, each entry with this factor loses a write. */     \
    /* ---- the program */                                                                         \
    X(callbacks, 1) /* It sets options.announce, and the callbacks for events. */                  \
    X(by_command,                                                                                  \
      1) /* An operator founds its cluster. Otherwise the default stands for all-empty. */         \
    /* ---- what differs from rguard_main(), up to the end of this list */                         \
    X(proposes, 1)  /* It has no service, and calls rguard_propose(). */                           \
    X(meanwhile, 1) /* Without a service, it sets RGUARD_ENGINE_LOAD_MEANWHILE. */                 \
    X(own_raft, 1)  /* It sets options.raft. */                                                    \
    /* ---- the options of the same or a like name */                                              \
    X(election_ms, 2000)                                                                           \
    X(heartbeats, 30) /* An election timeout has so many heartbeats more than two; 0: ten. */      \
    X(policy, POLICY_ABORT)                                                                        \
    X(stops, 1)                                                                                    \
    X(no_notice, 1)                                                                                \
    X(no_repair, 1)                                                                                \
    X(torn_wait, 1)                                                                                \
    X(scrub_kb, 100000)                                                                            \
    X(no_scrub, 1)                                                                                 \
    X(stall_ms, 1000)                                                                              \
    X(founding, 4) /* RGUARD_FOUNDING_NEVER is set only once the cluster has had a leader. */      \
    X(listen_ms, 10000)                                                                            \
    X(transfer_kb, 1000000)                                                                        \
    X(inflight_kb, 10000)                                                                          \
    X(entry_kb, 10000) /* An entry may have so many kB more than the largest command. */

struct setup
{
    bool is_drawn; /* False if the schedule has no setup. */
#define SETTING_FIELD(name, most) unsigned name;
    SETTINGS(SETTING_FIELD)
#undef SETTING_FIELD
};

/* Returns the @i-th setting of @s, or NULL after the last. */
unsigned *setup_setting(struct setup *s, size_t i);
/* Tells whether @s has a setting that rguard_main() lacks, unless a flag asks for it. */
bool setup_has_option(const struct setup *s);
/* Tells whether the engine of @s has digest_snapshot(). One that saves files and has a digest must. */
bool setup_checks_snapshots(const struct setup *s);
/* Prints the line of @s, if it is drawn. */
void setup_print(const struct setup *s, FILE *to);
/* Parses the words after "setup". Returns NULL, or what is wrong with them. */
const char *setup_read(struct setup *s, char *words);

/* These two return the election timeout and the heartbeat interval that are in effect, in ms. */
unsigned setup_election_ms(const struct setup *s);
unsigned setup_heartbeat_ms(const struct setup *s);

#endif
