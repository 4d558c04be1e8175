/* SPDX-License-Identifier: Apache-2.0 */
/* This file puts a failpoint into each of the engine's callbacks, and into a query. The text of return() names one
 * of the ways of ways.c. The callback fails before its work, or after it if the text begins with "late_":
 *
 *     rguard-fp set raftlog/engine/snapshot '1*return(null)'
 *     rguard-fp set raftlog/engine/commit '1*return(late_abort)'
 *
 * A failpoint forgets its count when its process is killed, and a forked child counts by itself. So
 * `rguard-chaos matrix` keeps the counts in a file, which the variable RGUARD_MATRIX_FILE names. An armed
 * failpoint then acts only while that file has faults left for it. The file also tells the tool what has become
 * of the engine's database. */
#include <err.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sysexits.h>
#include <unistd.h>

#include "parts.h"

#define MOST_CALLBACKS 31u
#define LATE           "late_"
/* Only a command that contains this text reaches the failpoint raftlog/engine/command. */
#define GUILTY         "guilty"
#define THREAD_POLL_US 50000u

/* failpoints/matrix/member.py maps the same file. The tool writes the two times and @left. */
static struct shared
{
    uint64_t apply_timeout_ms, slow_ms;
    /* This counts the starts of the program, those in place too. The last fault has followed the start
     * with the number @faulty_start. */
    _Atomic uint64_t starts, faulty_start;
    /* Each callback of this engine has an element, and the others have no name. */
    struct counts
    {
        char name[16];
        _Atomic uint64_t left, fired;
    } of[MOST_CALLBACKS];
    /* The database had the entries up to @position when its last @loads began. The latest of
     * these has @loaded the entries up to this one, or UINT64_MAX if it has not been told. */
    struct
    {
        _Atomic uint64_t position, loads, discards, loaded;
    } database;
} *shared;

static_assert(sizeof *shared == 1056, "the size of the file is fixed");

static struct rguard_engine inner;

/* ---- the database ---------------------------------------------------------------------------- */

/* These are the callbacks that the next four functions wrap. */
static struct rguard_engine unwatched;

static int watch_durable(void *user, struct rguard_mark *mark)
{
    const int rc = unwatched.durable(user, mark);
    /* A load that was cut short has left a position that says nothing of what it has replaced. */
    if ((rc == 0 || rc == RGUARD_EEMPTY) && shared->database.loads == 0) {
        shared->database.position = mark->index;
    }
    return rc;
}

static int watch_load(void *user, const struct rguard_load *what)
{
    shared->database.loads++;
    shared->database.loaded = what->index;
    return unwatched.load(user, what);
}

static int watch_restore(void *user, const void *data, size_t len)
{
    shared->database.loads++;
    shared->database.loaded = UINT64_MAX;
    return unwatched.restore(user, data, len);
}

/* A database is discarded if a load has replaced it by a state that is no newer. The first commit
 * after the load may already be that of the next entry. */
static int watch_commit(void *user, const struct rguard_mark *mark)
{
    const bool was_loaded = atomic_exchange(&shared->database.loads, 0) > 0;
    const uint64_t before = atomic_exchange(&shared->database.position, mark->index);
    const bool is_no_newer = shared->database.loaded <= before || mark->index <= before;
    shared->database.discards += was_loaded && before > 0 && is_no_newer;
    return unwatched.commit(user, mark);
}

static void watch_database(struct rguard_engine *engine)
{
    unwatched = *engine;
    engine->durable = watch_durable;
    engine->commit = engine->commit != NULL ? watch_commit : NULL;
    engine->load = engine->load != NULL ? watch_load : NULL;
    engine->restore = engine->restore != NULL ? watch_restore : NULL;
}

/* ---- the faults ------------------------------------------------------------------------------ */

/* Returns true if the callback @name is to fail now, and counts that. */
static bool take_fault(const char *name)
{
    for (size_t i = 0; shared != NULL && i < MOST_CALLBACKS; i++) {
        struct counts *c = &shared->of[i];
        for (uint64_t left = c->left; left > 0 && strcmp(c->name, name) == 0;) {
            if (atomic_compare_exchange_weak(&c->left, &left, left - 1)) {
                c->fired++;
                shared->faulty_start = shared->starts;
                return true;
            }
        }
    }
    return shared == NULL;
}

/* A failpoint has given one call of the callback @name this @text, or NULL if it is not armed. */
struct fault
{
    const char *name, *text;
};

enum moment { BEFORE_WORK, AFTER_WORK };

/* Commits the fault if this is its moment. Returns 0 or the callback's error. */
static int strike(struct fault f, enum moment now)
{
    if (f.text == NULL) {
        return 0;
    }
    const bool is_late = strncmp(f.text, LATE, strlen(LATE)) == 0;
    if (is_late != (now == AFTER_WORK) || !take_fault(f.name)) {
        return 0;
    }
    return rguard__test_fail(f.name, f.text + (is_late ? strlen(LATE) : 0));
}

/* Returns the result of a callback whose work has returned @rc. */
static int strike_after(struct fault f, int rc)
{
    const int error = strike(f, AFTER_WORK);
    return error != 0 ? error : rc;
}

/* ---- the callbacks --------------------------------------------------------------------------- */

static struct fault fault_of(const char *name, const char *text)
{
    return (struct fault){name, text};
}

#define FAULT(name) \
    fault_of(#name, RGUARD_FP_TEXT("raftlog/engine/" #name, "the callback is called"))

/* Each row has a callback's result, its name, its parameters, and the same as arguments. */
/* clang-format off */
#define CALLBACKS(X)                                                                               \
    X(STATUS, apply, (void *u, uint64_t i, const void *c, size_t n, void **r), (u, i, c, n, r))    \
    X(NUMBER, digest, (void *u), (u))                                                              \
    X(VOID, prefetch, (void *u, const void *cmd, size_t len), (u, cmd, len))                       \
    X(STATUS, commit, (void *u, const struct rguard_mark *mark), (u, mark))                        \
    X(VOID, rollback, (void *u), (u))                                                              \
    X(STATUS, put_seat, (void *u, uint32_t seat, const void *record), (u, seat, record))           \
    X(STATUS, snapshot, (void *u, void **data, size_t *len), (u, data, len))                       \
    X(STATUS, freeze, (void *u, size_t *len), (u, len))                                            \
    X(STATUS, read_frozen, (void *u, void *buf, size_t len), (u, buf, len))                        \
    X(VOID, thaw, (void *u), (u))                                                                  \
    X(VOID, view_prepare, (void *u), (u))                                                          \
    X(STATUS, view_open, (void *u, uint64_t index, void **view), (u, index, view))                 \
    X(STATUS, view_write, (void *u, void *view, rguard_stream *out), (u, view, out))               \
    X(STATUS, view_files, (void *u, void *view, const char *dir), (u, view, dir))                  \
    X(VOID, view_close, (void *u, void *view), (u, view))                                          \
    X(STATUS, digest_snapshot, (void *u, const struct rguard_load *w, uint64_t *d), (u, w, d))     \
    X(STATUS, restore, (void *u, const void *data, size_t len), (u, data, len))                    \
    X(STATUS, load_begin, (void *u, const struct rguard_load *what), (u, what))                    \
    X(STATUS, load, (void *u, const struct rguard_load *what), (u, what))                          \
    X(VOID, load_end, (void *u, int status), (u, status))                                          \
    X(STATUS, durable, (void *u, struct rguard_mark *mark), (u, mark))                             \
    X(STATUS, get_seat, (void *u, uint32_t seat, void *record), (u, seat, record))

#define DEFINE_STATUS(name, parameters, arguments)                     \
    static int failing_##name parameters                               \
    {                                                                  \
        const struct fault f = FAULT(name);                            \
        const int rc = strike(f, BEFORE_WORK);                         \
        return rc != 0 ? rc : strike_after(f, inner.name arguments);   \
    }
#define DEFINE_NUMBER(name, parameters, arguments)                     \
    static uint64_t failing_##name parameters                          \
    {                                                                  \
        const struct fault f = FAULT(name);                            \
        (void)strike(f, BEFORE_WORK);                                  \
        const uint64_t number = inner.name arguments;                  \
        (void)strike(f, AFTER_WORK);                                   \
        return number;                                                 \
    }
#define DEFINE_VOID(name, parameters, arguments)                       \
    static void failing_##name parameters                              \
    {                                                                  \
        const struct fault f = FAULT(name);                            \
        (void)strike(f, BEFORE_WORK);                                  \
        inner.name arguments;                                          \
        (void)strike(f, AFTER_WORK);                                   \
    }
#define DEFINE(result, name, parameters, arguments) DEFINE_##result(name, parameters, arguments)
/* clang-format on */

CALLBACKS(DEFINE)

static atomic_bool has_applied;

static int failing_command(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    /* An entry with only a time must not use up a fault that is meant for a write. */
    if (cmd == NULL) {
        return inner.apply(user, index, cmd, len, result);
    }
    has_applied = true;
    const bool is_guilty = memmem(cmd, len, GUILTY, strlen(GUILTY)) != NULL;
    const struct fault f = is_guilty ? FAULT(command) : fault_of("command", NULL);
    const int rc = strike(f, BEFORE_WORK);
    return rc != 0 ? rc : strike_after(f, failing_apply(user, index, cmd, len, result));
}

int rguard__test_failing_query(const struct rguard_test_verb *verb, void *user, const void *cmd,
                               size_t len, void **result)
{
    const struct fault f = FAULT(query);
    const int rc = strike(f, BEFORE_WORK);
    return rc != 0 ? rc : strike_after(f, verb->read(user, cmd, len, result));
}

/* This thread stands for one that the engine has started, and of which the library knows nothing. It has
 * work from the first command on, and ends at once if its failpoint is not armed. */
static void *failing_thread(void *unused)
{
    for (struct fault f; (f = FAULT(thread)).text != NULL;) {
        usleep(THREAD_POLL_US);
        if (has_applied) {
            (void)strike(f, BEFORE_WORK);
        }
    }
    return unused;
}

static void start_thread(void)
{
    pthread_t thread;
    if (pthread_create(&thread, NULL, failing_thread, NULL) != 0) {
        errx(EX_OSERR, "raftlog/engine/thread: no thread can be started");
    }
    (void)pthread_detach(thread);
}

/* ---- opening --------------------------------------------------------------------------------- */

static void map_shared(const char *path)
{
    const int fd = open(path, O_RDWR | O_CLOEXEC);
    if (fd < 0 || lseek(fd, 0, SEEK_END) != sizeof *shared) {
        errx(EX_CONFIG, "RGUARD_MATRIX_FILE: %s is not a file of this release's matrix", path);
    }
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (shared == MAP_FAILED) {
        err(EX_CONFIG, "%s", path);
    }
    close(fd);
}

/* Tells the tool that the engine has the callback @name. */
static void announce(const char *name)
{
    static size_t n;
    if (shared != NULL) {
        strcpy(shared->of[n++].name, name);
    }
}

void rguard__test_add_callback_faults(struct rguard_engine *engine,
                                      struct rguard_replica_options *o)
{
    const char *path = secure_getenv("RGUARD_MATRIX_FILE");
    if (path != NULL) {
        map_shared(path);
    }
    if (shared != NULL && engine->durable != NULL) {
        watch_database(engine);
    }
    inner = *engine;
#define WRAP(result, name, parameters, arguments) \
    if (inner.name != NULL) {                     \
        engine->name = failing_##name;            \
        announce(#name);                          \
    }
    CALLBACKS(WRAP)
    engine->apply = failing_command;
    announce("query");
    announce("command");
    announce("thread");
    if (shared != NULL) {
        start_thread();
        rguard__test_slow_ms = shared->slow_ms;
        o->apply_timeout_ms = shared->apply_timeout_ms;
        shared->starts++;
    }
}
