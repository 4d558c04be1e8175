/* SPDX-License-Identifier: Apache-2.0 */
/* This is the program from before the cluster, for test_rocksdb_import.py. It has the families and the
 * variables of rocksdb_ledger.cpp, and links nothing of raftguard. Each line of its input has four words:
 *
 *     put F KEY VALUE    erase F KEY -    cut F FIRST END    merge F KEY VALUE    columns F KEY VALUE
 *     flush F - -        compact F - -    scan F - - (prints the pairs)           crash 0 - -
 *
 * DB_PATHS is a folder for the tables, THIRD another name for the third family, and with TTL it is a
 * DBWithTTL. It prints "open" first, and closes the database at the end of its input. */
#include "rocksdb_families.hpp"

#include <rocksdb/utilities/db_ttl.h>

#include <iostream>

namespace {

using Families = std::vector<rocksdb::ColumnFamilyDescriptor>;
using Handles = std::vector<rocksdb::ColumnFamilyHandle *>;

std::unique_ptr<rocksdb::DB> open_database(const rocksdb::DBOptions &options,
                                           const Families &families, Handles &handles)
{
    const char *folder = variable("FOLDER", "db");
    if (getenv("TTL") != nullptr) {
        rocksdb::DBWithTTL *db = nullptr;
        must(rocksdb::DBWithTTL::Open(options, folder, families, &handles, &db,
                                      std::vector<int32_t>(families.size(), 1000)));
        return std::unique_ptr<rocksdb::DB>(db);
    }
#if ROCKSDB_MAJOR >= 10
    std::unique_ptr<rocksdb::DB> db;
    must(rocksdb::DB::Open(options, folder, families, &handles, &db));
    return db;
#else
    rocksdb::DB *db = nullptr;
    must(rocksdb::DB::Open(options, folder, families, &handles, &db));
    return std::unique_ptr<rocksdb::DB>(db);
#endif
}

void take_step(rocksdb::DB &db, const std::string &verb, rocksdb::ColumnFamilyHandle *family,
               const std::string &a, const std::string &b)
{
    if (verb == "put") {
        must(db.Put({}, family, a, b));
    } else if (verb == "erase") {
        must(db.Delete({}, family, a));
    } else if (verb == "cut") {
        must(db.DeleteRange({}, family, a, b));
    } else if (verb == "merge") {
        must(db.Merge({}, family, a, b));
    } else if (verb == "columns") {
        must(db.PutEntity({}, family, a, {{"column", b}}));
    } else if (verb == "flush") {
        must(db.Flush({}, family));
    } else if (verb == "compact") {
        rocksdb::CompactRangeOptions fully;
        fully.bottommost_level_compaction = rocksdb::BottommostLevelCompaction::kForce;
        must(db.CompactRange(fully, family, nullptr, nullptr));
    } else if (verb == "scan") {
        rocksdb::ReadOptions all;
        all.total_order_seek = true;
        const std::unique_ptr<rocksdb::Iterator> pair(db.NewIterator(all, family));
        for (pair->SeekToFirst(); pair->Valid(); pair->Next()) {
            std::cout << pair->key().ToString() << '=' << pair->value().ToString() << '\n';
        }
        must(pair->status());
    } else {
        _exit(verb == "crash" ? 0 : 2);
    }
}

}  // namespace

int main()
{
    static const ByLength by_length;
    rocksdb::DBOptions options;
    Families families = {{"default", {}}, {"journal", {}}, {variable("THIRD", "blobs"), {}}};
    const rocksdb::ConfigOptions parsing;
    must(GetDBOptionsFromString(parsing, {}, variable("DB_OPTIONS", ""), &options));
    must(GetColumnFamilyOptionsFromString(parsing, {}, variable("OPTIONS", ""),
                                          &families[0].options));
    families[1].options.comparator = &by_length;
    families[2].options.enable_blob_files = true;
    families.resize(strtoul(variable("FAMILIES", "3"), nullptr, 10));
    options.create_if_missing = options.create_missing_column_families = true;
    if (const char *tables = getenv("DB_PATHS"); tables != nullptr) {
        options.db_paths.emplace_back(tables, 1 << 30);
    }
    Handles handles;
    const std::unique_ptr<rocksdb::DB> db = open_database(options, families, handles);
    std::cout << "open" << std::endl;
    size_t family = 0;
    for (std::string verb, a, b; std::cin >> verb >> family >> a >> b;) {
        take_step(*db, verb, handles.at(family), a, b);
    }
    for (rocksdb::ColumnFamilyHandle *handle : handles) {
        must(db->DestroyColumnFamilyHandle(handle));
    }
}
