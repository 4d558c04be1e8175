/* SPDX-License-Identifier: Apache-2.0 */
/* This file plants stale blocks, as on a disk that has lost the zeros over blocks used before.
 *
 *     the node's disk --clone--> its log goes on alone for a few segments: the fork
 *            |                                          |
 *       goes on, dies  <-- blocks of the fork are put behind the end of its log
 *       starts again: its log must be unaffected
 *
 * Such blocks have the uuid, segment, position and perhaps even the LSN that the log expects there.
 * Only the segment's salt tells them from its own. They are never put into a segment that existed
 * at the fork, because that has the same salt in both. They are zeroed again once the node has
 * started. */
#include "sim.h"

#include <raftguard/wal.h>
#include <stdlib.h>
#include <string.h>

#include "wal/disk/interface.h"
#include "wal/repair/repair.h"

#define BATCHES 160u /* This many one-block batches fill ten segments. */

struct log_fork
{
    struct sim_disk *disk;
    char newest[WAL_NAME_MAX]; /* This was the newest segment at the time of the fork. */
};

static void newest_segment(const struct sim_disk *d, char name[WAL_NAME_MAX])
{
    name[0] = '\0';
    for (size_t i = 0; sim_file_name(d, i) != NULL; i++) {
        const char *f = sim_file_name(d, i);
        if (strstr(f, ".wal") != NULL && strcmp(f, name) > 0) {
            snprintf(name, WAL_NAME_MAX, "%s", f);
        }
    }
}

/* Fills some segments of the fork with one-block batches. The end of a longer batch, without its
 * header, would look like garbage and not like a stale block. */
static bool extend_fork(struct sim_disk *d, uint64_t seed)
{
    struct rguard_disk *mount;
    struct rguard_wal_report report = {.size = sizeof report};
    const struct rguard_wal_options o = {.size = sizeof o,
                                         .segment_bytes = SIM_SEGMENT_BYTES,
                                         .mark_idle_ms = UINT32_MAX,
                                         .seed = seed | 1};
    rguard_wal *log;
    if (sim_disk_mount(d, &mount) != 0 || rguard__wal_open_disk(mount, &o, &log, &report) != 0) {
        return false;
    }
    char data[1000];
    bool good = rguard_wal_last_index(log) > 0;
    struct rguard_wal_record last = {0};
    good = good && rguard_wal_stat(log, rguard_wal_last_index(log), &last) == 0;
    memset(data, 'x', sizeof data);
    for (unsigned i = 0; good && i < BATCHES; i++) {
        const struct rguard_wal_record r = {.index = rguard_wal_last_index(log) + 1,
                                            .term = last.term,
                                            .type = RAFT_COMMAND,
                                            .len = sizeof data,
                                            .data = data};
        good = rguard_wal_append(log, &r, 1, NULL, NULL) == 0 && rguard_wal_flush(log) == 0;
    }
    sim_disk_kill(d); /* The handle is leaked, like that of a dead node. */
    return good;
}

void stale_fork(struct node *n, uint64_t chance)
{
    struct log_fork *x = world_calloc(1, sizeof *x);
    if (n->fork != NULL || n->damaged || n->state == NODE_BROKEN) {
        free(x);
        return;
    }
    newest_segment(n->disk, x->newest);
    x->disk = sim_disk_clone(n->disk, chance);
    sim_disk_kill(x->disk);
    if (x->newest[0] != '\0' && extend_fork(x->disk, chance)) {
        n->fork = x;
    } else {
        sim_disk_free(x->disk);
        free(x);
    }
}

/* Returns the offset of the first block behind all batches. A file's last block is a copy of its
 * header. */
static size_t end_of(const uint8_t *data, size_t size)
{
    size -= WAL_BLOCK;
    while (size > 0 && data[size - 1] == 0) {
        size--;
    }
    return (size + WAL_BLOCK - 1) / WAL_BLOCK * WAL_BLOCK;
}

static void lay(uint8_t *data, const uint8_t *stale, size_t size)
{
    size_t end = end_of(data, size);
    /* The segment is in use, and has space left. */
    if (end >= 2 * WAL_BLOCK && end < size - WAL_BLOCK) {
        memcpy(data + end, stale + end, size - WAL_BLOCK - end);
    }
}

static void take_away(uint8_t *data, const uint8_t *stale, size_t size)
{
    for (size_t at = WAL_BLOCK; at + WAL_BLOCK < size; at += WAL_BLOCK) {
        if (memcmp(data + at, stale + at, WAL_BLOCK) == 0) {
            memset(data + at, 0, WAL_BLOCK);
        }
    }
}

void stale_lay(struct node *n, bool away)
{
    const struct log_fork *x = n->fork;
    for (size_t i = 0; x != NULL && sim_file_name(n->disk, i) != NULL; i++) {
        const char *name = sim_file_name(n->disk, i);
        size_t size, other_size;
        if (strstr(name, ".wal") == NULL || strcmp(name, x->newest) <= 0) {
            continue;
        }
        uint8_t *data = sim_file(n->disk, name, &size);
        const uint8_t *stale = sim_file(x->disk, name, &other_size);
        if (stale == NULL || size != other_size || size <= 2 * WAL_BLOCK) {
            continue;
        }
        if (away) {
            take_away(data, stale, size);
        } else {
            lay(data, stale, size);
        }
    }
}
