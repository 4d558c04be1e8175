/* SPDX-License-Identifier: Apache-2.0 */
/* Deliberate memory errors, which either engine commits when a failpoint asks for one.
 * rguard-converge uses them to measure recovery.
 *
 *     fp set kv/stray '1*return(use_after_free)'          once
 *     fp set kv/stray 'return(underrun)[index>=500]'      in each entry from 500 on, as a real bug
 *
 * Without the filter, a fault also strikes the older entries that a reload replays.
 *
 * Invariant: each fault is one that a real bug could cause, and ordinary code commits it inside the
 * window. Only raftguard's detectors can find it, so it goes unnoticed if the one that it needs is
 * off. */
#include "faults.h"

#include <raftguard/failpoint.h>
#include <raftguard/plant.h>
#include <string.h>

/* Recurses with frames of 4 KiB until the stack overflows. */
static __attribute__((noinline)) int descend(volatile char *above, unsigned depth)
{
    volatile char frame[4096];
    frame[0] = above[0];
    frame[sizeof frame - 1] = (char)depth;
    return depth == 0 ? 0 : descend(frame, depth - 1) + frame[sizeof frame - 1];
}

/* Writes to a slot after freeing it. */
static void use_after_free(const struct kv_fault_targets *s)
{
    void *slot = NULL;
    if (rguard_alloc(s->values, 64, &slot) == 0 && rguard_free(s->values, slot) == 0) {
        *(volatile char *)slot = 1;
    }
}

/* Writes the bytes before a slot, like a header that is added in front without room for it. */
static void underrun(const struct kv_fault_targets *s)
{
    void *slot = NULL;
    if (rguard_alloc(s->values, s->value_len + 1, &slot) == 0) {
        ((volatile char *)slot)[-1] = '\r';
        ((volatile char *)slot)[-2] = '\n';
        (void)rguard_free(s->values, slot);
    }
}

/* Frees a working copy of the @len bytes in @slot twice, like an error path that cleans up and falls
 * through. Outside a window the arena only refuses the second free. A common allocator would hand
 * one block out twice instead, so there @slot is freed although the caller links it. */
static void double_free(rguard_arena *values, void *slot, size_t len)
{
    void *copy = NULL;
    if (rguard_alloc(values, len, &copy) == 0) {
        memcpy(copy, slot, len);
        (void)rguard_free(values, copy);
        if (rguard_free(values, copy) != 0) {
            (void)rguard_free(values, slot);
        }
    }
}

/* Writes one byte past a slot, like a forgotten string terminator. The free finds it. */
static void canary_smash(const struct kv_fault_targets *s)
{
    void *slot = NULL;
    if (rguard_alloc(s->nodes, 40, &slot) == 0) {
        ((volatile char *)slot)[40] = 0;
        (void)rguard_free(s->nodes, slot);
    }
}

static bool is(const char *fault, const char *name)
{
    return strcmp(fault, name) == 0;
}

void kv_inject_fault(const struct kv_fault_targets *s)
{
    RGUARD_FP_PLANT();
    void *slot = NULL;
    if (RGUARD_FP_IF("kv/stale", "the engine reads a slot that it has freed") &&
        rguard_alloc(s->values, 64, &slot) == 0 && rguard_free(s->values, slot) == 0) {
        (void)*(volatile char *)slot;
    }
    const char *fault =
        RGUARD_FP_TEXT("kv/stray", "a value was stored; the engine errs (faults.c)");
    if (fault == NULL) {
        return;
    }
    if (is(fault, "oob_read") && s->value != NULL) {
        (void)s->value[s->value_len];
    } else if (is(fault, "use_after_free")) {
        use_after_free(s);
    } else if (is(fault, "underrun")) {
        underrun(s);
    } else if (is(fault, "canary_smash")) {
        canary_smash(s);
    } else if (is(fault, "sealed_write")) {
        *s->sealed = 1;
    } else if (is(fault, "undeclared_write")) {
        *s->elsewhere ^= 1;
    } else if (is(fault, "stack_overflow")) {
        volatile char top[1] = {1};
        (void)descend(top, 1u << 20);
    } else if (is(fault, "wild_pointer")) {
        *(volatile char *)(uintptr_t)(16 + (s->value_len & 7)) = 1;
    }
}

void kv_inject_in_value(rguard_arena *values, void *slot, size_t len)
{
    if (slot != NULL &&
        RGUARD_FP_MUTATE("kv/apply", "a value was stored, the table does not know it yet",
                         RGUARD_FP_CAN_DOUBLE_FREE, slot, len) == RGUARD_FP_DOUBLE_FREE) {
        double_free(values, slot, len);
    }
}

size_t kv_inject_wrong_length(size_t len)
{
    const bool errs = RGUARD_FP_IF(
        "kv/errs", "a wrong result, with all sums right: only the other replicas can tell");
    return errs && len > 0 ? len - 1 : len;
}

void kv_inject_idle_damage(void *value, size_t len)
{
    (void)RGUARD_FP_DAMAGE("kv/rest", "a value that nobody writes, after a scrub of all", 0, value,
                           len);
}
