/* SPDX-License-Identifier: Apache-2.0 */
/* Prints the entries of a backup, a bundle or an archive (times.h). A first reading finds where the stamps begin. */
#include "raftlog/tool/backup/times.h"

#include "guard/tool/json.h"
#include "raftlog/storage/archive.h"

#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>

struct printer
{
    bool json;
    uint64_t last_unstamped; /* The commands after this entry have stamps. */
    struct rguard_round round;
};

static int find_stamps(void *printer, const struct rguard_wal_record *e)
{
    struct printer *l = printer;
    struct rguard_content c;
    if (bk_content(e, &c) && c.time_ms == 0) {
        l->last_unstamped = e->index;
    }
    return 0;
}

static void add_time(json_object *line, const char *key, uint64_t ms)
{
    const struct bk_text time = bk_time_text(ms);
    if (ms != 0) {
        JSON_EXTEND(line, {key, json_text(time.text)});
    }
}

static void print_json(json_object *line, struct bk_moment m)
{
    if (m.clock == BK_STAMP) {
        add_time(line, "time", m.by_ms);
    } else {
        add_time(line, "since", m.since_ms);
        add_time(line, "by", m.by_ms);
    }
    json_print_line(stdout, line);
}

/* The text of a command has no tab, so one sets the time apart. */
static void end_line(struct bk_moment m)
{
    const struct bk_text when = bk_moment_text(m);
    (void)(m.clock != BK_UNKNOWN ? printf("\t%s\n", when.text) : printf("\n"));
}

static void list_rejection(const struct printer *l, uint64_t index, uint64_t rejected)
{
    const struct bk_moment m = bk_moment_of(index, 0, &l->round);
    if (l->json) {
        print_json(JSON_OBJECT({"index", json_uint(index)}, {"rejects", json_uint(rejected)}), m);
    } else {
        (void)printf("%" PRIu64 " rejects %" PRIu64, index, rejected);
        end_line(m);
    }
}

static int list_command(const struct printer *l, struct iovec bytes, struct bk_moment m)
{
    char *text = rguard__command_text(bytes);
    if (text == NULL) {
        return -ENOMEM;
    }
    if (l->json) {
        print_json(JSON_OBJECT({"index", json_uint(m.index)}, {"command", json_text(text)}), m);
    } else {
        (void)printf("%" PRIu64 " command %s", m.index, text);
        end_line(m);
    }
    free(text);
    return 0;
}

/* Prints a line for @e if it is a rejection, or a command for the engine. */
static int list_entry(void *printer, const struct rguard_wal_record *e)
{
    const struct printer *l = printer;
    const struct raft_buffer buf = {(void *)e->data, e->len};
    struct rguard_content c;
    if (rguard__rejected_by(e) != 0) {
        list_rejection(l, e->index, rguard__rejected_by(e));
    }
    if (!bk_content(e, &c)) {
        return 0;
    }
    if (e->index <= l->last_unstamped) {
        return list_command(l, rguard__command_bytes(&buf), bk_moment_of(e->index, 0, &l->round));
    }
    const struct iovec bytes = {(void *)c.cmd, c.len};
    /* An idle leader's entry has only a time. */
    return c.cmd != NULL ? list_command(l, bytes, bk_moment_of(e->index, c.time_ms, &l->round)) : 0;
}

bool bk_is_bundle(const char *path)
{
    struct rguard_backup look = {.is_bundle = true};
    if (rguard__backup_open(&look, path) != 0) {
        return false;
    }
    const bool is_bundle = rguard__backup_get_record(&look) != RGUARD_EFOREIGN;
    (void)fclose(look.file);
    return is_bundle;
}

int bk_list(const char *path, bool json, const struct rguard_backup_observer *observer,
            char *errmsg, size_t cap)
{
    struct printer l = {.json = json};
    const struct rguard_backup_sink first = {.user = &l, .entry = find_stamps},
                                    second = {.user = &l, .entry = list_entry};
    /* A damaged file is listed as far as it is intact, so only the second reading may fail. */
    if (!rguard__is_archive(path)) {
        struct rguard_backup b = {.is_bundle = bk_is_bundle(path)}, again = b;
        (void)rguard__backup_read_file(&b, path, &first, NULL, 0);
        return rguard__backup_read_file(&again, path, &second, errmsg, cap);
    }
    struct rguard_archive a = {.observer = observer, .round = &l.round};
    int rv = rguard__archive_open(&a, path);
    if (rv == 0) {
        (void)rguard__archive_list(&a, &first);
        rv = rguard__archive_list(&a, &second);
    }
    rguard__archive_close(&a);
    return rv == 0 ? 0 : rguard__fail(errmsg, cap, rv, "%s", a.why);
}
