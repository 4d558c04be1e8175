/* SPDX-License-Identifier: Apache-2.0 */
/* Prints a reply for people: as a table, as a line, or as an error with its position. */
#include "failpoints/tool/tool.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Prints the text around @offset, and underlines the @length bytes there. Unprintable bytes become
 * spaces. */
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

void fp_tool_show_spec_error(const char *command, const char *text, const char *message,
                             size_t offset, size_t length)
{
    const struct fp_position at = rguard__fp_position(text, offset);
    fprintf(stderr, "rguard-fp: %s: ", command);
    if (strchr(text, '\n') != NULL) {
        fprintf(stderr, "line %zu, ", at.line);
    }
    fprintf(stderr, "col %zu: %s\n", at.column, message);
    point_at(text, offset, length);
}

static uint64_t number(const json_object *reply, const char *key)
{
    return strtoull(fp_json_text(reply, key), NULL, 10);
}

static bool has_words(const json_object *object, const char *key)
{
    return fp_json_at(object, key, 0) != NULL;
}

/* Prints the strings of the array at @key, each after a blank. */
static void show_words(const json_object *object, const char *key)
{
    for (size_t i = 0; fp_json_at(object, key, i) != NULL; i++) {
        printf(" %s", json_object_get_string(fp_json_at(object, key, i)));
    }
}

static void show_order(const json_object *site)
{
    if (has_words(site, "waits_for")) {
        printf("  waits for");
        show_words(site, "waits_for");
    }
}

static void show_site(const json_object *site)
{
    const char *name = fp_json_text(site, "name");
    const char *desc = fp_json_text(site, "desc");
    const char *file = fp_json_text(site, "file");
    const char *spec = fp_json_text(site, "program");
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

static void show_list(const json_object *reply)
{
    size_t n = 0;
    for (; fp_json_at(reply, "sites", n) != NULL; n++) {
        show_site(fp_json_at(reply, "sites", n));
    }
    printf(n == 0 ? "no sites\n"
                  : "every site can: off sleep delay yield pause hang print count panic abort exit "
                    "kill break callback\n");
}

static void show_stat(const json_object *reply)
{
    const char *name = fp_json_text(reply, "name");
    const char *spec = fp_json_text(reply, "program");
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

void fp_tool_show(const char *word, const char *node, const json_object *reply)
{
    const char *colon = *node != '\0' ? ": " : "";
    if (strcmp(word, "list") == 0) {
        printf("%s%s", node, *node != '\0' ? ":\n" : "");
        show_list(reply);
    } else if (strcmp(word, "stat") == 0) {
        printf("%s%s", node, colon);
        show_stat(reply);
    } else if (strcmp(word, "seed") == 0) {
        printf("%s%s%s\n", node, colon, fp_json_text(reply, "seed"));
    } else if (strcmp(word, "release") == 0) {
        printf("%s%sreleased %s\n", node, colon, fp_json_text(reply, "released"));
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

int fp_tool_show_error(const json_object *reply, const char *node, int argc, char **argv)
{
    const char *code = fp_json_text(reply, "code");
    const char *message = fp_json_text(reply, "error");
    bool ends_in_spec = argc == (strcmp(argv[0], "configure") == 0 ? 2 : 3);
    if (ends_in_spec && *fp_json_text(reply, "offset") != '\0') {
        fp_tool_show_spec_error(argv[0], argv[argc - 1], message, number(reply, "offset"),
                                number(reply, "length"));
    } else {
        fprintf(stderr, "rguard-fp: %s%s%s: %s\n", node, *node != '\0' ? ": " : "",
                argc > 1 ? argv[1] : argv[0], message);
    }
    return exit_code(code);
}
