/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_FAULTS_H
#define KV_FAULTS_H

#include <raftguard/guard.h>

/* Where the deeds of kv/stray strike; see faults.c. */
struct kv_fault_targets
{
    rguard_arena *nodes, *values;
    const volatile unsigned char *value; /* just stored; NULL: empty */
    size_t value_len;
    volatile char *sealed;    /* a byte that no window may write */
    volatile char *elsewhere; /* a byte of the table that this command has no business with */
};

/* kv/stray: oob_read, use_after_free, canary_smash, sealed_write, undeclared_write, stack_overflow,
 * wild_pointer; anything else does nothing. */
void kv_inject_fault(const struct kv_fault_targets *s);
/* kv/apply, on a slot of @values or NULL. */
void kv_inject_in_value(rguard_arena *values, void *slot, size_t len);
/* kv/errs: @len, or one less. */
size_t kv_inject_wrong_length(size_t len);
/* kv/rest */
void kv_inject_idle_damage(void *value, size_t len);

#endif
