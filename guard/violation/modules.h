/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_MODULES_H
#define RGUARD_GUARD_MODULES_H

/* A module is the program or one of its shared libraries. An address in one is named by the module
 * and an offset, which stay the same wherever the module is loaded. */
#include <stdint.h>

#pragma GCC visibility push(hidden)

/* A module is named by a hash of its build id or of its path. The first is the same on every
 * machine. The second can be found in a signal handler. */
enum rguard__module_key { RGUARD__BY_BUILD, RGUARD__BY_PATH };

struct rguard__code_location
{
    /* The module is 0 for an address that lies in none. */
    uint64_t module, offset;
};

/* These two return the location of @address. The second is signal-safe. */
struct rguard__code_location rguard__locate_by_build(uintptr_t address);
struct rguard__code_location rguard__locate_by_path(uintptr_t address);

/* Returns the address of the location @at in this process, or 0 if no such module is loaded. */
uintptr_t rguard__code_address(struct rguard__code_location at, enum rguard__module_key key);

/* Returns a hash of the builds of the program and of the module that contains @address. */
uint64_t rguard__build_with(uintptr_t address);

#pragma GCC visibility pop

#endif
