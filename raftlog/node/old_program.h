/* SPDX-License-Identifier: Apache-2.0 */
/* Refuses a program from before release 0.9, with its upgrade step. All of this is inline, because the
 * archive of rguard_main() may be linked with the shared library, which exports no internal function. */
#ifndef RGUARD_RAFTLOG_NODE_OLD_PROGRAM_H
#define RGUARD_RAFTLOG_NODE_OLD_PROGRAM_H

#include <raftguard/options.h>

/* A program that was compiled for 0.9 has an engine of this size. */
#define RGUARD_ENGINE_BYTES_0_9 offsetof(struct rguard_engine, after_restore)

/* A message says this of a struct whose size is refused. */
#define RGUARD_WRONG_SIZE \
    "size is not that of the struct; a program from before release 0.9 must be compiled anew"

/* A message says this of a field named defaults that rguard__takes_defaults() refuses. */
#define RGUARD_WRONG_DEFAULTS                                                                \
    "defaults asks for the behaviour of an older release: check \"Programs before 0.9\" in " \
    "docs/operate/upgrading.md, remove the field if you set it, and link anew"

/* Tells whether a field named defaults may have this @number. No further one is ever added. */
static inline bool rguard__takes_defaults(uint64_t number)
{
    return number == 0 || number == RGUARD_DEFAULTS_0_9;
}

#endif
