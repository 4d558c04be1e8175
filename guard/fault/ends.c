/* SPDX-License-Identifier: Apache-2.0 */
/* Counts the ends of the process in each task of the engine (ends.h). Nothing here allocates, because the
 * call that is being recorded may hold the allocator's lock.
 *
 * Tests: tests/unit/test_ends.c, and tests/integration/test_failing_entries.py. */
#include "guard/fault/ends.h"

#include "guard/support/testing.h"
#include "guard/violation/exit.h"

#include <raftguard/crc32c.h>

#include <fcntl.h>
#include <stdlib.h>
#include <sys/param.h>
#include <time.h>
#include <unistd.h>

/* After an unclean end, this many queries are written down, and as many entries on each side of the log's
 * end. A leader may have applied an entry that it had not stored. */
#define TAIL 64u
/* An end belongs to the row if it comes within this many ms of the last. */
#define ROW_MS 60000u
/* The pause after the third end in a row has this many ms, and then doubles up to the second number. */
#define FIRST_PAUSE_MS   200u
#define LONGEST_PAUSE_MS 10000u

/* A kill in no known call may be an operator's. It joins the row only after so many runs in turn, each of which
 * was followed by the next start within this many ms. */
#define FREE_KILLS   6u
#define SHORT_RUN_MS 5000u

#define TASK(name) RGUARD__TASK_##name
#define BIT(name)  (1u << TASK(name))

struct file
{
    struct rguard__ends_record record;
    uint64_t crc;
};

static uint64_t now_ms(void)
{
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    return (uint64_t)now.tv_sec * 1000 + (uint64_t)now.tv_nsec / 1000000;
}

/* ---- the file -------------------------------------------------------------------------------- */

static bool is_empty(const struct rguard__ends_record *r)
{
    const uint64_t now = now_ms();
    uint64_t any = r->unexplained | r->is_open | (now - r->when_ms < ROW_MS ? r->in_a_row : 0) |
                   (now < r->short_until_ms);
    for (unsigned task = 0; task < RGUARD__TASKS; task++) {
        any |= r->of[task].count | r->running[task].callback;
    }
    return any == 0;
}

/* The file stays open while frequent calls are written down. An outdated record would blame a call that has
 * returned, so one that cannot be written is removed. */
static void store(struct rguard__ends *e)
{
    const struct rguard__ends_record *r = &e->record;
    const bool is_frequent = (e->ahead & (BIT(ENTRY) | BIT(QUERY))) != 0;
    const struct file f = {*r, rguard_crc32c(0, r, sizeof *r)};
    if (e->path == NULL) {
        return;
    }
    bool is_stored = is_frequent || !is_empty(r);
    if (is_stored && e->fd < 0) {
        e->fd = open(e->path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    }
    is_stored = is_stored && e->fd >= 0 && pwrite(e->fd, &f, sizeof f, 0) == (ssize_t)sizeof f;
    if (!is_stored) {
        (void)unlink(e->path);
    }
    if (e->fd >= 0 && !(is_stored && is_frequent)) {
        close(e->fd);
        e->fd = -1;
    }
}

/* Returns false in the child of a fork, where the lock may be held for ever. */
static bool lock(struct rguard__ends *e)
{
    return (e->path == NULL || e->pid == getpid()) && pthread_mutex_lock(&e->lock) == 0;
}

static void unlock(struct rguard__ends *e, bool has_changed)
{
    if (has_changed) {
        store(e);
    }
    pthread_mutex_unlock(&e->lock);
}

void rguard__ends_open(struct rguard__ends *e, char *path, uint64_t build, bool same_program)
{
    struct file f = {.crc = 0};
    const int fd = open(path, O_RDONLY | O_CLOEXEC);
    bool was_stopped = false;
    if (fd >= 0) {
        char mark;
        was_stopped = read(fd, &f, sizeof f) == (ssize_t)sizeof f && read(fd, &mark, 1) == 1;
        close(fd);
    }
    *e = (struct rguard__ends){.path = path, .pid = getpid(), .fd = -1, .record.build = build};
    const bool is_valid = f.crc == rguard_crc32c(0, &f.record, sizeof f.record);
    if (is_valid && was_stopped) {
        e->stopped_in = f.record.running[TASK(LOAD)];
    }
    if (is_valid && !was_stopped && (same_program || f.record.build == build)) {
        e->record = f.record;
    } else if (fd >= 0) {
        (void)unlink(path);
    }
}

void rguard__ends_close(struct rguard__ends *e)
{
    struct rguard__ends_record *r = &e->record;
    if (lock(e)) {
        *r = (struct rguard__ends_record){.build = r->build,
                                          .in_a_row = e->is_final ? r->in_a_row : 0,
                                          .when_ms = r->when_ms,
                                          .of[TASK(SAVE)] = r->of[TASK(SAVE)],
                                          .of[TASK(BACKGROUND)] = r->of[TASK(BACKGROUND)]};
        e->ahead = 0;
        unlock(e, true);
    }
    free(e->path);
    e->path = NULL;
}

/* ---- counting -------------------------------------------------------------------------------- */

static void lengthen_row(struct rguard__ends_record *r)
{
    const uint64_t now = now_ms();
    r->in_a_row = now - r->when_ms < ROW_MS ? r->in_a_row + 1 : 1;
    r->when_ms = now;
}

/* Returns the call in which the last @run has ended. Of several, that on the loop is the likelier one, as
 * a worker's is running most of the time. A fault in no callback may have been on a thread that has helped
 * with a snapshot. */
static struct rguard__call last_call(const struct rguard__ends_record *r,
                                     struct rguard__last_run run)
{
    static const enum rguard__task likeliest[] = {TASK(HINT), TASK(ENTRY), TASK(QUERY), TASK(NONE),
                                                  TASK(OPEN), TASK(LOAD),  TASK(SAVE)};
    if (run.call.callback != RGUARD__CALLBACK_NONE || run.how == RGUARD__RUN_EXPLAINED) {
        return run.call;
    }
    for (size_t i = 0; run.how != RGUARD__RUN_FAULTED && i < sizeof likeliest / sizeof *likeliest;
         i++) {
        if (r->running[likeliest[i]].callback != RGUARD__CALLBACK_NONE) {
            return r->running[likeliest[i]];
        }
    }
    return r->running[TASK(SAVE)];
}

static struct rguard__end count(struct rguard__ends_record *r, struct rguard__call call)
{
    const enum rguard__task task = rguard__callback_task(call.callback);
    struct rguard__end *end = &r->of[task];
    if (task == TASK(NONE)) {
        return (struct rguard__end){.count = 0};
    }
    const bool is_other = task == TASK(ENTRY) && end->subject != call.subject;
    *end = (struct rguard__end){call.callback,
                                call.subject,
                                now_ms() / 1000,
                                is_other ? 1 : end->count + 1,
                                end->callbacks | 1u << call.callback,
                                end->repeated | (end->callbacks & 1u << call.callback)};
    return *end;
}

static void plan_writing_ahead(struct rguard__ends *e, struct rguard__last_run run)
{
    const struct rguard__ends_record *r = &e->record;
    const uint64_t tail = (uint64_t)TAIL << 3 * MIN(MAX(r->unexplained, 1) - 1, 16);
    e->last = run.last_index;
    e->first = e->last - MIN(tail, e->last);
    e->queries = TAIL;
    e->ahead = BIT(LOAD) | BIT(OPEN) | (run.how != RGUARD__RUN_CLOSED ? BIT(SAVE) | BIT(HINT) : 0) |
               (run.how == RGUARD__RUN_VANISHED ? BIT(ENTRY) | BIT(QUERY) : 0);
    for (unsigned task = 0; task < RGUARD__TASKS; task++) {
        e->ahead |= r->of[task].count > 0 ? 1u << task : 0;
    }
}

struct rguard__end rguard__ends_follow(struct rguard__ends *e, struct rguard__last_run run)
{
    struct rguard__ends_record *r = &e->record;
    pthread_mutex_lock(&e->lock);
    const struct rguard__call call = last_call(r, run);
    const struct rguard__call saving = r->running[TASK(SAVE)];
    const struct rguard__end end = count(r, call);
    /* A snapshot that takes all memory must not hide behind the entries that are applied meanwhile. */
    if (run.how == RGUARD__RUN_VANISHED && end.count == 1 &&
        rguard__callback_task(call.callback) != TASK(SAVE)) {
        (void)count(r, saving);
    }
    const bool has_vanished = run.how == RGUARD__RUN_VANISHED && run.may_write_ahead;
    r->short_runs = has_vanished && now_ms() < r->short_until_ms ? r->short_runs + 1 : 0;
    if (end.count > 0 || run.how == RGUARD__RUN_FAULTED || r->short_runs >= FREE_KILLS) {
        lengthen_row(r);
    }
    r->short_until_ms = has_vanished ? now_ms() + rguard__ends_pause_ms(e) + SHORT_RUN_MS : 0;
    for (unsigned task = 0; task < RGUARD__TASKS; task++) {
        r->running[task] = (struct rguard__call){0};
    }
    r->is_open = run.may_write_ahead && run.is_log_closed;
    if (run.may_write_ahead && !RGUARD_TEST_OFF("writes_ahead")) {
        r->unexplained += run.how == RGUARD__RUN_VANISHED && end.count == 0;
        plan_writing_ahead(e, run);
    }
    unlock(e, true);
    return end;
}

unsigned rguard__ends_pause_ms(const struct rguard__ends *e)
{
    const struct rguard__ends_record *r = &e->record;
    const uint64_t since = now_ms() - r->when_ms;
    const unsigned ms =
        r->in_a_row < 3 ? 0 : MIN(FIRST_PAUSE_MS << MIN(r->in_a_row - 3, 16), LONGEST_PAUSE_MS);
    return since < ms ? ms - (unsigned)since : 0;
}

/* ---- while the process runs ------------------------------------------------------------------ */

static void clear(struct rguard__ends *e, enum rguard__task task)
{
    struct rguard__end *end = &e->record.of[task];
    /* The timeout thread takes no lock for the count. */
    __atomic_store_n(&end->count, 0, __ATOMIC_RELAXED);
    end->callback = end->subject = end->when_s = end->repeated = end->callbacks = 0;
}

/* Calls for an entry are on the loop, which alone changes what this reads. */
static bool is_in_tail(const struct rguard__ends *e, uint64_t index)
{
    return (e->ahead & BIT(ENTRY)) != 0 &&
           (index == 0 || index == e->record.of[TASK(ENTRY)].subject ||
            (index >= e->first && index <= e->last + TAIL));
}

static void set_running(struct rguard__ends *e, enum rguard__task task, struct rguard__call call)
{
    e->record.running[task] = call;
    /* A stop then costs the other counts too, which gives each of their callbacks one more try. */
    if (task == TASK(LOAD) && e->path != NULL) {
        rguard__exit_note_load(call.callback != RGUARD__CALLBACK_NONE ? e->path : NULL);
    }
}

bool rguard__ends_call_begins(struct rguard__ends *e, struct rguard__call call)
{
    const enum rguard__task task = rguard__callback_task(call.callback);
    const bool is_for_entry =
        task == TASK(ENTRY) || (task == TASK(HINT) && !rguard__callback_has_worker(call.callback));
    if (!(is_for_entry ? is_in_tail(e, call.subject) : (e->ahead & 1u << task) != 0) || !lock(e)) {
        return false;
    }
    if (task == TASK(QUERY) && --e->queries == 0) {
        e->ahead &= ~BIT(QUERY);
        clear(e, task);
    }
    set_running(e, task, call);
    unlock(e, !e->is_final);
    return true;
}

void rguard__ends_set_running(struct rguard__ends *e, enum rguard__task task,
                              struct rguard__call call)
{
    if (lock(e)) {
        set_running(e, task, call);
        unlock(e, !e->is_final);
    }
}

/* A handler of a signal may call exit() on a thread that holds the lock. */
void rguard__ends_now(struct rguard__ends *e, struct rguard__call call)
{
    const struct timespec until = {.tv_sec = time(NULL) + 2};
    if (e->pid != getpid() || pthread_mutex_timedlock(&e->lock, &until) != 0) {
        return;
    }
    for (unsigned task = 0; task < RGUARD__TASKS; task++) {
        e->record.running[task] = task == TASK(NONE) ? call : (struct rguard__call){0};
    }
    e->ahead = 0;
    e->record.unexplained = 0;
    store(e);
    /* The program's handlers may yet close the replica, which must not erase the call. */
    e->pid = call.callback != RGUARD__CALLBACK_NONE ? 0 : e->pid;
    e->is_final = true;
    unlock(e, false);
}

void rguard__ends_by_error(struct rguard__ends *e)
{
    if (lock(e)) {
        lengthen_row(&e->record);
        unlock(e, false);
        rguard__ends_now(e, (struct rguard__call){0});
    }
}

void rguard__ends_clear(struct rguard__ends *e, enum rguard__task task)
{
    if (__atomic_load_n(&e->record.of[task].count, __ATOMIC_RELAXED) > 0 && lock(e)) {
        clear(e, task);
        unlock(e, !e->is_final);
    }
}

bool rguard__ends_load_repeats(const struct rguard__ends *e)
{
    const struct rguard__end *end = &e->record.of[TASK(LOAD)];
    return end->repeated != 0 || __builtin_popcount(end->callbacks) > 1;
}

void rguard__ends_state_is_loaded(struct rguard__ends *e)
{
    struct rguard__end *end = &e->record.of[TASK(LOAD)];
    if (end->callbacks != 0 && lock(e)) {
        end->repeated = end->callbacks = 0;
        unlock(e, !e->is_final);
    }
}

void rguard__ends_passed(struct rguard__ends *e, uint64_t index)
{
    struct rguard__ends_record *r = &e->record;
    if (r->of[TASK(ENTRY)].subject <= index) {
        rguard__ends_clear(e, TASK(ENTRY));
    }
    if ((e->ahead & BIT(ENTRY)) != 0 && index >= e->last && lock(e)) {
        const bool is_over = index > e->last + TAIL && r->of[TASK(ENTRY)].count == 0;
        const bool has_changed = r->unexplained > 0 || is_over;
        r->unexplained = 0;
        e->ahead &= is_over ? ~BIT(ENTRY) : ~0u;
        unlock(e, has_changed && !e->is_final);
    }
}
