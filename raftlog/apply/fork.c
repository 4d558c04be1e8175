/* SPDX-License-Identifier: Apache-2.0 */
/* A forked child runs engine.snapshot() on its copy of the memory, while the loop goes on.
 *
 *     loop     fork | entries ...                                             | end
 *     child         | snapshot(), check of the heap | result, bytes, _exit()
 *     worker        | waits                         | writes the file
 *
 * Invariant: a snapshot counts only if the child has reported success, which it does after the check,
 * and all the bytes that it has announced have come. Its exit status is not used, since the program
 * may reap it first.
 *
 * A child is killed when it has made no progress for too long. It makes progress when it touches a new
 * page, or writes a byte to a file or to the worker. Mere computing may be an endless loop, and so is
 * bounded by the apply timeout, as in apply(). If that is off, a child also makes progress while it
 * runs, waits for a disk, or has a process of its own: only one that sleeps without end is killed.
 * Each child that is killed so doubles the time of the later ones.
 *
 * A child can fail where the loop would not, as on a lock that another thread held at the fork. So
 * after two failures in a row the loop takes a snapshot itself. Each further failure doubles the number
 * of snapshots that it takes before another child is tried. */
#include "raftlog/apply/fork.h"

#include "guard/support/proc.h"
#include "guard/support/testing.h"
#include "guard/violation/restart.h"
#include "raftlog/apply/apply.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdio_ext.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

/* A process has at most this many children. Each may need twice the state's memory, and occupies a
 * worker. */
#define MOST_CHILDREN 2u
/* The loop takes over after this many failures in a row, for at most 2 ^ MOST_DOUBLINGS snapshots. */
#define MOST_FAILURES  2u
#define MOST_DOUBLINGS 6u
/* A child may be without progress for the apply timeout, so many election timeouts, and the time that its
 * size allows. After those election timeouts alone it shows in the status. */
#define PATIENCE_TIMEOUTS 10u
/* A worker that waits for the child looks this often whether the snapshot is canceled. */
#define POLL_MS      5
#define LOOK_MS      100 /* The worker looks this often whether the child makes progress. */
#define PIPE_BYTES   (1 << 20)
#define PIECE_BYTES  (256u << 10) /* The worker copies this many bytes at a time. */
#define NICENESS     10           /* The child's priority is lower than the loop's by this much. */
#define RESULT_MAGIC UINT64_C(0x31444c4948434752) /* The bytes spell "RGCHILD1". */

/* The child writes this first. If @status and @signo are 0, the snapshot's @bytes follow. */
struct result
{
    uint64_t magic, bytes;
    int32_t status, signo;
};

static const int faults[] = {SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGTRAP, SIGABRT, SIGSYS};
static atomic_uint n_children;

[[noreturn]] static void run_child(const struct rguard_apply *ap, pid_t parent, const int ends[2]);
static void count_failure(struct rguard_apply *ap);

bool rguard__forks(const struct rguard_apply *ap)
{
    return (ap->engine.flags & RGUARD_ENGINE_FORK) != 0 && ap->child.on_loop == 0;
}

bool rguard__fork_must_wait(const struct rguard_apply *ap)
{
    return rguard__forks(ap) && n_children >= MOST_CHILDREN;
}

/* ---- on the loop ----------------------------------------------------------------------------- */

static uint64_t patience_ms(const struct rguard_replica_options *o, uint64_t bytes)
{
    const bool is_set = o->apply_timeout_ms != 0 && o->apply_timeout_ms != UINT64_MAX;
    const uint64_t usual_ms = RGUARD_TEST_OFF("child_minute") ? 0 : RGUARD__APPLY_TIMEOUT_MS;
    const uint64_t apply_ms = is_set ? o->apply_timeout_ms : usual_ms;
    const uint64_t more =
        (uint64_t)PATIENCE_TIMEOUTS * o->election_ms + bytes / RGUARD__STILL_BYTES_A_MS;
    return MIN(apply_ms, UINT64_MAX - more) + more;
}

/* A signal to the process group must not run the program's handler in the child too, so the child
 * begins with all signals blocked but those of faults. Returns its id, or -errno. */
static pid_t start_child(const struct rguard_apply *ap, const int ends[2])
{
    const pid_t parent = getpid();
    sigset_t blocked, before;
    sigfillset(&blocked);
    for (size_t i = 0; i < sizeof faults / sizeof faults[0]; i++) {
        sigdelset(&blocked, faults[i]);
    }
    pthread_sigmask(SIG_SETMASK, &blocked, &before);
    const pid_t pid = fork();
    const int error = errno;
    if (pid == 0) {
        run_child(ap, parent, ends);
    }
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    return pid > 0 ? pid : -error;
}

int rguard__fork_begin(struct rguard_apply *ap, uint64_t bytes)
{
    struct rguard_child *c = &ap->child;
    int ends[2];
    RGUARD_ASSERT(c->pid == 0);
    pid_t pid = pipe2(ends, O_CLOEXEC) == 0 ? 0 : -errno;
    if (pid == 0) {
        (void)fcntl(ends[0], F_SETPIPE_SZ, PIPE_BYTES);
        pid = start_child(ap, ends);
        close(ends[1]);
        if (pid < 0) {
            close(ends[0]);
        }
    }
    if (pid < 0) {
        rguard__say(ap->node, RGUARD_LOG_WARN, "no child process for a snapshot: %s",
                    rguard_strerror(pid));
        count_failure(ap);
        return pid;
    }
    n_children++;
    rguard__restart_reaps(pid, true);
    c->pid = pid;
    c->pipe = ends[0];
    c->patience_ms = rguard__doubled(patience_ms(&ap->node->opt, bytes), c->overdue);
    c->may_compute = ap->node->opt.apply_timeout_ms == UINT64_MAX;
    c->waited_ms = c->quiet_ms = c->work = 0;
    c->end = RGUARD_CHILD_ABANDONED;
    return 0;
}

enum rguard_child_pace rguard__fork_pace(const struct rguard_apply *ap)
{
    const struct rguard_child *c = &ap->child;
    const uint64_t long_ms = (uint64_t)PATIENCE_TIMEOUTS * ap->node->opt.election_ms;
    if (c->pid == 0 || c->waited_ms < long_ms) {
        return RGUARD_CHILD_TIMELY;
    }
    return c->quiet_ms < long_ms ? RGUARD_CHILD_SLOW : RGUARD_CHILD_HANGS;
}

uint64_t rguard__fork_overdue_ms(const struct rguard_apply *ap)
{
    const uint64_t ms = ap->child.pid != 0 ? ap->child.waited_ms : 0;
    return ms >= rguard__doubled(ap->guard.timeout_ms, ap->child.overdue) ? ms : 0;
}

static void count_failure(struct rguard_apply *ap)
{
    struct rguard_child *c = &ap->child;
    if (++c->failures < MOST_FAILURES) {
        return;
    }
    c->on_loop = 1u << MIN(c->failures - MOST_FAILURES, MOST_DOUBLINGS);
    rguard__say(ap->node, RGUARD_LOG_WARN,
                "%u child processes in a row have made no snapshot: snapshot() runs on the loop, "
                "and blocks it, %u time%s before the next try",
                c->failures, c->on_loop, c->on_loop > 1 ? "s" : "");
}

/* If the loop does no better, the children were not to blame. */
void rguard__fork_bypassed(struct rguard_apply *ap, int status)
{
    struct rguard_child *c = &ap->child;
    if (status != 0) {
        c->failures = c->on_loop = 0;
    } else if (c->on_loop > 0) {
        c->on_loop--;
    }
}

static void reap(void *child)
{
    const pid_t pid = (pid_t)(intptr_t)child;
    (void)TEMP_FAILURE_RETRY(waitpid(pid, NULL, 0));
    rguard__restart_reaps(pid, false);
    n_children--;
}

static void reaped(void *child)
{
    (void)child;
}

/* The kernel needs a while to free a large process, so a worker waits for that. */
static void kill_and_reap(const struct rguard_node *node, pid_t pid)
{
    void *child = (void *)(intptr_t)pid;
    siginfo_t how = {.si_signo = 0};
    /* If the program has reaped the child, its id may be another process's by now. */
    if (waitid(P_PID, (id_t)pid, &how, WEXITED | WNOHANG | WNOWAIT) == 0) {
        (void)kill(pid, SIGKILL);
    }
    if (!rguard__may(node, RGUARD_MAY_BEGIN) ||
        node->net->work(node->channel, reap, reaped, child) != 0) {
        reap(child);
    }
}

void rguard__fork_end(struct rguard_apply *ap)
{
    struct rguard_child *c = &ap->child;
    RGUARD_ASSERT(c->pid > 0);
    if (c->end == RGUARD_CHILD_FAULTED) {
        rguard__say(ap->node, RGUARD_LOG_WARN,
                    "the child process for a snapshot has ended with signal %d", c->signo);
    } else if (c->end == RGUARD_CHILD_VANISHED || c->end == RGUARD_CHILD_OVERDUE) {
        rguard__say(ap->node, RGUARD_LOG_WARN, "the child process for a snapshot %s",
                    c->end == RGUARD_CHILD_VANISHED
                        ? "has exited, or was killed"
                        : "is overdue, and is killed: it makes no progress, and snapshot() may "
                          "wait for another thread's lock");
    }
    c->overdue += c->end == RGUARD_CHILD_OVERDUE;
    if (c->end == RGUARD_CHILD_SAVED) {
        c->failures = 0;
    } else if (c->end != RGUARD_CHILD_ABANDONED) {
        count_failure(ap);
    }
    kill_and_reap(ap->node, c->pid);
    close(c->pipe);
    c->pid = 0;
}

/* ---- on the worker --------------------------------------------------------------------------- */

/* Returns true if the child has made progress since the last call. */
static bool has_progressed(struct rguard_child *c)
{
    struct rguard__thread_work w;
    struct timespec used = {0, 0};
    clockid_t clock;
    (void)rguard__thread_work(c->pid, c->pid, &w);
    bool is_busy = false;
    if (c->may_compute) {
        char children[2];
        rguard__read_of_thread(c->pid, c->pid, "children", children, sizeof children);
        is_busy = w.state == 'R' || w.state == 'D' || children[0] != '\0';
        if (clock_getcpuclockid(c->pid, &clock) == 0) {
            (void)clock_gettime(clock, &used);
        }
    }
    const uint64_t before = c->work;
    c->work = w.page_faults + w.bytes_written + (uint64_t)used.tv_sec * 1000000000 +
              (uint64_t)used.tv_nsec;
    return (is_busy || c->work != before) && !RGUARD_TEST_OFF("child_progress");
}

/* Counts @ms in which the child has sent nothing. Returns false if it is overdue. */
static bool bear_with(struct rguard_child *c, uint64_t ms)
{
    c->quiet_ms += ms;
    /* The child is looked at only when the wait passes a multiple of LOOK_MS. */
    if ((c->waited_ms += ms) % LOOK_MS >= ms) {
        return true;
    }
    if (has_progressed(c)) {
        c->quiet_ms = 0;
    }
    return c->quiet_ms < c->patience_ms;
}

/* Reads up to @len bytes from the child. Returns their number or an error, and never 0. Time is counted
 * in polls, so that a pause of both processes is not held against the child. */
static ssize_t read_some(struct rguard_child *c, rguard_stream *out, void *buf, size_t len)
{
    struct pollfd readable = {.fd = c->pipe, .events = POLLIN};
    /* An empty write fails if the snapshot has been canceled. */
    while (rguard_stream_write(out, NULL, 0) == 0) {
        const int ready = poll(&readable, 1, POLL_MS);
        if (ready > 0) {
            const ssize_t n = TEMP_FAILURE_RETRY(read(c->pipe, buf, len));
            c->quiet_ms = 0;
            c->end = n > 0 ? c->end : RGUARD_CHILD_VANISHED;
            return n > 0 ? n : -ECHILD;
        }
        if (!bear_with(c, ready == 0 ? POLL_MS : 1)) {
            c->end = RGUARD_CHILD_OVERDUE;
            return -ETIMEDOUT;
        }
    }
    return out->status;
}

static int copy_bytes(struct rguard_child *c, rguard_stream *out, uint64_t left)
{
    void *piece = malloc(PIECE_BYTES);
    int rv = piece != NULL ? 0 : -ENOMEM;
    while (rv == 0 && left > 0) {
        const ssize_t n = read_some(c, out, piece, MIN(left, PIECE_BYTES));
        rv = n > 0 ? rguard_stream_write(out, piece, (size_t)n) : (int)n;
        left -= n > 0 ? (size_t)n : 0;
    }
    free(piece);
    c->end = rv == 0 ? RGUARD_CHILD_SAVED : c->end;
    return rv;
}

/* A pipe delivers a write as short as the result in one piece. */
int rguard__fork_write(struct rguard_apply *ap, rguard_stream *out)
{
    struct rguard_child *c = &ap->child;
    struct result r = {.magic = 0};
    const ssize_t n = read_some(c, out, &r, sizeof r);
    if (n < 0) {
        return (int)n;
    }
    if (n != sizeof r || r.magic != RESULT_MAGIC) {
        c->end = RGUARD_CHILD_VANISHED;
        return -ECHILD;
    }
    if (r.signo != 0 || r.status != 0) {
        c->end = r.signo != 0 ? RGUARD_CHILD_FAULTED : RGUARD_CHILD_REFUSED;
        c->signo = r.signo;
        return r.signo != 0 ? -ECHILD : r.status;
    }
    return copy_bytes(c, out, r.bytes);
}

/* ---- in the child ---------------------------------------------------------------------------- */

/* True once the result is written. Whatever follows it would be taken for bytes of the snapshot. */
static volatile sig_atomic_t has_reported;
/* This descriptor is the child's end of the pipe. */
static int to_parent;

static bool send_all(const void *data, size_t len)
{
    for (size_t at = 0; at < len;) {
        const ssize_t n = TEMP_FAILURE_RETRY(write(to_parent, (const char *)data + at, len - at));
        if (n <= 0) {
            return false;
        }
        at += (size_t)n;
    }
    return true;
}

static bool report(struct result r)
{
    has_reported = true;
    r.magic = RESULT_MAGIC;
    return send_all(&r, sizeof r);
}

/* A fault of the child is none of the replica's: it runs no hook and no handler of the program, and
 * leaves no core. If it repeats on the loop, it is reported in full there. */
static void on_fault(int signo)
{
    if (!has_reported) {
        (void)report((struct result){.signo = signo});
    }
    _exit(1);
}

/* If memory runs out, the kernel is to kill the child rather than the replica. */
static void give_way(void)
{
    const int fd = open("/proc/self/oom_score_adj", O_WRONLY | O_CLOEXEC);
    if (fd >= 0) {
        (void)!write(fd, "1000", 4);
        close(fd);
    }
    (void)!nice(NICENESS);
}

/* An exception must not unwind into the child's copy of the loop. */
__attribute__((noinline)) static int call_engine(const struct rguard_apply *ap,
                                                 struct raft_buffer *state)
{
    RGUARD__STOP_EXCEPTIONS();
    /* The result is volatile so that the call is no tail call, which would remove this frame. */
    const volatile int rv = ap->engine.snapshot(ap->engine.user, &state->base, &state->len);
    return rv;
}

/* Makes the open descriptor @fd a copy of @dead. If that fails, the number is beyond the process's
 * limit, and so cannot be given out again. */
static void disable(int fd, int dead)
{
    if (fd == STDOUT_FILENO || fd == STDERR_FILENO || fd == to_parent || fd == dead) {
        return;
    }
    if (dup3(dead, fd, O_CLOEXEC) < 0) {
        close(fd);
    }
}

struct inherited
{
    int dead;
    bool is_listed;
};

static void disable_listed(void *inherited, int folder, const char *name)
{
    struct inherited *all = inherited;
    const int fd = (int)rguard__proc_number(&name, 10);
    all->is_listed = true;
    if (fd != folder) {
        disable(fd, all->dead);
    }
}

/* An open socket would hide the parent's death from its peers, and keep its port from the next
 * process. But a closed number would go to the next file that snapshot() opens, and with it all that
 * the program writes to the old file. So each number gets a descriptor on which I/O fails with EBADF.
 * If /proc cannot be read, every possible number is tried. */
static bool disable_descriptors(const int ends[2])
{
    close(ends[0]);
    to_parent = ends[1];
    /* What snapshot() prints must not get into the pipe. */
    if (to_parent <= STDERR_FILENO) {
        to_parent = fcntl(ends[1], F_DUPFD_CLOEXEC, STDERR_FILENO + 1);
        close(ends[1]);
    }
    struct inherited all = {.dead = open("/dev/null", O_PATH | O_CLOEXEC)};
    all.dead = all.dead >= 0 ? all.dead : open("/", O_PATH | O_CLOEXEC);
    if (to_parent < 0 || all.dead < 0) {
        return false;
    }
    rguard__proc_list("/proc/self/fd", disable_listed, &all);
    for (long fd = all.is_listed ? 0 : sysconf(_SC_OPEN_MAX); fd-- > 0;) {
        if (fcntl((int)fd, F_GETFD) >= 0) {
            disable((int)fd, all.dead);
        }
    }
    return true;
}

static void run_child(const struct rguard_apply *ap, pid_t parent, const int ends[2])
{
    const struct sigaction action = {.sa_handler = on_fault, .sa_flags = SA_ONSTACK};
    struct raft_buffer state = {.base = NULL};
    if (!disable_descriptors(ends)) {
        _exit(1);
    }
    /* The parent will write what it has buffered. */
    __fpurge(stdout);
    __fpurge(stderr);
    /* The child is to die with its parent, which may have ended before this call. */
    if (prctl(PR_SET_PDEATHSIG, SIGKILL) != 0 || getppid() != parent) {
        _exit(1);
    }
    (void)prctl(PR_SET_NAME, "rguard-snapshot");
    for (size_t i = 0; i < sizeof faults / sizeof faults[0]; i++) {
        (void)sigaction(faults[i], &action, NULL);
    }
    give_way();
    const int rv = call_engine(ap, &state);
    if (rv == 0 && ap->guard.heap != NULL && !RGUARD_TEST_OFF("heap_snapshot")) {
        ap->guard.heap->check_all();
    }
    const bool is_sent = report((struct result){.status = rv, .bytes = state.len}) && rv == 0 &&
                         send_all(state.base, state.len);
    _exit(is_sent ? 0 : 1);
}
