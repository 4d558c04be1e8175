/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_FAULTS_H
#define KV_FAULTS_H

#include <raftguard/guard.h>

/* Where the deeds of kv/stray strike; see faults.c. */
struct kv_stray
{
    rguard_arena *nodes, *values;
    const volatile unsigned char *value; /* just stored; NULL: empty */
    size_t value_len;
    volatile char *sealed;    /* a byte that no window may write */
    volatile char *elsewhere; /* a byte of the table that this command has no business with */
};

/* kv/stray: oob_read, use_after_free, canary_smash, sealed_write, undeclared_write, stack_overflow,
 * wild_pointer; anything else does nothing. */
void kv_stray(const struct kv_stray *s);
/* kv/apply, on a slot of @values or NULL. */
void kv_stray_in_value(rguard_arena *values, void *slot, size_t len);
/* kv/errs: @len, or one less. */
size_t kv_stray_length(size_t len);
/* kv/rest */
void kv_stray_at_rest(void *value, size_t len);

#endif
