/* SPDX-License-Identifier: Apache-2.0 */
/* The cluster of one in which detect.c, census.c and once.c run their bugs. */
#include "solo.h"
#include "engine.h"

#include <dlfcn.h>
#include <err.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>
#include <uv.h>

static rguard_replica *replica;
static void (*apply_entry)(unsigned entry, uint64_t index);
static unsigned proposed, answered;
static const char *answer_line;
static bool snapshot_kept;

void say(const char *line)
{
    char text[PATH_MAX];
    int len = snprintf(text, sizeof text, "%s\n", line);
    if (write(STDOUT_FILENO, text, (size_t)len) != len) {
        err(1, "standard output");
    }
}

void must(int rv, const char *what)
{
    if (rv != 0) {
        errx(1, "%s: %s", what, rguard_strerror(rv));
    }
}

static int on_apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)result;
    unsigned entry;
    must(len == sizeof entry ? 0 : RGUARD_EPROTO, "an entry");
    memcpy(&entry, cmd, sizeof entry);
    apply_entry(entry, index);
    return 0;
}

static void on_answer(void *user, int status, void *result, uint64_t index)
{
    (void)user, (void)result, (void)index;
    must(status, "a proposal");
    answered++;
    if (answer_line != NULL) {
        say(answer_line);
    }
}

static void on_event(void *user, const char *json)
{
    (void)user;
    snapshot_kept |= strstr(json, "\"snapshot\"") != NULL && strstr(json, "\"taken\"") != NULL;
}

static void on_log(void *user, int level, const char *line)
{
    (void)user;
    if (level >= RGUARD_LOG_WARN) {
        /* warnx() writes in pieces, between which a report of another thread could begin. */
        fprintf(stderr, "%s: %s\n", program_invocation_short_name, line);
    }
}

static void on_closed(void *user)
{
    (void)user;
    replica = NULL;
}

rguard_replica *solo_open(const char *address, void (*apply)(unsigned entry, uint64_t index),
                          unsigned snapshot_after)
{
    static struct raft raft;
    struct rguard_engine engine = {.size = sizeof engine, .apply = on_apply};
    const struct rguard_peer self = {1, address};
    const struct rguard_replica_options options = {.size = sizeof options,
                                                   .raft = &raft,
                                                   .loop = uv_default_loop(),
                                                   .dir = "raft",
                                                   .id = self.id,
                                                   .address = address,
                                                   .peers = &self,
                                                   .n_peers = 1,
                                                   .engine = &engine,
                                                   .snapshot_threshold = snapshot_after,
                                                   .policy = RGUARD_POLICY_ALWAYS_ABORT,
                                                   .wal_segment_bytes = 128 << 10,
                                                   .log = on_log,
                                                   .event = on_event};
    char why[512] = "";
    Dl_info allocator;
    say(dladdr(dlsym(RTLD_DEFAULT, "malloc"), &allocator) != 0 ? allocator.dli_fname : "?");
    apply_entry = apply;
    must(mkdir(options.dir, 0700) == 0 ? 0 : -errno, options.dir);
    engine_open(&engine);
    must(rguard_replica_open(&options, &replica, why, sizeof why), why);
    must(rguard_replica_start(replica, why, sizeof why), why);
    return replica;
}

void solo_propose_up_to(unsigned end, const char *line)
{
    must(snapshot_kept ? RGUARD_ESTATE : 0, "a snapshot before the last entries");
    answer_line = line;
    while (answered < end) {
        int rv = proposed < end
                     ? rguard_propose(replica, &proposed, sizeof proposed, on_answer, NULL)
                     : RGUARD_EBUSY;
        if (rv == RGUARD_ENOTLEADER || rv == RGUARD_EBUSY) {
            uv_run(uv_default_loop(), UV_RUN_ONCE);
        } else {
            must(rv, "rguard_propose");
            proposed++;
        }
    }
}

void solo_await_snapshot(void)
{
    while (!snapshot_kept) {
        uv_run(uv_default_loop(), UV_RUN_ONCE);
    }
}

void solo_close(void)
{
    rguard_replica_close(replica, on_closed, NULL);
    while (replica != NULL) {
        uv_run(uv_default_loop(), UV_RUN_ONCE);
    }
}
