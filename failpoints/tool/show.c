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

static uint64_t number(const char *reply, const char *key)
{
    return strtoull(fp_json_member(reply, key), NULL, 10);
}

static bool has_words(const char *object, const char *key)
{
    return *fp_json_first(object, key) == '"';
}

/* A blank before each. */
static void show_words(const char *object, const char *key)
{
    for (const char *p = fp_json_first(object, key); *p == '"'; p = fp_json_next(p)) {
        char word[FP_MAX_NAME + 1];
        printf(" %s", fp_json_unquote(p, word, sizeof word));
    }
}

static void show_order(const char *site)
{
    if (has_words(site, "waits_for")) {
        printf("  waits for");
        show_words(site, "waits_for");
    }
}

static void show_site(const char *site)
{
    char name[FP_MAX_NAME + 1];
    char desc[256];
    char file[256];
    char spec[512];
    fp_json_unquote(fp_json_member(site, "name"), name, sizeof name);
    fp_json_unquote(fp_json_member(site, "desc"), desc, sizeof desc);
    fp_json_unquote(fp_json_member(site, "file"), file, sizeof file);
    fp_json_unquote(fp_json_member(site, "program"), spec, sizeof spec);
    printf("%-24s %s:%" PRIu64 "  %s\n", name, file, number(site, "line"), desc);
    if (has_words(site, "can")) {
        printf("%-24s can also", "");
        show_words(site, "can");
        putchar('\n');
    }
    if (spec[0] != '\0' || number(site, "hits") > 0 || has_words(site, "waits_for")) {
        printf("%-24s %s  hits %" PRIu64 "  fired %" PRIu64, "", spec[0] != '\0' ? spec : "off",
               number(site, "hits"), number(site, "fired"));
        show_order(site);
        putchar('\n');
    }
}

static void show_list(const char *reply)
{
    size_t n = 0;
    for (const char *p = fp_json_first(reply, "sites"); *p == '{'; p = fp_json_next(p), n++) {
        show_site(p);
    }
    printf(n == 0 ? "no sites\n"
                  : "every site can: off sleep delay yield pause hang print count panic abort exit "
                    "kill break callback\n");
}

static void show_stat(const char *reply)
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
    show_order(reply);
    putchar('\n');
}

void fp_tool_show(const char *word, const char *node, const char *reply)
{
    const char *colon = *node != '\0' ? ": " : "";
    if (strcmp(word, "list") == 0) {
        printf("%s%s", node, *node != '\0' ? ":\n" : "");
        show_list(reply);
    } else if (strcmp(word, "stat") == 0) {
        printf("%s%s", node, colon);
        show_stat(reply);
    } else if (strcmp(word, "seed") == 0) {
        char seed[32];
        printf("%s%s%s\n", node, colon,
               fp_json_unquote(fp_json_member(reply, "seed"), seed, sizeof seed));
    } else if (strcmp(word, "release") == 0) {
        const char *n = fp_json_member(reply, "released");
        printf("%s%sreleased %.*s\n", node, colon, (int)strcspn(n, ",}"), n);
    }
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
    bool ends_in_spec = argc == (strcmp(argv[0], "configure") == 0 ? 2 : 3);
    if (ends_in_spec && *fp_json_member(reply, "offset") != '\0') {
        fp_tool_complain_spec(argv[0], argv[argc - 1], message, number(reply, "offset"),
                              number(reply, "length"));
    } else {
        fprintf(stderr, "rguard-fp: %s%s%s: %s\n", node, *node != '\0' ? ": " : "",
                argc > 1 ? argv[1] : argv[0], message);
    }
    return exit_code(code);
}
