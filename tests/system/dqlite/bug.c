/* SPDX-License-Identifier: Apache-2.0 */
/* This library, for LD_PRELOAD, plants a bug in the apply of an unchanged dqlite. Each apply of a
 * transaction opens a new connection and asks it for its journal, which dqlite does nowhere else. It
 * leaves that out while a snapshot is being stored.
 *
 * The bug strikes once, when the symbolic link that DQLITE_BUG names appears. The link's text says
 * which bug. */
#include <dlfcn.h>
#include <sqlite3.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* The compiler must not see through the bugs. */
static volatile size_t len = 40;
static char *volatile block;

__attribute__((noinline)) static void planted_bug(const char *kind)
{
    static const char text[256] = "text";
    block = malloc(len);
    if (strcmp(kind, "overflow") == 0) {
        block[len] = 0;
    } else if (strcmp(kind, "copy") == 0) {
        memcpy(block, text, 2 * len);
    } else if (strcmp(kind, "write-after-free") == 0) {
        free(block);
        block[len / 2] = 0; /* cppcheck-suppress deallocuse */
    } else if (strcmp(kind, "double-free") == 0) {
        free(block);
        free(block); /* cppcheck-suppress doubleFree */
    } else if (strcmp(kind, "wild") == 0) {
        *(volatile char *)(uintptr_t)len = 0;
    } else {
        abort();
    }
    block = NULL;
}

__attribute__((visibility("default"))) int sqlite3_file_control(sqlite3 *db, const char *name,
                                                                int op, void *arg)
{
    int (*real)(sqlite3 *, const char *, int, void *) = NULL;
    const char *path = getenv("DQLITE_BUG");
    char kind[32] = "";
    if (op == SQLITE_FCNTL_JOURNAL_POINTER && path != NULL && sqlite3_total_changes(db) == 0 &&
        readlink(path, kind, sizeof kind - 1) > 0 && unlink(path) == 0) {
        planted_bug(kind);
    }
    *(void **)&real = dlsym(RTLD_NEXT, "sqlite3_file_control");
    return real(db, name, op, arg);
}
