/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp lets a query see the commits that RocksDB has refused to write. The query reads them
 * as a command reads its own changes, so it waits for no write.
 *
 * Invariant: the changes, the snapshot and the time are those after one commit. */
#pragma once

#include <raftguard/rocksdb_cursor.hpp>

#include <rocksdb/snapshot.h>

namespace raftguard::rocks::detail {

class Unwritten : rocksdb::WriteBatch::Handler
{
    Source &query;
    /* The query's changes point into this copy of the writer's batch. */
    rocksdb::WriteBatch batch;
    std::unique_ptr<rocksdb::ManagedSnapshot> stored;

  public:
    int64_t time_ms = 0;

    /* Gives @source a snapshot, and the changes that it lacks. They are valid while this object lives. */
    explicit Unwritten(Source &source) : query(source)
    {
        Writer &database = query.database;
        database.show_batch([&](const rocksdb::WriteBatch &refused) {
            batch = refused;
            stored = std::make_unique<rocksdb::ManagedSnapshot>(database.db.get());
            time_ms = database.record.time_ms;
        });
        query.reading.snapshot = stored->snapshot();
        for (size_t i = 0; i < database.handles.size(); i++) {
            query.changes.emplace_back(0, query.order_of(i), std::pmr::new_delete_resource());
        }
        check(batch.VerifyChecksum());
        check(batch.Iterate(this));
    }

  private:
    /* Returns the place in the setup of the family that RocksDB knows by @id. */
    size_t place_of(uint32_t id) const
    {
        const auto &handles = query.database.handles;
        const auto found = std::find_if(handles.begin(), handles.end(), [&](const auto &handle) {
            return handle != nullptr && handle.load()->GetID() == id;
        });
        check(found != handles.end() ? 0 : RGUARD_ECORRUPT);
        return size_t(found - handles.begin());
    }

    Status change(size_t family, std::string_view key, Value value)
    {
        /* A write that has failed leaves the record in the batch. */
        if (!query.database.is_reserved(key, family)) {
            query.changes[family].write(key, value, query.now);
        }
        return Status::OK();
    }

    Status PutCF(uint32_t id, const Slice &key, const Slice &value) override
    {
        return change(place_of(id), key.ToStringView(), value.ToStringView());
    }

    Status DeleteCF(uint32_t id, const Slice &key) override
    {
        return change(place_of(id), key.ToStringView(), {});
    }

    Status DeleteRangeCF(uint32_t id, const Slice &first, const Slice &end) override
    {
        query.changes[place_of(id)].erase_range(first.ToStringView(), end.ToStringView(),
                                                query.now);
        return Status::OK();
    }
};

}  // namespace raftguard::rocks::detail
