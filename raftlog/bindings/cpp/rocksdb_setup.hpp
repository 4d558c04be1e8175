/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp has what a program chooses, and the rules for RocksDB's options.
 *
 * Invariant: with an accepted setup, what a read returns depends on the commands alone, and not on when
 * this member has flushed, compacted or crashed. Garbage, which no read shows, is the one exception. */
#pragma once

#include <rocksdb/cache.h>
#include <rocksdb/convenience.h>
#include <rocksdb/db.h>
#include <rocksdb/file_checksum.h>
#include <rocksdb/filter_policy.h>
#include <rocksdb/memtablerep.h>
#include <rocksdb/slice_transform.h>
#include <rocksdb/table.h>
#include <rocksdb/version.h>

#include <algorithm>
#include <functional>
#include <set>
#include <string>
#include <string_view>
#include <unordered_map>
#include <utility>
#include <vector>

#define RGUARD_ROCKSDB_SINCE(major, minor) \
    (ROCKSDB_MAJOR * 100 + ROCKSDB_MINOR >= (major) * 100 + (minor))
#if !RGUARD_ROCKSDB_SINCE(7, 8)
#error "raftguard needs RocksDB 7.8 or later"
#endif

namespace raftguard::rocks {

class Reader;
class Transaction;

/* Returns options that suit a replicated family. A rebuild opens the database, which a partitioned index
 * makes quick. Snapshots add small tables, so compactions wait for more of them. Level 1 has room for all
 * of these, which saves compactions and so the disk space of tables that only snapshots still hold. Large
 * blocks make flushes, compactions and verification cheaper. */
inline rocksdb::ColumnFamilyOptions family_options()
{
    rocksdb::BlockBasedTableOptions tables;
    tables.block_cache = rocksdb::NewLRUCache(32 << 20);
    tables.index_type = rocksdb::BlockBasedTableOptions::kTwoLevelIndexSearch;
    tables.enable_index_compression = false;
    tables.block_size = 16 << 10;
    tables.filter_policy.reset(rocksdb::NewBloomFilterPolicy(10));
    rocksdb::ColumnFamilyOptions family;
    family.table_factory.reset(rocksdb::NewBlockBasedTableFactory(tables));
    family.memtable_whole_key_filtering = true;
    family.memtable_prefix_bloom_size_ratio = 0.005;
    family.level0_file_num_compaction_trigger = 12;
    family.level0_slowdown_writes_trigger = 28;
    family.level0_stop_writes_trigger = 44;
    family.max_bytes_for_level_base =
        size_t(family.level0_file_num_compaction_trigger) * family.write_buffer_size;
    return family;
}

struct Setup
{
    /* This function applies one command, and must be deterministic. An exception that leaves it counts
     * as a crash, so decline a bad command through Transaction::result. */
    std::function<void(Transaction &, std::string_view command)> apply;
    rocksdb::DBOptions options;
    /* Reads and writes name a family by its place in this list. The first is "default", and any other is
     * created by its first write. */
    std::vector<rocksdb::ColumnFamilyDescriptor> families = {{"default", family_options()}};
    /* The database lies in this folder. A relative path begins at the node's directory. Another program's
     * database in it is never replaced, and can only found a cluster. */
    std::string folder = "db";
    /* This number becomes engine.version. */
    uint64_t version = 0;
    /* Set this only to keep the data of an engine that was copied from examples/rocksdb before 0.8.
     * The digest is then the sum of this hash over all pairs, until Transaction::digest_history(). Keys
     * of the first family that begin with a space stay reserved. */
    uint64_t (*content_hash)(std::string_view key, std::string_view value) = nullptr;

    /* If this is true, commands and queries have a time (Reader::time_ms()). Keep it true for good. */
    bool has_time = false;
    /* A cluster that has run without a time raises @version, and sets this to the same number. The time
     * begins with the first command that is submitted with that version. */
    uint64_t time_version = 0;

    /* Compactions drop the pairs for which this optional function returns true. No command or query from
     * @state on may do anything else for lack of such a pair: neither another answer, nor other writes.
     *
     * @state is one that this member has flushed, and is never older than the pair. The function runs on
     * RocksDB's threads. Each calls a copy of its own, which sees only one state, and so may cache what it
     * has read. A crash in it restarts the member, which then keeps its garbage for a while. */
    std::function<bool(Reader &state, std::string_view key, std::string_view value, size_t family)>
        is_garbage = nullptr;

    /* Unless it is empty, this command is the first after a restore or a recovery (engine.after_restore). Raise
     * @version when you add it. */
    std::string after_restore = {};
};

namespace detail {

/* The adapter keeps its record in this family. */
inline constexpr const char *OWN_FAMILY = "raftguard";
/* Every member must be able to read the others' tables, whichever RocksDB it has. */
inline constexpr uint32_t TABLE_FORMAT = 5;
/* A compaction would give a corrupt block from the cache a good checksum. So data is cached only by a
 * RocksDB that can check it there. */
inline constexpr bool CACHES_DATA = RGUARD_ROCKSDB_SINCE(8, 3);

struct Rule
{
    bool is_broken;
    const char *option, *reason;
};

inline std::string first_broken(std::initializer_list<Rule> rules)
{
    for (const Rule &rule : rules) {
        if (rule.is_broken) {
            return std::string(rule.option) + " is refused: " + rule.reason;
        }
    }
    return {};
}

inline constexpr const char *ONE_FOLDER = "snapshots and loads need all files in one folder";
inline constexpr const char *DROPS_DATA =
    "each member would drop data at another time; use setup.is_garbage";
inline constexpr const char *UNCHECKED = "corruption would go unnoticed";
inline constexpr const char *INCONSISTENT = "a query would not see one consistent state";
inline constexpr const char *UNFLUSHED = "a snapshot needs tables that end exactly at its entry";

inline std::string objection(const rocksdb::DBOptions &o)
{
    const auto &sums = o.file_checksum_gen_factory;
    return first_broken({
        {!o.db_paths.empty(), "db_paths", ONE_FOLDER},
        {o.env->GetFileSystem() != rocksdb::Env::Default()->GetFileSystem(), "env",
         "snapshots and loads need the default file system"},
        {o.error_if_exists, "error_if_exists", "a restart opens the database again"},
        {!o.paranoid_checks, "paranoid_checks = false", UNCHECKED},
        {!o.flush_verify_memtable_count, "flush_verify_memtable_count = false", UNCHECKED},
#if RGUARD_ROCKSDB_SINCE(8, 6)
        {!o.compaction_verify_record_count, "compaction_verify_record_count = false", UNCHECKED},
#endif
        {o.best_efforts_recovery, "best_efforts_recovery", UNCHECKED},
        {o.row_cache != nullptr, "row_cache", UNCHECKED},
        {o.unordered_write, "unordered_write", INCONSISTENT},
        {o.enable_pipelined_write, "enable_pipelined_write", "it does not go with atomic_flush"},
        {o.allow_2pc, "allow_2pc", UNFLUSHED},
        {o.avoid_flush_during_recovery, "avoid_flush_during_recovery", UNFLUSHED},
        {o.persist_stats_to_disk, "persist_stats_to_disk", "only commands may write"},
        {o.allow_ingest_behind, "allow_ingest_behind", "only commands may write"},
        {o.compaction_service != nullptr, "compaction_service", "its options cannot be checked"},
        {sums && !sums->IsInstanceOf(rocksdb::GetFileChecksumGenCrc32cFactory()->Name()),
         "file_checksum_gen_factory", "blob files are verified by CRC32C"},
    });
}

inline std::string objection(const rocksdb::ColumnFamilyOptions &o)
{
    using Tables = rocksdb::BlockBasedTableOptions;
    const Tables *tables = o.table_factory ? o.table_factory->GetOptions<Tables>() : nullptr;
    if (tables == nullptr) {
        return "table_factory is refused: only block-based tables have checksums";
    }
    return first_broken({
        {o.compaction_filter != nullptr, "compaction_filter", DROPS_DATA},
        {o.compaction_filter_factory != nullptr, "compaction_filter_factory", DROPS_DATA},
        {o.compaction_style == rocksdb::kCompactionStyleFIFO, "compaction_style = FIFO",
         DROPS_DATA},
        {o.merge_operator != nullptr, "merge_operator",
         "it could fail after the acknowledgement; use get() and put() in apply()"},
        {!o.cf_paths.empty(), "cf_paths", ONE_FOLDER},
        {o.inplace_update_support, "inplace_update_support", INCONSISTENT},
        {o.experimental_mempurge_threshold > 0, "experimental_mempurge_threshold", UNFLUSHED},
        {!o.memtable_factory || !o.memtable_factory->IsInstanceOf("SkipListFactory"),
         "memtable_factory", "scans need a skip list"},
        {o.comparator->timestamp_size() != 0, "a comparator with timestamps", "writes have none"},
        {o.comparator->CanKeysWithDifferentByteContentsBeEqual(),
         "a comparator whose CanKeysWithDifferentByteContentsBeEqual() is true",
         "which of two equal keys a read finds would depend on flushes; let it return false"},
        {!o.force_consistency_checks, "force_consistency_checks = false", UNCHECKED},
        {o.blob_cache != nullptr, "blob_cache", UNCHECKED},
        {tables->checksum == rocksdb::kNoChecksum, "checksum = kNoChecksum", UNCHECKED},
        {tables->persistent_cache != nullptr, "persistent_cache", UNCHECKED},
        {!CACHES_DATA && tables->prepopulate_block_cache != Tables::PrepopulateBlockCache::kDisable,
         "prepopulate_block_cache", UNCHECKED},
    });
}

/* Returns why @setup cannot be replicated, or an empty text. */
inline std::string objection(const Setup &setup)
{
    const auto &all = setup.families;
    if (!setup.apply) {
        return "the setup has no apply()";
    }
    if (all.empty() || all[0].name != rocksdb::kDefaultColumnFamilyName) {
        return "the first family must be \"default\"";
    }
    for (const auto &family : all) {
        const auto is_namesake = [&](const auto &other) { return other.name == family.name; };
        const bool is_taken =
            family.name == OWN_FAMILY || std::count_if(all.begin(), all.end(), is_namesake) > 1;
        const std::string why = is_taken ? "the name is taken" : objection(family.options);
        if (!why.empty()) {
            return "family \"" + family.name + "\": " + why;
        }
    }
    return objection(setup.options);
}

/* Tells whether the program's own code may run inside DB::Write(). */
inline bool has_code_in_writes(const Setup &setup)
{
    const auto has_code = [](const rocksdb::ColumnFamilyDescriptor &family) {
        const auto &o = family.options;
        const auto is_own = [](const auto &prefix) {
            return prefix && !rocksdb::Slice(prefix->Name()).starts_with("rocksdb.");
        };
        return (o.comparator != rocksdb::BytewiseComparator() &&
                o.comparator != rocksdb::ReverseBytewiseComparator()) ||
               is_own(o.prefix_extractor);
    };
    return !setup.options.listeners.empty() ||
           std::any_of(setup.families.begin(), setup.families.end(), has_code);
}

/* These are the names of the program's options that the adapter has turned off. */
using Dropped = std::set<std::string>;
inline constexpr const char *EXCEPT_IMPORT = ", except in an import,";

inline std::unordered_map<std::string, std::string> by_name(const rocksdb::DBOptions &options)
{
    std::string text;
    std::unordered_map<std::string, std::string> values;
    rocksdb::GetStringFromDBOptions({}, options, &text).PermitUncheckedError();
    rocksdb::StringToMap(text, &values).PermitUncheckedError();
    return values;
}

/* Resets the options of the write-ahead log, which is off, and of the file LOG unless @has_text_log.
 * Several of them fail without that log. Their names pick them, so that those of a later RocksDB count. */
inline void reset_logs(rocksdb::DBOptions &o, bool has_text_log, Dropped &dropped)
{
    auto defaults = by_name({}); /* It lacks the options whose default is empty. */
    std::unordered_map<std::string, std::string> resets;
    for (const auto &[name, value] : by_name(o)) {
        const auto has = [&name = name](const char *part) { return name.find(part) != name.npos; };
        const bool is_of_wal = has("wal") || has("WAL") || has("recycle_log");
        const bool is_of_text = has("log_file") || has("info_log");
        if ((is_of_wal || (is_of_text && !has_text_log)) && defaults[name] != value) {
            resets[name] = defaults[name];
            dropped.insert(is_of_wal ? name + EXCEPT_IMPORT : name);
        }
    }
    if (!resets.empty()) {
        rocksdb::GetDBOptionsFromMap({}, rocksdb::DBOptions(o), resets, &o).PermitUncheckedError();
    }
    /* This option has no text. */
    if (std::exchange(o.wal_filter, nullptr) != nullptr) {
        dropped.insert(std::string("wal_filter") + EXCEPT_IMPORT);
    }
}

inline void complete(rocksdb::ColumnFamilyOptions &o, Dropped &dropped)
{
    using Tables = rocksdb::BlockBasedTableOptions;
    Tables tables = *o.table_factory->GetOptions<Tables>();
    /* RocksDB takes the prefix of each key for this index, also of one that is too short to have it. */
    if (tables.index_type == Tables::kHashSearch) {
        tables.index_type = Tables::kBinarySearch;
        dropped.insert("index_type = kHashSearch");
    }
    /* Writes would stop for good once level 0 is full, because the program cannot compact it by itself. */
    if (o.compaction_style == rocksdb::kCompactionStyleNone) {
        o.compaction_style = rocksdb::kCompactionStyleLevel;
        o.disable_auto_compactions = true;
    }
    /* RocksDB mixes up the hints for pairs with those for erased ranges. */
    if (std::exchange(o.memtable_insert_with_hint_prefix_extractor, nullptr) != nullptr) {
        dropped.insert("memtable_insert_with_hint_prefix_extractor");
    }
    /* Families are flushed together. RocksDB would correct this too, but with a warning of lost data. */
    if (std::exchange(o.min_write_buffer_number_to_merge, 1) > 1) {
        dropped.insert("min_write_buffer_number_to_merge");
    }
    tables.format_version = std::min(tables.format_version, TABLE_FORMAT);
    o.table_factory.reset(rocksdb::NewBlockBasedTableFactory(tables));
    o.memtable_protection_bytes_per_key = std::max(o.memtable_protection_bytes_per_key, 4u);
#if RGUARD_ROCKSDB_SINCE(8, 3)
    o.block_protection_bytes_per_key = std::max<uint8_t>(o.block_protection_bytes_per_key, 4);
#endif
    /* Writes must go on when a snapshot seals a memtable during a flush. */
    o.max_write_buffer_number = std::max(o.max_write_buffer_number, 3);
}

/* Adds what the adapter needs to an accepted @setup. RocksDB gets @node_log for its messages, unless the
 * program has chosen a place for them. */
inline Dropped complete(Setup &setup, const std::shared_ptr<rocksdb::Logger> &node_log)
{
    rocksdb::DBOptions &o = setup.options;
    Dropped dropped;
    const bool has_text_log = o.info_log != nullptr || !o.db_log_dir.empty();
    reset_logs(o, has_text_log, dropped);
    if (!has_text_log) {
        o.info_log = node_log;
    }
    if (setup.content_hash == nullptr) {
        setup.families.emplace_back(OWN_FAMILY, rocksdb::ColumnFamilyOptions());
    }
    for (auto &family : setup.families) {
        complete(family.options, dropped);
        if (family.options.enable_blob_files) {
            o.file_checksum_gen_factory = rocksdb::GetFileChecksumGenCrc32cFactory();
        }
    }
    o.create_if_missing = true;
    /* RocksDB's own log is off, so a crash would leave each family at another entry. */
    o.atomic_flush = true;
    /* The Raft log would wait behind the sync of a whole table. */
    o.bytes_per_sync = o.bytes_per_sync != 0 ? o.bytes_per_sync : 256 << 10;
    o.strict_bytes_per_sync = true;
    /* RocksDB 7 would make a system call for each block that it compacts. */
    o.compaction_readahead_size =
        o.compaction_readahead_size != 0 ? o.compaction_readahead_size : 256 << 10;
    /* There is one writer at a time, which must not wait for deletions. */
    o.allow_concurrent_memtable_write = false;
    o.avoid_unnecessary_blocking_io = true;
    o.skip_stats_update_on_db_open = true;
    /* Each shard of the table cache may keep one table more than max_open_files allows. */
    o.table_cache_numshardbits = std::min(o.table_cache_numshardbits, 4);
    /* Each snapshot copies the manifest. */
    if (o.max_manifest_file_size == rocksdb::DBOptions().max_manifest_file_size) {
        o.max_manifest_file_size = 256 << 10;
    }
    return dropped;
}

/* Returns a setup that shares no cache with @live, and reads little of the tables that it does not need. */
inline Setup for_glancing(const Setup &live)
{
    rocksdb::BlockBasedTableOptions tables;
    tables.cache_index_and_filter_blocks = true;
    rocksdb::ColumnFamilyOptions plain;
    plain.table_factory.reset(rocksdb::NewBlockBasedTableFactory(tables));
    Setup setup;
    setup.content_hash = live.content_hash;
    setup.options.max_open_files = 20;
    setup.options.table_cache_numshardbits = 0;
    setup.options.max_file_opening_threads = 1;
    setup.options.skip_stats_update_on_db_open = true;
    setup.families.clear();
    for (const auto &family : live.families) {
        plain.comparator = family.options.comparator;
        plain.num_levels = std::max(family.options.num_levels, 2);
        setup.families.emplace_back(family.name, plain);
    }
    return setup;
}

}  // namespace detail
}  // namespace raftguard::rocks
