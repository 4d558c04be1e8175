/* SPDX-License-Identifier: Apache-2.0 */

/* The kernel's zeroing of fresh pages can take longer than all the rest of loading a snapshot. So a
 * second thread faults the next chunk of the arena in, while the load fills the present one:
 *
 *     | filled ...            | being filled | being faulted in | untouched ...
 *
 * Invariant: the thread changes no byte, so the load is correct whether it runs, fails or is late. */

#include "prefault.h"

#include <signal.h>
#include <sys/mman.h>

#define HUGE_PAGE ((uintptr_t)2 << 20)
#define CHUNK     (4 * HUGE_PAGE)
/* Up to two chunks stay unused after a load, so a state below this size gets no thread. */
#define LEAST_BYTES (4 * CHUNK)

/* Each call of madvise() holds up the mmap() of other threads, so it takes only one huge page. */
static void *fault_in(void *chunk)
{
    for (uintptr_t at = 0; at < CHUNK; at += HUGE_PAGE) {
        (void)madvise((char *)chunk + at, HUGE_PAGE, MADV_POPULATE_WRITE);
    }
    return NULL;
}

void kv_prefault_reached(struct kv_prefault *p, const void *address)
{
    const uintptr_t at = (uintptr_t)address, next = at / CHUNK * CHUNK + CHUNK;
    if (at < p->begin + LEAST_BYTES || next <= p->chunk || next + CHUNK > p->end) {
        return;
    }
    kv_prefault_wait(p);
    sigset_t all, before;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    p->chunk = next;
    p->runs = pthread_create(&p->thread, NULL, fault_in, (void *)next) == 0;
    pthread_sigmask(SIG_SETMASK, &before, NULL);
}

void kv_prefault_wait(struct kv_prefault *p)
{
    if (p->runs) {
        pthread_join(p->thread, NULL);
        p->runs = false;
    }
}
