/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_H
#define RGUARD_GUARD_H

#include <raftguard/error.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* guard: arenas that know when they are hurt, and windows that can be rolled back.
 *
 * An arena is one mapping:
 *
 *     [guard 64 KiB][header page: magic words][body ...][footer page: magic words][guard 64 KiB]
 *
 * A slot is a piece of the body handed out by rguard_alloc():
 *
 *     packed    [header canary | state | length][object][trailer canary]        neighbours touch
 *     guarded   [slack pattern ... object][guard page]     the object ends flush against its guard
 *
 * Where the kernel has no MADV_GUARD_INSTALL (before Linux 6.13) a guard page costs two of the mappings that
 * a process may have. Then new, large and sampled objects have guard pages, as many as three quarters of
 * vm.max_map_count allow for all arenas, and all others end at a canary or a pattern instead: an overrun of
 * one of those is found as in packed arenas. No allocation is refused for want of a guard.
 *
 * A window brackets one apply. While it is open, writes that were declared with rguard_touch() can
 * be undone; a store that hits a guard, or a free that is refused, ends it at once.
 *
 *     rguard_guard_init(NULL);                                  once a process: without it nothing traps
 *     rguard_arena_create(&arena_options, &a);
 *     rguard_window_create(&window_options, &w);                over the arenas it will write
 *     rv = rguard_window_run(w, term, index, apply, entry, &v);
 *         apply: rguard_alloc(a, len, &p), rguard_free(a, p); rguard_touch(p, n) before p[0..n) changes
 *     rv == RGUARD_EVIOLATION: v.class_ == RGUARD_CLASS_PRECISE ? as if apply had not run
 *                                                               : do not trust the arenas
 *
 * WHAT CODE INSIDE A WINDOW MAY DO: read and write arena memory, call rguard_touch(),
 * rguard_alloc(), rguard_free(), and compute. It may not call malloc, take locks, do I/O, or be
 * entered through C++ frames that need unwinding: a violation leaves it by _longjmp, and what such
 * code holds would be held for ever. An engine that must do those things uses rguard_window_begin()
 * and rguard_window_commit(), which check and undo but never jump; under a replica it keeps
 * RGUARD_POLICY_ABORT (raftlog.h).
 *
 * WHAT IS NOT DETECTED: a wild store that lands in a live object on a page that this window has
 * declared; a stride that jumps over a guard or a canary; a read of anything that is mapped. An overrun
 * or underrun of a packed slot is found when the window closes, before anything is acknowledged, if that
 * window declared, allocated or freed the slot; of any other slot, or of one declared after the undo log
 * was full, by the next window that does so, or by a FULL check. What depends on the arena's kind and
 * seal (README.md has the table): a store through a stale pointer traps in quarantined arenas, elsewhere
 * it is found in the slot's first 16 bytes when that is handed out again; a write that was not declared
 * with rguard_touch() survives an abort, and only audited arenas find it; an underrun of a guarded slot
 * that stays inside its slack is found like that of a packed one when it hit the last 128 bytes before
 * the object, by a FULL check within a page of it; a flipped bit of an object is found by a scrub.
 *
 * KERNEL WRITES: read(2) or io_uring into a guard page raises no signal; it returns EFAULT or a
 * short count. Treat either as a violation: rguard_io_check() does.
 *
 * THREADS: different threads may use different arenas and windows at the same time. One arena, and
 * one window, is for one thread at a time; a window that is opened while another one holds one of
 * its arenas is refused (RGUARD_ESTATE), unless both are opened within the same few nanoseconds. Guard
 * pages act on all threads. The library does not lock an arena: two threads in it at once are not noticed,
 * and damage it.
 *
 * SIGNAL HANDLERS may call none of these functions but the two that name a kind and a class.
 *
 * ERRORS are 0 or negative: -errno, or RGUARD_E* of error.h, which rguard_strerror() names. Structs that
 * begin with `size` want it set by the caller, those that are filled too; what a caller compiled against
 * an older header does not know is left out.
 *
 * FORK: a child inherits arenas and the trap. Windows that existed are disabled in it: RGUARD_ESTATE, also
 * from the rguard_window_run() whose body forked. It may create its own, over its copy of the arenas.
 * Where a window was open, on any thread, that copy is sealed again but shows the middle of the window:
 * reset it, or go back to an image (one that was being taken is none). ALIAS arenas come without their
 * contents. AUDIT arenas are tracked anew from the child's first window over them on: what was written
 * without rguard_touch() before it, and after the parent's last audit, is not found there.
 *
 * AddressSanitizer builds (make VARIANT=asan): everything in an arena but live objects, guard pages
 * included, is poisoned by hand, so that an instrumented bad store is reported by ASan itself, with
 * its stacks, before it happens, and ends the process. Faults are never landed in such a build: the
 * record is written and the signal is handed to ASan. Checks, refused frees, raises and undo work
 * as elsewhere. rguard_guard_selftest() answers RGUARD_ENOTSUP. A program that lets ASan go on after
 * a report (-fsanitize-recover=address, halt_on_error=0, suppress_equal_pcs=0) gets the report as a
 * violation of kind ASAN, class IMPRECISE, at the end of the window.
 *
 * Valgrind: memcheck is told the same, at run time, in builds that found its header. TSan: the trap
 * lands as elsewhere; set report_signal_unsafe=0, for TSan never learns that the handler was left. */

#ifdef __cplusplus
extern "C" {
#endif

typedef struct rguard_arena rguard_arena;
typedef struct rguard_window rguard_window;

/* ---- violations ------------------------------------------------------------------------------ */

#define RGUARD_VIOLATION_KINDS(X)                                                                  \
    X(RGUARD_V_NONE, 0, "none")                                                                    \
    X(RGUARD_V_GUARD_LOW, 1, "guard_low")   /* guard page before an arena */                       \
    X(RGUARD_V_GUARD_HIGH, 2, "guard_high") /* guard page after an arena */                        \
    X(RGUARD_V_SLOT_GUARD, 3, "slot_guard") /* guard page of a guarded slot */                     \
    X(RGUARD_V_MAGIC, 4, "magic")           /* magic word of an arena */                           \
    X(RGUARD_V_CANARY, 5, "canary")         /* canary or slack pattern of a slot */                \
    X(RGUARD_V_DOUBLE_FREE, 6, "double_free")                                                      \
    X(RGUARD_V_WRONG_ARENA, 7, "wrong_arena")        /* free of an address that is no live slot */ \
    X(RGUARD_V_WILD, 8, "wild")                      /* fault at an address no arena owns */       \
    X(RGUARD_V_SIGNAL, 9, "signal")                  /* SIGILL, SIGFPE, SIGBUS, SIGABRT */         \
    X(RGUARD_V_ENVELOPE, 10, "envelope")             /* command's checksum failed at apply */      \
    X(RGUARD_V_INJECTED, 11, "injected")             /* failpoint raftlog/rollback or reelect */   \
    X(RGUARD_V_UNDO, 12, "undo")                     /* undo log itself is damaged */              \
    X(RGUARD_V_DIGEST, 13, "digest")                 /* content differs from the quorum's */       \
    X(RGUARD_V_SELFTEST, 14, "selftest")             /* rguard_guard_selftest() */                 \
    X(RGUARD_V_USE_AFTER_FREE, 15, "use_after_free") /* slot in quarantine */                      \
    X(RGUARD_V_SEALED_WRITE, 16, "sealed_write")     /* store into a sealed arena */               \
    X(RGUARD_V_UNDECLARED_WRITE, 17, "undeclared_write") /* audit: written, not touched */         \
    X(RGUARD_V_STACK_OVERFLOW, 18, "stack_overflow")                                               \
    X(RGUARD_V_IO, 19, "io")                     /* kernel refused a buffer: rguard_io_check() */  \
    X(RGUARD_V_PAGE_DIGEST, 21, "page_digest")   /* scrub: a page that nobody wrote changed */     \
    X(RGUARD_V_ASAN, 22, "asan")                 /* AddressSanitizer reported, and went on */      \
    X(RGUARD_V_VALUE, 23, "value")               /* not what its checksum was made of */           \
    X(RGUARD_V_FOREIGN_CALL, 20, "foreign_call") /* malloc, lock, I/O in a window: reported only */

enum rguard_violation_kind {
#define RGUARD_VIOLATION_ENUM(name, value, text) name = value,
    RGUARD_VIOLATION_KINDS(RGUARD_VIOLATION_ENUM)
#undef RGUARD_VIOLATION_ENUM
};

/* What a detection entitles the caller to. PRECISE: the store was stopped before it landed and the
 * window has been undone and checked; the state is the one before the window, but for writes that
 * nobody declared (see rguard_window_run()). IMPRECISE: something was damaged at some earlier moment;
 * only a verified image, the log or a peer can be trusted. FATAL: outside any window, or in code that
 * cannot be left; the process must end. */
enum rguard_violation_class {
    RGUARD_CLASS_NONE = 0, /* reported only (FOREIGN_CALL) */
    RGUARD_CLASS_PRECISE = 1,
    RGUARD_CLASS_IMPRECISE = 2,
    RGUARD_CLASS_LOG = 3,      /* the log on disk; given by raftlog, never here */
    RGUARD_CLASS_DIVERGED = 4, /* replicas differ; the same */
    RGUARD_CLASS_FATAL = 5
};

enum rguard_access { RGUARD_ACCESS_UNKNOWN = 0, RGUARD_ACCESS_READ = 1, RGUARD_ACCESS_WRITE = 2 };

#define RGUARD_VIOLATION_FRAMES 16
#define RGUARD_SLOT_FRAMES      8

/* One violation, fixed size, filled in the signal handler without allocation. */
struct rguard_violation
{
    uint32_t kind;       /* enum rguard_violation_kind */
    uint32_t class_;     /* enum rguard_violation_class, final after the checks of the abort */
    uint32_t access;     /* enum rguard_access */
    uint32_t arena_id;   /* 0 when no arena owns the address */
    char arena[24];      /* its name, NUL-terminated */
    int64_t offset;      /* of the address, from the start of the arena's body */
    int64_t slot_offset; /* of the address, from the end of the nearest slot's object; 0 = first
                            byte past */
    uint64_t address;    /* faulting address, or the slot for a refused free */
    uint64_t pc;         /* program counter of the store or of the caller of rguard_free() */
    int32_t signo;       /* 0 when found by a check */
    int32_t si_code;
    uint64_t term, index;  /* entry being applied, 0 outside a window */
    uint64_t monotonic_ns; /* when it was detected, CLOCK_MONOTONIC */
    uint32_t tid;          /* thread that took the fault or found the damage, as gettid(2) */
    uint32_t repeat;       /* violations before this one on the same (term, index) */
    uint32_t n_frames;
    uint32_t reserved;
    uint64_t frames[RGUARD_VIOLATION_FRAMES]; /* return addresses, innermost first */
    /* Who allocated and who freed the slot at the address; kinds sampled and quarantined only. */
    uint32_t alloc_tid, free_tid;
    uint32_t n_alloc_frames, n_free_frames;
    uint64_t alloc_frames[RGUARD_SLOT_FRAMES];
    uint64_t free_frames[RGUARD_SLOT_FRAMES];
    uint32_t pages; /* UNDECLARED_WRITE: how many; the first is at address */
    char what[20];  /* FOREIGN_CALL: the function's name */
};

/* "slot_guard", "precise", ...; "?" when unknown. Static strings. */
RGUARD_API const char *rguard_violation_kind_name(uint32_t kind);
RGUARD_API const char *rguard_violation_class_name(uint32_t class_);

/* One line without newline, e.g.
 *   violation=slot_guard class=precise arena=kv.values offset=8192 past_end=0 access=write
 *   address=0x7f.. pc=0x55.. term=3 index=4711 tid=99
 * or one JSON object. Both return the length that was needed (as snprintf), negative on bad input.
 */
RGUARD_API int rguard_violation_text(const struct rguard_violation *v, char *buf, size_t cap);
RGUARD_API int rguard_violation_json(const struct rguard_violation *v, char *buf, size_t cap);

/* The line, then backtraces with what dladdr(3) knows of each address, and who allocated and freed
 * the slot; several lines, each ended by a newline. Returns as the others. Not from a handler. */
RGUARD_API int rguard_violation_report(const struct rguard_violation *v, char *buf, size_t cap);

/* Takes the oldest record from the process-wide ring of 64. Returns 1 and fills @out, or 0 when the
 * ring is empty. *lost (may be NULL) is set to the number of records that were overwritten before
 * they were taken, since the process began. Any thread, not from a handler. */
RGUARD_API int rguard_violation_next(struct rguard_violation *out, uint64_t *lost);

/* Reads the fatal record that an earlier process left in its crash file. 0, -errno, or
 * RGUARD_ECHECKSUM when the file is none, or incomplete. */
RGUARD_API int rguard_crash_read(const char *path, struct rguard_violation *out);

/* ---- process --------------------------------------------------------------------------------- */

/* Called from the signal handler (async-signal-safe code only: no malloc, no stdio, no locks) or,
 * for refused frees and failed checks, from the thread that found it. @v->class_ is FATAL when the
 * process is about to die and otherwise still provisional. @v is valid during the call; in the handler
 * its backtrace is not there yet. A fault in a hook ends the process. */
typedef void (*rguard_violation_hook)(void *user, const struct rguard_violation *v);

struct rguard_guard_options
{
    size_t size;            /* sizeof(struct rguard_guard_options) */
    bool keep_signals;      /* true: install no handlers; windows then cannot trap */
    const char *crash_file; /* NULL, or a path where a fatal record is written with write(2) */
    bool share_signals;     /* outside running windows ask any earlier handler first, also one that
                             * cannot repair, and for addresses of arenas; signals that were sent
                             * are its own, without a record */
};

/* Installs the trap: SIGSEGV, SIGBUS, SIGILL, SIGFPE and SIGABRT (on arm64 SIGTRAP too) on an alternate stack, chained to
 * whatever handler was there (also when it is installed with SIG_DFL: then a fatal fault re-raises
 * with the default action and dumps core as it would have). Reference-counted; a later crash_file
 * replaces an earlier one.
 *
 * A fault outside a running window is recorded as FATAL, hooks run, and the previous handler is called. But a
 * program may repair faults as part of its work, as a JVM and Go do. So a previous handler that can (it has
 * SA_SIGINFO and not SA_NODEFER, and the address is no arena's) is asked first. When it jumps away, or
 * returns and the program goes on, nothing has happened: no record, no hook. The fault counts, with all that
 * belongs to it, when the handler calls abort() or exit(), restores the default action, returns and the same
 * happens again, or takes longer than a repair does: 5 ms of processor time (20 where a stack ended), 100 ms in
 * all; a thread of this library sees to that in such programs. No notice is given for a handler that calls
 * _exit() before that, or faults itself with the signal blocked, nor when it lets the program go on to its own
 * end: Go does so when C code faults outside a window, and exits with status 2.
 *
 * A thread that blocks such a signal dies of the fault before anybody is called: this function, and the
 * first window of each thread, unblock all of them but SIGABRT. A thread is not to block them later.
 * Each gives its thread an alternate signal stack too, where it has none, or one of less than 64 KiB or with
 * SS_AUTODISARM. A program that sets or removes that of a thread does so before; after it, nobody looks again:
 * the end of a stack may then be no violation but the end of the process, and a previous handler that
 * itself faults may be called, and reported, more than once.
 * Returns 0, -errno, or RGUARD_ENOTSUP when another runtime keeps the signals (ASan with
 * handle_segv=2). Not thread-safe against itself. @options may be NULL. */
RGUARD_API int rguard_guard_init(const struct rguard_guard_options *options);

/* Undoes one rguard_guard_init(); the last one restores the previous handlers. */
RGUARD_API void rguard_guard_fini(void);

/* Registers a hook that sees every violation of the process, also the fatal ones outside windows:
 * this is where a leader's last message is sent from. At most 8; RGUARD_EBUSY beyond. One thread at a
 * time adds and removes; a hook that another thread's handler has begun may still run when remove
 * returns, so that @user must outlive it. */
RGUARD_API int rguard_guard_hook_add(rguard_violation_hook hook, void *user);
RGUARD_API void rguard_guard_hook_remove(rguard_violation_hook hook, void *user);

/* What this kernel offers, found by trying it, never by version. */
struct rguard_guard_caps
{
    size_t size;         /* sizeof(struct rguard_guard_caps) */
    bool madv_guard;     /* MADV_GUARD_INSTALL: guards without extra mappings */
    bool huge_pages;     /* MADV_HUGEPAGE accepted */
    bool userfaultfd_wp; /* audit will be possible */
    bool pagemap_scan;
    bool pkeys;         /* optional; never counts as missing */
    bool own_segv;      /* SIGSEGV really reaches us */
    const char *crc32c; /* back end in use; static string */
    bool memfd;         /* alias seals */
    bool vm_readv;      /* backtraces */
};
/* 0 or -EINVAL. Tries most of it anew, with system calls. */
RGUARD_API int rguard_guard_caps(struct rguard_guard_caps *caps);

/* Makes a real fault: a store into the guard page of a scratch arena inside a real window. 0 when
 * it was trapped, attributed and rolled back; otherwise which step failed is in @why (static
 * string): RGUARD_ENOTSUP where the signal is not ours (keep_signals, ASan), RGUARD_ESTATE when the
 * trap failed or a window is open. Private: hooks, ring and trace do not see it. */
RGUARD_API int rguard_guard_selftest(const char **why);

/* ---- arenas ---------------------------------------------------------------------------------- */

/* What each costs, and finds, is in the table of README.md. */
enum rguard_slot_kind {
    RGUARD_SLOTS_PACKED = 0,  /* neighbours touch; canaries */
    RGUARD_SLOTS_GUARDED = 1, /* every object ends at a guard page */
    RGUARD_SLOTS_SAMPLED = 2, /* packed, but one allocation in sample_every is like quarantined */
    /* guarded; a freed slot that has a guard page loses its pages at once and is handed out again only after
     * quarantine_bytes of later frees; who allocated and freed it is remembered */
    RGUARD_SLOTS_QUARANTINED = 3
};

/* How an arena is kept from being written outside windows; seal.c has the table of costs. Where the
 * kernel or the processor lacks what a seal needs, another one takes its place and the statistics
 * say so: MPROTECT for ALIAS and PKEY, CANARY for AUDIT.
 *   MPROTECT  read-only between windows; alloc and free then answer RGUARD_ESTATE
 *   ALIAS     packed slots only. Pointers are read-only always; stores go through rguard_writable().
 *             The memory is shared with nobody: in a child of fork() the arena is sealed as with
 *             MPROTECT and has no contents, which counts as damage until rguard_arena_reset()
 *   PKEY      as MPROTECT, per thread: a window makes the arena writable for its own. A thread that is older
 *             than the arena may read it from its first window over it on, and from its first load, which the
 *             trap answers; a system call that is to read there before gives EFAULT. A thread that is created
 *             by one with an open bracket may write as that one does. 15 such arenas a process
 *   AUDIT     pages that were written without rguard_touch() are a violation at commit. Stores
 *             between windows count as undeclared, found by the next window's audit or image, but for
 *             pages on which something was declared, allocated, freed or undone since the last one */
enum rguard_seal {
    RGUARD_SEAL_CANARY = 0, /* always writable; magic words checked around every window */
    RGUARD_SEAL_MPROTECT = 1,
    RGUARD_SEAL_ALIAS = 2,
    RGUARD_SEAL_PKEY = 3,
    RGUARD_SEAL_AUDIT = 4
};

struct rguard_arena_options
{
    size_t size;             /* sizeof(struct rguard_arena_options) */
    const char *name;        /* copied, at most 23 bytes; shown in records */
    size_t bytes;            /* body size in bytes, rounded up to a page; address space, not memory:
                       * pages are committed when they are touched */
    int slots;               /* enum rguard_slot_kind */
    uint32_t sample_every;   /* SAMPLED: 1 in so many, chosen by a hash of the secret; 0 = 1000 */
    size_t quarantine_bytes; /* SAMPLED, QUARANTINED: pages held at most, but always the slot
                              * that was freed last; 0 = bytes / 8 */
    int seal;                /* enum rguard_seal */
    uint64_t scrub_bytes_per_second; /* 0 = 64 MiB; above 2^34: no limit */
};

/* Maps an arena. 0, -ENOMEM, -EINVAL, RGUARD_ESTATE inside a window, RGUARD_EBUSY when the process
 * has 256 already. Owner: the caller, until destroy. One thread at a time may use an arena. */
RGUARD_API int rguard_arena_create(const struct rguard_arena_options *options, rguard_arena **out);

/* Unmaps it; every pointer into it dies. Not inside a window, and after the windows that were
 * created over it. NULL is allowed. */
RGUARD_API void rguard_arena_destroy(rguard_arena *a);

/* Frees every slot and returns the arena to the state after create, contents discarded, magic words
 * rewritten. For restore and rollback. RGUARD_ESTATE inside a window, be it over @a or not: no abort
 * could take it back. Cost: returns the used pages to the kernel, ~1 ms per 64 MiB. */
RGUARD_API int rguard_arena_reset(rguard_arena *a);

/* Hands out a slot of @len bytes (1 .. 16 MiB), aligned to 16 (packed), or such that its last byte
 * touches the guard page (guarded: aligned to the largest power of two, at most 16, that divides
 * @len). Contents are unspecified. Inside a window it is undone by an abort; an arena that is not the
 * window's answers RGUARD_ESTATE, here and in rguard_free(). RGUARD_EARENAFULL, RGUARD_ETOOBIG,
 * -EINVAL, or RGUARD_ECANARY when the free slot about to be handed out was damaged; inside a running window that is a violation and does not return. Cost of
 * alloc and free together: packed ~6 ns, guarded ~12 ns for a recycled slot, ~4 us for a new one;
 * ~55 ns in a window, which logs both and verifies the slot again at commit. Sealed and ALIAS arenas,
 * and the other kinds: as in a window, and what the kind costs. */
RGUARD_API int rguard_alloc(rguard_arena *a, size_t len, void **out);

/* Takes a slot back. Inside a window the slot is handed out again only after commit, and an abort
 * brings it back with its contents.
 *
 * A slot that is already free, an address that is no slot of this arena, or a slot whose canary was
 * overwritten: outside a window RGUARD_EDOUBLEFREE, RGUARD_EWRONGARENA or RGUARD_ECANARY is
 * returned and nothing changes; inside a running window the free does not return: it is a violation
 * and rguard_window_run() reports it. Either way there is a record. NULL does nothing. */
RGUARD_API int rguard_free(rguard_arena *a, void *p);

/* Length that was asked for, 0 when @p is no live slot of @a. */
RGUARD_API size_t rguard_slot_len(const rguard_arena *a, const void *p);

/* Verifies the arena: FAST the two magic words next to the body (~6 ns), FULL all of them and every
 * slot's canary and slack pattern (~10 ns a packed slot, ~200 ns a guarded one). 0 or RGUARD_ECANARY with @out (may be NULL) filled; the damage
 * is recorded like any violation, but does not end a window. */
enum rguard_check_depth { RGUARD_CHECK_FAST = 0, RGUARD_CHECK_FULL = 1 };
RGUARD_API int rguard_check(const rguard_arena *a, int depth, struct rguard_violation *out);

/* A part of a FULL check: the magic words, and the slots on the pages of @len bytes from @offset in the body.
 * There are none beyond used_bytes of the statistics. */
RGUARD_API int rguard_check_range(const rguard_arena *a, size_t offset, size_t len,
                                  struct rguard_violation *out);

struct rguard_arena_stats
{
    size_t size;                     /* sizeof(struct rguard_arena_stats) */
    uint64_t live_slots, live_bytes; /* handed out now */
    uint64_t body_bytes;             /* address space of the body */
    uint64_t used_bytes;             /* high-water mark inside it */
    uint64_t allocs, frees, refused_frees;
    uint64_t peak_bytes;                           /* most live_bytes there ever were */
    uint64_t samples;                              /* allocations that were promoted to guarded */
    uint64_t quarantined_slots, quarantined_bytes; /* held now */
    uint64_t seal;                                 /* in effect, enum rguard_seal */
    uint64_t audits, undeclared_pages;
    uint64_t scrubbed_bytes, scrub_passes, scrub_mismatches;
    uint64_t scrub_age_ns; /* every page in use was looked at since; UINT64_MAX: no pass yet */
    uint64_t guard_pages; /* slots that end at a guard page, free ones included; the others end at a
                            * canary or pattern */
};
/* 0 or -EINVAL. The arena's thread, in a window too. */
RGUARD_API int rguard_arena_stats(const rguard_arena *a, struct rguard_arena_stats *stats);

/* Unseals @a until the matching rguard_seal(): around a batch of windows, so that the pair is paid
 * for once, or around set-up outside windows, all of which then counts as declared. They nest. Audited
 * arenas: what windows write in a bracket is audited as elsewhere, and set-up that follows windows whose
 * audit is still to come (audit_every) in the same bracket cannot be told from it, and must be declared.
 * 0, -errno; rguard_seal() without its partner: RGUARD_ESTATE. One thread, the arena's. */
RGUARD_API int rguard_unseal(rguard_arena *a);
RGUARD_API int rguard_seal(rguard_arena *a);

/* Where a store to @p, in a slot of @a, has to go: @p, or its place in the writable view of an ALIAS
 * arena. For use in a window, or unsealed; never to be kept. */
RGUARD_API void *rguard_writable(const rguard_arena *a, void *p);

/* Looks at the next pages, as many as the rate allows and @max_bytes (0: no other limit) says: pages
 * that were written since the last time get a new digest, the others must have theirs. 0, or
 * RGUARD_ECHECKSUM with a record of kind PAGE_DIGEST (@out may be NULL) for the first page that
 * changed: a flipped bit, or a write that nobody declared. For the arena's thread, between windows
 * (RGUARD_ESTATE inside one), e.g. from an idle handler. Stores outside windows must be declared too
 * once an arena is scrubbed. ~0.3 us a page, 16 bytes of digest for each page of address space. */
RGUARD_API int rguard_scrub_step(rguard_arena *a, size_t max_bytes, struct rguard_violation *out);

/* ---- images ---------------------------------------------------------------------------------- */

/* A second copy of an arena, in mappings that are read-only and between guards, with a digest for
 * each page: the last verified state, to go back to after an IMPRECISE violation. It takes as much
 * memory as the arena uses. An arena may have several. One thread at a time, the arena's, between
 * windows (RGUARD_ESTATE inside one). */
typedef struct rguard_image rguard_image;

enum rguard_image_scope {
    RGUARD_IMAGE_ALL = 0,     /* compare every page: finds what was not declared. ~0.3 us a page */
    RGUARD_IMAGE_DECLARED = 1 /* pages touched, allocated or freed since; audited arenas: written */
};

/* 0, -EINVAL, -ENOMEM. Destroy it before its arena. NULL is allowed. */
RGUARD_API int rguard_image_create(rguard_arena *a, rguard_image **out);
RGUARD_API void rguard_image_destroy(rguard_image *image);

/* Makes @image the present state, named (@term, @index). RGUARD_ECANARY when a magic word, or a slot
 * on a changed page, is damaged: then there is no valid image any more. RGUARD_EVIOLATION when an audited
 * arena was written without rguard_touch() since its last audit: that is recorded, UNDECLARED_WRITE, and
 * @image is still the one it was. It is said once: the next image has those writes in it. */
RGUARD_API int rguard_image_take(rguard_image *image, int scope, uint64_t term, uint64_t index);

/* The same with scope DECLARED, for who cannot wait: copies at most @max_pages, ~1 us each. -EAGAIN: more have
 * changed, and there is no valid image until a later call has caught up. The arena may be written in between. */
RGUARD_API int rguard_image_step(rguard_image *image, size_t max_pages, uint64_t term,
                                 uint64_t index);

/* Makes the arena what it was, free lists, guards, quarantine and magic words included; pointers into
 * it are those of then. RGUARD_ESTATE when there is no image, RGUARD_ECHECKSUM when a page of the
 * image fails its digest: nothing was changed. After another error the arena is to be reset. After
 * damage only scope ALL is right. */
RGUARD_API int rguard_image_restore(rguard_image *image, int scope);

struct rguard_image_info
{
    size_t size; /* sizeof(struct rguard_image_info) */
    uint64_t term, index;
    bool valid;
    uint64_t bytes;
    uint64_t pages_taken, pages_restored; /* the last time */
};
RGUARD_API int rguard_image_info(const rguard_image *image, struct rguard_image_info *info);

/* Whose is the address @p? Any thread; what another thread is changing at the moment may come out
 * mixed, but nobody may be destroying the arena of @p. 0, or RGUARD_EWRONGARENA when no arena owns it. ~0.1 us. */
enum rguard_owner_state {
    RGUARD_OWNER_OUTER = 1,  /* guard or magic words of an arena */
    RGUARD_OWNER_UNUSED = 2, /* never handed out */
    RGUARD_OWNER_LIVE = 3,
    RGUARD_OWNER_FREE = 4,
    RGUARD_OWNER_DYING = 5,  /* freed in the window that is open */
    RGUARD_OWNER_HELD = 6,   /* in quarantine */
    RGUARD_OWNER_DAMAGED = 7 /* a packed slot whose header fails its check */
};
struct rguard_owner
{
    size_t size; /* sizeof(struct rguard_owner) */
    rguard_arena *arena;
    char name[24];  /* of the arena */
    uint32_t state; /* enum rguard_owner_state */
    uint32_t reserved;
    void *object; /* NULL for OUTER, UNUSED */
    size_t len;
    int64_t offset; /* of @p from the object: negative before it, >= len past its end */
    uint32_t alloc_tid, free_tid; /* sampled slots: who; 0 when it was not noted */
    uint32_t n_alloc_frames, n_free_frames;
    uint64_t alloc_frames[RGUARD_SLOT_FRAMES];
    uint64_t free_frames[RGUARD_SLOT_FRAMES];
};
RGUARD_API int rguard_owner(const void *p, struct rguard_owner *out);

/* ---- windows --------------------------------------------------------------------------------- */

struct rguard_window_options
{
    size_t size;           /* sizeof(struct rguard_window_options) */
    rguard_arena **arenas; /* copied; checked before and after every run */
    size_t n_arenas;       /* 1 .. 256 */
    size_t undo_bytes;     /* capacity of the undo log; 0 = 1 MiB. A window that declares more can
                            * still commit, but a violation in it is IMPRECISE */
    uint32_t audit_every;  /* audit at every n-th commit (a batch); 0 = 1. Aborts and violations
                            * are always audited. With 1 every undeclared page is found; in a batch it
                            * is missed, and an abort passes for PRECISE, when any window of the batch
                            * declared the same page: that is what makes batches cheap */
};

/* 0, -EINVAL, -ENOMEM. @arenas must outlive the window. Everything a window will ever need is
 * mapped here. Destroy: not while it is open; NULL is allowed. */
RGUARD_API int rguard_window_create(const struct rguard_window_options *options,
                                    rguard_window **out);
RGUARD_API void rguard_window_destroy(rguard_window *w);

/* Runs @body(@user) inside the window, on this thread:
 *
 *   1. magic words of all arenas are checked; damage is a violation and body does not run;
 *   2. body runs; a trapped store, a refused free or a wild fault inside it ends it at once;
 *   3. body returned: magic words are checked again, and every slot that the window declared, allocated
 *      or freed: canaries, the header of the right neighbour, or the slack before a guarded object.
 *      Damage is a violation of kind CANARY at the slot, also when it is older than the window;
 *   4. body returned 0: commits, returns 0;
 *      body returned r != 0: the window is undone, returns r;
 *      violation: the window is undone, the slots on every touched page and the undo log are
 *      verified; @v is filled with its final class; returns RGUARD_EVIOLATION.
 *
 * PRECISE means: everything the arenas held before the call is back, if @body declared what it wrote.
 * What it wrote without rguard_touch() before the violation stays. Two things are noticed and make it
 * IMPRECISE: in audited arenas, a page that was written and not declared; everywhere, a store stopped by
 * the guard of a slot whose last byte this window had not declared, because it has probably come
 * through the object. Any other class means that the arenas must not be trusted. After any result but
 * 0 the thread has the floating point modes (rounding, traps) that it had before the call.
 *
 * A window whose undo log overflowed, or in which rguard_touch() answered -EFAULT, cannot be undone:
 * nothing is, and r != 0 becomes a violation of kind UNDO. @term and @index name the entry being
 * applied and go into the record. One window per thread at a time (RGUARD_ESTATE otherwise). About
 * 30 ns without violations, rguard_touch() of 128 bytes included. The first call on a thread gives it an alternate signal stack and unblocks
 * the signals of faults. */
RGUARD_API int rguard_window_run(rguard_window *w, uint64_t term, uint64_t index,
                                 int (*body)(void *user), void *user, struct rguard_violation *v);

/* A window for reading: the same trap, but arenas stay sealed, rguard_alloc() and rguard_free() answer
 * RGUARD_ESTATE, rguard_touch() -EFAULT; nothing is audited, nothing undone: what @body returns is
 * returned. A fault while reading is a violation like any other. */
RGUARD_API int rguard_window_read(rguard_window *w, uint64_t term, uint64_t index,
                                  int (*body)(void *user), void *user, struct rguard_violation *v);

/* The same bracket without the trap, for code that cannot be left by _longjmp: a fault inside it is
 * FATAL, a refused free is returned. begin checks, commit checks and keeps, abort undoes; each of
 * them returns RGUARD_EVIOLATION, with the window closed, when its check fails (begin's and abort's
 * record is in the ring). RGUARD_ESTATE when the calls do not pair up. */
RGUARD_API int rguard_window_begin(rguard_window *w, uint64_t term, uint64_t index);
RGUARD_API int rguard_window_commit(rguard_window *w, struct rguard_violation *v);
RGUARD_API int rguard_window_abort(rguard_window *w);

/* Declares that @len bytes at @p are about to be written: their present contents go to the undo log
 * of the window that is open on this thread. Without an open window it only tells scrub and images. The range must
 * lie inside one live slot of one of the window's arenas: otherwise -EFAULT, and the window becomes
 * one that cannot be undone. Slots that were allocated in this window need no declaration. ~12 ns, half
 * of it for the look at the slot when the window closes; ~25 ns for a guarded one. */
RGUARD_API int rguard_touch(void *p, size_t len);

/* Ends the window running on this thread as a violation of @kind (the envelope check and the
 * injected rollback use it). Does not return when a window is running (rguard_window_run);
 * RGUARD_ESTATE otherwise. ENVELOPE, INJECTED, DOUBLE_FREE, WRONG_ARENA are PRECISE when nothing
 * else is damaged, other kinds IMPRECISE. */
RGUARD_API int rguard_window_raise(uint32_t kind);

/* Is what was read what was once stored? @crc is the rguard_crc32c() that the engine made of the command's
 * own bytes, before it copied them, and kept beside the copy; @p is best the copy that is about to leave.
 * 0, or RGUARD_ECHECKSUM with a record of kind VALUE, class IMPRECISE; in a running window that does not
 * return. */
RGUARD_API int rguard_expect(const void *p, size_t len, uint32_t crc);

/* Judges what the kernel said of a buffer: @result is the count of bytes of a read(2), recv(2) or
 * io_uring completion into @buf, or -errno. -EFAULT, and a short count that ends where a guard, a
 * sealed page or a slot in quarantine begins, are a violation of kind IO, because the kernel raises
 * no signal: PRECISE when all that was written lies in one live guarded slot, up to a last byte that
 * was declared, else IMPRECISE. In a running window it does not return; elsewhere it is recorded, @out
 * (may be NULL) filled, and RGUARD_EVIOLATION returned. Anything else is 0. */
RGUARD_API int rguard_io_check(const void *buf, size_t len, int64_t result,
                               struct rguard_violation *out);

/* Debug hook: names a call that code in a window may not make. Does nothing when no window is
 * running on this thread; else puts a FOREIGN_CALL record (class none, @what, the caller's pc and
 * backtrace) into the ring and a line on stderr, once in a row for each @pc, and returns; with
 * RGUARD_FOREIGN=abort in the environment it aborts. LD_PRELOAD=librguard-foreign.so makes malloc,
 * locks and I/O call it. */
RGUARD_API void rguard_foreign_call(const char *what, const void *pc);

#ifdef __cplusplus
}
#endif
#endif
