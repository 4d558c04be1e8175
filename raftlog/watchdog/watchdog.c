/* SPDX-License-Identifier: Apache-2.0 */
/* The part of the watchdog that runs in the replica's process: the event loop's side, the thread
 * that starts the watchdog process, and the stall timeout.
 *
 * Each node has a slot in shared memory. A leader keeps its handover datagram there. The loop gives
 * a pulse in each step, for each entry that it applies, and before it sleeps. */
#include "raftlog/watchdog/watch.h"

#include "guard/support/checkers.h"
#include "raftlog/watchdog/board.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <link.h>
#include <linux/futex.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>
#include <uv.h>

/* A process may be stopped by a signal for so long, unless options.stall_ms is set. */
#define STOPPED_MS 24u

static int start_keeper(struct keeper *k);
static void stop_keeper(struct keeper *k);

/* A node's registration with the watchdog. */
struct rguard_seat
{
    struct rguard_node *node; /* The node is NULL while the slot is free. */
    uint32_t place;
    bool has_letter;
    void (*told)(void *user);
    void *user;
};

/* The watchdog of one event loop, which the nodes on that loop share. */
struct rguard_watcher
{
    struct keeper keeper;
    struct rguard_patience patience;
    uv_prepare_t before_sleep;
    uv_timer_t alarm;
    unsigned handles;
    pthread_t thread;
    /* The loop's present work began no later than this. It is 0 until the loop has run. */
    uint64_t busy_since_ms;
    bool was_ready;
    uint32_t taken, n_seats; /* So many slots are in use now, and so many have ever been. */
    struct rguard_seat seats[SEATS];
};

/* ---- the pulse ------------------------------------------------------------------------------- */

/* Tells the watchdog process that the loop is alive, and that it may now sleep for @sleep_ms. The
 * time since the last pulse counts as a stall that the loop has survived. */
static void pulse(struct rguard_watcher *w, uint64_t sleep_ms)
{
    struct board *b = w->keeper.board;
    const uint64_t ns = uv_hrtime(), now = ns / MS;
    if (w->busy_since_ms != 0 && now > w->busy_since_ms) {
        rguard__patience_learn(&w->patience, now - w->busy_since_ms, now);
    }
    w->busy_since_ms = now + sleep_ms;
    const uint64_t patience = sleep_ms + rguard__patience_ms(&w->patience, now);
    atomic_store_explicit(&b->pulse_ns, ns, memory_order_release);
    atomic_store_explicit(&b->patience_ns, patience * MS, memory_order_release);
}

void rguard__watch_excuse(const struct rguard_node *node, uint64_t ms)
{
    if (node->seams.watcher != NULL && node->seams.watcher->busy_since_ms != 0) {
        pulse(node->seams.watcher, ms);
    }
}

void rguard__watch_pulse(const struct rguard_node *node)
{
    rguard__watch_excuse(node, 0);
}

/* Tells the watchdog process which thread runs the loop. The paths come from /proc/thread-self,
 * because /proc may belong to another PID namespace. */
static void show_thread(struct rguard_watcher *w)
{
    static const char *const files[PROC_FILES] = {"schedstat", "stat", "wchan"};
    struct board *b = w->keeper.board;
    char self[40] = "";
    const bool seen = readlink("/proc/thread-self", self, sizeof self - 1) > 0;
    for (int i = 0; i < PROC_FILES && seen; i++) {
        snprintf(b->proc[i], sizeof b->proc[i], "/proc/%s/%s", self, files[i]);
    }
    w->thread = pthread_self();
    b->thread++;
}

/* Logs that the watchdog process has died or is back, and tells nodes whose datagram it
 * has sent. */
static void tell_news(struct rguard_watcher *w)
{
    struct board *b = w->keeper.board;
    const bool ready = b->ready;
    for (struct rguard_seat *s = w->seats; s < w->seats + w->n_seats; s++) {
        if (s->node != NULL && ready != w->was_ready) {
            rguard__say(s->node, ready ? RGUARD_LOG_INFO : RGUARD_LOG_WARN, "%s",
                        ready ? "there is a watchdog again" : "the watchdog has died");
        }
        if (s->node != NULL && b->seats[s->place].sent) {
            b->seats[s->place].sent = false;
            s->told(s->user);
        }
    }
    w->was_ready = ready;
}

static void on_alarm(uv_timer_t *alarm)
{
    (void)alarm;
}

/* Gives a pulse before the loop sleeps. While a node leads, an alarm limits that sleep to PULSE_MS;
 * it fires only if nothing else wakes the loop. */
static void on_before_sleep(uv_prepare_t *handle)
{
    struct rguard_watcher *w = handle->data;
    if (!pthread_equal(w->thread, pthread_self())) {
        show_thread(w);
    }
    tell_news(w);
    if (w->keeper.board->n_letters > 0) {
        uv_timer_start(&w->alarm, on_alarm, PULSE_MS, 0);
        pulse(w, PULSE_MS);
        return;
    }
    /* libuv also returns 0 if it does not know the timeout yet. */
    const int sleep_ms = uv_backend_timeout(handle->loop);
    pulse(w, sleep_ms > 0 ? (unsigned)sleep_ms : RGUARD_ENDLESS);
}

struct rguard_patience *rguard__watch_patience(const struct rguard_node *node)
{
    return node->seat != NULL ? &node->seams.watcher->patience : NULL;
}

bool rguard__is_watched(const struct rguard_node *node)
{
    return node->seams.watcher != NULL && node->seams.watcher->keeper.board->ready;
}

/* ---- handover datagrams ---------------------------------------------------------------------- */

/* Puts a datagram into a node's slot. One without receivers empties the slot. */
static void post(struct board *b, struct rguard_seat *s, struct letter *l)
{
    l->check = rguard__letter_check(l);
    b->seats[s->place].letter = *l;
    if (s->has_letter && l->n == 0) {
        b->n_letters--;
    } else if (!s->has_letter && l->n > 0 && b->n_letters++ == 0) {
        /* The watchdog sleeps long while it has nothing to send. */
        syscall(SYS_futex, FUTEX_OF(b), FUTEX_WAKE, 1);
    }
    s->has_letter = l->n > 0;
}

void rguard__watch_entrust(const struct rguard_node *node, const uint8_t *head, uint32_t n_hints,
                           const struct rguard_receiver *to, uint32_t n)
{
    if (node->seat == NULL) {
        return;
    }
    RGUARD_TEST_ASSERT(n <= RGUARD_CHANNEL_MAX_PEERS && n_hints <= RGUARD_CHANNEL_MAX_PEERS);
    struct letter l = {.n_hints = n_hints};
    memcpy(l.head, head, sizeof l.head);
    for (uint32_t i = 0; i < n; i++) {
        socklen_t len = sizeof l.to[0].at;
        if (getpeername(to[i].fd, &l.to[l.n].at.any, &len) == 0) {
            l.to[l.n].code_len = to[i].code_len;
            memcpy(l.to[l.n++].code, to[i].code, sizeof to[i].code);
        }
    }
    rguard__watch_pulse(node);
    post(node->seams.watcher->keeper.board, node->seat, &l);
}

void rguard__watch_hint(const struct rguard_node *node, uint32_t i, uint64_t id, uint64_t acked)
{
    if (node->seat != NULL) {
        struct board *b = node->seams.watcher->keeper.board;
        RGUARD_TEST_ASSERT(i < RGUARD_CHANNEL_MAX_PEERS);
        rguard__put64(rguard__put64(b->seats[node->seat->place].hints[i], id), acked);
    }
}

/* ---- opening and closing --------------------------------------------------------------------- */

/* Finds, as a callback of uv_walk(), a watchdog of this loop that has a free slot. */
static void find_watcher(uv_handle_t *handle, void *found)
{
    if (handle->type == UV_PREPARE && !uv_is_closing(handle) &&
        ((uv_prepare_t *)handle)->prepare_cb == on_before_sleep &&
        ((struct rguard_watcher *)handle->data)->taken < SEATS) {
        *(struct rguard_watcher **)found = handle->data;
    }
}

static int new_watcher(const struct rguard_replica_options *o, struct rguard_watcher **out)
{
    struct rguard_watcher *w = calloc(1, sizeof *w);
    int rv = w != NULL ? start_keeper(&w->keeper) : -ENOMEM;
    if (rv != 0) {
        free(w);
        return rv;
    }
    w->was_ready = true;
    w->patience = rguard__patience_of(o);
    w->keeper.board->stopped_ns = (o->stall_ms != 0 ? o->stall_ms : STOPPED_MS) * MS;
    w->keeper.board->counts_waiting = RGUARD_TEST_OFF("stall_waiting");
    show_thread(w);
    uv_prepare_init(o->loop, &w->before_sleep);
    uv_timer_init(o->loop, &w->alarm);
    w->before_sleep.data = w->alarm.data = w;
    w->handles = 2;
    uv_prepare_start(&w->before_sleep, on_before_sleep);
    *out = w;
    return 0;
}

void rguard__watch_open(struct rguard_node *node, void (*told)(void *user), void *user)
{
    struct rguard_watcher *w = NULL;
    if (!node->opt.watch || node->opt.loop == NULL || node->opt.no_notice ||
        RGUARD_TEST_OFF("gasp") || RGUARD_TEST_OFF("watcher")) {
        return;
    }
    uv_walk(node->opt.loop, find_watcher, &w);
    int rv = w != NULL ? 0 : new_watcher(&node->opt, &w);
    if (rv != 0) {
        rguard__say(node, RGUARD_LOG_WARN,
                    "no watchdog: %s; if this process is killed, its peers wait for a timeout",
                    rguard_strerror(rv));
        return;
    }
    RGUARD_ASSERT(w->taken < SEATS);
    uint32_t place = 0;
    while (w->seats[place].node != NULL) {
        place++;
    }
    w->seats[place] =
        (struct rguard_seat){.node = node, .place = place, .told = told, .user = user};
    w->taken++;
    w->keeper.board->seats[place].sent = false;
    w->keeper.board->n_seats = w->n_seats = MAX(w->n_seats, place + 1);
    node->seams.watcher = w;
    node->seat = &w->seats[place];
}

static void on_closed(uv_handle_t *handle)
{
    struct rguard_watcher *w = handle->data;
    if (--w->handles == 0) {
        free(w);
    }
}

void rguard__watch_close(struct rguard_node *node)
{
    struct rguard_watcher *w = node->seams.watcher;
    if (node->seat == NULL) {
        return;
    }
    RGUARD_ASSERT(w->taken > 0 && node->seat->node == node);
    post(w->keeper.board, node->seat, &(struct letter){0});
    node->seat->node = NULL;
    node->seat = NULL;
    node->seams.watcher = NULL;
    if (--w->taken == 0) {
        stop_keeper(&w->keeper);
        uv_close((uv_handle_t *)&w->before_sleep, on_closed);
        uv_close((uv_handle_t *)&w->alarm, on_closed);
    }
}

/* ==== the watchdog thread ===================================================================== */

/* This thread holds the robust mutex in the shared memory. The kernel marks that mutex as soon as
 * the thread dies, before memory is freed and sockets are closed. The loop's own thread would not
 * do: it may be deep in a disk driver when the fatal signal comes, and Go moves loops between
 * threads.
 *
 * The watchdog process is cloned without an exit signal, and never calls exec. So the program gets
 * no SIGCHLD, wait() does not see the process, and no executable file is needed. */

#if __has_include(<sys/rseq.h>)
#include <sys/rseq.h>
#define RSEQ_AREA ((char *)__builtin_thread_pointer() + __rseq_offset)
#else
#define RSEQ_AREA __builtin_thread_pointer()
#endif

#define RSEQ_BYTES      64u
#define STACK_BYTES     (64u << 10)
#define LONGEST_PAUSE_S 64

extern const char __ehdr_start[] __attribute__((visibility("hidden")));

/* ---- a new process --------------------------------------------------------------------------- */

/* Returns the range of whole pages that contains the @len bytes at @at. */
static struct span pages(const void *at, size_t len)
{
    const uintptr_t page = (uintptr_t)sysconf(_SC_PAGESIZE);
    return (struct span){(uintptr_t)at & -page, ((uintptr_t)at + len + page - 1) & -page};
}

/* Returns the pages with the code and constants of the program or library that contains
 * this file. */
static struct span own_text(void)
{
    const ElfW(Ehdr) *elf = (const void *)__ehdr_start;
    const ElfW(Phdr) *part = (const void *)(__ehdr_start + elf->e_phoff);
    uintptr_t first = UINTPTR_MAX, end = 0;
    for (unsigned i = 0; i < elf->e_phnum; i++) {
        if (part[i].p_type == PT_LOAD && (part[i].p_flags & PF_W) == 0) {
            first = MIN(first, part[i].p_vaddr);
            end = MAX(end, part[i].p_vaddr + part[i].p_memsz);
        }
    }
    return pages(elf, end - first);
}

static int by_address(const void *a, const void *b)
{
    const struct span *x = a, *y = b;
    return (x->from > y->from) - (x->from < y->from);
}

/* Clones the watchdog process. Returns its id, or a negative error. */
static pid_t spawn(struct board *board)
{
    void *stack =
        mmap(NULL, STACK_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (stack == MAP_FAILED) {
        return -ENOMEM;
    }
    struct luggage *l = stack;
    *l = (struct luggage){
        .board = board,
        .parent = getpid(),
        .descriptors = sysconf(_SC_OPEN_MAX),
        .page = (uintptr_t)sysconf(_SC_PAGESIZE),
        .keep = {own_text(), pages(board, sizeof *board), pages(stack, STACK_BYTES),
                 pages(RSEQ_AREA, RSEQ_BYTES)}}; /* The kernel writes to the rseq area. */
    qsort(l->keep, sizeof l->keep / sizeof l->keep[0], sizeof l->keep[0], by_address);
    pid_t pid = clone(rguard__vigil, (char *)stack + STACK_BYTES, 0, l);
    pid = pid > 0 ? pid : -errno;
    munmap(stack, STACK_BYTES);
    return pid;
}

/* ---- the thread ------------------------------------------------------------------------------ */

/* Starts one watchdog process and waits for its end. Returns 0 if it had become ready. The process
 * is reaped only under the lock, so that stop_thread() cannot kill another one that reuses
 * its id. */
static int outlive_one(struct keeper *k)
{
    siginfo_t how;
    RGUARD_ASSERT(k->child == 0);
    const pid_t pid = spawn(k->board);
    if (pid < 0) {
        return pid;
    }
    k->child = pid;
    pthread_mutex_unlock(&k->lock);
    (void)TEMP_FAILURE_RETRY(waitid(P_PID, (id_t)pid, &how, WEXITED | WNOWAIT | __WALL));
    pthread_mutex_lock(&k->lock);
    (void)waitpid(pid, NULL, __WALL);
    k->child = 0;
    return atomic_exchange(&k->board->ready, false) ? 0 : -ECHILD;
}

/* Keeps a watchdog process running. The pause between two starts doubles while they fail. */
static void *keep(void *keeper)
{
    struct keeper *k = keeper;
    pthread_setname_np(pthread_self(), "rguard-keeper");
    pthread_mutex_lock(&k->board->alive);
    /* Without this bit the kernel would wake nobody when this thread dies. */
    atomic_fetch_or(FUTEX_OF(k->board), FUTEX_WAITERS);
    pthread_mutex_lock(&k->lock);
    for (time_t pause = 1; !k->stopping;) {
        struct timespec next;
        clock_gettime(CLOCK_MONOTONIC, &next);
        next.tv_sec += pause;
        k->error = outlive_one(k);
        pause = k->error == 0 ? 1 : MIN(2 * pause, LONGEST_PAUSE_S);
        if (!k->stopping) {
            (void)pthread_cond_clockwait(&k->stop, &k->lock, CLOCK_MONOTONIC, &next);
        }
    }
    pthread_mutex_unlock(&k->lock);
    pthread_mutex_unlock(&k->board->alive);
    return NULL;
}

/* Creates the thread with all signals blocked, which the watchdog process inherits. A supervisor
 * may send its SIGTERM to every process of the service. */
static int start_thread(struct keeper *k)
{
    pthread_mutexattr_t robust;
    sigset_t all, before;
    pthread_mutexattr_init(&robust);
    pthread_mutexattr_setpshared(&robust, PTHREAD_PROCESS_SHARED);
    pthread_mutexattr_setrobust(&robust, PTHREAD_MUTEX_ROBUST);
    int rv = pthread_mutex_init(&k->board->alive, &robust);
    pthread_mutexattr_destroy(&robust);
    if (rv != 0) {
        return -rv;
    }
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    rv = pthread_create(&k->thread, NULL, keep, k);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    return -rv;
}

/* Maps the shared memory, starts the thread, and waits until the watchdog process is ready. */
static int start_keeper(struct keeper *k)
{
    rguard__find_valgrind();
    if (rguard__valgrind) {
        return RGUARD_EUNSUPPORTED; /* The clone would be a whole valgrind. */
    }
    *k = (struct keeper){.lock = PTHREAD_MUTEX_INITIALIZER, .stop = PTHREAD_COND_INITIALIZER};
    k->board =
        mmap(NULL, sizeof *k->board, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (k->board == MAP_FAILED) {
        return -ENOMEM;
    }
    int rv = start_thread(k);
    if (rv != 0) {
        munmap(k->board, sizeof *k->board);
        return rv;
    }
    while (!k->board->ready && (rv = k->error) == 0) {
        usleep(100);
    }
    if (rv != 0) {
        stop_keeper(k);
    }
    return rv;
}

static void stop_keeper(struct keeper *k)
{
    pthread_mutex_lock(&k->lock);
    k->stopping = true;
    if (k->child != 0) {
        kill(k->child, SIGKILL);
    }
    pthread_cond_signal(&k->stop);
    pthread_mutex_unlock(&k->lock);
    pthread_join(k->thread, NULL);
    munmap(k->board, sizeof *k->board);
}

/* ==== the stall timeout ======================================================================= */

/* A handover after a stall helps only if the successor does better, and an entry that is slow here
 * is slow there too. Two rules keep the leadership from going round and round:
 *
 *     grace      No stall counts for a second after a handover message, while the successor
 *                works off what it has inherited.
 *     learning   A stall that a node has survived, in any role, is tolerated from then on.
 *
 * So an engine that takes 60 ms now and then costs one election, the first time. */

#define SHORTEST_MS  25u /* The default stall timeout lies between these two bounds. */
#define LONGEST_MS   100u
#define GRACE_MS     1000u
#define HALF_LIFE_MS 60000u

struct rguard_patience rguard__patience_of(const struct rguard_replica_options *o)
{
    const unsigned usual = MIN(MAX(o->election_ms / 6, SHORTEST_MS), LONGEST_MS);
    return (struct rguard_patience){.least_ms = o->stall_ms != 0 ? o->stall_ms : usual,
                                    .election_ms = o->election_ms};
}

/* Returns what is left of the learned timeout, which halves every HALF_LIFE_MS. */
static uint64_t remembered(const struct rguard_patience *p, uint64_t now)
{
    return p->learnt_ms >> MIN((now - p->learnt_at_ms) / HALF_LIFE_MS, 63);
}

uint64_t rguard__patience_ms(const struct rguard_patience *p, uint64_t now)
{
    return now < p->grace_until_ms ? RGUARD_ENDLESS : MAX(p->least_ms, remembered(p, now));
}

/* The timeout becomes more than twice the stall, to allow for a table that doubles next time. A
 * stall of seconds, or one that no leader would outlast, teaches nothing: the sooner such a stall
 * leads to a handover, the better. */
void rguard__patience_learn(struct rguard_patience *p, uint64_t ms, uint64_t now)
{
    const uint64_t allowed = ms * 5 / 2;
    if (allowed > remembered(p, now) && ms < 2 * MIN(p->election_ms, GRACE_MS) &&
        !RGUARD_TEST_OFF("stall_learn")) {
        p->learnt_ms = allowed;
        p->learnt_at_ms = now;
    }
}

void rguard__patience_grace(struct rguard_patience *p, uint64_t now)
{
    if (!RGUARD_TEST_OFF("stall_grace")) {
        p->grace_until_ms = now + GRACE_MS;
    }
}
