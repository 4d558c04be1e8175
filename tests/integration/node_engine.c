/* SPDX-License-Identifier: Apache-2.0 */
/* An engine for test_test_node.py: a counter and a sum. The words in the variable ENGINE say where
 * the state lies, how it is saved, and which bug it has. */
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <raftguard/test_node.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

struct state
{
    uint64_t count, sum;
    struct rguard_mark mark;
};

static struct state outside, pinned, *state = &outside;
static rguard_arena *arena;
static int durable_fd = -1;
static uint64_t own_id;

static bool is(const char *word)
{
    const char *words = getenv("ENGINE");
    return words != NULL && strstr(words, word) != NULL;
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)result;
    uint64_t amount;
    memcpy(&amount, cmd, len);
    if (arena != NULL) {
        rguard_touch(state, sizeof *state);
    }
    static bool has_erred;
    void *slot = NULL;
    const bool failed = RGUARD_FP_NEGERR("engine/stage", "before the amount is added") != 0;
    if ((is("frees-twice") && state->count == 5 && !has_erred) || (is("bad-cleanup") && failed)) {
        (void)rguard_alloc(arena, 8, &slot);
        has_erred = true;
        (void)rguard_free(arena, slot);
        (void)rguard_free(arena, slot);
    }
    if (is("frees-wrongly") && state->count == 5 && !has_erred) {
        has_erred = true;
        (void)rguard_free(arena, &outside);
    }
    if (is("aborts")) {
        abort();
    }
    if (is("plods")) {
        usleep(6000);
    }
    state->count++;
    state->sum += is("strays") && own_id == 3 && amount == 50;
    state->sum += is("loses") && amount == 50 ? 0 : amount;
    return 0;
}

static uint64_t digest(void *user)
{
    (void)user;
    return state->sum;
}

/* ---- snapshots in each way ------------------------------------------------------------------- */

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    if (is("cannot-save")) {
        return -EIO;
    }
    *data = malloc(*len = sizeof *state);
    struct state saved = *state;
    saved.count = is("drops-count") ? 0 : saved.count; /* The digest does not show this. */
    return *data != NULL && memcpy(*data, &saved, *len) != NULL ? 0 : -ENOMEM;
}

static int restore(void *user, const void *data, size_t len)
{
    (void)user;
    int rc = len == 0 || len == sizeof *state ? 0 : RGUARD_EPROTO;
    if (len > 0 && is("cannot-load")) {
        return RGUARD_ECORRUPT;
    }
    if (rc == 0 && arena != NULL && (rc = rguard_arena_reset(arena)) == 0) {
        rc = rguard_alloc(arena, sizeof *state, (void **)&state);
    }
    if (rc == 0) {
        memcpy(state, len > 0 ? data : &(struct state){0}, sizeof *state);
        state->count -= is("restores-wrongly") && len > 0; /* The digest does not show this. */
        state->sum -= is("restores-less") && len > 0;
    }
    return rc;
}

static int freeze(void *user, size_t *len)
{
    (void)user;
    pinned = *state;
    *len = sizeof pinned;
    return 0;
}

static int read_frozen(void *user, void *buf, size_t len)
{
    (void)user;
    return len == sizeof pinned && memcpy(buf, &pinned, len) != NULL ? 0 : RGUARD_EPROTO;
}

static void thaw(void *user)
{
    (void)user;
}

static int view_open(void *user, uint64_t index, void **view)
{
    (void)user, (void)index;
    pinned = *state;
    *view = &pinned;
    return 0;
}

static void view_close(void *user, void *view)
{
    (void)user, (void)view;
}

static int view_write(void *user, void *view, rguard_stream *out)
{
    (void)user;
    return rguard_stream_write(out, view, sizeof pinned);
}

static int open_in(const char *dir)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/counter", dir);
    return open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
}

static int view_files(void *user, void *view, const char *dir)
{
    (void)user;
    const int fd = open_in(dir);
    const bool written = write(fd, view, sizeof pinned) == sizeof pinned;
    return close(fd) == 0 && written ? 0 : -EIO;
}

static int read_snapshot(const struct rguard_load *what, struct state *s)
{
    if (what->dir == NULL) {
        return what->bytes == 0           ? 0
               : what->bytes == sizeof *s ? rguard_stream_read(what->stream, s, sizeof *s)
                                          : RGUARD_EPROTO;
    }
    const int fd = open_in(what->dir);
    const bool whole = read(fd, s, sizeof *s) == sizeof *s;
    return close(fd) == 0 && whole ? 0 : -EIO;
}

static int load(void *user, const struct rguard_load *what)
{
    struct state s = {0};
    const int rc = read_snapshot(what, &s);
    return rc == 0 ? restore(user, &s, sizeof s) : rc;
}

static int digest_snapshot(void *user, const struct rguard_load *what, uint64_t *sum)
{
    (void)user;
    struct state s = {0};
    const int rc = read_snapshot(what, &s);
    *sum = s.sum;
    return rc;
}

/* ---- a durable state ------------------------------------------------------------------------- */

static int commit(void *user, const struct rguard_mark *mark)
{
    (void)user;
    state->mark = *mark;
    RGUARD_FP_POINT("engine/commit", "an entry is applied, and not yet stored");
    return pwrite(durable_fd, state, sizeof *state, 0) == sizeof *state ? 0 : -EIO;
}

static int durable(void *user, struct rguard_mark *mark)
{
    (void)user;
    const bool failed = pread(durable_fd, state, sizeof *state, 0) < 0;
    *mark = state->mark;
    return failed ? -EIO : 0;
}

/* ---- the node -------------------------------------------------------------------------------- */

static struct rguard_engine engine = {.size = sizeof engine,
                                      .apply = apply,
                                      .digest = digest,
                                      .digest_snapshot = digest_snapshot};

static int open_engine(void *user, const char *dir)
{
    (void)user;
    return is("durable") && (durable_fd = open_in(dir)) < 0 ? -errno : 0;
}

static void close_engine(void *user)
{
    (void)user;
    dprintf(STDERR_FILENO, "the engine is closed\n");
}

static void say_nothing(void *user, int level, const char *line)
{
    (void)user, (void)level, (void)line;
}

static int configure(void *user, struct rguard_replica_options *options)
{
    own_id = options->id;
    options->log = is("silent") ? say_nothing : options->log;
    options->snapshot_threshold = is("rarely") ? 1000000 : options->snapshot_threshold;
    if (is("stream") || is("files")) {
        engine.view_open = view_open;
        engine.view_write = is("stream") ? view_write : NULL;
        engine.view_files = is("files") ? view_files : NULL;
        engine.view_close = view_close;
        engine.load = load;
    } else if (!is("no-snapshots")) {
        engine.snapshot = snapshot;
        engine.restore = restore;
    }
    if (is("frozen")) {
        engine.freeze = freeze;
        engine.read_frozen = read_frozen;
        engine.thaw = thaw;
    }
    if (is("durable")) {
        engine.commit = commit;
        engine.durable = durable;
    }
    engine.digest = is("no-digest") ? NULL : digest;
    const struct rguard_arena_options memory = {
        .size = sizeof memory, .name = "counter", .bytes = 1 << 20};
    engine.arenas = &arena;
    engine.n_arenas = is("arena");
    const int rc = is("arena") ? rguard_arena_create(&memory, &arena) : 0;
    return rc == 0 ? restore(user, NULL, 0) : rc;
}

static size_t command(void *user, uint64_t n, void *buf, size_t cap)
{
    (void)user, (void)cap;
    memcpy(buf, &(uint64_t){n + 1}, sizeof n);
    return sizeof n;
}

static bool check(void *user, uint64_t n, uint64_t count)
{
    (void)user, (void)n;
    if (is("checks-slowly")) {
        sleep(1);
    }
    if (is("plods")) {
        usleep(3000);
    }
    static unsigned checks;
    if (is("busy") && checks++ == 0) {
        errno = -RGUARD_ENOTNOW;
        return false;
    }
    if (is("check-faults")) {
        return *(volatile bool *)(uintptr_t)(16 + (n & 7));
    }
    return is("blind") || (state->count == count && state->sum == count * (count + 1) / 2);
}

int main(int argc, char **argv)
{
    const struct rguard_test_node node = {.size = sizeof node,
                                          .engine = &engine,
                                          .command = command,
                                          .check = is("no-check") ? NULL : check,
                                          .configure = configure,
                                          .open = open_engine,
                                          .close = close_engine};
    return rguard_test_node_main(&node, argc, argv);
}
