/* SPDX-License-Identifier: Apache-2.0 */
/* The file of a program or a library, in which the name of a function is looked up. */
#include "fuzz.h"

#include "guard/violation/crash.h"

#include <string.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const char *file = (const char *)data, *name = rguard__elf_function(data, size, 0);
    RGUARD_ASSERT(name == NULL || (name >= file && name + strlen(name) < file + size));
    return 0;
}
