/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-wal import --raft-uv writes what the scan has found as a log and a snapshot in our format.
 * Indexes, terms and members stay as they are, so each member of a cluster is imported by
 * itself. */
#include "guard/support/testing.h"
#include "raftlog/storage/snapshot.h"
#include "raftlog/tool/wal/raft_uv.h"

#include <inttypes.h>
#include <string.h>
#include <sys/random.h>

#define QUEUE_BYTES (1u << 20)

struct importer
{
    struct migration *m;
    struct uv_scan scan;
    rguard_wal *wal;
    /* This many bytes have been appended since the last flush. */
    size_t queued;
};

/* Sets the node id, which raft_uv does not store. It comes from --id, or is that of the only
 * member. */
static int choose_id(struct migration *m, const struct raft_configuration *members)
{
    char list[400] = "";
    struct rguard_text text = {list, sizeof list, 0};
    for (unsigned i = 0; i < members->n; i++) {
        rguard__text_add(&text, "%s%llu at %s", i > 0 ? ", " : "", members->servers[i].id,
                         members->servers[i].address);
    }
    m->id = m->args->id == 0 && members->n == 1 ? members->servers[0].id : m->args->id;
    if (m->id == 0) {
        return report_refusal(m, CODE_USAGE, "say with --id whose it is; the members: %s", list);
    }
    if (rguard__conf_find(members, m->id) == NULL) {
        report_add(&m->notes, "node %" PRIu64 " is none of the members: %s", m->id, list);
    }
    if (m->vote != 0 && rguard__conf_find(members, m->vote) == NULL) {
        report_add(&m->notes, "the vote is for none of the members, and may be damaged");
    }
    return CODE_CLEAN;
}

static int write_snapshot(struct migration *m, struct rguard_disk *disk, const char *name)
{
    struct rguard_snapshot_writer w;
    int rv = rguard__writer_begin(&w, disk, &m->snapshot, 0, (struct rguard_form){0, 0});
    const int code = rv != 0 ? report_step(m, rv) : uv_snapshot_import(m, name, &w);
    rv = rguard__writer_end(&w, code != CODE_CLEAN ? RGUARD_ECANCELED : 0);
    if (rv == 0) {
        /* The file is read back, because not every list of members fits our format. */
        struct found file = {m->snapshot.index, m->snapshot.term, 0};
        rv = rguard__snapshot_read(disk, &file, &(struct rguard_wal_member){0}, true, NULL);
    }
    return code != CODE_CLEAN ? code : report_step(m, rv);
}

/* Writes the snapshot, if there is one. Without --replica it also writes a file metadata1 as a
 * fence, which keeps raft_uv from taking the directory for an empty one. */
static int write_fence_and_snapshot(struct migration *m, const char *name)
{
    char text[] = "This directory is raftguard's.\n";
    struct rguard_disk *disk;
    int rv = rguard__disk_open(m->stage_path, "sync", &disk);
    if (rv != 0) {
        return report_step(m, rv);
    }
    int code = report_step(
        m, m->args->replica ? 0
                            : rguard__disk_write_file(disk, "metadata1",
                                                      &(struct iovec){text, sizeof text - 1}, 1));
    if (code == CODE_CLEAN && m->snapshot.index != 0) {
        code = write_snapshot(m, disk, name);
    }
    disk->ops->destroy(disk);
    return code;
}

/* ---- the log --------------------------------------------------------------------------------- */

static void written(void *data, int status)
{
    /* The next flush reports any error. */
    (void)status;
    free(data);
}

static int flush(struct importer *im)
{
    const int rv = rguard_wal_flush(im->wal);
    im->queued = 0;
    return rv == RGUARD_EPOISONED ? rguard_wal_poisoned(im->wal) : rv;
}

/* Appends a copy of @entry. With --replica, a command gets the envelope that a replica expects. */
static int append(struct importer *im, struct rguard_wal_record entry)
{
    const uint32_t head =
        im->m->args->replica && entry.type == RAFT_COMMAND ? RGUARD_ENVELOPE_BYTES : 0;
    uint8_t *copy = malloc(RGUARD_ENVELOPE_BYTES + entry.len);
    if (copy == NULL) {
        return -ENOMEM;
    }
    if (head != 0) {
        rguard__envelope_write(copy, entry.data, entry.len);
    }
    memcpy(copy + head, entry.data, entry.len);
    entry.data = copy;
    entry.len += head;
    const int rv = rguard_wal_append(im->wal, &entry, 1, written, copy);
    if (rv != 0) {
        free(copy);
        return rv;
    }
    im->queued += sizeof entry + entry.len;
    return im->queued < QUEUE_BYTES ? 0 : flush(im);
}

static int copy_segment(struct importer *im, const struct ruv_name *file)
{
    struct migration *m = im->m;
    struct raft_buffer bytes;
    struct rguard_wal_record entry;
    if (file->last < m->first) {
        return CODE_CLEAN;
    }
    int code = file_read(m, file->text, &bytes);
    struct ruv_cursor c = {.bytes = bytes.base, .len = bytes.len};
    for (uint64_t i = file->first; code == CODE_CLEAN && i <= file->last && i <= m->last; i++) {
        if (!ruv_next(&c, &entry)) {
            code = report_refusal(m, CODE_IO, "%s has changed while it was read", file->text);
        } else if (i >= m->first) {
            entry.index = i;
            code = report_step(m, append(im, entry));
        }
    }
    free(bytes.base);
    return code;
}

/* Marks the node as a recovering member, one that has lost data, as repair --drop-tail does. That
 * holds even if it seems to be alone, because the lost entries may have added members. */
static int mark_recovering(struct importer *im)
{
    struct rguard_wal_member member = {.size = sizeof member, .company = 1};
    if (getrandom(&member.returning, sizeof member.returning, 0) < 0) {
        return -errno;
    }
    member.returning |= 1;
    report_add(&im->m->notes,
               "this member has no vote until a leader has made up for what it lost; if there is "
               "no other, run rguard-recover");
    return rguard_wal_member_set(im->wal, &member);
}

static int begin_log(struct importer *im)
{
    const struct migration *m = im->m;
    const struct rguard_wal_options options = {.size = sizeof options,
                                               .node_id = m->id,
                                               .max_record_bytes = WAL_RECORD_MAX,
                                               .backend = "sync"};
    const uint64_t base = m->first - 1;
    RGUARD_ASSERT(m->id != 0 && m->first > 0);
    int rv = rguard_wal_open(m->stage_path, &options, &im->wal, NULL);
    if (rv == 0) {
        rv = rguard_wal_meta_set(im->wal, m->term, m->vote);
    }
    if (rv == 0 && base != 0) {
        rv = rguard_wal_reset(im->wal, base, base == m->snapshot.index ? m->snapshot.term : 0);
    }
    if (rv == 0 && im->scan.lossy) {
        rv = mark_recovering(im);
    }
    return rv;
}

static int write_log(struct importer *im)
{
    int code = report_step(im->m, begin_log(im));
    for (size_t i = 0; i < im->scan.n_segments && code == CODE_CLEAN; i++) {
        code = copy_segment(im, &im->scan.files[i]);
        tool_progress("imported", i + 1, "segments");
    }
    tool_progress(NULL, 0, "");
    code = code != CODE_CLEAN ? code : report_step(im->m, flush(im));
    const int rv = rguard_wal_close(im->wal);
    return code != CODE_CLEAN ? code : report_step(im->m, rv);
}

static int fill(struct migration *m)
{
    struct importer im = {.m = m};
    report_add(&m->unchecked, "term and vote, which have no checksum; they fit the rest");
    report_add(&m->unchecked, "whether the log once went further: raft_uv does not note its end");
    report_add(&m->unchecked, "whether an idle program still runs there: raft_uv takes no lock");
    int code = uv_scan_run(m, &im.scan);
    code = code != CODE_CLEAN ? code : choose_id(m, &im.scan.members);
    code = code != CODE_CLEAN ? code : write_log(&im);
    code = code != CODE_CLEAN ? code : write_fence_and_snapshot(m, im.scan.snapshot.text);
    uv_scan_free(&im.scan);
    return code;
}

int migrate_import(const struct tool_args *a)
{
    static const struct direction inwards = {.blocker = "restoring",
                                             .fill = fill,
                                             .source_owns = is_raft_uvs,
                                             .target_owns = is_raftguards};
    struct migration m = {.args = a, .from = a->raft_uv, .to = a->dir};
    return migration_run(&m, &inwards);
}
