/* SPDX-License-Identifier: Apache-2.0 */
/* Measures the library alone: three processes replicate a counter through the public API, and the
 * leader keeps a fixed number of commands in flight. All guards are on: a guard page, the
 * window with its undo log, digests, images, the scrub and the watchdog.
 *
 * The parent process only observes, through a shared page. It prints a figure only if all three
 * counters end equal, and hold every acknowledged command. */
#include <raftguard/raftlog.h>

#include <err.h>
#include <errno.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>
#include <uv.h>

#define NODES       3
#define MAX_BYTES   (1u << 20)
#define SAMPLES     (1u << 16)
#define PATIENCE_MS 60000

static const char usage[] =
    "usage: rguard-bench-counter DIR [SECONDS [IN_FLIGHT [BYTES]]]   (3, 4096, 16)\n"
    "Prints the commands a second that three replicas of a counter carry, as JSON.\n"
    "DIR is an empty directory on the disk to measure. The logs are left in it.";

struct counter
{
    uint64_t count, sum;
};

/* A node publishes these figures every 10 ms, and the parent reads them. */
struct report
{
    _Atomic uint64_t count, sum, violations;
    _Atomic uint64_t acknowledged, unknown;
    atomic_bool drained;
};

enum phase { WARMING, MEASURING, DRAINING, CLOSING };

static struct
{
    atomic_int phase;
    atomic_uint leaders, n_samples;
    struct report nodes[NODES];
    uint64_t latency_ns[SAMPLES];
} *shared;

static char addresses[NODES][32];
static unsigned long window = 4096, bytes = sizeof(struct counter);
static uint64_t acknowledged_before; /* The parent sets this when the measurement begins. */

/* The following is the state of one node's process. */
static rguard_arena *arena;
static rguard_replica *replica;
static struct counter *counter;
static uint64_t proposed, acknowledged, unknown;
static char why[512];
static uint8_t command[MAX_BYTES]; /* A command is a struct counter and then padding. */

static void must(int rc)
{
    if (rc != 0) {
        errx(1, "%s", why[0] != '\0' ? why : rguard_strerror(rc));
    }
}

/* ---- the engine ------------------------------------------------------------------------------ */

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)result;
    struct counter add;
    if (len != bytes) {
        return RGUARD_EPROTO;
    }
    memcpy(&add, cmd, sizeof add);
    rguard_touch(counter, sizeof *counter);
    counter->count += add.count;
    counter->sum += add.sum;
    return 0;
}

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    *len = sizeof *counter;
    if ((*data = malloc(*len)) == NULL) {
        return -ENOMEM;
    }
    memcpy(*data, counter, *len);
    return 0;
}

static int restore(void *user, const void *data, size_t len)
{
    (void)user;
    static const struct counter empty;
    int rc = len == 0 || len == sizeof empty ? rguard_arena_reset(arena) : RGUARD_EPROTO;
    if (rc == 0 && (rc = rguard_alloc(arena, sizeof empty, (void **)&counter)) == 0) {
        memcpy(counter, len > 0 ? data : &empty, sizeof empty);
    }
    return rc;
}

static uint64_t digest(void *user)
{
    (void)user;
    return counter->sum * 31 + counter->count;
}

/* ---- a node ---------------------------------------------------------------------------------- */

static void propose(void);

/* The user pointer of a sampled command is the time of its proposal; of the others it is NULL. */
static void on_applied(void *since, int status, void *result, uint64_t index)
{
    (void)result, (void)index;
    if (status != 0) {
        unknown++;
        return;
    }
    acknowledged++;
    if (since != NULL && shared->phase == MEASURING) {
        shared->latency_ns[shared->n_samples++ % SAMPLES] = uv_hrtime() - (uintptr_t)since;
    }
    propose();
}

/* Fills the window. A follower's proposal is refused, so only the leader has any in flight. */
static void propose(void)
{
    const uint64_t unsampled = window < 256 ? 0 : 255; /* Reading the clock must cost little. */
    while (proposed - acknowledged - unknown < window && shared->phase < DRAINING) {
        const struct counter add = {.count = 1, .sum = proposed};
        void *since = (proposed & unsampled) == 0 ? (void *)(uintptr_t)uv_hrtime() : NULL;
        memcpy(command, &add, sizeof add);
        if (rguard_propose(replica, command, bytes, on_applied, since) != 0) {
            return;
        }
        proposed++;
    }
}

static void on_elected(void *user)
{
    (void)user;
    shared->leaders++;
}

static void on_closed(void *user)
{
    (void)user;
    exit(0);
}

static void on_tick(uv_timer_t *timer)
{
    struct report *r = timer->data;
    struct rguard_replica_info info = {.size = sizeof info};
    const int phase = shared->phase;
    (void)rguard_replica_scrub(replica, 0);
    must(rguard_replica_info(replica, &info));
    propose();
    r->count = counter->count;
    r->sum = counter->sum;
    r->violations = info.violations;
    r->acknowledged = acknowledged;
    r->unknown = unknown;
    r->drained = phase >= DRAINING && proposed == acknowledged + unknown;
    if (phase == CLOSING) {
        uv_timer_stop(timer);
        rguard_replica_close(replica, on_closed, NULL);
    }
}

static void say(void *user, int level, const char *line)
{
    if (level >= RGUARD_LOG_WARN) {
        rguard_log_stderr(user, level, line);
    }
}

[[noreturn]] static void run_node(unsigned i)
{
    const char dir[] = {(char)('1' + i), '\0'};
    const struct rguard_peer peers[] = {{1, addresses[0]}, {2, addresses[1]}, {3, addresses[2]}};
    const struct rguard_arena_options memory = {
        .size = sizeof memory, .name = "counter", .bytes = 1 << 16, .slots = RGUARD_SLOTS_GUARDED};
    const struct rguard_engine engine = {.size = sizeof engine,
                                         .apply = apply,
                                         .snapshot = snapshot,
                                         .restore = restore,
                                         .digest = digest,
                                         .arenas = &arena,
                                         .n_arenas = 1};
    /* OTHER= compiles this file against release 0.9 too, where 0 would choose older behaviour. */
    const struct rguard_replica_options options = {.size = sizeof options,
                                                   .defaults = RGUARD_DEFAULTS_0_9,
                                                   .loop = uv_default_loop(),
                                                   .dir = dir,
                                                   .id = i + 1,
                                                   .address = addresses[i],
                                                   .peers = peers,
                                                   .n_peers = NODES,
                                                   .engine = &engine,
                                                   .image_every = 256,
                                                   .policy = RGUARD_POLICY_REWIND,
                                                   .watch = true,
                                                   .elected = on_elected,
                                                   .log = say};
    uv_timer_t timer = {.data = &shared->nodes[i]};
    if (prctl(PR_SET_PDEATHSIG, SIGKILL) != 0 || mkdir(dir, 0700) != 0) {
        err(1, "cannot make the directory of node %s", dir);
    }
    must(rguard_arena_create(&memory, &arena));
    must(restore(NULL, NULL, 0));
    must(rguard_replica_open(&options, &replica, why, sizeof why));
    must(rguard_replica_start(replica, why, sizeof why));
    uv_timer_init(options.loop, &timer);
    uv_timer_start(&timer, on_tick, 10, 10);
    uv_run(options.loop, UV_RUN_DEFAULT);
    exit(1);
}

/* ---- the parent ------------------------------------------------------------------------------ */

/* Finds free ports. Each stays bound until all are found, so that they differ. */
static void choose_addresses(void)
{
    int fds[NODES];
    for (int i = 0; i < NODES; i++) {
        struct sockaddr_in at = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
        socklen_t len = sizeof at;
        fds[i] = socket(AF_INET, SOCK_STREAM, 0);
        if (fds[i] < 0 || bind(fds[i], (struct sockaddr *)&at, len) != 0 ||
            getsockname(fds[i], (struct sockaddr *)&at, &len) != 0) {
            err(1, "no free port");
        }
        snprintf(addresses[i], sizeof addresses[i], "127.0.0.1:%u", ntohs(at.sin_port));
    }
    for (int i = 0; i < NODES; i++) {
        close(fds[i]);
    }
}

static uint64_t all_acknowledged(void)
{
    const struct report *r = shared->nodes;
    return r[0].acknowledged + r[1].acknowledged + r[2].acknowledged;
}

static bool has_progressed(void)
{
    return all_acknowledged() > acknowledged_before;
}

/* A new log zeroes its files before it writes them, until the first snapshots have freed some. That
 * matters only if the commands are large enough to keep the disk busy. */
static bool reuses_segments(void)
{
    return bytes < 4096 || all_acknowledged() * bytes >= 96u << 20;
}

static bool has_ended_equal(void)
{
    const struct report *r = shared->nodes;
    uint64_t most = 0;
    for (int i = 0; i < NODES; i++) {
        if (!r[i].drained || r[i].count != r[0].count || r[i].sum != r[0].sum) {
            return false;
        }
        if (r[i].violations != 0) {
            errx(1, "node %d has had a violation", i + 1);
        }
        most += r[i].acknowledged + r[i].unknown;
    }
    return all_acknowledged() <= r[0].count && r[0].count <= most;
}

static void wait_for(bool (*holds)(void), const char *what)
{
    for (unsigned ms = 0; !holds(); ms += 10) {
        if (waitpid(-1, NULL, WNOHANG) != 0 || ms > PATIENCE_MS) {
            errx(1, "%s before %s", ms > PATIENCE_MS ? "a minute passed" : "a node ended", what);
        }
        uv_sleep(10);
    }
}

struct reading
{
    double commands, seconds, cpu_seconds;
};

static struct reading take_reading(const pid_t *pids)
{
    struct reading r = {(double)all_acknowledged(), (double)uv_hrtime() / 1e9, 0};
    for (int i = 0; i < NODES; i++) {
        clockid_t clock;
        struct timespec t;
        if (clock_getcpuclockid(pids[i], &clock) != 0 || clock_gettime(clock, &t) != 0) {
            errx(1, "node %d has ended", i + 1);
        }
        r.cpu_seconds += (double)t.tv_sec + (double)t.tv_nsec / 1e9;
    }
    return r;
}

static int ascending(const void *a, const void *b)
{
    const uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
    return (x > y) - (x < y);
}

static void print(struct reading from, struct reading to)
{
    const size_t n = shared->n_samples < SAMPLES ? shared->n_samples : SAMPLES;
    const double commands = to.commands - from.commands;
    qsort(shared->latency_ns, n, sizeof shared->latency_ns[0], ascending);
    printf(
        "{\"writes_per_s\": %.0f, \"p50_ms\": %.3f, \"p99_ms\": %.3f, \"cpu_us_per_write\": %.3f, "
        "\"leaders\": %u, \"count\": %lu}\n",
        commands / (to.seconds - from.seconds), (double)shared->latency_ns[n / 2] / 1e6,
        (double)shared->latency_ns[n * 99 / 100] / 1e6,
        1e6 * (to.cpu_seconds - from.cpu_seconds) / commands, shared->leaders,
        shared->nodes[0].count);
}

int main(int argc, char **argv)
{
    char *rest[3] = {"", "", ""};
    const double seconds = argc > 2 ? strtod(argv[2], &rest[0]) : 3;
    window = argc > 3 ? strtoul(argv[3], &rest[1], 10) : window;
    bytes = argc > 4 ? strtoul(argv[4], &rest[2], 10) : bytes;
    if (argc < 2 || argc > 5 || argv[1][0] == '-' || *rest[0] != '\0' || *rest[1] != '\0' ||
        *rest[2] != '\0' || bytes < sizeof(struct counter) || bytes > MAX_BYTES ||
        !(seconds > 0 && seconds <= 3600) || window < 1 || window > 1000000) {
        fprintf(stderr, "%s\n", usage);
        return 64;
    }
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (shared == MAP_FAILED || chdir(argv[1]) != 0) {
        err(1, "%s", argv[1]);
    }
    memset(command, 'v', bytes);
    choose_addresses();
    pid_t pids[NODES];
    for (unsigned i = 0; i < NODES; i++) {
        if ((pids[i] = fork()) < 0) {
            err(1, "fork");
        } else if (pids[i] == 0) {
            run_node(i);
        }
    }
    wait_for(has_progressed, "the first command was acknowledged");
    wait_for(reuses_segments, "the logs had their full size");
    uv_sleep((unsigned)(seconds < 3 ? seconds * 100 : 300));
    shared->phase = MEASURING;
    const struct reading from = take_reading(pids);
    acknowledged_before = (uint64_t)from.commands;
    uv_sleep((unsigned)(seconds * 1000));
    wait_for(has_progressed, "a command was acknowledged in the measurement");
    const struct reading to = take_reading(pids);
    shared->phase = DRAINING;
    wait_for(has_ended_equal, "the counters were equal and held every acknowledged command");
    shared->phase = CLOSING;
    for (int status; wait(&status) > 0;) {
        if (status != 0) {
            errx(1, "a node has not closed cleanly");
        }
    }
    print(from, to);
    return 0;
}
