/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp takes over the database of another program, from which a cluster is founded.
 *
 *     1. at the start        read all of it, as that program would, and refuse what the adapter cannot keep
 *     2. at the founding     flush its write-ahead log into tables; the old program can still open it
 *     3.                     add our family and the first record, and then the marker (rocksdb_engine.hpp)
 *
 * Invariant: every refusal comes in step 1, which writes nothing. Until the record is flushed, the database
 * counts as foreign, so a start after a kill begins again at step 1. */
#pragma once

#include <raftguard/rocksdb_import_log.hpp>
#include <raftguard/rocksdb_snapshots.hpp>
#include <raftguard/rocksdb_transaction.hpp>

namespace raftguard::rocks::detail {

class Import
{
  public:
    /* The data from before the cluster begins the digest with a sum. An earlier cluster's time goes on. */
    Record record = {};

    /* Does step 1, or throws a Refusal. The @lock keeps the old program out until step 2. */
    Import(const Setup &given, const Setup &completed, fs::path database,
           std::unique_ptr<FolderLock> lock)
        : setup(completed), folder(std::move(database)), held(std::move(lock))
    {
        const int rv = catching([&] {
            const StoredOptions stored = stored_options(folder);
            if (mentions(stored, "TtlCompactionFilter")) {
                refuse(
                    "it is a DBWithTTL, whose values end with a time; copy its "
                    "pairs into a plain database with your program");
            }
            if (mentions(stored, "Comparator.u64ts")) {
                refuse(
                    "its keys have timestamps; copy its pairs into a plain database with your "
                    "program");
            }
            logs = log_folder(stored, given.options.wal_dir);
            setup.options.wal_recovery_mode =
                with_stored(given.options, stored, "wal_recovery_mode").wal_recovery_mode;
            setup.options.allow_2pc = with_stored(given.options, stored, "allow_2pc").allow_2pc;
            setup.options.wal_filter = given.options.wal_filter;
            read();
        });
        if (rv == RGUARD_ECORRUPT) {
            refuse(
                "a file is corrupt or missing; if your program has set db_paths or cf_paths, "
                "move all tables and blob files into this folder; otherwise restore or repair "
                "the database");
        }
        check(rv);
    }

    /* Does step 2. */
    void flush_log()
    {
        /* A copy may have had no file to lock. The next start reads what has been written since. */
        if (!held->is_held() && fs::exists(folder / "LOCK")) {
            check(Status::Busy("a program has opened the database meanwhile", folder.c_str()));
        }
        /* RocksDB would delete the logs in a wal_dir, which may be shared with the user's copy. */
        for (const fs::path &file : logs != folder ? files_in(logs) : std::vector<fs::path>()) {
            if (is_log(file)) {
                fs::remove(folder / file.filename());
                copy_durably(file, folder / file.filename());
            }
        }
        held.reset();
        const Database flushed(setup, folder, Database::Access::WRITE);
    }

  private:
    /* This is the adapter's setup, but it reads a write-ahead log as the old program does. */
    Setup setup;
    fs::path folder, logs;
    std::unique_ptr<FolderLock> held;

    [[noreturn]] static void refuse(const std::string &why)
    {
        throw Refusal{RGUARD_EREFUSED, "is not imported, and is left as it is: " + why};
    }

    static bool mentions(const StoredOptions &stored, const char *text)
    {
        return std::any_of(stored.begin(), stored.end(), [&](const auto &option) {
            return option.second.find(text) != std::string::npos;
        });
    }

    /* Returns the folder of the write-ahead log. A stored wal_dir is not followed: if the database is a
     * copy, that has the log of the original. */
    fs::path log_folder(const StoredOptions &stored, const fs::path &given) const
    {
        std::error_code missing;
        const fs::path elsewhere = log_elsewhere(stored, folder);
        if (!stored.empty() && elsewhere.empty()) {
            return folder;
        }
        if (given.empty() && !elsewhere.empty()) {
            refuse("its newest writes were logged in " + elsewhere.string() +
                   "; set options.wal_dir to the folder that has that log now");
        }
        if (given.empty() || fs::equivalent(given, folder, missing)) {
            return folder;
        }
        if (!fs::is_directory(given) || !has_file(given, is_log)) {
            refuse("options.wal_dir is " + given.string() + ", which has no write-ahead log");
        }
        return given;
    }

    void read()
    {
        LogInspector inspector(setup.options);
        Setup reading = setup;
        reading.options.wal_filter = &inspector;
        reading.options.wal_dir = logs;
        reading.options.listeners.clear();
        const Database database(reading, folder, Database::Access::READ);
        if (const std::string why = inspector.objection(); !why.empty()) {
            refuse(why);
        }
        /* An operand below a newer value shows in no read, but would fail a compaction. */
        for (rocksdb::ColumnFamilyHandle *family : database.present()) {
            rocksdb::TablePropertiesCollection tables;
            check(database.db->GetPropertiesOfAllTables(family, &tables));
            for (const auto &table : tables) {
                if (table.second->num_merge_operands > 0) {
                    refuse(HAS_MERGES);
                }
            }
        }
        /* The first snapshot verifies this too, but by then the database has changed. */
        verify_files(database, [](const std::string &) { return true; });
        record.time_ms = database.has_own_family() ? database.record_at(nullptr).time_ms : 0;
        for (size_t family = 0; family < database.handles.size(); family++) {
            if (database.handles[family] != nullptr) {
                read_pairs(database, family);
            }
        }
    }

    void read_pairs(const Database &database, size_t family)
    {
        rocksdb::ReadOptions all;
        all.fill_cache = false;
        all.total_order_seek = true;
        const std::unique_ptr<rocksdb::Iterator> pair(
            database.db->NewIterator(all, database.handles[family]));
        for (pair->SeekToFirst(); pair->Valid(); pair->Next()) {
            const std::string_view key = pair->key().ToStringView();
            const std::string_view value = pair->value().ToStringView();
            const rocksdb::WideColumns &columns = pair->columns();
            /* An earlier cluster has left this record, and the founding goes on from it. */
            if (family == database.n_families() && is_of_record(key)) {
                continue;
            }
            if (family >= database.n_families() || database.is_reserved(key, family)) {
                refuse("it has keys that the adapter reserves, in the family " +
                       setup.families[family].name + "; move them with your program");
            }
            if (!columns.empty() && columns.back().name() != rocksdb::kDefaultWideColumnName) {
                refuse("it has wide columns; store them as plain values with your program");
            }
            record.digest += setup.content_hash != nullptr ? setup.content_hash(key, value)
                                                           : mix(mix(family, key), value);
        }
        check(pair->status());
    }
};

}  // namespace raftguard::rocks::detail
