/* SPDX-License-Identifier: Apache-2.0 */
/* Replaces the process in place.
 *
 *     when the library is loaded   a constructor notes how the process was started (start.h)
 *     after a fault                rguard__restart() puts that back, and calls execve(2)
 *     in the new image             the constructor reads the history, and puts back the rest
 *
 * The program may since have changed its directory, overwritten its arguments, opened descriptors
 * without FD_CLOEXEC, or had its file replaced by a new release. None of that reaches the new
 * image, unless the libraries are new too.
 *
 * The history travels in a memory file, so the environment stays as it was, a full disk does
 * not matter, and a start by an operator has none. A program with raised privileges could get such
 * a file from its caller. It reads only one that its effective user owns, if that is not the real
 * user. Where the file would not pass, the old image does without it (leave_no_history()).
 *
 * Invariant: rguard__restart() allocates nothing and takes no lock. What it executes lies in a
 * read-only mapping, out of reach of a wild store. */
#include "guard/violation/restart.h"

#include "guard/support/carried.h"
#include "guard/support/output.h"
#include "guard/support/proc.h"
#include "guard/support/support.h"
#include "guard/violation/ending.h"
#include "guard/violation/exit.h"
#include "guard/violation/old_image.h"
#include "guard/violation/stack.h"
#include "guard/violation/start.h"
#include "guard/violation/text.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/close_range.h>
#include <poll.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/auxv.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

#define HISTORY_FILE "raftguard-history"
/* This changes with the layout of struct process. */
#define PROCESS_FORMAT "process 1"
#define MAX_CHILDREN   64u

/* The second restart in a row waits this long, and each further one twice as long as the last. */
#define FIRST_PAUSE_MS   100u
#define LONGEST_PAUSE_MS 10000u
/* An image that has lived this long counts as healthy, and its restart is immediate again. */
#define HEALTHY_NS (UINT64_C(60) * 1000000000u)

/* Without a history, every image that was not healthy waits this long before its restart. */
#define BLIND_PAUSE_S 1

/* A new image waits at most this long for the old one to release its files. */
#define OLD_IMAGE_MS 10000
/* A thread of low priority waits this long for another one to restart the process. */
#define DELEGATE_MS 1000u

/* These signals ask a program to reload or report something. They end it if it has no handler. */
static const int requests[] = {SIGHUP, SIGUSR1, SIGUSR2};

/* This is what the new image has to know about the process, even if it is of another release. */
struct process
{
    char format[16];
    pid_t pid;
    /* The first image began with this name, these signals ignored, and this PR_SET_PDEATHSIG. */
    char name[16];
    sigset_t ignored;
    int parent_death_signal;
    /* The first image was loaded by this path, and at this Unix time in seconds. */
    char command[PATH_MAX];
    uint64_t started_s;
    /* These of the `requests` would not have ended the last image. */
    sigset_t handled;
    pid_t children[MAX_CHILDREN];
    /* This was rguard__old_image_fd in the last image. */
    int old_image_fd;
    /* The program has moved the inherited descriptor `to`, and `from` is a copy of it, or 0. */
    struct move
    {
        int from, to;
    } moves[RGUARD__MAX_INHERITED];
};

/* The memory file has this, and then rguard__carried. */
struct history_file
{
    struct process process;
    /* The history holds only for this release of the library, and for this program. */
    char version[16];
    struct rguard__file_id program_id;
    struct rguard__history history;
};

uint32_t rguard__restarting;

static const struct rguard__start *start;
static int start_error = -ENOENT;
static struct rguard__history history;
static struct history_file next;
static uint64_t loaded_ns, fetched_ns;
/* The process with this id has enabled restarts this many times. */
static pid_t enabled_by;
static unsigned enabled;
static int spare_fd = -1;
/* This is the status of rguard_restart_forgo(), or REPLACING once it is too late for that, or 0. */
static int ending_status;
#define REPLACING (-1)
/* The thread that has enabled restarts had this priority, and blocked these signals. */
static struct rguard__priority usual_priority;
static sigset_t usually_blocked;
/* This says how far another thread has taken over the restart from one of low priority. */
static enum delegation { NOT_ASKED, ASKED, TAKEN, FAILED } delegation;
/* The first of these processes has forked this one, and the second one was the last to fork. */
static pid_t forked_by, forking;
/* This counts the forked processes of this image that have enabled restarts, in memory that they
 * share. It is NULL until the first fork. */
static unsigned *forks_enabled;

/* ---- while the program runs ------------------------------------------------------------------ */

const struct rguard__history *rguard__history(void)
{
    return &history;
}

uint64_t rguard__started_s(void)
{
    return next.process.started_s;
}

void rguard__history_add(const struct rguard_violation *v)
{
    struct rguard__history *h = &next.history;
    __atomic_add_fetch(&h->violations[v->kind % RGUARD__MAX_KINDS], 1, __ATOMIC_RELAXED);
    if (v->kind == RGUARD_V_TIMEOUT && rguard__self()->applying != NULL) {
        /* The first timeout doubles the time, and so does each one of an entry that had the doubled time already. */
        h->doublings += v->index <= h->slow_index || h->doublings == 0;
        h->slow_index = v->index > h->slow_index ? v->index : h->slow_index;
    }
}

void rguard__history_assume_timeouts(uint64_t index, uint32_t count)
{
    /* A program with raised privileges may have been restarted without a history (leave_no_history()). */
    if (start != NULL && start->is_privileged && history.restarts == 0) {
        history.slow_index = index;
        history.doublings = count;
    }
}

void rguard__history_drop_doublings(uint32_t n)
{
    struct rguard__history *h = &next.history;
    if (h->doublings > 1) {
        h->doublings -= (uint32_t)rguard__min(n, h->doublings - 1);
    }
}

/* Returns the place of @site in @h. A new site takes the place with the lowest count. */
static struct rguard__site_count *count_of(struct rguard__history *h,
                                           struct rguard__code_location site)
{
    struct rguard__site_count *least = h->by_chance;
    for (struct rguard__site_count *c = h->by_chance; c < h->by_chance + RGUARD__COUNTED_SITES;
         c++) {
        if (c->site.module == site.module && c->site.offset == site.offset) {
            return c;
        }
        least = c->count < least->count ? c : least;
    }
    *least = (struct rguard__site_count){site, 0};
    return least;
}

void rguard__history_add_site(const struct rguard__diagnosis *d)
{
    /* Every finding by chance is counted, but it is incurable only if the damage has reached another block,
     * since that is never excused. */
    if (d->by_chance &&
        ++count_of(&next.history, rguard__locate_by_path(d->site))->count >= RGUARD__INCURABLE &&
        d->has_spread) {
        next.history.incurable = *d;
    }
}

uint32_t rguard__history_of_site(const struct rguard__diagnosis *d)
{
    struct rguard__history copy = history;
    return d->by_chance ? count_of(&copy, rguard__locate_by_path(d->site))->count : 0;
}

void rguard__history_end_row(void)
{
    history.in_a_row = history.backoff = 0;
}

void rguard__history_add_fetch(void)
{
    __atomic_store_n(&fetched_ns, rguard__clock_ns(CLOCK_MONOTONIC), __ATOMIC_RELAXED);
}

void rguard__history_drop_incurable(void)
{
    if (history.incurable.has_spread) {
        history.incurable = (struct rguard__diagnosis){.site = 0};
    }
}

void rguard__describe_incurable(const struct rguard__diagnosis *d,
                                char line[RGUARD__INCURABLE_LINE])
{
    rguard__put(&(struct rguard__text){line, RGUARD__INCURABLE_LINE, 0},
                "an %s of a block of %lu bytes keeps damaging other blocks",
                d->error == RGUARD__UNDERRUN ? "underrun" : "overrun", (unsigned long)d->len);
}

int rguard__restart_enable(void)
{
    if (start == NULL) {
        return start_error;
    }
    if (__atomic_exchange_n(&enabled_by, getpid(), __ATOMIC_ACQ_REL) != getpid()) {
        __atomic_store_n(&enabled, 0, __ATOMIC_RELEASE); /* The count was the parent's. */
        if (getpid() != start->pid && forks_enabled != NULL) {
            __atomic_add_fetch(forks_enabled, 1, __ATOMIC_RELAXED);
        }
    }
    if (__atomic_fetch_add(&enabled, 1, __ATOMIC_ACQ_REL) == 0) {
        __atomic_store_n(&spare_fd, open("/", O_PATH | O_CLOEXEC), __ATOMIC_RELEASE);
        usual_priority = rguard__priority();
        pthread_sigmask(SIG_SETMASK, NULL, &usually_blocked);
    }
    return 0;
}

void rguard__restart_disable(void)
{
    /* A status other than that of a failure must survive a fault that comes after the replica has closed. */
    if (__atomic_load_n(&ending_status, __ATOMIC_ACQUIRE) > EXIT_FAILURE) {
        return;
    }
    if (__atomic_sub_fetch(&enabled, 1, __ATOMIC_ACQ_REL) == 0) {
        rguard__restart_free_descriptor();
    }
}

unsigned rguard__restart_pause_ms(void)
{
    static bool paused;
    if (__atomic_exchange_n(&paused, true, __ATOMIC_RELAXED) || history.backoff < 2) {
        return 0;
    }
    const unsigned doublings = (unsigned)rguard__min(history.backoff - 2, 16);
    return (unsigned)rguard__min(FIRST_PAUSE_MS << doublings, LONGEST_PAUSE_MS);
}

void rguard__restart_reaps(pid_t pid, bool reaps)
{
    for (unsigned i = 0; i < MAX_CHILDREN; i++) {
        pid_t was = reaps ? 0 : pid;
        if (__atomic_compare_exchange_n(&next.process.children[i], &was, reaps ? pid : 0, false,
                                        __ATOMIC_ACQ_REL, __ATOMIC_RELAXED)) {
            return;
        }
    }
}

void rguard_restart_forgo(int status)
{
    int was = 0;
    rguard__exit_spare_load();
    if (!__atomic_compare_exchange_n(&ending_status, &was, status, false, __ATOMIC_ACQ_REL,
                                     __ATOMIC_ACQUIRE) &&
        was == REPLACING) {
        _exit(status);
    }
}

/* ---- after a fault --------------------------------------------------------------------------- */

/* Returns true if this process was forked, and main() would start what is still running. */
static bool is_worker(void)
{
    char first[32];
    if (getpid() == start->pid) {
        return false;
    }
    rguard__put(&(struct rguard__text){first, sizeof first, 0}, "/proc/%lu/exe",
                (unsigned long)start->pid);
    /* The process that has forked this one still runs. A daemon's parent has exited. */
    if (syscall(SYS_getppid) == forked_by) {
        return true;
    }
    /* The first process still runs the program. */
    if (rguard__is_file(AT_FDCWD, first, start->program_id)) {
        return true;
    }
    /* Another forked process has enabled restarts too, so it has a replica. */
    return forks_enabled != NULL && __atomic_load_n(forks_enabled, __ATOMIC_RELAXED) > 1;
}

const char *rguard__restart_obstacle(void)
{
    if (__atomic_load_n(&enabled, __ATOMIC_ACQUIRE) == 0) {
        return NULL;
    }
    const char *obstacle = rguard__start_obstacle(start);
    return obstacle == NULL && is_worker()
               ? "the process was forked, and its parent or a sibling still runs"
               : obstacle;
}

bool rguard__restarts(void)
{
    const struct rguard__entry *applying = rguard__thread.applying;
    if (__atomic_load_n(&enabled, __ATOMIC_ACQUIRE) == 0) {
        return false;
    }
    /* A forked child inherits the count, but has not asked for restarts itself. */
    if (__atomic_load_n(&enabled_by, __ATOMIC_ACQUIRE) != getpid()) {
        return false;
    }
    /* Restarts are enabled for the whole process, but each apply follows the policy of its own guard. */
    if (applying != NULL && !applying->restarts) {
        return false;
    }
    /* A restart would run main() again in a program that has chosen to end. */
    if (rguard__exiting()) {
        return false;
    }
    return !is_worker();
}

void rguard__restart_claim(void)
{
    uint32_t first = 0;
    const uint32_t self = (uint32_t)gettid();
    if (__atomic_compare_exchange_n(&rguard__restarting, &first, self, false, __ATOMIC_ACQ_REL,
                                    __ATOMIC_ACQUIRE)) {
        return;
    }
    while (first != self) {
        pause();
    }
}

void rguard__restart_free_descriptor(void)
{
    const int fd = __atomic_exchange_n(&spare_fd, -1, __ATOMIC_ACQ_REL);
    if (fd >= 0) {
        close(fd);
    }
}

/* Returns true if the descriptor @fd is open on the same file as @inherited was. Only their access
 * modes tell the ends of a pipe apart. */
static bool is_inherited(int fd, const struct rguard__inherited *inherited)
{
    return rguard__is_file(fd, "", inherited->id) &&
           (fcntl(fd, F_GETFL) & O_ACCMODE) == inherited->access;
}

/* Copies the descriptor @name for each of the inherited ones that is @missing and is the same. Only
 * the new image can give it its old number, which another thread may be using here. */
static void find_moved(void *missing, int folder, const char *name)
{
    bool *is_missing = missing;
    const int fd = (int)rguard__proc_number(&name, 10);
    const int above = start->inherited[start->n_inherited - 1].fd + 1 + STDERR_FILENO;
    for (unsigned i = 0; i < start->n_inherited && fd > STDERR_FILENO && fd != folder; i++) {
        if (is_missing[i] && is_inherited(fd, &start->inherited[i])) {
            next.process.moves[i] =
                (struct move){fcntl(fd, F_DUPFD, above), start->inherited[i].fd};
            is_missing[i] = false;
        }
    }
}

/* Leaves the new image only the descriptors that the first one began with. Any other may hold a
 * port or a lock. */
static void restore_descriptors(void)
{
    bool missing[RGUARD__MAX_INHERITED] = {false}, any = false;
    if (syscall(SYS_close_range, 3, UINT_MAX, CLOSE_RANGE_CLOEXEC) != 0) {
        for (int fd = 3; fd < start->descriptor_limit; fd++) {
            fcntl(fd, F_SETFD, FD_CLOEXEC);
        }
    }
    for (unsigned i = 0; i < start->n_inherited; i++) {
        if (is_inherited(start->inherited[i].fd, &start->inherited[i])) {
            fcntl(start->inherited[i].fd, F_SETFD, 0);
        } else if (start->inherited[i].is_stream) {
            /* The new image cannot open a socket or a pipe again, so it needs the one that the program has moved. */
            any = missing[i] = true;
        }
    }
    if (any) {
        rguard__proc_list("/proc/thread-self/fd", find_moved, missing);
    }
    next.process.old_image_fd = rguard__old_image_fd;
    if (rguard__old_image_fd >= 0) {
        fcntl(rguard__old_image_fd, F_SETFD, 0);
    }
}

static void say(const char *what, const char *detail)
{
    rguard__output((const char *const[]){"raftguard: ", what, detail, "\n"}, 4, true);
}

/* A relative path in the arguments must not come to mean another file, such as an empty data
 * directory. So without the first directory the new image begins where no file can be created. */
static bool restore_directory(void)
{
    if (rguard__is_file(AT_FDCWD, "", start->directory_id) ||
        (rguard__is_file(AT_FDCWD, start->directory, start->directory_id) &&
         chdir(start->directory) == 0)) {
        return true;
    }
    say("relative paths will fail, because the restart cannot return to ", start->directory);
    return chdir("/proc") == 0;
}

/* execve(2) removes handlers, but a signal that is ignored stays so. A blocked one is taken to be
 * read by sigwait(3) or signalfd(2). Process 1 is not ended for lack of a handler. */
static void ignore_requests(void)
{
    struct sigaction act;
    sigemptyset(&next.process.handled);
    for (size_t i = 0; i < sizeof requests / sizeof *requests && getpid() != 1; i++) {
        if (sigaction(requests[i], NULL, &act) == 0 &&
            (act.sa_handler != SIG_DFL || sigismember(&usually_blocked, requests[i]) == 1)) {
            sigaddset(&next.process.handled, requests[i]);
            sigaction(requests[i], &(struct sigaction){.sa_handler = SIG_IGN}, NULL);
        }
    }
}

bool rguard__restart_has_history(void)
{
    if (start == NULL || !start->is_privileged) {
        return true;
    }
    /* The file will belong to this thread's effective user, and has to pass is_trusted() in the new image. */
    return start->user != start->real_user && syscall(SYS_geteuid) == start->user;
}

/* Ends and reaps the library's child processes. */
static void reap_children(void)
{
    for (unsigned i = 0; i < MAX_CHILDREN; i++) {
        const pid_t child = next.process.children[i];
        next.process.children[i] = 0;
        if (child > 0 && syscall(SYS_wait4, child, NULL, __WALL | WNOHANG, NULL) == 0) {
            syscall(SYS_kill, child, SIGKILL);
            (void)TEMP_FAILURE_RETRY(syscall(SYS_wait4, child, NULL, __WALL, NULL));
        }
    }
}

/* Does what the next image cannot be told to do. That image counts as the first. */
static bool leave_no_history(void)
{
    reap_children();
    if (rguard__clock_ns(CLOCK_MONOTONIC) - loaded_ns < HEALTHY_NS) {
        syscall(SYS_nanosleep, &(struct timespec){BLIND_PAUSE_S, 0}, NULL);
    }
    return true;
}

/* Returns the history's `backoff` for the restart that is number @in_a_row. */
static uint32_t next_backoff(uint32_t in_a_row, bool in_read)
{
    if (in_a_row == 1) {
        return 1;
    }
    /* No replay repeats a read, so a longer pause would only let one client keep the node down. */
    if (in_read) {
        return 2;
    }
    /* Background work has a pause of its own, during which the node serves. */
    if (rguard__self()->callback == RGUARD__CALLBACK_BACKGROUND) {
        return 2;
    }
    return history.backoff + 1;
}

/* Adds this restart to the history. Only the thread that has met the fault knows what it was in. */
static void count_restart(void)
{
    const uint64_t fetched = __atomic_load_n(&fetched_ns, __ATOMIC_RELAXED);
    const uint64_t now = rguard__clock_ns(CLOCK_MONOTONIC);
    const bool healthy = now - loaded_ns >= HEALTHY_NS;
    /* A fault soon after a fetch shows that the peer's state has not helped. The count of such fetches ends
     * only with a healthy image that had none. */
    const bool was_futile = fetched != 0 && now - fetched < HEALTHY_NS;
    next.history.futile_fetches = was_futile || !healthy ? history.futile_fetches + was_futile : 0;
    next.history.restarts = history.restarts + 1;
    const struct rguard__entry *entry = rguard__self()->applying;
    /* An entry that is tried only a few times cannot keep the process restarting, so it needs no pause. */
    const bool bounded = entry != NULL && entry->is_bounded && entry->never_applied;
    next.history.in_a_row = healthy || bounded ? 1 : history.in_a_row + 1;
    const bool in_read = entry == NULL && rguard__self()->reading;
    next.history.backoff = next_backoff(next.history.in_a_row, in_read);
    next.history.query = in_read ? rguard__self()->query : 0;
}

/* Writes the history into a memory file that the new image inherits. */
static bool leave_history(void)
{
    const size_t carried =
        offsetof(struct rguard__carried, words) +
        rguard__min(rguard__carried.used, RGUARD__CARRIED_WORDS) * sizeof(uint64_t);
    next.process.pid = getpid();
    next.program_id = start->program_id;
    memcpy(next.process.command, start->command, sizeof start->command);
    const int fd = memfd_create(HISTORY_FILE, 0);
    return fd >= 0 && write(fd, &next, sizeof next) == (ssize_t)sizeof next &&
           write(fd, &rguard__carried, carried) == (ssize_t)carried;
}

/* Interval timers outlive an execve(2), and their signals would end the new image. The signal mask,
 * the priority and the processors are those of the calling thread, which may be any. */
static void restore_thread(void)
{
    static const struct itimerval never;
    for (int timer = ITIMER_REAL; timer <= ITIMER_PROF; timer++) {
        syscall(SYS_setitimer, timer, &never, NULL);
    }
    syscall(SYS_sched_setaffinity, 0, sizeof start->processors, &start->processors);
    (void)rguard__priority_set(start->priority);
    pthread_sigmask(SIG_SETMASK, &start->blocked, NULL);
}

/* exit() may begin on another thread while the fault is being reported. */
static void yield_to_exit(void)
{
    if (rguard__exiting()) {
        rguard__exit_park();
    }
}

/* Exits if the process has been asked to end. A later request exits by itself. */
static void yield_to_ending(void)
{
    const int status = __atomic_exchange_n(&ending_status, REPLACING, __ATOMIC_ACQ_REL);
    if (status > 0) {
        say("the process is not restarted: ", "it has been asked to end");
        _exit(status);
    }
}

/* An obstacle does not stop the attempt, because many programs can start in spite of one. The old
 * libraries cannot be loaded again, so after an upgrade only the new program fits. */
static void replace_image(void)
{
    yield_to_exit();
    yield_to_ending();
    const char *obstacle = rguard__start_obstacle(start);
    if (obstacle != NULL) {
        say(RGUARD__RESTART_IN_DOUBT, obstacle);
    }
    rguard__restart_free_descriptor();
    const bool has_history = rguard__restart_has_history();
    /* Another thread's report may keep the old image alive. An empty report releases it. */
    if (has_history && rguard__old_image_fd < 0) {
        rguard__print_stacks("", &(struct rguard__stack){.n = 0}, 0, false);
    }
    restore_descriptors();
    /* Only a history can tell the new image to stop ignoring these signals. */
    if (has_history) {
        ignore_requests();
    }
    if (restore_directory() && (has_history ? leave_history() : leave_no_history()) &&
        rguard__start_restore_ids(start)) {
        restore_thread();
        yield_to_exit();
        if (rguard__start_is_upgraded(start)) {
            say("the program and its libraries have been upgraded, so the restart runs the new ",
                start->command);
            execve(start->command, start->argv, start->envp);
        }
        /* The caller of a program with raised privileges might replace that path just now. */
        if (!start->is_privileged && rguard__is_file(AT_FDCWD, start->program, start->program_id)) {
            execve(start->program, start->argv, start->envp);
        }
        /* This link leads to the running program even if its file has been replaced or removed. */
        execve("/proc/thread-self/exe", start->argv, start->envp);
    }
    say("the process cannot be restarted in place", "");
}

static bool advance(enum delegation from, enum delegation to)
{
    return __atomic_compare_exchange_n(&delegation, &from, to, false, __ATOMIC_ACQ_REL,
                                       __ATOMIC_ACQUIRE);
}

/* Waits for another thread to replace the image. Returns false if none has tried to. */
static bool delegate(void)
{
    (void)advance(NOT_ASKED, ASKED);
    for (unsigned ms = 0; !advance(FAILED, NOT_ASKED); ms++) {
        if (ms >= DELEGATE_MS && advance(ASKED, NOT_ASKED)) {
            return false;
        }
        syscall(SYS_nanosleep, &(struct timespec){0, 1000000}, NULL);
    }
    return true;
}

void rguard__restart_if_asked(void)
{
    if (advance(ASKED, TAKEN)) {
        replace_image();
        (void)advance(TAKEN, FAILED);
    }
}

bool rguard__restart_is_futile(void)
{
    return history.incurable.has_spread && next.history.incurable.has_spread;
}

void rguard__restart(void)
{
    RGUARD_ASSERT(start != NULL);
    rguard__restart_claim();
    if (rguard__restart_is_futile()) {
        char why[RGUARD__INCURABLE_LINE];
        rguard__describe_incurable(&next.history.incurable, why);
        say("the process is not restarted: ", why);
        return;
    }
    count_restart();
    /* The new image inherits this thread's priority. If that cannot be put back, another thread is asked first. */
    if (rguard__priority_set(usual_priority) || !delegate()) {
        replace_image();
    }
}

/* ---- when the library is loaded -------------------------------------------------------------- */

/* Notes what only the first image can know. */
static void begin_process(void)
{
    struct sigaction act;
    memset(&next, 0, sizeof next);
    strcpy(next.process.format, PROCESS_FORMAT);
    next.process.started_s = rguard__clock_ns(CLOCK_REALTIME) / 1000000000u;
    prctl(PR_GET_NAME, next.process.name);
    prctl(PR_GET_PDEATHSIG, &next.process.parent_death_signal);
    for (int sig = 1; sig < NSIG; sig++) {
        if (sigaction(sig, NULL, &act) == 0 && act.sa_handler == SIG_IGN) {
            sigaddset(&next.process.ignored, sig);
        }
    }
}

/* This handles a request until the program has installed its own handler. Unlike SIG_IGN, it does
 * not look like nohup(1), and other programs do not inherit it. */
static void drop_request(int sig)
{
    (void)sig;
}

/* Returns the action with which the new image begins for the signal @sig. */
static sighandler_t first_action(int sig)
{
    if (sigismember(&next.process.ignored, sig) == 1) {
        return SIG_IGN;
    }
    /* The last image would have survived this request, so it must not end this one while that starts. */
    if (sigismember(&next.process.handled, sig) == 1) {
        return drop_request;
    }
    return SIG_DFL;
}

/* Gives the inherited descriptors their numbers back, unless a constructor has taken one. */
static void move_descriptors(void)
{
    for (struct move *m = next.process.moves; m < next.process.moves + RGUARD__MAX_INHERITED; m++) {
        if (m->from > 0) {
            if (m->to <= STDERR_FILENO || fcntl(m->to, F_GETFD) < 0) {
                dup2(m->from, m->to);
            }
            close(m->from);
        }
        m->from = 0;
    }
}

/* Puts back what the last image could not. It had to go on ignoring SIGPIPE, for one, as long as
 * its other threads ran. */
static void continue_process(void)
{
    struct sigaction act;
    prctl(PR_SET_NAME, next.process.name);
    if (next.process.parent_death_signal != 0) {
        prctl(PR_SET_PDEATHSIG, next.process.parent_death_signal);
    }
    for (int sig = 1; sig < NSIG; sig++) {
        /* No handler survives execve(2), so any other action was set by an earlier constructor, and stays. */
        if (sigaction(sig, NULL, &act) == 0 &&
            (act.sa_handler == SIG_IGN || act.sa_handler == SIG_DFL)) {
            signal(sig, first_action(sig));
        }
    }
    reap_children();
    struct pollfd old_image = {.fd = next.process.old_image_fd, .events = POLLIN};
    if (old_image.fd >= 0) {
        (void)TEMP_FAILURE_RETRY(poll(&old_image, 1, OLD_IMAGE_MS));
        close(old_image.fd);
    }
    move_descriptors();
}

/* Returns false if the program has raised privileges, and its caller could have made the file @fd. */
static bool is_trusted(int fd)
{
    struct stat file;
    if (getauxval(AT_SECURE) == 0) {
        return true;
    }
    if (fstat(fd, &file) != 0) {
        return false;
    }
    /* The caller is the real user, and cannot make a file that another user owns. */
    return file.st_uid == geteuid() && geteuid() != getuid();
}

/* Reads what the last image has left in the memory file @fd. Returns false if that is not meant for
 * this process. Another program begins its history anew, as if an operator had started it. */
static bool read_history(int fd)
{
    const ssize_t n = pread(fd, &next, sizeof next, 0);
    if (n < (ssize_t)sizeof next.process || next.process.pid != getpid() ||
        strncmp(next.process.format, PROCESS_FORMAT, sizeof next.process.format) != 0) {
        return false;
    }
    if (n == (ssize_t)sizeof next &&
        strncmp(next.version, RGUARD_VERSION_STRING, sizeof next.version - 1) == 0 &&
        rguard__is_file(AT_FDCWD, "/proc/self/exe", next.program_id)) {
        history = next.history;
        (void)!pread(fd, &rguard__carried, sizeof rguard__carried, n);
        rguard__carried.used = rguard__min(rguard__carried.used, RGUARD__CARRIED_WORDS);
        rguard__carried.image++;
    }
    next.history = history;
    /* A restart is futile only if this image makes an incurable finding of its own. */
    next.history.incurable = (struct rguard__diagnosis){.site = 0};
    return true;
}

/* Reads and closes the descriptor @name if it is a memory file with a history. */
static void find_history(void *found, int folder, const char *name)
{
    static const char expected[] = "/memfd:" HISTORY_FILE " ";
    char target[sizeof expected - 1];
    bool *is_found = found;
    if (readlinkat(folder, name, target, sizeof target) == (ssize_t)sizeof target &&
        memcmp(target, expected, sizeof target) == 0) {
        *is_found = *is_found || (is_trusted(atoi(name)) && read_history(atoi(name)));
        close(atoi(name));
    }
}

static void map_fork_count(void)
{
    void *page = mmap(NULL, sizeof *forks_enabled, PROT_READ | PROT_WRITE,
                      MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    forks_enabled = page != MAP_FAILED ? page : NULL;
}

static void before_fork(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, map_fork_count);
    __atomic_store_n(&forking, getpid(), __ATOMIC_RELAXED);
}

static void after_fork(void)
{
    forked_by = forking;
}

/* This runs before the program's own constructors, which may open files or change the
 * environment. */
__attribute__((constructor(101))) static void note_start(void)
{
    const int saved_errno = errno;
    bool restarted = false;
    rguard__proc_list("/proc/self/fd", find_history, &restarted);
    if (restarted) {
        continue_process();
    } else {
        begin_process();
    }
    strncpy(next.version, RGUARD_VERSION_STRING, sizeof next.version - 1);
    start = rguard__start_note(next.process.command);
    if (start == NULL && errno != 0) {
        start_error = -errno;
    }
    pthread_atfork(before_fork, NULL, after_fork);
    loaded_ns = rguard__clock_ns(CLOCK_MONOTONIC);
    errno = saved_errno;
}
