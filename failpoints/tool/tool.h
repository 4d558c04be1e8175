/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FAILPOINT_TOOL_INTERNAL_H
#define RGUARD_FAILPOINT_TOOL_INTERNAL_H

/* The files of rguard-fp. None of them is part of the library. */
#include "failpoints/language/language.h"

enum code {
    CODE_OK = 0,
    CODE_FAILED = 1,
    CODE_SPEC = 2,
    CODE_UNKNOWN = 3,
    CODE_TIMEOUT = 4,
    CODE_GONE = 5,
    CODE_REFUSED = 6,
    CODE_ABSENT = 7,
    CODE_DISARMED = 8,
    CODE_USAGE = 64
};

struct options
{
    const char *socket;
    const char *dir;
    const char *nodes;
    bool json;
};

/* tool_json.c */
const char *fp_json_skip_string(const char *p);
const char *fp_json_skip(const char *p);
/* The value of @key in the object at @p; "" when there is none. */
const char *fp_json_member(const char *p, const char *key);
/* The string at @p without quotes and escapes, cut to fit. Returns @out. */
char *fp_json_unquote(const char *p, char *out, size_t cap);

/* tool_show.c */
void fp_tool_show_list(const char *reply);
void fp_tool_show_stat(const char *reply);
/* @node: who said so, "" when only one was asked. */
int fp_tool_show_error(const char *reply, const char *node, int argc, char **argv);
void fp_tool_complain_spec(const char *command, const char *text, const char *message,
                           size_t offset, size_t length);

/* tool_ask.c */
int fp_tool_find_socket(const struct options *o, char *path, size_t cap);
int fp_tool_ask(const char *path, int argc, char **argv, int64_t patience_ms, struct fp_buf *reply);

/* tool_plan.c, tool_replay.c: what they print depends on their arguments and files alone. */
int fp_tool_plan(const struct options *o, int argc, char **argv);
int fp_tool_replay(const struct options *o, int argc, char **argv);
int fp_tool_journal(const struct options *o, int argc, char **argv);

/* A decimal number up to @most, whole; false after a complaint. */
bool fp_tool_number(const char *what, const char *text, uint64_t most, uint64_t *value);
/* 10s, 500ms, 250 (ms). */
bool fp_tool_duration(const char *what, const char *text, int64_t *ms);
/* The whole file, NUL at its end; NULL after a complaint. */
char *fp_tool_read_file(const char *path, size_t max, size_t *len);

#endif
