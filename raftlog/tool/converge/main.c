/* SPDX-License-Identifier: Apache-2.0 */
/* The entry point of rguard-converge. It sets up signals and directories, has plan.c perform the
 * runs, writes the report's files and chooses the exit code. */
#include <errno.h>
#include <limits.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "converge.h"

/* ---- environment ----------------------------------------------------------------------------- */

static void on_signal(int signo)
{
    if (signo != SIGCHLD) {
        cv_interrupted = 1;
    }
}

/* SIGCHLD is blocked except while the supervisor sleeps. A node's exit thus wakes the supervisor,
 * and interrupts no other system call. */
static void set_up_signals(void)
{
    struct sigaction sa = {.sa_handler = on_signal};
    sigaction(SIGINT, &sa, NULL);
    sigaction(SIGTERM, &sa, NULL);
    sigaction(SIGHUP, &sa, NULL);
    sigaction(SIGCHLD, &sa, NULL);
    signal(SIGPIPE, SIG_IGN);
    sigset_t child;
    sigemptyset(&child);
    sigaddset(&child, SIGCHLD);
    sigprocmask(SIG_BLOCK, &child, NULL);
    prctl(PR_SET_TIMERSLACK, 1000);
}

static int find_kv(struct cv_options *o, char *buf, size_t cap)
{
    const char *env = getenv("RGUARD_KV");
    if (env != NULL && env[0] != '\0') {
        snprintf(buf, cap, "%s", env);
    } else {
        ssize_t n = readlink("/proc/self/exe", buf, cap - 16);
        buf[n > 0 ? n : 0] = '\0';
        char *slash = strrchr(buf, '/');
        if (slash == NULL) {
            return -1;
        }
        snprintf(slash, 16, "/rguard-kv");
    }
    o->kv = realpath(buf, NULL);
    if (o->kv == NULL || access(o->kv, X_OK) != 0) {
        fprintf(stderr, "rguard-converge: %s: %s\n", buf, strerror(errno));
        return -1;
    }
    return 0;
}

/* Finds the SQLite programs that the rows need, in the directory of rguard-kv. */
static int find_sqlite(struct cv_options *o)
{
    static const char *const names[] = {"example-sqlite", "example-sqlite-libraft"};
    static char paths[2][PATH_MAX];
    const int last = o->baseline_libraft ? CV_LIBRAFT : CV_RAFTGUARD;
    for (int system = CV_RAFTGUARD; o->engines[CV_SQLITE] && system <= last; system++) {
        snprintf(paths[system], PATH_MAX, "%.*s/%s", (int)(strrchr(o->kv, '/') - o->kv), o->kv,
                 names[system]);
        o->sqlite[system] = paths[system];
        if (access(paths[system], X_OK) != 0) {
            fprintf(stderr, "rguard-converge: %s: %s\n", paths[system], strerror(errno));
            return -1;
        }
    }
    return 0;
}

static int make_dirs(const char *path)
{
    char buf[512];
    if ((size_t)snprintf(buf, sizeof buf, "%s", path) >= sizeof buf || path[0] == '\0') {
        return -ENAMETOOLONG;
    }
    for (char *p = buf + 1;; p++) {
        if (*p == '/' || *p == '\0') {
            char was = *p;
            *p = '\0';
            if (mkdir(buf, 0755) != 0 && errno != EEXIST) {
                return -errno;
            }
            *p = was;
            if (was == '\0') {
                return 0;
            }
        }
    }
}

/* ---- report ---------------------------------------------------------------------------------- */

/* Removes the rows that have no run, as after an interruption. */
static void drop_empty_rows(struct cv_report *r)
{
    size_t n = 0;
    for (size_t i = 0; i < r->n_rows; i++) {
        if (r->rows[i].n_runs != 0) {
            r->rows[n++] = r->rows[i];
        }
    }
    r->n_rows = n;
}

/* Tells the user how many runs were complete, and what was cleaned up. */
static void say_interrupted(const struct cv_report *r)
{
    size_t done = cv_runs_done(r);
    fprintf(
        stderr,
        "rguard-converge: interrupted: %zu of %zu runs were complete; the cluster under way was "
        "stopped, its nodes ended and its data removed%s%s\n",
        done, r->planned, done == 0 ? "; no report was written to " : "",
        done == 0 ? r->options->out : "");
}

/* Saves what @writer makes of the report as the file @name, and with @print also prints it. */
static bool save(const struct cv_report *r, const char *name,
                 void (*writer)(const struct cv_report *, struct cv_text *), bool print)
{
    struct cv_text t = {0};
    char path[600];
    writer(r, &t);
    snprintf(path, sizeof path, "%s/%s", r->options->out, name);
    const int rv = cv_text_save(&t, path);
    if (rv != 0) {
        fprintf(stderr, "rguard-converge: %s: %s\n", path, strerror(-rv));
    } else if (print) {
        fputs(t.data, stdout);
        fflush(stdout);
    }
    cv_text_free(&t);
    return rv == 0;
}

/* Writes the files and the closing screen. Without any run there is only junit.xml. */
static bool write_report(const struct cv_report *r)
{
    const bool json = r->options->json, begun = save(r, "junit.xml", cv_report_junit, false);
    if (!begun || r->n_rows == 0) {
        return begun;
    }
    if (!save(r, "run.json", cv_report_json, json) ||
        !save(r, "report.txt", cv_report_text, !json && !isatty(STDOUT_FILENO)) ||
        !save(r, "report.html", cv_report_html, false) ||
        !save(r, "summary.svg", cv_report_svg, false) ||
        !save(r, "outage.svg", cv_report_outage, false) ||
        !save(r, "table.md", cv_report_markdown, false)) {
        return false;
    }
    struct cv_text screen = {0};
    cv_report_screen(r, &screen);
    fputs(screen.data, stderr);
    cv_text_free(&screen);
    return true;
}

static int converge(struct cv_options *o)
{
    struct cv_machine machine = {0};
    struct cv_report report = {.options = o, .machine = &machine};
    int rv = make_dirs(o->out);
    if (rv == 0) {
        rv = cv_machine_measure(&machine, o->out);
    }
    if (rv != 0) {
        fprintf(stderr, "rguard-converge: %s: %s\n", o->out, strerror(-rv));
        return 1;
    }
    cv_commit(report.commit, sizeof report.commit);
    rv = cv_plan_and_run(&report, o);
    int code = rv == 0 ? cv_exit_code(&report) : rv == CV_INTERRUPTED ? CV_INTERRUPTED : 1;
    if (code == CV_INTERRUPTED) {
        say_interrupted(&report);
    }
    /* What was measured is reported, whatever stopped the rest. */
    drop_empty_rows(&report);
    if (!write_report(&report)) {
        code = rv == 0 ? 1 : code;
    }
    for (size_t i = 0; i < report.n_rows; i++) {
        cv_row_free(&report.rows[i]);
    }
    free(report.rows);
    cv_samples_free(&machine.fsync_us);
    cv_samples_free(&machine.rtt_us);
    return code;
}

int main(int argc, char **argv)
{
    struct cv_options o;
    char kv[600];
    cv_options_parse(&o, argc, argv);
    if (find_kv(&o, kv, sizeof kv) != 0) {
        return 1;
    }
    set_up_signals();
    int code = find_sqlite(&o) == 0 ? converge(&o) : 1;
    free((void *)(uintptr_t)o.kv);
    return code;
}
