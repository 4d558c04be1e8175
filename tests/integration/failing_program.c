/* SPDX-License-Identifier: Apache-2.0 */
/* The example tally.c with callbacks that fail, for test_failed_callbacks.py. A file such as "exits-2" makes
 * member 2 fail in that way. */
#undef _GNU_SOURCE
#define main tally_main
int main(int argc, char **argv);
#include "examples/tally.c"
#undef main

#include <raftguard/main.h>
#include <sysexits.h>

static bool is_told(const char *how)
{
    char name[64];
    snprintf(name, sizeof name, "%s-%s", how, rguard_flag_value("id"));
    return access(name, F_OK) == 0;
}

static void *give_up(void *unused)
{
    (void)unused;
    exit(EX_SOFTWARE);
}

static int failing_apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    pthread_t thread;
    if (is_told("exits")) {
        give_up(NULL);
    }
    if (is_told("thread-exits") && pthread_create(&thread, NULL, give_up, NULL) == 0) {
        pthread_join(thread, NULL);
    }
    return is_told("refuses") ? -ENOMEM : apply(user, index, cmd, len, result);
}

static int view_open(void *user, uint64_t index, void **view)
{
    (void)index;
    if (is_told("save-aborts")) {
        abort();
    }
    return is_told("save-refuses") ? -ENOMEM : snapshot(user, view, &(size_t){0});
}

static int view_write(void *user, void *view, rguard_stream *out)
{
    (void)user;
    if (is_told("save-sleeps")) {
        usleep(800000);
    }
    return rguard_stream_write(out, view, sizeof sum);
}

static void view_close(void *user, void *view)
{
    (void)user;
    free(view);
}

static int configure(void *user, struct rguard_replica_options *options)
{
    (void)user;
    options->policy = RGUARD_POLICY_RESTART;
    options->on_repeat = RGUARD_REPEAT_TOLERATE;
    options->apply_timeout_ms = is_told("save-sleeps") ? 500 : 0;
    options->election_ms = 120;
    return 0;
}

int main(int argc, char **argv)
{
    const struct rguard_engine engine = {.size = sizeof engine,
                                         .apply = failing_apply,
                                         .view_open = view_open,
                                         .view_write = view_write,
                                         .view_close = view_close,
                                         .restore = restore,
                                         .digest = digest};
    const struct rguard_program program = {
        .size = sizeof program,
        .engine = &engine,
        .serve = serve,
        .configure = configure,
        .defaults = getenv("OLDER") != NULL ? RGUARD_DEFAULTS_0_7 : RGUARD_DEFAULTS_0_8};
    return rguard_main(&program, argc, argv);
}
