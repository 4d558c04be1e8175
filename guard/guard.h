/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_H
#define RGUARD_GUARD_H

#include <raftguard/error.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Memory arenas that detect corruption, and windows that can be rolled back. An engine (the state
 * machine) allocates its objects, called slots, from arenas. It applies each command inside a
 * window, which is a transaction on that memory with an undo log. To "declare" a write is to call
 * rguard_touch() before it, and to "rewind" a window is to roll it back. A store that hits a guard
 * page, or an invalid free, is a violation: it ends the window at once, and what the window
 * declared, allocated and freed is rolled back.
 *
 *     rguard_guard_init(NULL);                       once a process: without it nothing traps
 *     rguard_arena_create(&arena_options, &a);
 *     rguard_window_create(&window_options, &w);     over the arenas that it will write
 *     rv = rguard_window_run(w, term, index, apply, entry, &v);
 *         in apply: rguard_alloc(), rguard_free(); rguard_touch(p, n) before p[0..n) changes
 *     rv == RGUARD_EVIOLATION: if v.class_ is PRECISE, it is as if apply had not run;
 *                              if not, do not trust the arenas
 *
 * THE COMMONEST MISTAKE is a write without rguard_touch(), which no rewind takes back. Run your
 * tests with RGUARD_STRICT=1 in the environment: the process ends at such a store in
 * rguard_window_run(), and prints file, line, slot and the declaration that is missing.
 *
 * Sections: violations, process, arenas, slots, checks, images, windows, inside a window, limits.
 *
 * Errors:  a function that returns int returns 0 or a negative code (error.h), unless it says
 *          otherwise.
 * Structs: the caller sets `size` to the struct's sizeof, also in a struct that the library fills.
 *          Fields that a caller compiled against an older header does not have are left out.
 * Threads: only one thread at a time may use a window, or an arena and its images. Nothing locks
 *          them: two threads in one arena corrupt it unnoticed. Guard pages act on all threads.
 * Signals: a signal handler may call only rguard_violation_kind_name() and
 *          rguard_violation_class_name(). */

#ifdef __cplusplus
extern "C" {
#endif

typedef struct rguard_arena rguard_arena;
typedef struct rguard_window rguard_window;

/* ---- violations ------------------------------------------------------------------------------ */

/* This table lists the kinds of violation: constant, value, and name in logs and JSON. */
#define RGUARD_VIOLATION_KINDS(X)                                             \
    X(RGUARD_V_NONE, 0, "none")                                               \
    /* An access hit the guard pages before an arena. */                      \
    X(RGUARD_V_GUARD_LOW, 1, "guard_low")                                     \
    /* An access hit the guard pages after an arena. */                       \
    X(RGUARD_V_GUARD_HIGH, 2, "guard_high")                                   \
    /* An access hit the guard page after a guarded slot. */                  \
    X(RGUARD_V_SLOT_GUARD, 3, "slot_guard")                                   \
    /* A magic word at either end of an arena was overwritten. */             \
    X(RGUARD_V_MAGIC, 4, "magic")                                             \
    /* A slot's canary, or the pattern beside its object, was overwritten. */ \
    X(RGUARD_V_CANARY, 5, "canary")                                           \
    /* A slot that was already free was freed again. */                       \
    X(RGUARD_V_DOUBLE_FREE, 6, "double_free")                                 \
    /* rguard_free() got an address that is no slot of the arena. */          \
    X(RGUARD_V_WRONG_ARENA, 7, "wrong_arena")                                 \
    /* SIGSEGV or SIGBUS hit an address that no arena owns, or a SIGSEGV */   \
    /* in an arena has no other explanation. */                               \
    X(RGUARD_V_WILD, 8, "wild")                                               \
    /* The thread got SIGILL, SIGFPE, SIGABRT or (on arm64) SIGTRAP, or */    \
    /* SIGBUS at an address in an arena. */                                   \
    X(RGUARD_V_SIGNAL, 9, "signal")                                           \
    /* A command failed its checksum when it was to be applied. */            \
    X(RGUARD_V_ENVELOPE, 10, "envelope")                                      \
    /* The failpoint raftlog/rollback or raftlog/reelect fired. */            \
    X(RGUARD_V_INJECTED, 11, "injected")                                      \
    /* The undo log is corrupt or incomplete. */                              \
    X(RGUARD_V_UNDO, 12, "undo")                                              \
    /* The state's digest differs from that of the quorum. */                 \
    X(RGUARD_V_DIGEST, 13, "digest")                                          \
    /* A self-test raised the violation on purpose. */                        \
    X(RGUARD_V_SELFTEST, 14, "selftest")                                      \
    /* An access hit a freed slot that is in quarantine. */                   \
    X(RGUARD_V_USE_AFTER_FREE, 15, "use_after_free")                          \
    /* A store hit an arena that is sealed (read-only). */                    \
    X(RGUARD_V_SEALED_WRITE, 16, "sealed_write")                              \
    /* Memory was written without rguard_touch(). */                          \
    X(RGUARD_V_UNDECLARED_WRITE, 17, "undeclared_write")                      \
    /* The thread overflowed its stack. */                                    \
    X(RGUARD_V_STACK_OVERFLOW, 18, "stack_overflow")                          \
    /* A system call overran its buffer: see rguard_io_check(). */            \
    X(RGUARD_V_IO, 19, "io")                                                  \
    /* rguard_scrub_step() found a page changed without rguard_touch(). */    \
    X(RGUARD_V_PAGE_DIGEST, 21, "page_digest")                                \
    /* AddressSanitizer reported an error. */                                 \
    X(RGUARD_V_ASAN, 22, "asan")                                              \
    /* A stored value failed its checksum: see rguard_expect(). */            \
    X(RGUARD_V_VALUE, 23, "value")                                            \
    /* A block copy would have left its block of the guarded heap. */         \
    X(RGUARD_V_BOUNDS, 24, "bounds")                                          \
    /* An apply or a read did not return in time. */                          \
    X(RGUARD_V_TIMEOUT, 25, "timeout")                                        \
    /* A C++ exception left an apply. */                                      \
    X(RGUARD_V_EXCEPTION, 26, "exception")                                    \
    /* Code in a window called malloc, a lock or I/O; it is only reported. */ \
    X(RGUARD_V_FOREIGN_CALL, 20, "foreign_call")

enum rguard_violation_kind {
#define RGUARD_VIOLATION_ENUM(name, value, text) name = value,
    RGUARD_VIOLATION_KINDS(RGUARD_VIOLATION_ENUM)
#undef RGUARD_VIOLATION_ENUM
};

/* The class of a violation says what can still be trusted after it. */
enum rguard_violation_class {
    /* Nothing was corrupted, and the violation is only reported. FOREIGN_CALL has this class. */
    RGUARD_CLASS_NONE = 0,
    /* The fault was stopped before it did damage, and the window was rolled back and verified. The
     * state is as before the window, except for what was written without rguard_touch() (see
     * rguard_window_run()). */
    RGUARD_CLASS_PRECISE = 1,
    /* Memory may have been corrupted before the violation was detected, so rolling back the window is
     * not enough. Trust only an image (rguard_image), the Raft log or a peer. */
    RGUARD_CLASS_IMPRECISE = 2,
    /* The write-ahead log on disk is corrupt. Only the replica (raftlog.h) assigns this class. */
    RGUARD_CLASS_LOG = 3,
    /* The states of the replicas differ. Only the replica (raftlog.h) assigns this class. */
    RGUARD_CLASS_DIVERGED = 4,
    /* The fault was outside any window, or in code that cannot be jumped out of. The process must
     * end, or restart in place. */
    RGUARD_CLASS_FATAL = 5
};

/* An access is the kind of memory operation that caused a violation. */
enum rguard_access { RGUARD_ACCESS_UNKNOWN = 0, RGUARD_ACCESS_READ = 1, RGUARD_ACCESS_WRITE = 2 };

/* These are the greatest depths of a violation's backtrace and of a slot's backtraces. */
#define RGUARD_VIOLATION_FRAMES 16
#define RGUARD_SLOT_FRAMES      8

/* A violation in the guarded heap has this arena_id, and the arena name "heap". Its `offset` counts
 * from the start of the block and its `slot_offset` from the end, so their difference is the
 * block's length. Both are 0 if there is no block. `what` names the function that was refused, if
 * any. */
#define RGUARD_HEAP_ARENA_ID UINT32_MAX

/* This record describes one violation. Its size is fixed, so that the signal handler can fill it
 * without allocating. */
struct rguard_violation
{
    /* The kind says what happened (enum rguard_violation_kind). */
    uint32_t kind;
    /* The class says what can be trusted (enum rguard_violation_class). It is final once the window
     * in which the violation happened has been rolled back and verified. */
    uint32_t class_;
    /* The access says whether a read or a write was at fault (enum rguard_access). */
    uint32_t access;
    /* These are the id and the NUL-terminated name of the arena that owns the address. The id is 0
     * if no arena does. */
    uint32_t arena_id;
    char arena[24];
    /* This is the offset in bytes of `address` from the start of the arena's body, the part that
     * holds slots. It is negative before the body. */
    int64_t offset;
    /* For SLOT_GUARD and USE_AFTER_FREE, this is the offset in bytes of `address` from the end of
     * the slot's object: 0 is the first byte past it. It is 0 for other kinds. */
    int64_t slot_offset;
    /* This is the address that faulted, the pointer given to a refused free, or the address at
     * which a check found corruption. It is 0 if there is none. */
    uint64_t address;
    /* This is the program counter of the faulting access, or of the caller of the function that
     * found the violation, such as rguard_free(). It may be 0 if a window's own check found it. */
    uint64_t pc;
    /* These are the signal and its si_code. Both are 0 when a check found the violation. */
    int32_t signo;
    int32_t si_code;
    /* These identify the Raft log entry being applied. Both are 0 outside a window, unless a
     * replica is applying an entry without one. */
    uint64_t term, index;
    /* This is the time of detection, on CLOCK_MONOTONIC. */
    uint64_t monotonic_ns;
    /* This is the gettid(2) of the thread that faulted or found the corruption. */
    uint32_t tid;
    /* This counts the consecutive earlier violations on the same log entry. */
    uint32_t repeat;
    /* The backtrace in `frames` has this many return addresses, innermost first. */
    uint32_t n_frames;
    uint32_t reserved;
    uint64_t frames[RGUARD_VIOLATION_FRAMES];
    /* These are the threads and backtraces that allocated and freed the slot at the address. Only
     * sampled and quarantined arenas record them. */
    uint32_t alloc_tid, free_tid;
    uint32_t n_alloc_frames, n_free_frames;
    uint64_t alloc_frames[RGUARD_SLOT_FRAMES];
    uint64_t free_frames[RGUARD_SLOT_FRAMES];
    /* This many pages were found changed without rguard_touch(). For UNDECLARED_WRITE and
     * PAGE_DIGEST, `address` is then the start of the first; for an UNDECLARED_WRITE with 0 pages,
     * it is the exact byte. */
    uint32_t pages;
    /* For FOREIGN_CALL, and in the guarded heap, this names the function that was called. */
    char what[20];
};

/* Returns the name of a violation kind, such as "slot_guard", or "?". The string is static. */
RGUARD_API const char *rguard_violation_kind_name(uint32_t kind);

/* Returns the name of a violation class, such as "precise", or "?". The string is static. */
RGUARD_API const char *rguard_violation_class_name(uint32_t class_);

/* Prints @v as one line without a newline, or as one JSON object:
 *
 *     violation=slot_guard class=precise arena=kv.values offset=8192 past_end=0 access=write ...
 *
 * Returns: the length that was needed, as snprintf() does, or -EINVAL. */
RGUARD_API int rguard_violation_text(const struct rguard_violation *v, char *buf, size_t cap);
RGUARD_API int rguard_violation_json(const struct rguard_violation *v, char *buf, size_t cap);

/* Prints the line of rguard_violation_text(), the backtrace with what dladdr(3) knows of each
 * address, and who allocated and freed the slot. Each line ends with a newline. Returns as
 * rguard_violation_text() does. */
RGUARD_API int rguard_violation_report(const struct rguard_violation *v, char *buf, size_t cap);

/* Prints one line that names the corrupt slot and the remedy, for UNDECLARED_WRITE and PAGE_DIGEST;
 * for other kinds it prints "". Call it before the arena changes again. Returns as
 * rguard_violation_text() does. */
RGUARD_API int rguard_violation_advice(const struct rguard_violation *v, char *buf, size_t cap);

/* Takes the oldest violation out of the ring buffer in which the process keeps its last 64. Any
 * thread may call it.
 *
 * @lost:   may be NULL; gets how many were overwritten unread since the process began.
 * Returns: 1 with @out filled, or 0 when the ring is empty. */
RGUARD_API int rguard_violation_next(struct rguard_violation *out, uint64_t *lost);

/* Reads the fatal violation that an earlier process left in its crash file.
 *
 * Errors: -errno; RGUARD_ECHECKSUM when the file is not a crash file, or incomplete. */
RGUARD_API int rguard_crash_read(const char *path, struct rguard_violation *out);

/* ---- process --------------------------------------------------------------------------------- */

struct rguard_guard_options
{
    size_t size;
    /* If true, the library installs no signal handlers, and a fault in a window cannot be
     * caught. */
    bool keep_signals;
    /* A fatal violation is written to this path, unless it is NULL. The path of a later
     * rguard_guard_init() replaces that of an earlier one. */
    const char *crash_file;
    /* If true, a fault outside a running window always goes first to the signal handler that the
     * program had installed, even one that cannot repair faults, and even for addresses in arenas.
     * Signals sent by kill(2) and the like go to that handler and are not recorded as
     * violations. */
    bool share_signals;
};

/* Installs the library's signal handler, called the trap, for SIGSEGV, SIGBUS, SIGILL, SIGFPE and
 * SIGABRT, on arm64 for SIGTRAP too. A fault outside a running window (rguard_window_run()) is
 * recorded as FATAL, hooks run, and the previous handler is called; without one the process dumps
 * core as it would have. A program with handlers, signal masks or alternate stacks of its own
 * should read "limits" below.
 *
 * Calls are reference-counted: pair each with rguard_guard_fini().
 *
 * @options: may be NULL.
 * Errors:   -errno; RGUARD_ENOTSUP when another runtime keeps the signals (ASan with
 *           handle_segv=2). */
RGUARD_API int rguard_guard_init(const struct rguard_guard_options *options);

/* Undoes one rguard_guard_init(); the last one restores the previous handlers. */
RGUARD_API void rguard_guard_fini(void);

/* A hook is a callback for violations. The signal handler calls it, so it must be
 * async-signal-safe: no malloc, stdio or locks. For refused frees and failed checks the thread that
 * found them calls it. A fault in a hook ends or restarts the process.
 *
 * @v: valid during the call. Its class is FATAL when the process is about to die, and otherwise
 *     provisional. In the handler its backtrace is not there yet. */
typedef void (*rguard_violation_hook)(void *user, const struct rguard_violation *v);

/* Adds or removes a hook that sees every violation of the process, fatal ones too: a dying leader
 * sends its handover message from one.
 *
 * @user:  must outlive a call that another thread has begun: remove does not wait for it.
 * Errors: -EINVAL; RGUARD_EBUSY beyond 4096 hooks. */
RGUARD_API int rguard_guard_hook_add(rguard_violation_hook hook, void *user);
RGUARD_API void rguard_guard_hook_remove(rguard_violation_hook hook, void *user);

/* These are the facilities that rguard_guard_caps() found on this machine. */
struct rguard_guard_caps
{
    size_t size;
    /* The kernel has MADV_GUARD_INSTALL, so guard pages need no mappings of their own. */
    bool madv_guard;
    /* The kernel accepts MADV_HUGEPAGE. */
    bool huge_pages;
    /* The kernel has userfaultfd write protection and PAGEMAP_SCAN. RGUARD_SEAL_AUDIT needs
     * both. */
    bool userfaultfd_wp;
    bool pagemap_scan;
    /* Memory protection keys are available, for RGUARD_SEAL_PKEY. They are optional, and never
     * count as a missing facility. Under seccomp this says only that the processor has them. */
    bool pkeys;
    /* The library can install its SIGSEGV handler: no other runtime prevents it. */
    bool own_segv;
    /* This static string names the CRC32C implementation in use. */
    const char *crc32c;
    /* The kernel has memfd_create(2), which RGUARD_SEAL_ALIAS needs. */
    bool memfd;
    /* The kernel allows process_vm_readv(2), which backtraces use. */
    bool vm_readv;
};

/* Fills @caps with what this kernel offers. Each facility is probed; the kernel's version is
 * ignored.
 *
 * Errors: -EINVAL, -ENOMEM.
 * Cost:   several system calls, since most facilities are probed anew. */
RGUARD_API int rguard_guard_caps(struct rguard_guard_caps *caps);

/* Tests fault handling by storing into a guard page of a scratch arena, inside a real window.
 * Returns 0 if the fault was caught, attributed to its slot and rolled back. Hooks, the violation
 * ring and the trace do not see it.
 *
 * @why:   may be NULL; gets the step that failed, as a static string.
 * Errors: RGUARD_ENOTSUP where the library does not handle SIGSEGV (keep_signals, ASan);
 *         RGUARD_ESTATE when the trap failed or a window is open. */
RGUARD_API int rguard_guard_selftest(const char **why);

/* ---- arenas ---------------------------------------------------------------------------------- */

/* An arena is one mapping:
 *
 *     [guard 64 KiB][header page: magic words][body ...][footer page: magic words][guard 64 KiB]
 *
 * A slot is a piece of the body handed out by rguard_alloc():
 *
 *     packed    [header canary | state | length][object][trailer canary]        neighbours touch
 *     guarded   [slack pattern ... object][guard page]     the object ends flush against its guard
 *
 * What each kind finds, and what it costs, is in docs/concepts/memory-faults.md. */
enum rguard_slot_kind {
    /* Slots lie next to each other, with a canary on either side. */
    RGUARD_SLOTS_PACKED = 0,
    /* Each slot ends at a guard page. */
    RGUARD_SLOTS_GUARDED = 1,
    /* Slots lie next to each other as with PACKED, but one allocation in sample_every gets a guard
     * page and the quarantine, as with QUARANTINED. */
    RGUARD_SLOTS_SAMPLED = 2,
    /* Slots are guarded, and catch a use after free. A freed slot that has a guard page loses its
     * pages at once, and is handed out again only after quarantine_bytes of later frees. The
     * backtraces of its allocation and its free are kept. */
    RGUARD_SLOTS_QUARANTINED = 3
};

/* A seal is the way an arena is protected from writes outside windows. If the kernel or the
 * processor lacks what a seal needs, the arena falls back to another, which its statistics show:
 * ALIAS and PKEY fall back to MPROTECT, and AUDIT to CANARY. */
enum rguard_seal {
    /* The arena is always writable. Its magic words, the known values at both of its ends, are
     * checked before and after every window. */
    RGUARD_SEAL_CANARY = 0,
    /* The arena is read-only between windows, when rguard_alloc() and rguard_free() return
     * RGUARD_ESTATE. */
    RGUARD_SEAL_MPROTECT = 1,
    /* The arena is mapped twice. Pointers to slots are always read-only, and stores go through
     * rguard_writable(). This seal works with packed slots only. */
    RGUARD_SEAL_ALIAS = 2,
    /* The arena is sealed as with MPROTECT, but a window makes it writable for its own thread only.
     * A process can have at most 15 such arenas. A thread that is older than the arena gains read
     * access with its first window over it, or with its first load, which the trap resolves; until
     * then a system call that reads there fails with EFAULT. A thread that is created while the
     * arena is unsealed inherits its creator's write access. */
    RGUARD_SEAL_PKEY = 3,
    /* The kernel tracks written pages. An audit, made when a window commits, compares them with
     * those declared by rguard_touch(), and any other is a violation. Stores between windows count
     * too, and the next audit or image finds them, except on pages where something was declared,
     * allocated, freed or rolled back since the last one. */
    RGUARD_SEAL_AUDIT = 4
};

struct rguard_arena_options
{
    size_t size;
    /* The name is shown in violations. It is copied, and has at most 23 bytes. */
    const char *name;
    /* This is the size in bytes of the arena's body, the part that holds slots; it is rounded up to
     * a page. It reserves address space only: pages take memory once they are used. */
    size_t bytes;
    /* This selects the layout of the slots (enum rguard_slot_kind). */
    int slots;
    /* With SAMPLED slots, one allocation in this many is guarded, chosen by a hash of the process's
     * random secret. 0 means 1000. */
    uint32_t sample_every;
    /* With SAMPLED and QUARANTINED slots, the quarantine (freed slots that are kept inaccessible)
     * holds at most this many bytes, but always the slot freed last. 0 means bytes / 8. */
    size_t quarantine_bytes;
    /* This selects how the arena is protected between windows (enum rguard_seal). */
    int seal;
    /* This limits the rate of rguard_scrub_step(). 0 means 64 MiB a second; above 2^34 there is no
     * limit. */
    uint64_t scrub_bytes_per_second;
};

/* Creates an arena. The caller owns it, and releases it with rguard_arena_destroy().
 *
 * Errors: -EINVAL, -ENOMEM; RGUARD_ESTATE inside a window; RGUARD_EBUSY beyond 65536 arenas. */
RGUARD_API int rguard_arena_create(const struct rguard_arena_options *options, rguard_arena **out);

/* Unmaps the arena, which invalidates every pointer into it. Call it outside any window, after
 * destroying the windows that were created over the arena. NULL is allowed. */
RGUARD_API void rguard_arena_destroy(rguard_arena *a);

/* Empties the arena, for example before the state is reloaded. It is then as if just created: no
 * slots, no contents, new magic words.
 *
 * Errors: RGUARD_ESTATE inside any window, because no rewind could take it back.
 * Cost:   ~1 ms for 64 MiB in use, which go back to the kernel. */
RGUARD_API int rguard_arena_reset(rguard_arena *a);

struct rguard_arena_stats
{
    size_t size;
    /* These count the slots that are allocated now, and their bytes. */
    uint64_t live_slots, live_bytes;
    /* The arena reserves body_bytes of address space for slots. Slots have so far been placed in
     * the first used_bytes of it. */
    uint64_t body_bytes;
    uint64_t used_bytes;
    uint64_t allocs, frees, refused_frees;
    /* This is the highest value that live_bytes has had. */
    uint64_t peak_bytes;
    /* This counts the allocations that sampling gave a guarded slot. */
    uint64_t samples;
    /* These count the freed slots that are in quarantine now, and their bytes. */
    uint64_t quarantined_slots, quarantined_bytes;
    /* This is the enum rguard_seal that is in effect, after any fallback. */
    uint64_t seal;
    uint64_t audits, undeclared_pages;
    uint64_t scrubbed_bytes, scrub_passes, scrub_mismatches;
    /* This is the time in ns within which rguard_scrub_step() has visited every page in use. It is
     * UINT64_MAX before the first full pass. */
    uint64_t scrub_age_ns;
    /* This counts the slots, free ones too, that end at a guard page. The others end at a canary or
     * a fill pattern. */
    uint64_t guard_pages;
};

/* Fills @stats with the arena's counters. It may be called inside a window.
 *
 * Errors: -EINVAL. */
RGUARD_API int rguard_arena_stats(const rguard_arena *a, struct rguard_arena_stats *stats);

/* rguard_unseal() makes @a writable until the matching rguard_seal(). rguard_seal() ends the write
 * access that rguard_unseal() gave. Such pairs of calls nest. Put one around a series of windows,
 * to pay for the seal only once, or around set-up outside windows, whose writes then all count as
 * declared.
 *
 * In AUDIT arenas, what windows write between the two calls is audited as elsewhere. Set-up must be
 * declared with rguard_touch() when it follows, before rguard_seal(), windows whose audit is still
 * to come (audit_every).
 *
 * Errors: -errno; RGUARD_ESTATE from an rguard_seal() without a matching rguard_unseal(). */
RGUARD_API int rguard_unseal(rguard_arena *a);
RGUARD_API int rguard_seal(rguard_arena *a);

/* ---- slots ----------------------------------------------------------------------------------- */

/* Allocates a slot of @len bytes, with unspecified contents. A rewind frees it again. A packed slot
 * is aligned to 16, a guarded one to the largest power of two, at most 16, that divides @len.
 *
 * @len:   1 byte to 16 MiB.
 * Errors: -EINVAL, RGUARD_ETOOBIG, RGUARD_EARENAFULL; RGUARD_ESTATE when @a is sealed, or does not
 *         belong to the open window; RGUARD_ECANARY when the next free slot is corrupt, which in a
 *         running window is a violation and does not return.
 * Cost:   with its free: packed ~6 ns; guarded ~12 ns recycled, ~4 us new; ~55 ns in a window.
 *         Sealed and ALIAS arenas and the other kinds: as in a window, and what the kind costs. */
RGUARD_API int rguard_alloc(rguard_arena *a, size_t len, void **out);

/* Frees a slot; NULL does nothing. A slot that is freed inside a window is reused only after
 * commit, and a rewind brings it back with its contents. Pages that hold only free slots go back to
 * the system, a few MiB at a time, and then serve slots of any size.
 *
 * Errors: RGUARD_ESTATE as for rguard_alloc(). RGUARD_EDOUBLEFREE, RGUARD_EWRONGARENA (no slot of
 *         @a) and RGUARD_ECANARY change nothing and are recorded as violations; in a running window
 *         the call then does not return. */
RGUARD_API int rguard_free(rguard_arena *a, void *p);

/* Returns the length that the slot at @p was allocated with, or 0 if @p is not a live slot of
 * @a. */
RGUARD_API size_t rguard_slot_len(const rguard_arena *a, const void *p);

/* Returns the address through which to write to @p, in a slot of @a. That is @p itself, or, in an
 * ALIAS arena, the same byte in the writable mapping. Use the result only in a window or while @a
 * is unsealed, and do not keep it. */
RGUARD_API void *rguard_writable(const rguard_arena *a, void *p);

/* These states say what rguard_owner() found at an address. */
enum rguard_owner_state {
    /* The address is in an arena's mapping but outside its body: in the guard pages or the magic
     * words at either end. */
    RGUARD_OWNER_OUTER = 1,
    /* The address was never part of a slot. */
    RGUARD_OWNER_UNUSED = 2,
    /* The slot is allocated. */
    RGUARD_OWNER_LIVE = 3,
    /* The slot is free, and can be reused. If its page was given back to the system, `object` is
     * the address itself and `len` is 0. */
    RGUARD_OWNER_FREE = 4,
    /* The slot was freed in a window that is still open. */
    RGUARD_OWNER_DYING = 5,
    /* The slot was freed, and is in quarantine. */
    RGUARD_OWNER_HELD = 6,
    /* The slot is a packed one whose header fails its check. */
    RGUARD_OWNER_DAMAGED = 7
};

struct rguard_owner
{
    size_t size;
    /* These are the arena that owns the address, and its name. */
    rguard_arena *arena;
    char name[24];
    /* The state says what is at the address (enum rguard_owner_state). */
    uint32_t state;
    uint32_t reserved;
    /* These are the start and the length of the slot's object. The start is NULL for the states
     * OUTER and UNUSED. */
    void *object;
    size_t len;
    /* This is the offset of the address from the object: negative before it, len or more past
     * it. */
    int64_t offset;
    /* These are the threads and backtraces that allocated and freed a sampled or quarantined slot.
     * They are 0 if none was recorded. */
    uint32_t alloc_tid, free_tid;
    uint32_t n_alloc_frames, n_free_frames;
    uint64_t alloc_frames[RGUARD_SLOT_FRAMES];
    uint64_t free_frames[RGUARD_SLOT_FRAMES];
};

/* Looks up the arena and the slot that contain the address @p. Any thread may call it, as long as
 * none destroys that arena meanwhile. The result may be inconsistent for a slot that another thread
 * is changing.
 *
 * Errors: -EINVAL; RGUARD_EWRONGARENA when no arena owns it.
 * Cost:   ~0.1 us. */
RGUARD_API int rguard_owner(const void *p, struct rguard_owner *out);

/* ---- checks ---------------------------------------------------------------------------------- */

enum rguard_check_depth {
    /* A fast check verifies the two magic words next to the body. */
    RGUARD_CHECK_FAST = 0,
    /* A full check verifies all magic words, and every slot's canaries and slack pattern. */
    RGUARD_CHECK_FULL = 1
};

/* Verifies the arena. Corruption is recorded like any violation, but does not end a window.
 *
 * Errors: -EINVAL; RGUARD_ECANARY, with @out filled unless it is NULL.
 * Cost:   FAST ~6 ns; FULL ~10 ns a packed slot, ~200 ns a guarded one. */
RGUARD_API int rguard_check(const rguard_arena *a, int depth, struct rguard_violation *out);

/* Verifies a part of the arena, as a FULL check would: the magic words, and the slots on the pages
 * that cover @len bytes from @offset in the body. No slot lies beyond the statistics' used_bytes.
 * Returns as rguard_check() does. */
RGUARD_API int rguard_check_range(const rguard_arena *a, size_t offset, size_t len,
                                  struct rguard_violation *out);

/* Looks for flipped bits and undeclared writes in the next pages, as many as the arena's rate
 * allows. A page that was declared since it was last scrubbed gets a new page checksum; any other
 * page must still match its checksum. Call it between windows, from an idle handler for example.
 * Once an arena is scrubbed, stores outside windows must be declared too.
 *
 * @max_bytes: a further limit, or 0.
 * Errors:     RGUARD_ESTATE inside a window; RGUARD_ECHECKSUM at the first page that changed, with
 *             a PAGE_DIGEST violation in @out unless that is NULL. Its access is WRITE if more
 *             than one bit has changed.
 * Cost:       ~0.3 us a page; 16 bytes for each page of address space. */
RGUARD_API int rguard_scrub_step(rguard_arena *a, size_t max_bytes, struct rguard_violation *out);

/* ---- images ---------------------------------------------------------------------------------- */

/* An image is an in-memory checkpoint of an arena: its last verified state, to go back to after an
 * IMPRECISE violation. It is a read-only copy between guard pages, with a checksum for each page.
 * It takes as much memory as the arena uses. An arena may have several. Inside a window, take, step
 * and restore return RGUARD_ESTATE. */
typedef struct rguard_image rguard_image;

enum rguard_image_scope {
    /* Every page is compared, at ~0.3 us each. This also finds undeclared changes. */
    RGUARD_IMAGE_ALL = 0,
    /* Only pages that were touched, allocated or freed since the image was taken are copied; in
     * AUDIT arenas, the pages that were really written. */
    RGUARD_IMAGE_DECLARED = 1
};

/* Allocates an image for @a. The image is not valid until it has been taken.
 *
 * Errors: -EINVAL, -ENOMEM. */
RGUARD_API int rguard_image_create(rguard_arena *a, rguard_image **out);

/* Frees the image. Call it before its arena is destroyed. NULL is allowed. */
RGUARD_API void rguard_image_destroy(rguard_image *image);

/* Updates @image to the present state of its arena, and labels it with @term and @index.
 *
 * Errors: RGUARD_ECANARY when a magic word is corrupt, or a slot on a changed page; after the
 *         latter @image is not valid any more. RGUARD_EVIOLATION when an AUDIT arena was written
 *         without rguard_touch() since its last audit: UNDECLARED_WRITE is recorded, and @image
 *         stays as it was. That is reported once; the next image has those writes in it. */
RGUARD_API int rguard_image_take(rguard_image *image, int scope, uint64_t term, uint64_t index);

/* Takes @image incrementally: it works as rguard_image_take() with scope DECLARED, but copies at
 * most @max_pages a call. The arena may change between calls.
 *
 * Errors: also -EAGAIN: more pages have changed, and @image is not valid until a call has caught
 *         up.
 * Cost:   ~1 us a page. */
RGUARD_API int rguard_image_step(rguard_image *image, size_t max_pages, uint64_t term,
                                 uint64_t index);

/* Restores the arena from @image, with its free lists, guards, quarantine and magic words. The
 * pointers that were valid when the image was taken are valid again, and no others.
 *
 * @scope: after corruption only RGUARD_IMAGE_ALL is safe.
 * Errors: RGUARD_ESTATE when @image is not valid, RGUARD_ECHECKSUM when a page of it fails its
 *         checksum: nothing was changed. After any other error, reset the arena. */
RGUARD_API int rguard_image_restore(rguard_image *image, int scope);

/* Returns true if the arena still equals @image on every page where nothing was declared since. A
 * page where a canary shows an overrun is not counted. For a valid image, false thus means that a
 * bit has flipped, or that an image of scope DECLARED has missed a write.
 *
 * Cost: ~0.3 us a page. */
RGUARD_API bool rguard_image_agrees(const rguard_image *image);

struct rguard_image_info
{
    size_t size;
    uint64_t term, index;
    bool valid;
    uint64_t bytes;
    /* These count the pages that the last take and the last restore copied. */
    uint64_t pages_taken, pages_restored;
};

/* Fills @info with the label, the size and the counters of @image.
 *
 * Errors: -EINVAL. */
RGUARD_API int rguard_image_info(const rguard_image *image, struct rguard_image_info *info);

/* ---- windows --------------------------------------------------------------------------------- */

struct rguard_window_options
{
    size_t size;
    /* The window covers these 1 to 256 arenas, which must outlive it. The array is copied. */
    rguard_arena **arenas;
    size_t n_arenas;
    /* This is the capacity of the undo log in bytes; 0 means 1 MiB. A window that declares more
     * bytes than fit can still commit, but a violation in it is IMPRECISE. */
    size_t undo_bytes;
    /* AUDIT arenas are searched for pages written without rguard_touch() at every n-th commit of
     * the window; 0 means 1. Aborts and violations are always audited. With 1, every undeclared
     * page is found. With more, an undeclared write is missed, and a rollback passes for PRECISE,
     * if any window since the last audit declared the same page: that is what makes it cheaper. */
    uint32_t audit_every;
};

/* Creates a reusable window, and maps all the memory that it will need.
 *
 * Errors: -EINVAL, -ENOMEM. */
RGUARD_API int rguard_window_create(const struct rguard_window_options *options,
                                    rguard_window **out);

/* Frees the window, which must not be open. NULL is allowed. */
RGUARD_API void rguard_window_destroy(rguard_window *w);

/* Runs @body(@user) inside the window, on this thread. The section "inside a window" says what
 * @body may do.
 *
 * 1. The magic words of all arenas are checked. Corruption is a violation, and @body does not run.
 * 2. @body runs. A trapped store, a refused free or a wild fault ends it at once.
 * 3. The magic words are checked again, and every slot that was declared, allocated or freed: its
 *    canaries and its right neighbour's header, or the slack before a guarded object. Corruption of a
 *    slot is a CANARY violation, also when it is older than the window.
 * 4. If @body returned 0, the window commits. Otherwise it is rewound, and the thread gets back its
 *    floating point modes. After a violation the undo log and the slots on every touched page are
 *    verified, too.
 *
 * PRECISE means that all is back as before the call, if @body declared what it wrote. What it wrote
 * without rguard_touch() stays. Two signs of that make a violation IMPRECISE: an undeclared page in
 * an AUDIT arena, and a store stopped by the guard of a slot whose last byte was not declared.
 *
 * A window cannot be rewound after its undo log overflowed or rguard_touch() returned -EFAULT.
 * Nothing is taken back then, and a result other than 0 becomes a violation of kind UNDO.
 *
 * @term:   with @index, names the entry being applied; both go into a violation.
 * Returns: what @body returned, or RGUARD_EVIOLATION with the final class in @v.
 * Errors:  -EINVAL; RGUARD_ESTATE when this thread has a window open, or another window holds one
 *          of the arenas. The second check is no lock: it misses two windows that open within the
 *          same few nanoseconds.
 * Cost:    ~30 ns, with an rguard_touch() of 128 bytes. */
RGUARD_API int rguard_window_run(rguard_window *w, uint64_t term, uint64_t index,
                                 int (*body)(void *user), void *user, struct rguard_violation *v);

/* Turns a debugging mode on or off, in which rguard_window_run() checks that each byte of an object
 * was declared before it changes. The first that was not is an IMPRECISE violation of kind
 * UNDECLARED_WRITE. Nothing is found once the undo log is full. Neither the kernel nor another
 * thread can write to the arenas meanwhile.
 *
 * Errors: -EINVAL; RGUARD_ENOTSUP under Valgrind, or if the trap is not the first handler of
 *         SIGSEGV.
 * Cost:   as an MPROTECT seal, and a signal for each page that is written. */
RGUARD_API int rguard_window_examine(rguard_window *w, bool on);

/* Runs a @body that only reads inside the window, as rguard_window_run() would. Arenas stay sealed,
 * rguard_alloc() and rguard_free() return RGUARD_ESTATE, and rguard_touch() returns -EFAULT.
 * Nothing is audited or rewound. A fault is a violation like any other. */
RGUARD_API int rguard_window_read(rguard_window *w, uint64_t term, uint64_t index,
                                  int (*body)(void *user), void *user, struct rguard_violation *v);

/* rguard_window_begin() opens a window for code that a fault must not leave by _longjmp.
 * rguard_window_commit() closes a window of rguard_window_begin() and keeps its changes.
 * rguard_window_abort() closes a window of rguard_window_begin() and rolls it back.
 * Each call verifies the arenas first. A fault inside such a window is FATAL, and a refused free
 * returns.
 *
 * Errors: RGUARD_ESTATE when the calls do not pair up. RGUARD_EVIOLATION when a check fails: the
 *         window is closed then, and the violation of begin or abort can be read with
 *         rguard_violation_next(). */
RGUARD_API int rguard_window_begin(rguard_window *w, uint64_t term, uint64_t index);
RGUARD_API int rguard_window_commit(rguard_window *w, struct rguard_violation *v);
RGUARD_API int rguard_window_abort(rguard_window *w);

/* ---- inside a window ------------------------------------------------------------------------- */

/* Code in a running window may read and write arena memory, compute, and call rguard_alloc(),
 * rguard_free() and the functions below. It may not call malloc, take locks, do I/O, or have C++
 * frames that need unwinding: a violation leaves it by _longjmp, and what it holds would be held
 * for ever. An engine that must do such things uses rguard_window_begin() and
 * rguard_window_commit(). Under a replica it chooses RGUARD_POLICY_RESTART (options.h), with which
 * nothing jumps, and apply() may do anything. */

/* Declares that @len bytes at @p are about to be written. The old bytes go to the undo log of the
 * window that is open on this thread; without one, the call only tells the scrub and images that
 * the pages change. A slot that was allocated in this window needs no declaration.
 *
 * Errors: -EFAULT unless the range lies in one live slot of the window's arenas. The window then
 *         cannot be rewound.
 * Cost:   ~12 ns, half of it when the window closes; ~25 ns for a guarded slot. */
RGUARD_API int rguard_touch(void *p, size_t len);

/* Ends the window that is running on this thread with a violation, and does not return.
 *
 * @kind:  ENVELOPE, INJECTED, SELFTEST, DOUBLE_FREE and WRONG_ARENA are PRECISE when nothing else
 *         is corrupt; other kinds are IMPRECISE.
 * Errors: RGUARD_ESTATE when no window is running. */
RGUARD_API int rguard_window_raise(uint32_t kind);

/* Verifies a stored value of @len bytes against the checksum that was computed when it was stored.
 *
 * @p:     the value; preferably the very copy that is about to be sent to the client.
 * @crc:   the rguard_crc32c() that the engine made of the command's own bytes, before it copied
 *         them, and kept beside the copy.
 * Errors: RGUARD_ECHECKSUM, with an IMPRECISE violation of kind VALUE. In a running window the call
 *         then does not return. */
RGUARD_API int rguard_expect(const void *p, size_t len, uint32_t crc);

/* Checks the result of a system call that wrote into @buf, since an overrun by the kernel raises no
 * signal. -EFAULT is a violation of kind IO, and so is a short count that ends where a guard, a
 * sealed page or a slot in quarantine begins. It is PRECISE when all that was written lies in one
 * live guarded slot whose last byte was declared, else IMPRECISE.
 *
 * @result: of a read(2), recv(2) or io_uring completion into @buf: bytes, or -errno.
 * Errors:  RGUARD_EVIOLATION, recorded, with @out filled unless it is NULL. In a running window the
 *          call then does not return. */
RGUARD_API int rguard_io_check(const void *buf, size_t len, int64_t result,
                               struct rguard_violation *out);

/* Reports, for debugging, a call that code in a window may not make. If a window is running on this
 * thread, a FOREIGN_CALL with @what, @pc and a backtrace goes into the violation ring and a line to
 * stderr, unless the last report had the same @pc. With RGUARD_FOREIGN=abort in the environment it
 * then aborts. LD_PRELOAD=librguard-foreign.so makes malloc, locks and I/O call it. */
RGUARD_API void rguard_foreign_call(const char *what, const void *pc);

/* ---- limits ---------------------------------------------------------------------------------- */

/* WHAT IS NOT DETECTED, or late (docs/concepts/memory-faults.md has the table)
 *
 * - Never: a wild store into a live object on a page that this window declared; a stride that jumps
 *   over a guard or a canary; a read of anything that is mapped.
 * - An overrun or underrun of a packed slot: when a window closes that declared, allocated or freed
 *   the slot before its undo log was full, or by a FULL check.
 * - An underrun of a guarded slot: the same for the 128 bytes before the object; by a FULL check
 *   for a page.
 * - A store through a stale pointer: it traps in quarantined arenas. Elsewhere it is found in the
 *   slot's first 16 bytes, when the slot is handed out again or its pages go back to the system.
 *   After that only an audit finds it, until the pages are used again.
 * - A write that was not declared survives a rewind. Only AUDIT arenas, examined windows and
 *   RGUARD_STRICT=1 find it at once.
 * - A flipped bit in an object: by a scrub. */

/* KERNELS BEFORE 6.13
 *
 * Without MADV_GUARD_INSTALL, each guard page uses two of the process's limited memory mappings.
 * New, large and sampled objects then have guard pages, as many as three quarters of
 * vm.max_map_count allow for all arenas. The others end at a canary or a pattern, where an overrun
 * is found as in packed arenas. No allocation is refused for want of a guard. */

/* HANDLERS OF THE PROGRAM
 *
 * A program may repair faults as part of its work, as a JVM and Go do. So outside running windows a
 * previous handler is asked first, if it has SA_SIGINFO and not SA_NODEFER and the address is in no
 * arena.
 *
 * - The fault counts as repaired, and is not recorded, when the handler jumps away, or returns and
 *   the program goes on.
 * - The fault is FATAL when the handler calls abort() or exit(), restores the default action,
 *   returns and the same happens again, or takes longer than a repair does: 5 ms of processor time
 *   (20 ms after a stack overflow), or 100 ms in all. A thread of this library keeps the time.
 * - The fault is missed when it calls _exit() before that, faults itself with the signal blocked,
 *   or lets the program go on to its own end. Go does the last when C code faults outside a window,
 *   and exits with status 2. */

/* SIGNAL MASKS AND ALTERNATE STACKS
 *
 * rguard_guard_init(), and the first window of each thread, prepare the calling thread:
 *
 * - They unblock the trap's signals, but for SIGABRT. Do not block them later: the thread would die
 *   of a fault before any handler or hook runs.
 * - They give it an alternate stack, unless it has one of 64 KiB or more without SS_AUTODISARM. Do
 *   not set or remove one later: a stack overflow may then end the process, and a previous handler
 *   that faults itself may be called, and reported, more than once. */

/* FORK
 *
 * A child inherits arenas and the trap, and may create windows over its copy of the arenas.
 *
 * - Windows from before the fork return RGUARD_ESTATE, as does the rguard_window_run() whose body
 *   forked.
 * - Where a window was open, on any thread, the copy is sealed again but shows the middle of the
 *   window. Reset it or go back to an image; one that was being taken is not valid.
 * - ALIAS arenas are sealed as with MPROTECT and have no contents, which counts as corruption until
 *   rguard_arena_reset().
 * - AUDIT arenas are tracked anew from the child's first window over them. An undeclared write
 *   between the parent's last audit and that window is not found. */

/* SANITIZERS AND VALGRIND
 *
 * - In AddressSanitizer builds (make VARIANT=asan) everything in an arena but live objects is
 *   poisoned, so ASan reports an instrumented bad store before it happens and ends the process. A
 *   fault is recorded and handed to ASan; it never ends just a window. Checks, refused frees,
 *   raises and rewinds work as elsewhere.
 * - Where ASan goes on after a report (-fsanitize-recover=address, halt_on_error=0,
 *   suppress_equal_pcs=0), the window ends with an IMPRECISE violation of kind ASAN.
 * - Valgrind's memcheck is told the same at run time, in builds that found its header.
 * - Under ThreadSanitizer set report_signal_unsafe=0: it never learns that the handler was left. */

#ifdef __cplusplus
}
#endif
#endif
