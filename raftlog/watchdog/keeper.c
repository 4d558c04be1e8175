/* SPDX-License-Identifier: Apache-2.0 */
/* The thread that starts the watcher, and another when that one dies. It holds the robust mutex,
 * which the kernel marks as soon as the thread dies: before memory is freed and sockets are closed.
 * The loop's own thread would not do. It may be deep in a disk's driver when the signal comes, and
 * Go moves loops between threads.
 *
 * The watcher is cloned without an exit signal and never calls exec. So the program gets no SIGCHLD,
 * wait() does not see it, and no file is needed. */
#include "guard/support/checkers.h"
#include "raftlog/watchdog/board.h"

#include <errno.h>
#include <link.h>
#include <linux/futex.h>
#include <sched.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/wait.h>
#include <unistd.h>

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

static struct span pages(const void *at, size_t len)
{
    const uintptr_t page = (uintptr_t)sysconf(_SC_PAGESIZE);
    return (struct span){(uintptr_t)at & -page, ((uintptr_t)at + len + page - 1) & -page};
}

/* Code and constants of the program or library that this is part of. */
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

/* Its id, or a negative error. */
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
                 pages(RSEQ_AREA, RSEQ_BYTES)}}; /* the kernel writes there */
    qsort(l->keep, sizeof l->keep / sizeof l->keep[0], sizeof l->keep[0], by_address);
    pid_t pid = clone(rguard__vigil, (char *)stack + STACK_BYTES, 0, l);
    pid = pid > 0 ? pid : -errno;
    munmap(stack, STACK_BYTES);
    return pid;
}

/* ---- the thread ------------------------------------------------------------------------------ */

/* The child is reaped only under the lock: until then its id cannot become another's. */
static int outlive_one(struct keeper *k)
{
    siginfo_t how;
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

static void *keep(void *keeper)
{
    struct keeper *k = keeper;
    pthread_setname_np(pthread_self(), "rguard-keeper");
    pthread_mutex_lock(&k->board->alive);
    atomic_fetch_or(FUTEX_OF(k->board), FUTEX_WAITERS); /* or the kernel wakes nobody */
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

/* Thread and watcher take no signal: a supervisor may send its SIGTERM to all. */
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

int rguard__keeper_start(struct keeper *k)
{
    rguard__find_valgrind();
    if (rguard__valgrind) {
        return RGUARD_EUNSUPPORTED; /* the watcher would be a whole valgrind */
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
        rguard__keeper_stop(k);
    }
    return rv;
}

void rguard__keeper_stop(struct keeper *k)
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
