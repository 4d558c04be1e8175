/* SPDX-License-Identifier: Apache-2.0 */
/* A replicated counter with a plain snapshot(), for test_forked_snapshot.py and
 * test_lone_snapshots.py. With the word "view", a worker calls it, so nothing may be applied meanwhile.
 *
 * snapshot() does what the file "snapshot" in the node's working directory says. If that begins with
 * "child ", it does so only in a forked child. Each call writes lines to standard error:
 *
 *     saving in=child|loop pid=N leads=0|1 at=MS
 *     saved at=MS */
#include "front_end.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>
#include <uv.h>

/* The state is larger than a pipe holds. Its first word is the count. */
static uint64_t state[(3 << 20) / 2 / sizeof(uint64_t)];
static const size_t last = sizeof state / sizeof *state - 1;
static pid_t parent;
static bool leads;
static struct rguard_replica_options options;
static rguard_arena *arena;
static char *volatile old_block;
static volatile size_t forty = 40;
static FILE *diary;
static char pending[BUFSIZ];
/* With the word "large", the state has these bytes too. */
static char *ballast;
enum { BALLAST_BYTES = 32 << 20 };

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)cmd, (void)len, (void)result;
    state[last] = ++state[0];
    return 0;
}

static long now_ms(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return t.tv_sec * 1000 + t.tv_nsec / 1000000;
}

/* Logs a line while a temporary file is open. Returns false if the line has landed in that. */
static bool logs_beside_a_file(void)
{
    FILE *files[64];
    struct stat found;
    bool are_empty = true;
    for (size_t i = 0; i < 64; i++) {
        files[i] = tmpfile();
    }
    fputs("a line of the child\n", diary);
    fflush(NULL);
    for (size_t i = 0; i < 64; i++) {
        are_empty = are_empty && fstat(fileno(files[i]), &found) == 0 && found.st_size == 0;
    }
    return are_empty;
}

static int misbehave(const char *how)
{
    if (strcmp(how, "crash") == 0) {
        *(volatile char *)forty = 1;
    } else if (strcmp(how, "exit") == 0) {
        exit(0);
    } else if (strcmp(how, "shrink") == 0) {
        free(ballast);
        ballast = NULL;
    } else if (strcmp(how, "overrun") == 0) {
        old_block[forty] = 1;
    } else if (strcmp(how, "slow") == 0) {
        usleep(150000);
    } else if (strcmp(how, "log") == 0) {
        return logs_beside_a_file() ? 0 : -EDOM;
    } else if (strcmp(how, "buffer") == 0) {
        setvbuf(stderr, pending, _IOFBF, sizeof pending);
        fputs("a line of the parent\n", stderr);
        fputs("a line of the parent\n", diary);
    } else if (strcmp(how, "flush") == 0) {
        fflush(NULL);
    } else if (strcmp(how, "change") == 0) {
        memset(ballast, 2, BALLAST_BYTES);
    }
    while (strcmp(how, "hang") == 0) {
        pause();
    }
    if (strcmp(how, "delegate") == 0) {
        (void)!system("while [ -e snapshot ]; do sleep 0.05; done");
    }
    for (size_t page = 0;
         (strcmp(how, "wait") == 0 || strcmp(how, "fill") == 0) && access("snapshot", F_OK) == 0;
         page++) {
        if (strcmp(how, "fill") == 0) {
            ballast[page / 10 * 4096 % BALLAST_BYTES]++;
        }
        usleep(1000);
    }
    return strcmp(how, "damaged") == 0 ? RGUARD_ECHECKSUM : 0;
}

static int snapshot(void *user, void **data, size_t *len)
{
    char how[32] = "";
    const bool is_child = getpid() != parent;
    const int fd = open("snapshot", O_RDONLY);
    (void)user;
    if (fd >= 0) {
        (void)!read(fd, how, sizeof how - 1);
        close(fd);
    }
    dprintf(2, "saving in=%s pid=%d leads=%d at=%ld\n", is_child ? "child" : "loop", getpid(),
            leads, now_ms());
    char *copy = ballast != NULL ? malloc(sizeof state + BALLAST_BYTES) : NULL;
    if (copy != NULL) {
        memcpy(copy + sizeof state, ballast, BALLAST_BYTES);
        dprintf(2, "copied\n");
    }
    const int rv = misbehave(is_child && strncmp(how, "child ", 6) == 0 ? how + 6 : how);
    dprintf(2, "saved at=%ld\n", now_ms());
    if (rv != 0) {
        free(copy);
        return rv;
    }
    *len = sizeof state + (copy != NULL ? BALLAST_BYTES : 0);
    *data = copy != NULL ? copy : malloc(*len);
    return *data != NULL ? memcpy(*data, state, sizeof state), 0 : -ENOMEM;
}

static int restore(void *user, const void *data, size_t len)
{
    (void)user;
    memset(state, 0, sizeof state);
    if (len > 0) {
        memcpy(state, data, sizeof state);
    }
    dprintf(2, "restored count=%llu\n", (unsigned long long)state[last]);
    return 0;
}

static int view_open(void *user, uint64_t index, void **view)
{
    (void)user, (void)index, (void)view;
    return 0;
}

static int view_write(void *user, void *view, rguard_stream *out)
{
    void *data = NULL;
    size_t len = 0;
    int rv = snapshot(user, &data, &len);
    (void)view;
    rv = rv != 0 ? rv : rguard_stream_write(out, data, len);
    free(data);
    return rv;
}

static void view_close(void *user, void *view)
{
    (void)user, (void)view;
}

static uint64_t count(void)
{
    return state[0];
}

static uint64_t digest(void *user)
{
    (void)user;
    return state[0] + state[last];
}

static int commit(void *user, const struct rguard_mark *mark)
{
    (void)user, (void)mark;
    return 0;
}

static int durable(void *user, struct rguard_mark *mark)
{
    (void)user, (void)mark;
    return 0;
}

static void on_snapshot(void *user, int status, uint64_t index)
{
    (void)user;
    printf("%d %llu\n", status, (unsigned long long)index);
}

static void on_elected(void *slot)
{
    (void)rguard_replica_snapshot(*(rguard_replica **)slot, NULL, NULL);
    say(NULL, 0, "another replica wants a snapshot");
}

/* Opens another lone replica of the same engine, which takes a snapshot once it leads. */
static int open_another(const char *address)
{
    const struct rguard_peer self = {1, strdup(address)};
    struct rguard_replica_options o = options;
    o.loop = uv_default_loop();
    o.dir = o.address = self.address;
    o.peers = &self;
    o.role_changed = NULL;
    o.elected = on_elected;
    o.log_user = malloc(sizeof(rguard_replica *));
    const int rv = mkdir(o.dir, 0700) != 0 ? -errno : rguard_replica_open(&o, o.log_user, NULL, 0);
    return rv != 0 ? rv : rguard_replica_start(*(rguard_replica **)o.log_user, NULL, 0);
}

static int strike(const char *what)
{
    if (strcmp(what, "snapshot") == 0) {
        const int rv = rguard_replica_snapshot(own_replica(), on_snapshot, NULL);
        return rv != 0 ? rv : ANSWERS_LATER;
    }
    if (strcmp(what, "begin") == 0) {
        return rguard_replica_snapshot(own_replica(), NULL, NULL);
    }
    if (strncmp(what, "open ", 5) == 0) {
        return open_another(what + 5);
    }
    if (strcmp(what, "close") == 0) {
        rguard_replica_close(own_replica(), NULL, NULL);
        return 0;
    }
    return misbehave(what);
}

static void on_event(void *user, const char *json)
{
    say(user, 0, json);
}

static void on_role(void *user, int role, uint64_t leader)
{
    (void)user, (void)leader;
    leads = role == RGUARD_ROLE_LEADER;
}

static void configure(struct rguard_replica_options *o)
{
    static struct rguard_engine engine = {.size = sizeof engine,
                                          .apply = apply,
                                          .snapshot = snapshot,
                                          .restore = restore,
                                          .digest = digest};
    parent = getpid();
    old_block = malloc(forty);
    diary = fopen("diary", "ae");
    ballast = has("large") ? memset(malloc(BALLAST_BYTES), 1, BALLAST_BYTES) : NULL;
    engine.flags = has("fork") ? RGUARD_ENGINE_FORK : 0;
    if (has("view")) {
        engine.view_open = view_open;
        engine.view_write = view_write;
        engine.view_close = view_close;
    }
    if (has("durable")) {
        engine.commit = commit;
        engine.durable = durable;
    }
    if (has("arena") || has("alias")) {
        const struct rguard_arena_options a = {
            .size = sizeof a,
            .name = "state",
            .bytes = 1 << 20,
            .seal = has("alias") ? RGUARD_SEAL_ALIAS : RGUARD_SEAL_CANARY};
        engine.arenas = &arena;
        engine.n_arenas = rguard_arena_create(&a, &arena) == 0;
    }
    if (has("no_sigchld")) {
        signal(SIGCHLD, SIG_IGN);
    }
    o->engine = &engine;
    o->event = on_event;
    o->role_changed = on_role;
    o->policy = RGUARD_POLICY_RESTART;
    o->election_ms = has("hasty") ? 150 : 1000;
    o->heartbeat_ms = 20;
    o->watch = has("watch");
    o->apply_timeout_ms = has("patient") ? UINT64_MAX : 0;
    o->snapshot_threshold = has("often") ? 10 : 0;
    options = *o;
}

const struct node_engine node_engine = {.configure = configure, .count = count, .strike = strike};
