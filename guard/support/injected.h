/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_INJECTED_H
#define RGUARD_GUARD_INJECTED_H

/* The failpoints tell the guard that a fault is theirs, and no bug of the program. */

/* True if a failpoint has fired on this thread since its last apply or read began. */
extern __thread volatile bool rguard__has_injected
    __attribute__((tls_model("initial-exec"), visibility("hidden")));

#endif
