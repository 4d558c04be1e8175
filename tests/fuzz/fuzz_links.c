/* SPDX-License-Identifier: Apache-2.0 */
/* The size of a snapshot's data and the list of its linked files; and the same bytes as a snapshot
 * file that may have such a list. */
#include "fuzz.h"
#include "raftlog/storage/snapshot.h"

#include <raftguard/crc32c.h>

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

static void check(const struct rguard_links *l, uint64_t bytes)
{
    uint64_t at = l->begin;
    for (const struct rguard_link *link = l->each; link < l->each + l->n; at = link++->end) {
        RGUARD_ASSERT(link->at == at && link->end > at && rguard__link_at(l, at) == link);
        RGUARD_ASSERT(strchr(link->name, '/') == NULL && strcmp(link->name, "..") != 0);
    }
    RGUARD_ASSERT(at == bytes);
}

static void as_list(const uint8_t *data, size_t size, uint64_t bytes)
{
    struct rguard_links l;
    if (rguard__links_decode(data, size, bytes, &l) != 0) {
        return;
    }
    check(&l, bytes);
    RGUARD_ASSERT(rguard__links_size(&l) == size);
    uint8_t *again = malloc(size);
    rguard__links_encode(again, &l);
    RGUARD_ASSERT(memcmp(again, data, size) == 0);
    free(again);
    rguard__links_free(&l);
}

/* Makes the checksums of the head and of the tail right. */
static void seal(uint8_t *file, size_t size)
{
    rguard__put32(file + 52, rguard_crc32c(rguard_crc32c(0, file, 52), file + 56, 8));
    const size_t covered = MIN(rguard__get32(file + size - 12), size - 12) + 8;
    rguard__put32(
        file + size - 4,
        rguard_crc32c(rguard_crc32c(0, file + size - 4 - covered, covered), file + 64, 16));
}

static void as_file(const uint8_t *data, size_t size)
{
    char dir[] = "/dev/shm/rguard-fuzz-XXXXXX", name[64];
    struct rguard_snapshot_reader r;
    struct rguard_disk *d;
    if (mkdtemp(dir) == NULL) {
        return;
    }
    const uint64_t index = rguard__get64(data + 8), term = rguard__get64(data + 16);
    uint8_t *file = memcpy(malloc(size), data, size);
    seal(file, size);
    rguard__snapshot_name(name, index, term);
    RGUARD_ASSERT(rguard__disk_folder(dir, &d) == 0);
    RGUARD_ASSERT(rguard__disk_write_file(d, name, &(struct iovec){file, size}, 1) == 0);
    if (rguard__reader_open(&r, d, index, term) == 0 && r.links.n > 0) {
        check(&r.links, r.head.bytes);
        RGUARD_ASSERT(rguard__reader_read(&r, NULL, r.head.bytes) == RGUARD_ECORRUPT);
    }
    rguard__reader_close(&r);
    RGUARD_ASSERT(d->ops->unlink(d, name) == 0 && rmdir(dir) == 0);
    d->ops->destroy(d);
    free(file);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size >= 8) {
        as_list(data + 8, size - 8, rguard__get64(data));
    }
    if (size >= 92) {
        as_file(data, size);
    }
    return 0;
}
