/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-backup saves, checks and restores backups with the functions of backup.h, and archives with those of
 * storage/archive.h. It overwrites no backup. */
#include "guard/tool/json.h"
#include "raftlog/storage/archive.h"
#include "raftlog/storage/backup_series.h"
#include "raftlog/storage/bundle.h"
#include "raftlog/tool/backup/backup.h"
#include "raftlog/tool/backup/times.h"

#include <raftguard/backup.h>
#include <raftguard/failpoint.h>

#include <ctype.h>
#include <errno.h>
#include <getopt.h>
#include <inttypes.h>
#include <limits.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <time.h>
#include <unistd.h>

/* These are the exit codes, except GO_ON, which says that the program is to continue. */
enum { GO_ON = -1, CODE_DONE = 0, CODE_FAILED = 1, CODE_USAGE = 64 };

static const char usage[] =
    "usage: rguard-backup save DIR|ADDRESS... FILE [--oldest] [--stopped]\n"
    "       rguard-backup archive DIR|ADDRESS... FOLDER [--follow] [--keep N] [--cluster ID]\n"
    "       rguard-backup check FILE...\n"
    "       rguard-backup list FILE\n"
    "       rguard-backup restore FILE... DIR --id N --peers 1=HOST:PORT,... [--cluster ID]\n"
    "                     [--to-index I | --to-time TIME | --stopped] [--oldest]\n"
    "       rguard-backup export [BACKUP...] BUNDLE FILE\n"
    "       rguard-backup metrics FOLDER\n"
    "\n"
    "Several backups of one cluster count as one, if their logs overlap. That has the earliest\n"
    "snapshot among them, and the most up-to-date log. The FOLDER of an archive is read as a "
    "FILE.\n"
    "The FILE - is standard input or output. ADDRESS is the HOST:PORT at which any member listens\n"
    "for its peers, or a list of such.\n"
    "\n"
    "  save        what the node of DIR, running or not, has on its disk, or every write that the\n"
    "              cluster has acknowledged, into a new FILE\n"
    "  archive     adds what is new to the archive FOLDER, and fails unless that is current\n"
    "  check       reads all of FILE, a backup or a bundle, and says which --to-index it allows\n"
    "  list        prints the commands and rejections in FILE, each with its index and any time\n"
    "  restore     makes DIR, empty or missing, that of member N of a new cluster\n"
    "  export      copies a bundle, with the files that it links, into one new FILE. That begins\n"
    "              at the snapshot of an earlier BACKUP, if one is given\n"
    "  metrics     prints the date of an archive for Prometheus\n"
    "  --follow    archive goes on, at most a second behind, until it is ended\n"
    "  --keep      deletes what is not needed to undo the last N runs that have added entries.\n"
    "              With --follow, ten minutes count as a run\n"
    "  --key-file F  the cluster key, for an ADDRESS\n"
    "  --cert F --cert-key F --ca F  or a member's certificate. With neither: loopback only\n"
    "  --group N   this group of the multi-Raft hosts at an ADDRESS\n"
    "  --timeout SECONDS  how long to wait for a leader, or with --follow for the first; default "
    "30\n"
    "  --peers     all members of the new cluster\n"
    "  --cluster   the member with the lowest id is restored first, and prints the cluster's\n"
    "              new id. Each of the others is given it here, once. With archive, it confirms\n"
    "              that this cluster takes the place of the others in FOLDER\n"
    "  --to-index  the last entry to keep, the same for all members; later commands are left out\n"
    "  --to-time   keeps what is known to be from before TIME, and says which --to-index that is.\n"
    "              Write " BK_TIME_EXAMPLES
    "\n"
    "  --oldest    save begins as early as the node's log allows. restore begins at an archive's\n"
    "              oldest snapshot that leads to the last entry, instead of its newest\n"
    "  --stopped   save refuses a node that runs. restore needs such backups of a majority of\n"
    "              the voters, and so has every acknowledged write\n"
    "  --json      prints JSON\n"
    "  -h, --help, --version\n"
    "\n"
    "RGUARD_KEY_FILE, RGUARD_CERT, RGUARD_CERT_KEY and RGUARD_CA in the environment stand in for\n"
    "credentials that are not given.\n"
    "\n"
    "exit: 0 done, 1 could not, 64 bad usage\n";

struct args
{
    struct rguard_restore to;
    struct rguard_peer peers[RGUARD_MAX_MEMBERS];
    struct rguard_saving_options how;
    uint64_t keep, time_ms;
    bool json, follows, has_zone;
    struct bk_choice choice; /* This is made for the time. */
    /* These are the cluster's addresses, if there are any, and its credentials. */
    struct st_options target;
};

#define DEFAULT_TIMEOUT_MS 30000u

static int misused(const char *what, const char *why)
{
    (void)fprintf(stderr, "rguard-backup: %s: %s (see rguard-backup --help)\n", what, why);
    return CODE_USAGE;
}

static int failed(const char *why)
{
    (void)fprintf(stderr, "rguard-backup: %s\n", why);
    return CODE_FAILED;
}

/* Progress goes to standard error. A terminal gets one line that is rewritten five times a second,
 * and anything else a new line every two seconds. A short command shows none. */
struct progress
{
    bool terminal;
    /* An archive may be written by two threads. */
    atomic_bool shown;
    _Atomic uint64_t next_ms;
};

static uint64_t now_ms(void)
{
    struct timespec t;
    (void)clock_gettime(CLOCK_MONOTONIC, &t);
    return (uint64_t)t.tv_sec * 1000 + (uint64_t)t.tv_nsec / 1000000;
}

static void show_progress(void *user, const char *verb, uint64_t done, uint64_t total)
{
    struct progress *p = user;
    if (now_ms() < p->next_ms) {
        return;
    }
    p->next_ms = now_ms() + (p->terminal ? 200 : 2000);
    p->shown = true;
    char of[32] = "";
    /* The size of what comes through a pipe is not known. */
    if (total != 0) {
        snprintf(of, sizeof of, " of %" PRIu64, (total > done ? total : done) >> 20);
    }
    (void)fprintf(stderr, "%srguard-backup: %s %" PRIu64 "%s MiB%s", p->terminal ? "\r" : "", verb,
                  done >> 20, of, p->terminal ? "\033[K" : "\n");
}

static void end_progress(struct progress *p)
{
    if (p->shown && p->terminal) {
        (void)fputs("\r\033[K", stderr);
    }
    p->shown = false;
}

static void show_note(void *progress, const char *text)
{
    end_progress(progress);
    (void)fprintf(stderr, "rguard-backup: %s\n", text);
}

/* Prints what a bundle has beyond a backup. */
static void show_record(const struct rguard_bundle_record *r)
{
    char text[RGUARD_EVENT_BYTES];
    rguard__bundle_cause(r, text, sizeof text);
    (void)printf("a bundle for RGUARD_REPLAY");
    if (r->group != 0) {
        (void)printf(", of group %" PRIu64, r->group);
    }
    (void)printf(": %s\n", text);
}

/* Checks @file, which may be a backup or a bundle, and describes it in @b. */
static int check(const char *file, struct rguard_backup *b, char *why, size_t cap)
{
    if (strcmp(file, "-") == 0) {
        return rguard__backup_read_stream(b, stdin, "standard input", NULL, why, cap);
    }
    b->is_bundle = bk_is_bundle(file);
    return rguard__backup_read_file(b, file, NULL, why, cap);
}

static json_object *json_spans(const struct rguard_archive *archive)
{
    json_object *spans = json_array();
    for (uint64_t first = 0, last = 0; rguard__archive_next_span(archive, &first, &last);) {
        json_append(spans, JSON_OBJECT({"earliest_index", json_uint(first)},
                                       {"last_index", json_uint(last)}));
    }
    return spans;
}

static void show_json(const struct rguard_backup *b, const struct bk_choice *choice,
                      const char *when, bool with_range, const struct rguard_archive *archive)
{
    const struct rguard_backup_info *i = &b->info;
    json_object *all = JSON_OBJECT(
        {"cluster", json_hex(i->cluster, 16)}, {"node_id", json_uint(i->node)},
        {"taken_at", json_text(when)}, {"last_term", json_uint(i->last_term)},
        {"last_index", json_uint(i->last_index)}, {"snapshot_index", json_uint(i->snapshot_index)});
    if (b->is_bundle) {
        char text[RGUARD_EVENT_BYTES];
        (void)rguard_violation_json(&b->record.v, text, sizeof text);
        JSON_EXTEND(all, {"group", json_uint(b->record.group)},
                    {"apply_error", json_int(b->record.error)}, {"violation", json_verbatim(text)});
    }
    if (with_range) {
        JSON_EXTEND(all, {"earliest_index", json_uint(rguard__backup_earliest(i))});
    }
    if (choice->index != 0) {
        JSON_EXTEND(all, {"to_index", json_uint(choice->index)},
                    {"exact", json_flag(choice->is_exact)});
    }
    if (b->is_cut_off || b->is_unconfirmed) {
        JSON_EXTEND(all, {"cut_off", json_flag(b->is_cut_off)},
                    {"unconfirmed", json_flag(b->is_unconfirmed)});
    }
    if (archive != NULL) {
        JSON_EXTEND(all, {"spans", json_spans(archive)});
    }
    if (i->damaged_snapshot != 0) {
        JSON_EXTEND(all, {"damaged_snapshot", json_uint(i->damaged_snapshot)});
    }
    json_print_line(stdout, all);
}

static void show_range(uint64_t first, uint64_t last)
{
    (void)printf("--to-index may be from %" PRIu64 " to %" PRIu64 "\n", first, last);
}

static void show_spans(const struct rguard_archive *archive)
{
    for (uint64_t first = 0, last = 0; rguard__archive_next_span(archive, &first, &last);) {
        show_range(first, last);
    }
}

/* Describes @b, and the spans of @archive unless that is NULL. */
static void show(const struct rguard_backup *b, const struct args *a, bool with_range,
                 const struct rguard_archive *archive)
{
    const struct rguard_backup_info *i = &b->info;
    char when[64] = "?";
    const struct tm *tm = gmtime(&(time_t){(time_t)i->taken_at});
    if (tm != NULL) {
        (void)strftime(when, sizeof when, "%FT%TZ", tm);
    }
    if (a->json) {
        show_json(b, &a->choice, when, with_range, archive);
        return;
    }
    (void)printf("cluster %016" PRIx64 "\nnode %" PRIu64 ", as of %s\nlast term %" PRIu64
                 ", last index %" PRIu64 "; snapshot at %" PRIu64 "\n",
                 i->cluster, i->node, when, i->last_term, i->last_index, i->snapshot_index);
    if (b->is_bundle) {
        show_record(&b->record);
    }
    if (with_range) {
        show_range(rguard__backup_earliest(i), i->last_index);
    }
    if (archive != NULL) {
        show_spans(archive);
    }
}

static void show_metrics(const struct rguard_backup_info *i)
{
    (void)printf(
        "# HELP raftguard_archive_time_seconds The archive has the cluster's writes up to this "
        "time.\n"
        "# TYPE raftguard_archive_time_seconds gauge\n"
        "raftguard_archive_time_seconds{archived=\"%016" PRIx64 "\"} %" PRIu64 "\n",
        i->cluster, i->taken_at);
}

/* Says which of several files the series is made of. */
static void show_series(const struct rguard_series *s)
{
    const struct rguard_backup *first = &s->first->backup, *last = &s->last->backup;
    (void)fprintf(stderr,
                  "rguard-backup: the snapshot at %" PRIu64 " comes from %s, and entry %" PRIu64
                  " of node %" PRIu64 " from %s\n",
                  first->info.snapshot_index, first->path, last->info.last_index, last->info.node,
                  last->path);
    for (const struct rguard_series_part *p = s->parts; p < s->first; p++) {
        if (p->backup.info.snapshot_index < first->info.snapshot_index) {
            (void)fprintf(stderr,
                          "rguard-backup: %s has an earlier snapshot, which is not used, because "
                          "its log does not lead up to the others\n",
                          p->backup.path);
        }
    }
}

enum command { SAVE, ARCHIVE, CHECK, LIST, RESTORE, EXPORT, METRICS, COMMANDS };

/* Returns the command that the @n arguments in @words name, or COMMANDS. */
static enum command command_of(int n, char **words)
{
    static const struct
    {
        const char *name;
        int least, most; /* The command takes so many files and directories. */
    } commands[COMMANDS] = {
        [SAVE] = {"save", 2, INT_MAX},       [ARCHIVE] = {"archive", 2, INT_MAX},
        [CHECK] = {"check", 1, INT_MAX},     [LIST] = {"list", 1, 1},
        [RESTORE] = {"restore", 2, INT_MAX}, [EXPORT] = {"export", 2, INT_MAX},
        [METRICS] = {"metrics", 1, 1}};
    for (enum command c = 0; n > 0 && c < COMMANDS; c++) {
        if (strcmp(words[0], commands[c].name) == 0) {
            return n - 1 >= commands[c].least && n - 1 <= commands[c].most ? c : COMMANDS;
        }
    }
    return COMMANDS;
}

/* Returns GO_ON if the options in @a suit @command, and otherwise the exit code. */
static int check_options(const struct args *a, enum command command)
{
    if (command != SAVE && command != RESTORE && a->how.start == RGUARD_FROM_OLDEST) {
        return misused("--oldest", "only with save and restore");
    }
    if (command != ARCHIVE && (a->keep != 0 || a->follows)) {
        return misused(a->follows ? "--follow" : "--keep", "only with archive DIR FOLDER");
    }
    if ((command == METRICS || a->follows) && a->json) {
        return misused("--json", "not with metrics or --follow");
    }
    if (command != SAVE && command != RESTORE && a->how.is_stopped) {
        return misused("--stopped", "only with save and restore");
    }
    if (a->time_ms != 0 && a->to.last_index != 0) {
        return misused("--to-time", "chooses an index, so it excludes --to-index");
    }
    const bool ends_early = a->time_ms != 0 || a->to.last_index != 0;
    if (a->how.is_stopped && ends_early) {
        return misused("--stopped",
                       "asks for every write, so it excludes --to-index and --to-time");
    }
    if (command == COMMANDS) {
        return misused("usage",
                       "save DIR FILE, archive DIR FOLDER, check FILE..., list FILE, "
                       "restore FILE... DIR, export [BACKUP...] BUNDLE FILE or metrics FOLDER");
    }
    if (command == RESTORE) {
        return a->to.id == 0 || a->to.n_peers == 0 ? misused("restore", "needs --id and --peers")
                                                   : GO_ON;
    }
    if (a->to.id != 0 || a->to.n_peers != 0 || (a->to.cluster != 0 && command != ARCHIVE)) {
        return misused("--id, --peers, --cluster", "only with restore FILE DIR");
    }
    if (ends_early) {
        return misused(a->time_ms != 0 ? "--to-time" : "--to-index", "only with restore FILE DIR");
    }
    return GO_ON;
}

/* An existing path is never taken for an address. */
static bool is_address(const char *word)
{
    return strchr(word, ':') != NULL && strchr(word, '/') == NULL && access(word, F_OK) != 0;
}

/* Takes the addresses among the @n @paths of @command, if it has any. Returns GO_ON or an exit code. */
static int take_target(struct args *a, enum command command, char **paths, size_t n)
{
    struct st_options *t = &a->target;
    const bool writes = command == SAVE || command == ARCHIVE;
    /* A connection or a pipe that is closed is to give an error, and no end without a word. */
    if (writes) {
        (void)signal(SIGPIPE, SIG_IGN);
    }
    if (writes && is_address(paths[0])) {
        if (a->how.is_stopped) {
            return misused("--stopped", "only with a directory");
        }
        if (strchr(paths[n - 1], '/') == NULL &&
            st_addresses_add(&(struct st_addresses){.n = 0}, paths[n - 1]) == NULL) {
            return misused(paths[n - 1], "is an address; the FILE or FOLDER comes last");
        }
        t->addresses = paths;
        t->n_addresses = (unsigned)n - 1;
        return st_take_target(t);
    }
    if (writes && n > 2) {
        return misused(paths[0], "only one DIR, or only addresses");
    }
    const bool has_certificate =
        t->tls.cert != NULL || t->tls.cert_key != NULL || t->tls.ca != NULL;
    if (t->tls.key != NULL || has_certificate || t->group != 0) {
        return misused("--key-file, --cert, --group", "only with an ADDRESS");
    }
    return t->timeout_ms == 0 || a->follows
               ? GO_ON
               : misused("--timeout", "only with an ADDRESS or --follow");
}

/* Prepares standard input or output, if one of the @n @paths of @command is "-". Returns GO_ON or an exit code. */
static int take_pipes(struct args *a, enum command command, const char **paths, size_t n,
                      const struct rguard_backup_observer *observer)
{
    const size_t inputs = command == CHECK || command == LIST       ? n
                          : command == RESTORE || command == EXPORT ? n - 1
                                                                    : 0;
    for (size_t i = 0, pipes = 0; i < n; i++) {
        const bool is_output = command == SAVE && i == n - 1;
        if (strcmp(paths[i], "-") != 0) {
            continue;
        }
        if ((i >= inputs && !is_output) || pipes++ > 0) {
            return misused("-", "only for one FILE that is read, or for that of save");
        }
        if (isatty(is_output ? STDOUT_FILENO : STDIN_FILENO)) {
            return misused("-", "is a terminal");
        }
        if (is_output) {
            paths[i] = "standard output";
            return (a->how.stream = bk_take_output()) != NULL ? GO_ON
                                                              : failed("no standard output");
        }
        /* A single file is checked in one pass. Any other is read twice. */
        const bool is_held = n > 1 || command == LIST;
        const int rv = is_held ? bk_hold_input(inputs < n ? paths[n - 1] : NULL, observer) : 0;
        if (rv != 0) {
            end_progress(observer->user);
            (void)fprintf(stderr, "rguard-backup: standard input: not kept: %s\n",
                          rguard_strerror(rv));
            return CODE_FAILED;
        }
        paths[i] = is_held ? BK_INPUT : paths[i];
    }
    return GO_ON;
}

/* Returns the origin for the addresses in @a, or else for the directory @dir. */
static struct rguard_origin origin_of(struct args *a, const char *dir)
{
    static struct bk_cluster cluster; /* This is too large for the stack. */
    a->target.timeout_ms = a->target.timeout_ms != 0 ? a->target.timeout_ms : DEFAULT_TIMEOUT_MS;
    cluster.options = &a->target;
    (void)pthread_mutex_init(&cluster.mutex, NULL);
    return a->target.n_addresses > 0 ? (struct rguard_origin){bk_source_open, &cluster}
                                     : (struct rguard_origin){rguard__source_follow, (void *)dir};
}

static int save(struct args *a, const char *dir, const char *file, struct rguard_backup *b,
                char *why, size_t cap)
{
    a->how.observer = b->observer;
    if (a->target.n_addresses == 0) {
        return rguard__backup_save(dir, file, a->how, &b->info, why, cap);
    }
    const struct rguard_origin origin = origin_of(a, dir);
    return bk_save(&origin, file, a->how, a->target.timeout_ms, &b->info, why, cap);
}

/* Turns --to-time into --to-index, for the series of the @n @files. */
static int choose_index(struct args *a, const char *const *files, size_t n,
                        const struct rguard_backup_observer *observer, char *why, size_t cap)
{
    if (!a->has_zone) {
        show_note(observer->user, "--to-time has no zone, and is taken as UTC");
    }
    const int rv = bk_choose(files, n, a->time_ms, observer, &a->choice, why, cap);
    if (rv == 0) {
        a->to.last_index = a->choice.index;
        show_note(observer->user, a->choice.says);
    }
    return rv;
}

/* Runs a @command that reads a series. All its @n @paths are files of that, but for the one that it writes. */
static int run_on_series(struct args *a, enum command command, const char *const *paths, size_t n,
                         struct rguard_backup *b, char *why, size_t cap)
{
    struct rguard_series s = {.whole = {.is_bundle = command == EXPORT, .observer = b->observer},
                              .marks_rejected = command == EXPORT,
                              .needs_stopped = a->how.is_stopped};
    s.whole.choice.is_oldest = a->how.start == RGUARD_FROM_OLDEST;
    a->to.dir = paths[n - 1];
    int rv = command == RESTORE ? rguard__restore_check(&a->to, why, cap) : 0;
    if (rv == 0 && a->time_ms != 0) {
        rv = choose_index(a, paths, n - 1, b->observer, why, cap);
    }
    s.whole.choice.last_index = a->to.last_index;
    rv = rv != 0 ? rv : rguard__series_open(&s, paths, command == CHECK ? n : n - 1, why, cap);
    if (rv == 0 && command == RESTORE) {
        rv = rguard__series_restore(&s, &a->to, &b->info, why, cap);
    } else if (rv == 0 && command == EXPORT) {
        rv = rguard__bundle_export(&s, paths[n - 1], b, why, cap);
    } else if (rv == 0) {
        rv = rguard__series_check_quorum(&s, why, cap);
        b->info = s.whole.info;
    }
    b->is_cut_off = s.whole.is_cut_off;
    b->is_unconfirmed = s.whole.is_unconfirmed;
    end_progress(b->observer->user);
    if (rv == 0 && s.n > 1) {
        show_series(&s);
    }
    rguard__series_close(&s);
    return rv;
}

/* Runs a @command that only reads the archive @top. Returns the exit code. */
static int read_archive(struct args *a, enum command command, const char *top,
                        struct rguard_backup *b)
{
    struct rguard_archive archive = {.observer = b->observer};
    int rv = rguard__archive_open(&archive, top);
    const bool checks = rv == 0 && command == CHECK;
    if (checks) {
        rv = rguard__archive_check(&archive);
    }
    if (rv == 0) {
        rv = rguard__archive_describe(&archive, &b->info);
    }
    end_progress(b->observer->user);
    if (rv == 0 && command == CHECK) {
        show(b, a, false, &archive);
    } else if (checks && !a->json) {
        /* After damage, the user has to choose among what is left. */
        show_spans(&archive);
    } else if (rv == 0 && command == METRICS) {
        show_metrics(&b->info);
    }
    rguard__archive_close(&archive);
    return rv == 0 ? CODE_DONE : failed(archive.why);
}

/* Adds to an archive. The observer has shown each failure. Returns the exit code. */
static int add_to_archive(struct args *a, const char *dir, const char *top, struct rguard_backup *b)
{
    const struct rguard_archive_options how = {a->keep, a->to.cluster, b->observer};
    const struct rguard_origin origin = origin_of(a, dir);
    const int rv =
        a->follows || a->target.n_addresses > 0
            ? rguard__archive_fetch(&origin, top, how, a->follows, a->target.timeout_ms, &b->info)
            : rguard__archive_add(dir, top, how, &b->info);
    end_progress(b->observer->user);
    if (rv == 0) {
        show(b, a, false, NULL);
    }
    return rv == 0 ? CODE_DONE : CODE_FAILED;
}

/* Runs @command on its @n @paths. Returns the exit code. */
static int run(struct args *a, enum command command, const char **paths, size_t n)
{
    struct progress progress = {.terminal = isatty(STDERR_FILENO), .next_ms = now_ms() + 1000};
    const struct rguard_backup_observer observer = {&progress, show_progress, show_note};
    struct rguard_backup b = {.observer = &observer, .verb = "checked", .info.size = sizeof b.info};
    char why[3 * PATH_MAX];
    int rv = take_pipes(a, command, paths, n, &observer);
    if (rv != GO_ON) {
        return rv;
    }
    if (command == ARCHIVE) {
        /* A service's log is to have only what needs attention. */
        progress.next_ms = a->follows && !progress.terminal ? UINT64_MAX : progress.next_ms;
        return add_to_archive(a, paths[0], paths[n - 1], &b);
    }
    if (command == LIST) {
        end_progress(&progress);
        return bk_list(paths[0], a->json, &observer, why, sizeof why) == 0 ? CODE_DONE
                                                                           : failed(why);
    }
    if (command == METRICS || (n == 1 && rguard__is_archive(paths[0]))) {
        return read_archive(a, command, paths[0], &b);
    }
    if (command == SAVE) {
        rv = save(a, paths[0], paths[n - 1], &b, why, sizeof why);
    } else if (command == CHECK && n == 1) {
        rv = check(paths[0], &b, why, sizeof why);
    } else {
        rv = run_on_series(a, command, paths, n, &b, why, sizeof why);
    }
    end_progress(&progress);
    if (rv != 0) {
        return failed(why);
    }
    const char *flaw = rguard__backup_flaw(b.is_cut_off, b.is_unconfirmed);
    if (flaw != NULL) {
        (void)fprintf(stderr, "rguard-backup: when the backup was taken, %s\n", flaw);
    }
    if (b.info.damaged_snapshot != 0) {
        (void)fprintf(stderr,
                      "rguard-backup: %s: its newest snapshot, at %" PRIu64
                      ", is damaged and was skipped; the backup has the log from entry %" PRIu64
                      " on instead\n",
                      paths[0], b.info.damaged_snapshot, b.info.snapshot_index + 1);
    }
    const bool is_oldest = command == SAVE && a->how.start == RGUARD_FROM_OLDEST;
    show(&b, a, !b.is_bundle && (command == CHECK || is_oldest), NULL);
    return CODE_DONE;
}

/* ---- options --------------------------------------------------------------------------------- */

/* Parses a number in @base. Returns 0 if @text is not one. */
static uint64_t number(const char *text, int base)
{
    char *end;
    errno = 0;
    uint64_t n = strtoull(text, &end, base);
    return isxdigit((unsigned char)text[0]) && *end == '\0' && errno == 0 ? n : 0;
}

/* Handles the options for a cluster, as take_option() does. */
static int take_target_option(struct st_options *t, int c, const char *word)
{
    switch (c) {
        case 'K':
            t->tls.key = optarg;
            return GO_ON;
        case 'C':
            t->tls.cert = optarg;
            return GO_ON;
        case 'P':
            t->tls.cert_key = optarg;
            return GO_ON;
        case 'A':
            t->tls.ca = optarg;
            return GO_ON;
        case 'g':
            t->group = number(optarg, 10);
            return t->group != 0 ? GO_ON : misused("--group", "not a number from 1 on");
        case 'T':
            t->timeout_ms = number(optarg, 10) <= 86400 ? 1000 * number(optarg, 10) : 0;
            return t->timeout_ms != 0 ? GO_ON : misused("--timeout", "not 1 to 86400 seconds");
        default:
            return misused(word, c == ':' ? "needs a value" : "no such option");
    }
}

/* Handles the result @c of getopt_long() for the argument @word. Returns GO_ON or an exit code. */
static int take_option(struct args *a, int c, const char *word)
{
    switch (c) {
        case 'i':
            a->to.id = number(optarg, 10);
            return a->to.id != 0 ? GO_ON : misused("--id", "not a number from 1 on");
        case 'c':
            a->to.cluster = number(optarg, 16);
            return a->to.cluster != 0 ? GO_ON : misused("--cluster", "not 16 hex digits");
        case 'p':
            a->to.n_peers = rguard__peers_parse(optarg, a->peers, a->to.n_peers);
            return a->to.n_peers != 0 ? GO_ON : misused("--peers", "not 1 to 16 ID=HOST:PORT");
        case 't':
            a->to.last_index = number(optarg, 10);
            return a->to.last_index != 0 ? GO_ON : misused("--to-index", "not a number from 1 on");
        case 'w':
            a->time_ms = bk_time_parse(optarg, &a->has_zone);
            return a->time_ms != 0 ? GO_ON
                                   : misused("--to-time", "not a time such as " BK_TIME_EXAMPLES);
        case 'k':
            a->keep = number(optarg, 10);
            return a->keep >= 2 ? GO_ON : misused("--keep", "not a number from 2 on");
        case 'o':
            a->how.start = RGUARD_FROM_OLDEST;
            return GO_ON;
        case 's':
            a->how.is_stopped = true;
            return GO_ON;
        case 'f':
            a->follows = true;
            return GO_ON;
        case 'j':
            a->json = true;
            return GO_ON;
        case 'h':
            (void)fputs(usage, stdout);
            return CODE_DONE;
        case 'v':
            (void)printf("rguard-backup %s\n", rguard_version());
            return CODE_DONE;
        default:
            return take_target_option(&a->target, c, word);
    }
}

/* Raises the limit on open files, because a long log has many segments. Also makes a write beyond
 * the file size limit fail with an error instead of killing the process. */
static void adjust_limits(void)
{
    struct rlimit files;
    if (getrlimit(RLIMIT_NOFILE, &files) == 0) {
        files.rlim_cur = files.rlim_max;
        (void)setrlimit(RLIMIT_NOFILE, &files);
    }
    (void)signal(SIGXFSZ, SIG_IGN);
}

int main(int argc, char **argv)
{
    static const struct option longs[] = {{"id", required_argument, NULL, 'i'},
                                          {"peers", required_argument, NULL, 'p'},
                                          {"cluster", required_argument, NULL, 'c'},
                                          {"to-index", required_argument, NULL, 't'},
                                          {"oldest", no_argument, NULL, 'o'},
                                          {"stopped", no_argument, NULL, 's'},
                                          {"json", no_argument, NULL, 'j'},
                                          {"help", no_argument, NULL, 'h'},
                                          {"version", no_argument, NULL, 'v'},
                                          {"keep", required_argument, NULL, 'k'},
                                          {"follow", no_argument, NULL, 'f'},
                                          {"key-file", required_argument, NULL, 'K'},
                                          {"cert", required_argument, NULL, 'C'},
                                          {"cert-key", required_argument, NULL, 'P'},
                                          {"ca", required_argument, NULL, 'A'},
                                          {"group", required_argument, NULL, 'g'},
                                          {"timeout", required_argument, NULL, 'T'},
                                          {"to-time", required_argument, NULL, 'w'},
                                          {NULL, 0, NULL, 0}};
    struct args a = {.to = {.size = sizeof a.to, .peers = a.peers},
                     .target = {.name = "rguard-backup", .prefix = "rguard-"}};
    int code = GO_ON;
#ifdef RGUARD_TESTING
    /* Outside tests, failpoints in the environment are meant for the node and not for this tool. */
    struct rguard_fp_error error;
    if (rguard_fp_init_from_env(&error) != 0) {
        return failed(error.message);
    }
#endif
    adjust_limits();
    for (int c; code == GO_ON && (c = getopt_long(argc, argv, ":h", longs, NULL)) != -1;) {
        code = take_option(&a, c, argv[optind - 1]);
    }
    const enum command command = command_of(argc - optind, argv + optind);
    code = code == GO_ON ? check_options(&a, command) : code;
    char **paths = argv + optind + 1;
    const size_t n = (size_t)(argc - optind - 1);
    code = code == GO_ON ? take_target(&a, command, paths, n) : code;
    if (code == GO_ON) {
        code = run(&a, command, (const char **)paths, n);
    }
    return fflush(stdout) == 0 && !ferror(stdout) ? code : failed("standard output: not written");
}
