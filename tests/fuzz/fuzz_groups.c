/* SPDX-License-Identifier: Apache-2.0 */
/* The messages of a convoy. Each is also put into a trunk as a record of its type: if lanes are
 * found there, all that they claim to have is read, and they are found again. The same holds for
 * the copy that a salvage makes, to which every malformed record is a damaged one. */
#include "disk_sim.h"
#include "fuzz.h"
#include "raftlog/multiraft/multiraft.h"
#include "wal/repair/repair.h"

#include <string.h>

static void wake(void *owner)
{
    (void)owner;
}

static void read_lane(struct rguard_shared *s, uint64_t id)
{
    static uint8_t buf[1 << 16];
    struct rguard_wal_record r;
    rguard_wal *log;
    RGUARD_ASSERT(rguard__group_log_open(s, id, s, &log) == 0);
    const uint64_t last = rguard_wal_last_index(log);
    if (rguard__wal_damage(log).records > 0) {
        RGUARD_ASSERT(rguard_wal_truncate_prefix(log, last) == RGUARD_ECORRUPT);
        RGUARD_ASSERT(rguard__group_log_give_up(log, false, 0) == 0);
    }
    const uint64_t kept = rguard_wal_last_index(log);
    for (uint64_t i = rguard_wal_first_index(log); i != 0 && i <= kept; i++) {
        RGUARD_ASSERT(rguard_wal_stat(log, i, &r) == 0);
        RGUARD_ASSERT(rguard_wal_read(log, i, &r, buf, sizeof buf) != -ENOENT);
        RGUARD_ASSERT(rguard_wal_process(log) == 0); /* the rest from the disk */
    }
    RGUARD_ASSERT(kept == 0 || rguard_wal_truncate_prefix(log, kept - 1) == 0);
    RGUARD_ASSERT(rguard_wal_close(log) == 0);
}

static bool has_lanes(rguard_wal *trunk)
{
    struct rguard_shared *s;
    if (rguard__shared_open(trunk, wake, &s) != 0) {
        return false;
    }
    for (uint64_t id = 0; (id = rguard__shared_next(s, id)) != 0;) {
        read_lane(s, id);
        rguard__shared_process(s);
    }
    rguard__shared_close(s);
    return true;
}

static void salvage(struct sim_disk *disk, const struct rguard_wal_options *o)
{
    struct sim_disk *fresh = sim_disk_new(2);
    struct rguard_disk *mount;
    struct rguard_shared *left;
    rguard_wal *damaged, *copy;
    sim_disk_mount(disk, &mount);
    RGUARD_ASSERT(rguard__wal_open_unrepairable(mount, NULL, o, &damaged) == 0);
    sim_disk_mount(fresh, &mount);
    RGUARD_ASSERT(rguard__wal_open_disk(mount, o, &copy, NULL) == 0);
    if (rguard__shared_salvage(damaged, &left) == 0) {
        RGUARD_ASSERT(rguard__shared_copy(left, 0, copy) == 0);
        rguard__shared_close(left);
        RGUARD_ASSERT(has_lanes(copy));
    }
    rguard_wal_close(copy);
    rguard_wal_close(damaged);
    sim_disk_free(fresh);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct rguard_wal_options o = {.size = sizeof o, .segment_bytes = 16384, .seed = 1};
    struct rguard_wal_report report = {.size = sizeof report};
    struct sim_disk *disk = sim_disk_new(1);
    struct rguard_disk *mount;
    rguard_wal *trunk;
    struct message m;
    sim_disk_mount(disk, &mount);
    RGUARD_ASSERT(rguard__wal_open_disk(mount, &o, &trunk, &report) == 0);
    for (const uint8_t *at = data; size > 0 && rguard__message_next(&at, data + size, &m);) {
        uint8_t head[MESSAGE_HEAD];
        const struct rguard_wal_record r = {.index = rguard_wal_last_index(trunk) + 1,
                                            .type = m.type & UINT16_MAX,
                                            .len = (uint32_t)m.len,
                                            .data = m.body};
        rguard__message_put(head, &m);
        RGUARD_ASSERT(memcmp(head, m.body - sizeof head, sizeof head) == 0);
        RGUARD_ASSERT(rguard_wal_append(trunk, &r, 1, NULL, NULL) == 0);
    }
    RGUARD_ASSERT(rguard_wal_flush(trunk) == 0);
    if (has_lanes(trunk)) {
        RGUARD_ASSERT(has_lanes(trunk));
    }
    rguard_wal_close(trunk);
    salvage(disk, &o);
    sim_disk_free(disk);
    return 0;
}
