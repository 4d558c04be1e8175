/* SPDX-License-Identifier: Apache-2.0 */
/* A store of strings on RocksDB. A command is "key value key value ...", and sets them all. */
#include <errno.h>
#include <raftguard/service.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

extern const struct rguard_engine store_engine;
extern const char *store_dir; /* Set this to the replica's directory before the start. */

char *store_get(const char *key); /* Returns the value, which the caller frees, or NULL. */
void store_close(void);
