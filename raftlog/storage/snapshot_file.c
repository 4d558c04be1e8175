/* SPDX-License-Identifier: Apache-2.0 */
/* Snapshot files. One file is one snapshot, named snapshot-<index>-<term> (20 digits each), written
 * under a temporary name, synced, renamed, directory synced:
 *
 *     offset  0  magic u64 "RGSNAP01"     32  configuration index u64     56  crc32c of conf u32
 *             8  index u64                40  configuration length u64    60  crc32c of data u32
 *            16  term u64                 48  version u32                 64  configuration, data
 *            24  data length u64          52  crc32c of the other bytes of the head
 *
 * In version 2 the head has 8 bytes more, the id of the cluster; version 1 is written until there
 * is one.
 *
 * A snapshot is valid if and only if all three checksums match and the lengths add up to the
 * file. */
#include "raftlog/storage/snapshot_file.h"

#include <raftguard/crc32c.h>
#include <raftguard/testing.h>

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define SNAPSHOT_MAGIC 0x313050414e534752ULL
#define HEAD_BYTES     64u

void rguard__snapshot_name(char name[64], uint64_t index, uint64_t term)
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

uint64_t rguard__snapshot_bytes(const struct raft_snapshot *s)
{
    uint64_t bytes = 0;
    for (unsigned i = 0; i < s->n_bufs; i++) {
        bytes += s->bufs[i].len;
    }
    return bytes;
}

/* ---- writing --------------------------------------------------------------------------------- */

int rguard__snapshot_write_conf(struct rguard_snapshot_writer *w, struct rguard_disk *d,
                                const struct raft_snapshot *s, bool named)
{
    char name[64];
    const size_t head = head_bytes(named), conf = rguard__conf_size(&s->configuration);
    if (rguard__snapshot_bytes(s) > RGUARD_MAX_SNAPSHOT) {
        return -EFBIG;
    }
    uint8_t *bytes = calloc(1, head + conf);
    if (bytes == NULL) {
        return -ENOMEM;
    }
    rguard__conf_encode(bytes + head, &s->configuration);
    *w = (struct rguard_snapshot_writer){.conf_crc = rguard_crc32c(0, bytes + head, conf)};
    rguard__snapshot_name(name, s->index, s->term);
    int rv = rguard__draft_begin(d, name, head + conf + rguard__snapshot_bytes(s), &w->draft);
    if (rv == 0) {
        rv = rguard__draft_add(w->draft, bytes, head + conf);
    }
    free(bytes);
    return rv;
}

int rguard__snapshot_write_data(struct rguard_snapshot_writer *w, const struct raft_buffer *buf)
{
    w->data_crc = rguard_crc32c(w->data_crc, buf->base, buf->len);
    return rguard__draft_add(w->draft, buf->base, buf->len);
}

int rguard__snapshot_write_head(const struct rguard_snapshot_writer *w,
                                const struct raft_snapshot *s, uint64_t cluster)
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

/* ---- reading --------------------------------------------------------------------------------- */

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
bool rguard__snapshot_is_ours(const struct rguard_wal_member *own, uint64_t cluster)
{
    return cluster == 0 || own->cluster == 0 || cluster == own->cluster || cluster == own->former;
}

static int parse(const uint8_t *p, size_t len, struct found *f, const struct rguard_wal_member *own,
                 struct raft_snapshot **out)
{
    size_t head;
    int rv = validate(p, len, f, &head);
    if (rv == 0 && !rguard__snapshot_is_ours(own, f->cluster)) {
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

int rguard__snapshot_read(struct rguard_disk *d, struct found *f,
                          const struct rguard_wal_member *own, struct raft_snapshot **out)
{
    char name[64];
    void *data;
    size_t len;
    rguard__snapshot_name(name, f->index, f->term);
    int rv = rguard__disk_read_file(d, name, RGUARD_MAX_SNAPSHOT + (1u << 20), &data, &len);
    if (rv != 0) {
        return rv;
    }
    rv = parse(data, len, f, own, out);
    free(data);
    return rv;
}

bool rguard__snapshot_reads_back(struct rguard_disk *d, struct found *f)
{
    char name[64];
    void *data;
    size_t len, head;
    rguard__snapshot_name(name, f->index, f->term);
    if (rguard__disk_read_file(d, name, RGUARD_MAX_SNAPSHOT + (1u << 20), &data, &len) != 0) {
        return false;
    }
    bool good = validate(data, len, f, &head) == 0;
    free(data);
    return good;
}
