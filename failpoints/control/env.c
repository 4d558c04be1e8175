/* SPDX-License-Identifier: Apache-2.0 */
/* The environment of a process with sites. Invariant: everything that can be wrong is found before
 * anything is armed; on an error nothing is armed, nothing listens and no journal is open. */
#include "failpoints/failpoint_internal.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <ctype.h>
#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static int plan_file(struct fp_plan **plan, struct rguard_fp_error *err);
static int read_allow(struct rguard_fp_error *err);
static int read_seed(struct rguard_fp_error *err);
static int open_journal(const char *node, struct rguard_fp_error *err);
static int open_socket(const char *node, struct rguard_fp_error *err);

/* An empty variable is an absent one; secure_getenv() finds nothing in a setuid process. */
static const char *env(const char *name)
{
    const char *value = secure_getenv(name);
    return value != NULL && *value != '\0' ? value : NULL;
}

int rguard_fp_init_from_env(struct rguard_fp_error *err)
{
    struct fp_plan *file = NULL;
    struct fp_plan *plan = NULL;
    char node[FP_MAX_NODE + 1];
    int rv = read_seed(err);
    rv = rv != 0 ? rv : read_allow(err);
    if (rv != 0) {
        return rv;
    }
    rguard__fp_seed(node);
    rv = plan_file(&file, err);
    if (rv != 0) {
        return rv;
    }
    const char *config = env("RGUARD_FAILPOINTS");
    if (config != NULL) {
        rv = rguard__fp_plan(NULL, config, &plan, err);
        if (rv != 0) {
            goto drop;
        }
    }
    rv = open_journal(node, err);
    if (rv != 0) {
        goto drop;
    }
    rv = open_socket(node, err);
    if (rv != 0) {
        goto close;
    }
    /* What the variable says wins over what the file says. */
    if (file != NULL) {
        rguard__fp_plan_publish(file);
    }
    if (plan != NULL) {
        rguard__fp_plan_publish(plan);
    }
    if (file != NULL || plan != NULL) {
        rguard__fp_banner("environment");
    }
    return 0;
close:
    rguard__fp_journal_close();
drop:
    rguard__fp_plan_drop(plan);
    rguard__fp_plan_drop(file);
    return rv;
}

void rguard_fp_fini(void)
{
    rguard__fp_unlisten();
    rguard_fp_off_all();
    rguard__fp_journal_close();
}

/* RGUARD_FAILPOINTS_FILE: at most as long as any config. */
static int plan_file(struct fp_plan **plan, struct rguard_fp_error *err)
{
    static const char name[] = "RGUARD_FAILPOINTS_FILE";
    const char *path = env(name);
    if (path == NULL) {
        return 0;
    }
    char *text = malloc(FP_MAX_TEXT + 2);
    FILE *f = text == NULL ? NULL : fopen(path, "re");
    if (f == NULL) {
        int rv = text == NULL ? -ENOMEM : -errno;
        free(text);
        return rguard__fp_error(err, rv, 0, 0, "%s: %.60s: %.60s", name, path, rguard_strerror(rv));
    }
    size_t n = fread(text, 1, FP_MAX_TEXT + 1, f);
    bool failed = ferror(f) != 0;
    fclose(f);
    text[n] = '\0';
    int rv = failed ? rguard__fp_error(err, -EIO, 0, 0, "%s: %.60s: cannot be read", name, path)
             : strlen(text) != n
                 ? rguard__fp_error(err, RGUARD_ESPEC, strlen(text), 1, "%s: a NUL byte", name)
                 : rguard__fp_plan(NULL, text, plan, err);
    free(text);
    return rv;
}

static int read_allow(struct rguard_fp_error *err)
{
    static const char name[] = "RGUARD_FAILPOINTS_ALLOW";
    const char *text = env(name);
    if (text == NULL || strcmp(text, "destructive") == 0) {
        rguard__fp_set_allow(FP_ALLOW_ALL);
    } else if (strcmp(text, "safe") == 0 || strcmp(text, "none") == 0) {
        rguard__fp_set_allow(*text == 's' ? FP_ALLOW_SAFE : FP_ALLOW_NONE);
    } else {
        return rguard__fp_error(err, RGUARD_ESPEC, 0, strlen(text),
                                "%s: expected destructive, safe or none", name);
    }
    return 0;
}

/* A node's name becomes part of paths and of decisions: [A-Za-z0-9_.-]. */
static int read_seed(struct rguard_fp_error *err)
{
    const char *node = env("RGUARD_FAILPOINTS_NODE");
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
    const char *text = env("RGUARD_FAILPOINTS_SEED");
    char ignored[FP_MAX_NODE + 1];
    uint64_t seed = text != NULL ? 0 : rguard__fp_seed(ignored);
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

static int expand_env(const char *name, const char *node, char *path, size_t cap,
                      struct rguard_fp_error *err)
{
    int rv = rguard__fp_expand(env(name), node, path, cap, err);
    if (rv != 0 && err != NULL) {
        char why[sizeof err->message];
        memcpy(why, err->message, sizeof why);
        snprintf(err->message, sizeof err->message, "%s: %.100s", name, why);
    }
    return rv;
}

static int fail_path(struct rguard_fp_error *err, int code, const char *name, const char *path)
{
    return rguard__fp_error(err, code, 0, 0, "%s: %.60s: %.60s", name, path, rguard_strerror(code));
}

static int open_journal(const char *node, struct rguard_fp_error *err)
{
    static const char name[] = "RGUARD_FAILPOINTS_JOURNAL";
    char path[PATH_MAX];
    if (env(name) == NULL) {
        return 0;
    }
    int rv = expand_env(name, node, path, sizeof path, err);
    if (rv != 0) {
        return rv;
    }
    char same[FP_MAX_NODE + 1];
    rv = rguard__fp_journal_open(path, rguard__fp_seed(same), node);
    return rv == 0 ? 0 : fail_path(err, rv, name, path);
}

static int open_socket(const char *node, struct rguard_fp_error *err)
{
    static const char name[] = "RGUARD_FAILPOINTS_SOCK";
    char path[PATH_MAX];
    if (env(name) == NULL) {
        return 0;
    }
    int rv = expand_env(name, node, path, sizeof path, err);
    if (rv != 0) {
        return rv;
    }
    rv = rguard_fp_listen(path);
    return rv == 0 ? 0 : fail_path(err, rv, name, path);
}

#endif
