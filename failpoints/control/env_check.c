/* SPDX-License-Identifier: Apache-2.0 */
/* Reads the RGUARD_FAILPOINTS* variables, and tells the user of those that have no effect. A fault
 * test would otherwise pass although no fault was injected. This file is part of every build. */
#include "failpoints/control/env.h"

#include "failpoints/language/language.h"
#include "guard/support/environment.h"
#include "guard/support/output.h"

#include <errno.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* This is true once the variables have been acted on, or the user has been told that they are not. */
static atomic_bool settled;

const char *rguard__fp_env(const char *name)
{
    const char *value = rguard__getenv(name);
    return value != NULL && *value != '\0' ? value : NULL;
}

/* Reads at most one byte more than a config may have, so that the parser refuses a longer file. */
static int read_lines(const char *path, char *text, struct rguard_fp_error *err)
{
    static const char name[] = "RGUARD_FAILPOINTS_FILE";
    FILE *f = text != NULL ? fopen(path, "re") : NULL;
    if (f == NULL) {
        const int rv = text != NULL ? -errno : -ENOMEM;
        return rguard__fp_error(err, rv, 0, 0, "%s: %.60s: %.60s", name, path, rguard_strerror(rv));
    }
    const size_t len = fread(text, 1, FP_MAX_TEXT + 1, f);
    const bool failed = ferror(f);
    fclose(f);
    if (failed) {
        return rguard__fp_error(err, -EIO, 0, 0, "%s: %.60s: cannot be read", name, path);
    }
    for (char *cr = text; (cr = strchr(cr, '\r')) != NULL; cr++) {
        *cr = cr[1] == '\n' ? ' ' : '\n'; /* A lone CR also ends a line, and with it a comment. */
    }
    if (strlen(text) != len) {
        return rguard__fp_error(err, RGUARD_ESPEC, strlen(text), 1,
                                "%s: line %zu: a NUL byte; save the file as UTF-8", name,
                                rguard__fp_position(text, strlen(text)).line);
    }
    return 0;
}

int rguard__fp_env_file(char **text, struct rguard_fp_error *err)
{
    const char *path = rguard__fp_env("RGUARD_FAILPOINTS_FILE");
    char *lines = path != NULL ? calloc(1, FP_MAX_TEXT + 2) : NULL;
    int rv = path != NULL ? read_lines(path, lines, err) : 0;
    if (rv != 0 || (lines != NULL && rguard__fp_config_is_empty(lines))) {
        free(lines);
        lines = NULL;
    }
    *text = lines;
    return rv;
}

void rguard__fp_env_used(void)
{
    atomic_store(&settled, true);
}

/* Returns RGUARD_ENOTSUP if a variable arms anything. A file that cannot be read may do so. */
static int refuse_faults(struct rguard_fp_error *err)
{
    char *file = NULL;
    const char *name = "RGUARD_FAILPOINTS";
    bool arms = rguard__fp_env(name) != NULL;
    if (!arms) {
        name = "RGUARD_FAILPOINTS_FILE";
        arms = rguard__fp_env_file(&file, NULL) != 0 || file != NULL;
        free(file);
    }
    return !arms ? 0
                 : rguard__fp_error(err, RGUARD_ENOTSUP, 0, strlen(rguard__fp_env(name)),
                                    "%s is set, but this build has no failpoints", name);
}

int rguard__fp_env_check(struct rguard_fp_error *err)
{
    static const char *const names[] = {"RGUARD_FAILPOINTS",      "RGUARD_FAILPOINTS_FILE",
                                        "RGUARD_FAILPOINTS_SOCK", "RGUARD_FAILPOINTS_JOURNAL",
                                        "RGUARD_FAILPOINTS_SEED", "RGUARD_FAILPOINTS_NODE",
                                        "RGUARD_FAILPOINTS_ALLOW"};
#ifdef RGUARD_NO_FAILPOINTS
    if (rguard_fp_compiled()) {
        return 0; /* The program has linked librguard-fp.a, and the variables are meant for that. */
    }
#endif
    int rv = rguard_fp_compiled() ? 0 : refuse_faults(err);
    if (rv != 0 || atomic_exchange(&settled, true)) {
        return rv;
    }
    const char *why = rguard_fp_compiled() ? "rguard_fp_init_from_env() was not called, or failed"
                                           : "this build has no failpoints";
    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        if (rguard__fp_env(names[i]) != NULL) {
            rguard__output((const char *[]){"raftguard: ", names[i], " has no effect: ", why, "\n"},
                           5, false);
        }
    }
    return 0;
}
