/* SPDX-License-Identifier: Apache-2.0 */
/* Snapshot files. One file is one snapshot, named snapshot-<index>-<term> (20 digits each), written
 * under a temporary name, synced, renamed, directory synced:
 *
 *     offset  0  magic u64 "RGSNAP01"     32  configuration index u64     56  crc32c of conf u32
 *             8  index u64                40  configuration length u64    60  crc32c of data u32
 *            16  term u64                 48  version u32                 64  configuration, data
 *            24  data length u64          52  crc32c of the other bytes of the head
 *
 * In version 2 the head has 8 bytes more, the id of the cluster; version 1 is written until there is one.
 *
 * A snapshot is valid if and only if all three checksums match and the lengths add up to the file.
 * The newest valid one is loaded; a damaged one is reported and kept. Two are kept; older ones go
 * when a newer one is durable. Files are written and read on a worker thread, so that heartbeats go
 * on. */
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>

#include <raftguard/testing.h>

#include "raftlog/raftlog_internal.h"

#define SNAPSHOT_MAGIC 0x313050414e534752ULL
#define HEAD_BYTES     64u
#define MAX_SNAPSHOT   ((size_t)1 << 30)
#define MAX_FILES      64
#define MOST_TIGHT     2u /* compaction.c */

struct found
{
    uint64_t index, term;
    uint64_t cluster; /* that it names, once it has been read */
};

struct listing
{
    struct found files[MAX_FILES];
    int n;
};

static void file_name(char name[64], uint64_t index, uint64_t term)
{
    snprintf(name, 64, "snapshot-%020" PRIu64 "-%020" PRIu64, index, term);
}

static int list_one(void *user, const char *name)
{
    struct listing *l = user;
    struct found f = {.cluster = 0};
    char again[64];
    if (sscanf(name, "snapshot-%20" SCNu64 "-%20" SCNu64, &f.index, &f.term) != 2) {
        return 0;
    }
    file_name(again, f.index, f.term);
    if (strcmp(again, name) == 0 && l->n < MAX_FILES) {
        l->files[l->n++] = f;
    }
    return 0;
}

static int newest_first(const void *a, const void *b)
{
    const struct found *x = a;
    const struct found *y = b;
    return x->index != y->index ? (x->index < y->index ? 1 : -1)
                                : (x->term < y->term) - (x->term > y->term);
}

static int list_snapshots(struct rguard_disk *d, struct listing *l)
{
    l->n = 0;
    int rv = d->ops->list(d, list_one, l);
    qsort(l->files, (size_t)l->n, sizeof l->files[0], newest_first);
    return rv;
}

/* Of the version that names its cluster, or does not. */
static size_t head_bytes(bool named)
{
    return named ? HEAD_BYTES + 8 : HEAD_BYTES;
}

static uint32_t head_crc(const uint8_t *head, bool named)
{
    return rguard_crc32c(rguard_crc32c(0, head, 52), head + 56, head_bytes(named) - 56);
}

/* ---- bytes ----------------------------------------------------------------------------------- */

/* A file that is being written, on the worker. Its head comes last: it has the checksum of the data. */
struct writer
{
    struct rguard_draft *draft; /* NULL: not begun */
    uint32_t conf_crc, data_crc;
};

static int write_conf(struct writer *w, struct rguard_disk *d, const struct raft_snapshot *s,
                      bool named)
{
    char name[64];
    const size_t head = head_bytes(named), conf = rguard__conf_size(&s->configuration);
    if (rguard__snapshot_bytes(s) > MAX_SNAPSHOT) {
        return -EFBIG;
    }
    uint8_t *bytes = calloc(1, head + conf);
    if (bytes == NULL) {
        return -ENOMEM;
    }
    rguard__conf_encode(bytes + head, &s->configuration);
    *w = (struct writer){.conf_crc = rguard_crc32c(0, bytes + head, conf)};
    file_name(name, s->index, s->term);
    int rv = rguard__draft_begin(d, name, head + conf + rguard__snapshot_bytes(s), &w->draft);
    if (rv == 0) {
        rv = rguard__draft_add(w->draft, bytes, head + conf);
    }
    free(bytes);
    return rv;
}

static int write_data(struct writer *w, const struct raft_buffer *buf)
{
    w->data_crc = rguard_crc32c(w->data_crc, buf->base, buf->len);
    return rguard__draft_add(w->draft, buf->base, buf->len);
}

static int write_head(const struct writer *w, const struct raft_snapshot *s, uint64_t cluster)
{
    uint8_t head[HEAD_BYTES + 8];
    bool named = cluster != 0;
    uint8_t *p = rguard__put64(head, SNAPSHOT_MAGIC);
    p = rguard__put64(p, s->index);
    p = rguard__put64(p, s->term);
    p = rguard__put64(p, rguard__snapshot_bytes(s));
    p = rguard__put64(p, s->configuration_index);
    p = rguard__put64(p, rguard__conf_size(&s->configuration));
    p = rguard__put32(p, named ? 2 : 1);
    rguard__put32(head + 56, w->conf_crc);
    rguard__put32(head + 60, w->data_crc);
    rguard__put64(head + HEAD_BYTES, cluster);
    rguard__put32(p, head_crc(head, named));
    return rguard__draft_amend(w->draft, head, head_bytes(named));
}

/* @return 0 when the three checksums match; *head is where the configuration begins. */
static int validate(const uint8_t *p, size_t len, struct found *f, size_t *head)
{
    bool named = len >= HEAD_BYTES && rguard__get32(p + 48) == 2;
    *head = head_bytes(named);
    if (len < *head || rguard__get64(p) != SNAPSHOT_MAGIC ||
        rguard__get32(p + 52) != head_crc(p, named)) {
        return RGUARD_ECORRUPT;
    }
    if (rguard__get32(p + 48) < 1 || rguard__get32(p + 48) > 2) {
        return RGUARD_EUNSUPPORTED;
    }
    uint64_t data_len = rguard__get64(p + 24);
    uint64_t conf_len = rguard__get64(p + 40);
    size_t rest = len - *head;
    if (rguard__get64(p + 8) != f->index || rguard__get64(p + 16) != f->term || conf_len > rest ||
        data_len != rest - conf_len ||
        rguard_crc32c(0, p + *head, conf_len) != rguard__get32(p + 56) ||
        (rguard_crc32c(0, p + *head + conf_len, data_len) != rguard__get32(p + 60) &&
         !RGUARD_TEST_OFF("snapshot_crc"))) {
        return RGUARD_ECORRUPT;
    }
    f->cluster = named ? rguard__get64(p + HEAD_BYTES) : 0;
    return 0;
}

/* Of this cluster, of the one that it was made from, or of no cluster yet. */
static bool is_ours(const struct rguard_wal_member *own, uint64_t cluster)
{
    return cluster == 0 || own->cluster == 0 || cluster == own->cluster || cluster == own->former;
}

static int parse(const uint8_t *p, size_t len, struct found *f, const struct rguard_wal_member *own,
                 struct raft_snapshot **out)
{
    size_t head;
    int rv = validate(p, len, f, &head);
    if (rv == 0 && !is_ours(own, f->cluster)) {
        rv = RGUARD_EFOREIGN;
    }
    if (rv != 0) {
        return rv;
    }
    size_t conf_len = rguard__get64(p + 40);
    size_t data_len = rguard__get64(p + 24);
    struct raft_snapshot *s = raft_calloc(1, sizeof *s);
    if (s == NULL) {
        return -ENOMEM;
    }
    s->index = f->index;
    s->term = f->term;
    s->configuration_index = rguard__get64(p + 32);
    rv = rguard__conf_decode(p + head, conf_len, &s->configuration);
    if (rv != 0) {
        goto err;
    }
    rv = -ENOMEM;
    s->bufs = raft_malloc(sizeof *s->bufs);
    if (s->bufs == NULL) {
        goto err_after_conf;
    }
    s->bufs[0].len = data_len;
    s->bufs[0].base = raft_malloc(data_len > 0 ? data_len : 1);
    if (s->bufs[0].base == NULL) {
        goto err_after_bufs;
    }
    memcpy(s->bufs[0].base, p + head + conf_len, data_len);
    s->n_bufs = 1;
    *out = s;
    return 0;
err_after_bufs:
    raft_free(s->bufs);
err_after_conf:
    raft_configuration_close(&s->configuration);
err:
    raft_free(s);
    return rv;
}

void rguard__snapshot_free(struct raft_snapshot *s)
{
    if (s != NULL) {
        raft_configuration_close(&s->configuration);
        raft_free(s->bufs[0].base);
        raft_free(s->bufs);
        raft_free(s);
    }
}

static int load_file(struct rguard_disk *d, struct found *f, const struct rguard_wal_member *own,
                     struct raft_snapshot **out)
{
    char name[64];
    void *data;
    size_t len;
    file_name(name, f->index, f->term);
    int rv = rguard__disk_read_file(d, name, MAX_SNAPSHOT + (1u << 20), &data, &len);
    if (rv != 0) {
        return rv;
    }
    rv = parse(data, len, f, own, out);
    free(data);
    return rv;
}

/* A damaged newest one is an error unless an older one can take its place with the log reaching back to it,
 * which the caller checks. */
int rguard__snapshot_newest(struct rguard_disk *d, const struct rguard_wal_member *own,
                            struct raft_snapshot **out, struct rguard_snapshot_note *note)
{
    struct listing l;
    int rv = list_snapshots(d, &l);
    *out = NULL;
    *note = (struct rguard_snapshot_note){.why = 0};
    if (rv != 0) {
        return rv;
    }
    for (int i = 0; i < l.n; i++) {
        rv = load_file(d, &l.files[i], own, out);
        if (rv == 0) {
            note->cluster = l.files[i].cluster;
            return 0;
        }
        if (note->why == 0) {
            note->why = rv;
            file_name(note->bad, l.files[i].index, l.files[i].term);
        }
    }
    return l.n > 0 ? rv : 0;
}

/* The first entry that the log has, or would have next. */
static uint64_t log_begins(const rguard_replica *rep)
{
    uint64_t first = rguard_wal_first_index(rep->wal);
    return first != 0 ? first : rguard_wal_last_index(rep->wal) + 1;
}

int rguard__snapshot_load(rguard_replica *rep, struct raft_snapshot **out)
{
    struct rguard_snapshot_note note;
    int rv = rguard__snapshot_newest(rep->disk, &rep->identity.member, out, &note);
    if ((rv == RGUARD_ECORRUPT || rv == RGUARD_ECHECKSUM || rv == RGUARD_EFOREIGN || rv == -EIO) &&
        rguard_wal_first_index(rep->wal) == 1) {
        rv = 0; /* the log has everything */
    }
    if (note.why == -EIO && *out != NULL && log_begins(rep) > (*out)->index + 1) {
        /* the older one is of no use, and the next start may read the newer */
        rguard__snapshot_free(*out);
        *out = NULL;
        return -EIO;
    }
    if (note.why != 0) {
        rguard__replica_log(rep, RGUARD_LOG_ERROR,
                            "%s is damaged, or another cluster's, and is kept as it is%s", note.bad,
                            rv != 0        ? ""
                            : *out != NULL ? "; an older snapshot is used"
                                           : "; the whole log is replayed");
    }
    return rv;
}

int rguard__snapshot_load_oldest(rguard_replica *rep, struct raft_snapshot **out)
{
    struct listing l;
    uint64_t first = log_begins(rep);
    int rv = list_snapshots(rep->disk, &l);
    *out = NULL;
    if (rv != 0 || first == 1) {
        return rv;
    }
    for (int i = l.n - 1; i >= 0; i--) {
        if (first <= l.files[i].index + 1 &&
            load_file(rep->disk, &l.files[i], &rep->identity.member, out) == 0) {
            return 0;
        }
    }
    return RGUARD_ECORRUPT;
}

void rguard__snapshot_drop_after(rguard_replica *rep, uint64_t index)
{
    struct listing l;
    char name[64];
    int rv = list_snapshots(rep->disk, &l);
    for (int i = 0; rv == 0 && i < l.n && l.files[i].index > index; i++) {
        file_name(name, l.files[i].index, l.files[i].term);
        rv = rep->disk->ops->unlink(rep->disk, name);
    }
    rv = rv == 0 ? rep->disk->ops->sync_dir(rep->disk) : rv;
    if (rv != 0) {
        rguard__replica_log(rep, RGUARD_LOG_ERROR,
                            "snapshots after index %llu may hold a wrong state and cannot be "
                            "removed for good, a restart may load one: %s",
                            (unsigned long long)index, rguard_strerror(rv));
    }
}

void rguard__snapshot_distrust(rguard_replica *rep)
{
    struct raft_snapshot *s = NULL;
    if (rguard__snapshot_load_oldest(rep, &s) == 0) {
        rguard__snapshot_drop_after(rep, s != NULL ? s->index : 0);
        rguard__snapshot_free(s);
    }
}

/* ---- room for the next one -------------------------------------------------------------------- */

static uint64_t room(struct rguard_disk *d)
{
    return d->ops->room != NULL ? d->ops->room(d) : UINT64_MAX;
}

uint64_t rguard__snapshot_bytes(const struct raft_snapshot *s)
{
    uint64_t bytes = 0;
    for (unsigned i = 0; i < s->n_bufs; i++) {
        bytes += s->bufs[i].len;
    }
    return bytes;
}

static bool reads_back(struct rguard_disk *d, struct found *f)
{
    char name[64];
    void *data;
    size_t len, head;
    file_name(name, f->index, f->term);
    if (rguard__disk_read_file(d, name, MAX_SNAPSHOT + (1u << 20), &data, &len) != 0) {
        return false;
    }
    bool good = validate(data, len, f, &head) == 0;
    free(data);
    return good;
}

/* @gently: on the worker, and nobody waits for the room. */
static void drop(struct rguard_disk *d, const struct listing *l, uint64_t below, bool gently)
{
    int (*remove_file)(struct rguard_disk *, const char *) =
        gently && d->ops->wear_away != NULL ? d->ops->wear_away : d->ops->unlink;
    for (int i = 0; i < l->n; i++) {
        char name[64];
        file_name(name, l->files[i].index, l->files[i].term);
        if (l->files[i].index < below) {
            (void)remove_file(d, name);
        }
    }
}

/* Removes those before the newest that is ours and can be read, and returns its index; 0: there is none. */
static uint64_t keep_one(struct rguard_disk *d, const struct rguard_wal_member *own)
{
    struct listing l;
    for (int i = 0; list_snapshots(d, &l) == 0 && i < l.n; i++) {
        if (reads_back(d, &l.files[i]) && is_ours(own, l.files[i].cluster)) {
            drop(d, &l, l.files[i].index, false);
            return l.files[i].index;
        }
    }
    return 0;
}

/* Nothing in front of the snapshot at @index is needed but a short piece of the log. */
static void rely_on(rguard_replica *rep, uint64_t index)
{
    uint64_t first = rguard_wal_first_index(rep->wal);
    uint64_t kept = first != 0 && first <= index ? rguard__compaction_begin(rep, index) : first;
    int rv = kept > first ? rguard_wal_truncate_prefix(rep->wal, kept - 1) : 0;
    if (kept > first) {
        rguard__replica_log(rep, RGUARD_LOG_WARN,
                            "little room on the disk: only the snapshot at %llu is kept, and the "
                            "log from %llu on%s%s",
                            (unsigned long long)index, (unsigned long long)kept,
                            rv != 0 ? ": " : "", rv != 0 ? rguard_strerror(rv) : "");
    }
}

void rguard__snapshot_make_room(rguard_replica *rep, const struct raft_snapshot *s)
{
    struct listing l;
    uint64_t needs = rguard__compaction_needs(rep, s != NULL ? rguard__snapshot_bytes(s) : 0);
    rep->compaction.tight = rguard__compaction_tight(needs, room(rep->disk));
    if (rep->compaction.tight > 0 && s != NULL && list_snapshots(rep->disk, &l) == 0) {
        drop(rep->disk, &l, s->index, false);
        rely_on(rep, s->index);
    }
}

/* ---- put -------------------------------------------------------------------------------------- */

struct put
{
    rguard_replica *rep;
    unsigned trailing;
    struct raft_io_snapshot_put *req;
    const struct raft_snapshot *snapshot;
    raft_io_snapshot_put_cb cb;
    struct rguard_wal_member own;
    uint64_t needs; /* room on the disk, when it is stored */
    unsigned tight;
    uint64_t instead; /* there was no room: the snapshot that is good enough; 0: none */
    struct writer writer;
    const struct raft_buffer *bufs; /* to be written next: the snapshot's own, or a slice */
    unsigned n_bufs;
    bool last; /* nothing follows them */
    int status;
};

/* With an error as @rv, or from here, what there is of the file goes. */
static int store(struct put *p, int rv)
{
    struct writer *w = &p->writer;
    if (rv == 0 && w->draft == NULL) {
        rv = write_conf(w, p->rep->disk, p->snapshot, p->own.cluster != 0);
    }
    for (unsigned i = 0; i < p->n_bufs && rv == 0; i++) {
        rv = write_data(w, &p->bufs[i]);
    }
    if (rv == 0 && p->last) {
        rv = write_head(w, p->snapshot, p->own.cluster);
    }
    if ((rv != 0 || p->last) && w->draft != NULL) {
        rv = rguard__draft_end(w->draft, rv);
        w->draft = NULL;
    }
    return rv;
}

static void put_work(void *user)
{
    struct put *p = user;
    struct rguard_disk *d = p->rep->disk;
    const bool first = p->writer.draft == NULL;
    if (first && p->status == 0) {
        p->status =
            RGUARD_FP_NEGERR("raftlog/snapshot.put", "on the worker, before a snapshot is stored");
    }
    p->status = store(p, p->status);
    if (p->status == -ENOSPC) {
        p->instead = keep_one(d, &p->own);
        p->status = p->instead != 0 && first ? store(p, 0) : p->status;
    }
    struct found stored = {.index = p->snapshot->index, .term = p->snapshot->term};
    struct listing l;
    if (p->status == 0 && p->last && list_snapshots(d, &l) == 0) {
        p->tight = rguard__compaction_tight(p->needs, room(d));
        p->tight = p->tight > 0 && reads_back(d, &stored) ? p->tight : 0;
        drop(d, &l,
             p->tight > 0 ? stored.index
             : l.n > 1    ? l.files[1].index
                          : 0,
             p->tight == 0 && p->trailing != 0);
    }
}

/* trailing 0: the snapshot came from the leader and replaces the log. Otherwise the log keeps
 * @trailing entries in front of the OLDER of the two snapshots, so that either can be replayed
 * from, and a member that was away finds records in common (contacts.c). */
static int trim_log(rguard_replica *rep, const struct raft_snapshot *s, unsigned trailing,
                    bool tight)
{
    struct listing l;
    RGUARD_FP_POINT("raftlog/snapshot.trim", "a snapshot is stored, the log before it still there");
    if (trailing == 0) {
        rguard__says_cut(rep, 0);
        return rguard_wal_reset(rep->wal, s->index, s->term);
    }
    int rv = list_snapshots(rep->disk, &l);
    uint64_t upto = l.n > 1 && !tight ? l.files[1].index : s->index;
    upto = upto < s->index ? upto : s->index;
    if (rv != 0 || (l.n < 2 && !tight) || upto <= trailing) {
        return rv;
    }
    rv = rguard_wal_truncate_prefix(rep->wal, upto - trailing);
    return rv == RGUARD_EBUSY ? 0 : rv; /* the next snapshot will do it */
}

/* For the next attempt, which is made without a new entry if this is the first that has failed. */
static void make_more_room(rguard_replica *rep, uint64_t good)
{
    rep->compaction.tight = MOST_TIGHT;
    if (good != 0) {
        rely_on(rep, good);
    }
    rguard_wal_yield(rep->wal);
    if (!rep->compaction.yielded) {
        rep->compaction.yielded = true;
        rep->compaction.failed_at = 0;
    }
}

static void put_over(struct put *p)
{
    rguard_replica *rep = p->rep;
    if (p->status == 0) {
        rguard__compaction_based(rep, p->snapshot); /* how much is kept follows from its size */
        rep->compaction.tight = p->tight;
    }
    if (p->trailing != 0) {
        p->trailing = rguard__compaction_keep(rep, p->snapshot->index);
    }
    if (p->status == 0 && !rep->dead) {
        p->status = trim_log(rep, p->snapshot, p->trailing, p->tight > 0);
    }
    if (p->status == 0) {
        rguard__snapshot_base(rep, p->snapshot);
        rep->compaction.shed_to =
            p->snapshot->index > p->trailing ? p->snapshot->index - p->trailing : 0;
        rep->compaction.phased = true;
    } else {
        rguard__compaction_failed(rep);
        rguard__replica_log(
            rep, p->status == RGUARD_ECANCELED ? RGUARD_LOG_INFO : RGUARD_LOG_ERROR,
            "snapshot at index %llu not stored: %s", (unsigned long long)p->snapshot->index,
            p->status == RGUARD_ECANCELED ? "given up" : rguard_strerror(p->status));
        if (p->status == -ENOSPC && p->trailing != 0 && !rep->dead) {
            make_more_room(rep, p->instead);
        }
    }
    if (p->status != 0 && p->trailing == 0 && rep->close_cb == NULL) {
        /* libraft 0.15 has emptied its log in memory already, and takes the leader's next attempt
         * for done: it would go on behind a snapshot that is nowhere. */
        rguard__replica_die(rep, "a snapshot that replaces the log could not be stored");
    }
    rguard__compaction_rest(rep);
    p->cb(p->req, p->status == 0 ? 0 : RAFT_IOERR);
    free(p);
}

static void put_done(void *user);

/* Loop and worker take turns, so that whatever else the loop has to do comes between two slices. */
static int put_next(struct put *p)
{
    rguard_replica *rep = p->rep;
    if (!p->last) {
        p->status = rguard__frozen_next(rep, &p->last);
    }
    return rep->net->work(rep->channel, put_work, put_done, p);
}

static void put_done(void *user)
{
    struct put *p = user;
    rguard_replica *rep = p->rep;
    rguard__turn_begin(rep);
    if (p->status != 0 || p->last) {
        put_over(p);
    } else if (put_next(p) != 0) {
        p->status = store(p, -ENOMEM);
        put_over(p);
    }
    rguard__turn_end(rep);
}

void rguard__snapshot_refused(rguard_replica *rep)
{
    struct raft_io_snapshot_put *req = rep->put_refused;
    rep->put_refused = NULL;
    if (req != NULL) {
        rep->put_refused_cb(req, RAFT_IOERR);
    }
}

/* An own snapshot can wait, but a follower that is told so at once becomes unavailable: it hears of it from
 * the loop. One from the leader has emptied libraft's log already. */
static int refuse_put(rguard_replica *rep, unsigned trailing, struct raft_io_snapshot_put *req,
                      raft_io_snapshot_put_cb cb)
{
    if (trailing == 0 || RGUARD_TEST_OFF("put_refused")) {
        return RAFT_NOMEM;
    }
    rguard__compaction_failed(rep);
    rep->put_refused = req;
    rep->put_refused_cb = cb;
    rep->net->arm(rep->channel, RGUARD_TIMER_SOON, 0);
    return 0;
}

int rguard__snapshot_put(struct raft_io *io, unsigned trailing, struct raft_io_snapshot_put *req,
                         const struct raft_snapshot *snapshot, raft_io_snapshot_put_cb cb)
{
    rguard_replica *rep = io->impl;
    const bool sliced = rep->frozen.slice.base != NULL;
    struct put *p = malloc(sizeof *p);
    if (p == NULL) {
        return refuse_put(rep, trailing, req, cb);
    }
    *p = (struct put){.rep = rep,
                      .trailing = trailing,
                      .req = req,
                      .snapshot = snapshot,
                      .cb = cb,
                      .own = rep->identity.member,
                      .bufs = sliced ? &rep->frozen.slice : snapshot->bufs,
                      .n_bufs = snapshot->n_bufs,
                      .last = !sliced,
                      .needs = rguard__compaction_needs(rep, rguard__snapshot_bytes(snapshot))};
    if (put_next(p) != 0) {
        free(p);
        return refuse_put(rep, trailing, req, cb);
    }
    /* cppcheck-suppress memleak ; put_done() frees it */
    return 0;
}
