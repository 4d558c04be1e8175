/* SPDX-License-Identifier: Apache-2.0 */
/* Configures failpoints from the RGUARD_FAILPOINTS* environment variables.
 *
 * Invariant: everything that can be wrong is found before anything is armed; on an error nothing is
 * armed, nothing listens and no journal is open. */
#include "failpoints/control/env.h"

#include "failpoints/control/control.h"
#include "failpoints/sites/journal.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <ctype.h>
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "guard/support/words.h"

static int read_allow(struct rguard_fp_error *err)
{
    static const char name[] = "RGUARD_FAILPOINTS_ALLOW";
    const char *text = rguard__fp_env(name);
    const int choice = text != NULL ? rguard__choice(text, "destructive, safe or none") : 0;
    if (choice < 0) {
        return rguard__fp_error(err, RGUARD_ESPEC, 0, strlen(text),
                                "%s: expected destructive, safe or none", name);
    }
    rguard__fp_set_allow(choice == 0 ? FP_ALLOW_ALL : choice == 1 ? FP_ALLOW_SAFE : FP_ALLOW_NONE);
    return 0;
}

/* Reads the seed and the node's name. The name goes into paths and random draws, so it is limited
 * to [A-Za-z0-9_.-]. */
static int read_seed(struct rguard_fp_error *err)
{
    const char *node = rguard__fp_env("RGUARD_FAILPOINTS_NODE");
    node = node != NULL ? node : "";
    size_t len = strlen(node);
    for (size_t i = 0; i < len; i++) {
        if (i == FP_MAX_NODE ||
            (!isalnum((unsigned char)node[i]) && strchr("_.-", node[i]) == NULL)) {
            return rguard__fp_error(err, RGUARD_ESPEC, i, 1,
                                    "RGUARD_FAILPOINTS_NODE: expected at most %u letters, digits "
                                    "or any of _ . -",
                                    FP_MAX_NODE);
        }
    }
    const char *text = rguard__fp_env("RGUARD_FAILPOINTS_SEED");
    uint64_t seed = text != NULL ? 0 : rguard__fp_seed().value;
    if (text != NULL) {
        char *end;
        errno = 0;
        seed = strtoull(text, &end, 0);
        if (!isdigit((unsigned char)*text) || *end != '\0' || errno != 0) {
            return rguard__fp_error(err, RGUARD_ESPEC, (size_t)(end - text), 1,
                                    "RGUARD_FAILPOINTS_SEED: expected a number of 64 bits");
        }
    }
    rguard__fp_set_seed(seed, node);
    return 0;
}

static int fail_path(struct rguard_fp_error *err, int code, const char *name, const char *path)
{
    return rguard__fp_error(err, code, 0, 0, "%s: %.60s: %.60s", name, path, rguard_strerror(code));
}

static int plan_file(struct fp_plan **plan, struct rguard_fp_error *err)
{
    char *text;
    struct rguard_fp_error why;
    int rv = rguard__fp_env_file(&text, err);
    if (text != NULL && (rv = rguard__fp_plan(NULL, text, plan, &why)) != 0) {
        rguard__fp_error(err, rv, why.offset, why.length, "RGUARD_FAILPOINTS_FILE: line %zu: %s",
                         rguard__fp_position(text, why.offset).line, why.message);
    }
    free(text);
    return rv;
}

static int plan_variable(struct fp_plan **plan, struct rguard_fp_error *err)
{
    const char *config = rguard__fp_env("RGUARD_FAILPOINTS");
    return config == NULL ? 0 : rguard__fp_plan(NULL, config, plan, err);
}

static int open_journal(const char *path)
{
    struct fp_seed seed = rguard__fp_seed();
    return rguard__fp_journal_open(path, seed.value, seed.node);
}

/* If the variable @name is set, expands it as a path template and passes the result to @open_it. */
static int open_path(const char *name, int (*open_it)(const char *path),
                     struct rguard_fp_error *err)
{
    if (rguard__fp_env(name) == NULL) {
        return 0;
    }
    char path[PATH_MAX];
    struct rguard_fp_error why;
    int rv =
        rguard__fp_expand(rguard__fp_env(name), rguard__fp_seed().node, path, sizeof path, &why);
    if (rv != 0) {
        return rguard__fp_error(err, rv, why.offset, why.length, "%s: %.100s", name, why.message);
    }
    rv = open_it(path);
    return rv == 0 ? 0 : fail_path(err, rv, name, path);
}

int rguard_fp_init_from_env(struct rguard_fp_error *err)
{
    struct fp_plan *file = NULL;
    struct fp_plan *variable = NULL;
    int rv = read_seed(err);
    if (rv != 0) {
        return rv;
    }
    rv = read_allow(err);
    if (rv != 0) {
        return rv;
    }
    rv = plan_file(&file, err);
    if (rv != 0) {
        return rv;
    }
    rv = plan_variable(&variable, err);
    if (rv != 0) {
        goto drop;
    }
    rv = open_path("RGUARD_FAILPOINTS_JOURNAL", open_journal, err);
    if (rv != 0) {
        goto drop;
    }
    rv = open_path("RGUARD_FAILPOINTS_SOCK", rguard_fp_listen, err);
    if (rv != 0) {
        goto close;
    }
    if (!rguard__fp_plan_carry(variable, 0) || !rguard__fp_plan_carry(file, 1)) {
        fputs(
            "raftguard: too many failpoints have counts; some begin again at a restart in place\n",
            stderr);
    }
    if (file != NULL || variable != NULL) {
        rguard__fp_plan_publish(file);
        rguard__fp_plan_publish(variable); /* last, so that it wins */
        rguard__fp_banner("environment");
    }
    rguard__fp_env_used();
    return 0;
close:
    rguard__fp_journal_close();
drop:
    rguard__fp_plan_drop(variable);
    rguard__fp_plan_drop(file);
    return rv;
}

void rguard_fp_fini(void)
{
    rguard__fp_unlisten();
    rguard_fp_off_all();
    rguard__fp_journal_close();
}

#endif
