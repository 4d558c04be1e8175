/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-wal repair rewrites the damaged extents of a log in which no record is missing. It
 * explains the remaining damage, or cuts it off if --drop-tail is given.
 *
 * Invariant: without --drop-tail no record is removed, and only extents that hold no record change.
 * With it, acknowledged records are removed only if --accept-data-loss is given too, and all that
 * is removed is first copied to a quarantine file. The lost range is always printed. */
#include "guard/support/testing.h"
#include "raftlog/tool/wal/tool.h"
#include "wal/disk/data_dir.h"

#include <dirent.h>
#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

/* This struct collects what one run has found and done, so that it can be printed at the end. */
struct repair
{
    /* These are the log before and after the repair. @left stays zero if none was tried. */
    struct tool_state found, left;
    /* These are the faults of @found that @left no longer has. */
    struct tool_faults repaired;
    /* The advice concerns the damage that remains. */
    struct tool_advice advice;
    /* This is true once the log has been cut. */
    bool cut;
    /* This is rguard_wal_drop_tail()'s report of the cut. */
    struct rguard_wal_report dropped;
    char message[sizeof((struct rguard_wal_report *)NULL)->message];
    /* This names the quarantine file, and is empty if nothing was cut. */
    char quarantine[300];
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
    tool_faults_free(&p.repaired);
    tool_state_close(&p.left);
    tool_state_close(&p.found);
    return code;
}

/* ---- repairing in place ---------------------------------------------------------------------- */

/* Returns true if an interrupted repair has left its journal. The journal may already hold every
 * record, so that opening the log finishes the repair. */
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

/* Lists in @p->repaired the faults that the repair has removed. Returns 0 or -ENOMEM. */
static int list_repaired(struct repair *p)
{
    p->repaired.v = calloc(p->found.faults.n + 1, sizeof *p->repaired.v);
    for (size_t i = 0; p->repaired.v != NULL && i < p->found.faults.n; i++) {
        const struct rguard_wal_fault *f = &p->found.faults.v[i];
        if (!still_there(&p->left.faults, f)) {
            p->repaired.v[p->repaired.n++] = *f;
        }
    }
    return p->repaired.v != NULL ? 0 : -ENOMEM;
}

/* Repairs the log by opening it for writing, and then inspects it again. When the open returns,
 * each extent that holds no record is either repaired, synced and read back, or as damaged as
 * before. Returns the exit code. */
static int repair_in_place(const struct tool_args *a, struct repair *p)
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
    rc = list_repaired(p);
    (void)snprintf(
        p->message, sizeof p->message, "%s",
        p->left.r.message[0] != '\0' ? p->left.r.message : "repaired: no record was missing");
    return rc != 0 ? tool_complain(a->dir, rguard_strerror(rc), CODE_IO) : CODE_CLEAN;
}

/* ---- cutting --------------------------------------------------------------------------------- */

/* Writes the name of the newest quarantine file in @dir to @out. */
static void find_quarantine(const char *dir, char *out, size_t len)
{
    DIR *d = opendir(dir);
    struct timespec newest = {0, 0};
    struct dirent *entry;
    struct stat st;
    while (d != NULL && (entry = readdir(d)) != NULL) {
        bool newer = strncmp(entry->d_name, RGUARD_PREFIX_QUARANTINE,
                             strlen(RGUARD_PREFIX_QUARANTINE)) == 0 &&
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

/* Writes a text such as "dropped: records 3 to 5". */
static void say_dropped(const struct rguard_wal_report *r, char *text, size_t len)
{
    char range[64];
    rguard__wal_range(r->damage_first_index, r->damage_last_index, range, sizeof range);
    (void)snprintf(text, len, "dropped: %s", range[0] != '\0' ? range : "no record that is known");
}

/* Cuts the log, unless that would drop acknowledged records without the user's consent. Returns the
 * exit code. */
static int cut(const struct tool_args *a, struct repair *p)
{
    RGUARD_ASSERT(a->drop_tail);
    struct rguard_wal_report r = {.size = sizeof r};
    int code = tool_code(&p->advice.plan, 0);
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

/* Repairs what needs no peer, and then cuts the log if --drop-tail is given. Returns the exit
 * code. */
static int repair(const struct tool_args *a, struct repair *p)
{
    bool worthwhile = p->found.w != NULL && !p->found.w->damage->unrepairable &&
                      tool_damaged(&p->found.r) && (p->found.repairable > 0 || journalled(a->dir));
    int code = worthwhile ? repair_in_place(a, p) : CODE_CLEAN;
    if (code != CODE_CLEAN) {
        return code;
    }
    const struct tool_state *now = worthwhile ? &p->left : &p->found;
    p->advice.plan = now->r;
    if (now->r.verdict == RGUARD_WAL_CLEAN_END) {
        /* An intact log loses nothing by a cut, but the attempt reports a log that is in use. */
        return a->drop_tail ? cut(a, p) : CODE_CLEAN;
    }
    tool_advise(a->dir, now, true, &p->advice);
    if (p->advice.cut != 0) {
        return tool_complain(a->dir, tool_why(a->dir, p->advice.cut, &p->advice.plan),
                             tool_code(&p->advice.plan, 0));
    }
    return a->drop_tail ? cut(a, p) : tool_code(&p->advice.plan, 0);
}

/* ---- output ---------------------------------------------------------------------------------- */

static void intact_text(uint64_t last, char *text, size_t len)
{
    if (last == 0) {
        (void)snprintf(text, len, "empty");
    } else {
        (void)snprintf(text, len, "intact up to record %" PRIu64, last);
    }
}

static void print_text(const struct tool_args *a, const struct repair *p, int code)
{
    char end[64];
    const struct tool_state *now = p->left.r.size != 0 ? &p->left : &p->found;
    tool_faults_text("repaired: ", &p->repaired);
    if (code == CODE_IO && p->advice.n_lines == 0) {
        /* The repair has failed, and the reason has been printed already. */
        return;
    }
    if (now->r.verdict == RGUARD_WAL_CLEAN_END) {
        intact_text(now->r.last_index, end, sizeof end);
        (void)printf(now == &p->left
                         ? "no record was missing: the log is %s\n"
                         : "the log is intact: there is nothing to repair, and nothing to cut\n",
                     end);
        return;
    }
    tool_faults_text("", &now->faults);
    if (p->cut) {
        intact_text(p->dropped.last_index, end, sizeof end);
        (void)printf("%s; the log is now %s\n", p->message, end);
        (void)printf("a copy of what was there: %s/%s\n", a->dir, p->quarantine);
        return;
    }
    if (now->faults.n == 0 && p->advice.cut == 0) {
        (void)printf("%s\n", now->r.message);
    }
    if (p->repaired.n == 0) {
        (void)printf("nothing was changed\n");
    }
    tool_advice_print(&p->advice);
}

static void print_json(const struct tool_args *a, const struct repair *p, int code)
{
    const struct rguard_wal_report *plan = p->cut ? &p->dropped : &p->advice.plan;
    bool looked = p->found.w != NULL || p->found.r.verdict > RGUARD_WAL_TORN_TAIL;
    const char *verdict = looked ? rguard_wal_verdict_name(p->found.r.verdict) : "error";
    json_object *all =
        JSON_OBJECT({"dir", json_text(a->dir)}, {"verdict", json_text(verdict)},
                    {"code", json_int(code)}, {"changed", json_flag(p->cut || p->repaired.n > 0)},
                    {"last_index", json_uint(plan->last_index)},
                    {"lost_first_index", json_uint(plan->damage_first_index)},
                    {"lost_last_index", json_uint(plan->damage_last_index)},
                    {"lost_records", json_uint(plan->dropped_records)},
                    {"quarantine", json_text(p->quarantine)}, {"message", json_text(p->message)},
                    {"faults", tool_faults_json(p->found.w, &p->found.faults)},
                    {"mended", tool_faults_json(NULL, &p->repaired)});
    tool_advice_json(all, &p->advice);
    json_print_rows(stdout, all);
    tool_advice_print(&p->advice);
}
