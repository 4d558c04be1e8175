/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-wal repair: mends a damaged log where that needs no record from anybody; what is left is
 * explained, or, with --drop-tail, cut off.
 *
 * Invariant: without --drop-tail no record goes, and nothing changes but places in which none is
 * missing; with it, acknowledged records go only when --accept-data-loss says so; and what goes is
 * in a quarantine file first. The range that is lost is printed in every case. */
#include "raftlog/tool/wal/tool.h"

#include <dirent.h>
#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

struct repair
{
    struct tool_state found, left; /* before and after the mending; the same where there was none */
    struct tool_faults mended;     /* of those found; not a copy */
    struct tool_remedy remedy;     /* of what is left */
    bool cut;
    struct rguard_wal_report dropped; /* what the cut has done, as rguard_wal_drop_tail() says it */
    char message[sizeof((struct rguard_wal_report *)NULL)->message];
    char quarantine[300]; /* name of the copy; empty: nothing was cut */
};

static int repair(const struct tool_args *a, struct repair *p);
static void print_text(const struct tool_args *a, const struct repair *p, int code);
static void print_json(const struct tool_args *a, const struct repair *p, int code);

int tool_repair(const struct tool_args *a)
{
    struct repair p = {.found = {.w = NULL}};
    int rc = tool_state_open(a->dir, &p.found), code;
    bool ours = rc == 0 || tool_damaged(&p.found.r);
    (void)snprintf(p.message, sizeof p.message, "%s",
                   rc == 0 ? p.found.r.message : tool_why(a->dir, rc, &p.found.r));
    code = ours ? repair(a, &p) : tool_open_failed(a->dir, rc, &p.found.r);
    if (a->json) {
        print_json(a, &p, code);
    } else if (ours) {
        print_text(a, &p, code);
    }
    tool_faults_free(&p.mended);
    tool_state_close(&p.left);
    tool_state_close(&p.found);
    return code;
}

/* ---- mending ---- */

/* A repair that was broken off may lack nothing any more but the writing. */
static bool journalled(const char *dir)
{
    char path[PATH_MAX];
    return snprintf(path, sizeof path, "%s/repair", dir) < (int)sizeof path &&
           access(path, F_OK) == 0;
}

static bool still_there(const struct tool_faults *left, const struct rguard_wal_fault *f)
{
    for (size_t i = 0; i < left->n; i++) {
        if (left->v[i].lsn == f->lsn && left->v[i].first_index == f->first_index) {
            return true;
        }
    }
    return false;
}

/* What was found and is no longer there. */
static int list_mended(struct repair *p)
{
    p->mended.v = calloc(p->found.faults.n + 1, sizeof *p->mended.v);
    for (size_t i = 0; p->mended.v != NULL && i < p->found.faults.n; i++) {
        const struct rguard_wal_fault *f = &p->found.faults.v[i];
        if (!still_there(&p->left.faults, f)) {
            p->mended.v[p->mended.n++] = *f;
        }
    }
    return p->mended.v != NULL ? 0 : -ENOMEM;
}

/* The open does it all: every range that holds no record is whole when it returns, durably and read
 * back, or as damaged as it was. Then the log is looked at once more. */
static int mend(const struct tool_args *a, struct repair *p)
{
    const struct rguard_wal_options options = {
        .size = sizeof options, .backend = "sync", .open_damaged = true};
    struct rguard_wal_report r = {.size = sizeof r};
    rguard_wal *w = NULL;
    int rc = rguard_wal_open(a->dir, &options, &w, &r);
    if (rc == 0) {
        rc = rguard_wal_close(w);
    }
    if (rc != 0) {
        return tool_complain(a->dir, tool_why(a->dir, rc, &r), CODE_IO);
    }
    rc = tool_state_open(a->dir, &p->left);
    if (rc != 0 && !tool_damaged(&p->left.r)) {
        return tool_open_failed(a->dir, rc, &p->left.r);
    }
    rc = list_mended(p);
    (void)snprintf(
        p->message, sizeof p->message, "%s",
        p->left.r.message[0] != '\0' ? p->left.r.message : "mended: no record was missing");
    return rc != 0 ? tool_complain(a->dir, rguard_strerror(rc), CODE_IO) : CODE_CLEAN;
}

/* ---- cutting ---- */

/* The quarantine file that was made last. */
static void find_quarantine(const char *dir, char *out, size_t len)
{
    DIR *d = opendir(dir);
    struct timespec newest = {0, 0};
    struct dirent *entry;
    struct stat st;
    while (d != NULL && (entry = readdir(d)) != NULL) {
        bool newer = strncmp(entry->d_name, "quarantine-", 11) == 0 &&
                     fstatat(dirfd(d), entry->d_name, &st, 0) == 0 &&
                     (st.st_mtim.tv_sec > newest.tv_sec ||
                      (st.st_mtim.tv_sec == newest.tv_sec && st.st_mtim.tv_nsec > newest.tv_nsec));
        if (newer) {
            newest = st.st_mtim;
            (void)snprintf(out, len, "%s", entry->d_name);
        }
    }
    if (d != NULL) {
        (void)closedir(d);
    }
}

/* "dropped: records 3 to 5" */
static void say_dropped(const struct rguard_wal_report *r, char *text, size_t len)
{
    char range[64];
    rguard__wal_range(r->damage_first_index, r->damage_last_index, range, sizeof range);
    (void)snprintf(text, len, "dropped: %s", range[0] != '\0' ? range : "no record that is known");
}

/* Cuts, if it may be done. Returns the exit code. */
static int cut(const struct tool_args *a, struct repair *p)
{
    struct rguard_wal_report r = {.size = sizeof r};
    int code = tool_code(&p->remedy.plan, 0);
    int rc = rguard_wal_drop_tail(a->dir, a->accept_data_loss, false, &r);
    if (rc == RGUARD_EREFUSED) {
        return tool_complain(a->dir,
                             "refused: what a cut would drop was acknowledged; with "
                             "--accept-data-loss it is dropped all the same",
                             code);
    }
    if (rc != 0) {
        return tool_complain(a->dir, tool_why(a->dir, rc, &r), CODE_IO);
    }
    p->dropped = r;
    p->cut = r.verdict != RGUARD_WAL_CLEAN_END;
    if (p->cut) {
        find_quarantine(a->dir, p->quarantine, sizeof p->quarantine);
        say_dropped(&r, p->message, sizeof p->message);
    }
    return CODE_CLEAN;
}

/* Mends, and cuts if that was asked for. Returns the exit code. */
static int repair(const struct tool_args *a, struct repair *p)
{
    bool worth = p->found.w != NULL && !p->found.w->damage->hopeless && tool_damaged(&p->found.r) &&
                 (p->found.mendable > 0 || journalled(a->dir));
    int code = worth ? mend(a, p) : CODE_CLEAN;
    if (code != CODE_CLEAN) {
        return code;
    }
    const struct tool_state *now = worth ? &p->left : &p->found;
    p->remedy.plan = now->r;
    if (now->r.verdict == RGUARD_WAL_CLEAN_END) {
        return a->drop_tail ? cut(a, p) : CODE_CLEAN; /* which finds out whether it is in use */
    }
    tool_remedy(a->dir, now, true, &p->remedy);
    if (p->remedy.cut != 0) {
        return tool_complain(a->dir, tool_why(a->dir, p->remedy.cut, &p->remedy.plan),
                             tool_code(&p->remedy.plan, 0));
    }
    return a->drop_tail ? cut(a, p) : tool_code(&p->remedy.plan, 0);
}

/* ---- what is said ---- */

static void whole_text(uint64_t last, char *text, size_t len)
{
    if (last == 0) {
        (void)snprintf(text, len, "empty");
    } else {
        (void)snprintf(text, len, "whole up to record %" PRIu64, last);
    }
}

static void print_text(const struct tool_args *a, const struct repair *p, int code)
{
    char end[64];
    const struct tool_state *now = p->left.r.size != 0 ? &p->left : &p->found;
    tool_faults_text("mended: ", &p->mended);
    if (code == CODE_IO && p->remedy.n_lines == 0) {
        return; /* it was tried, and what was in the way has been said */
    }
    if (now->r.verdict == RGUARD_WAL_CLEAN_END) {
        whole_text(now->r.last_index, end, sizeof end);
        (void)printf(now == &p->left
                         ? "no record was missing: the log is %s\n"
                         : "the log is whole: there is nothing to repair, and nothing to cut\n",
                     end);
        return;
    }
    tool_faults_text("", &now->faults);
    if (p->cut) {
        whole_text(p->dropped.last_index, end, sizeof end);
        (void)printf("%s; the log is now %s\n", p->message, end);
        (void)printf("a copy of what was there: %s/%s\n", a->dir, p->quarantine);
        return;
    }
    if (now->faults.n == 0 && p->remedy.cut == 0) {
        (void)printf("%s\n", now->r.message);
    }
    if (p->mended.n == 0) {
        (void)printf("nothing was changed\n");
    }
    tool_remedy_say(&p->remedy);
}

static void print_json(const struct tool_args *a, const struct repair *p, int code)
{
    const struct rguard_wal_report *plan = p->cut ? &p->dropped : &p->remedy.plan;
    bool looked = p->found.w != NULL || p->found.r.verdict > RGUARD_WAL_TORN_TAIL;
    (void)printf("{");
    tool_json_string("dir", a->dir, ",\n ");
    tool_json_string("verdict", looked ? rguard_wal_verdict_name(p->found.r.verdict) : "error",
                     ",\n ");
    (void)printf("\"code\": %d, \"changed\": %s, \"last_index\": %" PRIu64
                 ",\n \"lost_first_index\": %" PRIu64 ", \"lost_last_index\": %" PRIu64
                 ", \"lost_records\": %" PRIu64 ",\n ",
                 code, p->cut || p->mended.n > 0 ? "true" : "false", plan->last_index,
                 plan->damage_first_index, plan->damage_last_index, plan->dropped_records);
    tool_json_string("quarantine", p->quarantine, ",\n ");
    tool_json_string("message", p->message, "");
    tool_faults_json("faults", p->found.w, &p->found.faults);
    tool_faults_json("mended", NULL, &p->mended);
    tool_remedy_json(&p->remedy);
    (void)printf("}\n");
    tool_remedy_say(&p->remedy);
}
