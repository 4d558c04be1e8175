/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TESTS_ENGINES_ENGINE_H
#define RGUARD_TESTS_ENGINES_ENGINE_H

/* This is the interface of a store of strings on somebody else's library, which declares nothing
 * and uses no arena. A program is linked with one of map.cpp, sqlite.c and rocksdb.cpp. An error of
 * that library ends the process with a message, unless a callback can return it. */
#include <raftguard/raftlog.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Opens the store, and sets its callbacks in @engine, all but apply(). Its files, if it has any,
 * lie in the current directory. */
void engine_open(struct rguard_engine *engine);
void engine_close(void);

/* Stores @value under @key. Call it from apply(). */
void engine_put(const char *key, const char *value);

/* Returns a block that the engine has just allocated, and that holds exactly the value which an
 * earlier entry has put under @key, with its NUL. */
char *engine_block(const char *key);

/* Ends the life of the @block of @key in the proper way. The key may be gone afterwards. */
void engine_release(const char *key, char *block);

/* These are the functions with which the engine allocates and frees its blocks. */
void *engine_alloc(size_t len);
void engine_free(void *pointer);

#ifdef __cplusplus
}
#endif
#endif
