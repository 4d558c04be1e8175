/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_DUMP_H
#define RGUARD_SIM_DUMP_H

#include "disk_sim.h"

/* A dump is a compact encoding of a directory, for fuzzers. Zeros take no space in it.
 *
 *     file ...    file = name u8, sectors u16, runs        name: see dump.c
 *     runs        skip u16 (zero bytes before it), len u16, bytes; skip 0xffff ends the file
 *
 * Numbers are little-endian. Any bytes decode to a directory: inconsistent parts are left out, no
 * file is longer than DUMP_FILE_MAX, and there are at most DUMP_FILES files. */

#define DUMP_FILE_MAX (64u * 1024u)
#define DUMP_FILES    12u

/* Returns a new disk with the files that the dump describes. */
struct sim_disk *dump_load(const uint8_t *data, size_t len);

/* Returns a dump of @s from malloc(). Files with unknown names and files that are too long are left
 * out. */
uint8_t *dump_save(const struct sim_disk *s, size_t *len);

#endif
