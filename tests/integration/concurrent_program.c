/* SPDX-License-Identifier: Apache-2.0 */
/* The program of test_concurrent_queries.py. Its engine counts commands, and allows queries beside apply(). It aborts
 * if a load, a rollback or the close runs beside a body. A client sends one of these lines:
 *
 *     add, fail      a command, of which the second returns an error in apply()
 *     big            a command of a megabyte
 *     wait           a command that stays in commit(), visibly, until the file "go" exists
 *     slow           a command that stays in apply() until that file exists
 *     spill          the same, but while the file "armed" exists it first overruns a new block into an older row
 *     exit           the client's thread calls exit()
 *     get            a query, which answers with the count
 *     hold           a query that reads the count only once the file "release" exists
 *     rows           a query that counts the overwritten rows, once that file exists
 *     null, overrun  a query that follows a null pointer, or writes behind a block, once that file exists
 *
 * FLAGS in the environment adds engine flags, and APPLY_TIMEOUT_MS and READ_TIMEOUT_MS set those options. */
#include <raftguard/main.h>

#include <errno.h>
#include <inttypes.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

static rguard_service *service;
static _Atomic uint64_t count;
static uint64_t pending;
static bool waits;
static atomic_uint bodies;
/* The first command makes these rows of zeros, and no other may change them. */
enum { ROWS = 2000, ROW_BYTES = 200 };
static char *rows[ROWS];

static bool is(const void *text, size_t len, const char *word)
{
    return len == strlen(word) && memcmp(text, word, len) == 0;
}

static void await_file(const char *name)
{
    fprintf(stderr, "hook: awaits %s\n", name);
    while (access(name, F_OK) != 0) {
        usleep(1000);
    }
}

static void require_no_body(const char *what)
{
    fprintf(stderr, "hook: %s%s\n", what, bodies > 0 ? " beside a body" : "");
    if (bodies > 0) {
        abort();
    }
}

/* Leaves a free slot between any two rows. */
static void make_rows(void)
{
    static void *volatile between[ROWS];
    for (size_t i = 0; i < ROWS; i++) {
        between[i] = malloc(ROW_BYTES);
        rows[i] = calloc(1, ROW_BYTES);
    }
    for (size_t i = 0; i < ROWS; i++) {
        free(between[i]);
    }
}

/* Allocates until a block lies just before a row, and writes on into that row. */
static void spill(void)
{
    static volatile char *volatile block;
    for (unsigned tries = 0; tries < 10 * ROWS; tries++) {
        block = malloc(ROW_BYTES);
        for (size_t i = 0; i < ROWS; i++) {
            const uintptr_t distance = (uintptr_t)rows[i] - (uintptr_t)block;
            if (distance < 2 * ROW_BYTES) {
                for (size_t at = 0; at <= distance; at++) {
                    block[at] = 'x';
                }
                return;
            }
        }
    }
}

static uint64_t overwritten_rows(void)
{
    uint64_t n = 0;
    for (size_t i = 0; i < ROWS; i++) {
        n += rows[i][0] != 0;
    }
    return n;
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)result;
    pending = 1;
    waits = is(cmd, len, "wait");
    if (rows[0] == NULL) {
        make_rows();
    }
    if (is(cmd, len, "spill") && unlink("armed") == 0) {
        spill();
    }
    if (is(cmd, len, "spill") || is(cmd, len, "slow")) {
        await_file("go");
    }
    return is(cmd, len, "fail") && unlink("armed") == 0 ? -EIO : 0;
}

static int commit(void *user, const struct rguard_mark *mark)
{
    (void)user, (void)mark;
    count += pending;
    if (pending != 0 && waits) {
        await_file("go");
    }
    pending = 0;
    return 0;
}

static void rollback(void *user)
{
    (void)user;
    require_no_body("rollback");
    pending = 0;
}

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    const uint64_t now = count;
    if ((*data = malloc(*len = sizeof now)) == NULL) {
        return -ENOMEM;
    }
    memcpy(*data, &now, sizeof now);
    return 0;
}

static int load(void *user, const struct rguard_load *what)
{
    uint64_t saved = 0;
    (void)user;
    require_no_body("load");
    const int rv = what->bytes > 0 ? rguard_stream_read(what->stream, &saved, sizeof saved) : 0;
    count = saved;
    return rv;
}

static uint64_t digest(void *user)
{
    (void)user;
    return count;
}

static int body(void *answer, const void *query, size_t len)
{
    static const int *volatile nowhere;
    bodies++;
    if (!is(query, len, "get")) {
        await_file("release");
    }
    *(uint64_t *)answer = is(query, len, "null")   ? (uint64_t)*nowhere
                          : is(query, len, "rows") ? overwritten_rows()
                                                   : count;
    volatile char *volatile block = is(query, len, "overrun") ? malloc(len) : NULL;
    if (block != NULL) {
        block[len] =
            'x'; /* The block stays, so that only the check after the body can find this. */
    }
    if (!is(query, len, "get")) {
        fprintf(stderr, "hook: has read %" PRIu64 "\n", *(uint64_t *)answer);
    }
    bodies--;
    return 0;
}

static void end_engine(void)
{
    require_no_body("close");
}

static void *talk(void *client)
{
    const int fd = (int)(intptr_t)client;
    static char big[1000000];
    char line[32];
    for (ssize_t n; (n = read(fd, line, sizeof line)) > 1;) {
        const size_t len = (size_t)n - 1;
        uint64_t answer = 0;
        if (is(line, len, "exit")) {
            exit(0);
        }
        const int rv = is(line, len, "big")
                           ? rguard_submit(service, big, sizeof big, 30000, NULL, NULL)
                       : is(line, len, "add") || is(line, len, "fail") || is(line, len, "wait") ||
                               is(line, len, "slow") || is(line, len, "spill")
                           ? rguard_submit(service, line, len, 30000, NULL, NULL)
                           : rguard_query(service, line, len, 120000, body, &answer);
        (void)(rv != 0 ? dprintf(fd, "ERR %s\n", rguard_strerror(rv))
                       : dprintf(fd, "%" PRIu64 "\n", answer));
    }
    close(fd);
    return NULL;
}

static int serve(void *user, rguard_service *svc, int listener)
{
    pthread_t thread;
    (void)user;
    service = svc;
    for (int fd; (fd = accept4(listener, NULL, NULL, SOCK_CLOEXEC)) >= 0;) {
        /* NOLINTNEXTLINE(performance-no-int-to-ptr): the pointer carries the descriptor. */
        if (pthread_create(&thread, NULL, talk, (void *)(intptr_t)fd) == 0) {
            pthread_detach(thread);
        }
    }
    return 0;
}

static uint64_t number_in(const char *variable)
{
    const char *text = getenv(variable);
    return text != NULL ? strtoull(text, NULL, 10) : 0;
}

static int configure(void *user, struct rguard_replica_options *options)
{
    (void)user;
    options->apply_timeout_ms = number_in("APPLY_TIMEOUT_MS");
    options->read_timeout_ms = number_in("READ_TIMEOUT_MS");
    options->snapshot_threshold = 16;
    options->snapshot_trailing = 4;
    return 0;
}

static void close_engine(void *user)
{
    (void)user;
    require_no_body("close");
}

int main(int argc, char **argv)
{
    const struct rguard_engine engine = {
        .size = sizeof engine,
        .apply = apply,
        .commit = commit,
        .rollback = rollback,
        .snapshot = snapshot,
        .load = load,
        .digest = digest,
        .flags = RGUARD_ENGINE_CONCURRENT_QUERIES | number_in("FLAGS")};
    const struct rguard_program program = {.size = sizeof program,
                                           .engine = &engine,
                                           .serve = serve,
                                           .configure = configure,
                                           .close = close_engine};
    return atexit(end_engine) == 0 ? rguard_main(&program, argc, argv) : EXIT_FAILURE;
}
