/* SPDX-License-Identifier: Apache-2.0 */
/* Which entry has failed in the engine, and how often. It is kept in a file, so that an entry which
 * ends the process is known for the same one after the restart.
 *
 * The count is stored before the process ends and before a reload, not before the retry after a
 * rewind. */
#include "raftlog/apply/apply.h"

#include <raftguard/crc32c.h>

#include <stdlib.h>

#define POISON_FILE  "poison"
#define POISON_MAGIC 0x3153494f50475252ULL /* "RRGPOIS1" */
#define POISON_BYTES 32u

void rguard__poison_load(struct rguard_apply *ap)
{
    void *data;
    size_t len;
    if (rguard__disk_read_file(ap->node->disk, POISON_FILE, POISON_BYTES, &data, &len) != 0) {
        return;
    }
    const uint8_t *p = data;
    if (len == POISON_BYTES && rguard__get64(p) == POISON_MAGIC &&
        rguard__get32(p + 28) == rguard_crc32c(0, p, POISON_BYTES - 4)) {
        ap->poison.index = rguard__get64(p + 8);
        ap->poison.count = rguard__get32(p + 24);
        ap->declared.last_suspect = ap->poison.count == 0 ? ap->poison.index : 0;
    }
    free(data);
}

/* {magic u64, index u64, term u64, count u32, crc32c of the 28 bytes before u32} */
void rguard__poison_store(struct rguard_apply *ap, uint64_t term)
{
    uint8_t bytes[POISON_BYTES];
    uint8_t *p = rguard__put64(bytes, POISON_MAGIC);
    p = rguard__put64(p, ap->poison.index);
    p = rguard__put64(p, term);
    p = rguard__put32(p, ap->poison.count);
    rguard__put32(p, rguard_crc32c(0, bytes, POISON_BYTES - 4));
    struct iovec iov = {bytes, sizeof bytes};
    int rv = rguard__disk_write_file(ap->node->disk, POISON_FILE, &iov, 1);
    if (rv != 0) {
        rguard__say(ap->node, RGUARD_LOG_ERROR, "cannot note the failing entry: %s",
                    rguard_strerror(rv));
    }
}

unsigned rguard__poison_count(struct rguard_apply *ap, uint64_t index)
{
    ap->poison.count = ap->poison.index == index ? ap->poison.count + 1 : 1;
    ap->poison.index = index;
    return ap->poison.count;
}

void rguard__poison_clear(struct rguard_apply *ap, uint64_t index)
{
    if (ap->poison.index == index) {
        ap->poison = (struct rguard_poison){0};
        ap->node->disk->ops->unlink(ap->node->disk, POISON_FILE);
    }
}
