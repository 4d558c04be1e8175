/* SPDX-License-Identifier: Apache-2.0 */
/* This is the program from before the cluster, for test_rocksdb_import.py. It has the families and the
 * variables of rocksdb_ledger.cpp, and links nothing of raftguard. Each line of its input has four words:
 *
 *     put F KEY VALUE    erase F KEY -    cut F FIRST END    merge F KEY VALUE    columns F KEY VALUE
 *     flush F - -        compact F - -    scan F - - (prints the pairs)           crash 0 - -
 *     note 0 TEXT - (log data)              index 0 KEY - (a record of the stacked BlobDB)
 *     begin 0 NAME -     prepare 0 - -      commit 0 - -       rollback 0 - -
 *     settle 0 commit|rollback - (ends the transactions that were prepared before the start)
 *
 * DB_PATHS is a folder for the tables, THIRD another name for the third family, and with TTL it is a
 * DBWithTTL. With STAMPS the first family's keys have timestamps. TRANSACTIONS is "optimistic", or the write policy of
 * a TransactionDB: "committed", "prepared" or "unprepared". It prints "open" first, and closes the database at the end of
 * its input. */
#include "rocksdb_families.hpp"

#include <rocksdb/utilities/db_ttl.h>
#include <rocksdb/utilities/optimistic_transaction_db.h>
#include <rocksdb/utilities/transaction_db.h>

#include <iostream>

namespace {

using Families = std::vector<rocksdb::ColumnFamilyDescriptor>;
using Handles = std::vector<rocksdb::ColumnFamilyHandle *>;
using rocksdb::Slice;

/* All keys have this timestamp. */
const Slice STAMP = "12345678";

struct WithStamps : rocksdb::Comparator
{
    WithStamps() : Comparator(STAMP.size())
    {
    }
    const char *Name() const override
    {
        return "leveldb.BytewiseComparator.u64ts";
    }
    int Compare(const Slice &a, const Slice &b) const override
    {
        const int of_keys = CompareWithoutTimestamp(a, true, b, true);
        const auto stamp = [](Slice key) { return key.remove_prefix(key.size() - 8), key; };
        return of_keys != 0 ? of_keys : -CompareTimestamp(stamp(a), stamp(b));
    }
    int CompareTimestamp(const Slice &a, const Slice &b) const override
    {
        return a.compare(b);
    }
    using Comparator::CompareWithoutTimestamp;
    int CompareWithoutTimestamp(const Slice &a, bool a_has_one, const Slice &b,
                                bool b_has_one) const override
    {
        return Slice(a.data(), a.size() - STAMP.size() * a_has_one)
            .compare(Slice(b.data(), b.size() - STAMP.size() * b_has_one));
    }
    void FindShortestSeparator(std::string *, const Slice &) const override
    {
    }
    void FindShortSuccessor(std::string *) const override
    {
    }
};

/* At most one of these two is set. While there is a transaction, it takes the puts, erasures and merges. */
rocksdb::TransactionDB *pessimistic;
rocksdb::OptimisticTransactionDB *optimistic;
std::unique_ptr<rocksdb::Transaction> transaction;

rocksdb::DB *open_for_transactions(const std::string &kind, const rocksdb::DBOptions &options,
                                   const Families &families, Handles &handles)
{
    const char *folder = variable("FOLDER", "db");
    if (kind == "optimistic") {
        must(rocksdb::OptimisticTransactionDB::Open(options, folder, families, &handles,
                                                    &optimistic));
        return optimistic;
    }
    rocksdb::TransactionDBOptions how;
    how.write_policy = kind == "prepared"     ? rocksdb::WRITE_PREPARED
                       : kind == "unprepared" ? rocksdb::WRITE_UNPREPARED
                                              : rocksdb::WRITE_COMMITTED;
    how.default_write_batch_flush_threshold = 200;
    must(rocksdb::TransactionDB::Open(options, how, folder, families, &handles, &pessimistic));
    return pessimistic;
}

std::unique_ptr<rocksdb::DB> open_database(const rocksdb::DBOptions &options,
                                           const Families &families, Handles &handles)
{
    const char *folder = variable("FOLDER", "db");
    if (const char *kind = getenv("TRANSACTIONS"); kind != nullptr) {
        return std::unique_ptr<rocksdb::DB>(
            open_for_transactions(kind, options, families, handles));
    }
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

bool has_stamps(const rocksdb::ColumnFamilyHandle *family)
{
    return family->GetComparator()->timestamp_size() != 0;
}

void print_pairs(rocksdb::DB &db, rocksdb::ColumnFamilyHandle *family)
{
    rocksdb::ReadOptions all;
    all.total_order_seek = true;
    all.timestamp = has_stamps(family) ? &STAMP : nullptr;
    const std::unique_ptr<rocksdb::Iterator> pair(db.NewIterator(all, family));
    for (pair->SeekToFirst(); pair->Valid(); pair->Next()) {
        std::cout << pair->key().ToString() << '=';
        for (const rocksdb::WideColumn &column : pair->columns()) {
            std::cout << column.name().ToString() << column.value().ToString();
        }
        std::cout << '\n';
    }
    must(pair->status());
}

void settle(bool commits)
{
    std::vector<rocksdb::Transaction *> all;
    pessimistic->GetAllPreparedTransactions(&all);
    for (rocksdb::Transaction *found : all) {
        must(commits ? found->Commit() : found->Rollback());
        delete found;
    }
}

void begin(const std::string &name)
{
    if (optimistic != nullptr) {
        return transaction.reset(optimistic->BeginTransaction({}));
    }
    transaction.reset(pessimistic->BeginTransaction({}));
    must(transaction->SetName(name));
}

/* Returns false if the step does not concern the transaction. */
bool takes_step_in_transaction(const std::string &verb, rocksdb::ColumnFamilyHandle *family,
                               const std::string &a, const std::string &b)
{
    if (verb == "put") {
        must(transaction->Put(family, a, b));
    } else if (verb == "erase") {
        must(transaction->Delete(family, a));
    } else if (verb == "merge") {
        must(transaction->Merge(family, a, b));
    } else if (verb == "prepare") {
        must(transaction->Prepare());
    } else if (verb == "commit" || verb == "rollback") {
        must(verb == "commit" ? transaction->Commit() : transaction->Rollback());
        transaction.reset();
    } else {
        return false;
    }
    return true;
}

/* This is a batch with one record of the type kTypeBlobIndex, whose value lies in the record itself. */
rocksdb::WriteBatch blob_index(const std::string &key)
{
    const std::string header = std::string(8, '\0') + '\1' + std::string(3, '\0');
    return rocksdb::WriteBatch(header + '\x11' + char(key.size()) + key + '\3' + '\0' + "\1v");
}

void take_step(rocksdb::DB &db, const std::string &verb, rocksdb::ColumnFamilyHandle *family,
               const std::string &a, const std::string &b)
{
    rocksdb::WriteBatch batch;
    if (verb == "put") {
        must(has_stamps(family) ? db.Put({}, family, a, STAMP, b) : db.Put({}, family, a, b));
    } else if (verb == "erase") {
        must(has_stamps(family) ? db.Delete({}, family, a, STAMP) : db.Delete({}, family, a));
    } else if (verb == "cut") {
        must(db.GetRootDB()->DeleteRange({}, family, a, b));
    } else if (verb == "merge") {
        must(db.Merge({}, family, a, b));
    } else if (verb == "columns") {
        must(db.GetRootDB()->PutEntity({}, family, a, {{"column", b}}));
    } else if (verb == "note") {
        must(batch.PutLogData(a));
        must(db.Write({}, &batch));
    } else if (verb == "index") {
        batch = blob_index(a);
        must(db.Write({}, &batch));
    } else if (verb == "begin") {
        begin(a);
    } else if (verb == "settle") {
        settle(a == "commit");
    } else if (verb == "flush") {
        must(db.Flush({}, family));
    } else if (verb == "compact") {
        rocksdb::CompactRangeOptions fully;
        fully.bottommost_level_compaction = rocksdb::BottommostLevelCompaction::kForce;
        must(db.CompactRange(fully, family, nullptr, nullptr));
    } else if (verb == "scan") {
        print_pairs(db, family);
    } else {
        _exit(verb == "crash" ? 0 : 2);
    }
}

}  // namespace

int main()
{
    static const ByLength by_length;
    static const WithStamps with_stamps;
    rocksdb::DBOptions options;
    Families families = {{"default", {}}, {"journal", {}}, {variable("THIRD", "blobs"), {}}};
    const rocksdb::ConfigOptions parsing;
    must(GetDBOptionsFromString(parsing, {}, variable("DB_OPTIONS", ""), &options));
    must(GetColumnFamilyOptionsFromString(parsing, {}, variable("OPTIONS", ""),
                                          &families[0].options));
    if (getenv("STAMPS") != nullptr) {
        families[0].options.comparator = &with_stamps;
    }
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
        if (!transaction || !takes_step_in_transaction(verb, handles.at(family), a, b)) {
            take_step(*db, verb, handles.at(family), a, b);
        }
    }
    transaction.reset();
    for (rocksdb::ColumnFamilyHandle *handle : handles) {
        must(db->DestroyColumnFamilyHandle(handle));
    }
}
