/* SPDX-License-Identifier: Apache-2.0 */
/* check.py runs this program on an arm64 that signs return addresses. It overruns a block, and stands
 * in for the replica, so that it needs no libraft. It exits with 0 if the overrun reaches it with
 * whole stacks, none of whose addresses bears a signature. */
#include "guard/mitigation/heap.h"
#include "guard/support/support.h"

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* The stacks have at least these frames: overrun(), call(), and main(). */
#define FRAMES 3u

static bool are_plain(const uint64_t *frames, uint32_t n)
{
    for (uint32_t i = 0; i < n; i++) {
        if (frames[i] >> 48 != 0) {
            return false;
        }
    }
    return n >= FRAMES;
}

static void on_finding(struct rguard_violation *v, uintptr_t fp, bool swept)
{
    (void)swept;
    v->n_frames = rguard__backtrace(v->frames, FRAMES, v->pc, fp, fp);
    _exit(v->kind != RGUARD_V_BOUNDS                       ? 1
          : !are_plain(v->frames, v->n_frames)             ? 2
          : !are_plain(v->alloc_frames, v->n_alloc_frames) ? 3
                                                           : 0);
}

__attribute__((noinline)) static void overrun(size_t len)
{
    free(memset(malloc(16), 1, len));
}

/* The early blocks teach the heap the layout of these frames. */
__attribute__((noinline)) static void call(void)
{
    for (size_t len = 0; len <= 17; len++) {
        overrun(len);
    }
}

int main(void)
{
    if (rguard__process_init() == 0 && rguard__thread_init() == 0 &&
        rguard_heap_interface()->attach(on_finding) == 0) {
        call();
    }
    return 4;
}
