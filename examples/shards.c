/* SPDX-License-Identifier: Apache-2.0 */
/* A small sharded store: many Raft groups on one multi-Raft host, each with a counter in an
 * arena.
 *
 *     cc shards.c $(pkg-config --cflags --libs raftguard) -o shards */
#include <raftguard/failpoint.h>
#include <raftguard/host.h>

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
#include <uv.h>

static const char usage[] =
    "usage: shards DIR GROUPS ID ADDRESS...   the addresses of all nodes; ID counts from 1\n\n"
    "It reads commands from a pipe or a terminal, one a line, and ends when these do:\n\n"
    "  add GROUP N   ok GROUP N COUNT SUM     it was the COUNTth addition there; 0 only looks\n"
    "                no GROUP N LEADER        nothing was done; LEADER 0: none is known\n"
    "                lost GROUP N             it may have been done\n"
    "  info          info GROUPS RESTING LED SYNCS\n\n"
    "New nodes wait until they are founded, once: rguard-member ADDRESS found\n"
    "SHARDS_SNAPSHOT_EVERY sets the entries between two snapshots of a group,\n"
    "and SHARDS_ELECTION_MS the election timeout.\n";

struct counter
{
    uint64_t count, sum;
};

struct shard
{
    struct raft raft;
    struct rguard_engine engine;
    rguard_replica *replica;
    rguard_arena *arena;
    struct counter *counter;
};

static rguard_host *host;

/* Group g is shards[g - 1]. */
static struct shard *shards;
static size_t n_shards, n_open, n_unanswered;
static unsigned snapshot_every;
static bool input_ended;
static char why[256];

static void must(int rc)
{
    if (rc != 0) {
        fprintf(stderr, "shards: %s\n", why[0] != '\0' ? why : rguard_strerror(rc));
        exit(1);
    }
}

/* ---- the engine of one shard ----------------------------------------------------------------- */

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    struct counter *c = ((struct shard *)user)->counter;
    uint64_t n;
    (void)index, (void)len;
    memcpy(&n, cmd, sizeof n);
    rguard_touch(c, sizeof *c);
    c->count += n != 0;
    c->sum += n;
    *result = c;
    return 0;
}

static int snapshot(void *user, void **data, size_t *len)
{
    const struct shard *s = user;
    *len = sizeof *s->counter;
    *data = malloc(*len);
    if (*data == NULL) {
        return -ENOMEM;
    }
    memcpy(*data, s->counter, *len);
    return 0;
}

static int restore(void *user, const void *data, size_t len)
{
    static const struct counter empty;
    struct shard *s = user;
    int rc = len == 0 || len == sizeof empty ? rguard_arena_reset(s->arena) : -EINVAL;
    rc = rc != 0 ? rc : rguard_alloc(s->arena, sizeof empty, (void **)&s->counter);
    if (rc == 0) {
        memcpy(s->counter, len > 0 ? data : &empty, sizeof empty);
    }
    return rc;
}

static uint64_t digest(void *user)
{
    const struct counter *c = ((struct shard *)user)->counter;
    return c->sum * 31 + c->count;
}

/* ---- opening and closing --------------------------------------------------------------------- */

static uint64_t group_of(const struct shard *s)
{
    return s != NULL ? (uint64_t)(s - shards) + 1 : 0;
}

static void say(void *shard, int level, const char *line)
{
    if (level >= RGUARD_LOG_WARN) {
        char text[1024];
        snprintf(text, sizeof text, "group %lu: %s", group_of(shard), line);
        rguard_log_stderr(NULL, level, text);
    }
}

/* Returns the number in the environment variable @name, or 0 for the default. */
static unsigned setting(const char *name)
{
    const char *text = getenv(name);
    if (text != NULL && text[strspn(text, " 0123456789")] != '\0') {
        fprintf(stderr, "shards: %s: '%s' is not a number\n", name, text);
    }
    return text != NULL ? (unsigned)atoi(text) : 0;
}

static void open_shard(struct shard *s, const struct rguard_peer *peers, size_t n_peers)
{
    const struct rguard_arena_options memory = {.size = sizeof memory,
                                                .name = "shard",
                                                .bytes = 16 * (size_t)getpagesize(),
                                                .slots = RGUARD_SLOTS_GUARDED};
    s->engine = (struct rguard_engine){.size = sizeof s->engine,
                                       .user = s,
                                       .apply = apply,
                                       .snapshot = snapshot,
                                       .restore = restore,
                                       .digest = digest,
                                       .arenas = &s->arena,
                                       .n_arenas = 1};
    struct rguard_replica_options options = {.size = sizeof options,
                                             .host = host,
                                             .group = group_of(s),
                                             .raft = &s->raft,
                                             .peers = peers,
                                             .n_peers = n_peers,
                                             .engine = &s->engine,
                                             .policy = RGUARD_POLICY_REWIND,
                                             .log = say,
                                             .log_user = s};
    options.snapshot_threshold = snapshot_every;
    options.snapshot_trailing = options.snapshot_threshold / 2;
    must(rguard_arena_create(&memory, &s->arena));
    must(restore(s, NULL, 0));
    int rc = rguard_replica_open(&options, &s->replica, why, sizeof why);
    if (rc == RGUARD_ECORRUPT) { /* It has no peer to repair it. The other groups go on. */
        say(s, RGUARD_LOG_ERROR, why);
        rguard_arena_destroy(s->arena);
        return;
    }
    must(rc);
    must(rguard_replica_start(s->replica, why, sizeof why));
    n_open++;
}

static void shard_closed(void *user)
{
    rguard_arena_destroy(((struct shard *)user)->arena);
    if (--n_open == 0) {
        must(rguard_host_close(host, NULL, NULL));
    }
}

static void close_if_done(void)
{
    for (size_t i = 0; input_ended && n_unanswered == 0 && i < n_shards; i++) {
        if (shards[i].replica != NULL) {
            rguard_replica_close(shards[i].replica, shard_closed, &shards[i]);
        }
    }
}

/* ---- commands -------------------------------------------------------------------------------- */

struct addition
{
    uint64_t group, n;
};

static struct rguard_replica_info info_of(const struct shard *s)
{
    struct rguard_replica_info info = {.size = sizeof info};
    must(s->replica != NULL ? rguard_replica_info(s->replica, &info) : 0);
    return info;
}

static void added(void *user, int status, void *result, uint64_t index)
{
    struct addition *a = user;
    const struct counter *c = result;
    (void)index;
    if (status == 0) {
        printf("ok %lu %lu %lu %lu\n", a->group, a->n, c->count, c->sum);
    } else {
        printf("lost %lu %lu\n", a->group, a->n);
    }
    free(a);
    n_unanswered--;
    close_if_done();
}

static void add(struct addition wanted)
{
    const struct shard *s = &shards[wanted.group - 1];
    struct addition *a = malloc(sizeof *a);
    if (a == NULL || s->replica == NULL ||
        rguard_propose(s->replica, &wanted.n, sizeof wanted.n, added, a) != 0) {
        printf("no %lu %lu %lu\n", wanted.group, wanted.n, info_of(s).leader_id);
        free(a);
        return;
    }
    *a = wanted;
    n_unanswered++;
}

static void tell_info(void)
{
    struct rguard_host_info info = {.size = sizeof info};
    size_t led = 0;
    must(rguard_host_info(host, &info));
    for (size_t i = 0; i < n_shards; i++) {
        led += info_of(&shards[i]).role == RGUARD_ROLE_LEADER;
    }
    printf("info %lu %lu %zu %lu\n", info.groups, info.resting, led, info.log_syncs);
}

static void obey(const char *line)
{
    struct addition a;
    char excess;
    if (sscanf(line, "add %lu %lu %c", &a.group, &a.n, &excess) == 2 && a.group - 1 < n_shards) {
        add(a);
    } else if (strcmp(line, "info") == 0) {
        tell_info();
    } else {
        printf("error: add GROUP N, with a group from 1 to %zu; or info\n", n_shards);
    }
}

static void on_input(uv_poll_t *input, int status, int events)
{
    static char text[1 << 16];
    static size_t have;
    static bool skips; /* True until the end of a line that is too long. */
    (void)status, (void)events;
    ssize_t n = read(STDIN_FILENO, text + have, sizeof text - have);
    if (n <= 0) {
        uv_close((uv_handle_t *)input, NULL);
        input_ended = true;
        close_if_done();
        return;
    }
    char *line = text, *end = text + have + n;
    for (char *stop; (stop = memchr(line, '\n', (size_t)(end - line))) != NULL; line = stop + 1) {
        *stop = '\0';
        if (!skips) {
            obey(line);
        }
        skips = false;
    }
    if (!skips && end - line == sizeof text) {
        printf("error: a line must end within %zu bytes\n", sizeof text);
        skips = true;
    }
    have = skips ? 0 : (size_t)(end - line);
    memmove(text, line, have);
}

static void before_waiting(uv_prepare_t *handle)
{
    (void)handle;
    fflush(stdout);
}

int main(int argc, char **argv)
{
    if (argc == 2 && (strcmp(argv[1], "--help") == 0 || strcmp(argv[1], "-h") == 0)) {
        fputs(usage, stdout);
        return 0;
    }
    struct rguard_peer peers[RGUARD_MAX_MEMBERS];
    const size_t n_peers = argc > 4 ? (size_t)argc - 4 : 0;
    const uint64_t id = n_peers > 0 ? strtoul(argv[3], NULL, 10) : 0;
    uv_loop_t *loop = uv_default_loop();
    uv_poll_t input;
    uv_prepare_t output;
    n_shards = n_peers > 0 ? strtoul(argv[2], NULL, 10) : 0;
    if (n_shards == 0 || id == 0 || id > n_peers || n_peers > RGUARD_MAX_MEMBERS ||
        uv_poll_init(loop, &input, STDIN_FILENO) != 0) {
        fputs(usage, stderr);
        return 64;
    }
    for (size_t i = 0; i < n_peers; i++) {
        peers[i] = (struct rguard_peer){i + 1, argv[4 + i]};
    }
    const unsigned election_ms = setting("SHARDS_ELECTION_MS");
    snapshot_every = setting("SHARDS_SNAPSHOT_EVERY");
    const struct rguard_host_options options = {.size = sizeof options,
                                                .loop = loop,
                                                .dir = argv[1],
                                                .id = id,
                                                .address = argv[3 + id],
                                                .election_ms = election_ms,
                                                .heartbeat_ms = election_ms / 10,
                                                .group_log_bytes = 64 << 10,
                                                .watch = true,
                                                .log = say};
    struct rguard_fp_error error;
    must(rguard_fp_init_from_env(&error));
    shards = calloc(n_shards, sizeof *shards);
    must(shards != NULL ? rguard_host_open(&options, &host, why, sizeof why) : -ENOMEM);
    for (size_t i = 0; i < n_shards; i++) {
        open_shard(&shards[i], peers, n_peers);
    }
    must(n_open > 0 ? 0 : RGUARD_ECORRUPT);
    uv_poll_start(&input, UV_READABLE, on_input);
    uv_prepare_init(loop, &output);
    uv_prepare_start(&output, before_waiting);
    uv_unref((uv_handle_t *)&output);
    uv_run(loop, UV_RUN_DEFAULT);
    free(shards);
    return 0;
}
