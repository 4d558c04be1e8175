/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TESTS_ENGINES_ROCKSDB_H
#define RGUARD_TESTS_ENGINES_ROCKSDB_H

/* This is what the engine on RocksDB offers beyond engine.h. */
#include "engine.h"

#include <stdio.h>

/* If this is set before engine_open(), RocksDB's background threads call it with each value that a
 * compaction reads. */
extern void (*rocks_compacting)(const char *value);

/* Writes a line "KEY VALUE" to @out for each pair. */
void rocks_dump(FILE *out);

#endif
