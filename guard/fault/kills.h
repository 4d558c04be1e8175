/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_KILLS_H
#define RGUARD_GUARD_KILLS_H

/* A process that is killed, as by the kernel for its memory, writes no crash file. So the timeout
 * thread (apply_timeout.c) names each slow apply in a file beforehand, and the next start counts a
 * kill against the entry that it finds there. The applying thread does not write that file, because
 * even a store to a mapped file can wait for the disk, or raise SIGBUS.
 *
 * The file lags behind and is never synced. So it is no evidence that an entry was not applied. */
#include <stdint.h>

struct rguard__kills
{
    /* The entry with this index is being applied; 0 means none. */
    uint64_t applying;
    /* So many runs in turn have been killed in the apply of the entry at @index, or both are 0. */
    uint64_t count, index;
};

/* Returns the record in the file at @path. It is all zero if the file is missing or damaged. */
struct rguard__kills rguard__kills_load(const char *path);

/* Writes @kills to the file at @path, or removes that if @kills is all zero. Errors are ignored. */
void rguard__kills_store(const char *path, struct rguard__kills kills);

#endif
