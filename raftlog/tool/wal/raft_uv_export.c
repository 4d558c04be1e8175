/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-wal export --raft-uv writes a node's data as raft_uv would have left it at a clean close.
 *
 * Invariant: what raft_uv cannot express is refused, never approximated. */
#include "raftlog/tool/wal/raft_uv.h"

#include "guard/support/testing.h"
#include "raftlog/storage/backup_file.h"

#include <inttypes.h>
#include <unistd.h>

#define SEGMENT_BYTES (8u << 20)
/* The real metadata1 is written under this name, and renamed at the end. Until then a placeholder
 * has its name, which is too long for a metadata file, so that raft_uv refuses to start. */
#define METADATA1 "tmp-metadata1"

struct exporter
{
    struct migration *m;
    rguard_wal *wal;
    struct rguard_disk *disk;
    struct rguard_wal_member member;
    /* This is true if rguard_replica_open() wrote the directory. rguard_storage_init() leaves a
     * file metadata1 and no cluster id. */
    bool replica;
};

/* ---- reading the source ---------------------------------------------------------------------- */

static int refuse_pending_work(struct migration *m, const char *name, void *user)
{
    (void)user;
    return is_pending_work(name)
               ? report_refusal(m, CODE_FOREIGN,
                                "%s: something is under way here that raft_uv cannot finish", name)
               : CODE_CLEAN;
}

static int open_log(struct exporter *ex)
{
    struct migration *m = ex->m;
    const struct rguard_wal_options options = {.size = sizeof options, .read_only = true};
    struct rguard_wal_report r = {.size = sizeof r};
    const int rv = rguard_wal_open(m->from, &options, &ex->wal, &r);
    if (rv != 0) {
        return tool_open_failed(m->from, rv, &r);
    }
    rguard_wal_member_get(ex->wal, &ex->member);
    if (r.node_id == 0) {
        return report_refusal(m, CODE_FOREIGN, "not the log of a node");
    }
    if (ex->member.returning != 0) {
        return report_refusal(m, CODE_FOREIGN,
                              "a recovering member, which raft_uv would let vote: "
                              "let it catch up first");
    }
    if (r.verdict == RGUARD_WAL_TORN_TAIL) {
        report_add(&m->notes, "torn tail: the last batch breaks off; it is left out");
    }
    ex->replica = ex->member.cluster != 0 || faccessat(m->source, "metadata1", F_OK, 0) != 0;
    m->id = r.node_id;
    m->term = r.term;
    m->vote = r.vote;
    m->first = r.base_index + 1;
    m->last = r.last_index;
    return files_each(m, m->source, refuse_pending_work, NULL);
}

/* Chooses the snapshot as a starting node would, and drops a log that it has superseded. */
static int find_snapshot(struct exporter *ex)
{
    struct migration *m = ex->m;
    struct raft_snapshot *s;
    struct rguard_snapshot_note note;
    struct rguard_wal_record at;
    int rv = rguard__disk_open(m->from, "sync", &ex->disk);
    if (rv != 0) {
        return report_refusal(m, CODE_IO, "%s", rguard_strerror(rv));
    }
    rv = rguard__snapshot_newest(ex->disk, &ex->member, &s, &note);
    if (s != NULL) {
        m->snapshot = (struct raft_snapshot){.index = s->index, .term = s->term};
        rguard__snapshot_free(s);
    }
    if (rv != 0 || note.why != 0 || m->first > m->snapshot.index + 1) {
        return report_refusal(m, CODE_CORRUPT, "its newest snapshot is damaged or missing");
    }
    if (m->last < m->snapshot.index ||
        (rguard_wal_stat(ex->wal, m->snapshot.index, &at) == 0 && at.term != m->snapshot.term)) {
        m->last = m->snapshot.index;
        m->first = m->last + 1;
    }
    return CODE_CLEAN;
}

/* ---- snapshot and metadata ------------------------------------------------------------------- */

static int write_snapshot_meta(struct migration *m, const char *name,
                               const struct rguard_snapshot_reader *r)
{
    uint8_t head[RUV_HEAD_BYTES];
    struct raft_buffer conf;
    FILE *f;
    if (rguard__conf_entry(&r->conf, &conf) != 0) {
        return report_step(m, -ENOMEM);
    }
    ruv_put_snapshot_meta(head, r->head.conf_index, &conf);
    int code = file_create(m, name, &f);
    if (code == CODE_CLEAN) {
        code = file_add(m, f, head, sizeof head);
        code = file_finish(m, f, code != CODE_CLEAN ? code : file_add(m, f, conf.base, conf.len));
    }
    raft_free(conf.base);
    return code;
}

static int copy_snapshot(struct migration *m, struct rguard_snapshot_reader *r)
{
    struct ruv_name name = {
        .kind = RUV_SNAPSHOT, .term = r->head.term, .last = r->head.index, .serial = 1};
    FILE *f;
    if (!rguard__form_is_plain(r->head.form)) {
        return report_refusal(
            m, CODE_FOREIGN,
            "its snapshot holds files or a table of clients, which libraft cannot load");
    }
    int code = file_create(m, ruv_name(name).text, &f);
    code = code != CODE_CLEAN ? code : file_finish(m, f, uv_snapshot_export(m, r, f));
    name.kind = RUV_SNAPSHOT_META;
    return code != CODE_CLEAN ? code : write_snapshot_meta(m, ruv_name(name).text, r);
}

static int write_snapshot(struct exporter *ex)
{
    struct migration *m = ex->m;
    struct rguard_snapshot_reader r;
    const int rv = rguard__reader_open(&r, ex->disk, m->snapshot.index, m->snapshot.term);
    const int code = rv != 0 ? report_refusal(m, CODE_IO, "the snapshot: %s", rguard_strerror(rv))
                             : copy_snapshot(m, &r);
    rguard__reader_close(&r);
    return code;
}

static int write_metadata(struct migration *m)
{
    uint8_t older[RUV_METADATA_BYTES], newer[RUV_METADATA_BYTES];
    ruv_put_metadata(older, 1, m->term, m->vote);
    ruv_put_metadata(newer, 2, m->term, m->vote);
    const int code = file_write(m, METADATA1, older, sizeof older);
    return code != CODE_CLEAN ? code : file_write(m, "metadata2", newer, sizeof newer);
}

/* ---- segments -------------------------------------------------------------------------------- */

/* Strips our envelope from @e, which leaves what the application has proposed. Returns NULL, or the
 * reason why raft_uv cannot store the entry. */
static const char *unwrap(const struct exporter *ex, struct rguard_wal_record *e)
{
    static const uint64_t nothing;
    const struct raft_buffer whole = {(void *)(uintptr_t)e->data, e->len};
    if (ex->replica && rguard__rejected_by(e) > ex->m->snapshot.index) {
        return "rejects an earlier entry, which libraft would apply: let the node take a snapshot "
               "first";
    }
    if (ex->replica && e->type == RAFT_BARRIER) {
        /* A control entry means nothing to plain libraft, so it becomes an empty barrier. */
        e->data = &nothing;
        e->len = sizeof nothing;
    } else if (ex->replica && e->type == RAFT_COMMAND &&
               rguard__envelope_check(e->data, e->len) == 0) {
        if (rguard__has_request_id(&whole)) {
            return "has a client's number or an engine's version (rguard_propose_once()), and "
                   "libraft checks neither";
        }
        e->data = (const uint8_t *)e->data + RGUARD_ENVELOPE_BYTES;
        e->len -= RGUARD_ENVELOPE_BYTES;
    }
    if (e->len % RUV_WORD != 0) {
        return "has a length that is no multiple of 8, which raft_uv cannot store";
    }
    return ruv_can_hold(e) && (e->index != 1 || e->type == RAFT_CHANGE) ? NULL
                                                                        : "is not one of libraft";
}

/* Writes the entry @e to @f as a batch of its own. */
static int put_entry(struct exporter *ex, struct rguard_wal_record *e, FILE *f)
{
    uint8_t head[RUV_HEAD_BYTES];
    const char *wrong = unwrap(ex, e);
    if (wrong != NULL) {
        return report_refusal(ex->m, CODE_FOREIGN, "entry %" PRIu64 " %s", e->index, wrong);
    }
    ruv_put_head(head, e);
    const int code = file_add(ex->m, f, head, sizeof head);
    return code != CODE_CLEAN ? code : file_add(ex->m, f, e->data, e->len);
}

static uint32_t length_of(const struct exporter *ex, uint64_t index)
{
    struct rguard_wal_record e;
    return rguard_wal_stat(ex->wal, index, &e) == 0 ? e.len : 0;
}

static int copy_entry(struct exporter *ex, uint64_t index, FILE *f)
{
    struct rguard_wal_record e;
    const uint32_t len = length_of(ex, index);
    void *data = malloc(len + 1);
    const int rv = data != NULL ? rguard_wal_read(ex->wal, index, &e, data, len) : -ENOMEM;
    const int code = rv != 0 ? report_refusal(ex->m, CODE_IO, "entry %" PRIu64 ": %s", index,
                                              rguard_strerror(rv))
                             : put_entry(ex, &e, f);
    free(data);
    return code;
}

/* Writes one closed segment that begins with entry *@next, and advances *@next past its end. */
static int write_segment(struct exporter *ex, uint64_t *next)
{
    struct ruv_name name = {.kind = RUV_CLOSED, .first = *next, .last = *next - 1};
    uint8_t format[RUV_WORD];
    FILE *f;
    RGUARD_ASSERT(*next <= ex->m->last);
    for (size_t bytes = 0; bytes < SEGMENT_BYTES && name.last < ex->m->last;) {
        bytes += RUV_HEAD_BYTES + length_of(ex, ++name.last);
    }
    int code = file_create(ex->m, ruv_name(name).text, &f);
    if (code != CODE_CLEAN) {
        return code;
    }
    rguard__put64(format, RUV_FORMAT);
    code = file_add(ex->m, f, format, sizeof format);
    while (code == CODE_CLEAN && *next <= name.last) {
        code = copy_entry(ex, (*next)++, f);
    }
    return file_finish(ex->m, f, code);
}

static int fill(struct migration *m)
{
    struct exporter ex = {.m = m, .member.size = sizeof ex.member};
    int code = open_log(&ex);
    code = code != CODE_CLEAN ? code : find_snapshot(&ex);
    for (uint64_t next = m->first; code == CODE_CLEAN && next <= m->last;) {
        code = write_segment(&ex, &next);
        tool_progress("exported", next - m->first, "records");
    }
    tool_progress(NULL, 0, "");
    if (code == CODE_CLEAN && m->snapshot.index != 0) {
        code = write_snapshot(&ex);
    }
    if (ex.disk != NULL) {
        ex.disk->ops->destroy(ex.disk);
    }
    (void)rguard_wal_close(ex.wal);
    return code != CODE_CLEAN ? code : write_metadata(m);
}

int migrate_export(const struct tool_args *a)
{
    static const struct direction outwards = {.blocker = "metadata1",
                                              .blocker_becomes = METADATA1,
                                              .fill = fill,
                                              .source_owns = is_raftguards,
                                              .target_owns = is_raft_uvs};
    struct migration m = {.args = a, .from = a->dir, .to = a->raft_uv};
    return migration_run(&m, &outwards);
}
