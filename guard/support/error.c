/* SPDX-License-Identifier: Apache-2.0 */
/* Error texts, the library's version, and the report of a failed assertion. Every layer uses
 * these. */
#include "guard/support/output.h"
#include "guard/support/testing.h"

#include <raftguard/error.h>

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

const char *rguard_version(void)
{
    return RGUARD_VERSION_STRING;
}

const char *rguard_strerror(int err)
{
    switch (err) {
        case 0:
            return "success";
#define RGUARD_ERROR_TEXT(name, value, text) \
    case name:                               \
        return text;
            RGUARD_ERRORS(RGUARD_ERROR_TEXT)
#undef RGUARD_ERROR_TEXT
        default:
            break;
    }
    const char *text = err < 0 ? strerrordesc_np(-err) : NULL;
    return text != NULL ? text : "unknown error";
}

const char *rguard_err_name(int err)
{
    switch (err) {
        case 0:
            return "OK";
#define RGUARD_ERROR_NAME(name, value, text) \
    case name:                               \
        return #name;
            RGUARD_ERRORS(RGUARD_ERROR_NAME)
#undef RGUARD_ERROR_NAME
        default:
            break;
    }
    const char *name = err < 0 ? strerrorname_np(-err) : NULL;
    return name != NULL ? name : "UNKNOWN";
}

/* This function must stay async-signal-safe. */
void rguard__assert_failed(const char *file, int line, const char *expr)
{
    char digits[12];
    char *p = digits + sizeof digits - 1;
    *p = '\0';
    do {
        *--p = (char)('0' + line % 10);
        line /= 10;
    } while (line > 0);
    const char *const words[] = {"raftguard: assertion failed: ", file, ":", p, ": ", expr, "\n"};
    rguard__output(words, sizeof words / sizeof words[0], true);
    abort();
}
