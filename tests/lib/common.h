/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_COMMON_H
#define RGUARD_TEST_COMMON_H

/* Tests of several layers share these small helpers, which need neither cmocka nor the library. */
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/prctl.h>

/* Advances the xorshift generator @seed, which must not be 0, and returns its new value. */
static inline uint64_t next_random(uint64_t *seed)
{
    *seed ^= *seed << 13;
    *seed ^= *seed >> 7;
    *seed ^= *seed << 17;
    return *seed;
}

/* This is the apply function of an engine that ignores every command. */
static inline int no_apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)cmd, (void)len, (void)result;
    return 0;
}

/* Makes the system call @call fail with @err in this thread from now on. Returns false if
 * seccomp is not available. */
static inline bool refuse_call(long call, int err)
{
    struct sock_filter code[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, (unsigned)call, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | (unsigned)err),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog prog = {sizeof code / sizeof code[0], code};
    return prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0 &&
           prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &prog) == 0;
}

#endif
