/* SPDX-License-Identifier: Apache-2.0 */
/* A node of `make rocksdb`: one replica of the engine on RocksDB, in the current directory, with
 * the default policy. A request is one datagram on loopback, and so is its reply:
 *
 *     SET KEY VALUE     OK once the write is acknowledged
 *     INFO              a JSON object
 *     DUMP              OK once all pairs are in the file "dump"
 *     PLANT PLACE BUG   OK; the bug then strikes once, in the next apply or compaction
 *
 * Any other reply is an error. A planted bug is kept in memory alone, so a restart forgets it. */
#include "bug.h"
#include "rocksdb.h"

#include <err.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
#include <uv.h>

#define NODES 3

enum bug { NO_BUG, OVERFLOW, MEMCPY, AFTER_FREE, WILD, BUGS };
static const char *const bug_names[BUGS] = {"", "overflow", "memcpy", "after-free", "wild"};

static rguard_replica *replica;
static uv_udp_t server;
static atomic_int bug_in_apply, bug_in_compaction;
/* Compactions have read this many values. */
static atomic_ulong compacted;
static int (*engine_load)(void *user, const struct rguard_load *what);

static void must(int rv, const char *what)
{
    if (rv != 0) {
        errx(1, "%s: %s", what, rguard_strerror(rv));
    }
}

/* ---- the engine, with its bugs --------------------------------------------------------------- */

/* Copies @value to the heap and frees the copy. It does so wrongly if a bug is @planted. */
static void copy_and_free(const char *value, atomic_int *planted)
{
    const int bug = atomic_exchange(planted, NO_BUG);
    const size_t len = strlen(value) + 1;
    char *copy = strdup(value);
    must(copy != NULL ? 0 : -ENOMEM, "a copy");
    if (bug == OVERFLOW) {
        bug_named("zero")(copy + len, 1);
    } else if (bug == MEMCPY) {
        bug_named("memcpy")(copy, len + 16);
    } else if (bug == WILD) {
        bug_named("store")((char *)(uintptr_t)len, 1);
    }
    engine_free(copy);
    if (bug == AFTER_FREE) {
        bug_named("store")(copy, 8);
    }
}

static void compacting(const char *value)
{
    compacted++;
    copy_and_free(value, &bug_in_compaction);
}

/* A command is a key and its value, each with its NUL. */
static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)len, (void)result;
    const char *key = cmd, *value = key + strlen(key) + 1;
    engine_put(key, value);
    copy_and_free(value, &bug_in_apply);
    return 0;
}

/* While the file "die-after-load" exists, the process is killed as soon as it has loaded a leader's
 * checkpoint, before the library has learnt of that. */
static int load(void *user, const struct rguard_load *what)
{
    int rv = engine_load(user, what);
    if (rv == 0 && what->reason == RGUARD_LOAD_LEADER && access("die-after-load", F_OK) == 0) {
        raise(SIGKILL);
    }
    return rv;
}

/* ---- requests -------------------------------------------------------------------------------- */

static void reply(const struct sockaddr *to, const char *text)
{
    const uv_buf_t bytes = {(char *)(uintptr_t)text, strlen(text)};
    (void)uv_udp_try_send(&server, &bytes, 1, to);
}

static void reply_status(const struct sockaddr *to, int status)
{
    reply(to, status == 0 ? "OK" : rguard_strerror(status));
}

static void on_applied(void *client, int status, void *result, uint64_t index)
{
    (void)result, (void)index;
    reply_status(client, status);
    free(client);
}

static void set(const struct sockaddr *from, char *pair)
{
    const size_t len = strlen(pair) + 1;
    char *value = pair;
    struct sockaddr_in *client = malloc(sizeof *client);
    must(client != NULL ? 0 : -ENOMEM, "a request");
    memcpy(client, from, sizeof *client);
    strsep(&value, " ");
    int rv = value != NULL && pair[0] != '\0'
                 ? rguard_propose(replica, pair, len, on_applied, client)
                 : -EINVAL;
    if (rv != 0) {
        on_applied(client, rv, NULL, 0);
    }
}

static void info(const struct sockaddr *from)
{
    char text[512];
    struct rguard_replica_info i = {.size = sizeof i};
    must(rguard_replica_info(replica, &i), "rguard_replica_info");
    snprintf(text, sizeof text,
             "{\"leads\":%d,\"term\":%lu,\"applied\":%lu,\"digest\":%lu,\"violations\":%lu,"
             "\"reloads\":%lu,\"restarts\":%lu,\"pid\":%d,\"compacted\":%lu}",
             i.role == RGUARD_ROLE_LEADER, i.term, i.applied_index, i.digest, i.violations,
             i.reloads, i.restarts, getpid(), (unsigned long)compacted);
    reply(from, text);
}

static int dump(void *user)
{
    (void)user;
    FILE *out = fopen("dump", "we");
    if (out == NULL) {
        return -errno;
    }
    rocks_dump(out);
    return fclose(out) == 0 ? 0 : -errno;
}

static int plant(char *bug)
{
    const char *place = strsep(&bug, " ");
    atomic_int *planted = strcmp(place, "apply") == 0        ? &bug_in_apply
                          : strcmp(place, "compaction") == 0 ? &bug_in_compaction
                                                             : NULL;
    for (int i = OVERFLOW; planted != NULL && bug != NULL && i < BUGS; i++) {
        if (strcmp(bug, bug_names[i]) == 0) {
            *planted = i;
            return 0;
        }
    }
    return -EINVAL;
}

static void on_room(uv_handle_t *handle, size_t wanted, uv_buf_t *room)
{
    (void)handle, (void)wanted;
    static char request[1 << 16];
    *room = (uv_buf_t){request, sizeof request - 1};
}

static void on_request(uv_udp_t *handle, ssize_t n, const uv_buf_t *room,
                       const struct sockaddr *from, unsigned flags)
{
    (void)handle, (void)flags;
    if (n <= 0) {
        return;
    }
    char *rest = room->base;
    rest[n] = '\0';
    const char *verb = strsep(&rest, " ");
    if (strcmp(verb, "SET") == 0 && rest != NULL) {
        set(from, rest);
    } else if (strcmp(verb, "INFO") == 0) {
        info(from);
    } else if (strcmp(verb, "DUMP") == 0) {
        reply_status(from, rguard_replica_read(replica, dump, NULL));
    } else {
        reply_status(from, strcmp(verb, "PLANT") == 0 && rest != NULL ? plant(rest) : -EINVAL);
    }
}

/* ---- start and end --------------------------------------------------------------------------- */

static void on_closed(void *user)
{
    (void)user;
    engine_close();
    exit(0);
}

static void on_term(uv_signal_t *term, int signo)
{
    (void)signo;
    uv_signal_stop(term);
    uv_udp_recv_stop(&server);
    rguard_replica_close(replica, on_closed, NULL);
}

static void on_log(void *user, int level, const char *line)
{
    (void)user, (void)level;
    warnx("%s", line);
}

static void on_event(void *user, const char *json)
{
    on_log(user, RGUARD_LOG_INFO, json);
}

static void serve(const char *port)
{
    static uv_signal_t term;
    struct sockaddr_in at;
    must(uv_ip4_addr("127.0.0.1", atoi(port), &at), port);
    must(uv_udp_init(uv_default_loop(), &server), port);
    must(uv_udp_bind(&server, (struct sockaddr *)&at, 0), port);
    must(uv_udp_recv_start(&server, on_room, on_request), port);
    must(uv_signal_init(server.loop, &term), "SIGTERM");
    must(uv_signal_start(&term, on_term, SIGTERM), "SIGTERM");
    uv_run(server.loop, UV_RUN_DEFAULT);
}

int main(int argc, char **argv)
{
    const unsigned long id = argc == 3 + NODES ? strtoul(argv[1], NULL, 10) : 0;
    if (id < 1 || id > NODES) {
        errx(64, "usage: rocksdb-node 1|2|3 CLIENT-PORT ADDRESS-1 ADDRESS-2 ADDRESS-3");
    }
    static struct raft raft;
    struct rguard_engine engine = {.size = sizeof engine, .apply = apply};
    const struct rguard_peer peers[NODES] = {{1, argv[3]}, {2, argv[4]}, {3, argv[5]}};
    const struct rguard_replica_options options = {.size = sizeof options,
                                                   .raft = &raft,
                                                   .loop = uv_default_loop(),
                                                   .dir = "raft",
                                                   .id = id,
                                                   .address = peers[id - 1].address,
                                                   .peers = peers,
                                                   .n_peers = NODES,
                                                   .engine = &engine,
                                                   .election_ms = 500,
                                                   .heartbeat_ms = 20,
                                                   .snapshot_threshold = 400,
                                                   .snapshot_trailing = 200,
                                                   .digest_every = 64,
                                                   .log = on_log,
                                                   .event = on_event};
    char why[512] = "";
    rocks_compacting = compacting;
    engine_open(&engine);
    engine_load = engine.load;
    engine.load = load;
    must(rguard_replica_open(&options, &replica, why, sizeof why), why);
    must(rguard_replica_start(replica, why, sizeof why), why);
    serve(argv[2]);
}
