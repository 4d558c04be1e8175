/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_FAULTS_H
#define KV_FAULTS_H

#include <raftguard/guard.h>

/* The memory that the faults of the failpoint kv/stray hit. */
struct kv_fault_targets
{
    rguard_arena *nodes, *values;
    /* This value was just stored. It may be NULL. */
    const volatile unsigned char *value;
    size_t value_len;
    volatile char *sealed;    /* No window may write this byte. */
    volatile char *elsewhere; /* The running command has not declared this byte. */
};

/* Commits the memory error that the failpoint kv/stray names: oob_read, use_after_free, underrun,
 * canary_smash, sealed_write, undeclared_write, stack_overflow or wild_pointer. Other names do
 * nothing. */
void kv_inject_fault(const struct kv_fault_targets *s);

/* Runs the failpoint kv/apply on @slot, a value in @values or in its node, or NULL. */
void kv_inject_in_value(rguard_arena *values, void *slot, size_t len);

/* Returns @len, or one less if the failpoint kv/errs fires. */
size_t kv_inject_wrong_length(size_t len);

/* Runs the failpoint kv/rest, which damages a value that no entry is writing. */
void kv_inject_idle_damage(void *value, size_t len);

#endif
