/* SPDX-License-Identifier: Apache-2.0 */
/* These are the engines of `make matrix`. Each keeps a sum in a block of the heap, and together they have
 * every callback of engine.h. --kind chooses one:
 *
 *     plain        snapshot(), restore() and prefetch()
 *     slices       freeze(), read_frozen() and thaw()
 *     fork         snapshot() in a forked child
 *     view         a view that is written to a stream, and all optional callbacks around it
 *     disk         a database of LMDB, with snapshots as files
 *     concurrent   the same with rollback() and concurrent queries
 *     bare         the database without digest(), so that the library cannot see what a try has left
 *     lossy        an engine whose restore() loses a write, which the matrix must notice
 *
 * The matrix makes their callbacks fail. For other faults a test makes a file beside the data directory DIR:
 *
 *     DIR.wrong_save     a snapshot has another sum than the state, before any checksum is computed
 *     DIR.subdirectory   view_files() makes one
 *     DIR.wrong_load     a load gives another sum than was saved
 *     DIR.refused        a load takes its snapshot for invalid
 *     DIR.too_new        a load does not know the format
 *     DIR.no_memory      a load lacks memory
 *     DIR.crash          a load aborts
 *     DIR.exit           a load calls exit()
 *     DIR.held           a load writes its sum into DIR.loading, and waits until the file is gone
 *     DIR.full           commit() lacks space, and goes on saying so until the process ends
 *     DIR.corrupt        apply() reports a corrupt file of the database
 *     DIR.background     every fourth call of the background work fails
 *
 * With $BACKGROUND, which names a way to fail (raftlog/test_node/ways.c), two threads do background work, always
 * during an apply. A call that succeeds makes the file DIR.worked.
 *
 * $VERSION sets the engine's version, and with $UNCOMPARED no digests are compared. */
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <lmdb.h>
#include <pthread.h>
#include <raftguard/background.h>
#include <raftguard/raftguard.h>
#include <raftguard/raftlog.h>
#include <semaphore.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#include "raftlog/test_node/parts.h"

/* Queries read @sum. A database has @staged too, which includes the open transaction. */
static struct state
{
    _Atomic uint64_t sum;
    uint64_t staged, pinned;
    size_t bytes_read;
} *state;

static struct rguard_engine engine;

/* This is how far a wrong snapshot or a wrong load is off. */
#define ERROR_IN_SUM 1000u

static bool has_fault(const char *name)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s.%s", rguard_flag_value("dir"), name);
    return access(path, F_OK) == 0;
}

static uint64_t number_at(const void *data, size_t len)
{
    uint64_t n = 0;
    if (len == sizeof n) {
        memcpy(&n, data, len);
    }
    return n;
}

/* ---- background work ------------------------------------------------------------------------- */

static const char *background_way;
static sem_t work_is_due, work_is_done;

static void work(void *user)
{
    static _Atomic unsigned calls;
    char path[PATH_MAX];
    (void)user;
    if (++calls % 4 == 0 && has_fault("background")) {
        (void)rguard__test_fail("background", background_way);
    }
    snprintf(path, sizeof path, "%s.worked", rguard_flag_value("dir"));
    close(open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600));
}

static void *work_when_due(void *user)
{
    for (;;) {
        if (sem_wait(&work_is_due) == 0) {
            (void)rguard_engine_background(engine.user, work, NULL);
            sem_post(&work_is_done);
        }
    }
    return user;
}

/* The apply waits for a second at most, so that work which hangs does not hold it too. */
static void work_beside_apply(void)
{
    static pthread_t threads[2];
    static bool hangs;
    for (size_t i = 0; i < 2 && threads[i] == 0; i++) {
        pthread_create(&threads[i], NULL, work_when_due, NULL);
    }
    struct timespec until;
    clock_gettime(CLOCK_REALTIME, &until);
    until.tv_sec++;
    sem_post(&work_is_due);
    hangs = hangs || sem_timedwait(&work_is_done, &until) != 0;
}

/* ---- commands -------------------------------------------------------------------------------- */

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)result;
    if (engine.durable != NULL && has_fault("corrupt")) {
        return RGUARD_ECORRUPT;
    }
    if (background_way != NULL) {
        work_beside_apply();
    }
    state->staged += number_at(cmd, len);
    if (engine.commit == NULL) {
        state->sum = state->staged;
    }
    return 0;
}

static uint64_t digest(void *user)
{
    (void)user;
    return state->staged;
}

static void prefetch(void *user, const void *cmd, size_t len)
{
    (void)user, (void)cmd, (void)len;
    __builtin_prefetch(state);
}

static void nothing(void *user)
{
    (void)user;
}

/* ---- snapshots in memory --------------------------------------------------------------------- */

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    const uint64_t sum = state->staged + (has_fault("wrong_save") ? ERROR_IN_SUM : 0);
    *len = sizeof sum;
    *data = memcpy(malloc(*len), &sum, *len);
    return 0;
}

static void hold_load(uint64_t sum)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s.loading", rguard_flag_value("dir"));
    const int fd = open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    (void)!write(fd, &sum, sizeof sum);
    close(fd);
    while (has_fault("held")) {
        usleep(1000);
    }
}

/* Makes @sum the state. The faults spare the empty state, which is no snapshot. */
static int take_sum(uint64_t sum)
{
    static const struct
    {
        const char *fault;
        int error;
    } errors[] = {{"refused", -EINVAL}, {"too_new", RGUARD_EUNSUPPORTED}, {"no_memory", -ENOMEM}};
    for (size_t i = 0; sum != 0 && i < sizeof errors / sizeof *errors; i++) {
        if (has_fault(errors[i].fault)) {
            return errors[i].error;
        }
    }
    if (sum != 0 && has_fault("crash")) {
        abort();
    }
    if (sum != 0 && has_fault("exit")) {
        exit(EXIT_FAILURE);
    }
    if (sum != 0 && has_fault("held")) {
        hold_load(sum);
    }
    state->sum = state->staged = sum + (sum != 0 && has_fault("wrong_load") ? ERROR_IN_SUM : 0);
    return 0;
}

static int restore(void *user, const void *data, size_t len)
{
    (void)user;
    return take_sum(number_at(data, len));
}

static int restore_without_first_write(void *user, const void *data, size_t len)
{
    return restore(user, &(uint64_t){number_at(data, len) - 1}, len);
}

static int freeze(void *user, size_t *len)
{
    (void)user;
    state->pinned = state->sum;
    state->bytes_read = 0;
    *len = sizeof state->pinned;
    return 0;
}

static int read_frozen(void *user, void *buf, size_t len)
{
    (void)user;
    memcpy(buf, (char *)&state->pinned + state->bytes_read, len);
    state->bytes_read += len;
    return 0;
}

/* ---- views ----------------------------------------------------------------------------------- */

static int view_open(void *user, uint64_t index, void **view)
{
    (void)index;
    return snapshot(user, view, &(size_t){0});
}

static int view_write(void *user, void *view, rguard_stream *out)
{
    (void)user;
    return rguard_stream_write(out, view, sizeof(uint64_t));
}

/* Writes or reads the one file of a snapshot in @dir. */
static int transfer(const char *dir, uint64_t *sum, bool writes)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/sum", dir);
    FILE *file = fopen(path, writes ? "we" : "re");
    if (file == NULL) {
        return -errno;
    }
    /* cppcheck-suppress IOWithoutPositioning ; Only one of the two calls is made. */
    const size_t n = writes ? fwrite(sum, sizeof *sum, 1, file) : fread(sum, sizeof *sum, 1, file);
    return fclose(file) != 0 ? -errno : n == 1 ? 0 : -EIO;
}

static int view_files(void *user, void *view, const char *dir)
{
    char path[PATH_MAX];
    (void)user;
    snprintf(path, sizeof path, "%s/more", dir);
    if (has_fault("subdirectory") && mkdir(path, 0700) != 0) {
        return -errno;
    }
    return transfer(dir, view, true);
}

static void view_close(void *user, void *view)
{
    (void)user;
    free(view);
}

static int digest_snapshot(void *user, const struct rguard_load *what, uint64_t *sum)
{
    (void)user;
    *sum = 0;
    if (what->dir != NULL) {
        return transfer(what->dir, sum, false);
    }
    return what->bytes > 0 ? rguard_stream_read(what->stream, sum, sizeof *sum) : 0;
}

static int load_begin(void *user, const struct rguard_load *what)
{
    (void)user, (void)what;
    return 0;
}

/* A database gets the sum with the next commit(). */
static int load(void *user, const struct rguard_load *what)
{
    uint64_t sum;
    const int rc = digest_snapshot(user, what, &sum);
    return rc == 0 ? take_sum(sum) : rc;
}

static void load_end(void *user, int status)
{
    (void)user, (void)status;
}

/* ---- a database ------------------------------------------------------------------------------ */

/* The lower keys are those of the client sessions. */
enum { SUM_KEY = RGUARD_MAX_CLIENTS, MARK_KEY };

static MDB_env *env;
static MDB_txn *txn;
static MDB_dbi table;

static bool begin(void)
{
    return txn != NULL ||
           (mdb_txn_begin(env, NULL, 0, &txn) == 0 && mdb_dbi_open(txn, NULL, 0, &table) == 0);
}

static int put(uint32_t key, const void *data, size_t len)
{
    MDB_val value = {len, (void *)(uintptr_t)data};
    return begin() && mdb_put(txn, table, &(MDB_val){sizeof key, &key}, &value, 0) == 0 ? 0 : -EIO;
}

static int get(uint32_t key, void *data)
{
    MDB_val value;
    if (!begin() || mdb_get(txn, table, &(MDB_val){sizeof key, &key}, &value) != 0) {
        return -ENOENT;
    }
    memcpy(data, value.mv_data, value.mv_size);
    return 0;
}

static int commit(void *user, const struct rguard_mark *mark)
{
    static bool has_lacked_space;
    (void)user;
    has_lacked_space = has_lacked_space || has_fault("full");
    if (has_lacked_space) {
        return -ENOSPC;
    }
    if (put(SUM_KEY, &state->staged, sizeof state->staged) != 0 ||
        put(MARK_KEY, mark, sizeof *mark) != 0 || mdb_txn_commit(txn) != 0) {
        return -EIO;
    }
    txn = NULL;
    state->sum = state->staged;
    return 0;
}

static void rollback(void *user)
{
    (void)user;
    mdb_txn_abort(txn);
    txn = NULL;
    state->staged = state->sum;
}

static int durable(void *user, struct rguard_mark *mark)
{
    char path[PATH_MAX];
    (void)user;
    snprintf(path, sizeof path, "%s/sum.mdb", rguard_flag_value("dir"));
    if (mdb_env_create(&env) != 0 ||
        mdb_env_open(env, path, MDB_NOSUBDIR | MDB_NOSYNC | MDB_NOLOCK, 0600) != 0) {
        return -EIO;
    }
    (void)get(MARK_KEY, mark);
    (void)get(SUM_KEY, &state->staged);
    state->sum = state->staged;
    /* Without this answer, a first start would depend on a save, which may have a fault. */
    return mark->index == 0 && state->sum == 0 ? RGUARD_EEMPTY : 0;
}

static int put_seat(void *user, uint32_t seat, const void *record)
{
    (void)user;
    return put(seat, record, RGUARD_SEAT_BYTES);
}

static int get_seat(void *user, uint32_t seat, void *record)
{
    (void)user;
    return get(seat, record);
}

/* ---- the program ----------------------------------------------------------------------------- */

#define IN_MEMORY .digest = digest, .snapshot = snapshot, .restore = restore
#define WITH_VIEW                                                                     \
    .digest = digest, .view_open = view_open, .view_close = view_close, .load = load, \
    .digest_snapshot = digest_snapshot
#define ON_DISK                                                                \
    WITH_VIEW, .view_files = view_files, .commit = commit, .durable = durable, \
        .put_seat = put_seat, .get_seat = get_seat

/* Returns 0 if there is no @text. */
static unsigned number_in(const char *text)
{
    return text != NULL ? (unsigned)strtoul(text, NULL, 10) : 0;
}

static const char *take_kind(void *user, const char *name)
{
    static const struct
    {
        const char *name;
        struct rguard_engine engine;
    } kinds[] = {
        {"plain", {IN_MEMORY, .prefetch = prefetch}},
        {"slices", {IN_MEMORY, .freeze = freeze, .read_frozen = read_frozen, .thaw = nothing}},
        {"fork", {IN_MEMORY, .flags = RGUARD_ENGINE_FORK}},
        {"view",
         {WITH_VIEW, .view_write = view_write, .view_prepare = nothing, .load_begin = load_begin,
          .load_end = load_end}},
        {"disk", {ON_DISK}},
        {"concurrent", {ON_DISK, .rollback = rollback, .flags = RGUARD_ENGINE_CONCURRENT_QUERIES}},
        {"bare", {.snapshot = snapshot, .restore = restore, .commit = commit, .durable = durable}},
        {"lossy", {.snapshot = snapshot, .restore = restore_without_first_write}}};
    (void)user;
    for (size_t i = 0; i < sizeof kinds / sizeof *kinds; i++) {
        if (strcmp(name, kinds[i].name) == 0) {
            engine = kinds[i].engine;
            engine.size = sizeof engine;
            engine.apply = apply;
            engine.version = number_in(getenv("VERSION"));
            return NULL;
        }
    }
    return "no such engine";
}

/* Command number n adds n + 1, so the sum tells whether each was applied once. */
static size_t command(void *user, uint64_t n, void *buf, size_t cap)
{
    (void)user, (void)cap;
    memcpy(buf, &(uint64_t){n + 1}, sizeof n);
    return sizeof n;
}

static bool check(void *user, uint64_t n, uint64_t count)
{
    (void)user, (void)n;
    return state->sum == count * (count + 1) / 2;
}

static int configure(void *user, struct rguard_replica_options *options)
{
    (void)user;
    options->snapshot_trailing = number_in(rguard_flag_value("trailing"));
    options->digest_every = getenv("UNCOMPARED") != NULL ? UINT_MAX : options->digest_every;
    return 0;
}

int main(int argc, char **argv)
{
    const struct rguard_flag flags[] = {
        {"kind", "NAME", "the engine; default plain", take_kind},
        {"trailing", "N", "the entries that the log keeps before a snapshot", NULL}};
    const struct rguard_program program = {.size = sizeof program,
                                           .engine = &engine,
                                           .command = command,
                                           .check = check,
                                           .configure = configure,
                                           .flags = flags,
                                           .n_flags = sizeof flags / sizeof *flags};
    state = calloc(1, sizeof *state);
    background_way = getenv("BACKGROUND");
    sem_init(&work_is_due, 0, 0);
    sem_init(&work_is_done, 0, 0);
    (void)take_kind(NULL, "plain");
    return rguard_main(&program, argc, argv);
}
