/* SPDX-License-Identifier: Apache-2.0 */
/* This file finds out what a directory of raft_uv holds: the newest snapshot, the entries that go
 * with it, the term and the vote. Only one segment is in memory at a time.
 *
 * Invariant: if raft_uv would start without entries that it may have acknowledged, the directory is
 * refused unless the user has consented to the loss. The exception is a last batch that looks like
 * a torn write, which is left out without asking. */
#include "guard/support/testing.h"
#include "raftlog/tool/wal/raft_uv.h"

#include <inttypes.h>
#include <string.h>
#include <unistd.h>

/* ---- names, metadata, snapshot --------------------------------------------------------------- */

static int list_file(struct migration *m, const char *name, void *scan)
{
    struct uv_scan *s = scan;
    struct ruv_name file;
    if (!ruv_name_parse(name, &file)) {
        return CODE_CLEAN;
    }
    if (file.kind != RUV_OPEN &&
        (file.last < file.first || (file.first == 0 && file.term == 0) || file.last == 0)) {
        return report_refusal(m, CODE_CORRUPT, "%s: raft_uv gives no such name", name);
    }
    struct ruv_name *files = reallocarray(s->files, s->n_files + 1, sizeof file);
    if (files == NULL) {
        return report_step(m, -ENOMEM);
    }
    s->files = files;
    s->files[s->n_files++] = file;
    s->n_segments += file.kind <= RUV_OPEN;
    return CODE_CLEAN;
}

static int read_metadata(struct migration *m, const struct uv_scan *s)
{
    static const char *const names[] = {"metadata1", "metadata2"};
    struct raft_buffer files[2] = {{NULL, 0}, {NULL, 0}};
    int code = CODE_CLEAN;
    for (int i = 0; i < 2 && code == CODE_CLEAN; i++) {
        if (faccessat(m->source, names[i], F_OK, 0) == 0 || errno != ENOENT) {
            code = file_read(m, names[i], &files[i]);
        }
    }
    const char *wrong = code == CODE_CLEAN ? ruv_get_metadata(files, &m->term, &m->vote) : NULL;
    if (wrong != NULL) {
        code = s->n_files == 0 ? report_refusal(m, CODE_FOREIGN, "no data of raft_uv is here")
                               : report_refusal(m, CODE_CORRUPT, "metadata: %s", wrong);
    }
    free(files[0].base);
    free(files[1].base);
    return code;
}

/* Chooses the newest snapshot and reads its .meta file. raft_uv writes that file first, so one
 * without a data file is an unfinished snapshot and is ignored. */
static int find_snapshot(struct migration *m, struct uv_scan *s)
{
    size_t n = 0;
    for (size_t i = s->n_segments; i < s->n_files && s->files[i].kind == RUV_SNAPSHOT; i++, n++) {
        s->snapshot = s->files[i];
    }
    if (n == 0) {
        return CODE_CLEAN;
    }
    if (n > 1) {
        report_add(&m->unchecked, "older snapshots, which stay behind");
    }
    struct ruv_name meta = s->snapshot;
    struct raft_buffer bytes;
    meta.kind = RUV_SNAPSHOT_META;
    meta = ruv_name(meta);
    m->snapshot.index = meta.last;
    m->snapshot.term = meta.term;
    int code = file_read(m, meta.text, &bytes);
    const char *wrong = code == CODE_CLEAN ? ruv_get_snapshot_meta(&bytes, &m->snapshot) : NULL;
    free(bytes.base);
    return wrong != NULL ? report_refusal(m, CODE_CORRUPT, "%s: %s", meta.text, wrong) : code;
}

/* ---- the log --------------------------------------------------------------------------------- */

/* A walk reads the segments in order, and extends the range m->first to m->last entry by entry. */
struct walk
{
    struct migration *m;
    struct uv_scan *s;
    /* This is the term of the last entry that was read. */
    uint64_t term;
    /* This is the last index according to the file name of the latest closed segment. */
    uint64_t closed_last;
    /* This is true if the log and the snapshot disagree on the term of the snapshot's last
     * entry. */
    bool forked;
    /* This is true once the rest of the log has been given up. */
    bool over;
    /* This is the position in s->files of the last open segment that is not all zeros. */
    size_t last_used;
};

static int find_last_used(struct walk *w)
{
    for (size_t i = w->s->n_segments; i-- > 0 && w->s->files[i].kind == RUV_OPEN;) {
        struct raft_buffer bytes;
        const int code = file_read(w->m, w->s->files[i].text, &bytes);
        const bool used = !ruv_is_zero(bytes.base, bytes.len);
        free(bytes.base);
        if (code != CODE_CLEAN || used) {
            w->last_used = i;
            return code;
        }
    }
    return CODE_CLEAN;
}

/* Starts the range afresh at @index. The snapshot must cover the entries before it. */
static void begin_at(struct walk *w, uint64_t index)
{
    RGUARD_ASSERT(index > 0);
    w->m->first = index;
    w->m->last = index - 1;
    w->term = 0;
}

/* Handles a log that cannot be read beyond m->last. It is refused with @code, unless the user's
 * flags allow dropping the rest. */
static int broken(struct walk *w, int code, const char *where, const char *why)
{
    struct migration *m = w->m;
    const bool loss = code == CODE_CORRUPT;
    if (!m->args->drop_tail || (loss && !m->args->accept_data_loss)) {
        return report_refusal(m, code,
                              "%s: %s; intact up to entry %" PRIu64
                              ". Replace this member, or "
                              "give up the rest with --drop-tail%s",
                              where, why, m->last, loss ? " --accept-data-loss" : "");
    }
    report_add(&m->notes, "%s: %s; dropped all after entry %" PRIu64, where, why, m->last);
    w->over = w->s->lossy = true;
    return CODE_CLEAN;
}

/* Checks the next entry against those before it and against the snapshot, and adds it to the
 * range. */
static int take_entry(struct walk *w, const char *file, const struct rguard_wal_record *e)
{
    struct migration *m = w->m;
    const uint64_t index = ++m->last;
    const char *wrong = NULL;
    if (index <= m->snapshot.index) {
        /* Our log refuses a falling term, so the range restarts here. The snapshot covers the
         * rest. */
        m->first = e->term < w->term ? index : m->first;
        w->forked = index == m->snapshot.index && e->term != m->snapshot.term;
    } else if (e->term < w->term || (e->term < m->snapshot.term && !w->forked)) {
        wrong =
            "its term falls. If raft_recover() wrote it, run on raft_uv until the next snapshot";
    } else if (index == 1 && e->type != RAFT_CHANGE) {
        wrong = "no log begins like this: a segment or a snapshot is missing";
    } else if (e->type == RAFT_CHANGE && !w->forked) {
        const struct raft_buffer conf = {(void *)(uintptr_t)e->data, e->len};
        raft_configuration_close(&w->s->members);
        wrong = ruv_get_members(&conf, &w->s->members);
    }
    w->term = e->term;
    return wrong != NULL
               ? report_refusal(m, CODE_CORRUPT, "%s, entry %" PRIu64 ": %s", file, index, wrong)
               : CODE_CLEAN;
}

/* Checks that a closed segment has been read to its end, and holds the entries that its name
 * says. */
static int end_closed(struct walk *w, const struct ruv_name *file, const struct ruv_cursor *c,
                      const char *where)
{
    struct migration *m = w->m;
    RGUARD_ASSERT(file->kind == RUV_CLOSED);
    w->closed_last = file->last;
    if (c->end == c->len && m->last == file->last) {
        return CODE_CLEAN;
    }
    const char *why = c->end != c->len ? "damaged" : "the entries are not as many as the name says";
    if (m->last > file->last) {
        return report_refusal(m, CODE_CORRUPT, "%s: %s", where, why);
    }
    if (file->last > m->snapshot.index) {
        return broken(w, CODE_CORRUPT, where, why);
    }
    if (!m->args->drop_tail) {
        return report_refusal(
            m, CODE_CORRUPT,
            "%s: %s; the snapshot has these entries: --drop-tail leaves them out, "
            "at no loss",
            where, why);
    }
    report_add(&m->notes, "%s: %s; left out, the snapshot has these entries", where, why);
    begin_at(w, file->last + 1);
    return CODE_CLEAN;
}

/* Judges what follows the valid batches of an open segment. Only the last segment that was written
 * to may end in a torn write. */
static int end_open(struct walk *w, const struct ruv_name *file, const struct ruv_cursor *c,
                    const char *where)
{
    RGUARD_ASSERT(file->kind == RUV_OPEN);
    const char *why = NULL;
    const enum rguard_wal_verdict verdict = ruv_judge_tail(c, &why);
    if (verdict == RGUARD_WAL_CLEAN_END) {
        return CODE_CLEAN;
    }
    if (file != &w->s->files[w->last_used]) {
        return broken(w, CODE_CORRUPT, where, "damaged, and a later segment has been written to");
    }
    if (verdict != RGUARD_WAL_TORN_TAIL) {
        return broken(w, verdict == RGUARD_WAL_CORRUPT ? CODE_CORRUPT : CODE_SUSPECT, where, why);
    }
    report_add(&w->m->notes, "torn tail: %s: %s; it is left out", where, why);
    return CODE_CLEAN;
}

static int walk_segment(struct walk *w, struct ruv_name *file)
{
    struct raft_buffer bytes;
    struct rguard_wal_record entry;
    char where[RUV_NAME_BYTES + 32];
    int code = file_read(w->m, file->text, &bytes);
    struct ruv_cursor c = {.bytes = bytes.base, .len = bytes.len};
    file->first = w->m->last + 1;
    while (code == CODE_CLEAN && ruv_next(&c, &entry)) {
        code = take_entry(w, file->text, &entry);
    }
    snprintf(where, sizeof where, "%s offset %zu", file->text, c.end);
    if (code == CODE_CLEAN && c.end == 0 && c.len >= RUV_WORD &&
        rguard__get64(c.bytes) == RUV_FORMAT + 1) {
        code = report_refusal(w->m, CODE_FOREIGN, "%s: format 2 is not supported", file->text);
    } else if (code == CODE_CLEAN) {
        code = (file->kind == RUV_CLOSED ? end_closed : end_open)(w, file, &c, where);
    }
    file->last = w->m->last;
    free(bytes.base);
    return code;
}

/* Checks that a closed segment continues the one before it, or else the snapshot. */
static int join(struct walk *w, const struct ruv_name *file)
{
    if (file->first <= w->closed_last) {
        return report_refusal(w->m, CODE_CORRUPT, "%s overlaps the segment before it", file->text);
    }
    if (file->first == w->m->last + 1) {
        return CODE_CLEAN;
    }
    if (file->first > w->m->snapshot.index + 1) {
        return broken(w, CODE_CORRUPT, file->text, "the segment or snapshot before it is missing");
    }
    begin_at(w, file->first);
    return CODE_CLEAN;
}

/* Checks that the log continues the snapshot, and drops a log that the snapshot has superseded. A
 * crash during the installation of a leader's snapshot leaves a log that ends before the snapshot
 * or conflicts with it, but in that case no open segment has entries. */
static int fit_to_snapshot(struct walk *w)
{
    struct migration *m = w->m;
    const bool has_open = m->last > w->closed_last && m->last >= m->first;
    if (m->last >= m->snapshot.index && !w->forked) {
        if (has_open && w->closed_last < m->snapshot.index) {
            report_add(&m->unchecked,
                       "where the open segments begin: no closed one reaches the "
                       "snapshot, and they are counted as raft_uv would");
        }
        return CODE_CLEAN;
    }
    if ((has_open && !w->over) || (w->forked && w->term >= m->snapshot.term)) {
        return report_refusal(m, CODE_CORRUPT, "the segments do not fit %s", w->s->snapshot.text);
    }
    report_add(&m->notes, "the segments are older than the snapshot, and stay behind");
    begin_at(w, m->snapshot.index + 1);
    return CODE_CLEAN;
}

static int walk_log(struct migration *m, struct uv_scan *s)
{
    struct walk w = {.m = m, .s = s};
    begin_at(&w, m->snapshot.index + 1);
    int code = find_last_used(&w);
    for (size_t i = 0; i < s->n_segments && code == CODE_CLEAN; i++) {
        if (!w.over && s->files[i].kind == RUV_CLOSED) {
            code = join(&w, &s->files[i]);
        }
        if (w.over) {
            s->n_segments = i;
        } else if (code == CODE_CLEAN) {
            code = walk_segment(&w, &s->files[i]);
        }
    }
    if (code == CODE_CLEAN && (m->term < w.term || m->term < m->snapshot.term)) {
        return report_refusal(m, CODE_CORRUPT, "metadata: term %" PRIu64 " is older than the log",
                              m->term);
    }
    return code != CODE_CLEAN ? code : fit_to_snapshot(&w);
}

int uv_scan_run(struct migration *m, struct uv_scan *s)
{
    *s = (struct uv_scan){.files = NULL};
    int code = files_each(m, m->source, list_file, s);
    if (s->n_files > 0) {
        qsort(s->files, s->n_files, sizeof *s->files, ruv_name_compare);
    }
    code = code != CODE_CLEAN ? code : read_metadata(m, s);
    code = code != CODE_CLEAN ? code : find_snapshot(m, s);
    if (code == CODE_CLEAN && rguard__conf_copy(&m->snapshot.configuration, &s->members) != 0) {
        return report_step(m, -ENOMEM);
    }
    return code != CODE_CLEAN ? code : walk_log(m, s);
}

void uv_scan_free(struct uv_scan *s)
{
    raft_configuration_close(&s->members);
    free(s->files);
}
