/* SPDX-License-Identifier: Apache-2.0 */
/* test_older_blocks.py runs this program on the guarded heap. Threads overrun, resize and free
 * neighbouring blocks that are older than their site's padding, while another verifies the heap. It
 * exits with 0 if the heap has found nothing and no byte is lost. */
#include "guard/mitigation/heap.h"

#include <malloc.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#define THREADS 3u
#define BLOCKS  30000u
#define ROUNDS  20u

#pragma weak rguard_heap_interface

static char *blocks[BLOCKS];
static uintptr_t site;
static atomic_bool is_done;

/* The call of malloc() must be compiled as a jump, so that the block's site is this one's caller. */
__attribute__((noinline)) static void *take(size_t len)
{
    site = (uintptr_t)__builtin_return_address(0);
    return malloc(len);
}

static void *sweep(void *unused)
{
    while (!is_done) {
        rguard_heap_interface()->check_all();
    }
    return unused;
}

static void *overrun(void *first)
{
    for (size_t i = (size_t)first; i < BLOCKS; i += THREADS) {
        char *p = blocks[i];
        const size_t len = malloc_usable_size(p), by = 1 + i % 7;
        if (i % 2 == 0) {
            memset(p, 'x', len + by);
        }
        for (size_t at = len; at < len + by && i % 2 == 1; at++) {
            ((volatile char *)p)[at] = 'x';
        }
        if (malloc_usable_size(p) != len) {
            exit(1);
        }
        if (i % 5 < 2) {
            char *moved = realloc(p, len + by);
            if (moved == NULL || moved[len] != 'x' || moved[len + by - 1] != 'x') {
                exit(2);
            }
            p = moved;
        }
        free(p);
    }
    return NULL;
}

int main(void)
{
    const struct rguard__heap *heap = rguard_heap_interface();
    pthread_t sweeper, threads[THREADS];
    pthread_create(&sweeper, NULL, sweep, NULL);
    for (unsigned round = 0; round < ROUNDS; round++) {
        for (size_t i = 0; i < BLOCKS; i++) {
            blocks[i] = take(i % 1000 == 0 ? 130000 + round : round + i % 50);
        }
        heap->mitigate(site, 1, &(struct rguard__scope){});
        for (size_t i = 0; i < THREADS; i++) {
            pthread_create(&threads[i], NULL, overrun, (void *)i);
        }
        for (size_t i = 0; i < THREADS; i++) {
            pthread_join(threads[i], NULL);
        }
        heap->forget(site);
    }
    is_done = true;
    pthread_join(sweeper, NULL);
    heap->check_all();
    return heap->grown(0) == (uint64_t)ROUNDS * BLOCKS ? 0 : 3;
}
