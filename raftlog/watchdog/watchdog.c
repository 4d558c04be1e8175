/* SPDX-License-Identifier: Apache-2.0 */
/* The part of the watchdog that runs in the replica's process: the event loop's side, the thread
 * that starts the watchdog process, and the stall timeout.
 *
 * Each node has a slot in shared memory. A leader keeps its handover datagram there. The loop gives
 * a pulse in each step, for each entry that it applies, and before it sleeps. */
#include "raftlog/watchdog/watchdog.h"

#include "guard/support/sanitizers.h"
#include "guard/support/support.h"
#include "guard/support/testing.h"
#include "guard/violation/restart.h"
#include "raftlog/watchdog/shared_page.h"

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

/* The watchdog sends the handover message once a signal has stopped the leader's process for this
 * many ms, unless options.stall_ms is set. */
#define STOPPED_MS 24u

static int start_watchdog(struct starter *k);
static void stop_watchdog(struct starter *k);

/* A node's registration with the watchdog. */
struct rguard_watchdog_slot
{
    struct rguard_node *node; /* The node is NULL while the slot is free. */
    uint32_t number;
    bool has_datagram;
    void (*told)(void *user);
    void *user;
};

/* The watchdog of one event loop, which the nodes on that loop share. */
struct rguard_watchdog
{
    struct starter starter;
    struct rguard_stall_timeout timeout;
    uv_prepare_t before_sleep;
    uv_timer_t alarm;
    unsigned handles;
    pthread_t thread;
    /* The loop's present work began no later than this. It is 0 until the loop has run. */
    uint64_t busy_since_ms;
    /* The kernel's coarse clock ticks every @tick_ns. While it shows @tick, no pulse is needed. */
    uint64_t tick, tick_ns;
    bool was_ready;
    uint32_t taken, n_slots; /* This many slots are in use now, and this many have ever been. */
    struct rguard_watchdog_slot slots[MAX_SLOTS];
};

/* ---- the pulse ------------------------------------------------------------------------------- */

/* Tells the watchdog process that the loop is alive, and that it may now sleep for @sleep_ms. The
 * time since the last pulse counts as a stall that the loop has survived. */
static void pulse(struct rguard_watchdog *w, uint64_t sleep_ms)
{
    struct shared_page *b = w->starter.shared_page;
    const uint64_t ns = uv_hrtime(), now = ns / MS;
    if (w->busy_since_ms != 0 && now > w->busy_since_ms) {
        rguard__stall_timeout_learn(&w->timeout, now - w->busy_since_ms, now);
    }
    w->busy_since_ms = now + sleep_ms;
    w->tick = 0;
    const uint64_t timeout = sleep_ms + rguard__stall_timeout_ms(&w->timeout, now);
    atomic_store_explicit(&b->pulse_ns, ns, memory_order_release);
    atomic_store_explicit(&b->timeout_ns, timeout * MS, memory_order_release);
}

void rguard__watchdog_extend(const struct rguard_node *node, uint64_t ms)
{
    if (node->env.watchdog != NULL && node->env.watchdog->busy_since_ms != 0) {
        pulse(node->env.watchdog, ms);
    }
}

void rguard__watchdog_pulse(const struct rguard_node *node)
{
    rguard__watchdog_extend(node, 0);
}

void rguard__watchdog_pulse_coarse(const struct rguard_node *node)
{
    struct rguard_watchdog *w = node->env.watchdog;
    const uint64_t tick = w != NULL ? rguard__clock_ns(CLOCK_MONOTONIC_COARSE) : 0;
    if (w != NULL && w->busy_since_ms != 0 && tick != w->tick) {
        pulse(w, 0);
        w->tick = w->starter.shared_page->timeout_ns >= 10 * w->tick_ns ? tick : 0;
    }
}

/* Tells the watchdog process which thread runs the loop. The paths come from /proc/thread-self,
 * because /proc may belong to another PID namespace. */
static void show_thread(struct rguard_watchdog *w)
{
    static const char *const files[PROC_FILES] = {"schedstat", "stat", "wchan"};
    struct shared_page *b = w->starter.shared_page;
    char self[40] = "";
    const bool seen = readlink("/proc/thread-self", self, sizeof self - 1) > 0;
    for (int i = 0; i < PROC_FILES && seen; i++) {
        snprintf(b->proc[i], sizeof b->proc[i], "/proc/%s/%s", self, files[i]);
    }
    w->thread = pthread_self();
    b->thread++;
}

/* Logs that the watchdog process has died or is back, and calls `told` for each node whose handover
 * message the watchdog has sent. */
static void tell_news(struct rguard_watchdog *w)
{
    struct shared_page *b = w->starter.shared_page;
    const bool ready = b->ready;
    for (struct rguard_watchdog_slot *s = w->slots; s < w->slots + w->n_slots; s++) {
        if (s->node != NULL && ready != w->was_ready) {
            rguard__say(s->node, ready ? RGUARD_LOG_INFO : RGUARD_LOG_WARN, "%s",
                        ready ? "there is a watchdog again" : "the watchdog has died");
        }
        if (s->node != NULL && b->slots[s->number].sent) {
            b->slots[s->number].sent = false;
            s->told(s->user);
        }
    }
    w->was_ready = ready;
}

static void on_alarm(uv_timer_t *alarm)
{
    (void)alarm;
}

/* Reports progress to the watchdog before the loop sleeps. While a node leads, an alarm limits that
 * sleep to PULSE_MS; it fires only if nothing else wakes the loop. */
static void on_before_sleep(uv_prepare_t *handle)
{
    struct rguard_watchdog *w = handle->data;
    if (!pthread_equal(w->thread, pthread_self())) {
        show_thread(w);
    }
    tell_news(w);
    if (w->starter.shared_page->n_datagrams > 0) {
        uv_timer_start(&w->alarm, on_alarm, PULSE_MS, 0);
        pulse(w, PULSE_MS);
        return;
    }
    /* libuv also returns 0 if it does not know the timeout yet. */
    const int sleep_ms = uv_backend_timeout(handle->loop);
    pulse(w, sleep_ms > 0 ? (unsigned)sleep_ms : RGUARD_ENDLESS);
}

struct rguard_stall_timeout *rguard__watchdog_stall_timeout(const struct rguard_node *node)
{
    return node->watchdog_slot != NULL ? &node->env.watchdog->timeout : NULL;
}

bool rguard__has_watchdog(const struct rguard_node *node)
{
    return node->env.watchdog != NULL && node->env.watchdog->starter.shared_page->ready;
}

/* ---- handover datagrams ---------------------------------------------------------------------- */

/* Puts a datagram into a node's slot. One without receivers empties the slot. */
static void post(struct shared_page *b, struct rguard_watchdog_slot *s, struct datagram *l)
{
    l->check = rguard__datagram_check(l);
    b->slots[s->number].datagram = *l;
    if (s->has_datagram && l->n == 0) {
        b->n_datagrams--;
    } else if (!s->has_datagram && l->n > 0 && b->n_datagrams++ == 0) {
        /* The watchdog sleeps long while it has nothing to send. */
        syscall(SYS_futex, FUTEX_OF(b), FUTEX_WAKE, 1);
    }
    s->has_datagram = l->n > 0;
}

void rguard__watchdog_set_datagram(const struct rguard_node *node, const uint8_t *head,
                                   uint32_t n_hints, const struct rguard_receiver *to, uint32_t n)
{
    if (node->watchdog_slot == NULL) {
        return;
    }
    RGUARD_TEST_ASSERT(n <= RGUARD_CHANNEL_MAX_PEERS && n_hints <= RGUARD_CHANNEL_MAX_PEERS);
    struct datagram l = {.n_hints = n_hints};
    memcpy(l.head, head, sizeof l.head);
    for (uint32_t i = 0; i < n; i++) {
        socklen_t len = sizeof l.to[0].at;
        if (getpeername(to[i].fd, &l.to[l.n].at.any, &len) == 0) {
            l.to[l.n].mac_len = to[i].mac_len;
            memcpy(l.to[l.n++].mac, to[i].mac, sizeof to[i].mac);
        }
    }
    rguard__watchdog_pulse(node);
    post(node->env.watchdog->starter.shared_page, node->watchdog_slot, &l);
}

void rguard__watchdog_set_hint(const struct rguard_node *node, uint32_t i, uint64_t id,
                               uint64_t acked)
{
    if (node->watchdog_slot != NULL) {
        struct shared_page *b = node->env.watchdog->starter.shared_page;
        RGUARD_TEST_ASSERT(i < RGUARD_CHANNEL_MAX_PEERS);
        rguard__put64(rguard__put64(b->slots[node->watchdog_slot->number].hints[i], id), acked);
    }
}

void rguard__watchdog_outlast_stall(const struct rguard_node *node, bool outlasts)
{
    if (node->watchdog_slot != NULL) {
        struct shared_page *b = node->env.watchdog->starter.shared_page;
        b->slots[node->watchdog_slot->number].outlasts_stall = outlasts;
    }
}

/* ---- opening and closing --------------------------------------------------------------------- */

/* Finds, as a callback of uv_walk(), a watchdog of this loop that has a free slot. */
static void find_watchdog(uv_handle_t *handle, void *found)
{
    if (handle->type == UV_PREPARE && !uv_is_closing(handle) &&
        ((uv_prepare_t *)handle)->prepare_cb == on_before_sleep &&
        ((struct rguard_watchdog *)handle->data)->taken < MAX_SLOTS) {
        *(struct rguard_watchdog **)found = handle->data;
    }
}

static int new_watchdog(const struct rguard_replica_options *o, struct rguard_watchdog **out)
{
    struct rguard_watchdog *w = calloc(1, sizeof *w);
    int rv = w != NULL ? start_watchdog(&w->starter) : -ENOMEM;
    if (rv != 0) {
        free(w);
        return rv;
    }
    w->was_ready = true;
    struct timespec tick = {0, 0};
    clock_getres(CLOCK_MONOTONIC_COARSE, &tick);
    w->tick_ns = (uint64_t)tick.tv_nsec;
    w->timeout = rguard__stall_timeout_of(o);
    w->starter.shared_page->stopped_ns = (o->stall_ms != 0 ? o->stall_ms : STOPPED_MS) * MS;
    show_thread(w);
    uv_prepare_init(o->loop, &w->before_sleep);
    uv_timer_init(o->loop, &w->alarm);
    w->before_sleep.data = w->alarm.data = w;
    w->handles = 2;
    uv_prepare_start(&w->before_sleep, on_before_sleep);
    *out = w;
    return 0;
}

void rguard__watchdog_open(struct rguard_node *node, void (*told)(void *user), void *user)
{
    struct rguard_watchdog *w = NULL;
    if (!node->opt.watch || node->opt.loop == NULL || node->opt.no_notice ||
        RGUARD_TEST_OFF("gasp") || RGUARD_TEST_OFF("watcher")) {
        return;
    }
    uv_walk(node->opt.loop, find_watchdog, &w);
    int rv = w != NULL ? 0 : new_watchdog(&node->opt, &w);
    if (rv != 0) {
        rguard__say(node, RGUARD_LOG_WARN,
                    "no watchdog: %s; if this process is killed, its peers wait for a timeout",
                    rguard_strerror(rv));
        return;
    }
    RGUARD_ASSERT(w->taken < MAX_SLOTS);
    uint32_t number = 0;
    while (w->slots[number].node != NULL) {
        number++;
    }
    w->slots[number] =
        (struct rguard_watchdog_slot){.node = node, .number = number, .told = told, .user = user};
    w->taken++;
    w->starter.shared_page->slots[number].sent = false;
    w->starter.shared_page->n_slots = w->n_slots = MAX(w->n_slots, number + 1);
    node->env.watchdog = w;
    node->watchdog_slot = &w->slots[number];
}

static void on_closed(uv_handle_t *handle)
{
    struct rguard_watchdog *w = handle->data;
    if (--w->handles == 0) {
        free(w);
    }
}

void rguard__watchdog_close(struct rguard_node *node)
{
    struct rguard_watchdog *w = node->env.watchdog;
    if (node->watchdog_slot == NULL) {
        return;
    }
    RGUARD_ASSERT(w->taken > 0 && node->watchdog_slot->node == node);
    post(w->starter.shared_page, node->watchdog_slot, &(struct datagram){0});
    node->watchdog_slot->node = NULL;
    node->watchdog_slot = NULL;
    node->env.watchdog = NULL;
    if (--w->taken == 0) {
        stop_watchdog(&w->starter);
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
static pid_t spawn(struct shared_page *shared_page)
{
    void *stack =
        mmap(NULL, STACK_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (stack == MAP_FAILED) {
        return -ENOMEM;
    }
    struct process_args *l = stack;
    *l = (struct process_args){
        .shared_page = shared_page,
        .parent = getpid(),
        .descriptors = sysconf(_SC_OPEN_MAX),
        .page = (uintptr_t)sysconf(_SC_PAGESIZE),
        .keep = {own_text(), pages(shared_page, sizeof *shared_page), pages(stack, STACK_BYTES),
                 pages(RSEQ_AREA, RSEQ_BYTES)}}; /* The kernel writes to the rseq area. */
    qsort(l->keep, sizeof l->keep / sizeof l->keep[0], sizeof l->keep[0], by_address);
    pid_t pid = clone(rguard__watchdog_main, (char *)stack + STACK_BYTES, 0, l);
    pid = pid > 0 ? pid : -errno;
    munmap(stack, STACK_BYTES);
    return pid;
}

/* ---- the thread ------------------------------------------------------------------------------ */

/* Starts one watchdog process and waits for its end. Returns 0 if it had become ready. The process
 * is reaped only under the lock, so that stop_watchdog() cannot kill another one that reuses
 * its id. */
static int run_one_process(struct starter *k)
{
    siginfo_t how;
    RGUARD_ASSERT(k->child == 0);
    const pid_t pid = spawn(k->shared_page);
    if (pid < 0) {
        return pid;
    }
    k->child = pid;
    rguard__restart_reaps(pid, true);
    pthread_mutex_unlock(&k->lock);
    (void)TEMP_FAILURE_RETRY(waitid(P_PID, (id_t)pid, &how, WEXITED | WNOWAIT | __WALL));
    pthread_mutex_lock(&k->lock);
    (void)waitpid(pid, NULL, __WALL);
    rguard__restart_reaps(pid, false);
    k->child = 0;
    return atomic_exchange(&k->shared_page->ready, false) ? 0 : -ECHILD;
}

/* Keeps a watchdog process running. The pause between two starts doubles while they fail. */
static void *keep(void *starter)
{
    struct starter *k = starter;
    pthread_setname_np(pthread_self(), "rguard-keeper");
    pthread_mutex_lock(&k->shared_page->alive);
    /* Without this bit the kernel would wake nobody when this thread dies. */
    atomic_fetch_or(FUTEX_OF(k->shared_page), FUTEX_WAITERS);
    pthread_mutex_lock(&k->lock);
    for (time_t pause = 1; !k->stopping;) {
        struct timespec next;
        clock_gettime(CLOCK_MONOTONIC, &next);
        next.tv_sec += pause;
        k->error = run_one_process(k);
        pause = k->error == 0 ? 1 : MIN(2 * pause, LONGEST_PAUSE_S);
        if (!k->stopping) {
            (void)pthread_cond_clockwait(&k->stop, &k->lock, CLOCK_MONOTONIC, &next);
        }
    }
    pthread_mutex_unlock(&k->lock);
    pthread_mutex_unlock(&k->shared_page->alive);
    return NULL;
}

/* Creates the thread with all signals blocked, which the watchdog process inherits. A supervisor
 * may send its SIGTERM to every process of the service. */
static int start_thread(struct starter *k)
{
    pthread_mutexattr_t robust;
    sigset_t all, before;
    pthread_mutexattr_init(&robust);
    pthread_mutexattr_setpshared(&robust, PTHREAD_PROCESS_SHARED);
    pthread_mutexattr_setrobust(&robust, PTHREAD_MUTEX_ROBUST);
    int rv = pthread_mutex_init(&k->shared_page->alive, &robust);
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
static int start_watchdog(struct starter *k)
{
    rguard__find_valgrind();
    if (rguard__valgrind) {
        return RGUARD_EUNSUPPORTED; /* The clone would be a whole valgrind. */
    }
    *k = (struct starter){.lock = PTHREAD_MUTEX_INITIALIZER, .stop = PTHREAD_COND_INITIALIZER};
    k->shared_page = mmap(NULL, sizeof *k->shared_page, PROT_READ | PROT_WRITE,
                          MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (k->shared_page == MAP_FAILED) {
        return -ENOMEM;
    }
    int rv = start_thread(k);
    if (rv != 0) {
        munmap(k->shared_page, sizeof *k->shared_page);
        return rv;
    }
    while (!k->shared_page->ready && (rv = k->error) == 0) {
        usleep(100);
    }
    if (rv != 0) {
        stop_watchdog(k);
    }
    return rv;
}

static void stop_watchdog(struct starter *k)
{
    pthread_mutex_lock(&k->lock);
    k->stopping = true;
    if (k->child != 0) {
        kill(k->child, SIGKILL);
    }
    pthread_cond_signal(&k->stop);
    pthread_mutex_unlock(&k->lock);
    pthread_join(k->thread, NULL);
    munmap(k->shared_page, sizeof *k->shared_page);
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

#define SHORTEST_MS  25u /* The default stall timeout lies between SHORTEST_MS and LONGEST_MS. */
#define LONGEST_MS   100u
#define GRACE_MS     1000u
#define HALF_LIFE_MS 60000u

struct rguard_stall_timeout rguard__stall_timeout_of(const struct rguard_replica_options *o)
{
    const unsigned usual = MIN(MAX(o->election_ms / 6, SHORTEST_MS), LONGEST_MS);
    return (struct rguard_stall_timeout){.least_ms = o->stall_ms != 0 ? o->stall_ms : usual,
                                         .election_ms = o->election_ms};
}

/* Returns what is left of the learned timeout, which halves every HALF_LIFE_MS. */
static uint64_t remembered(const struct rguard_stall_timeout *p, uint64_t now)
{
    return p->learnt_ms >> MIN((now - p->learnt_at_ms) / HALF_LIFE_MS, 63);
}

uint64_t rguard__stall_timeout_ms(const struct rguard_stall_timeout *p, uint64_t now)
{
    return now < p->grace_until_ms ? RGUARD_ENDLESS : MAX(p->least_ms, remembered(p, now));
}

/* The timeout becomes 2.5 times the stall, to allow for an engine's hash table that is twice as
 * large at its next resize. A stall of seconds, or one that no leader would outlast, teaches
 * nothing: the sooner such a stall leads to a handover, the better. */
void rguard__stall_timeout_learn(struct rguard_stall_timeout *p, uint64_t ms, uint64_t now)
{
    const uint64_t allowed = ms * 5 / 2;
    if (allowed > remembered(p, now) && ms < 2 * MIN(p->election_ms, GRACE_MS) &&
        !RGUARD_TEST_OFF("stall_learn")) {
        p->learnt_ms = allowed;
        p->learnt_at_ms = now;
    }
}

void rguard__stall_timeout_grace(struct rguard_stall_timeout *p, uint64_t now)
{
    p->grace_until_ms = now + GRACE_MS;
}
