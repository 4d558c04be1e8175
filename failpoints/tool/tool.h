/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_TOOL_H
#define RGUARD_FP_TOOL_H

/* rguard-fp, the other end of the control socket. None of this is part of the library.
 *
 *     rguard-fp.c -> request.c: which line, to whom -> connection.c: the socket -> show.c: the reply
 *                '-> plan.c, replay.c: without a process
 *
 * A function that returns int returns an exit code, and has said on stderr what was wrong. */
#include "failpoints/language/language.h"

#include <json-c/json.h>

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

/* ---- commands: argv[0] is the command's word ------------------------------------------------- */

int fp_tool_request(const struct options *o, int argc, char **argv);
int fp_tool_plan(const struct options *o, int argc, char **argv);
int fp_tool_replay(const struct options *o, int argc, char **argv);
int fp_tool_journal(const struct options *o, int argc, char **argv);

/* ---- connection.c ---------------------------------------------------------------------------- */

int fp_tool_find_socket(const struct options *o, char *path, size_t cap);
/* The words as one line there, one line back: @reply has it without its LF. @timeout_ms is what
 * the process may take beyond the usual. */
int fp_tool_exchange(const char *path, int argc, char **argv, int64_t timeout_ms,
                     struct fp_buf *reply);

/* ---- show.c ---------------------------------------------------------------------------------- */

/* @node: who said so, "" when only one was asked. */
void fp_tool_show(const char *word, const char *node, const json_object *reply);
int fp_tool_show_error(const json_object *reply, const char *node, int argc, char **argv);
void fp_tool_show_spec_error(const char *command, const char *text, const char *message,
                             size_t offset, size_t length);

/* ---- json.c ---------------------------------------------------------------------------------- */

/* The first value in @text, for json_object_put(). NULL after a complaint about @name, with the
 * line. */
json_object *fp_json_parse(const char *name, const char *text);
/* The value of @key as one line: its control bytes become blanks. "" when there is none. */
const char *fp_json_text(const json_object *object, const char *key);
/* Element @i of the array that is the value of @key, or NULL. */
json_object *fp_json_at(const json_object *object, const char *key, size_t i);

/* ---- input.c --------------------------------------------------------------------------------- */

/* A decimal number up to @most, whole; false after a complaint. */
bool fp_tool_number(const char *what, const char *text, uint64_t most, uint64_t *value);
/* 10s, 500ms, 250 (ms). */
bool fp_tool_duration(const char *what, const char *text, int64_t *ms);
/* The whole file, NUL at its end; NULL after a complaint. */
char *fp_tool_read_file(const char *path, size_t max, size_t *len);

#endif
