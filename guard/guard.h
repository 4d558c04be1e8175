/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_H
#define RGUARD_GUARD_H

#include <raftguard/error.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Arenas that notice damage, and windows that can be rewound. An engine keeps its state in slots
 * of arenas, and applies each command inside a window. A store that hits a guard, or a free that is
 * refused, ends the window at once; what it declared, allocated and freed is taken back.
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
 * Errors:  an int is 0 or negative (error.h), unless something else is said.
 * Structs: the caller sets `size` to the struct's sizeof, also in one that is filled. What a caller
 *          compiled against an older header does not know is left out.
 * Threads: an arena, with its images, and a window are for one thread at a time. Nothing locks
 *          them: two threads in one arena damage it unnoticed. Guard pages act on all threads.
 * Signals: a handler may call only the two functions that name a kind and a class. */

#ifdef __cplusplus
extern "C" {
#endif

typedef struct rguard_arena rguard_arena;
typedef struct rguard_window rguard_window;

/* ---- violations ------------------------------------------------------------------------------ */

#define RGUARD_VIOLATION_KINDS(X)                        \
    X(RGUARD_V_NONE, 0, "none")                          \
    /* guard page before an arena */                     \
    X(RGUARD_V_GUARD_LOW, 1, "guard_low")                \
    /* guard page after an arena */                      \
    X(RGUARD_V_GUARD_HIGH, 2, "guard_high")              \
    /* guard page of a guarded slot */                   \
    X(RGUARD_V_SLOT_GUARD, 3, "slot_guard")              \
    /* magic word of an arena */                         \
    X(RGUARD_V_MAGIC, 4, "magic")                        \
    /* canary or slack pattern of a slot */              \
    X(RGUARD_V_CANARY, 5, "canary")                      \
    /* free of a slot that is free */                    \
    X(RGUARD_V_DOUBLE_FREE, 6, "double_free")            \
    /* free of an address that is no live slot */        \
    X(RGUARD_V_WRONG_ARENA, 7, "wrong_arena")            \
    /* fault at an address no arena owns */              \
    X(RGUARD_V_WILD, 8, "wild")                          \
    /* SIGILL, SIGFPE, SIGBUS, SIGABRT */                \
    X(RGUARD_V_SIGNAL, 9, "signal")                      \
    /* command's checksum failed at apply */             \
    X(RGUARD_V_ENVELOPE, 10, "envelope")                 \
    /* failpoint raftlog/rollback or reelect */          \
    X(RGUARD_V_INJECTED, 11, "injected")                 \
    /* undo log itself is damaged */                     \
    X(RGUARD_V_UNDO, 12, "undo")                         \
    /* content differs from the quorum's */              \
    X(RGUARD_V_DIGEST, 13, "digest")                     \
    /* rguard_guard_selftest() */                        \
    X(RGUARD_V_SELFTEST, 14, "selftest")                 \
    /* slot in quarantine */                             \
    X(RGUARD_V_USE_AFTER_FREE, 15, "use_after_free")     \
    /* store into a sealed arena */                      \
    X(RGUARD_V_SEALED_WRITE, 16, "sealed_write")         \
    /* written, not touched */                           \
    X(RGUARD_V_UNDECLARED_WRITE, 17, "undeclared_write") \
    /* the thread's stack ended */                       \
    X(RGUARD_V_STACK_OVERFLOW, 18, "stack_overflow")     \
    /* kernel refused a buffer: rguard_io_check() */     \
    X(RGUARD_V_IO, 19, "io")                             \
    /* scrub: a page that nobody wrote changed */        \
    X(RGUARD_V_PAGE_DIGEST, 21, "page_digest")           \
    /* AddressSanitizer reported, and went on */         \
    X(RGUARD_V_ASAN, 22, "asan")                         \
    /* not what its checksum was made of */              \
    X(RGUARD_V_VALUE, 23, "value")                       \
    /* malloc, lock, I/O in a window: reported only */   \
    X(RGUARD_V_FOREIGN_CALL, 20, "foreign_call")

enum rguard_violation_kind {
#define RGUARD_VIOLATION_ENUM(name, value, text) name = value,
    RGUARD_VIOLATION_KINDS(RGUARD_VIOLATION_ENUM)
#undef RGUARD_VIOLATION_ENUM
};

/* What can be trusted after a violation. */
enum rguard_violation_class {
    /* Reported only: FOREIGN_CALL. */
    RGUARD_CLASS_NONE = 0,
    /* It was stopped in time, and the window was rewound and checked. The state is the one from
     * before, but for writes that nobody declared (see rguard_window_run()). */
    RGUARD_CLASS_PRECISE = 1,
    /* Something was damaged at an earlier moment. Trust only an image, the log or a peer. */
    RGUARD_CLASS_IMPRECISE = 2,
    /* The log on disk is damaged. Given by raftlog only. */
    RGUARD_CLASS_LOG = 3,
    /* Replicas differ. Given by raftlog only. */
    RGUARD_CLASS_DIVERGED = 4,
    /* Outside any window, or in code that cannot be left: the process must end. */
    RGUARD_CLASS_FATAL = 5
};

enum rguard_access { RGUARD_ACCESS_UNKNOWN = 0, RGUARD_ACCESS_READ = 1, RGUARD_ACCESS_WRITE = 2 };

#define RGUARD_VIOLATION_FRAMES 16
#define RGUARD_SLOT_FRAMES      8

/* One violation, fixed size, filled in the signal handler without allocation. */
struct rguard_violation
{
    /* enum rguard_violation_kind */
    uint32_t kind;
    /* enum rguard_violation_class; final once the window is rewound and checked. */
    uint32_t class_;
    /* enum rguard_access */
    uint32_t access;
    /* The arena that owns the address, 0 if none, and its name with a NUL. */
    uint32_t arena_id;
    char arena[24];
    /* Of the address, from the start of the arena's body. */
    int64_t offset;
    /* Of the address, from the end of the nearest object: 0 is the first byte past it. */
    int64_t slot_offset;
    /* The address that faulted, or the slot of a refused free. */
    uint64_t address;
    /* Program counter of the store, or of the caller of rguard_free(). */
    uint64_t pc;
    /* 0 when a check found it. */
    int32_t signo;
    int32_t si_code;
    /* The entry being applied; 0 outside a window. */
    uint64_t term, index;
    /* When it was detected, by CLOCK_MONOTONIC. */
    uint64_t monotonic_ns;
    /* The thread that took the fault or found the damage, as gettid(2) names it. */
    uint32_t tid;
    /* Violations before this one on the same entry. */
    uint32_t repeat;
    /* Return addresses, innermost first. */
    uint32_t n_frames;
    uint32_t reserved;
    uint64_t frames[RGUARD_VIOLATION_FRAMES];
    /* Who allocated and who freed the slot at the address; kinds sampled and quarantined only. */
    uint32_t alloc_tid, free_tid;
    uint32_t n_alloc_frames, n_free_frames;
    uint64_t alloc_frames[RGUARD_SLOT_FRAMES];
    uint64_t free_frames[RGUARD_SLOT_FRAMES];
    /* UNDECLARED_WRITE: how many pages; the first is at address. 0: the very byte is. */
    uint32_t pages;
    /* FOREIGN_CALL: the function's name. */
    char what[20];
};

/* "slot_guard", "precise", ...; "?" when unknown. Static strings. */
RGUARD_API const char *rguard_violation_kind_name(uint32_t kind);
RGUARD_API const char *rguard_violation_class_name(uint32_t class_);

/* Prints @v as one line without a newline, or as one JSON object:
 *
 *     violation=slot_guard class=precise arena=kv.values offset=8192 past_end=0 access=write ...
 *
 * Returns: the length that was needed, as snprintf() does, or -EINVAL. */
RGUARD_API int rguard_violation_text(const struct rguard_violation *v, char *buf, size_t cap);
RGUARD_API int rguard_violation_json(const struct rguard_violation *v, char *buf, size_t cap);

/* The same line, then the backtrace with what dladdr(3) knows of each address, and who allocated
 * and freed the slot. Each line ends with a newline. */
RGUARD_API int rguard_violation_report(const struct rguard_violation *v, char *buf, size_t cap);

/* For UNDECLARED_WRITE and PAGE_DIGEST, one line that names the slot and the remedy; else "". Call
 * it before the arena changes again. Returns as rguard_violation_text() does. */
RGUARD_API int rguard_violation_advice(const struct rguard_violation *v, char *buf, size_t cap);

/* Takes the oldest violation from the process's ring of 64. Any thread.
 *
 * @lost:   may be NULL; gets how many were overwritten unread since the process began.
 * Returns: 1 with @out filled, or 0 when the ring is empty. */
RGUARD_API int rguard_violation_next(struct rguard_violation *out, uint64_t *lost);

/* Reads the fatal violation that an earlier process left in its crash file.
 *
 * Errors: -errno; RGUARD_ECHECKSUM when the file is no crash file, or incomplete. */
RGUARD_API int rguard_crash_read(const char *path, struct rguard_violation *out);

/* ---- process --------------------------------------------------------------------------------- */

struct rguard_guard_options
{
    size_t size;
    /* Install no handlers. Windows then cannot trap. */
    bool keep_signals;
    /* NULL, or a path where a fatal violation is written. A later one replaces an earlier one. */
    const char *crash_file;
    /* Outside running windows ask any earlier handler first: also one that cannot repair, and also
     * for addresses of arenas. Signals that were sent are its own, and are not recorded. */
    bool share_signals;
};

/* Installs the trap for SIGSEGV, SIGBUS, SIGILL, SIGFPE and SIGABRT, on arm64 for SIGTRAP too. A
 * fault outside a running window is recorded as FATAL, hooks run, and the previous handler is
 * called; without one the process dumps core as it would have. A program with handlers, signal
 * masks or alternate stacks of its own should read "limits" below.
 *
 * Calls are counted. Not thread-safe against itself.
 *
 * @options: may be NULL.
 * Errors:   -errno; RGUARD_ENOTSUP when another runtime keeps the signals (ASan with
 *           handle_segv=2). */
RGUARD_API int rguard_guard_init(const struct rguard_guard_options *options);

/* Undoes one rguard_guard_init(); the last one restores the previous handlers. */
RGUARD_API void rguard_guard_fini(void);

/* Called from the signal handler, so it must be async-signal-safe: no malloc, stdio or locks. For
 * refused frees and failed checks the thread that found them calls it. A fault in a hook ends the
 * process.
 *
 * @v: valid during the call. Its class is FATAL when the process is about to die, and otherwise
 *     provisional. In the handler its backtrace is not there yet. */
typedef void (*rguard_violation_hook)(void *user, const struct rguard_violation *v);

/* Adds or removes a hook that sees every violation of the process, fatal ones too: a dying leader
 * sends its notice from one. One thread at a time adds and removes.
 *
 * @user:  must outlive a call that another thread has begun: remove does not wait for it.
 * Errors: -EINVAL; RGUARD_EBUSY beyond 4096 hooks. */
RGUARD_API int rguard_guard_hook_add(rguard_violation_hook hook, void *user);
RGUARD_API void rguard_guard_hook_remove(rguard_violation_hook hook, void *user);

struct rguard_guard_caps
{
    size_t size;
    /* MADV_GUARD_INSTALL: guards without extra mappings. */
    bool madv_guard;
    /* MADV_HUGEPAGE is accepted. */
    bool huge_pages;
    /* AUDIT seals need both. */
    bool userfaultfd_wp;
    bool pagemap_scan;
    /* For PKEY seals. Optional: never counts as missing. */
    bool pkeys;
    /* SIGSEGV really reaches us. */
    bool own_segv;
    /* The back end in use; a static string. */
    const char *crc32c;
    /* For ALIAS seals. */
    bool memfd;
    /* For backtraces. */
    bool vm_readv;
};

/* Finds what this kernel offers, by trying it, never by version.
 *
 * Errors: -EINVAL, -ENOMEM.
 * Cost:   system calls; most of it is tried anew. */
RGUARD_API int rguard_guard_caps(struct rguard_guard_caps *caps);

/* Stores into the guard page of a scratch arena, inside a real window. 0 says that this was
 * trapped, attributed and rewound. Hooks, ring and trace do not see it.
 *
 * @why:   may be NULL; gets the step that failed, as a static string.
 * Errors: RGUARD_ENOTSUP where the signal is not ours (keep_signals, ASan); RGUARD_ESTATE when the
 *         trap failed or a window is open. */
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
 * What each kind finds, and what it costs, is in docs/detection.md. */
enum rguard_slot_kind {
    RGUARD_SLOTS_PACKED = 0,
    RGUARD_SLOTS_GUARDED = 1,
    /* Packed, but one allocation in sample_every is like a quarantined one. */
    RGUARD_SLOTS_SAMPLED = 2,
    /* Guarded. A freed slot that has a guard page loses its pages at once, and is handed out again
     * only after quarantine_bytes of later frees. Who allocated and freed it is remembered. */
    RGUARD_SLOTS_QUARANTINED = 3
};

/* How an arena is kept from being written outside windows. Where the kernel or the processor lacks
 * what a seal needs, another takes its place and the statistics say so: MPROTECT for ALIAS and
 * PKEY, CANARY for AUDIT. */
enum rguard_seal {
    /* Always writable; magic words are checked around every window. */
    RGUARD_SEAL_CANARY = 0,
    /* Read-only between windows; alloc and free then answer RGUARD_ESTATE. */
    RGUARD_SEAL_MPROTECT = 1,
    /* Pointers are always read-only; stores go through rguard_writable(). Packed slots only. */
    RGUARD_SEAL_ALIAS = 2,
    /* As MPROTECT, but a window makes the arena writable for its own thread only. At most 15 such
     * arenas a process. A thread that is older than the arena may read it from its first window
     * over it on, or from its first load, which the trap answers; a system call that reads there
     * earlier gives EFAULT. A thread that is created inside a bracket may write as its creator
     * does. */
    RGUARD_SEAL_PKEY = 3,
    /* A page that was written without rguard_touch() is a violation at commit. Stores between
     * windows count too, and the next audit or image finds them, except on pages where something
     * was declared, allocated, freed or rewound since the last one. */
    RGUARD_SEAL_AUDIT = 4
};

struct rguard_arena_options
{
    size_t size;
    /* Shown in violations. Copied; at most 23 bytes. */
    const char *name;
    /* Of the body, rounded up to a page. Address space: pages take memory once they are used. */
    size_t bytes;
    /* enum rguard_slot_kind */
    int slots;
    /* SAMPLED: one in so many, chosen by a hash of the secret. 0 = 1000. */
    uint32_t sample_every;
    /* SAMPLED, QUARANTINED: held at most, but always the slot freed last. 0 = bytes / 8. */
    size_t quarantine_bytes;
    /* enum rguard_seal */
    int seal;
    /* 0 = 64 MiB. Above 2^34 there is no limit. */
    uint64_t scrub_bytes_per_second;
};

/* Maps an arena. It is the caller's until it is destroyed.
 *
 * Errors: -EINVAL, -ENOMEM; RGUARD_ESTATE inside a window; RGUARD_EBUSY beyond 65536 arenas. */
RGUARD_API int rguard_arena_create(const struct rguard_arena_options *options, rguard_arena **out);

/* Unmaps it; every pointer into it dies. Not inside a window, and after the windows that were
 * created over it. NULL is allowed. */
RGUARD_API void rguard_arena_destroy(rguard_arena *a);

/* Makes the arena as it was when created, before a reload: no slots, no contents, new magic words.
 *
 * Errors: RGUARD_ESTATE inside any window, because no rewind could take it back.
 * Cost:   ~1 ms for 64 MiB in use, which go back to the kernel. */
RGUARD_API int rguard_arena_reset(rguard_arena *a);

struct rguard_arena_stats
{
    size_t size;
    /* Handed out now. */
    uint64_t live_slots, live_bytes;
    /* Address space of the body, and the high-water mark inside it. */
    uint64_t body_bytes;
    uint64_t used_bytes;
    uint64_t allocs, frees, refused_frees;
    /* The most live_bytes there ever were. */
    uint64_t peak_bytes;
    /* Allocations that were promoted to guarded. */
    uint64_t samples;
    /* Held now. */
    uint64_t quarantined_slots, quarantined_bytes;
    /* The enum rguard_seal that is in effect. */
    uint64_t seal;
    uint64_t audits, undeclared_pages;
    uint64_t scrubbed_bytes, scrub_passes, scrub_mismatches;
    /* Every page in use was looked at within this time. UINT64_MAX: no pass yet. */
    uint64_t scrub_age_ns;
    /* Slots that end at a guard page, free ones too. The others end at a canary or pattern. */
    uint64_t guard_pages;
};

/* Reads the counters, inside a window too.
 *
 * Errors: -EINVAL. */
RGUARD_API int rguard_arena_stats(const rguard_arena *a, struct rguard_arena_stats *stats);

/* A bracket in which @a is writable; they nest. Put one around a batch of windows, to pay for the
 * seal once, or around set-up outside windows, all of which then counts as declared.
 *
 * In AUDIT arenas, what windows write in a bracket is audited as elsewhere. Set-up must be declared
 * when it follows, in the same bracket, windows whose audit is still to come (audit_every).
 *
 * Errors: -errno; RGUARD_ESTATE from an rguard_seal() without its partner. */
RGUARD_API int rguard_unseal(rguard_arena *a);
RGUARD_API int rguard_seal(rguard_arena *a);

/* ---- slots ----------------------------------------------------------------------------------- */

/* Hands out a slot, with unspecified contents. A rewind takes it back. A packed one is aligned to
 * 16, a guarded one to the largest power of two, at most 16, that divides @len.
 *
 * @len:   1 byte to 16 MiB.
 * Errors: -EINVAL, RGUARD_ETOOBIG, RGUARD_EARENAFULL; RGUARD_ESTATE when @a is sealed, or is not
 *         the open window's; RGUARD_ECANARY when the next free slot is damaged, which in a running
 *         window is a violation and does not return.
 * Cost:   with its free: packed ~6 ns; guarded ~12 ns recycled, ~4 us new; ~55 ns in a window.
 *         Sealed and ALIAS arenas and the other kinds: as in a window, and what the kind costs. */
RGUARD_API int rguard_alloc(rguard_arena *a, size_t len, void **out);

/* Takes a slot back; NULL does nothing. Inside a window it is handed out again only after commit,
 * and a rewind brings it back with its contents.
 *
 * Errors: RGUARD_ESTATE as for rguard_alloc(). RGUARD_EDOUBLEFREE, RGUARD_EWRONGARENA (no slot of
 *         @a) and RGUARD_ECANARY change nothing and are recorded as violations; in a running window
 *         the call then does not return. */
RGUARD_API int rguard_free(rguard_arena *a, void *p);

/* Length that was asked for, 0 when @p is no live slot of @a. */
RGUARD_API size_t rguard_slot_len(const rguard_arena *a, const void *p);

/* Where a store to @p, in a slot of @a, has to go: @p, or its place in the writable view of an
 * ALIAS arena. For use in a window, or unsealed; never to be kept. */
RGUARD_API void *rguard_writable(const rguard_arena *a, void *p);

enum rguard_owner_state {
    /* Guard or magic words of an arena. */
    RGUARD_OWNER_OUTER = 1,
    /* Never handed out. */
    RGUARD_OWNER_UNUSED = 2,
    RGUARD_OWNER_LIVE = 3,
    RGUARD_OWNER_FREE = 4,
    /* Freed in the window that is open. */
    RGUARD_OWNER_DYING = 5,
    /* In quarantine. */
    RGUARD_OWNER_HELD = 6,
    /* A packed slot whose header fails its check. */
    RGUARD_OWNER_DAMAGED = 7
};

struct rguard_owner
{
    size_t size;
    /* The arena and its name. */
    rguard_arena *arena;
    char name[24];
    /* enum rguard_owner_state */
    uint32_t state;
    uint32_t reserved;
    /* NULL for OUTER and UNUSED. */
    void *object;
    size_t len;
    /* Of the address from the object: negative before it, len or more past its end. */
    int64_t offset;
    /* Who allocated and who freed a sampled or quarantined slot; 0 when it was not noted. */
    uint32_t alloc_tid, free_tid;
    uint32_t n_alloc_frames, n_free_frames;
    uint64_t alloc_frames[RGUARD_SLOT_FRAMES];
    uint64_t free_frames[RGUARD_SLOT_FRAMES];
};

/* Tells whose the address @p is. Any thread, while nobody destroys that arena. What another thread
 * is changing at the moment may come out mixed.
 *
 * Errors: -EINVAL; RGUARD_EWRONGARENA when no arena owns it.
 * Cost:   ~0.1 us. */
RGUARD_API int rguard_owner(const void *p, struct rguard_owner *out);

/* ---- checks ---------------------------------------------------------------------------------- */

enum rguard_check_depth {
    /* The two magic words next to the body. */
    RGUARD_CHECK_FAST = 0,
    /* All magic words, and every slot's canary and slack pattern. */
    RGUARD_CHECK_FULL = 1
};

/* Verifies the arena. Damage is recorded like any violation, but does not end a window.
 *
 * Errors: -EINVAL; RGUARD_ECANARY, with @out filled unless it is NULL.
 * Cost:   FAST ~6 ns; FULL ~10 ns a packed slot, ~200 ns a guarded one. */
RGUARD_API int rguard_check(const rguard_arena *a, int depth, struct rguard_violation *out);

/* A part of a FULL check: the magic words, and the slots on the pages of @len bytes from @offset in
 * the body. There are none beyond used_bytes of the statistics. */
RGUARD_API int rguard_check_range(const rguard_arena *a, size_t offset, size_t len,
                                  struct rguard_violation *out);

/* Looks for flipped bits and undeclared writes in the next pages, as many as the arena's rate
 * allows. A page that was declared since the last look gets a new digest; the others must have
 * theirs. Call it between windows, from an idle handler for example. Once an arena is scrubbed,
 * stores outside windows must be declared too.
 *
 * @max_bytes: a further limit, or 0.
 * Errors:     RGUARD_ESTATE inside a window; RGUARD_ECHECKSUM at the first page that changed, with
 *             a PAGE_DIGEST violation in @out unless that is NULL. Its access is WRITE if more
 *             than one bit has changed.
 * Cost:       ~0.3 us a page; 16 bytes for each page of address space. */
RGUARD_API int rguard_scrub_step(rguard_arena *a, size_t max_bytes, struct rguard_violation *out);

/* ---- images ---------------------------------------------------------------------------------- */

/* The last verified state of an arena, to go back to after an IMPRECISE violation: a read-only copy
 * between guards, with a digest for each page. It takes as much memory as the arena uses. An arena
 * may have several. Inside a window, take, step and restore answer RGUARD_ESTATE. */
typedef struct rguard_image rguard_image;

enum rguard_image_scope {
    /* Compare every page, at ~0.3 us each: finds what was not declared. */
    RGUARD_IMAGE_ALL = 0,
    /* Pages that were touched, allocated or freed since; in AUDIT arenas, that were written. */
    RGUARD_IMAGE_DECLARED = 1
};

/* Makes room for an image of @a; it is not valid yet.
 *
 * Errors: -EINVAL, -ENOMEM. */
RGUARD_API int rguard_image_create(rguard_arena *a, rguard_image **out);

/* Call it before the arena is destroyed. NULL is allowed. */
RGUARD_API void rguard_image_destroy(rguard_image *image);

/* Makes @image the present state, named @term and @index.
 *
 * Errors: RGUARD_ECANARY when a magic word is damaged, or a slot on a changed page; after the
 *         latter @image is not valid any more. RGUARD_EVIOLATION when an AUDIT arena was written
 *         without rguard_touch() since its last audit: UNDECLARED_WRITE is recorded, and @image
 *         stays as it was. That is said once; the next image has those writes in it. */
RGUARD_API int rguard_image_take(rguard_image *image, int scope, uint64_t term, uint64_t index);

/* The same with scope DECLARED, at most @max_pages a call. The arena may change between calls.
 *
 * Errors: also -EAGAIN: more have changed, and @image is not valid until a call has caught up.
 * Cost:   ~1 us a page. */
RGUARD_API int rguard_image_step(rguard_image *image, size_t max_pages, uint64_t term,
                                 uint64_t index);

/* Makes the arena what it was, with free lists, guards, quarantine and magic words. Pointers into
 * it are those of then.
 *
 * @scope: after damage only ALL is right.
 * Errors: RGUARD_ESTATE when @image is not valid, RGUARD_ECHECKSUM when a page of it fails its
 *         digest: nothing was changed. After any other error, reset the arena. */
RGUARD_API int rguard_image_restore(rguard_image *image, int scope);

/* Is the arena still what @image says, wherever nothing was declared since? If not, and no canary
 * shows an overrun there, a bit has flipped or an image of scope DECLARED has missed a write.
 *
 * Cost: ~0.3 us a page. */
RGUARD_API bool rguard_image_agrees(const rguard_image *image);

struct rguard_image_info
{
    size_t size;
    uint64_t term, index;
    bool valid;
    uint64_t bytes;
    /* By the last take, and by the last restore. */
    uint64_t pages_taken, pages_restored;
};

/* Tells what @image holds.
 *
 * Errors: -EINVAL. */
RGUARD_API int rguard_image_info(const rguard_image *image, struct rguard_image_info *info);

/* ---- windows --------------------------------------------------------------------------------- */

struct rguard_window_options
{
    size_t size;
    /* 1 to 256 arenas, which must outlive the window. The array is copied. */
    rguard_arena **arenas;
    size_t n_arenas;
    /* Capacity of the undo log; 0 = 1 MiB. A window that declares more can still commit, but a
     * violation in it is IMPRECISE. */
    size_t undo_bytes;
    /* Audit at every n-th commit; 0 = 1. Aborts and violations are always audited. With 1 every
     * undeclared page is found. In a batch it is missed, and a rewind passes for PRECISE, when any
     * window of the batch declared the same page: that is what makes batches cheap. */
    uint32_t audit_every;
};

/* Maps everything that a window will ever need.
 *
 * Errors: -EINVAL, -ENOMEM. */
RGUARD_API int rguard_window_create(const struct rguard_window_options *options,
                                    rguard_window **out);

/* Not while it is open. NULL is allowed. */
RGUARD_API void rguard_window_destroy(rguard_window *w);

/* Runs @body(@user) inside the window, on this thread. "Inside a window" says what it may do.
 *
 * 1. The magic words of all arenas are checked. Damage is a violation, and @body does not run.
 * 2. @body runs. A trapped store, a refused free or a wild fault ends it at once.
 * 3. The magic words are checked again, and every slot that was declared, allocated or freed: its
 *    canaries and its right neighbour's header, or the slack before a guarded object. Damage to a
 *    slot is a CANARY violation, also when it is older than the window.
 * 4. If @body returned 0, the window commits. Otherwise it is rewound, and the thread gets back its
 *    floating point modes. After a violation the undo log and the slots on every touched page are
 *    verified, too.
 *
 * PRECISE means that all is back as before the call, if @body declared what it wrote. What it wrote
 * without rguard_touch() stays. Two signs of that make a violation IMPRECISE: an undeclared page in
 * an AUDIT arena, and a store stopped by the guard of a slot whose last byte was not declared.
 *
 * A window cannot be rewound after its undo log overflowed or rguard_touch() answered -EFAULT.
 * Nothing is taken back then, and a result other than 0 becomes a violation of kind UNDO.
 *
 * @term:   with @index, names the entry being applied; both go into a violation.
 * Returns: what @body returned, or RGUARD_EVIOLATION with the final class in @v.
 * Errors:  -EINVAL; RGUARD_ESTATE when this thread has a window open, or another window holds one
 *          of the arenas. Two that open within the same few nanoseconds miss each other.
 * Cost:    ~30 ns, with an rguard_touch() of 128 bytes. */
RGUARD_API int rguard_window_run(rguard_window *w, uint64_t term, uint64_t index,
                                 int (*body)(void *user), void *user, struct rguard_violation *v);

/* While @on, rguard_window_run() checks that each byte of an object was declared before it changes.
 * The first that was not is an IMPRECISE violation of kind UNDECLARED_WRITE. Nothing is found once
 * the undo log is full. Neither the kernel nor another thread can write to the arenas meanwhile.
 *
 * Errors: -EINVAL; RGUARD_ENOTSUP under Valgrind, and unless SIGSEGV comes to the trap first.
 * Cost:   as an MPROTECT seal, and a signal for each page that is written. */
RGUARD_API int rguard_window_examine(rguard_window *w, bool on);

/* The same for reading. Arenas stay sealed, rguard_alloc() and rguard_free() answer RGUARD_ESTATE,
 * rguard_touch() -EFAULT. Nothing is audited or rewound. A fault is a violation like any other. */
RGUARD_API int rguard_window_read(rguard_window *w, uint64_t term, uint64_t index,
                                  int (*body)(void *user), void *user, struct rguard_violation *v);

/* A window without the trap, for code that cannot be left by _longjmp: a fault inside it is FATAL,
 * and a refused free returns. begin checks, commit checks and keeps, abort checks and rewinds.
 *
 * Errors: RGUARD_ESTATE when the calls do not pair up. RGUARD_EVIOLATION when a check fails: the
 *         window is closed then, and the violation of begin or abort is in the ring. */
RGUARD_API int rguard_window_begin(rguard_window *w, uint64_t term, uint64_t index);
RGUARD_API int rguard_window_commit(rguard_window *w, struct rguard_violation *v);
RGUARD_API int rguard_window_abort(rguard_window *w);

/* ---- inside a window ------------------------------------------------------------------------- */

/* Code in a running window may read and write arena memory, compute, and call rguard_alloc(),
 * rguard_free() and the functions below. It may not call malloc, take locks, do I/O, or have C++
 * frames that need unwinding: a violation leaves it by _longjmp, and what it holds would be held
 * for ever. An engine that must do such things uses rguard_window_begin() and
 * rguard_window_commit(), and under a replica keeps RGUARD_POLICY_ABORT (raftlog.h). */

/* Declares that @len bytes at @p are about to be written. The old bytes go to the undo log of the
 * window that is open on this thread; without one, only scrub and images are told. A slot that was
 * allocated in this window needs no declaration.
 *
 * Errors: -EFAULT unless the range lies in one live slot of the window's arenas. The window then
 *         cannot be rewound.
 * Cost:   ~12 ns, half of it when the window closes; ~25 ns for a guarded slot. */
RGUARD_API int rguard_touch(void *p, size_t len);

/* Ends the window that is running on this thread with a violation, and does not return.
 *
 * @kind:  ENVELOPE, INJECTED, DOUBLE_FREE and WRONG_ARENA are PRECISE when nothing else is damaged;
 *         other kinds are IMPRECISE.
 * Errors: RGUARD_ESTATE when no window is running. */
RGUARD_API int rguard_window_raise(uint32_t kind);

/* Verifies that what was read is what was once stored.
 *
 * @p:     best the copy that is about to leave.
 * @crc:   the rguard_crc32c() that the engine made of the command's own bytes, before it copied
 *         them, and kept beside the copy.
 * Errors: RGUARD_ECHECKSUM, with an IMPRECISE violation of kind VALUE. In a running window the call
 *         then does not return. */
RGUARD_API int rguard_expect(const void *p, size_t len, uint32_t crc);

/* Judges what the kernel said of a buffer, for its writes raise no signal. -EFAULT is a violation
 * of kind IO, and so is a short count that ends where a guard, a sealed page or a slot in
 * quarantine begins. It is PRECISE when all that was written lies in one live guarded slot whose
 * last byte was declared, else IMPRECISE.
 *
 * @result: of a read(2), recv(2) or io_uring completion into @buf: bytes, or -errno.
 * Errors:  RGUARD_EVIOLATION, recorded, with @out filled unless it is NULL. In a running window the
 *          call then does not return. */
RGUARD_API int rguard_io_check(const void *buf, size_t len, int64_t result,
                               struct rguard_violation *out);

/* For debugging: names a call that code in a window may not make. If a window is running on this
 * thread, a FOREIGN_CALL with @what, @pc and a backtrace goes into the ring and a line to stderr,
 * once in a row for each @pc. With RGUARD_FOREIGN=abort in the environment it then aborts.
 * LD_PRELOAD=librguard-foreign.so makes malloc, locks and I/O call it. */
RGUARD_API void rguard_foreign_call(const char *what, const void *pc);

/* ---- limits ---------------------------------------------------------------------------------- */

/* WHAT IS NOT DETECTED, or late (docs/detection.md has the table)
 *
 * - Never: a wild store into a live object on a page that this window declared; a stride that jumps
 *   over a guard or a canary; a read of anything that is mapped.
 * - An overrun or underrun of a packed slot: when a window closes that declared, allocated or freed
 *   the slot before its undo log was full, or by a FULL check.
 * - An underrun of a guarded slot: the same for the 128 bytes before the object; by a FULL check
 *   for a page.
 * - A store through a stale pointer: it traps in quarantined arenas. Elsewhere it is found in the
 *   slot's first 16 bytes, when the slot is handed out again.
 * - A write that was not declared survives a rewind. Only AUDIT arenas, examined windows and
 *   RGUARD_STRICT=1 find it at once.
 * - A flipped bit in an object: by a scrub. */

/* KERNELS BEFORE 6.13
 *
 * Without MADV_GUARD_INSTALL a guard page costs two of the mappings that a process may have. New,
 * large and sampled objects then have guard pages, as many as three quarters of vm.max_map_count
 * allow for all arenas. The others end at a canary or a pattern, where an overrun is found as in
 * packed arenas. No allocation is refused for want of a guard. */

/* HANDLERS OF THE PROGRAM
 *
 * A program may repair faults as part of its work, as a JVM and Go do. So outside running windows a
 * previous handler is asked first, if it has SA_SIGINFO and not SA_NODEFER and the address is no
 * arena's.
 *
 * - Nothing has happened when it jumps away, or returns and the program goes on.
 * - The fault counts when it calls abort() or exit(), restores the default action, returns and the
 *   same happens again, or takes longer than a repair does: 5 ms of processor time (20 where a
 *   stack ended), or 100 ms in all. A thread of this library keeps the time.
 * - The fault is missed when it calls _exit() before that, faults itself with the signal blocked,
 *   or lets the program go on to its own end. Go does the last when C code faults outside a window,
 *   and exits with status 2. */

/* SIGNAL MASKS AND ALTERNATE STACKS
 *
 * rguard_guard_init(), and the first window of each thread, prepare the calling thread:
 *
 * - They unblock the trap's signals, but for SIGABRT. Do not block them later: the thread would die
 *   of a fault before anybody is called.
 * - They give it an alternate stack, unless it has one of 64 KiB or more without SS_AUTODISARM. Do
 *   not set or remove one later: the end of a stack may then end the process, and a previous
 *   handler that faults itself may be called, and reported, more than once. */

/* FORK
 *
 * A child inherits arenas and the trap, and may create windows over its copy of the arenas.
 *
 * - Windows that existed answer RGUARD_ESTATE, as does the rguard_window_run() whose body forked.
 * - Where a window was open, on any thread, the copy is sealed again but shows the middle of the
 *   window. Reset it or go back to an image; one that was being taken is not valid.
 * - ALIAS arenas are sealed as with MPROTECT and have no contents, which counts as damage until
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
