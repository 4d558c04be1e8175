/* SPDX-License-Identifier: Apache-2.0 */
/* Tells a busy node from one that hangs, when its loop does not answer. systemd's watchdog and the page
 * /live share this rule. A node is busy
 *
 *     - while an apply is within its timeout, after which the library acts by itself;
 *     - while it starts or loads a snapshot, if the process uses the processor or a disk;
 *     - likewise in a read or any other callback, but only within the same timeout;
 *     - while it starts, if the replica's loop turns, which cannot be asked yet.
 *
 * A callback that waits for a processor counts as using one, or an overloaded machine would make it look hung. */
#include "parts.h"

#include <sys/resource.h>

/* A load takes at least one part in so many of a processor. The threads of an idle node take far less. */
#define LEAST_SHARE 20u

static uint64_t microseconds(struct timeval t)
{
    return (uint64_t)t.tv_sec * 1000000 + (uint64_t)t.tv_usec;
}

struct rguard__work rguard__work_now(void)
{
    struct rusage used = {0};
    (void)getrusage(RUSAGE_SELF, &used);
    return (struct rguard__work){
        .ms = uv_hrtime() / 1000000,
        .steps = rguard_activity(RGUARD_ACTIVITY_LOOP),
        .applies = rguard_activity(RGUARD_ACTIVITY_APPLY),
        .loads = rguard_activity(RGUARD_ACTIVITY_LOAD),
        .calls = rguard_activity(RGUARD_ACTIVITY_CALLBACK),
        .processor_ms = (microseconds(used.ru_utime) + microseconds(used.ru_stime)) / 1000 +
                        rguard_activity(RGUARD_ACTIVITY_QUEUED),
        .blocks = (uint64_t)(used.ru_inblock + used.ru_oublock)};
}

bool rguard__work_goes_on(const struct rguard__work *before, const struct rguard__work *now,
                          bool is_starting)
{
    const uint64_t processor_ms = now->processor_ms - before->processor_ms;
    const bool computes = processor_ms > 1 && processor_ms * LEAST_SHARE >= now->ms - before->ms;
    return (is_starting || now->loads != before->loads || now->calls != before->calls) &&
           (computes || now->blocks != before->blocks);
}

bool rguard__is_busy(const struct rguard__work *before, const struct rguard__work *now,
                     bool is_starting)
{
    return now->applies != before->applies || (is_starting && now->steps != before->steps) ||
           rguard__work_goes_on(before, now, is_starting);
}
