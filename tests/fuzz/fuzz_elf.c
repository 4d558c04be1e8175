/* SPDX-License-Identifier: Apache-2.0 */
/* The file of a program or a library, in which the name of a function is looked up, and what
 * addr2line prints about such a file. The same text is also taken for a mangled name. */
#include "fuzz.h"

#include "guard/violation/crash.h"
#include "guard/violation/stack.h"
#include "guard/violation/text.h"

#include <stdlib.h>
#include <string.h>

static void parse_sources(const char *data, size_t size)
{
    char *text = strndup(size > 0 ? data : "", size);
    const char *end = text + strlen(text);
    struct rguard__source s;
    for (const char *at = text; rguard__next_source(&at, &s);) {
        RGUARD_ASSERT(s.function + s.function_len < s.line && s.line + s.line_len <= at);
        RGUARD_ASSERT(at <= end);
    }
    char name[64];
    rguard__put_demangled(&(struct rguard__text){name, sizeof name, 0}, text);
    free(text);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const char *file = (const char *)data, *name = rguard__elf_function(data, size, 0);
    RGUARD_ASSERT(name == NULL || (name >= file && name + strlen(name) < file + size));
    parse_sources(file, size);
    return 0;
}
