/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_ENVIRONMENT_H
#define RGUARD_GUARD_ENVIRONMENT_H

/* The libraries read every environment variable through this header, which `make lint` enforces.
 * The callers treat an empty setting as one that is not set.
 *
 * A program has raised privileges if it is set-user-ID or set-group-ID, or has file capabilities
 * (AT_SECURE). Its caller then has fewer rights than it has, and chooses its environment. */
#include <stdlib.h>

/* Returns the value of the variable @name. Returns NULL if that is not set, or if the program has
 * raised privileges. It neither allocates nor locks. */
static inline const char *rguard__getenv(const char *name)
{
    return secure_getenv(name);
}

#endif
