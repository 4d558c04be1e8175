/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb_db.hpp makes handles of families that survive loads.
 *
 * A WriteBatch casts each handle to RocksDB's own class, so only RocksDB can make one. These handles belong to
 * a database in memory, which has the setup's families in their order, and is never read or written. */
#pragma once

#include <raftguard/rocksdb_setup.hpp>

#include <rocksdb/env.h>

#include <atomic>

namespace raftguard::rocks::detail {

class FamilyHandles
{
  public:
    /* A program may delete these, as it may those of DB::Open(). */
    std::vector<rocksdb::ColumnFamilyHandle *> all;

    /* Sets @made to new handles for @setup. As a Store, they are never freed: at exit(), RocksDB's own static
     * objects may have gone before. */
    static rocksdb::Status make(const Setup &setup, const FamilyHandles *&made)
    {
        static std::atomic<const FamilyHandles *> last = nullptr;
        auto *handles = new FamilyHandles;
        handles->previous = last.exchange(handles);
        made = handles;
        return handles->open(setup);
    }

    rocksdb::ColumnFamilyHandle *of_default() const
    {
        return db->DefaultColumnFamily();
    }

  private:
    /* A program may ask for handles before it has set its signal mask, so no thread may stay. */
    struct WithoutThreads : rocksdb::EnvWrapper
    {
        using EnvWrapper::EnvWrapper;

        void IncBackgroundThreadsIfNeeded(int, Priority) override
        {
        }
    };

    /* This list shows a leak checker that the memory is kept on purpose. */
    const FamilyHandles *previous = nullptr;
    WithoutThreads env{std::unique_ptr<rocksdb::Env>(rocksdb::NewMemEnv(rocksdb::Env::Default()))};
#if RGUARD_ROCKSDB_SINCE(10, 0)
    std::unique_ptr<rocksdb::DB> db;
#else
    rocksdb::DB *db = nullptr;
#endif

    rocksdb::Status open(const Setup &setup)
    {
        rocksdb::DBOptions options;
        options.env = &env;
        options.create_if_missing = options.create_missing_column_families = true;
        options.max_file_opening_threads = 1;
        rocksdb::ColumnFamilyOptions plain;
        std::vector<rocksdb::ColumnFamilyDescriptor> families;
        for (const auto &family : setup.families) {
            plain.comparator = family.options.comparator;
            families.emplace_back(family.name, plain);
        }
        rocksdb::Status status = rocksdb::DB::Open(options, "/handles", families, &all, &db);
        if (status.ok()) {
            rocksdb::CancelAllBackgroundWork(&*db, true); /* This ends the thread of its timer. */
        }
        return status;
    }
};

}  // namespace raftguard::rocks::detail
