/* SPDX-License-Identifier: Apache-2.0 */
/* Reads and writes snapshot files. Each snapshot is one file, named
 * snapshot-<index>-<term> (20 digits each). It is written under a temporary name, synced and
 * renamed, and then the directory is synced.
 *
 *     offset  0  magic u64 "RGSNAP01"     32  configuration index u64     56  crc32c of conf u32
 *             8  index u64                40  configuration length u64    60  crc32c of data u32
 *            16  term u64                 48  version u32                 64  configuration, data
 *            24  data length u64          52  crc32c of the other bytes of the head
 *
 * In version 2 the head has 8 bytes more, the id of the cluster; version 1 is written until there
 * is one. Version 3 adds 8 for the struct rguard_form, and is written only if that is not plain.
 *
 * Version 4 is written only for a snapshot with linked files (links.h). Its head is that of version
 * 3, but the checksum at 52 covers only 64 bytes.
 * Length and checksum of the data include the linked files. The file has
 * the data without them, then their list (link_list.c), and then this tail:
 *
 *     list length u32, crc32c of the data in this file u32,
 *     crc32c of the list, of these 8 bytes, and of the head from offset 64 on u32
 *
 * The file's note (wal/disk/file.c) may hold a struct rguard_recorded: {digest u64, engine version
 * u64, flags u32}. A snapshot from before 0.5 has none.
 *
 * A snapshot is valid if and only if all checksums match and the lengths add up to the
 * file. */
#include "raftlog/storage/snapshot.h"
#include "guard/support/support.h"
#include "guard/support/testing.h"
#include "wal/disk/data_dir.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>

#define SNAPSHOT_MAGIC 0x313050414e534752ULL
#define HEAD_BYTES     64u
#define WITH_LINKS     4u /* This is the newest version. */
#define LONGEST_HEAD   (HEAD_BYTES + 16)
#define TAIL_BYTES     12u
#define BLOCK          4096u
/* One read from the file takes this many bytes. No configuration is longer. */
#define READ_BYTES (1u << 20)
/* A second try reads this many, which hold the header and the longest configuration. */
#define RETRY_BYTES roundup(LONGEST_HEAD + RGUARD_MAX_CONF_BYTES, BLOCK)
/* Only a snapshot of at least this many bytes is worth a thread that reads ahead. */
#define READ_AHEAD_FROM (4u << 20)
/* From this size on, one such read takes LONG_READ_BYTES, so that the threads meet less often. */
#define LONG_READS_FROM (32u << 20)
#define LONG_READ_BYTES (4u << 20)
#define HUGE_PAGE       (2u << 20)

void rguard__snapshot_name(char name[64], uint64_t index, uint64_t term)
{
    snprintf(name, 64, RGUARD_PREFIX_SNAPSHOT "%020" PRIu64 "-%020" PRIu64, index, term);
}

static int list_one(void *user, const char *name)
{
    struct listing *l = user;
    struct found f = {.cluster = 0};
    char again[64];
    l->has_links |= strncmp(name, RGUARD_PREFIX_LINKED, strlen(RGUARD_PREFIX_LINKED)) == 0;
    if (sscanf(name, RGUARD_PREFIX_SNAPSHOT "%20" SCNu64 "-%20" SCNu64, &f.index, &f.term) != 2) {
        return 0;
    }
    rguard__snapshot_name(again, f.index, f.term);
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

int rguard__snapshots_list(struct rguard_disk *d, struct listing *l)
{
    l->n = 0;
    l->has_links = false;
    int rv = d->ops->list(d, list_one, l);
    qsort(l->files, (size_t)l->n, sizeof l->files[0], newest_first);
    return rv;
}

const char *rguard__linked_patterns(const struct rguard_node *node,
                                    const struct raft_configuration *conf)
{
    const struct rguard_engine *e = node->opt.engine;
    const bool links =
        e != NULL && e->immutable_files != NULL &&
        ((e->flags & RGUARD_ENGINE_LINK_ALONE) != 0 || !rguard__conf_lone(conf, node->opt.id));
    return links ? e->immutable_files : NULL;
}

bool rguard__snapshots_link(const struct rguard_storage *st)
{
    return rguard__linked_patterns(st->node, rguard__members(st->raft)) != NULL;
}

uint64_t rguard__largest_snapshot_file(const struct rguard_storage *st)
{
    struct rguard_disk *d = st->node->disk;
    struct listing l;
    int64_t largest = 0;
    (void)rguard__snapshots_list(d, &l);
    for (int i = 0; i < l.n; i++) {
        struct rguard_file *f;
        char name[64];
        rguard__snapshot_name(name, l.files[i].index, l.files[i].term);
        if (d->ops->open(d, name, O_RDONLY, &f) == 0) {
            const int64_t size = d->ops->size(d, f);
            largest = size > largest ? size : largest;
            d->ops->close(d, f);
        }
        if (l.has_links) {
            struct rguard_snapshot_reader r;
            if (rguard__reader_open(&r, d, l.files[i].index, l.files[i].term) == 0) {
                largest = MAX(largest, (int64_t)r.head.bytes);
            }
            rguard__reader_close(&r);
        }
    }
    return (uint64_t)largest;
}

/* Returns the lowest format version that can express @h. */
static uint32_t version_of(const struct rguard_snapshot_head *h)
{
    return h->list_bytes != 0                ? WITH_LINKS
           : !rguard__form_is_plain(h->form) ? 3
           : h->cluster != 0                 ? 2
                                             : 1;
}

static size_t head_bytes(uint32_t version)
{
    return version >= 1 && version <= WITH_LINKS ? MIN(HEAD_BYTES + 8 * (version - 1), LONGEST_HEAD)
                                                 : HEAD_BYTES;
}

static uint32_t head_crc(const uint8_t *head, uint32_t version)
{
    const size_t end = version < WITH_LINKS ? head_bytes(version) : HEAD_BYTES;
    return rguard_crc32c(rguard_crc32c(0, head, 52), head + 56, end - 56);
}

/* Returns the checksum with which the tail after the @list of @h ends. */
static uint32_t tail_crc(const struct rguard_snapshot_head *h, const uint8_t *list)
{
    uint8_t rest[24];
    uint8_t *p = rguard__put32(rguard__put32(rest, h->list_bytes), h->own_crc);
    rguard__form_put(rguard__put64(p, h->cluster), h->form);
    return rguard_crc32c(rguard_crc32c(0, list, h->list_bytes), rest, sizeof rest);
}

/* Returns the file offset of the data. */
static uint64_t data_begins(const struct rguard_snapshot_head *h)
{
    return head_bytes(version_of(h)) + h->conf_bytes;
}

uint64_t rguard__snapshot_bytes(const struct raft_snapshot *s)
{
    uint64_t bytes = 0;
    for (unsigned i = 0; i < s->n_bufs; i++) {
        bytes += s->bufs[i].len;
    }
    return bytes;
}

/* Release 0.9 puts a record into a backup only if it has the second flag, which is never read here. */
enum { RECORDED_IS_KNOWN = 1, RECORDED_IN_BACKUPS = 2 };
static_assert(RGUARD_RECORDED_BYTES == 8 + 8 + 4, "size of a record");

void rguard__recorded_put(uint8_t p[RGUARD_RECORDED_BYTES], const struct rguard_recorded *r)
{
    rguard__put32(rguard__put64(rguard__put64(p, r->digest), r->version),
                  r->is_known ? RECORDED_IS_KNOWN | RECORDED_IN_BACKUPS : 0);
}

struct rguard_recorded rguard__recorded_get(const uint8_t p[RGUARD_RECORDED_BYTES])
{
    const uint32_t flags = rguard__get32(p + 16);
    return (struct rguard_recorded){.digest = rguard__get64(p),
                                    .version = rguard__get64(p + 8),
                                    .is_known = (flags & RECORDED_IS_KNOWN) != 0};
}

/* ---- writing --------------------------------------------------------------------------------- */

int rguard__writer_begin(struct rguard_snapshot_writer *w, struct rguard_disk *d,
                         const struct raft_snapshot *s, uint64_t cluster, struct rguard_form form)
{
    char name[64];
    *w =
        (struct rguard_snapshot_writer){.disk = d,
                                        .head = {.index = s->index,
                                                 .term = s->term,
                                                 .cluster = cluster,
                                                 .conf_index = s->configuration_index,
                                                 .conf_bytes = rguard__conf_size(&s->configuration),
                                                 .form = form}};
    const size_t len = data_begins(&w->head);
    uint8_t *bytes = calloc(1, len);
    if (bytes == NULL) {
        return -ENOMEM;
    }
    uint8_t *conf = bytes + len - w->head.conf_bytes;
    rguard__conf_encode(conf, &s->configuration);
    w->head.conf_crc = rguard_crc32c(0, conf, w->head.conf_bytes);
    rguard__snapshot_name(name, s->index, s->term);
    int rv = rguard__draft_begin(d, name, len + rguard__snapshot_bytes(s), &w->draft);
    if (rv == 0) {
        rv = rguard__draft_add(w->draft, bytes, len);
    }
    free(bytes);
    return rv;
}

int rguard__writer_add(void *writer, const void *data, size_t len)
{
    struct rguard_snapshot_writer *w = writer;
    RGUARD_ASSERT(w->draft != NULL && !w->complete);
    const size_t own = MIN(len, rguard__linker_room(w));
    w->head.crc = rguard_crc32c(w->head.crc, data, own);
    w->head.bytes += own;
    const int rv = rguard__draft_add(w->draft, data, own);
    return rv != 0 || w->linker == NULL
               ? rv
               : rguard__linker_add(w, (const uint8_t *)data + own, len - own);
}

static int write_list(struct rguard_snapshot_writer *w)
{
    struct rguard_snapshot_head *h = &w->head;
    const size_t len = rguard__links_size(&w->links);
    uint8_t *list = malloc(len + TAIL_BYTES);
    int rv = list != NULL ? rguard__linker_complete(w) : -ENOMEM;
    if (rv == 0) {
        h->list_bytes = (uint32_t)len;
        rguard__links_encode(list, &w->links);
        rguard__put32(rguard__put32(rguard__put32(list + len, h->list_bytes), h->own_crc),
                      tail_crc(h, list));
        rv = rguard__draft_add(w->draft, list, len + TAIL_BYTES);
    }
    free(list);
    return rv;
}

static int write_head(struct rguard_snapshot_writer *w)
{
    const struct rguard_snapshot_head *h = &w->head;
    uint8_t head[LONGEST_HEAD], note[RGUARD_NOTE_BYTES];
    const int rv = w->links.n > 0 ? write_list(w) : 0;
    if (rv != 0) {
        return rv;
    }
    if (h->recorded.is_known) {
        rguard__recorded_put(note, &h->recorded);
        rguard__draft_note(w->draft, note);
    }
    uint8_t *p = rguard__put64(head, SNAPSHOT_MAGIC);
    p = rguard__put64(p, h->index);
    p = rguard__put64(p, h->term);
    p = rguard__put64(p, h->bytes);
    p = rguard__put64(p, h->conf_index);
    p = rguard__put64(p, h->conf_bytes);
    p = rguard__put32(p, version_of(h));
    rguard__put32(head + 56, h->conf_crc);
    rguard__put32(head + 60, h->crc);
    rguard__form_put(rguard__put64(head + HEAD_BYTES, h->cluster), h->form);
    rguard__put32(p, head_crc(head, version_of(h)));
    return rguard__draft_amend(w->draft, head, head_bytes(version_of(h)));
}

int rguard__writer_end(struct rguard_snapshot_writer *w, int status)
{
    if (w->draft != NULL) {
        status = rguard__draft_end(w->draft, status != 0 || w->complete ? status : write_head(w));
        w->draft = NULL;
        rguard__linker_end(w);
    }
    return status;
}

/* ---- reading --------------------------------------------------------------------------------- */

/* Returns how many bytes of the data lie in the snapshot's own file. */
static uint64_t own_bytes(const struct rguard_snapshot_reader *r)
{
    return r->links.n > 0 ? r->links.begin : r->head.bytes;
}

/* This is a read of @len bytes at @offset into @blocks. While @runs, the thread owns the struct.
 * These blocks and the reader's lie in the mapping @map, which has huge pages if there are any. A
 * virtual disk may fill those five times as fast as scattered pages. */
struct rguard_read_ahead
{
    struct rguard_disk *disk;
    struct rguard_file *file;
    uint8_t *map, *blocks;
    size_t len;
    uint64_t offset;
    int64_t got;
    pthread_t thread;
    bool runs;
};

void rguard__reader_read_ahead(struct rguard_snapshot_reader *r)
{
    if (own_bytes(r) < READ_AHEAD_FROM || r->ahead != NULL) {
        return;
    }
    RGUARD_ASSERT(r->cap == READ_BYTES);
    const size_t len = own_bytes(r) < LONG_READS_FROM ? READ_BYTES : LONG_READ_BYTES;
    r->ahead = malloc(sizeof *r->ahead);
    uint8_t *map = r->ahead != NULL ? mmap(NULL, 2 * len + HUGE_PAGE, PROT_READ | PROT_WRITE,
                                           MAP_PRIVATE | MAP_ANONYMOUS, -1, 0)
                                    : MAP_FAILED;
    if (map == MAP_FAILED) {
        free(r->ahead);
        r->ahead = NULL;
        return;
    }
    uint8_t *pair = map + -(uintptr_t)map % HUGE_PAGE;
    if (!rguard__forced("no-huge-pages")) {
        (void)madvise(pair, 2 * len, MADV_HUGEPAGE);
    }
    memcpy(pair, r->blocks, r->to - r->from);
    rguard__blocks_free(r->blocks);
    r->blocks = pair;
    r->cap = len;
    *r->ahead = (struct rguard_read_ahead){
        .disk = r->disk, .file = r->file, .map = map, .blocks = pair + len, .len = len};
}

static void *read_ahead(void *user)
{
    struct rguard_read_ahead *a = user;
    a->got = a->disk->ops->read(a->disk, a->file, a->blocks, a->len, a->offset);
    return NULL;
}

static void read_ahead_begin(struct rguard_read_ahead *a, uint64_t offset)
{
    sigset_t all, before;
    sigfillset(&all);
    a->offset = offset;
    pthread_sigmask(SIG_SETMASK, &all, &before);
    a->runs = pthread_create(&a->thread, NULL, read_ahead, a) == 0;
    pthread_sigmask(SIG_SETMASK, &before, NULL);
}

/* Waits for the thread, and returns false if there was none. */
static bool read_ahead_end(struct rguard_read_ahead *a)
{
    if (a == NULL || !a->runs) {
        return false;
    }
    pthread_join(a->thread, NULL);
    a->runs = false;
    return true;
}

/* Fills r->blocks from r->from on. Returns the number of bytes, or an error. */
static int64_t read_blocks(struct rguard_snapshot_reader *r)
{
    struct rguard_read_ahead *a = r->ahead;
    if (!read_ahead_end(a) || a->offset != r->from) {
        return r->disk->ops->read(r->disk, r->file, r->blocks, r->cap, r->from);
    }
    uint8_t *filled = a->blocks;
    a->blocks = r->blocks;
    r->blocks = filled;
    return a->got;
}

/* Brings the byte at @offset of the file into r->blocks. A read that fails with EIO is tried once
 * more, because the callers take that error for damage, and give the snapshot up. That read is short,
 * so that a bad sector in the data does not cost the header, with which a node can still vote. */
static int fetch(struct rguard_snapshot_reader *r, uint64_t offset)
{
    if (offset >= r->from && offset < r->to) {
        return 0;
    }
    r->from = r->to = offset / BLOCK * BLOCK;
    int64_t got = read_blocks(r);
    if (got == -EIO) {
        got = r->disk->ops->read(r->disk, r->file, r->blocks, MIN(r->cap, RETRY_BYTES), r->from);
    }
    if (got < BLOCK) {
        return got < 0 ? (int)got : RGUARD_ECORRUPT;
    }
    r->to += (uint64_t)got;
    if (r->ahead != NULL && r->to < data_begins(&r->head) + own_bytes(r)) {
        read_ahead_begin(r->ahead, r->to);
    }
    return 0;
}

/* Decodes and verifies header and configuration of a file of @len bytes. Its first blocks must
 * have been fetched. */
static int read_head(struct rguard_snapshot_reader *r, uint64_t len)
{
    const uint8_t *p = r->blocks;
    const uint32_t version = rguard__get32(p + 48);
    const size_t head = head_bytes(version);
    struct rguard_snapshot_head *h = &r->head;
    if (rguard__get64(p) != SNAPSHOT_MAGIC || rguard__get32(p + 52) != head_crc(p, version)) {
        return RGUARD_ECORRUPT;
    }
    if (version < 1 || version > WITH_LINKS) {
        return RGUARD_EUNSUPPORTED;
    }
    *h = (struct rguard_snapshot_head){.index = rguard__get64(p + 8),
                                       .term = rguard__get64(p + 16),
                                       .bytes = rguard__get64(p + 24),
                                       .conf_index = rguard__get64(p + 32),
                                       .conf_bytes = rguard__get64(p + 40),
                                       .conf_crc = rguard__get32(p + 56),
                                       .crc = rguard__get32(p + 60),
                                       .cluster = version > 1 ? rguard__get64(p + 64) : 0};
    const bool has_form = version <= 2 || rguard__form_get(p + 72, h->bytes, &h->form);
    const bool adds_up = version == WITH_LINKS ? h->form.files != 0
                                               : version == version_of(h) && h->bytes <= len &&
                                                     data_begins(h) == len - h->bytes;
    if (!has_form || !adds_up || h->conf_bytes > r->to - head ||
        rguard_crc32c(0, p + head, h->conf_bytes) != h->conf_crc) {
        return RGUARD_ECORRUPT;
    }
    struct raft_configuration conf;
    int rv = rguard__conf_decode(p + head, h->conf_bytes, &conf);
    if (rv == 0) {
        r->conf = conf;
    }
    return rv;
}

/* Copies the @len bytes at @offset of the file into @buf. */
static int read_at(struct rguard_snapshot_reader *r, uint64_t offset, uint8_t *buf, size_t len)
{
    int rv = 0;
    for (uint64_t at = offset; at < offset + len && (rv = fetch(r, at)) == 0; at = r->to) {
        memcpy(buf + (at - offset), r->blocks + (at - r->from), MIN(r->to, offset + len) - at);
    }
    return rv;
}

/* Reads and verifies the list of linked files and the tail, with which a file of @len bytes ends. */
static int read_list(struct rguard_snapshot_reader *r, uint64_t len)
{
    struct rguard_snapshot_head *h = &r->head;
    uint8_t tail[TAIL_BYTES] = {0};
    int rv = len >= data_begins(h) + TAIL_BYTES ? read_at(r, len - TAIL_BYTES, tail, TAIL_BYTES)
                                                : RGUARD_ECORRUPT;
    const uint64_t rest = len - TAIL_BYTES - data_begins(h);
    h->list_bytes = rguard__get32(tail);
    h->own_crc = rguard__get32(tail + 4);
    if (rv != 0 || h->list_bytes > MIN(rest, RGUARD_MAX_LINKS_BYTES)) {
        return rv != 0 ? rv : RGUARD_ECORRUPT;
    }
    const uint64_t own = rest - h->list_bytes;
    uint8_t *list = malloc(h->list_bytes + 1);
    rv = list != NULL ? read_at(r, data_begins(h) + own, list, h->list_bytes) : -ENOMEM;
    if (rv == 0) {
        rv = tail_crc(h, list) == rguard__get32(tail + 8)
                 ? rguard__links_decode(list, h->list_bytes, h->bytes, &r->links)
                 : RGUARD_EPROTO;
    }
    free(list);
    const bool fits = r->links.begin == own && own >= h->form.section;
    return rv == RGUARD_EPROTO || (rv == 0 && !fits) ? RGUARD_ECORRUPT : rv;
}

static int open_by_name(struct rguard_snapshot_reader *r, struct rguard_disk *d, const char *name,
                        uint64_t index, uint64_t term)
{
    uint64_t len;
    uint8_t note[RGUARD_NOTE_BYTES];
    *r = (struct rguard_snapshot_reader){.disk = d};
    int rv = rguard__disk_open_file(d, name, &r->file, &len, note);
    if (rv != 0) {
        return rv;
    }
    r->cap = len < READ_BYTES ? (len / BLOCK + 1) * BLOCK : READ_BYTES;
    r->blocks = rguard__blocks_alloc(r->cap);
    rv = r->blocks != NULL ? fetch(r, 0) : -ENOMEM;
    if (rv == 0) {
        rv = read_head(r, len);
        r->head.recorded = rguard__recorded_get(note);
    }
    if (rv == 0 && rguard__get32(r->blocks + 48) == WITH_LINKS) {
        if (d->ops->pin != NULL) {
            d->ops->pin(r->file);
        }
        rv = read_list(r, len);
    }
    return rv == 0 && (r->head.index != index || r->head.term != term) ? RGUARD_ECORRUPT : rv;
}

int rguard__reader_open(struct rguard_snapshot_reader *r, struct rguard_disk *d, uint64_t index,
                        uint64_t term)
{
    char name[64];
    rguard__snapshot_name(name, index, term);
    return open_by_name(r, d, name, index, term);
}

int rguard__writer_reread(struct rguard_snapshot_writer *w, struct rguard_disk *d,
                          struct rguard_snapshot_reader *r)
{
    RGUARD_ASSERT(w->draft != NULL);
    const char *name = NULL;
    *r = (struct rguard_snapshot_reader){.disk = d};
    w->complete = true;
    int rv = write_head(w);
    if (rv == 0) {
        rv = rguard__draft_finish(w->draft, &name);
    }
    return rv != 0 ? rv : open_by_name(r, d, name, w->head.index, w->head.term);
}

/* Extends the running checksum over the buffered blocks, if they continue the data checked so
 * far. */
static void check_blocks(struct rguard_snapshot_reader *r)
{
    const uint64_t next = data_begins(&r->head) + r->checked, left = own_bytes(r) - r->checked;
    if (next >= r->from && next < r->to) {
        size_t len = r->to - next < left ? r->to - next : left;
        r->crc = rguard_crc32c(r->crc, r->blocks + (next - r->from), len);
        r->checked += len;
    }
}

/* Reads data from the snapshot's own file, and leaves it to the caller to compare the checksum. */
static int copy_own(struct rguard_snapshot_reader *r, void *buf, size_t len)
{
    for (size_t take; len > 0; len -= take) {
        const uint64_t offset = data_begins(&r->head) + r->at;
        int rv = fetch(r, offset);
        if (rv != 0) {
            return rv;
        }
        RGUARD_ASSERT(r->from <= offset && offset < r->to);
        check_blocks(r);
        take = r->to - offset < len ? r->to - offset : len;
        buf = buf != NULL ? mempcpy(buf, r->blocks + (offset - r->from), take) : NULL;
        r->at += take;
    }
    return 0;
}

static int read_own(struct rguard_snapshot_reader *r, void *buf, size_t len)
{
    const int rv = copy_own(r, buf, len);
    if (rv != 0) {
        return rv;
    }
    const uint32_t crc = r->links.n > 0 ? r->head.own_crc : r->head.crc;
    bool damaged = r->checked == own_bytes(r) && r->crc != crc;
    return damaged && !RGUARD_TEST_OFF("snapshot_crc") ? RGUARD_ECORRUPT : 0;
}

/* A linked file that is missing is damage, unless its snapshot has been removed too. But the engine
 * has its own name for the file, and is not affected. */
static int read_linked(struct rguard_snapshot_reader *r, void *buf, size_t len)
{
    char name[RGUARD_LINK_NAME_BYTES];
    rguard__link_prefix(name, r->head.index, r->head.term);
    r->link = r->link != NULL ? r->link : rguard__link_reader_new(r->disk, name);
    const int rv =
        r->link != NULL ? rguard__link_read(r->link, &r->links, r->at, buf, len) : -ENOMEM;
    r->at += rv == 0 ? len : 0;
    if (rv == RGUARD_ECORRUPT || rv == -EIO) {
        atomic_store(&r->disk->has_damaged_link, true);
    }
    if (rv != -ENOENT) {
        return rv;
    }
    rguard__snapshot_name(name, r->head.index, r->head.term);
    return rguard__may_exist(r->disk, name) ? RGUARD_ECORRUPT : rv;
}

int rguard__reader_read(void *reader, void *buf, size_t len)
{
    struct rguard_snapshot_reader *r = reader;
    if (len > r->head.bytes - r->at) {
        return RGUARD_EPROTO;
    }
    const size_t own = r->at < own_bytes(r) ? MIN(len, own_bytes(r) - r->at) : 0;
    const int rv = read_own(r, buf, own);
    return rv != 0 || own == len
               ? rv
               : read_linked(r, buf != NULL ? (uint8_t *)buf + own : NULL, len - own);
}

/* The section has a checksum of its own. That of all the data is complete too if the file was read in one
 * piece, but damage after the section is for the next read to report. */
int rguard__reader_section(struct rguard_snapshot_reader *r, struct raft_buffer *out)
{
    *out = (struct raft_buffer){NULL, 0};
    if (r->head.form.section == 0) {
        return 0;
    }
    const size_t len = r->head.form.section - 4;
    uint8_t *bytes = malloc(len + 4);
    if (bytes == NULL) {
        return -ENOMEM;
    }
    RGUARD_ASSERT(r->at == 0 && len + 4 <= own_bytes(r));
    const int rv = copy_own(r, bytes, len + 4);
    if (rv != 0 || rguard_crc32c(0, bytes, len) != rguard__get32(bytes + len)) {
        free(bytes);
        return rv != 0 ? rv : RGUARD_ECORRUPT;
    }
    *out = (struct raft_buffer){bytes, len};
    return 0;
}

void rguard__reader_close(struct rguard_snapshot_reader *r)
{
    if (r->ahead != NULL) {
        (void)read_ahead_end(r->ahead);
        (void)munmap(r->ahead->map, 2 * r->ahead->len + HUGE_PAGE);
        free(r->ahead);
        r->blocks = NULL;
    }
    if (r->file != NULL) {
        r->disk->ops->close(r->disk, r->file);
    }
    rguard__link_reader_free(r->link);
    rguard__links_free(&r->links);
    raft_configuration_close(&r->conf);
    rguard__blocks_free(r->blocks);
    *r = (struct rguard_snapshot_reader){.file = NULL};
}

/* ---- a file as a struct raft_snapshot -------------------------------------------------------- */

/* Tells whether a snapshot of @cluster may be loaded: it is of this cluster or of the one that
 * this was made from, or one side has no cluster id yet. */
static bool is_ours(const struct rguard_wal_member *own, uint64_t cluster)
{
    return cluster == 0 || own->cluster == 0 || cluster == own->cluster || cluster == own->former;
}

static int verify(struct rguard_snapshot_reader *r, bool with_data)
{
    struct raft_buffer section;
    int rv = rguard__reader_section(r, &section);
    free(section.base);
    return rv == 0 && with_data ? rguard__reader_read(r, NULL, r->head.bytes - r->at) : rv;
}

struct raft_snapshot *rguard__snapshot_new(void)
{
    struct raft_snapshot *s = raft_malloc(sizeof *s);
    struct raft_buffer *data = raft_calloc(1, sizeof *data);
    if (s == NULL || data == NULL) {
        raft_free(s);
        raft_free(data);
        return NULL;
    }
    *s = (struct raft_snapshot){.bufs = data, .n_bufs = 1};
    return s;
}

void rguard__snapshot_free(struct raft_snapshot *s)
{
    if (s != NULL) {
        raft_configuration_close(&s->configuration);
        raft_free(s->bufs);
        raft_free(s);
    }
}

static int describe(struct rguard_snapshot_reader *r, struct raft_snapshot **out)
{
    struct raft_snapshot *s = rguard__snapshot_new();
    if (s == NULL) {
        return -ENOMEM;
    }
    s->index = r->head.index;
    s->term = r->head.term;
    s->configuration_index = r->head.conf_index;
    s->configuration = r->conf;
    raft_configuration_init(&r->conf);
    s->bufs[0].len = r->head.bytes;
    *out = s;
    return 0;
}

int rguard__snapshot_read(struct rguard_disk *d, struct found *f,
                          const struct rguard_wal_member *own, bool with_data,
                          struct raft_snapshot **out)
{
    struct rguard_snapshot_reader r;
    int rv = rguard__reader_open(&r, d, f->index, f->term);
    if (rv == 0) {
        f->cluster = r.head.cluster;
        rv = is_ours(own, f->cluster) ? verify(&r, with_data) : RGUARD_EFOREIGN;
    }
    if (rv == 0 && out != NULL) {
        rv = describe(&r, out);
    }
    rguard__reader_close(&r);
    return rv;
}
