/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_SUPPORT_H
#define RGUARD_GUARD_SUPPORT_H

/* support: what the kernel, the processor and the calling thread offer. Nothing here knows what is
 * inside an arena or a window. The room also implements crc32c.h, error.h and trace.h.
 *
 * In the headers of all rooms, "signal-safe" marks what the signal handler calls (fault/trap.c),
 * and declarations are hidden, so that no call goes through the PLT or the GOT. */
#include "guard/support/checkers.h"
#include "guard/support/thread.h"

#include <raftguard/testing.h>

#include <signal.h>
#include <time.h>

#pragma GCC visibility push(hidden)

static inline size_t rguard__min(size_t a, size_t b)
{
    return a < b ? a : b;
}

/* Signal-safe. */
static inline uint64_t rguard__clock_ns(clockid_t clock)
{
    struct timespec ts = {0, 0};
    clock_gettime(clock, &ts);
    return (uint64_t)ts.tv_sec * 1000000000u + (uint64_t)ts.tv_nsec;
}

/* ---- process.c: once a process --------------------------------------------------------------- */

/* Asks the kernel and draws the secret, before anything below is used. 0 or -errno. */
int rguard__process_init(void);

/* Grows in the child of a fork; never 0. */
extern uint32_t rguard__generation;

extern const uint64_t *rguard__secret_page;

/* What every canary, magic word and check word is made of. */
static inline uint64_t rguard__secret(void)
{
    return *rguard__secret_page;
}

/* ---- kernel.c: facilities that may be missing ------------------------------------------------ */

/* Bytes of a page, and their binary logarithm. Every slot call divides by it. */
#if defined(__x86_64__)
#define RGUARD__PAGE_IS_4096 1
static const size_t rguard__page = 4096;
static const unsigned rguard__page_shift = 12;
#else
extern size_t rguard__page;
extern unsigned rguard__page_shift;
#endif

static inline size_t rguard__page_align(size_t bytes)
{
    return (bytes + rguard__page - 1) & ~(rguard__page - 1);
}

extern bool rguard__madv_guard; /* MADV_GUARD_INSTALL works and was not forbidden */
extern bool rguard__vm_readv;   /* backtraces may use process_vm_readv(2) */

/* Sets the variables above. 0 or -ENOMEM. */
int rguard__kernel_init(void);

/* Fills in what the kernel's own facilities say about @caps. 0 or -ENOMEM. */
int rguard__kernel_caps(struct rguard_guard_caps *caps);

/* A descriptor or a key; negative where the facility is missing. The first two give -errno. */
int rguard__uffd_open(void);
int rguard__pagemap_open(void);
int rguard__memfd_open(void);
int rguard__pkey_alloc(unsigned rights);

/* ---- map.c: guard pages and control mappings ------------------------------------------------- */

/* Anonymous, uncommitted memory whose byte @lead is at a multiple of @align, or NULL. */
void *rguard__reserve(size_t bytes, size_t align, size_t lead);

/* Makes whole pages lightweight guards, which cost no mapping. False where the kernel does not. */
bool rguard__guard_light(void *p, size_t len);

/* PROT_NONE, for good: two mappings. 0 or -errno. */
int rguard__guard_hard(void *p, size_t len);

/* Makes whole pages inaccessible, or accessible and zero again. 0 or -errno. */
int rguard__guard_set(void *p, size_t len);
int rguard__guard_clear(void *p, size_t len);

/* True once any guard of the process is PROT_NONE. */
bool rguard__hard_guards(void);

/* Takes access away and gives it back; contents stay. 0 or -errno. */
int rguard__hide(void *p, size_t len);
int rguard__show(void *p, size_t len);

/* rguard__guard_set() on pages that may be hidden, and then are not any more. */
int rguard__guard_hidden(void *p, size_t len, bool is_hidden);

/* Zeroed memory between two guard pages of its own: where everything lives that no engine may
 * reach. @bytes is rounded up to pages. NULL when there is none. */
void *rguard__control_map(size_t bytes);
void rguard__control_unmap(void *p, size_t bytes);

/* ---- signals.c: the signals of faults -------------------------------------------------------- */

#if defined(__aarch64__)
#define RGUARD__SIGNALS 6u
#else
#define RGUARD__SIGNALS 5u
#endif
extern const int rguard__signals[RGUARD__SIGNALS];

void rguard__unblock_faults(void);

/* Leaves @sig to the kernel. @sent: no instruction will raise it again. Signal-safe. */
void rguard__default_action(int sig, bool sent);

/* ---- pkru.c: protection keys in a signal handler --------------------------------------------- */

void rguard__pkru_init(void);
bool rguard__pkru_available(void);

/* Gives the handler that got @context the rights of the code it interrupted. Signal-safe. */
void rguard__pkru_restore(void *context);

/* Lets that code read, not write, memory with @key. False: it could already. Signal-safe. */
bool rguard__pkru_grant_read(void *context, int key);

/* ---- backtrace.c ----------------------------------------------------------------------------- */

#define RGUARD__FRAME_MAX       ((uintptr_t)1 << 20)  /* no frame is larger */
#define RGUARD__STACK_GUARD_MAX ((uintptr_t)64 << 10) /* nor the guard below a stack */

/* Return addresses along the frame pointers from @fp, @pc first unless it is 0; how many. @sp is
 * the stack pointer that went with @fp; 0: read nothing without asking the kernel. Signal-safe. */
uint32_t rguard__backtrace(uint64_t *frames, uint32_t cap, uintptr_t pc, uintptr_t fp,
                           uintptr_t sp);

/* The same from the caller's caller on, starting with the frame that returns to @pc. */
uint32_t rguard__backtrace_own(uint64_t *frames, uint32_t cap, uintptr_t pc);

/* ---- switches.c: fallbacks forced, detectors turned off -------------------------------------- */

/* True when RGUARD_FORCE, a comma-separated list, names @what. */
bool rguard__forced(const char *what);

/* Complains on standard error of names in it that mean nothing. */
void rguard__check_forced(void);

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

/* Read from the environment when an arena, a window or the trap is made, never on a hot path. */
#ifdef RGUARD_TESTING
uint32_t rguard__off_flags(void);
#define RGUARD__IS_OFF(flags, bit) (((flags) & (bit)) != 0)
#else
#define rguard__off_flags()        0u
#define RGUARD__IS_OFF(flags, bit) ((void)(flags), 0)
#endif

#pragma GCC visibility pop

#endif
