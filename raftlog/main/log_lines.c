/* SPDX-License-Identifier: Apache-2.0 */

/* The node's log. Each line is one write, so the lines of nodes that share a terminal do not mix.
 * rguard_log_stderr() escapes its control characters, and drops and counts it if the reader has stalled. */

#include "log_lines.h"

#include <errno.h>
#include <raftguard/raftlog.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <time.h>

static const char *program;
static unsigned long long node;

void log_set_program(const char *name)
{
    program = name;
}

const char *log_program(void)
{
    return program != NULL ? program : program_invocation_short_name;
}

void log_set_node(unsigned long long id)
{
    node = id;
}

void log_plain(const char *fmt, ...)
{
    char line[4096];
    const size_t at = (size_t)snprintf(line, sizeof line, "%.64s: ", log_program());
    va_list ap;
    va_start(ap, fmt);
    (void)vsnprintf(line + at, sizeof line - at, fmt, ap);
    va_end(ap);
    rguard_log_stderr(NULL, RGUARD_LOG_ERROR, line);
}

int log_complain(int code, const char *what, const char *why)
{
    log_plain("%s: %s", what, why);
    return code;
}

void log_say(int level, const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    log_vsay(level, fmt, ap);
    va_end(ap);
}

void log_vsay(int level, const char *fmt, va_list ap)
{
    static const char *const names[] = {"debug", "info", "warning", "error"};
    char line[1024];
    struct timespec now;
    struct tm tm;
    clock_gettime(CLOCK_REALTIME, &now);
    gmtime_r(&now.tv_sec, &tm);
    size_t at = strftime(line, sizeof line, "%Y-%m-%dT%H:%M:%S", &tm);
    at += (size_t)snprintf(line + at, sizeof line - at,
                           ".%03ldZ %.64s[%llu] %s: ", now.tv_nsec / 1000000, log_program(), node,
                           names[level & 3]);
    (void)vsnprintf(line + at, sizeof line - at, fmt, ap); /* A longer line is cut. */
    rguard_log_stderr(NULL, level, line);
}
