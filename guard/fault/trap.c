/* SPDX-License-Identifier: Apache-2.0 */
/* The trap: everything that a signal handler of this library can reach.
 *
 *     fault -> record -> trace, hooks -> in a running window, attributable, outside our own code?
 *                                           yes: _longjmp to the landing in window.c
 *                                           no:  FATAL: ring, crash file, previous handler or core;
 *                                                if that handler may repair it, it is asked before all this
 *
 * Invariant: the handler jumps only into a window that is running on the thread that faulted, while
 * none of this library's code is on that thread's stack above it. In every other case the process
 * dies the death it would have died without us, with the same signal and a true core: the previous
 * handler is called, or the default action restored and the instruction repeated (handlers.c).
 *
 * Async-signal-safe calls used here, complete: clock_gettime, gettid, getpid, tgkill, sigaction,
 * open, write, close, process_vm_readv, timerfd_settime, _longjmp, abort; memcpy and memset on own memory;
 * rguard_trace(), rguard_crc32c() and rights.c (own code, no locks, no allocation, warmed by init). The
 * backtrace walks frame pointers: by loads inside the thread's own stack, elsewhere and before dying
 * through process_vm_readv, which returns an error where a load would fault. glibc's backtrace() takes
 * the loader's lock and could hang here.
 *
 * si_code never decides whose fault it is (a guard page and an unmapped page look alike): the arena
 * table does. It only tells faults of the program from signals that somebody sent. */
#include "guard/guard_internal.h"

#include <raftguard/crc32c.h>
#include <raftguard/trace.h>

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <ucontext.h>
#include <unistd.h>

#if defined(__has_include)
#if __has_include(<sys/sdt.h>)
#include <sys/sdt.h>
#define HAVE_SDT 1
#endif
#endif

#define MAX_HOOKS    8u
#define ALT_STACK    ((size_t)64 << 10)
#define FRAME_STRIDE ((uintptr_t)1 << 20)   /* no frame is larger */
#define STACK_PIECE  256u                   /* words read at once for a backtrace */
#define STACK_GUARD  ((uintptr_t)64 << 10)  /* at most */
#define STACK_PROBE  ((uintptr_t)128 << 10) /* how far ahead a runtime tries its stack */
#define OWN_FRAMES   6u                     /* of ours above a caller */
#define SI_KERNEL_   0x80

struct hook
{
    uint64_t turn; /* grows when a hook is added and when it is removed: odd while there is one */
    rguard_violation_hook fn;
    void *user;
};

struct rguard__ring rguard__ring;
__thread struct rguard__thread rguard__thread __attribute__((tls_model("initial-exec")));
bool rguard__trap_installed;

static struct hook hooks[MAX_HOOKS];
static char crash_path[4096];
static unsigned users;
static uint32_t trap_off;
static bool share_signals, exit_watched;

static pthread_once_t key_once = PTHREAD_ONCE_INIT;
static pthread_key_t alt_key;

/* ---- reporting: also called by threads that found damage by looking -------------------------- */

static uint64_t now_ns(void)
{
    struct timespec ts;
    clock_gettime(CLOCK_MONOTONIC, &ts);
    return (uint64_t)ts.tv_sec * 1000000000u + (uint64_t)ts.tv_nsec;
}

/* The system call is made once a thread, and again in the child of a fork. */
static uint32_t own_tid(void)
{
    struct rguard__thread *t = rguard__self();
    if (t->tid == 0) {
        t->tid = (uint32_t)gettid();
    }
    return t->tid;
}

static void stamp(struct rguard_violation *v)
{
    const rguard_window *w = rguard__thread.window;
    v->term = w != NULL ? w->term : 0;
    v->index = w != NULL ? w->index : 0;
    v->monotonic_ns = now_ns();
    v->tid = own_tid();
}

static void name_arena(struct rguard_violation *v, const rguard_arena *a)
{
    v->arena_id = a->id;
    memcpy(v->arena, a->name, sizeof v->arena);
    v->offset = (int64_t)(v->address - (uintptr_t)a->body);
}

/* One probe for every violation: perf, bpftrace and systemtap find raftguard:violation with (kind,
 * class, address, arena id, index of the entry). A no-op instruction when nobody listens. */
#ifdef __clang__
#pragma clang diagnostic push
#pragma clang diagnostic ignored "-Wgnu-zero-variadic-macro-arguments"
#endif
static void probe(const struct rguard_violation *v)
{
#ifdef HAVE_SDT
    DTRACE_PROBE5(raftguard, violation, v->kind, v->class_, v->address, v->arena_id, v->index);
#else
    (void)v;
#endif
}
#ifdef __clang__
#pragma clang diagnostic pop
#endif

void rguard__detected(const struct rguard_violation *v)
{
    if (rguard__thread.private_) {
        return;
    }
    probe(v);
    rguard_trace(RGUARD_TRACE_DETECTED, v->term, v->index, v->kind, v->class_);
    for (unsigned i = 0; i < MAX_HOOKS; i++) {
        const struct hook *h = &hooks[i];
        uint64_t turn = __atomic_load_n(&h->turn, __ATOMIC_ACQUIRE);
        rguard_violation_hook fn = __atomic_load_n(&h->fn, __ATOMIC_ACQUIRE);
        void *user = __atomic_load_n(&h->user, __ATOMIC_ACQUIRE);
        if (turn % 2 != 0 && __atomic_load_n(&h->turn, __ATOMIC_RELAXED) == turn) {
            fn(user, v); /* both are the same hook's */
        }
    }
}

void rguard__record(const struct rguard_violation *v)
{
    if (rguard__thread.private_) {
        return;
    }
    uint64_t n = __atomic_fetch_add(&rguard__ring.head, 1, __ATOMIC_RELAXED);
    struct rguard__ring_cell *cell = &rguard__ring.cells[n % RGUARD__RING];
    __atomic_store_n(&cell->seq, 0, __ATOMIC_RELAXED);
    __atomic_thread_fence(__ATOMIC_RELEASE);
    memcpy(&cell->v, v, sizeof *v);
    __atomic_store_n(&cell->seq, n + 1, __ATOMIC_RELEASE);
}

/* Between the stack pointer and the stack's upper end everything can be read; near the lower end it may
 * just have run out, and a coroutine's stack is elsewhere. */
static bool on_stack(uintptr_t fp, uintptr_t sp)
{
    const struct rguard__thread *t = rguard__self();
    return t->stack_low != 0 && sp >= t->stack_low + STACK_GUARD && fp >= sp &&
           fp < t->stack_high - sizeof(uintptr_t) && !rguard__valgrind;
}

RGUARD__RAW uint32_t rguard__backtrace(uint64_t *frames, uint32_t cap, uintptr_t pc, uintptr_t fp,
                                       uintptr_t sp)
{
    uint32_t n = 0;
    if (pc != 0) {
        frames[n++] = pc;
    }
    uintptr_t stack[STACK_PIECE]; /* what stands at @at: many frames for one system call */
    uintptr_t at = 0;
    size_t have = 0;
    while (n < cap && fp != 0 && fp % sizeof(uintptr_t) == 0) {
        const uintptr_t *frame =
            (const uintptr_t *)fp; /* {caller's frame pointer, return address} */
        if (!on_stack(fp, sp)) {
            if (fp < at || fp + 2 * sizeof(uintptr_t) > at + have) {
                struct iovec to = {stack, sizeof stack};
                struct iovec from = {(void *)fp, sizeof stack};
                ssize_t got =
                    rguard__vm_readv ? process_vm_readv((pid_t)own_tid(), &to, 1, &from, 1, 0) : -1;
                if (got < (ssize_t)(2 * sizeof(uintptr_t))) {
                    break;
                }
                at = fp;
                have = (size_t)got;
            }
            frame = &stack[(fp - at) / sizeof(uintptr_t)];
        }
        if (frame[1] == 0) {
            break;
        }
        frames[n++] = frame[1];
        fp = frame[0] > fp && frame[0] - fp <= FRAME_STRIDE ? frame[0] : 0;
    }
    return n;
}

/* Our own frames are no news. */
uint32_t rguard__backtrace_own(uint64_t *frames, uint32_t cap, uintptr_t pc)
{
    uint64_t all[RGUARD_VIOLATION_FRAMES + OWN_FRAMES];
    uintptr_t fp = (uintptr_t)__builtin_frame_address(0);
    uint32_t n = rguard__backtrace(all, RGUARD_VIOLATION_FRAMES + OWN_FRAMES, 0, fp, fp);
    uint32_t skip = 0;
    while (skip < n && all[skip] != pc) {
        skip++;
    }
    if (n == 0) { /* stacks cannot be read here: the caller at least */
        all[n++] = pc;
    }
    skip = skip < n ? skip : 0;
    n = n - skip < cap ? n - skip : cap;
    memcpy(frames, all + skip, n * sizeof frames[0]);
    return n;
}

void rguard__violation_init(struct rguard_violation *v, uint32_t kind, uint32_t class_,
                            const rguard_arena *a, uintptr_t address, uintptr_t pc)
{
    memset(v, 0, sizeof *v);
    v->kind = kind;
    v->class_ = class_;
    v->address = address;
    v->pc = pc;
    if (a != NULL) {
        name_arena(v, a);
    }
    stamp(v);
    v->n_frames = rguard__backtrace_own(v->frames, RGUARD_VIOLATION_FRAMES, pc);
    if (a != NULL && v->offset >= 0) {
        rguard__slot_history(a, (size_t)v->offset >> rguard__page_shift, v);
    }
}

/* ---- the last words -------------------------------------------------------------------------- */

static void write_crash_file(const struct rguard_violation *v)
{
    if (crash_path[0] == '\0') {
        return;
    }
    struct rguard__crash crash;
    memset(&crash, 0, sizeof crash);
    crash.magic = RGUARD__CRASH_MAGIC;
    crash.version = RGUARD__CRASH_VERSION;
    crash.size = sizeof crash;
    crash.v = *v;
    crash.crc = rguard_crc32c(0, &crash, offsetof(struct rguard__crash, crc));
    int fd = open(crash_path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    if (fd >= 0) {
        ssize_t n = write(fd, &crash, sizeof crash);
        (void)n;
        close(fd);
    }
}

/* Hooks first: nobody waits for a backtrace to tell the peers. */
void rguard__fatal(struct rguard_violation *v, int signo, uintptr_t fp)
{
    v->class_ = RGUARD_CLASS_FATAL;
    rguard__detected(v);
    v->n_frames = rguard__backtrace(v->frames, RGUARD_VIOLATION_FRAMES, v->pc, fp, 0);
    if (!rguard__thread.private_) {
        rguard_trace(RGUARD_TRACE_DIED, v->term, v->index, (uint64_t)signo, 0);
        rguard__record(v);
        write_crash_file(v);
    }
}

void rguard__die(struct rguard_violation *v)
{
    rguard__fatal(v, SIGABRT, (uintptr_t)__builtin_frame_address(0));
    rguard__default_action(SIGABRT, false);
    abort();
}

/* ---- the handler ----------------------------------------------------------------------------- */

struct machine
{
    uintptr_t pc, sp, fp;
    uint32_t access;
};

#if defined(__aarch64__)
#define ESR_CLASS(esr) ((esr) >> 26 & 0x3f)
#define ESR_CODE_ABORT 0x20
#define ESR_DATA_ABORT 0x24
#define ESR_WRITE      (1u << 6)
#define ESR_CACHE      (1u << 8) /* maintenance: reported as a write, but needs only to read */

/* Load or store? The exception's syndrome tells, one of the records behind the registers.
 * @source Linux, arch/arm64/include/uapi/asm/sigcontext.h */
static uint32_t access_of(const mcontext_t *mc)
{
    struct esr_context r;
    for (size_t at = 0; at + sizeof r <= sizeof mc->__reserved; at += r.head.size) {
        memcpy(&r, mc->__reserved + at, sizeof r);
        if (r.head.size == 0) {
            break;
        }
        if (r.head.magic == ESR_MAGIC && ESR_CLASS(r.esr) == ESR_DATA_ABORT) {
            bool store = (r.esr & (ESR_WRITE | ESR_CACHE)) == ESR_WRITE;
            return store ? RGUARD_ACCESS_WRITE : RGUARD_ACCESS_READ;
        }
        if (r.head.magic == ESR_MAGIC && ESR_CLASS(r.esr) == ESR_CODE_ABORT) {
            return RGUARD_ACCESS_READ;
        }
    }
    return RGUARD_ACCESS_UNKNOWN;
}
#endif

static struct machine machine_of(const ucontext_t *uc, int sig)
{
    struct machine m = {0, 0, 0, RGUARD_ACCESS_UNKNOWN};
#if defined(__x86_64__)
    m.pc = (uintptr_t)uc->uc_mcontext.gregs[REG_RIP];
    m.sp = (uintptr_t)uc->uc_mcontext.gregs[REG_RSP];
    m.fp = (uintptr_t)uc->uc_mcontext.gregs[REG_RBP];
    if (sig == SIGSEGV && uc->uc_mcontext.gregs[REG_TRAPNO] == 14) { /* page fault */
        m.access =
            (uc->uc_mcontext.gregs[REG_ERR] & 2) != 0 ? RGUARD_ACCESS_WRITE : RGUARD_ACCESS_READ;
    }
#elif defined(__aarch64__)
    m.pc = (uintptr_t)uc->uc_mcontext.pc;
    m.sp = (uintptr_t)uc->uc_mcontext.sp;
    m.fp = (uintptr_t)uc->uc_mcontext.regs[29];
    if (sig == SIGSEGV) {
        m.access = access_of(&uc->uc_mcontext);
    }
#else
    (void)uc;
    (void)sig;
#endif
    return m;
}

/* The instruction itself faulted, and the kernel says where. */
static bool is_fault(int sig, const siginfo_t *si)
{
    if (si->si_code <= 0 || si->si_code == SI_KERNEL_ || sig == SIGABRT) {
        return false;
    }
    return sig != SIGBUS || (si->si_code != BUS_MCEERR_AR && si->si_code != BUS_MCEERR_AO);
}

/* Of an arena of the open window, PRECISE are: a live guarded slot hit in its own guard page (the
 * object ends where the page begins, so nothing came before), and a freed slot that has had no
 * accessible page since it was freed. */
static void attribute_slot(struct rguard_violation *v, const rguard_arena *a)
{
    size_t page = (size_t)v->offset >> rguard__page_shift;
    uint32_t first = a->pages[page].first;
    if (first == 0 || !a->pages[first - 1].guarded) {
        return;
    }
    const struct rguard__page *span = &a->pages[first - 1];
    size_t guard = (size_t)first - 1 + span->pages - 1;
    bool held = rguard__span_hidden(a, a->pages, first - 1);
    if (page != guard && !held) {
        return;
    }
    v->kind = page == guard ? RGUARD_V_SLOT_GUARD : RGUARD_V_USE_AFTER_FREE;
    v->slot_offset = v->offset - (int64_t)(guard << rguard__page_shift);
    rguard__slot_history(a, page, v);
    if ((span->state == RGUARD__LIVE || held) && a->window != NULL &&
        a->window == rguard__thread.window) {
        v->class_ = RGUARD_CLASS_PRECISE;
    }
}

/* Below the end of this thread's stack, or in its guard, and the stack pointer is near. Where a thread has
 * never called us (most of a JVM's) that end is not known, and the stack pointer alone tells. */
static bool is_stack_overflow(uintptr_t address, uintptr_t sp)
{
    uintptr_t low = rguard__thread.stack_low;
    uintptr_t apart = address > sp ? address - sp : sp - address;
    if (RGUARD__IS_OFF(trap_off, RGUARD__OFF_STACK)) {
        return false;
    }
    if (low == 0) {
        return apart <= (address < sp ? STACK_PROBE : rguard__page);
    }
    return apart <= FRAME_STRIDE && address + FRAME_STRIDE >= low && address < low + STACK_GUARD;
}

/* A page that holds data, or magic words, and is read-only at the moment. */
static bool is_sealed(const struct rguard_violation *v, const rguard_arena *a)
{
    if (v->access == RGUARD_ACCESS_READ || (a->alias == 0 && !rguard__sealed(a)) ||
        v->address < (uintptr_t)a->body - rguard__page ||
        v->address >= (uintptr_t)a->body_end + rguard__page) {
        return false;
    }
    size_t page = (size_t)v->offset >> rguard__page_shift;
    if (v->offset < 0 || page >= a->used_pages || !a->pages[a->pages[page].first - 1].guarded) {
        return true;
    }
    uint32_t first = a->pages[page].first - 1;
    const struct rguard__page *span = &a->pages[first];
    return page != first + span->pages - 1 && span->state != RGUARD__HELD;
}

/* Whose address is it? */
static void attribute(struct rguard_violation *v, int sig, uintptr_t sp)
{
    v->class_ = RGUARD_CLASS_IMPRECISE;
    if (sig == SIGILL || sig == SIGTRAP || sig == SIGFPE || sig == SIGABRT) {
        v->kind = RGUARD_V_SIGNAL;
        return;
    }
    v->kind = RGUARD_V_WILD;
    const rguard_arena *a = rguard__arena_at(v->address, RGUARD__PUBLIC);
    bool hidden = a == NULL;
    if (hidden) {
        a = rguard__arena_at(v->address, RGUARD__HIDDEN);
    }
    if (a == NULL) {
        v->kind = is_stack_overflow(v->address, sp) ? RGUARD_V_STACK_OVERFLOW : v->kind;
        return;
    }
    name_arena(v, a);
    if (sig == SIGBUS) { /* the memory itself is gone: a truncated file, a bad module */
        v->kind = RGUARD_V_SIGNAL;
        return;
    }
    if (hidden) { /* the writable view: reached by overruns only */
        v->offset -= a->alias;
        v->kind = v->offset < 0 ? RGUARD_V_GUARD_LOW : RGUARD_V_GUARD_HIGH;
    } else if (is_sealed(v, a)) {
        v->kind = RGUARD_V_SEALED_WRITE;
        v->class_ = rguard__thread.window != NULL ? RGUARD_CLASS_PRECISE : v->class_;
    } else if (v->address < (uintptr_t)a->body) {
        v->kind = RGUARD_V_GUARD_LOW;
    } else if (v->address >= (uintptr_t)a->body_end) {
        v->kind = RGUARD_V_GUARD_HIGH;
    } else {
        attribute_slot(v, a);
    }
}

static bool may_land(int sig, const siginfo_t *si)
{
    const struct rguard__thread *t = rguard__self();
    return !RGUARD__ASAN && is_fault(sig, si) && t->window != NULL &&
           t->window->mode == RGUARD__RUNNING && t->in_library == 0 &&
           !RGUARD__IS_OFF(trap_off, RGUARD__OFF_TRAP);
}

/* A fault inside the handler, inside a hook, or inside a previous handler that we called: on arm64 that
 * need not have moved the stack pointer. */
static bool nested(const struct rguard__thread *t, uintptr_t sp)
{
    return t->handling != 0 || (t->chained_at != 0 && sp <= t->chained_at &&
                                sp >= (uintptr_t)t->alt_lo && sp < (uintptr_t)t->alt_hi);
}

/* abort() does not care either whether its signal is ignored; but it sends it a second time and ends the
 * process itself, so that there is nothing to do for us but to record. */
static bool is_abort(int sig, const siginfo_t *si)
{
    return sig == SIGABRT && si->si_code == SI_TKILL && si->si_pid == getpid();
}

/* Is @v something that the program's own handler may repair (handlers.c)? */
static bool may_ask(const struct rguard_violation *v, bool fault)
{
    const rguard_window *w = rguard__thread.window;
    if (!fault || (w != NULL && w->mode == RGUARD__RUNNING)) {
        return false;
    }
    return share_signals ? rguard__handled(v->signo)
                         : v->arena_id == 0 && rguard__may_repair(v->signo, false);
}

/* The handler that was asked is not coming back, or hands on what it was asked for: that counts. */
static void end_of_asked(int sig)
{
    struct rguard__thread *t = rguard__self();
    struct rguard_violation *v = t->asked;
    t->asked = NULL;
    if (v != NULL && rguard__watch_end(t->watched, t->tid)) {
        t->handling = 1;
        rguard__fatal(v, sig, t->asked_fp);
    }
}

/* Asks it. True: the program goes on, and nothing has happened. */
static bool repaired(struct rguard_violation *v, siginfo_t *si, void *context, uintptr_t fp)
{
    struct rguard__thread *t = rguard__self();
    t->asked = v;
    t->asked_fp = fp;
    bool marked =
        sigismember(&((const ucontext_t *)context)->uc_sigmask, RGUARD__ASKED_SIGNAL) != 0;
    t->watched = marked ? NULL : rguard__watch_begin(v, fp);
    bool good = rguard__repaired(v->signo, si, context, v);
    if (!good) {
        end_of_asked(v->signo);
    } else if (t->asked != NULL) {
        (void)rguard__watch_end(t->watched, t->tid);
    }
    t->asked = NULL;
    t->handling = 0;
    return good;
}

/* One that calls exit() is not coming back either. */
static void at_exit(void)
{
    const struct rguard__thread *t = rguard__self();
    if (t->asked != NULL && nested(t, (uintptr_t)__builtin_frame_address(0))) {
        end_of_asked(t->asked->signo);
    }
}

/* A thread that is older than an arena's protection key reads for the first time: it may. */
static bool may_read(const siginfo_t *si, uint32_t access, void *context)
{
    const rguard_arena *a = si->si_code == SEGV_PKUERR && access == RGUARD_ACCESS_READ
                                ? rguard__arena_at((uintptr_t)si->si_addr, RGUARD__PUBLIC)
                                : NULL;
    return a != NULL && a->seal == RGUARD_SEAL_PKEY && (int)si->si_pkey == a->pkey &&
           rguard__rights_to_read(context, a->pkey);
}

__attribute__((noreturn)) static void land(const struct rguard_violation *v, void *context)
{
    struct rguard__thread *t = rguard__self();
    rguard_window *w = t->window;
    w->hit = *v;
    w->mode = RGUARD__BRACKET;
    t->handling = 0;
#if RGUARD__TSAN /* its own handler blocks everything before it calls ours */
    pthread_sigmask(SIG_SETMASK, &((const ucontext_t *)context)->uc_sigmask, NULL);
#else
    (void)context;
#endif
    _longjmp(w->env, 1);
}

static void on_signal(int sig, siginfo_t *si, void *context)
{
    struct rguard__thread *t = rguard__self();
    int saved_errno = errno;
    struct machine m = machine_of(context, sig);
    bool sent = !is_fault(sig, si) && si->si_code != SI_KERNEL_;
    if (sig == SIGSEGV && may_read(si, m.access, context)) {
        errno = saved_errno;
        return;
    }
    rguard__rights_resume(context);
    if (rguard__called_back(context)) {
        if (!rguard__may_repair(sig, true)) {
            end_of_asked(sig);
        }
        t->handling = 0;
        rguard__chain_back(sig, si, context, sent);
        return;
    }
    if (nested(t, m.sp)) {
        end_of_asked(sig);
        rguard__default_action(sig, sent);
        return;
    }
    if (t->asked != NULL) { /* a handler has jumped away */
        (void)rguard__watch_end(t->watched, t->tid);
        t->asked = NULL;
    }
    bool ignored = sent && rguard__ignored(sig);
    if (ignored && !is_abort(sig, si)) {
        return; /* somebody sent it, and the program had said that it does not care */
    }
    if (share_signals && sent && rguard__handled(sig)) {
        rguard__chain(sig, si, context, sent);
        errno = saved_errno;
        return;
    }
    t->handling = 1;
    struct rguard_violation v;
    memset(&v, 0, sizeof v);
    v.address = is_fault(sig, si) && sig != SIGABRT ? (uintptr_t)si->si_addr : 0;
    v.pc = m.pc;
    v.access = m.access;
    v.signo = sig;
    v.si_code = si->si_code;
    stamp(&v);
    attribute(&v, sig, m.sp);
    if (may_land(sig, si)) {
        rguard__detected(&v);
        v.n_frames = rguard__backtrace(v.frames, RGUARD_VIOLATION_FRAMES, m.pc, m.fp, m.sp);
        errno = saved_errno;
        land(&v, context);
    }
    t->handling = 0;
    if (may_ask(&v, !sent)) {
        if (!repaired(&v, si, context, m.fp)) {
            rguard__default_action(sig, sent);
        }
        errno = saved_errno;
        return;
    }
    t->handling = 1;
    rguard__fatal(&v, sig, m.fp);
    t->handling = 0;
    errno = saved_errno;
    if (!ignored) {
        rguard__chain(sig, si, context, sent);
    }
}

/* ---- AddressSanitizer's reports --------------------------------------------------------------- */

#if RGUARD__ASAN
/* Runs inside a report, with its lock held: no jump out of here. Where ASan halts on errors these are
 * the last words; where it goes on (halt_on_error=0) the store lands, and the window that is open
 * takes the IMPRECISE path at its end. */
static void on_asan_report(const char *text)
{
    (void)text;
    struct rguard_violation v;
    rguard_window *w = rguard__thread.window;
    rguard__violation_init(&v, RGUARD_V_ASAN, RGUARD_CLASS_IMPRECISE, NULL,
                           (uintptr_t)__asan_get_report_address(),
                           (uintptr_t)__asan_get_report_pc());
    struct rguard_violation placed = v;
    attribute(&placed, SIGSEGV, 0);
    v.arena_id = placed.arena_id;
    memcpy(v.arena, placed.arena, sizeof v.arena);
    v.offset = placed.offset;
    v.access = __asan_get_report_access_type() != 0 ? RGUARD_ACCESS_WRITE : RGUARD_ACCESS_READ;
    rguard__detected(&v);
    if (w != NULL && !w->reported) {
        w->hit = v;
        w->reported = true;
    } else {
        rguard__record(&v);
    }
}
#endif

/* ---- install, remove, hooks, alternate stacks ------------------------------------------------ */

bool rguard__owns_segv(void)
{
    return rguard__handlers_own_segv(on_signal);
}

int rguard_guard_init(const struct rguard_guard_options *options)
{
    if (options != NULL && options->size < offsetof(struct rguard_guard_options, share_signals)) {
        return -EINVAL;
    }
    const char *crash = options != NULL ? options->crash_file : NULL;
    if (crash != NULL && strlen(crash) >= sizeof crash_path) {
        return -ENAMETOOLONG;
    }
    int rv = rguard__base_init();
    if (rv != 0) {
        return rv;
    }
#if RGUARD__ASAN
    __asan_set_error_report_callback(on_asan_report);
#endif
    (void)rguard_crc32c(0, "", 0); /* chooses its back end: the handler may not */
    trap_off = rguard__off_flags();
    share_signals = share_signals ||
                    (options != NULL && options->size >= sizeof *options && options->share_signals);
    if ((options == NULL || !options->keep_signals) && !rguard__trap_installed) {
        rv = rguard__thread_init();
        rguard__thread.ready = false; /* programs block signals after such calls: once more, then */
        if (rv == 0) {
            rv = rguard__handlers_install(on_signal);
            rguard__trap_installed = rv == 0;
        }
        if (rv == 0 && rguard__may_repair(SIGSEGV, false)) {
            rguard__watch_start();
            exit_watched = exit_watched || atexit(at_exit) == 0;
        }
        if (rv != 0) {
            return rv;
        }
    }
    if (crash != NULL) {
        memcpy(crash_path, crash, strlen(crash) + 1);
    }
    users++;
    return 0;
}

bool rguard__trap_declined(void)
{
    return users > 0 && !rguard__trap_installed;
}

void rguard_guard_fini(void)
{
    if (users == 0 || --users > 0) {
        return;
    }
    if (rguard__trap_installed) {
        rguard__watch_stop();
        rguard__handlers_remove();
        rguard__trap_installed = false;
    }
    crash_path[0] = '\0';
    share_signals = false;
}

int rguard_guard_hook_add(rguard_violation_hook hook, void *user)
{
    if (hook == NULL) {
        return -EINVAL;
    }
    for (unsigned i = 0; i < MAX_HOOKS; i++) {
        if (hooks[i].turn % 2 == 0) {
            __atomic_store_n(&hooks[i].fn, hook, __ATOMIC_RELEASE);
            __atomic_store_n(&hooks[i].user, user, __ATOMIC_RELEASE);
            __atomic_add_fetch(&hooks[i].turn, 1, __ATOMIC_RELEASE);
            return 0;
        }
    }
    return RGUARD_EBUSY;
}

void rguard_guard_hook_remove(rguard_violation_hook hook, void *user)
{
    for (unsigned i = 0; i < MAX_HOOKS; i++) {
        if (hooks[i].turn % 2 != 0 && hooks[i].fn == hook && hooks[i].user == user) {
            __atomic_add_fetch(&hooks[i].turn, 1, __ATOMIC_RELEASE);
            return;
        }
    }
}

static size_t alt_bytes(void)
{
    size_t least = (size_t)sysconf(_SC_MINSIGSTKSZ); /* grows with the vector registers */
    return (ALT_STACK + least + rguard__page - 1) & ~(rguard__page - 1);
}

/* Runs at thread exit; @map starts with the stack's guard page. */
static void drop_alt_stack(void *map)
{
    struct rguard__thread *t = rguard__self();
    sigaltstack(&t->alt_before, NULL);
    t->alt_lo = NULL;
    t->alt_hi = NULL;
    t->ready = false;
    munmap(map, rguard__page + alt_bytes());
}

static void make_key(void)
{
    pthread_key_create(&alt_key, drop_alt_stack);
}

static void find_stack(struct rguard__thread *t)
{
    pthread_attr_t attr;
    void *low = NULL;
    size_t bytes = 0;
    if (pthread_getattr_np(pthread_self(), &attr) != 0) {
        return;
    }
    pthread_attr_getstack(&attr, &low, &bytes);
    pthread_attr_destroy(&attr);
    t->stack_low = (uintptr_t)low;
    t->stack_high = (uintptr_t)low + bytes;
}

static int find_alt_stack(struct rguard__thread *t)
{
    stack_t *old = &t->alt_before;
    if (sigaltstack(NULL, old) != 0) {
        return -errno;
    }
    /* The program's own is good enough, unless SS_AUTODISARM takes it away while a handler runs: only a
     * return brings that back, and a landing is none. */
    if ((old->ss_flags & ~SS_ONSTACK) == 0 && old->ss_size >= ALT_STACK) {
        t->alt_lo = old->ss_sp;
        t->alt_hi = t->alt_lo + old->ss_size;
        return 0;
    }
    pthread_once(&key_once, make_key);
    size_t bytes = alt_bytes();
    uint8_t *map = mmap(NULL, rguard__page + bytes, PROT_READ | PROT_WRITE,
                        MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE | MAP_STACK, -1, 0);
    if (map == MAP_FAILED) {
        return -errno;
    }
    stack_t alt = {.ss_sp = map + rguard__page, .ss_size = bytes};
    int rv = rguard__guard_set(map, rguard__page);
    if (rv == 0 && sigaltstack(&alt, NULL) != 0) {
        rv = -errno;
    }
    if (rv != 0) {
        munmap(map, rguard__page + bytes);
        return rv;
    }
    t->alt_lo = map + rguard__page;
    t->alt_hi = t->alt_lo + bytes;
    pthread_setspecific(alt_key, map);
    return 0;
}

int rguard__thread_init(void)
{
    struct rguard__thread *t = rguard__self();
    if (t->ready) {
        return 0;
    }
    rguard__unblock_faults();
    int rv = 0;
    if (t->alt_lo == NULL) {
        find_stack(t);
        rv = find_alt_stack(t);
    }
    t->ready = rv == 0;
    return rv;
}
