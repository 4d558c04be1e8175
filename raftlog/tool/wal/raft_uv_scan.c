/* SPDX-License-Identifier: Apache-2.0 */
/* What a directory of raft_uv holds: the newest snapshot, the entries that go with it, term and
 * vote. One segment is in memory at a time.
 *
 * Invariant: where raft_uv would start without entries that it may have acknowledged, the directory
 * is refused, unless the user has consented. The limit is a last batch that looks torn. */
#include "raftlog/tool/wal/raft_uv.h"

#include <inttypes.h>
#include <string.h>
#include <unistd.h>

/* ---- names, metadata, snapshot --------------------------------------------------------------- */

static int list_file(struct migration *m, const char *name, void *survey)
{
    struct survey *s = survey;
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

static int read_metadata(struct migration *m, const struct survey *s)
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

/* raft_uv writes the .meta first: by itself it is a snapshot that was never finished. */
static int find_snapshot(struct migration *m, struct survey *s)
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

/* ---- the log: m->first to m->last grows ------------------------------------------------------ */

struct walk
{
    struct migration *m;
    struct survey *s;
    uint64_t term;    /* of the last entry */
    uint64_t named;   /* the last entry that a closed segment's name vouches for */
    bool forked;      /* the snapshot's last entry has another term here */
    bool over;        /* the rest is dropped */
    size_t last_used; /* the last open segment that is not all zeros */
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

/* The snapshot has what is left out. */
static void begin_at(struct walk *w, uint64_t index)
{
    w->m->first = index;
    w->m->last = index - 1;
    w->term = 0;
}

/* The log cannot be followed beyond m->last. */
static int broken(struct walk *w, int code, const char *place, const char *why)
{
    struct migration *m = w->m;
    const bool loss = code == CODE_CORRUPT;
    if (!m->args->drop_tail || (loss && !m->args->accept_data_loss)) {
        return report_refusal(m, code,
                              "%s: %s; whole up to entry %" PRIu64
                              ". Replace this member, or "
                              "give up the rest with --drop-tail%s",
                              place, why, m->last, loss ? " --accept-data-loss" : "");
    }
    report_add(&m->notes, "%s: %s; dropped all after entry %" PRIu64, place, why, m->last);
    w->over = w->s->lossy = true;
    return CODE_CLEAN;
}

static int take_entry(struct walk *w, const char *file, const struct rguard_wal_record *e)
{
    struct migration *m = w->m;
    const uint64_t index = ++m->last;
    const char *wrong = NULL;
    if (index <= m->snapshot.index) {
        m->first = e->term < w->term ? index : m->first; /* our log takes no falling term */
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

static int end_closed(struct walk *w, const struct ruv_name *file, const struct ruv_cursor *c,
                      const char *place)
{
    struct migration *m = w->m;
    w->named = file->last;
    if (c->end == c->len && m->last == file->last) {
        return CODE_CLEAN;
    }
    const char *why = c->end != c->len ? "damaged" : "the entries are not as many as the name says";
    if (m->last > file->last) {
        return report_refusal(m, CODE_CORRUPT, "%s: %s", place, why);
    }
    if (file->last > m->snapshot.index) {
        return broken(w, CODE_CORRUPT, place, why);
    }
    if (!m->args->drop_tail) {
        return report_refusal(
            m, CODE_CORRUPT,
            "%s: %s; the snapshot has these entries: --drop-tail leaves them out, "
            "at no loss",
            place, why);
    }
    report_add(&m->notes, "%s: %s; left out, the snapshot has these entries", place, why);
    begin_at(w, file->last + 1);
    return CODE_CLEAN;
}

static int end_open(struct walk *w, const struct ruv_name *file, const struct ruv_cursor *c,
                    const char *place)
{
    const char *why = NULL;
    const enum rguard_wal_verdict verdict = ruv_judge_tail(c, &why);
    if (verdict == RGUARD_WAL_CLEAN_END) {
        return CODE_CLEAN;
    }
    if (file != &w->s->files[w->last_used]) {
        return broken(w, CODE_CORRUPT, place, "damaged, and a later segment has been written to");
    }
    if (verdict != RGUARD_WAL_TORN_TAIL) {
        return broken(w, verdict == RGUARD_WAL_CORRUPT ? CODE_CORRUPT : CODE_SUSPECT, place, why);
    }
    report_add(&w->m->notes, "torn tail: %s: %s; it is left out", place, why);
    return CODE_CLEAN;
}

static int walk_segment(struct walk *w, struct ruv_name *file)
{
    struct raft_buffer bytes;
    struct rguard_wal_record entry;
    char place[RUV_NAME_BYTES + 32];
    int code = file_read(w->m, file->text, &bytes);
    struct ruv_cursor c = {.bytes = bytes.base, .len = bytes.len};
    file->first = w->m->last + 1;
    while (code == CODE_CLEAN && ruv_next(&c, &entry)) {
        code = take_entry(w, file->text, &entry);
    }
    snprintf(place, sizeof place, "%s offset %zu", file->text, c.end);
    if (code == CODE_CLEAN && c.end == 0 && c.len >= RUV_WORD &&
        rguard__get64(c.bytes) == RUV_FORMAT + 1) {
        code = report_refusal(w->m, CODE_FOREIGN, "%s: format 2 is not supported", file->text);
    } else if (code == CODE_CLEAN) {
        code = (file->kind == RUV_CLOSED ? end_closed : end_open)(w, file, &c, place);
    }
    file->last = w->m->last;
    free(bytes.base);
    return code;
}

/* Does a closed segment go on from the one before, or else from the snapshot? */
static int join(struct walk *w, const struct ruv_name *file)
{
    if (file->first <= w->named) {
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

/* A crash while a leader's snapshot is installed leaves a log that is older, or of another
 * history. No open segment has entries then. */
static int fit_to_snapshot(struct walk *w)
{
    struct migration *m = w->m;
    const bool has_open = m->last > w->named && m->last >= m->first;
    if (m->last >= m->snapshot.index && !w->forked) {
        if (has_open && w->named < m->snapshot.index) {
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

static int walk_log(struct migration *m, struct survey *s)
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

int survey_take(struct migration *m, struct survey *s)
{
    *s = (struct survey){.files = NULL};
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

void survey_free(struct survey *s)
{
    raft_configuration_close(&s->members);
    free(s->files);
}
