/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_SUPPORT_H
#define RGUARD_GUARD_SUPPORT_H

/* The support module wraps what the kernel, the processor and the calling thread offer. It knows
 * nothing of the inside of an arena or a window. It also implements crc32c.h, error.h and trace.h.
 *
 * In all of guard's internal headers, "signal-safe" marks the functions that the signal handler
 * (fault/trap.c) may call. Declarations have hidden visibility, so that no call goes through the
 * PLT or the GOT. */
#include "guard/support/sanitizers.h"
#include "guard/support/testing.h"
#include "guard/support/thread.h"

#include <signal.h>
#include <time.h>

#pragma GCC visibility push(hidden)

/* Returns the smaller of two sizes. */
static inline size_t rguard__min(size_t a, size_t b)
{
    return a < b ? a : b;
}

/* Returns the time of @clock in nanoseconds. It is signal-safe. */
static inline uint64_t rguard__clock_ns(clockid_t clock)
{
    struct timespec ts = {0, 0};
    clock_gettime(clock, &ts);
    return (uint64_t)ts.tv_sec * 1000000000u + (uint64_t)ts.tv_nsec;
}

/* ---- process.c: initialization, once per process --------------------------------------------- */

/* Probes the kernel and draws the process's random secret. Call it before using anything below;
 * later calls only repeat the result. Returns 0 or -errno. */
int rguard__process_init(void);

/* The fork generation starts at 1 and is incremented in the child of each fork. An object that
 * stores it can tell that it was inherited from the parent. */
extern uint32_t rguard__generation;

/* This points to the read-only page that holds the process's random secret. */
extern const uint64_t *rguard__secret_page;

/* Returns the process's random secret, from which every canary, magic word and check word
 * derives. */
static inline uint64_t rguard__secret(void)
{
    return *rguard__secret_page;
}

/* ---- kernel.c: facilities that may be missing ------------------------------------------------ */

/* rguard__page is the page size in bytes, and rguard__page_shift its base-2 logarithm. They are
 * constants where possible, because every slot operation divides by the page size. */
#if defined(__x86_64__)
#define RGUARD__PAGE_IS_4096 1
static const size_t rguard__page = 4096;
static const unsigned rguard__page_shift = 12;
#else
extern size_t rguard__page;
extern unsigned rguard__page_shift;
#endif

/* Rounds @bytes up to a multiple of the page size. */
static inline size_t rguard__page_align(size_t bytes)
{
    return (bytes + rguard__page - 1) & ~(rguard__page - 1);
}

/* True if MADV_GUARD_INSTALL works and the environment variable RGUARD_FORCE does not disable
 * it. */
extern bool rguard__madv_guard;

/* True if MADV_DONTNEED makes pages read as zeros. */
extern bool rguard__madv_dontneed;

/* True if backtraces may use process_vm_readv(2). */
extern bool rguard__vm_readv;

/* Sets the page size and the three variables above. Returns 0 or -ENOMEM. */
int rguard__kernel_init(void);

/* Fills those fields of @caps that describe kernel facilities, by probing. Returns 0 or -ENOMEM. */
int rguard__kernel_caps(struct rguard_guard_caps *caps);

/* Opens a userfaultfd with asynchronous write protection. Returns the descriptor or -errno. */
int rguard__uffd_open(void);

/* Opens /proc/self/pagemap. Returns the descriptor or -errno. */
int rguard__pagemap_open(void);

/* Creates an anonymous memory file. Returns the descriptor or -1. */
int rguard__memfd_open(void);

/* Allocates a memory protection key with the initial @rights. Returns the key or -1. */
int rguard__pkey_alloc(unsigned rights);

/* ---- map.c: guard pages and control mappings ------------------------------------------------- */

/* Maps @bytes of anonymous, uncommitted memory, placed so that the byte at offset @lead is aligned
 * to @align. Returns NULL on failure. */
void *rguard__reserve(size_t bytes, size_t align, size_t lead);

/* Turns whole pages into lightweight guards (MADV_GUARD_INSTALL), which need no mapping of their
 * own. Returns false if the kernel cannot. */
bool rguard__guard_light(void *p, size_t len);

/* Turns whole pages into a hard guard (PROT_NONE), which costs two mappings. Returns 0 or
 * -errno. */
int rguard__guard_hard(void *p, size_t len);

/* Turns whole pages into a guard: a lightweight one if possible, else a hard one. Returns 0 or
 * -errno. */
int rguard__guard_set(void *p, size_t len);

/* Makes whole pages accessible again, filled with zeros. Returns 0 or -errno. */
int rguard__guard_clear(void *p, size_t len);

/* Gives whole pages of private memory back to the system, so that they read as zeros. Returns false
 * if the kernel cannot, and the caller then has to zero them. */
bool rguard__discard(void *p, size_t len);

/* Leaves the @len bytes at @p out of core dumps, if they are so many that it matters. */
#define RGUARD__DUMP_STEP ((size_t)32 << 20)
void rguard__spare_core(void *p, size_t len);

/* Returns true once the process has made any hard (PROT_NONE) guard. */
bool rguard__hard_guards(void);

/* Makes whole pages inaccessible, but keeps their contents. Returns 0 or -errno. */
int rguard__hide(void *p, size_t len);

/* Undoes rguard__hide(): makes the pages readable and writable again. Returns 0 or -errno. */
int rguard__show(void *p, size_t len);

/* Works as rguard__guard_set(), for pages that rguard__hide() may have hidden (@is_hidden). Under a
 * lightweight guard it lifts that PROT_NONE, so that the mappings merge again. */
int rguard__guard_hidden(void *p, size_t len, bool is_hidden);

/* Creates a control mapping: zeroed memory between two guard pages, for the library's metadata,
 * where no overrun by an engine reaches. @bytes is rounded up to pages. Returns NULL on failure. */
void *rguard__control_map(size_t bytes);

/* Releases a control mapping of @bytes. @p may be NULL. */
void rguard__control_unmap(void *p, size_t bytes);

/* ---- signals.c: the signals of faults -------------------------------------------------------- */

#if defined(__aarch64__)
#define RGUARD__SIGNALS 6u
#else
#define RGUARD__SIGNALS 5u
#endif

/* These are the fault signals that the library's signal handler is installed for. */
extern const int rguard__signals[RGUARD__SIGNALS];

/* Unblocks the fault signals in rguard__signals[], except SIGABRT, on the calling thread. */
void rguard__unblock_faults(void);

/* Restores the default action of @sig, so that it ends the process. @sent says that no instruction
 * will raise it again, so it is sent anew. This is signal-safe. */
void rguard__default_action(int sig, bool sent);

/* ---- pkru.c: protection keys in a signal handler --------------------------------------------- */

/* Finds where a signal frame stores PKRU, the register with a thread's protection key rights. */
void rguard__pkru_init(void);

/* Returns true if the processor and the kernel support protection keys. */
bool rguard__pkru_available(void);

/* Gives the signal handler that received @context the protection key rights of the code that it
 * interrupted. This is signal-safe. */
void rguard__pkru_restore(void *context);

/* Lets the code interrupted at @context read, but not write, memory with @key once it resumes.
 * Returns false if it could read already, or if the frame has no PKRU. This is signal-safe. */
bool rguard__pkru_grant_read(void *context, int key);

/* ---- backtrace.c ----------------------------------------------------------------------------- */

/* A stack frame is assumed to have at most this many bytes. */
#define RGUARD__FRAME_MAX ((uintptr_t)1 << 20)
/* The guard below a thread's stack is assumed to have at most this many bytes. */
#define RGUARD__STACK_GUARD_MAX ((uintptr_t)64 << 10)

/* The kernel keeps other mappings further than this from the top of the first thread's stack. */
#define RGUARD__STACK_MAX ((uintptr_t)96 << 20)

/* Returns the return address @saved, which was read from a stack or a register, without the signature
 * that arm64 may have put into its high bits. */
static inline uintptr_t rguard__without_signature(uintptr_t saved)
{
#if defined(__aarch64__)
    register uintptr_t x30 __asm__("x30") = saved;
    __asm__("hint #7" : "+r"(x30)); /* This is xpaclri, which older processors ignore. */
    return x30;
#else
    return saved;
#endif
}

/* Walks the frame pointers from @fp, stores at most @cap return addresses in @frames, and returns
 * their number. @pc comes first, unless it is 0. @sp is the stack pointer that belongs to @fp; if
 * it is 0, all reads go through process_vm_readv(2). This is signal-safe. */
uint32_t rguard__backtrace(uint64_t *frames, uint32_t cap, uintptr_t pc, uintptr_t fp,
                           uintptr_t sp);

/* Records the calling thread's backtrace, starting with the frame that returns to @pc, which leaves
 * out the library's own frames. Returns the number of frames. */
uint32_t rguard__backtrace_own(uint64_t *frames, uint32_t cap, uintptr_t pc);

/* ---- switches.c: fallbacks forced, detectors turned off -------------------------------------- */

/* Returns true if RGUARD_FORCE, a comma-separated list in the environment, contains @what. */
bool rguard__forced(const char *what);

/* Warns on standard error of unknown values in RGUARD_FORCE, RGUARD_STRICT and RGUARD_FOREIGN. */
void rguard__check_environment(void);

/* Each bit stands for a detector that a test has turned off with RGUARD_TEST_OFF. */
enum rguard__off {
    RGUARD__OFF_GUARDS = 1,
    RGUARD__OFF_MAGIC = 2,
    RGUARD__OFF_CANARY = 4,
    RGUARD__OFF_DOUBLE_FREE = 8,
    RGUARD__OFF_TRAP = 16,
    RGUARD__OFF_UNDO = 32,
    RGUARD__OFF_QUARANTINE = 64,
    RGUARD__OFF_SEAL = 128,
    RGUARD__OFF_AUDIT = 256,
    RGUARD__OFF_STACK = 512,
    RGUARD__OFF_IO = 1024,
    RGUARD__OFF_SCRUB = 2048,
    RGUARD__OFF_COMMIT = 4096
};

/* rguard__off_flags() returns the enum rguard__off bits of the detectors that are off. It reads the
 * environment, so arenas, windows and the trap call it once, when they are created. */
#ifdef RGUARD_TESTING
uint32_t rguard__off_flags(void);
#define RGUARD__IS_OFF(flags, bit) (((flags) & (bit)) != 0)
#else
#define rguard__off_flags()        0u
#define RGUARD__IS_OFF(flags, bit) ((void)(flags), 0)
#endif

#pragma GCC visibility pop

#endif
