/* SPDX-License-Identifier: Apache-2.0 */
/* What rguard-wal import reads: the same bytes as each file of raft_uv, as its name, and as exported
 * records. With an odd length, raft_uv's checksums are off. */
#include "fuzz.h"
#include "raftlog/tool/wal/raft_uv.h"

#include <string.h>

static void as_segment(const uint8_t *data, size_t size)
{
    struct ruv_cursor c = {.bytes = data, .len = size};
    struct rguard_wal_record entry;
    const char *why = NULL;
    while (ruv_next(&c, &entry)) {
        RGUARD_ASSERT(c.end <= size && (const uint8_t *)entry.data + entry.len <= data + c.end);
    }
    RGUARD_ASSERT((ruv_judge_tail(&c, &why) == RGUARD_WAL_CLEAN_END) ==
                  ruv_is_zero(data + c.end, size - c.end));
}

static void as_small_things(uint8_t *data, size_t size)
{
    const struct raft_buffer halves[2] = {{data, size / 2}, {data + size / 2, size / 2}};
    struct raft_snapshot s = {.index = 0};
    struct ruv_name name;
    uint64_t term, vote;
    (void)ruv_get_metadata(halves, &term, &vote);
    (void)ruv_get_snapshot_meta(&(struct raft_buffer){data, size}, &s);
    raft_configuration_close(&s.configuration);
    (void)ruv_name_parse(strndupa((const char *)data, size), &name);
}

static void as_records(uint8_t *data, size_t size)
{
    struct tool_input in = {.file = fmemopen(data, size, "r")};
    struct rguard_wal_record r;
    for (uint8_t *bytes; (bytes = tool_input_next(&in, &r)) != NULL; free(bytes)) {
        RGUARD_ASSERT(r.len < size);
    }
    RGUARD_ASSERT(feof(in.file) || in.why[0] != '\0');
    fclose(in.file);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    setenv("RGUARD_TEST_OFF", size % 2 != 0 ? "uv_crc" : "", 1);
    if (size > 0) {
        as_segment(data, size);
        as_small_things((uint8_t *)(uintptr_t)data, size);
        as_records((uint8_t *)(uintptr_t)data, size);
    }
    return 0;
}
