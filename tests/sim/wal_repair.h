/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_WAL_REPAIR_H
#define RGUARD_SIM_WAL_REPAIR_H

#include "wal_check.h"

/* Opens a refused log with its damage, and repairs it. Intact records must read back, only damaged
 * ones may be listed, and a peer's records must make the log intact, even if the power fails during
 * the repair. The check changes @disk. Returns 0, or -1 with the reason in @why. */
int check_repair(struct sim_disk *disk, const struct model *m, const struct damage *d,
                 uint64_t random, struct tally *tally, char *why, size_t why_len);

#endif
