/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_RESTART_H
#define RGUARD_GUARD_RESTART_H

/* A restart replaces the process in place, by execve(2): the new image has the same process id,
 * program, arguments and environment. Nothing less is clean for every engine, because libraries
 * keep pointers to the heap in their globals, and hold locks when a fault comes. */
#include "guard/violation/diagnosis.h"
#include "guard/violation/modules.h"

#include <raftguard/guard.h>

#include <sys/types.h>

/* Violation kinds are below this number. */
#define RGUARD__MAX_KINDS 64u

/* The history counts the findings by chance of this many allocation sites. */
#define RGUARD__COUNTED_SITES 8u
/* After this many, no restart will cure the site, unless it brings a wider mitigation. */
#define RGUARD__INCURABLE 5u

/* The history is what each image of a process hands on to the next. */
struct rguard__history
{
    /* The process has been restarted this many times. */
    uint64_t restarts;
    /* Its earlier images have met this many violations of each kind. */
    uint64_t violations[RGUARD__MAX_KINDS];
    /* This many restarts have followed each other without a healthy minute in between. */
    uint32_t in_a_row;
    /* The pause is that of this many restarts in a row. Faults in reads do not take it above 2. */
    uint32_t backoff;
    /* This many times in a row, a fault has come within a minute of rguard__history_add_fetch(). */
    uint32_t futile_fetches;
    /* The apply timeout is doubled this many times for the entries up to slow_index, which is the
     * highest that has timed out. */
    uint32_t doublings;
    uint64_t slow_index;
    /* The last image has ended in the query with this fingerprint; 0 if it has not. */
    uint64_t query;
    /* The guarded heap has found errors by chance in the blocks of these sites, which are named by
     * path. Such a finding comes at another entry in each replay, so only its site shows that it
     * repeats. A place whose count is 0 is not in use. */
    struct rguard__site_count
    {
        struct rguard__code_location site;
        uint32_t count;
    } by_chance[RGUARD__COUNTED_SITES];
    /* The last image has ended with this finding, if its site is incurable and the damage had reached
     * another block, which is never excused. Otherwise this is all zeros. While it stands, another such
     * finding ends the process without a restart. */
    struct rguard__diagnosis incurable;
};

/* Returns the history of the earlier images, which is all zero in the first. */
const struct rguard__history *rguard__history(void);

/* Returns the Unix time, in seconds, at which the first image of the process was loaded. */
uint64_t rguard__started_s(void);

/* Adds @v to the history that the next image will get. This is signal-safe. */
void rguard__history_add(const struct rguard_violation *v);

/* Says that, by the data directory, the entry at @index has timed out @count times. This counts only
 * in a program with raised privileges that has got no history. */
void rguard__history_assume_timeouts(uint64_t index, uint32_t count);

/* Takes up to @n doublings of the timeout back for the next image, but leaves the first. */
void rguard__history_drop_doublings(uint32_t n);

/* Counts the finding with the diagnosis @d for the next image, if it was made by chance. This is
 * signal-safe. */
void rguard__history_add_site(const struct rguard__diagnosis *d);
/* Returns how often the earlier images have made the finding @d by chance. */
uint32_t rguard__history_of_site(const struct rguard__diagnosis *d);
/* Has the next restart count as the first in a row, because the cause of the last one is gone. */
void rguard__history_end_row(void);
/* Notes that another member's state has just taken this image past an entry that kept failing. */
void rguard__history_add_fetch(void);
/* Withdraws the history's incurable finding, because this image has a remedy that the last one lacked.
 * The caller must have only a bounded number of those. */
void rguard__history_drop_incurable(void);

/* Writes to @line what the incurable finding @d is. This is signal-safe. */
#define RGUARD__INCURABLE_LINE 96u
void rguard__describe_incurable(const struct rguard__diagnosis *d,
                                char line[RGUARD__INCURABLE_LINE]);

/* Makes faults restart the calling process, until a matching rguard__restart_disable(). Returns 0,
 * or -errno if the process could not find out how it was started, as without /proc. */
int rguard__restart_enable(void);
void rguard__restart_disable(void);

/* Returns how many ms this image is to wait before it goes to work: 0 after a single restart, and
 * more after each further one in a row. Only the first call returns more than 0. */
unsigned rguard__restart_pause_ms(void);

/* Says whether the next image has to end and reap the library's child process @pid. This is
 * signal-safe. */
void rguard__restart_reaps(pid_t pid, bool reaps);

/* The rest of this header is signal-safe too. */

/* Returns true if a fault on this thread would restart the process now. That is never so in a
 * forked worker, or in an apply whose guard does not restart. */
bool rguard__restarts(void);

/* Returns why a restart may fail, as a clause that follows RGUARD__RESTART_IN_DOUBT. Returns NULL if
 * nothing is in its way, or if restarts are not enabled. It costs a stat(2) for each library. */
const char *rguard__restart_obstacle(void);
#define RGUARD__RESTART_IN_DOUBT "a restart in place may fail, because "

/* Returns false if the next image would not trust a history from this thread (restart.c). */
bool rguard__restart_has_history(void);

/* Makes the calling thread the one that restarts the process. If another thread has begun to, the
 * call sleeps until the image is replaced. */
void rguard__restart_claim(void);

/* This is the id of the thread that is restarting the process, or 0. */
extern uint32_t rguard__restarting __attribute__((visibility("hidden")));

/* Frees a descriptor that was set aside, so that the way to the new image can open files. */
void rguard__restart_free_descriptor(void);

/* Returns true if this image has both begun and ended with an incurable finding. The next one would
 * begin in the same way, and so meet the same damage. Call rguard__history_add_site() first. */
bool rguard__restart_is_futile(void);

/* Replaces the process. It returns only if that has failed, or if rguard__restart_is_futile() is
 * true. It has then said so on standard error, and the caller must end the process. */
void rguard__restart(void);

/* Replaces the process if the thread that has met a fault asks for that. It does if it may not raise
 * its priority, which the new image would inherit. A thread of ordinary priority polls this. */
void rguard__restart_if_asked(void);

#endif
