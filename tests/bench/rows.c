/* SPDX-License-Identifier: Apache-2.0 */
/* The table of rows. Names and goals are the design's; a goal is never made to fit the code. A row
 * whose cost no user feels has no goal. */
#include "bench.h"

#define RAW_4K  "raw durable write of 4 KiB"
#define RAW_36K "raw durable writes of 36 KiB"

const struct bench_row bench_rows[] = {
    {"wal.append_4k_qd1", "us", RAW_4K, "ratio<=1.05", bench_append_4k_uring},
    {"wal.append_4k_qd1_thread", "us", RAW_4K, "ratio<=1.15", bench_append_4k_thread},
    {"wal.append_64x512", "records/s", RAW_36K " x 64", "ratio>=0.80", bench_append_64x512},
    {"wal.append_64x512_growing", "records/s", RAW_36K " x 64", "", bench_append_64x512_growing},
    {"wal.append_64x512_vs_raft_uv", "records/s", "libraft's raft_uv, 64 in flight", "ratio>=5",
     bench_append_vs_raft_uv},
    {"wal.append_25ms_arrivals", "us", RAW_4K, "ratio<=1.10", bench_append_25ms},
    {"wal.cpu_per_512B_record", "ns", "memcpy and one CRC", "ratio<=4", bench_cpu_per_record},
    {"wal.crc32c_4k", "GB/s", "libisal", "ratio>=0.9", bench_crc32c_4k},
    {"wal.crc32c_4k_builtin", "GB/s", "libisal", "ratio>=0.9", bench_crc32c_4k_builtin},
    {"wal.scan_hot", "GB/s", "CRC32C of the same memory", "ratio>=0.35", bench_scan_hot},
    {"wal.scan_cold", "GB/s", "raw sequential direct read", "ratio>=0.9", bench_scan_cold},
    {"wal.segment_switch", "us", "p99 of a log without switches", "ratio<=2", bench_segment_switch},
    {"fp.disabled_tight", "ns", "libfiu, nothing armed", "", bench_fp_disabled_tight},
    {"fp.disabled_memcpy", "ns", "the loop without a site", "", bench_fp_disabled_memcpy},
    {"fp.disabled_2t", "ns", "one thread", "", bench_fp_disabled_2t},
    {"fp.armed_quiet", "ns", "libfiu, armed, not firing", "", bench_fp_armed_quiet},
    {"fp.fire", "ns", "libfiu, firing", "", bench_fp_fire},
    {"fp.arm_socket", "us", "fiu-ctrl", "", bench_fp_arm_socket},
    {"fp.site_bytes", "B", "16 bytes of hot text", "", bench_fp_site_bytes},
    {"fp.site_bytes_all", "B", "48 bytes of text in all", "", bench_fp_site_bytes_all},
    {"guard.check_per_arena", "ns", "one load and compare", "ratio<=12", bench_guard_check},
    {"guard.window", "ns", "_setjmp alone", "ratio<=16", bench_guard_window},
    {"guard.slot_guarded", "ns", "sodium_malloc", "ratio<=0.001", bench_guard_slot_guarded},
    {"guard.slot_packed", "ns", "glibc malloc", "ratio<=1.0", bench_guard_slot_packed},
    {"guard.vmas_10k_guards", "mappings", "mprotect", "ratio<=0", bench_guard_vmas},
    {"guard.seal_64mib", "us", "the same on 4 KiB pages", "ratio<=0.01", bench_guard_seal},
    {"guard.rewind_64mib_1pct", "us", "memcpy of 64 MiB", "", bench_guard_rewind_declared},
    {"guard.rewind_64mib_1pct_audited", "us", "memcpy of 64 MiB", "", bench_guard_rewind_audited},
    {"guard.fault_to_landed", "us", "signal and longjmp", "ratio<=3", bench_guard_fault},
    {"guard.recoveries", "in a row", "1,000,000", "ratio>=1", bench_guard_recoveries},
    {"raftlog.idle_cost", "% core", "1 % of a core", "ratio<=1", bench_idle_node},
    {0},
};
