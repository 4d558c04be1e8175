/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_WAL_SCRUB_H
#define RGUARD_SIM_WAL_SCRUB_H

#include "wal_check.h"

/* Damages a log that is in use, and checks the scrubber. @disk holds what a crash has left, and @m
 * is its model. The check changes both. */
int check_scrub(struct sim_disk *disk, struct model *m, uint64_t random, bool print,
                struct tally *tally, char *why, size_t why_len);

#endif
