/* SPDX-License-Identifier: Apache-2.0 */
/* The accesses of bug.h. Bytes are reached through volatile pointers, and so are the functions of
 * the C library. The other end of a copy is a static buffer, so that only one end is on the heap. */
#include "bug.h"
#include "engine.h"

#include <stdlib.h>
#include <string.h>

namespace {

char buffer[BUG_MAX_BYTES];

void *(*volatile const call_memcpy)(void *, const void *, size_t) = memcpy;
void *(*volatile const call_memset)(void *, int, size_t) = memset;
char *(*volatile const call_strcpy)(char *, const char *) = strcpy;

template <char byte>
void store(char *at, size_t count)
{
    for (volatile char *p = at; p != at + count; p++) {
        *p = byte;
    }
}

void load(char *at, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        buffer[i] = static_cast<volatile char *>(at)[i];
    }
}

/* Returns a string that has @count bytes with its NUL. */
const char *text(size_t count)
{
    memset(buffer, 'x', count - 1);
    buffer[count - 1] = '\0';
    return buffer;
}

const struct
{
    const char *name;
    bug_access *access;
} accesses[] = {
    {"store", store<'x'>},
    {"zero", store<'\0'>},
    {"load", load},
    {"memcpy", [](char *at, size_t count) { call_memcpy(at, text(count + 1), count); }},
    {"memset", [](char *at, size_t count) { call_memset(at, 'x', count); }},
    {"strcpy", [](char *at, size_t count) { call_strcpy(at, text(count)); }},
    {"memcpy-from", [](char *at, size_t count) { call_memcpy(buffer, at, count); }},
    {"free", [](char *at, size_t) { free(at); }},
    {"engine-free", [](char *at, size_t) { engine_free(at); }},
};

} /* namespace */

bug_access *bug_named(const char *name)
{
    for (const auto &each : accesses) {
        if (strcmp(each.name, name) == 0) {
            return each.access;
        }
    }
    return nullptr;
}

char *bug_new_array(size_t len)
{
    return new char[len]();
}
