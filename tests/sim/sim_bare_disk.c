/* SPDX-License-Identifier: Apache-2.0 */
/* This file is the disk half of a bare raft_io. It promises what raft_uv promises. A callback with
 * status 0 means durable. Operations take effect in order. A failure is reported asynchronously, to
 * the request that it hit, and stops nothing else.
 *
 *     journal.wal  records of whole 4096-byte blocks: entries, "truncated at", "starts after"
 *     meta-0/1     term and vote, written alternately, without a checksum
 *     snapshot-*   whole files
 *
 * Each record's checksum covers that of the record before it, so a block from an earlier boot is
 * never taken for the next record. The first record that does not fit ends the journal. */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>

#include <raftguard/crc32c.h>

#include "sim_bare.h"

#define BLOCK        4096u
#define MAGIC        0x45524142u /* The bytes spell "BARE". */
#define HEAD         40u
#define MAX_SNAPSHOT ((size_t)64 << 20)

enum { RECORD_ENTRIES = 1, RECORD_TRUNCATE = 2, RECORD_START = 3 };

struct bare_job
{
    struct bare_job *next;
    struct bare *b;
    uint32_t type;
    const struct raft_entry *entries;
    unsigned n;
    uint64_t index; /* For RECORD_ENTRIES, the index is assigned when the record is written. */
    void *req;
    raft_io_append_cb append_cb;
    raft_io_snapshot_put_cb put_cb;
    size_t bytes; /* The size includes the padding. */
    uint32_t chain;
};

static size_t padded(size_t len)
{
    return (len + BLOCK - 1) / BLOCK * BLOCK;
}

/* ---- records --------------------------------------------------------------------------------- */

static size_t payload_bytes(const struct bare_job *j)
{
    size_t len = 0;
    for (unsigned i = 0; i < j->n; i++) {
        len += 16 + j->entries[i].buf.len;
    }
    return len;
}

/* Encodes a record. Its header has magic, checksum of the rest, chain, type, payload length and
 * entry count as u32, then the index and a zero as u64. */
static void encode(struct bare_job *j, uint8_t *at, uint32_t chain)
{
    size_t len = payload_bytes(j);
    uint8_t *p = at + HEAD;
    memset(at, 0, j->bytes);
    for (unsigned i = 0; i < j->n; i++) {
        p = rguard__put64(p, j->entries[i].term);
        p = rguard__put32(p, j->entries[i].type);
        p = rguard__put32(p, (uint32_t)j->entries[i].buf.len);
        memcpy(p, j->entries[i].buf.base, j->entries[i].buf.len);
        p += j->entries[i].buf.len;
    }
    rguard__put32(at, MAGIC);
    rguard__put32(at + 8, chain);
    rguard__put32(at + 12, j->type);
    rguard__put32(at + 16, (uint32_t)len);
    rguard__put32(at + 20, j->n);
    rguard__put64(at + 24, j->index);
    j->chain = rguard_crc32c(0, at + 8, HEAD - 8 + len);
    rguard__put32(at + 4, j->chain);
}

static uint64_t next_after(uint64_t next, const struct bare_job *j)
{
    switch (j->type) {
        case RECORD_ENTRIES:
            return next + j->n;
        case RECORD_TRUNCATE:
            return j->index < next ? j->index : next;
        default:
            return j->index + 1;
    }
}

/* ---- writing: all queued jobs go into one write
 * ------------------------------------------------ */

static void answer(struct bare_job *j, int status)
{
    struct bare_job job = *j;
    free(j);
    if (job.append_cb != NULL) {
        job.append_cb(job.req, status);
    } else if (job.put_cb != NULL) {
        job.put_cb(job.req, status);
    }
}

/* Puts a failed truncation back at the head of the queue, so that it is not lost. */
static void keep(struct bare_disk *d, struct bare_job *j)
{
    j->next = d->queue;
    d->queue = j;
    if (d->tail == &d->queue) {
        d->tail = &j->next;
    }
}

static void written(void *user, int status)
{
    struct bare *b = user;
    struct bare_disk *d = &b->disk;
    struct bare_job *j = d->writing, *kept[64];
    unsigned n_kept = 0;
    d->busy = false;
    d->writing = NULL;
    for (struct bare_job *i = j; i != NULL && status == 0; i = i->next) {
        d->end += i->bytes;
        d->chain = i->chain;
        d->next_index = next_after(d->next_index, i);
    }
    while (j != NULL) {
        struct bare_job *next = j->next;
        if (status != 0 && j->type != RECORD_ENTRIES && n_kept < 64) {
            kept[n_kept++] = j;
        } else {
            answer(j, status == 0 ? 0 : RAFT_IOERR);
        }
        j = next;
    }
    while (n_kept > 0) {
        keep(d, kept[--n_kept]);
    }
}

static void submit(struct bare *b)
{
    struct bare_disk *d = &b->disk;
    size_t bytes = 0, at = 0;
    uint32_t chain = d->chain;
    uint64_t next = d->next_index;
    if (d->busy || d->queue == NULL) {
        return;
    }
    d->writing = d->queue;
    d->queue = NULL;
    d->tail = &d->queue;
    for (struct bare_job *j = d->writing; j != NULL; j = j->next) {
        j->bytes = padded(HEAD + payload_bytes(j));
        bytes += j->bytes;
    }
    free(d->buffer);
    d->buffer = aligned_alloc(BLOCK, bytes);
    if (d->buffer == NULL) {
        abort();
    }
    for (struct bare_job *j = d->writing; j != NULL; j = j->next) {
        j->index = j->type == RECORD_ENTRIES ? next : j->index;
        encode(j, d->buffer + at, chain);
        chain = j->chain;
        next = next_after(next, j);
        at += j->bytes;
    }
    d->busy = true;
    int rc = d->log->ops->write_start(d->log, d->journal, d->buffer, bytes, d->end, written, b);
    if (rc != 0) {
        written(b, rc);
    }
}

void bare_disk_process(struct bare *b)
{
    struct bare_disk *d = &b->disk;
    if (d->log != NULL) {
        d->log->ops->process(d->log, 0);
        submit(b);
    }
}

static struct bare_job *enqueue(struct bare *b, uint32_t type, uint64_t index)
{
    struct bare_job *j = world_calloc(1, sizeof *j);
    j->b = b;
    j->type = type;
    j->index = index;
    *b->disk.tail = j;
    b->disk.tail = &j->next;
    return j;
}

/* Queues the entries until the end of the loop step, so the callback never runs inside this
 * call. */
static int io_append(struct raft_io *io, struct raft_io_append *req,
                     const struct raft_entry entries[], unsigned n, raft_io_append_cb cb)
{
    struct bare_job *j = enqueue(bare_of(io), RECORD_ENTRIES, 0);
    j->entries = entries;
    j->n = n;
    j->req = req;
    j->append_cb = cb;
    return 0;
}

static int io_truncate(struct raft_io *io, raft_index index)
{
    enqueue(bare_of(io), RECORD_TRUNCATE, index);
    return 0;
}

/* ---- term and vote --------------------------------------------------------------------------- */

static int meta_write(struct bare *b, uint64_t term, uint64_t vote)
{
    struct bare_disk *d = &b->disk;
    _Alignas(BLOCK) static uint8_t block[BLOCK];
    uint64_t version = d->version + 1;
    rguard__put64(rguard__put64(rguard__put64(block, version), term), vote);
    int rc = d->log->ops->write(d->log, d->meta[version % 2], block, BLOCK, 0);
    if (rc != 0) {
        return RAFT_IOERR;
    }
    d->version = version;
    d->term = term;
    d->vote = vote;
    return 0;
}

static int io_set_term(struct raft_io *io, raft_term term)
{
    return meta_write(bare_of(io), term, 0);
}

static int io_set_vote(struct raft_io *io, raft_id id)
{
    struct bare *b = bare_of(io);
    return meta_write(b, b->disk.term, id);
}

static int meta_read(struct bare_disk *d, unsigned which)
{
    _Alignas(BLOCK) static uint8_t block[BLOCK];
    int64_t n = d->log->ops->read(d->log, d->meta[which], block, BLOCK, 0);
    if (n == (int64_t)BLOCK && rguard__get64(block) > d->version) {
        d->version = rguard__get64(block);
        d->term = rguard__get64(block + 8);
        d->vote = rguard__get64(block + 16);
    }
    return n < 0 ? (int)n : 0;
}

/* ---- opening --------------------------------------------------------------------------------- */

/* This struct holds the entries that were read from the journal. */
struct loaded
{
    uint64_t first; /* This is the index of v[0]. */
    struct raft_entry *v;
    size_t n, capacity;
};

static void add_entry(struct loaded *l, const struct raft_entry *e)
{
    if (l->n == l->capacity) {
        l->capacity = l->capacity == 0 ? 256 : 2 * l->capacity;
        l->v = raft_realloc(l->v, l->capacity * sizeof *l->v);
        if (l->v == NULL) {
            abort();
        }
    }
    l->v[l->n++] = *e;
}

static void replay_entries(struct loaded *l, const uint8_t *p, unsigned n)
{
    for (unsigned i = 0; i < n; i++) {
        struct raft_entry e = {.term = rguard__get64(p),
                               .type = (unsigned short)rguard__get32(p + 8),
                               .buf.len = rguard__get32(p + 12)};
        e.buf.base = raft_malloc(e.buf.len > 0 ? e.buf.len : 1);
        if (e.buf.base == NULL) {
            abort();
        }
        memcpy(e.buf.base, p + 16, e.buf.len);
        e.batch = e.buf.base;
        add_entry(l, &e);
        p += 16 + e.buf.len;
    }
}

static void replay(struct bare_disk *d, struct loaded *l, const uint8_t *at)
{
    struct bare_job j = {.type = rguard__get32(at + 12),
                         .n = rguard__get32(at + 20),
                         .index = rguard__get64(at + 24)};
    d->next_index = next_after(d->next_index, &j);
    if (j.type == RECORD_ENTRIES) {
        replay_entries(l, at + HEAD, j.n);
    } else if (j.type == RECORD_START) {
        l->n = 0;
        l->first = d->next_index;
    } else {
        l->n = d->next_index > l->first ? (size_t)(d->next_index - l->first) : 0;
    }
}

static int read_journal(struct bare *b, struct loaded *l)
{
    struct bare_disk *d = &b->disk;
    int64_t size = d->log->ops->size(d->log, d->journal);
    uint64_t cap = size > 0 ? (uint64_t)size / BLOCK * BLOCK : 0;
    uint8_t *bytes = cap > 0 ? aligned_alloc(BLOCK, cap) : NULL;
    *l = (struct loaded){.first = 1};
    d->end = 0;
    d->chain = 0;
    d->next_index = 1;
    if (cap == 0) {
        return size < 0 ? (int)size : 0;
    }
    int64_t have = bytes == NULL ? -ENOMEM : d->log->ops->read(d->log, d->journal, bytes, cap, 0);
    while (have > 0 && d->end + BLOCK <= (uint64_t)have) {
        const uint8_t *at = bytes + d->end;
        uint64_t left = (uint64_t)have - d->end, len = rguard__get32(at + 16);
        if (rguard__get32(at) != MAGIC || HEAD + len > left || rguard__get32(at + 8) != d->chain ||
            rguard__get32(at + 4) != rguard_crc32c(0, at + 8, HEAD - 8 + len)) {
            break;
        }
        d->chain = rguard__get32(at + 4);
        replay(d, l, at);
        d->end += padded(HEAD + len);
    }
    free(bytes);
    return have < 0 ? (int)have : 0;
}

static int open_file(struct bare_disk *d, const char *name, struct rguard_file **out)
{
    return d->log->ops->open(d->log, name, O_RDWR | O_CREAT, out);
}

int bare_disk_open(struct bare *b, bool *fresh)
{
    struct bare_disk *d = &b->disk;
    struct loaded l;
    d->tail = &d->queue;
    int rv = node_mount(b->n, true, &d->log);
    if (rv == 0) {
        rv = node_mount(b->n, false, &d->snapshots);
    }
    if (rv == 0) {
        rv = open_file(d, "journal.wal", &d->journal);
    }
    for (unsigned i = 0; rv == 0 && i < 2; i++) {
        rv = open_file(d, i == 0 ? "meta-0" : "meta-1", &d->meta[i]);
        if (rv == 0) {
            rv = meta_read(d, i);
        }
    }
    if (rv == 0) {
        rv = d->log->ops->sync_dir(d->log);
    }
    if (rv == 0) {
        rv = read_journal(b, &l);
        raft_free(l.v);
    }
    *fresh = d->end == 0 && d->version == 0;
    return rv;
}

void bare_disk_close(struct bare *b)
{
    struct bare_disk *d = &b->disk;
    while (d->busy || d->queue != NULL) {
        d->log->ops->process(d->log, 1);
        submit(b);
    }
    d->log->ops->destroy(d->log);
    d->snapshots->ops->destroy(d->snapshots);
    d->log = NULL;
}

static int io_bootstrap(struct raft_io *io, const struct raft_configuration *conf)
{
    struct bare *b = bare_of(io);
    struct bare_disk *d = &b->disk;
    struct raft_entry e = {.term = 1, .type = RAFT_CHANGE};
    int rv = rguard__conf_entry(conf, &e.buf);
    if (rv != 0) {
        return rv;
    }
    rv = meta_write(b, 1, 0);
    if (rv == 0) {
        struct bare_job *j = enqueue(b, RECORD_ENTRIES, 0);
        j->entries = &e;
        j->n = 1;
        submit(b);
        d->log->ops->process(d->log, 1);
        rv = d->end > 0 ? 0 : RAFT_IOERR;
    }
    raft_free(e.buf.base);
    return rv;
}

/* ---- snapshots ------------------------------------------------------------------------------- */

struct put
{
    struct bare *b;
    struct raft_io_snapshot_put *req;
    const struct raft_snapshot *s;
    unsigned trailing;
    raft_io_snapshot_put_cb cb;
    int status;
};

/* Writes a snapshot file: index, term and configuration index as u64, the length of the
 * configuration and a zero as u32, the configuration, and the data. */
static void put_work(void *user)
{
    struct put *p = user;
    const struct raft_snapshot *s = p->s;
    size_t conf = rguard__conf_size(&s->configuration);
    uint8_t *head = world_calloc(1, 32 + conf), *at = head;
    struct iovec *iov = world_calloc(s->n_bufs + 1u, sizeof *iov);
    char name[64];
    at = rguard__put64(at, s->index);
    at = rguard__put64(at, s->term);
    at = rguard__put64(at, s->configuration_index);
    at = rguard__put32(at, (uint32_t)conf);
    rguard__conf_encode(head + 32, &s->configuration);
    iov[0] = (struct iovec){head, 32 + conf};
    for (unsigned i = 0; i < s->n_bufs; i++) {
        iov[i + 1] = (struct iovec){s->bufs[i].base, s->bufs[i].len};
    }
    snprintf(name, sizeof name, "snapshot-%020llu-%020llu", s->index, s->term);
    p->status = rguard__disk_write_file(p->b->disk.snapshots, name, iov, (int)s->n_bufs + 1);
    free(iov);
    free(head);
}

static void put_done(void *user)
{
    struct put p = *(struct put *)user;
    free(user);
    if (p.status != 0 || p.trailing > 0) {
        p.cb(p.req, p.status == 0 ? 0 : RAFT_IOERR);
    } else {
        struct bare_job *j = enqueue(p.b, RECORD_START, p.s->index);
        j->req = p.req;
        j->put_cb = p.cb;
    }
    bare_disk_process(p.b);
}

static int io_snapshot_put(struct raft_io *io, unsigned trailing, struct raft_io_snapshot_put *req,
                           const struct raft_snapshot *snapshot, raft_io_snapshot_put_cb cb)
{
    struct bare *b = bare_of(io);
    struct put *p = world_calloc(1, sizeof *p);
    *p = (struct put){b, req, snapshot, trailing, cb, 0};
    return b->channel->ops->work(b->channel, put_work, put_done, p);
}

static int newest(void *user, const char *name)
{
    char *best = user;
    if (strncmp(name, "snapshot-", 9) == 0 && strcmp(name, best) > 0) {
        snprintf(best, 64, "%s", name);
    }
    return 0;
}

static int read_snapshot(struct bare_disk *d, struct raft_snapshot **out)
{
    char name[64] = "";
    void *bytes;
    size_t len;
    *out = NULL;
    int rv = d->snapshots->ops->list(d->snapshots, newest, name);
    if (rv != 0 || name[0] == '\0') {
        return rv;
    }
    rv = rguard__disk_read_file(d->snapshots, name, MAX_SNAPSHOT, &bytes, &len);
    if (rv != 0) {
        return rv;
    }
    const uint8_t *p = bytes;
    struct raft_snapshot *s = raft_calloc(1, sizeof *s);
    size_t conf = rguard__get32(p + 24);
    s->index = rguard__get64(p);
    s->term = rguard__get64(p + 8);
    s->configuration_index = rguard__get64(p + 16);
    rv = rguard__conf_decode(p + 32, conf, &s->configuration);
    s->n_bufs = 1;
    s->bufs = raft_calloc(1, sizeof *s->bufs);
    s->bufs[0].len = len - 32 - conf;
    s->bufs[0].base = raft_malloc(s->bufs[0].len > 0 ? s->bufs[0].len : 1);
    memcpy(s->bufs[0].base, p + 32 + conf, s->bufs[0].len);
    free(bytes);
    *out = s;
    return rv;
}

struct get
{
    struct bare *b;
    struct raft_io_snapshot_get *req;
    raft_io_snapshot_get_cb cb;
    struct raft_snapshot *s;
    int status;
};

static void get_work(void *user)
{
    struct get *g = user;
    g->status = read_snapshot(&g->b->disk, &g->s);
}

static void get_done(void *user)
{
    struct get g = *(struct get *)user;
    free(user);
    g.cb(g.req, g.s, g.status == 0 && g.s != NULL ? 0 : RAFT_IOERR);
    bare_disk_process(g.b);
}

static int io_snapshot_get(struct raft_io *io, struct raft_io_snapshot_get *req,
                           raft_io_snapshot_get_cb cb)
{
    struct bare *b = bare_of(io);
    struct get *g = world_calloc(1, sizeof *g);
    *g = (struct get){b, req, cb, NULL, 0};
    return b->channel->ops->work(b->channel, get_work, get_done, g);
}

/* ---- load ------------------------------------------------------------------------------------ */

static void drop_first(struct loaded *l, size_t n)
{
    n = n < l->n ? n : l->n;
    memmove(l->v, l->v + n, (l->n - n) * sizeof *l->v);
    l->n -= n;
    l->first += n;
}

/* Reconciles the log with a snapshot. A log that ends before the snapshot, or has another entry at
 * its index, is dropped. Any other log keeps the trailing entries. */
static void fit(struct bare *b, struct loaded *l, const struct raft_snapshot *s)
{
    uint64_t last = l->first + l->n - 1, trailing = RGUARD_RAFT_TRAILING(&b->raft);
    bool there = l->n > 0 && s->index >= l->first && s->index <= last;
    if ((there && l->v[s->index - l->first].term != s->term) || last < s->index) {
        l->n = 0;
        l->first = s->index + 1;
        enqueue(b, RECORD_START, s->index);
    } else if (s->index > trailing && s->index - trailing >= l->first) {
        drop_first(l, (size_t)(s->index - trailing - l->first + 1));
    }
}

static int io_load(struct raft_io *io, raft_term *term, raft_id *voted_for,
                   struct raft_snapshot **snapshot, raft_index *start_index,
                   struct raft_entry *entries[], size_t *n_entries)
{
    struct bare *b = bare_of(io);
    struct loaded l;
    int rv = read_snapshot(&b->disk, snapshot);
    if (rv == 0) {
        rv = read_journal(b, &l);
    }
    if (rv != 0) {
        b->load_status = rv;
        snprintf(io->errmsg, sizeof io->errmsg, "%s", rguard_strerror(rv));
        return rv == -EIO ? RAFT_IOERR : RAFT_CORRUPT;
    }
    if (*snapshot != NULL) {
        fit(b, &l, *snapshot);
    }
    *term = b->disk.term;
    *voted_for = b->disk.vote;
    *start_index = l.first;
    *entries = l.v;
    *n_entries = l.n;
    return 0;
}

void bare_disk_io(struct raft_io *io)
{
    io->load = io_load;
    io->bootstrap = io_bootstrap;
    io->set_term = io_set_term;
    io->set_vote = io_set_vote;
    io->append = io_append;
    io->truncate = io_truncate;
    io->snapshot_put = io_snapshot_put;
    io->snapshot_get = io_snapshot_get;
}
