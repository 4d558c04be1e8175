/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_ENDS_H
#define RGUARD_GUARD_ENDS_H

/* An end of the process inside a callback counts against that callback, however it comes. The counts are
 * kept in a file, and the next start learns of the callback in one of these ways:
 *
 *     a fault, or a supervisor's abort   the crash file names it
 *     exit()                             the handler of exit() writes it into the file
 *     a kill or _exit() in a slow call   the timeout thread has written it into the file
 *     the same in a quick call           the next run writes its calls down before it makes them
 *
 * A write may wait for the disk, so a healthy run writes down only its loads. After an unclean end a run
 * adds its snapshots, its first queries, and the entries at the tail of its log. That tail grows with each
 * run that ends before it has reached the last entry.
 *
 * The file may lag behind and is never synced. So it is no evidence that an entry was not applied. */
#include "guard/support/callback.h"

#include <pthread.h>
#include <sys/types.h>

/* These are the ends in the callbacks of one task. Those of entries count only while the entry is the same. */
struct rguard__end
{
    /* The last one was in this call, at this Unix time. */
    uint64_t callback, subject, when_s;
    uint32_t count;
    /* The bit 1 << callback is set for each callback that has had one, and for each that has had several. */
    uint32_t callbacks;
    uint64_t repeated;
};

/* This record is stored in the data directory, and tells the next start in which callbacks earlier runs have ended. */
struct rguard__ends_record
{
    /* The counts are about the build of the program that has this number. */
    uint64_t build;
    /* So many ends have followed each other within a minute, the last at this Unix time. */
    uint64_t in_a_row, when_ms;
    /* So many runs in turn have ended in no known call, before the end of their log. */
    uint64_t unexplained;
    /* So many runs in turn have vanished soon after their start. The present one counts so until this Unix time. */
    uint64_t short_runs, short_until_ms;
    /* This is 1 during a run that has found its log closed. The log says so until the first write, so it
     * may not show that this run was killed. */
    uint64_t is_open;
    struct rguard__end of[RGUARD__TASKS];
    /* These calls are running. The timeout thread uses the place of RGUARD__TASK_NONE. */
    struct rguard__call running[RGUARD__TASKS];
};

/* All functions accept this struct as zeros, and then keep no file. */
struct rguard__ends
{
    char *path;
    /* Only the process with this id writes the file. The descriptor is -1 while that is closed. */
    pid_t pid;
    int fd;
    pthread_mutex_t lock;
    struct rguard__ends_record record;
    /* The bit 1 << task is set for each task whose calls may be written down beforehand. */
    _Atomic unsigned ahead;
    /* The log's tail reaches from the first index to the second. So many further queries are written down. */
    uint64_t first, last, queries;
    /* True once the process is ending, so that no further call is written down. */
    bool is_final;
    /* The last process was asked to stop during this call of a load. That counts against nothing. */
    struct rguard__call stopped_in;
};

/* A start knows this about the last run. */
struct rguard__last_run
{
    enum {
        /* It has closed its log, or there was none. */
        RGUARD__RUN_CLOSED,
        /* It has ended for a cause that is counted elsewhere, or that is gone. */
        RGUARD__RUN_EXPLAINED,
        RGUARD__RUN_FAULTED,
        RGUARD__RUN_VANISHED
    } how;
    /* Its crash file names this call. */
    struct rguard__call call;
    /* Its log ends at this index. */
    uint64_t last_index;
    /* True if its log is intact, and says that it was closed. */
    bool is_log_closed;
    /* True if this run may write calls down beforehand, which takes a descriptor. */
    bool may_write_ahead;
};

/* Reads the file at @path, which is from malloc() and now belongs to @e. The counts are dropped if they are
 * about another @build, unless this is known to be the @same_program. */
void rguard__ends_open(struct rguard__ends *e, char *path, uint64_t build, bool same_program);
/* Counts the end of the last @run, and returns the count that it has raised, or zeros. */
struct rguard__end rguard__ends_follow(struct rguard__ends *e, struct rguard__last_run run);
/* Returns for how many ms a start should wait, because ends follow each other closely. */
unsigned rguard__ends_pause_ms(const struct rguard__ends *e);
/* Forgets what the next start by an operator is to try again, and frees @e. */
void rguard__ends_close(struct rguard__ends *e);

/* Writes down that @call begins, if that is due. Returns true if it has. */
bool rguard__ends_call_begins(struct rguard__ends *e, struct rguard__call call);
/* Writes down that @call, which may be none, is now running in the place of @task. */
void rguard__ends_set_running(struct rguard__ends *e, enum rguard__task task,
                              struct rguard__call call);
/* Writes down that the process ends in @call, which may be none, and in no other. */
void rguard__ends_now(struct rguard__ends *e, struct rguard__call call);
/* Notes that the process is about to end for an error, such as one from commit(). That blames no entry
 * and no snapshot, but lengthens the pause. */
void rguard__ends_by_error(struct rguard__ends *e);
/* Forgets the ends in the callbacks of @task. */
void rguard__ends_clear(struct rguard__ends *e, enum rguard__task task);
/* Tells whether the last end in a load has followed another, since rguard__ends_state_is_loaded(). */
bool rguard__ends_load_repeats(const struct rguard__ends *e);
/* Notes that loads have given a state, so that the next end in a load is a first one. The count stays, since it
 * lengthens the timeout for a later snapshot. */
void rguard__ends_state_is_loaded(struct rguard__ends *e);
/* Notes that the state has got past the entry at @index. */
void rguard__ends_passed(struct rguard__ends *e, uint64_t index);

#endif
