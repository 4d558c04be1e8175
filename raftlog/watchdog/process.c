/* SPDX-License-Identifier: Apache-2.0 */
/* The watchdog process. It begins as a copy of its parent, and at once closes every descriptor and
 * unmaps all memory except the ranges in its arguments. So it holds no lock, port or key, and the
 * kernel's OOM killer has no reason to pick it. Then it sleeps on the parent's robust mutex, and
 * wakes when the parent dies or a pulse is overdue.
 *
 * Invariant: THERE IS NO C LIBRARY HERE, and no variable outside the stack and the shared memory.
 * So this file cannot assert either. The build keeps the compiler from adding calls, and a test
 * checks that the object file needs no symbol.
 *
 *     the loop's thread                  the handover datagrams are sent
 *     is dead                            at once
 *     is stopped by a signal             after stopped_ns
 *     computes, or sleeps in some call   after timeout_ns, not counting its waits for a processor
 *     waits for a processor              never
 *     sleeps in epoll                    never, because the machine is merely late with a timer
 *     cannot be seen, without /proc      after four times timeout_ns */
#include "guard/support/hash.h"
#include "raftlog/watchdog/shared_page.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <sys/param.h>
#include <sys/prctl.h>
#include <sys/syscall.h>

/* The watchdog first checks on the loop this many ns after the loop last reported progress. */
#define FIRST_SAMPLE (22 * MS)
/* After its first check on a loop that is overdue, the watchdog checks at least this many ns
 * apart. */
#define NEXT_SAMPLE MS
#define IDLE_SLEEP  (500 * MS) /* The watchdog sleeps this many ns while it has nothing to send. */
/* Without /proc, the stall timeout is multiplied by this factor. */
#define BLIND        4u
#define LAST_ADDRESS ((uintptr_t)1 << 56)

/* A sample of the loop's thread: when it was taken, and how long the thread had run and had waited
 * for a processor by then. All are in ns. */
struct sample
{
    uint64_t at, ran, waited;
};

/* The state of the watchdog process. */
struct process
{
    struct shared_page *shared_page;
    /* The datagrams go out on these UDP sockets. */
    long v4, v6;
    /* The descriptors of /proc below belong to this value of shared_page.thread. */
    uint32_t thread;
    long proc[PROC_FILES];
    struct sample last;
    /* A pulse is the loop's report of progress. These are the times, in ns, of the last pulse seen,
     * and of the last pulse that was followed by a stall and the sending of the datagrams. */
    uint64_t pulse, told;
    /* The loop's thread had waited this many ns in all for a processor, at the last sample before
     * its latest pulse. */
    uint64_t waited;
    /* This process has woken this many ns too late, in all, since the loop's latest pulse. The
     * whole machine may have stood still, so that time is not held against the loop. */
    uint64_t overslept;
};

/* Makes a system call without the C library. Returns its result, or a negative errno. */
static long call(long number, long a, long b, long c, long d)
{
#if defined(__x86_64__)
    register long r10 __asm__("r10") = d;
    __asm__ volatile("syscall"
                     : "+a"(number)
                     : "D"(a), "S"(b), "d"(c), "r"(r10)
                     : "rcx", "r11", "memory");
    return number;
#elif defined(__aarch64__)
    register long x8 __asm__("x8") = number;
    register long x0 __asm__("x0") = a;
    register long x1 __asm__("x1") = b;
    register long x2 __asm__("x2") = c;
    register long x3 __asm__("x3") = d;
    __asm__ volatile("svc 0" : "+r"(x0) : "r"(x8), "r"(x1), "r"(x2), "r"(x3) : "memory");
    return x0;
#else
    (void)number, (void)a, (void)b, (void)c, (void)d;
    return -ENOSYS;
#endif
}

/* Copies @len bytes, or writes zeros if @from is NULL. The stores are volatile, because the
 * compiler would otherwise turn the loop into a call of memcpy() or memset(). */
static void fill(volatile void *to, const void *from, size_t len)
{
    for (size_t i = 0; i < len; i++) {
        ((volatile uint8_t *)to)[i] = from != NULL ? ((const uint8_t *)from)[i] : 0;
    }
}

static uint64_t now_ns(void)
{
    struct timespec t;
    t.tv_sec = t.tv_nsec = 0;
    call(SYS_clock_gettime, CLOCK_MONOTONIC, (long)&t, 0, 0);
    return (uint64_t)t.tv_sec * 1000 * MS + (uint64_t)t.tv_nsec;
}

/* ---- leaving the parent ---------------------------------------------------------------------- */

/* Unmaps a range of addresses. That takes one call, unless a part of it is sealed or lies beyond
 * this machine's address space. */
static void unmap(uintptr_t from, uintptr_t to, uintptr_t page)
{
    for (uintptr_t step = LAST_ADDRESS; from < to;) {
        const long rv = call(SYS_munmap, (long)from, (long)MIN(step, to - from), 0, 0);
        if (rv != 0 && step > page) {
            step /= 2;
        } else if (rv == -EINVAL) {
            return;
        } else {
            from += step;
            step *= 2;
        }
    }
}

/* Closes all descriptors, leaves the parent's session, and unmaps all memory that is not needed. */
static void leave_parent(const struct process_args *l)
{
    if (call(SYS_close_range, 0, UINT32_MAX, 0, 0) != 0) {
        for (long fd = 0; fd < l->descriptors; fd++) {
            call(SYS_close, fd, 0, 0, 0);
        }
    }
    call(SYS_setsid, 0, 0, 0, 0);
    call(SYS_chdir, (long)"/", 0, 0, 0);
    call(SYS_prctl, PR_SET_NAME, (long)"rguard-watch", 0, 0);
    uintptr_t from = 0;
    for (size_t i = 0; i < sizeof l->keep / sizeof l->keep[0]; i++) {
        unmap(from, l->keep[i].from, l->page);
        from = l->keep[i].to;
    }
    unmap(from, LAST_ADDRESS, l->page);
}

/* Asks for the shortest time slice. From Linux 6.12 on, a process with a shorter slice than the
 * running one gets the processor as soon as it wakes. That needs no privilege, and gives it no
 * larger share. It matters most if the parent is process 1, whose exit kills the watchdog. */
static void wake_promptly(void)
{
    struct
    {
        uint32_t size, policy;
        uint64_t flags;
        int32_t nice;
        uint32_t priority;
        uint64_t runtime_ns, deadline_ns, period_ns;
    } attr; /* This is the kernel's struct sched_attr. */
    fill(&attr, NULL, sizeof attr);
    if (call(SYS_sched_getattr, 0, (long)&attr, sizeof attr, 0) == 0 &&
        attr.policy == SCHED_OTHER) {
        attr.runtime_ns = MS / 10;
        call(SYS_sched_setattr, 0, (long)&attr, 0, 0);
    }
}

/* ---- sending --------------------------------------------------------------------------------- */

/* The checksum is FNV-1a, because the CRC code needs a global variable. */
uint64_t rguard__datagram_check(const struct datagram *l)
{
    const size_t skip = sizeof l->check;
    return rguard__fnv1a(RGUARD__FNV_BASIS, (const uint8_t *)l + skip, sizeof *l - skip);
}

static void send_datagram(const struct process *v, uint32_t slot)
{
    struct datagram l;
    struct msghdr m;
    fill(&l, &v->shared_page->slots[slot].datagram, sizeof l);
    if (l.n == 0 || l.n > RGUARD_CHANNEL_MAX_PEERS || l.check != rguard__datagram_check(&l)) {
        return;
    }
    v->shared_page->slots[slot].sent = true;
    fill(&m, NULL, sizeof m);
    for (uint32_t k = 0; k < 2 * l.n; k++) {
        const uint32_t i = k % l.n; /* Each receiver gets the datagram twice. */
        struct iovec parts[] = {{l.head, sizeof l.head},
                                {v->shared_page->slots[slot].hints, l.n_hints * HINT_BYTES},
                                {l.to[i].mac, l.to[i].mac_len}};
        m.msg_name = &l.to[i].at;
        m.msg_namelen = sizeof l.to[i].at;
        m.msg_iov = parts;
        m.msg_iovlen = sizeof parts / sizeof parts[0];
        call(SYS_sendmsg, l.to[i].at.any.sa_family == AF_INET ? v->v4 : v->v6, (long)&m,
             MSG_DONTWAIT, 0);
    }
}

static void send_datagrams(const struct process *v, bool has_died)
{
    for (uint32_t slot = 0; slot < MAX_SLOTS && slot < v->shared_page->n_slots; slot++) {
        if (has_died || !v->shared_page->slots[slot].outlasts_stall) {
            send_datagram(v, slot);
        }
    }
}

/* ---- what the kernel knows of the loop's thread ---------------------------------------------- */

#define TEXT_BYTES 64

/* Reopens the files of /proc if the loop has moved to another thread. */
static void follow_thread(struct process *v)
{
    const uint32_t thread = v->shared_page->thread;
    for (int i = 0; i < PROC_FILES && thread != v->thread; i++) {
        if (v->thread != 0) {
            call(SYS_close, v->proc[i], 0, 0, 0);
        }
        v->proc[i] = call(SYS_openat, AT_FDCWD, (long)v->shared_page->proc[i], O_RDONLY, 0);
    }
    v->thread = thread;
}

/* Reads the beginning of a file of /proc into @text and returns it. It is empty if the
 * read fails. */
static const char *read_proc(const struct process *v, int file, char *text)
{
    fill(text, NULL, TEXT_BYTES);
    call(SYS_pread64, v->proc[file], (long)text, TEXT_BYTES - 2, 0);
    return text;
}

/* Parses a decimal number, and returns where the next one begins. */
static const char *number(const char *at, uint64_t *out)
{
    for (*out = 0; *at >= '0' && *at <= '9'; at++) {
        *out = *out * 10 + (uint64_t)(*at - '0');
    }
    return at + 1;
}

/* Returns what follows the last occurrence of @word in @text, or NULL if there is none. */
static const char *after(const char *text, const char *word)
{
    const char *found = NULL;
    for (; *text != '\0'; text++) {
        size_t n = 0;
        while (word[n] != '\0' && text[n] == word[n]) {
            n++;
        }
        found = word[n] == '\0' ? text + n : found;
    }
    return found;
}

static bool sleeps_in_epoll(const struct process *v)
{
    char text[TEXT_BYTES];
    read_proc(v, PROC_WCHAN, text);
    return after(text, "ep_poll") != NULL || after(text, "epoll") != NULL;
}

/* ---- judging --------------------------------------------------------------------------------- */

/* Tells whether the loop has stalled, following the table at the top of this file. The kernel
 * accounts for a wait for a processor only when that wait ends. So a runnable thread can be judged
 * only up to the previous sample, and only if it has run since. */
static bool has_stalled(const struct process *v, const struct sample *now)
{
    char text[TEXT_BYTES];
    const struct shared_page *b = v->shared_page;
    const uint64_t since = v->pulse + v->overslept;
    const uint64_t due = since + b->timeout_ns + (now->waited - MIN(v->waited, now->waited));
    const char *state = after(read_proc(v, PROC_STAT, text), ") ");
    if (state != NULL && *state == 'T') {
        return now->at >= v->pulse + b->stopped_ns;
    }
    if (state == NULL || now->ran == 0) {
        return now->at >= since + BLIND * b->timeout_ns;
    }
    if (*state == 'R') {
        return now->ran != v->last.ran && v->last.at >= due;
    }
    return now->ran == v->last.ran && now->at >= due && !sleeps_in_epoll(v) &&
           after(read_proc(v, PROC_STAT, text), ") R") == NULL;
}

/* Samples the loop's thread, and sends the datagrams if it has stalled. @planned is when this check
 * was due. Returns when the next one is. */
static uint64_t sample(struct process *v, uint64_t planned)
{
    char text[TEXT_BYTES];
    struct sample now;
    follow_thread(v);
    number(number(read_proc(v, PROC_SCHEDSTAT, text), &now.ran), &now.waited);
    const uint64_t pulse = v->shared_page->pulse_ns;
    now.at = now_ns();
    if (pulse != v->pulse) {
        v->pulse = pulse;
        v->waited = v->last.waited;
        v->overslept = 0;
    }
    v->overslept += now.at - MIN(MAX(planned, pulse), now.at);

    const uint64_t age = now.at - MIN(pulse, now.at);
    const bool overdue = v->shared_page->n_datagrams > 0 && age >= FIRST_SAMPLE && pulse != v->told;
    if (overdue && has_stalled(v, &now) && v->shared_page->pulse_ns == pulse) {
        send_datagrams(v, false);
        v->told = pulse;
    }
    fill(&v->last, &now, sizeof now);
    if (v->shared_page->n_datagrams == 0) {
        return now.at + IDLE_SLEEP;
    }
    return now.at + (age < FIRST_SAMPLE ? FIRST_SAMPLE - age
                                        : MIN(MAX(age / 32, NEXT_SAMPLE), FIRST_SAMPLE));
}

int rguard__watchdog_main(void *process_args)
{
    const struct process_args *l = process_args;
    struct process v;
    if (now_ns() == 0) {
        return 1; /* This file does not know the system calls of this processor. */
    }
    leave_parent(l);
    wake_promptly();
    fill(&v, NULL, sizeof v);
    v.shared_page = l->shared_page;
    v.v4 = call(SYS_socket, AF_INET, SOCK_DGRAM, 0, 0);
    v.v6 = call(SYS_socket, AF_INET6, SOCK_DGRAM, 0, 0);
    v.shared_page->ready = true;

    /* A stray store may have broken the mutex, so the loop also ends if the parent has changed. */
    uint32_t word;
    for (uint64_t next = 0; ((word = *FUTEX_OF(v.shared_page)) & FUTEX_OWNER_DIED) == 0 &&
                            call(SYS_getppid, 0, 0, 0, 0) == l->parent;) {
        next = sample(&v, next);
        const struct timespec pause = {0, (long)(next - v.last.at)};
        call(SYS_futex, (long)FUTEX_OF(v.shared_page), FUTEX_WAIT, word, (long)&pause);
    }
    send_datagrams(&v, true);
    return (int)call(SYS_exit_group, 0, 0, 0, 0);
}
