# SPDX-License-Identifier: Apache-2.0
"""The adapter for RocksDB refuses an option at the first start, or works with it. rocksdb_options.cpp has the model."""
import os
import re
import subprocess
import tempfile
import unittest

from cluster import BIN, PATIENCE

PROGRAM = BIN / "rocksdb-options"
if not PROGRAM.exists():
    raise unittest.SkipTest("needs librocksdb-dev")

# A setting is "OPTIONS OF THE DATABASE|THOSE OF THE FAMILIES". These must work on every RocksDB that knows them.
WORKING = """
|
recycle_log_file_num=4| wal_compression=kZSTD;track_and_verify_wals_in_manifest=true| track_and_verify_wals=true|
wal_dir=log| WAL_ttl_seconds=60| max_total_wal_size=1000| wal_recovery_mode=kAbsoluteConsistency|
max_background_jobs=8;max_subcompactions=4| max_open_files=20| db_write_buffer_size=100000| db_log_dir=logs|
delete_obsolete_files_period_micros=0| max_bgerror_resume_count=0| max_background_flushes=4|
|min_write_buffer_number_to_merge=2;max_write_buffer_number=6 |max_write_buffer_size_to_maintain=200000
|compaction_style=kCompactionStyleUniversal |compaction_style=kCompactionStyleUniversal;num_levels=1
|num_levels=2 |num_levels=12 |compaction_style=kCompactionStyleNone |compaction_pri=kRoundRobin
|prefix_extractor=fixed:2 |prefix_extractor=capped:3;block_based_table_factory={whole_key_filtering=false}
|prefix_extractor=fixed:2;block_based_table_factory={index_type=kHashSearch}
|memtable_insert_with_hint_prefix_extractor=fixed:2
|sst_partitioner_factory={id=SstPartitionerFixedPrefixFactory;length=1}
|block_based_table_factory={index_type=kBinarySearchWithFirstKey}
|block_based_table_factory={data_block_index_type=kDataBlockBinaryAndHash}
|block_based_table_factory={partition_filters=true;cache_index_and_filter_blocks=true}
|block_based_table_factory={filter_policy=ribbonfilter:10} |block_based_table_factory={format_version=2}
|block_based_table_factory={checksum=kxxHash64} |block_based_table_factory={no_block_cache=true}
|compression=kNoCompression;block_based_table_factory={block_align=true}
|block_based_table_factory={block_restart_interval=1;use_delta_encoding=false}
|compression=kZSTD;compression_opts={max_dict_bytes=4096;zstd_max_train_bytes=65536}
|compression=kLZ4Compression;compression_opts={parallel_threads=2} |bottommost_compression=kZSTD
|enable_blob_files=true;min_blob_size=100
|enable_blob_files=true;min_blob_size=100;enable_blob_garbage_collection=true;blob_compression_type=kLZ4Compression
|ttl=1;periodic_compaction_seconds=1 |preserve_internal_time_seconds=100
|preclude_last_level_data_seconds=100;compaction_style=kCompactionStyleUniversal
|memtable_max_range_deletions=1 |memtable_op_scan_flush_trigger=2 |uncache_aggressiveness=100 |memtable=skip_list:4
|max_sequential_skip_in_iterations=1
""".split()
# These may also be refused.
DOUBTFUL = """
use_direct_reads=true;use_direct_io_for_flush_and_compaction=true| |num_levels=1
|block_based_table_factory={prepopulate_block_cache=kFlushOnly} |min_tombstones_for_range_conversion=2
|enable_blob_files=true;min_blob_size=100;enable_blob_direct_write=true
""".split()


def switches():
    """Returns a setting for each boolean option of this RocksDB, with the value that is not its default."""
    def flipped(text):
        found = sorted(re.findall(r"(\w+)=(true|false);", re.sub(r"\{[^{}]*\}", "", text)))
        return [f"{name}={'false' if value == 'true' else 'true'}" for name, value in found]

    database, family, tables = map(flipped, subprocess.check_output([PROGRAM, "defaults"], text=True).splitlines())
    return ([f"{each}|" for each in database] + [f"|{each}" for each in family]
            + [f"|block_based_table_factory={{{each}}}" for each in tables])


class Options(unittest.TestCase):
    def run_with(self, setting):
        """Returns the outcome, and all that the program has printed."""
        database, family = setting.split("|")
        with tempfile.TemporaryDirectory() as folder:
            done = subprocess.run([PROGRAM], cwd=folder, env=os.environ | {"DB_OPTIONS": database, "OPTIONS": family},
                                  text=True, errors="replace", capture_output=True, timeout=2 * PATIENCE)
        return done.stdout.strip(), f"{setting}: exit {done.returncode}\n{done.stderr}"

    def require(self, settings, *outcomes):
        found = {setting: self.run_with(setting) for setting in settings}
        wrong = [f"{outcome} {said}" for outcome, said in found.values() if outcome not in outcomes]
        self.assertTrue(not wrong, "\n".join(wrong))
        return [outcome for outcome, _ in found.values()]

    def test_common_settings_work(self):
        self.assertLess(self.require(WORKING, "works", "unknown").count("unknown"), 6)

    def test_any_other_works_or_is_refused(self):
        """A brief run takes every third switch."""
        settings = switches()
        self.assertGreater(len(settings), 60)
        step = 3 if os.environ.get("RGUARD_TEST_BRIEF") else 1
        outcomes = self.require(DOUBTFUL + settings[::step], "works", "refused", "unknown")
        self.assertGreater(outcomes.count("works"), len(outcomes) / 2)

    def test_an_option_that_is_turned_off_is_named(self):
        hashed = "prefix_extractor=fixed:2;block_based_table_factory={index_type=kHashSearch}"
        said = self.run_with(f"recycle_log_file_num=4;keep_log_file_num=2|{hashed}")[1]
        self.assertEqual(set(re.findall(r"RocksDB: (\w+).* has no effect", said)),
                         {"recycle_log_file_num", "keep_log_file_num", "index_type"})
        self.assertNotIn("has no effect", self.run_with("|")[1])
