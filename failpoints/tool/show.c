/* SPDX-License-Identifier: Apache-2.0 */
/* A reply, for people: a table, a line, or what was wrong and where. */
#include "failpoints/tool/tool.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* The text around the place, and carets under it. Bytes that would move the cursor become spaces.
 */
static void point_at(const char *text, size_t offset, size_t length)
{
    enum { BEFORE = 40, WIDTH = 76 };
    size_t len = strlen(text);
    offset = offset < len ? offset : len;
    size_t from = offset > BEFORE ? offset - BEFORE : 0;
    fprintf(stderr, "  ");
    for (size_t i = from; i < len && i < from + WIDTH; i++) {
        fputc(text[i] >= 0x20 && text[i] < 0x7f ? text[i] : ' ', stderr);
    }
    fprintf(stderr, "\n  %*s^", (int)(offset - from), "");
    for (size_t i = offset + 1; i < offset + length && i < len && i < from + WIDTH; i++) {
        fputc('~', stderr);
    }
    fputc('\n', stderr);
}

void fp_tool_complain_spec(const char *command, const char *text, const char *message,
                           size_t offset, size_t length)
{
    fprintf(stderr, "rguard-fp: %s: col %zu: %s\n", command, offset + 1, message);
    point_at(text, offset, length);
}

/* The strings of a list, a blank before each. */
static void show_words(const char *p)
{
    for (p += *p == '['; *p == '"'; p += *p == ',') {
        char word[FP_MAX_NAME + 1];
        printf(" %s", fp_json_unquote(p, word, sizeof word));
        p = fp_json_skip_string(p);
    }
}

static void show_order(const char *site, const char *before)
{
    const char *names = fp_json_member(site, "waits_for");
    if (names[0] == '[' && names[1] == '"') {
        printf("%swaits for", before);
        show_words(names);
    }
}

void fp_tool_show_list(const char *reply)
{
    const char *p = fp_json_member(reply, "sites");
    p += *p == '[';
    size_t n = 0;
    while (*p == '{') {
        char name[FP_MAX_NAME + 1];
        char desc[256];
        char file[256];
        char spec[512];
        fp_json_unquote(fp_json_member(p, "name"), name, sizeof name);
        fp_json_unquote(fp_json_member(p, "desc"), desc, sizeof desc);
        fp_json_unquote(fp_json_member(p, "file"), file, sizeof file);
        fp_json_unquote(fp_json_member(p, "program"), spec, sizeof spec);
        printf("%-24s %s:%" PRIu64 "  %s\n", name, file,
               (uint64_t)strtoull(fp_json_member(p, "line"), NULL, 10), desc);
        if (strncmp(fp_json_member(p, "can"), "[\"", 2) == 0) {
            printf("%-24s can also", "");
            show_words(fp_json_member(p, "can"));
            putchar('\n');
        }
        uint64_t hits = strtoull(fp_json_member(p, "hits"), NULL, 10);
        uint64_t fired = strtoull(fp_json_member(p, "fired"), NULL, 10);
        bool ordered = fp_json_member(p, "waits_for")[1] == '"';
        if (spec[0] != '\0' || hits > 0 || ordered) {
            printf("%-24s %s  hits %" PRIu64 "  fired %" PRIu64, "", spec[0] != '\0' ? spec : "off",
                   hits, fired);
            show_order(p, "  ");
            putchar('\n');
        }
        p = fp_json_skip(p);
        p += *p == ',';
        n++;
    }
    printf(n == 0 ? "no sites\n"
                  : "every site can: off sleep delay yield pause hang print count panic abort exit "
                    "kill break callback\n");
}

static uint64_t number(const char *reply, const char *key)
{
    return strtoull(fp_json_member(reply, key), NULL, 10);
}

void fp_tool_show_stat(const char *reply)
{
    char name[FP_MAX_NAME + 1];
    char spec[512];
    fp_json_unquote(fp_json_member(reply, "name"), name, sizeof name);
    fp_json_unquote(fp_json_member(reply, "program"), spec, sizeof spec);
    printf("%s  %s  hits %" PRIu64 "  fired %" PRIu64 "  last_ns %" PRIu64, name,
           spec[0] != '\0' ? spec : "off", number(reply, "hits"), number(reply, "fired"),
           number(reply, "last_ns"));
    if (number(reply, "paused") > 0) {
        printf("  paused %" PRIu64 "  released %" PRIu64 "  paused_now %" PRIu64,
               number(reply, "paused"), number(reply, "released"), number(reply, "paused_now"));
    }
    show_order(reply, "  ");
    putchar('\n');
}

static int exit_code(const char *code)
{
    static const struct
    {
        const char *name;
        int exit;
    } codes[] = {{"RGUARD_ESPEC", CODE_SPEC},       {"RGUARD_ETOOBIG", CODE_SPEC},
                 {"RGUARD_EUNKNOWN", CODE_UNKNOWN}, {"RGUARD_EREFUSED", CODE_REFUSED},
                 {"RGUARD_ENOTSUP", CODE_ABSENT},   {"RGUARD_ECANCELED", CODE_DISARMED},
                 {"ETIMEDOUT", CODE_TIMEOUT}};
    for (size_t i = 0; i < sizeof codes / sizeof *codes; i++) {
        if (strcmp(codes[i].name, code) == 0) {
            return codes[i].exit;
        }
    }
    return CODE_FAILED;
}

int fp_tool_show_error(const char *reply, const char *node, int argc, char **argv)
{
    char code[64];
    char message[256];
    fp_json_unquote(fp_json_member(reply, "code"), code, sizeof code);
    fp_json_unquote(fp_json_member(reply, "error"), message, sizeof message);
    const char *offset = fp_json_member(reply, "offset");
    if (*offset != '\0' && strcmp(argv[0], "configure") == 0 && argc == 2) {
        fp_tool_complain_spec(argv[0], argv[1], message, strtoul(offset, NULL, 10),
                              strtoul(fp_json_member(reply, "length"), NULL, 10));
    } else if (*offset != '\0' && argc == 3) {
        fp_tool_complain_spec(argv[0], argv[2], message, strtoul(offset, NULL, 10),
                              strtoul(fp_json_member(reply, "length"), NULL, 10));
    } else {
        fprintf(stderr, "rguard-fp: %s%s%s: %s\n", node, *node != '\0' ? ": " : "",
                argc > 1 ? argv[1] : argv[0], message);
    }
    return exit_code(code);
}
