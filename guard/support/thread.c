/* SPDX-License-Identifier: Apache-2.0 */
/* Prepares a thread for the trap. The fault may be a stack overflow, so the signal handler needs a
 * stack of its own:
 *
 *     [guard page][alternate stack: 64 KiB and the kernel's signal frame]
 *
 * Invariant: an alternate stack that was made here is unmapped when its thread ends, and the thread
 * gets back the one it had. */
#include "guard/support/support.h"

#include <errno.h>
#include <pthread.h>
#include <sys/mman.h>
#include <unistd.h>

#define ALT_STACK ((size_t)64 << 10)

RGUARD__PER_THREAD struct rguard__thread rguard__thread;
static RGUARD__PER_THREAD stack_t alt_before;

static pthread_once_t key_once = PTHREAD_ONCE_INIT;
static pthread_key_t alt_key;

uint32_t rguard__tid(void)
{
    struct rguard__thread *t = rguard__self();
    if (t->tid == 0) {
        t->tid = (uint32_t)gettid();
    }
    return t->tid;
}

static size_t alt_bytes(void)
{
    /* the signal frame holds the vector registers */
    size_t least = (size_t)sysconf(_SC_MINSIGSTKSZ);
    return rguard__page_align(ALT_STACK + least);
}

/* Releases the alternate stack when its thread exits. @map starts with the stack's guard page. */
static void drop_alt_stack(void *map)
{
    struct rguard__thread *t = rguard__self();
    sigaltstack(&alt_before, NULL);
    t->alt_lo = NULL;
    t->alt_hi = NULL;
    t->ready = false;
    munmap(map, rguard__page + alt_bytes());
}

static void make_key(void)
{
    pthread_key_create(&alt_key, drop_alt_stack);
}

static int make_alt_stack(struct rguard__thread *t)
{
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

static int find_alt_stack(struct rguard__thread *t)
{
    stack_t old;
    if (sigaltstack(NULL, &old) != 0) {
        return -errno;
    }
    /* The program's own alternate stack will do if it is large enough and lacks SS_AUTODISARM. That
     * flag disables the stack until the handler returns, and a _longjmp out of it is no return. */
    if ((old.ss_flags & ~SS_ONSTACK) == 0 && old.ss_size >= ALT_STACK) {
        t->alt_lo = old.ss_sp;
        t->alt_hi = t->alt_lo + old.ss_size;
        return 0;
    }
    alt_before = old;
    return make_alt_stack(t);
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
