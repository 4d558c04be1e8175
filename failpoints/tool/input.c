/* SPDX-License-Identifier: Apache-2.0 */
/* Reads the user's numbers, durations and files. Each function prints its own error message. */
#include "failpoints/tool/tool.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

bool fp_tool_number(const char *what, const char *text, uint64_t most, uint64_t *value)
{
    if (!rguard__fp_number(text, most, value)) {
        fprintf(stderr, "rguard-fp: %s: \"%s\" is not a number from 0 to %" PRIu64 "\n", what, text,
                most);
        return false;
    }
    return true;
}

bool fp_tool_duration(const char *what, const char *text, int64_t *ms)
{
    int64_t ns;
    if (!rguard__fp_duration(text, &ns)) {
        fprintf(stderr, "rguard-fp: %s: \"%s\" is not a duration such as 10s or 500ms\n", what,
                text);
        return false;
    }
    *ms = (ns + 999999) / 1000000;
    return true;
}

char *fp_tool_read_file(const char *path, size_t max, size_t *len)
{
    FILE *f = fopen(path, "re");
    char *text = f == NULL ? NULL : malloc(max + 1);
    if (text == NULL) {
        fprintf(stderr, "rguard-fp: %s: %s\n", path, strerror(errno));
        goto out;
    }
    *len = fread(text, 1, max, f);
    text[*len] = '\0';
    if (ferror(f) || fgetc(f) != EOF) {
        fprintf(stderr, "rguard-fp: %s: %s\n", path, ferror(f) ? "cannot be read" : "too long");
        free(text);
        text = NULL;
    }
out:
    if (f != NULL) {
        fclose(f);
    }
    return text;
}
