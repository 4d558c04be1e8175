/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_TOOL_H
#define RGUARD_FP_TOOL_H

/* rguard-fp is the client of the control socket. None of its code is part of the library.
 *
 *     rguard-fp.c -> request.c: builds it -> connection.c: sends it -> show.c: prints the reply
 *                '-> plan.c, replay.c: without a process
 *
 * A function of type int returns an exit code, and has printed any error to stderr. */
#include "failpoints/language/language.h"
#include "guard/tool/json.h"

/* These are the exit codes of rguard-fp, which usage() explains. */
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

/* These are the options that come before the command: -s, -d, -n and --json. */
struct options
{
    const char *socket;
    const char *dir;
    const char *nodes;
    bool json;
};

/* ---- commands: argv[0] is the command's word ------------------------------------------------- */

/* Runs a command that is sent to running processes, such as set, list or wait. */
int fp_tool_request(const struct options *o, int argc, char **argv);

/* Prints a schedule of faults that is generated from a seed. */
int fp_tool_plan(const struct options *o, int argc, char **argv);

/* Prints the config that repeats the faults of a journal. */
int fp_tool_replay(const struct options *o, int argc, char **argv);

/* Prints the records of a journal. */
int fp_tool_journal(const struct options *o, int argc, char **argv);

/* ---- connection.c ---------------------------------------------------------------------------- */

/* Writes the path of the control socket, from -s or RGUARD_FAILPOINTS_SOCK, to @path. */
int fp_tool_find_socket(const struct options *o, char *path, size_t cap);
/* Sends the words of @argv as one request, and stores the reply, without its newline, in @reply. It
 * waits for the reply for 10 s plus @timeout_ms. */
int fp_tool_exchange(const char *path, int argc, char **argv, int64_t timeout_ms,
                     struct fp_buf *reply);

/* ---- show.c ---------------------------------------------------------------------------------- */

/* Prints the successful @reply to the command @word. @node names its sender, or is "" if only one
 * process was asked. */
void fp_tool_show(const char *word, const char *node, const json_object *reply);

/* Prints an error @reply to the command @argv, and returns the matching exit code. */
int fp_tool_show_error(const json_object *reply, const char *node, int argc, char **argv);

/* Prints a syntax error's @message, and the part of @text that it points at. */
void fp_tool_show_spec_error(const char *command, const char *text, const char *message,
                             size_t offset, size_t length);

/* ---- json.c ---------------------------------------------------------------------------------- */

/* Parses the first JSON value in @text, which the caller releases with json_object_put(). On an
 * error it prints @name and the line, and returns NULL. */
json_object *fp_json_parse(const char *name, const char *text);
/* Returns the value of @key as one line, with blanks for control bytes, or "" if there is none. */
const char *fp_json_text(const json_object *object, const char *key);
/* Returns element @i of the array that is the value of @key, or NULL. */
json_object *fp_json_at(const json_object *object, const char *key, size_t i);

/* ---- input.c --------------------------------------------------------------------------------- */

/* Parses all of @text as a decimal number up to @most. Otherwise it prints an error about @what,
 * and returns false. */
bool fp_tool_number(const char *what, const char *text, uint64_t most, uint64_t *value);
/* Parses a duration such as 10s, 500ms or 250 (ms), or prints an error and returns false. */
bool fp_tool_duration(const char *what, const char *text, int64_t *ms);
/* Returns the NUL-terminated contents of a file of at most @max bytes, which the caller frees.
 * Otherwise it prints an error, and returns NULL. */
char *fp_tool_read_file(const char *path, size_t max, size_t *len);

#endif
