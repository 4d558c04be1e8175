/* SPDX-License-Identifier: Apache-2.0 */
/* This file has the output that the commands of rguard-wal share: diagnostics and progress.
 * It also maps verdicts to exit codes, and catches interrupts. */
#include "guard/support/testing.h"
#include "raftlog/tool/wal/tool.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

volatile sig_atomic_t tool_interrupted;

static void on_interrupt(int signo)
{
    (void)signo;
    tool_interrupted = 1;
}

void tool_catch_interrupts(void)
{
    (void)signal(SIGINT, on_interrupt);
    (void)signal(SIGTERM, on_interrupt);
}

static char complaint[512];

const char *tool_complaint(void)
{
    return complaint;
}

int tool_complain(const char *what, const char *why, int code)
{
    (void)snprintf(complaint, sizeof complaint, "%s", why);
    /* The flush keeps both streams in order when they go to the same place. */
    (void)fflush(stdout);
    (void)fprintf(stderr, "rguard-wal: %s: %s\n", what, why);
    return code;
}

int tool_output_failed(const char *name, int error)
{
    static bool said;
    if (said) {
        return CODE_IO;
    }
    said = true;
    return tool_complain(name, error != 0 ? strerror(error) : "could not be written", CODE_IO);
}

int tool_code(const struct rguard_wal_report *r, int error)
{
    static const int codes[] = {CODE_CLEAN, CODE_TORN,    CODE_SUSPECT, CODE_CORRUPT,
                                CODE_IO,    CODE_FOREIGN, CODE_FOREIGN};
    RGUARD_ASSERT(error != 0 || (size_t)r->verdict < sizeof codes / sizeof codes[0]);
    return error != 0 ? CODE_IO : codes[r->verdict];
}

const char *tool_why(const char *dir, int rc, const struct rguard_wal_report *r)
{
    const char *why = r->message[0] != '\0' ? r->message : rguard_strerror(rc);
    size_t n = strlen(dir);
    if (strncmp(why, dir, n) == 0 && strncmp(why + n, ": ", 2) == 0) {
        /* The caller prints the name of the directory itself. */
        why += n + 2;
    }
    return why;
}

int tool_open_failed(const char *dir, int rc, const struct rguard_wal_report *r)
{
    bool verdict = r->verdict != RGUARD_WAL_CLEAN_END && r->verdict != RGUARD_WAL_TORN_TAIL;
    return tool_complain(dir, tool_why(dir, rc, r), verdict ? tool_code(r, 0) : CODE_IO);
}

static uint64_t now_ms(void)
{
    struct timespec ts;
    clock_gettime(CLOCK_MONOTONIC, &ts);
    return (uint64_t)ts.tv_sec * 1000 + (uint64_t)ts.tv_nsec / 1000000;
}

void tool_progress(const char *verb, uint64_t n, const char *unit)
{
    static uint64_t started, shown;
    uint64_t now = now_ms();
    started = started == 0 ? now : started;
    if (!isatty(STDERR_FILENO)) {
        return;
    }
    if (verb == NULL) {
        (void)fprintf(stderr, shown != 0 ? "\r\033[K" : "");
    } else if (now - started > 1000 && now - shown > 200) {
        (void)fprintf(stderr, "\r%s %" PRIu64 " %s", verb, n, unit);
        shown = now;
    }
}

const char *tool_plural(uint64_t n)
{
    return n == 1 ? "" : "s";
}
