/* SPDX-License-Identifier: Apache-2.0 */
/* This table has each row of rguard-bench: its name, unit, anchor and function. */
#include "bench.h"

#define RAW_4K  "raw durable write of 4 KiB"
#define RAW_36K "raw durable writes of 36 KiB"

const struct bench_row bench_rows[] = {
    {"wal.append_4k_qd1", "us", RAW_4K, bench_append_4k_uring},
    {"wal.append_4k_qd1_thread", "us", RAW_4K, bench_append_4k_thread},
    {"wal.append_64x512", "records/s", RAW_36K " x 64", bench_append_64x512},
    {"wal.append_64x512_growing", "records/s", RAW_36K " x 64", bench_append_64x512_growing},
    {"wal.append_64x512_vs_raft_uv", "records/s", "libraft's raft_uv, 64 in flight",
     bench_append_vs_raft_uv},
    {"wal.append_25ms_arrivals", "us", RAW_4K, bench_append_25ms},
    {"wal.cpu_per_512B_record", "ns", "memcpy and one CRC", bench_cpu_per_record},
    {"wal.crc32c_4k", "GB/s", "libisal", bench_crc32c_4k},
    {"wal.crc32c_4k_builtin", "GB/s", "libisal", bench_crc32c_4k_builtin},
    {"wal.scan_hot", "GB/s", "CRC32C of the same memory", bench_scan_hot},
    {"wal.scan_cold", "GB/s", "raw sequential direct read", bench_scan_cold},
    {"wal.segment_switch", "us", "p99 of a log without switches", bench_segment_switch},
    {"fp.disabled_tight", "ns", "libfiu, nothing armed", bench_fp_disabled_tight},
    {"fp.disabled_memcpy", "ns", "the loop without a site", bench_fp_disabled_memcpy},
    {"fp.disabled_2t", "ns", "one thread", bench_fp_disabled_2t},
    {"fp.armed_quiet", "ns", "libfiu, armed, not firing", bench_fp_armed_quiet},
    {"fp.fire", "ns", "libfiu, firing", bench_fp_fire},
    {"fp.arm_socket", "us", "fiu-ctrl", bench_fp_arm_socket},
    {"fp.site_bytes", "B", "", bench_fp_site_bytes},
    {"fp.site_bytes_all", "B", "", bench_fp_site_bytes_all},
    {"guard.check_per_arena", "ns", "one load and compare", bench_guard_check},
    {"guard.window", "ns", "_setjmp alone", bench_guard_window},
    {"guard.slot_guarded", "ns", "sodium_malloc", bench_guard_slot_guarded},
    {"guard.slot_packed", "ns", "glibc malloc", bench_guard_slot_packed},
    {"guard.vmas_10k_guards", "mappings", "mprotect", bench_guard_vmas},
    {"guard.seal_64mib", "us", "the same on 4 KiB pages", bench_guard_seal},
    {"guard.rewind_64mib_1pct", "us", "memcpy of 64 MiB", bench_guard_rewind_declared},
    {"guard.rewind_64mib_1pct_audited", "us", "memcpy of 64 MiB", bench_guard_rewind_audited},
    {"guard.fault_to_landed", "us", "signal and longjmp", bench_guard_fault},
    {"guard.recoveries", "us", "", bench_guard_recoveries},
    {"raftlog.idle_cost", "% core", "a leader on stock libraft", bench_idle_node},
    {0},
};
