/* SPDX-License-Identifier: Apache-2.0 */
/* One node of a replicated SQLite. rguard_main() has the flags, the HTTP port and the signals. No
 * policy is chosen, because with the guarded heap a memory fault restarts the process.
 *
 *     cc -O2 -g *.c $(pkg-config --cflags --libs raftguard-main raftguard-heap sqlite3) -o example-sqlite
 */
#define _GNU_SOURCE 1
#include <err.h>
#include <raftguard/raftguard.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/param.h>
#include <uv.h>

#include "engine.h"
#include "server.h"

/* ---- planted faults -------------------------------------------------------------------------- */

static const char *guilty = "";

static const char *take_guilty(void *user, const char *text)
{
    (void)user;
    guilty = text;
    return NULL;
}

/* The failpoint kv/keep has a command allocate a block and keep it. kv/older has a later command
 * write past the end of that block with plain stores, as many bytes as its return() says. */
static void err_on_older_block(void)
{
    enum { BYTES = 64 };
    static volatile char *kept;
    if (RGUARD_FP_IF("kv/keep", "the engine keeps a block for later commands")) {
        /* The first blocks of a call path get guard pages, which most blocks of a store lack. */
        for (int i = 0; i < 1000; i++) {
            sqlite3_free((void *)(uintptr_t)kept);
            kept = sqlite3_malloc(BYTES);
        }
    }
    const char *text = RGUARD_FP_TEXT("kv/older", "the engine overruns the block that it has kept");
    const long excess = text != NULL && kept != NULL ? MIN(strtol(text, NULL, 10), 4096) : 0;
    for (long i = 0; i < excess; i++) {
        kept[BYTES + i] = 'x';
    }
}

/* Adds the failpoints that commit memory errors on request. They can fire only in a program that
 * is linked with the test library. Without them, give sql_engine to the service as it is. */
static int apply_and_err(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    const int rc = sql_engine.apply(user, index, cmd, len, result);
    if (rc == 0 && memmem(cmd, len, guilty, strlen(guilty)) != NULL) {
        RGUARD_FP_PLANT_HEAP(sqlite3_malloc, sqlite3_free);
        RGUARD_FP_PLANT();
        err_on_older_block();
    }
    return rc;
}

/* ---- the node -------------------------------------------------------------------------------- */

static const char *take_defaults(void *user, const char *word)
{
    (void)user;
    const bool is_known = strcasecmp(word, "library") == 0 || strcasecmp(word, "example") == 0;
    return is_known ? NULL : "example or library";
}

static const struct rguard_flag flags[] = {
    {"defaults", "example|library", "has no effect; scripts for 0.9 pass it", take_defaults},
    {"guilty", "TEXT", "only commands that contain TEXT reach the engine's failpoints",
     take_guilty}};

static int configure(void *user, struct rguard_replica_options *o)
{
    (void)user;
    server_check_address(rguard_flag_value("listen"));
    o->loop = uv_default_loop(); /* The clients share the replica's loop. */
    /* A leader takes up to five seconds of work, and a request may have to outlast elections. */
    deadline_ms = 5000 + 3 * MIN(o->election_ms != 0 ? o->election_ms : 1000, 1000000);
    return 0;
}

int main(int argc, char **argv)
{
    const int rc = sql_open("CREATE TABLE kv(key TEXT PRIMARY KEY, value TEXT) WITHOUT ROWID");
    if (rc != 0) {
        errx(1, "SQLite: %s", rguard_strerror(rc));
    }
    struct rguard_engine engine = sql_engine;
    engine.apply = apply_and_err;
    const struct rguard_program program = {.size = sizeof program,
                                           .engine = &engine,
                                           .serve = server_start,
                                           .stop = server_stop,
                                           .configure = configure,
                                           .flags = flags,
                                           .n_flags = sizeof flags / sizeof *flags};
    return rguard_main(&program, argc, argv);
}
