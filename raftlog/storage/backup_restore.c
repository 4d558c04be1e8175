/* SPDX-License-Identifier: Apache-2.0 */
/* Makes a member of a new cluster from a backup, or from a series of them.
 *
 * Commands keep their indexes. Every entry about the old cluster, its members or its id, becomes an
 * empty barrier. A rejection stays, so the command that it names is still applied as nothing. The
 * new members are written into the snapshot, or into the first entry. The log ends with the mark of
 * a restore (node/restore_mark.h).
 *
 * A restore may stop at an index. Of the later entries, only the rejections of commands that are kept
 * stay. They keep their indexes too, and empty barriers fill the gaps.
 *
 *     cluster id = {39 random bits,
 *                   24 bits of a CRC over these, the backup, the members and any such index, 1}
 *
 * So every restore has an id of its own, and a member that is given that id either gets the same
 * log or is refused. Only the mark is missing if release 0.9 restores it, and a leader then sends that.
 *
 * Invariant: the file `restoring` exists before any other, and until all others are durable. No
 * node starts while it exists. */
#include "guard/support/testing.h"
#include "raftlog/node/address.h"
#include "raftlog/node/peer_list.h"
#include "raftlog/node/restore_mark.h"
#include "raftlog/node/stamp.h"
#include "raftlog/storage/backup_series.h"
#include "raftlog/storage/group.h"
#include "wal/disk/data_dir.h"

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/random.h>
#include <sys/stat.h>
#include <unistd.h>

/* These bits of a restored cluster's id hold a checksum and a final 1. The others are random. */
#define CHECK_BITS  0x1ffffffULL
#define QUEUE_BYTES (1u << 20) /* The new log is flushed after this many bytes. */

/* This is the state of one restore. */
struct restore
{
    const struct rguard_restore *to;
    const struct rguard_series *series;
    struct rguard_backup backup; /* This is short for series->whole. */
    struct raft_configuration conf;
    struct raft_buffer conf_entry;
    uint64_t cluster;

    struct rguard_disk *disk;
    rguard_wal *wal;
    struct rguard_snapshot_writer writer;
    size_t queued;                  /* This many appended bytes wait for a flush. */
    uint64_t last_index, last_term; /* This entry was restored last. */
    bool has_time_tag;              /* True if a restored command may have a time. */
};

bool rguard__half_restored(const char *dir)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/" RGUARD_FILE_RESTORING, dir);
    return eaccess(path, F_OK) == 0;
}

/* ---- the id ---------------------------------------------------------------------------------- */

/* Returns the cluster id @id with its low bits (CHECK_BITS) replaced by the checksum for this
 * backup, these members and any last index. */
static uint64_t with_check(const struct restore *r, uint64_t id)
{
    uint8_t drawn[20];
    id &= ~CHECK_BITS;
    rguard__put64(rguard__put32(rguard__put64(drawn, id), r->backup.crc), r->to->last_index);
    const size_t len = sizeof drawn - (r->to->last_index == 0 ? sizeof(uint64_t) : 0);
    uint32_t crc = rguard_crc32c(0, r->conf_entry.base, r->conf_entry.len);
    return id | (rguard_crc32c(crc, drawn, len) & CHECK_BITS) | 1;
}

static int choose_id(struct restore *r, char *errmsg, size_t cap)
{
    RGUARD_ASSERT(r->conf.n > 0);
    const raft_id first = r->conf.servers[0].id;
    uint64_t id = r->to->cluster;
    if ((r->to->id == first) != (id == 0)) {
        return rguard__fail(errmsg, cap, -EINVAL,
                            "restore member %llu first, without a cluster id; give the id that it "
                            "gets to the others",
                            first);
    }
    if (id != 0 && id != with_check(r, id)) {
        return rguard__fail(
            errmsg, cap, RGUARD_EREFUSED,
            "cluster %016llx was not made of this backup with these peers and this last index",
            (unsigned long long)id);
    }
    if (id == 0 && getrandom(&id, sizeof id, 0) != (ssize_t)sizeof id) {
        return rguard__fail(errmsg, cap, -errno, "the system has no random numbers");
    }
    r->cluster = with_check(r, id);
    return 0;
}

/* ---- snapshot and log ------------------------------------------------------------------------ */

static int take_state(void *user, const struct rguard_backup *b, rguard_stream *in)
{
    struct restore *r = user;
    uint8_t piece[16384];
    int rv = 0;
    while (rv == 0 && b->state_done < b->info.snapshot_bytes) {
        const size_t len = MIN(sizeof piece, b->info.snapshot_bytes - b->state_done);
        rv = rguard_stream_read(in, piece, len);
        rv = rv != 0 ? rv : rguard__writer_add(&r->writer, piece, len);
    }
    return rv;
}

static void written(void *data, int status)
{
    (void)status; /* The flush reports any error. */
    free(data);
}

static int append(struct restore *r, struct rguard_wal_record entry, uint32_t type,
                  const void *data, size_t len)
{
    void *copy = malloc(len);
    if (copy == NULL) {
        return -ENOMEM;
    }
    entry.type = type;
    entry.len = (uint32_t)len;
    entry.data = memcpy(copy, data, len);
    int rv = rguard_wal_append(r->wal, &entry, 1, written, copy);
    if (rv != 0) {
        free(copy);
        return rv;
    }
    r->last_index = entry.index;
    r->last_term = entry.term;
    r->queued += sizeof entry + len;
    if (r->queued < QUEUE_BYTES) {
        return 0;
    }
    r->queued = 0;
    return rguard_wal_flush(r->wal);
}

static int append_barrier(struct restore *r, uint64_t term)
{
    static const uint64_t nothing;
    const struct rguard_wal_record next = {.index = r->last_index + 1, .term = term};
    return append(r, next, RAFT_BARRIER, &nothing, sizeof nothing);
}

static int take_entry(void *user, const struct rguard_wal_record *entry)
{
    const uint64_t rejected = rguard__rejected_by(entry);
    struct restore *r = user;
    RGUARD_FP_POINT("raftlog/restore", "before an entry of a backup goes into the new log");
    if (entry->index == 1) {
        return append(r, *entry, RAFT_CHANGE, r->conf_entry.base, r->conf_entry.len);
    }
    if (r->to->last_index != 0 && (rejected != 0 ? rejected : entry->index) > r->to->last_index) {
        return 0;
    }
    const bool stays = entry->type == RAFT_COMMAND || rejected != 0;
    const struct raft_buffer buf = {(void *)(uintptr_t)entry->data, entry->len};
    r->has_time_tag |=
        entry->type == RAFT_COMMAND && rguard__has_time_tag(rguard__command_bytes(&buf));
    int rv = 0;
    while (rv == 0 && r->last_index < entry->index - stays) {
        rv = append_barrier(r, entry->term);
    }
    return rv == 0 && stays ? append(r, *entry, entry->type, entry->data, entry->len) : rv;
}

/* The mark is not among the restored entries, so r->last_index stays as it is. */
static int append_mark(const struct restore *r)
{
    const struct rguard_wal_record mark = rguard__restore_mark(r->last_index + 1, r->last_term);
    return rguard_wal_append(r->wal, &mark, 1, NULL, NULL);
}

static int copy(struct restore *r)
{
    const struct rguard_backup_sink sink = {r, take_state, take_entry};
    int rv = rguard__series_read(r->series, &sink, "restored", NULL, 0);
    rv = rv != 0 ? rv : append_mark(r);
    return rv != 0 ? rv : rguard_wal_flush(r->wal);
}

static int copy_with_snapshot(struct restore *r)
{
    struct raft_buffer state = {.len = r->backup.info.snapshot_bytes};
    const struct raft_snapshot s = {.index = r->backup.info.snapshot_index,
                                    .term = r->backup.info.snapshot_term,
                                    .configuration = r->conf,
                                    .configuration_index = 1,
                                    .bufs = &state,
                                    .n_bufs = 1};
    r->last_index = s.index;
    r->last_term = s.term;
    int rv = rguard_wal_reset(r->wal, s.index, s.term);
    if (rv == 0) {
        rv = rguard__writer_begin(&r->writer, r->disk, &s, r->cluster, r->backup.form);
        r->writer.head.recorded = r->backup.recorded;
    }
    if (rv == 0) {
        rv = copy(r);
    }
    return rguard__writer_end(&r->writer, rv);
}

static int fill(struct restore *r)
{
    const struct rguard_wal_options options = {.size = sizeof options,
                                               .node_id = r->to->id,
                                               .max_record_bytes = RGUARD_LARGEST_ENTRY,
                                               .backend = "sync"};
    const struct rguard_wal_member member = {
        .size = sizeof member, .cluster = r->cluster, .company = r->conf.n > 1};
    const struct rguard_wal_member unfinished = {
        .size = sizeof unfinished, .returning = RGUARD_RETURNING_RESTORE, .company = 1};
    int rv = rguard__member_log_create(r->to->dir, &options, &r->wal);
    if (rv == 0) {
        rv = rguard_wal_member_set(r->wal, &unfinished);
    }
    if (rv == 0) {
        rv = rguard_wal_meta_set(r->wal, r->backup.info.last_term + 1, 0);
    }
    if (rv == 0) {
        rv = r->backup.info.snapshot_index != 0 ? copy_with_snapshot(r) : copy(r);
    }
    if (rv == 0) {
        rv = rguard_wal_member_set(r->wal, &member);
    }
    int closed = rguard_wal_close(r->wal);
    return rv != 0 ? rv : closed;
}

/* ---- the directory --------------------------------------------------------------------------- */

static int refuse_file(void *user, const char *name)
{
    (void)user;
    return strcmp(name, "lost+found") == 0 || strcmp(name, RGUARD_FILE_HISTORY) == 0 ? 0
                                                                                     : -ENOTEMPTY;
}

/* Creates the directory, or checks that it is empty, and durably puts the marker file `restoring`
 * into it. */
static int claim(struct restore *r)
{
    const char *dir = r->to->dir;
    struct rguard_file *marker;
    int rv = mkdir(dir, 0700) == 0 ? rguard__sync_name(dir) : errno == EEXIST ? 0 : -errno;
    if (rv == 0) {
        rv = rguard__disk_open(dir, "sync", &r->disk);
    }
    if (rv == 0) {
        rv = r->disk->ops->list(r->disk, refuse_file, NULL);
    }
    if (rv == 0) {
        rv = r->disk->ops->open(r->disk, RGUARD_FILE_RESTORING, O_RDWR | O_CREAT | O_EXCL, &marker);
    }
    if (rv != 0) {
        return rv;
    }
    r->disk->ops->close(r->disk, marker);
    return r->disk->ops->sync_dir(r->disk);
}

/* Without them the new cluster would meet each tolerated bug of its log again. */
static int store_mitigations(const struct restore *r)
{
    const struct rguard__mitigations *old = &r->backup.mitigations;
    /* The count of failures holds only for the old member, and later indexes will name other entries. */
    struct rguard__mitigations t = {.n = old->n, .build = old->build};
    const uint64_t last = r->to->last_index != 0 ? r->to->last_index : r->last_index;
    if (old->n == 0) {
        return 0;
    }
    memcpy(t.each, old->each, sizeof t.each);
    for (unsigned i = 0, n = 0; i < RGUARD__MITIGATED_ENTRIES; i++) {
        if (old->entries[i] <= last) {
            t.entries[n++] = old->entries[i];
        }
    }
    const struct iovec bytes = {&t, rguard__mitigations_seal(&t)};
    return rguard__disk_write_file(r->disk, RGUARD_FILE_MITIGATIONS, &bytes, 1);
}

static int store_reading(const struct restore *r)
{
    struct rguard_node node = {.disk = r->disk};
    const struct rguard_reading reading = r->backup.reading;
    int rv = 0;
    /* A restore to a moment before the first stamp may be meant for the program of that time. */
    if (reading.timed != 0 && (r->to->last_index == 0 || r->has_time_tag)) {
        rv = rguard__marker_make(&node, RGUARD_MARKER_TIMED, reading.timed);
    }
    if (rv == 0 && reading.untimed != 0) {
        rv = rguard__marker_make(&node, RGUARD_MARKER_UNTIMED, reading.untimed);
    }
    return rv;
}

static int make_directory(struct restore *r, char *errmsg, size_t cap)
{
    const char *dir = r->to->dir;
    int rv = claim(r);
    if (rv != 0) {
        return rguard__fail(
            errmsg, cap, rv, "%s: %s", dir,
            rguard__half_restored(dir) ? RGUARD_HALF_RESTORED : rguard_strerror(rv));
    }
    rv = fill(r);
    if (rv == 0) {
        rv = store_mitigations(r);
    }
    if (rv == 0) {
        rv = store_reading(r);
    }
    if (rv == 0) {
        rv = r->disk->ops->unlink(r->disk, RGUARD_FILE_RESTORING);
    }
    if (rv == 0) {
        rv = r->disk->ops->sync_dir(r->disk);
    }
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv, "%s: %s; " RGUARD_HALF_RESTORED, dir,
                            rguard_strerror(rv));
    }
    return 0;
}

static int check_last_index(const struct restore *r, char *errmsg, size_t cap)
{
    const unsigned long long index = r->to->last_index, last = r->backup.info.last_index,
                             first = rguard__backup_earliest(&r->backup.info);
    if (first <= index && index <= last) {
        return 0;
    }
    return rguard__fail(
        errmsg, cap, -ERANGE, "%s: allows a last index from %llu to %llu, not %llu%s",
        r->series->n == 1 ? r->series->first->backup.path : "the series of backups", first, last,
        index,
        index < first
            ? "; use an earlier backup, or try `rguard-backup save --oldest` on each member"
            : "");
}

static int restore(struct restore *r, char *errmsg, size_t cap)
{
    int rv = rguard__conf_of_peers(r->to->peers, r->to->n_peers, r->to->id, &r->conf, errmsg, cap);
    if (rv != 0) {
        return rv;
    }
    if (rguard__conf_entry(&r->conf, &r->conf_entry) != 0) {
        return rguard__fail(errmsg, cap, -ENOMEM, "no memory");
    }
    /* Whoever names a last index knows that later writes are lost. */
    rv = r->to->last_index != 0 ? check_last_index(r, errmsg, cap)
                                : rguard__series_check_quorum(r->series, errmsg, cap);
    rv = rv != 0 ? rv : choose_id(r, errmsg, cap);
    rv = rv != 0 ? rv : rguard__group_make_way(r->to->dir, r->to->id, errmsg, cap);
    return rv != 0 ? rv : make_directory(r, errmsg, cap);
}

int rguard_backup_restore(const char *file, const struct rguard_restore *to,
                          struct rguard_backup_info *info, char *errmsg, size_t errmsg_cap)
{
    struct rguard_series s = {.n = 0};
    int rv = rguard__restore_check(to, errmsg, errmsg_cap);
    s.whole.choice.last_index = rv == 0 ? to->last_index : 0;
    rv = rv != 0 ? rv : rguard__series_open(&s, &file, 1, errmsg, errmsg_cap);
    rv = rv != 0 ? rv : rguard__series_restore(&s, to, info, errmsg, errmsg_cap);
    rguard__series_close(&s);
    return rv;
}

int rguard__restore_check(const struct rguard_restore *to, char *errmsg, size_t errmsg_cap)
{
    struct raft_configuration conf;
    if (to->size != sizeof *to || to->dir == NULL) {
        return rguard__fail(errmsg, errmsg_cap, -EINVAL, "option missing or wrong: size or dir");
    }
    const int rv = rguard__conf_of_peers(to->peers, to->n_peers, to->id, &conf, errmsg, errmsg_cap);
    raft_configuration_close(&conf);
    return rv;
}

int rguard__series_restore(const struct rguard_series *s, const struct rguard_restore *to,
                           struct rguard_backup_info *info, char *errmsg, size_t errmsg_cap)
{
    struct restore r = {.to = to, .series = s, .backup = s->whole};
    int rv = restore(&r, errmsg, errmsg_cap);
    if (rv == 0) {
        r.backup.info.cluster = r.cluster;
        r.backup.info.node = to->id;
        r.backup.info.last_index = r.last_index;
        r.backup.info.last_term = r.last_term;
        rguard__backup_copy_info(r.backup.info, info);
    }
    if (r.disk != NULL) {
        r.disk->ops->destroy(r.disk);
    }
    raft_free(r.conf_entry.base);
    raft_configuration_close(&r.conf);
    return rv;
}

/* ---- lists of peers -------------------------------------------------------------------------- */

/* An operator names the members for a directory whose node is not running, each with its id
 * (node/peer_list.h). No name is looked up, because the machines may not exist yet. */

static bool is_address(const char *text)
{
    struct rguard_endpoints e;
    return rguard__address_parse(text, &e) == 0 && !rguard__is_wildcard(&e);
}

/* Parses one list into @peers. Returns their number, or 0 if it is malformed. */
static size_t parse_list(char *list, struct rguard_peer peers[RGUARD_MAX_MEMBERS])
{
    size_t n = 0;
    const char *rest = list;
    for (struct rguard__listed_peer one; rguard__next_peer(&rest, &one);) {
        if (one.id == 0 || n == RGUARD_MAX_MEMBERS) {
            return 0;
        }
        char *address = list + (one.address.text - list);
        address[one.address.len] = '\0';
        if (strncmp(address, "localhost:", 10) == 0) {
            memcpy(address, "127.0.0.1:", 10); /* rguard-kv spells localhost this way too. */
        }
        peers[n++] = (struct rguard_peer){one.id, address};
    }
    return n;
}

/* Appends to the @n @peers those of the @n_more in @more that they lack. Returns their new number, or
 * 0 if the two lists disagree about a member or have too many. */
static size_t join_lists(struct rguard_peer peers[RGUARD_MAX_MEMBERS], size_t n,
                         const struct rguard_peer *more, size_t n_more)
{
    const size_t before = n;
    for (const struct rguard_peer *p = more; p < more + n_more; p++) {
        bool is_known = false;
        for (size_t i = 0; i < before; i++) {
            if ((peers[i].id == p->id) != (strcmp(peers[i].address, p->address) == 0)) {
                return 0;
            }
            is_known = is_known || peers[i].id == p->id;
        }
        if (is_known) {
            continue;
        }
        if (n == RGUARD_MAX_MEMBERS) {
            return 0;
        }
        peers[n++] = *p;
    }
    return n;
}

size_t rguard__peers_parse(char *list, struct rguard_peer peers[RGUARD_MAX_MEMBERS], size_t before)
{
    struct rguard_peer listed[RGUARD_MAX_MEMBERS];
    const size_t n = parse_list(list, listed);
    if (n == 0) {
        return 0;
    }
    const size_t joined = join_lists(peers, before, listed, n);
    if (joined > 0) {
        return joined;
    }
    memcpy(peers, listed, n * sizeof *listed);
    return n;
}

static int by_id(const void *a, const void *b)
{
    const struct raft_server *x = a, *y = b;
    return (x->id > y->id) - (x->id < y->id);
}

int rguard__conf_of_peers(const struct rguard_peer *peers, size_t n, uint64_t own,
                          struct raft_configuration *conf, char *errmsg, size_t cap)
{
    raft_configuration_init(conf);
    if (n > RGUARD_MAX_MEMBERS) {
        return rguard__fail(errmsg, cap, -EINVAL, "more than %d peers", RGUARD_MAX_MEMBERS);
    }
    for (size_t i = 0; i < n; i++) {
        const raft_id id = peers[i].id;
        if (id == 0 || peers[i].address == NULL || !is_address(peers[i].address)) {
            return rguard__fail(errmsg, cap, -EINVAL, "peer %llu: not ID=HOST:PORT", id);
        }
        int rv = raft_configuration_add(conf, id, peers[i].address, RAFT_VOTER);
        if (rv != 0) {
            return rguard__fail(errmsg, cap, rv == RAFT_NOMEM ? -ENOMEM : -EINVAL, "peer %llu: %s",
                                id, raft_strerror(rv));
        }
    }
    if (rguard__conf_address(conf, own) == NULL) {
        return rguard__fail(errmsg, cap, -EINVAL, "own id %llu is not among the peers",
                            (unsigned long long)own);
    }
    qsort(conf->servers, conf->n, sizeof *conf->servers, by_id);
    return 0;
}
