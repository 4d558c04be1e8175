/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_PREFAULT_H
#define KV_PREFAULT_H

#include <pthread.h>
#include <stdint.h>

/* Has the kernel provide the pages of an empty arena ahead of a load that fills it. Set `begin` and
 * `end` to the arena's bounds, and the other fields to 0. */
struct kv_prefault
{
    uintptr_t begin, end;
    uintptr_t chunk; /* The chunk at this address was the last to be given to a thread. */
    pthread_t thread;
    bool runs;
};

/* Notes that the load has written @address. It may wait for the pages that follow. */
void kv_prefault_reached(struct kv_prefault *p, const void *address);

/* Waits for the thread, if one runs. Call it when the load has ended. */
void kv_prefault_wait(struct kv_prefault *p);

#endif
