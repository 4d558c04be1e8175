/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_WAL_CHECK_H
#define RGUARD_SIM_WAL_CHECK_H

#include "wal_fault.h"
#include "wal_workload.h"

/* These functions check what recovery must and must not do. Each returns 0, or -1 with the reason
 * in @why. */

#define CHECK_VERDICTS 7u

struct tally
{
    uint64_t verdicts[CHECK_VERDICTS]; /* This counts the judged opens by verdict. */
    uint64_t opens;
    uint64_t repaired; /* This counts the damaged logs that a peer's records have repaired. */
    uint64_t closed;   /* This counts the damaged logs that could not be opened or repaired. */
    /* This counts the losses of acknowledged data that nothing intact could prove. */
    uint64_t losses;
};

/* Checks a log after a power failure, and perhaps after reported errors. It must open as CLEAN_END
 * or TORN_TAIL with everything acknowledged, term and vote must not go back, and a read-only open
 * must change nothing. One log in 8 is also used, closed and reopened. The check changes @disk. */
int check_crash(struct sim_disk *disk, const struct model *m, uint64_t random, struct tally *tally,
                char *why, size_t why_len);

/* Checks the log @after, which @n faults have damaged at rest. @before is the undamaged disk. */
int check_damage(const struct sim_disk *before, struct sim_disk *after, const struct model *m,
                 const struct fault *faults, size_t n, uint64_t random, struct tally *tally,
                 char *why, size_t why_len);

/* Checks that an intact log ignores the stale blocks behind its end. */
int check_stale(struct sim_disk *disk, const struct model *m, uint64_t random, struct tally *tally,
                char *why, size_t why_len);

#endif
