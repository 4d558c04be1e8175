/* SPDX-License-Identifier: Apache-2.0 */
/* Backtraces along the frame pointers. glibc's backtrace() takes the loader's lock and could hang
 * in a signal handler.
 *
 * Invariant: the walk never faults. It loads from the thread's own stack only, and reads all else
 * through process_vm_readv(2), which returns an error where a load would fault. */
#include "guard/support/support.h"

#include <sys/uio.h>

/* At most this many of the library's frames lie on top of its caller's. */
#define OWN_FRAMES 6u

/* A frame pointer points at two words: the caller's frame pointer and the return address. */
enum { CALLERS_FP, RETURN_ADDRESS, FRAME_BYTES = 2 * sizeof(uintptr_t) };

/* A piece is a copy of the stack from the address `at` on, so that one system call serves many
 * frames. */
struct piece
{
    uintptr_t at;
    size_t bytes;
    uintptr_t words[256];
};

/* Returns true if the frame at @fp can be read directly. That holds between the stack pointer and
 * the top of the thread's stack, unless the stack pointer is near the bottom, where the stack may
 * just have overflowed. A coroutine's stack lies elsewhere, and fails the test, also where
 * the thread's stack has no limit and so seems to reach down to it. */
static bool on_stack(uintptr_t fp, uintptr_t sp)
{
    const struct rguard__thread *t = rguard__self();
    return t->stack_low != 0 && sp >= t->stack_low + RGUARD__STACK_GUARD_MAX && fp >= sp &&
           fp < t->stack_high - sizeof(uintptr_t) && t->stack_high - sp < RGUARD__STACK_MAX &&
           !rguard__valgrind;
}

/* Returns a copy of the frame at @fp, read with process_vm_readv(2), or NULL if it is
 * unreadable. */
RGUARD__RAW static const uintptr_t *copy_frame(struct piece *p, uintptr_t fp)
{
    if (fp < p->at || fp + FRAME_BYTES > p->at + p->bytes) {
        struct iovec to = {p->words, sizeof p->words};
        struct iovec from = {(void *)fp, sizeof p->words};
        ssize_t got =
            rguard__vm_readv ? process_vm_readv((pid_t)rguard__tid(), &to, 1, &from, 1, 0) : -1;
        if (got < FRAME_BYTES) {
            return NULL;
        }
        p->at = fp;
        p->bytes = (size_t)got;
    }
    return &p->words[(fp - p->at) / sizeof(uintptr_t)];
}

RGUARD__RAW uint32_t rguard__backtrace(uint64_t *frames, uint32_t cap, uintptr_t pc, uintptr_t fp,
                                       uintptr_t sp)
{
    uint32_t n = 0;
    if (pc != 0) {
        frames[n++] = pc;
    }
    struct piece piece;
    piece.at = piece.bytes = 0;
    while (n < cap && fp != 0 && fp % sizeof(uintptr_t) == 0) {
        const uintptr_t *frame = on_stack(fp, sp) ? (const uintptr_t *)fp : copy_frame(&piece, fp);
        if (frame == NULL || frame[RETURN_ADDRESS] == 0) {
            break;
        }
        frames[n++] = rguard__without_signature(frame[RETURN_ADDRESS]);
        uintptr_t next = frame[CALLERS_FP];
        fp = next > fp && next - fp <= RGUARD__FRAME_MAX ? next : 0;
    }
    return n;
}

uint32_t rguard__backtrace_own(uint64_t *frames, uint32_t cap, uintptr_t pc)
{
    uint64_t all[RGUARD_VIOLATION_FRAMES + OWN_FRAMES];
    uintptr_t fp = (uintptr_t)__builtin_frame_address(0);
    uint32_t n = rguard__backtrace(all, RGUARD_VIOLATION_FRAMES + OWN_FRAMES, 0, fp, fp);
    uint32_t skip = 0;
    while (skip < n && all[skip] != pc) {
        skip++;
    }
    if (n == 0) { /* stacks cannot be read here, so report the caller at least */
        all[n++] = pc;
    }
    skip = skip < n ? skip : 0;
    n = n - skip < cap ? n - skip : cap;
    memcpy(frames, all + skip, n * sizeof frames[0]);
    return n;
}
