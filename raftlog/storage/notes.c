/* SPDX-License-Identifier: Apache-2.0 */
/* What healing remembers from one process to the next.
 *
 *     file "healing" = {flags u32, recent re-syncs u32, members} */
#include "raftlog/storage/damage.h"

#include <stdlib.h>

#define NOTES_FILE "healing"
#define HEAD_BYTES 8u

void rguard__notes_load(const struct rguard_node *node, struct rguard_notes *notes)
{
    struct raft_configuration members;
    void *data;
    size_t len;
    *notes = (struct rguard_notes){.flags = 0};
    if (rguard__disk_read_file(node->disk, NOTES_FILE, HEAD_BYTES + RGUARD_MOVES_BYTES, &data,
                               &len) != 0) {
        return;
    }
    const uint8_t *p = data;
    if (len >= HEAD_BYTES) {
        notes->flags = rguard__get32(p);
        notes->resyncs = rguard__get32(p + 4);
        if (rguard__conf_decode(p + HEAD_BYTES, len - HEAD_BYTES, &members) == 0) {
            notes->members = members;
        }
    }
    free(data);
}

int rguard__notes_store(const struct rguard_node *node, const struct rguard_notes *notes)
{
    uint8_t bytes[HEAD_BYTES + RGUARD_MOVES_BYTES];
    uint8_t *end = rguard__put32(rguard__put32(bytes, notes->flags), notes->resyncs);
    if (rguard__conf_size(&notes->members) <= RGUARD_MOVES_BYTES) {
        end = rguard__conf_encode(end, &notes->members);
    }
    const struct iovec iov = {bytes, (size_t)(end - bytes)};
    int rv = rguard__disk_write_file(node->disk, NOTES_FILE, &iov, 1);
    if (rv != 0) {
        rguard__say(node, RGUARD_LOG_ERROR, "cannot write the file " NOTES_FILE ": %s",
                    rguard_strerror(rv));
    }
    return rv;
}
