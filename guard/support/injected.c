/* SPDX-License-Identifier: Apache-2.0 */
/* The variable has a file of its own, so that the failpoints need no more of the guard. */
#include "guard/support/injected.h"

__thread volatile bool rguard__has_injected __attribute__((tls_model("initial-exec")));
