/* SPDX-License-Identifier: Apache-2.0 */
/* This is a rocksdb::DB for code that was written for RocksDB alone (docs/guide/rocksdb-existing.md).
 *
 *     raftguard::rocks::Store store;
 *     raftguard::rocks::DB db(store);
 *
 *     store.setup.apply = [](raftguard::rocks::Transaction &t, std::string_view command) {
 *         t.result = db.Put({}, "last", command).ToString();
 *     };
 *
 * What a method does depends on what the calling thread is running:
 *
 *                                         a command         a query      neither
 *     reads, iterators and snapshots      its transaction   its state    refused
 *     writes                              its transaction   refused      refused
 *     properties, flushes, compactions    refused           refused      this member's database
 *
 * A refusal is the status NotSupported with the method's name. A method without a status logs that once, and
 * returns false, 0 or nothing. rocksdb_refusals.hpp has the methods that are always refused.
 *
 * A read error is a status, and fails the command or query even if the program ignores it. All its further
 * reads and writes then have that status. During a write stall a command may get TryAgain, and then runs
 * again later. */
#pragma once

#include <raftguard/rocksdb.hpp>
#include <raftguard/rocksdb_handles.hpp>
#include <raftguard/rocksdb_refusals.hpp>

#include <rocksdb/write_batch.h>

namespace raftguard::rocks {

class DB final : public detail::RefusingDB
{
  public:
    /* The @store need not have its setup or its database yet. Destroying this object leaves it alone. */
    explicit DB(const Store &store) : RefusingDB(&store.inner), engine(store.inner)
    {
    }

    /* Returns a handle for each of Setup::families, which must be complete by the first call. The ID of a handle
     * is its place in that list. Handles survive loads. */
    const std::vector<rocksdb::ColumnFamilyHandle *> &families() const
    {
        return handles().all;
    }

    /* Returns one of those, or throws std::out_of_range. */
    rocksdb::ColumnFamilyHandle *family(size_t place) const
    {
        return families().at(place);
    }

    Handle *DefaultColumnFamily() const override
    {
        return handles().of_default();
    }

    /* ---- reads ------------------------------------------------------------------------------- */

    using RefusingDB::Get;
    Status Get(const ReadOptions &options, Handle *handle, const Slice &key,
               rocksdb::PinnableSlice *value, std::string *timestamp) override
    {
        if (timestamp != nullptr) {
            timestamp->clear();
        }
        value->Reset();
        Status status = get(options, handle, key, *value->GetSelf());
        if (status.ok()) {
            value->PinSelf();
        }
        return status;
    }

    using RefusingDB::MultiGet;
    void MultiGet(const ReadOptions &options, size_t n, Handle **of_keys, const Slice *keys,
                  rocksdb::PinnableSlice *values, std::string *timestamps, Status *statuses,
                  bool = false) override
    {
        get_all(options, n, of_keys, keys, statuses, [&](size_t i) {
            values[i].Reset();
            return values[i].GetSelf();
        });
        for (size_t i = 0; i < n; i++) {
            if (statuses[i].ok()) {
                values[i].PinSelf();
            }
            if (timestamps != nullptr) {
                timestamps[i].clear();
            }
        }
    }

#if !RGUARD_ROCKSDB_SINCE(9, 0)
    Status Get(const ReadOptions &options, Handle *handle, const Slice &key,
               rocksdb::PinnableSlice *value) override
    {
        return Get(options, handle, key, value, nullptr);
    }

    std::vector<Status> MultiGet(const ReadOptions &options, const Handles &of_keys,
                                 const std::vector<Slice> &keys,
                                 std::vector<std::string> *values) override
    {
        std::vector<Status> statuses(keys.size());
        values->assign(keys.size(), {});
        get_all(options, keys.size(), of_keys.data(), keys.data(), statuses.data(),
                [&](size_t i) { return &(*values)[i]; });
        return statuses;
    }

    /* The base class would copy each value twice more for these. */
    void MultiGet(const ReadOptions &options, size_t n, Handle **of_keys, const Slice *keys,
                  rocksdb::PinnableSlice *values, Status *statuses, bool = false) override
    {
        MultiGet(options, n, of_keys, keys, values, nullptr, statuses);
    }

    void MultiGet(const ReadOptions &options, Handle *handle, size_t n, const Slice *keys,
                  rocksdb::PinnableSlice *values, Status *statuses, bool = false) override
    {
        MultiGet(options, handle, n, keys, values, nullptr, statuses);
    }

    void MultiGet(const ReadOptions &options, Handle *handle, size_t n, const Slice *keys,
                  rocksdb::PinnableSlice *values, std::string *timestamps, Status *statuses,
                  bool = false) override
    {
        MultiGet(options, n, Handles(n, handle).data(), keys, values, timestamps, statuses);
    }
#endif

    /* Works as Reader::iterator(). */
    using RefusingDB::NewIterator;
    rocksdb::Iterator *NewIterator(const ReadOptions &options, Handle *handle) override
    {
        Scope *const running = scope();
        if (running == nullptr) {
            return rocksdb::NewErrorIterator(outside("NewIterator"));
        }
        size_t place = 0;
        const Status status = find(handle, place);
        return status.ok() ? detail::Iterator::make(*running, options, place)
                           : rocksdb::NewErrorIterator(status);
    }

    Status NewIterators(const ReadOptions &options, const Handles &wanted,
                        std::vector<rocksdb::Iterator *> *iterators) override
    {
        iterators->clear();
        std::vector<std::unique_ptr<rocksdb::Iterator>> made;
        for (Handle *handle : wanted) {
            Status status = made.emplace_back(NewIterator(options, handle))->status();
            if (!status.ok()) {
                return status;
            }
        }
        for (auto &iterator : made) {
            iterators->push_back(iterator.release());
        }
        return Status::OK();
    }

    /* Only the command or query that has made a snapshot can read with it. Any thread may release it, later too. */
    const rocksdb::Snapshot *GetSnapshot() override
    {
        auto snapshot = std::make_unique<Snapshot>();
        if (Scope *running = scope()) {
            running->snapshots[snapshot.get()] = running->source.end_moment();
        } else {
            log_once(outside("GetSnapshot"));
        }
        return snapshot.release();
    }

    void ReleaseSnapshot(const rocksdb::Snapshot *snapshot) override
    {
        Scope::find([&](Scope &each) { return each.snapshots.erase(snapshot) != 0; });
        delete static_cast<const Snapshot *>(snapshot);
    }

    /* ---- writes ------------------------------------------------------------------------------ */

    using RefusingDB::Put;
    Status Put(const WriteOptions &, Handle *handle, const Slice &key, const Slice &value) override
    {
        return write("Put", handle, {Change::PUT, key, value});
    }

    using RefusingDB::Delete;
    Status Delete(const WriteOptions &, Handle *handle, const Slice &key) override
    {
        return write("Delete", handle, {Change::ERASE, key});
    }

    using RefusingDB::SingleDelete;
    Status SingleDelete(const WriteOptions &, Handle *handle, const Slice &key) override
    {
        return write("SingleDelete", handle, {Change::ERASE, key});
    }

    using RefusingDB::DeleteRange;
    Status DeleteRange(const WriteOptions &, Handle *handle, const Slice &first,
                       const Slice &end) override
    {
        return write("DeleteRange", handle, {Change::ERASE_RANGE, first, end});
    }

    /* Takes all of the @batch or nothing, and ignores its log data. A query may write one without changes. */
    Status Write(const WriteOptions &options, rocksdb::WriteBatch *batch) override
    {
        if (batch == nullptr) {
            return Status::InvalidArgument("Write", "the batch is null");
        }
        Scope *const running = scope();
        if (running == nullptr) {
            return outside_command("Write");
        }
        Batch parsed;
        parsed.n_families = options.ignore_missing_column_families ? n_families() : SIZE_MAX;
        Status of_batch;
        Status status = running->source.attempt([&] { of_batch = batch->Iterate(&parsed); });
        if (!status.ok() || !of_batch.ok()) {
            return status.ok() ? of_batch : status;
        }
        const Change *first = parsed.changes.data();
        return parsed.changes.empty() ? status
                                      : write("Write", first, first + parsed.changes.size());
    }

    /* ---- what this member's database has on its own -------------------------------------------
     *
     * A load or Store::close() cancels these calls, and waits for them. While no database is open for writing,
     * their status is TryAgain. A family has no properties before its first write. */

    using RefusingDB::GetProperty;
    bool GetProperty(Handle *handle, const Slice &name, std::string *value) override
    {
        value->clear();
        return ask("GetProperty", handle,
                   [&](auto &db, Handle *real) { return db.GetProperty(real, name, value); });
    }

    using RefusingDB::GetMapProperty;
    bool GetMapProperty(Handle *handle, const Slice &name,
                        std::map<std::string, std::string> *value) override
    {
        value->clear();
        return ask("GetMapProperty", handle,
                   [&](auto &db, Handle *real) { return db.GetMapProperty(real, name, value); });
    }

    using RefusingDB::GetIntProperty;
    bool GetIntProperty(Handle *handle, const Slice &name, uint64_t *value) override
    {
        *value = 0;
        return ask("GetIntProperty", handle,
                   [&](auto &db, Handle *real) { return db.GetIntProperty(real, name, value); });
    }

    bool GetAggregatedIntProperty(const Slice &name, uint64_t *value) override
    {
        *value = 0;
        return ask("GetAggregatedIntProperty", nullptr,
                   [&](auto &db, Handle *) { return db.GetAggregatedIntProperty(name, value); });
    }

    rocksdb::SequenceNumber GetLatestSequenceNumber() const override
    {
        rocksdb::SequenceNumber number = 0;
        ask("GetLatestSequenceNumber", nullptr,
            [&](auto &db, Handle *) { return (number = db.GetLatestSequenceNumber()) != 0; });
        return number;
    }

    using RefusingDB::GetApproximateSizes;
    Status GetApproximateSizes(const rocksdb::SizeApproximationOptions &options, Handle *handle,
                               const rocksdb::Range *ranges, int n, uint64_t *sizes) override
    {
        std::fill_n(sizes, n, 0);
        return visit("GetApproximateSizes", handle, [&](Writer &opened, Handle *real) {
            return opened.db->GetApproximateSizes(options, real, ranges, n, sizes);
        });
    }

    using RefusingDB::GetApproximateMemTableStats;
    void GetApproximateMemTableStats(Handle *handle, const rocksdb::Range &range, uint64_t *count,
                                     uint64_t *size) override
    {
        *count = *size = 0;
        ask("GetApproximateMemTableStats", handle, [&](auto &db, Handle *real) {
            db.GetApproximateMemTableStats(real, range, count, size);
            return true;
        });
    }

    using RefusingDB::GetColumnFamilyMetaData;
    void GetColumnFamilyMetaData(Handle *handle, rocksdb::ColumnFamilyMetaData *tree) override
    {
        *tree = {};
        ask("GetColumnFamilyMetaData", handle, [&](auto &db, Handle *real) {
            db.GetColumnFamilyMetaData(real, tree);
            return true;
        });
    }

#if RGUARD_ROCKSDB_SINCE(10, 8)
    void GetColumnFamilyMetaData(Handle *handle,
                                 const rocksdb::GetColumnFamilyMetaDataOptions &options,
                                 rocksdb::ColumnFamilyMetaData *tree) override
    {
        *tree = {};
        ask("GetColumnFamilyMetaData", handle, [&](auto &db, Handle *real) {
            db.GetColumnFamilyMetaData(real, options, tree);
            return true;
        });
    }
#endif

    /* The list includes the tables of the adapter's own family. */
    void GetLiveFilesMetaData(std::vector<rocksdb::LiveFileMetaData> *tables) override
    {
        tables->clear();
        ask("GetLiveFilesMetaData", nullptr, [&](auto &db, Handle *) {
            db.GetLiveFilesMetaData(tables);
            return true;
        });
    }

    using RefusingDB::GetPropertiesOfAllTables;
    Status GetPropertiesOfAllTables(Handle *handle,
                                    rocksdb::TablePropertiesCollection *tables) override
    {
        return visit("GetPropertiesOfAllTables", handle, [&](Writer &opened, Handle *real) {
            return opened.db->GetPropertiesOfAllTables(real, tables);
        });
    }

    Status GetPropertiesOfTablesInRange(Handle *handle, const rocksdb::Range *ranges, size_t n,
                                        rocksdb::TablePropertiesCollection *tables) override
    {
        return visit("GetPropertiesOfTablesInRange", handle, [&](Writer &opened, Handle *real) {
            return opened.db->GetPropertiesOfTablesInRange(real, ranges, n, tables);
        });
    }

    Status ResetStats() override
    {
        return visit("ResetStats", nullptr,
                     [](Writer &opened, Handle *) { return opened.db->ResetStats(); });
    }

    /* Ignores the options that would hold up other work, such as change_level. Before RocksDB 8.1, a
     * compaction with two bounds goes on to the family's last key. */
    using RefusingDB::CompactRange;
    Status CompactRange(const rocksdb::CompactRangeOptions &options, Handle *handle,
                        const Slice *first, const Slice *last) override
    {
        return visit("CompactRange", handle, [&](Writer &opened, Handle *real) {
            return engine.compactor->compact(opened, options, real, first, last);
        });
    }

    /* Flushes all families, whichever are named. */
    using RefusingDB::Flush;
    Status Flush(const rocksdb::FlushOptions &options, const Handles &) override
    {
        return visit("Flush", nullptr, [&](Writer &opened, Handle *) {
            return detail::Compactor::flush(opened, options.wait);
        });
    }

    Status Flush(const rocksdb::FlushOptions &options, Handle *) override
    {
        return Flush(options, Handles());
    }

    /* The folder's path differs between members, so a command or a query gets an empty text. */
    const std::string &GetName() const override
    {
        if (Scope::is_any_open()) {
            log_once(inside("GetName"));
            return no_name;
        }
        return engine.folder.native();
    }

    /* ---- the program's own setup, which these return anywhere -------------------------------- */

    rocksdb::DBOptions GetDBOptions() const override
    {
        return engine.setup.options;
    }

    using RefusingDB::GetOptions;
    rocksdb::Options GetOptions(Handle *handle) const override
    {
        return {engine.setup.options, options_of(handle)};
    }

    rocksdb::Env *GetEnv() const override
    {
        return engine.setup.options.env;
    }

    using RefusingDB::NumberLevels;
    int NumberLevels(Handle *handle) override
    {
        return options_of(handle).num_levels;
    }

    using RefusingDB::Level0StopWriteTrigger;
    int Level0StopWriteTrigger(Handle *handle) override
    {
        return options_of(handle).level0_stop_writes_trigger;
    }

#if !RGUARD_ROCKSDB_SINCE(10, 2)
    using RefusingDB::MaxMemCompactionLevel;
    int MaxMemCompactionLevel(Handle *) override
    {
        return 0;
    }
#endif

    /* ---- nothing to do: the store closes the database, and the Raft log makes writes durable - */

    Status Close() override
    {
        return Status::OK();
    }

    Status DestroyColumnFamilyHandle(Handle *) override
    {
        return Status::OK();
    }

    Status SyncWAL() override
    {
        return Status::OK();
    }

    Status FlushWAL(bool) override
    {
        return Status::OK();
    }

#if RGUARD_ROCKSDB_SINCE(10, 8)
    Status FlushWAL(const rocksdb::FlushWALOptions &) override
    {
        return Status::OK();
    }
#endif

  private:
    using Scope = detail::Scope;
    using Writer = detail::Writer;

    /* The scope knows a snapshot's moment by its address. RocksDB's numbers would differ between members. */
    struct Snapshot final : rocksdb::Snapshot
    {
        rocksdb::SequenceNumber GetSequenceNumber() const override
        {
            return 0;
        }
        int64_t GetUnixTime() const override
        {
            return 0;
        }
        uint64_t GetTimestamp() const override
        {
            return 0;
        }
    };

    struct Change
    {
        enum Kind { PUT, ERASE, ERASE_RANGE } kind;
        /* The second is the value, or the end of the range. */
        Slice key, second = {};
        size_t family = 0;
    };

    /* This lists the changes of a WriteBatch. The base class fails on all other kinds of records. */
    struct Batch : rocksdb::WriteBatch::Handler
    {
        std::vector<Change> changes;
        /* Changes of further families are left out. */
        size_t n_families = 0;

        Status add(const Change &change)
        {
            if (change.family < n_families) {
                changes.push_back(change);
            }
            return Status::OK();
        }
        Status PutCF(uint32_t place, const Slice &key, const Slice &value) override
        {
            return add({Change::PUT, key, value, place});
        }
        Status DeleteCF(uint32_t place, const Slice &key) override
        {
            return add({Change::ERASE, key, {}, place});
        }
        Status SingleDeleteCF(uint32_t place, const Slice &key) override
        {
            return DeleteCF(place, key);
        }
        Status DeleteRangeCF(uint32_t place, const Slice &first, const Slice &end) override
        {
            return add({Change::ERASE_RANGE, first, end, place});
        }
        Status MergeCF(uint32_t, const Slice &, const Slice &) override
        {
            return refusal("Merge");
        }
    };

    detail::Engine &engine;
    const std::string no_name;
    mutable std::once_flag handles_once;
    mutable const detail::FamilyHandles *made_handles = nullptr;

    const detail::FamilyHandles &handles() const
    {
        std::call_once(handles_once, [&] {
            const Status status = detail::FamilyHandles::make(engine.setup, made_handles);
            if (!status.ok()) {
                abort_with("RocksDB: the setup's families can have no handles: " +
                           status.ToString());
            }
        });
        return *made_handles;
    }

    /* Returns the command or query of this store that runs on this thread, or null. */
    Scope *scope() const
    {
        return Scope::find(
            [&](const Scope &each) { return &each.source.database.setup == &engine.completed; });
    }

    static Status outside(const char *method)
    {
        return Status::NotSupported(method, "only a command or a query may read");
    }

    static Status outside_command(const char *method)
    {
        return Status::NotSupported(method, "only a command may write");
    }

    static Status inside(const char *method)
    {
        return Status::NotSupported(method,
                                    "in a command or a query it could differ between members");
    }

    size_t n_families() const
    {
        return engine.setup.families.size();
    }

    /* Sets @place to that of @handle in the setup. As in a WriteBatch, null stands for the default family. */
    Status find(const Handle *handle, size_t &place) const
    {
        const size_t id = handle != nullptr ? handle->GetID() : 0;
        if (id >= n_families() ||
            (id != 0 && handle->GetName() != engine.setup.families[id].name)) {
            return Status::InvalidArgument("the setup has no such family", handle->GetName());
        }
        place = id;
        return Status::OK();
    }

    const rocksdb::ColumnFamilyOptions &options_of(const Handle *handle) const
    {
        size_t place = 0;
        if (const Status status = find(handle, place); !status.ok()) {
            log_once(status);
        }
        return engine.setup.families[place].options;
    }

    Status get(const ReadOptions &options, Handle *handle, const Slice &key,
               std::string &value) const
    {
        Scope *const running = scope();
        if (running == nullptr) {
            return outside("Get");
        }
        detail::Source &source = running->source;
        detail::Moment moment = source.now;
        size_t place = 0;
        bool is_found = false;
        Status status = find(handle, place);
        if (status.ok()) {
            status = running->prepare(options, moment);
        }
        if (status.ok()) {
            status = source.attempt(
                [&] { is_found = source.find({key.ToStringView(), place, &value}, moment); });
        }
        return status.ok() && !is_found ? Status::NotFound() : status;
    }

    /* Reads @n keys, each into the string that @buffer_of returns for its number. */
    template <typename BufferOf>
    void get_all(const ReadOptions &options, size_t n, Handle *const *of_keys, const Slice *keys,
                 Status *statuses, BufferOf buffer_of) const
    {
        std::vector<detail::Lookup> lookups;
        lookups.reserve(n);
        for (size_t i = 0; i < n; i++) {
            detail::Lookup lookup = {keys[i].ToStringView(), 0, buffer_of(i)};
            statuses[i] = find(of_keys[i], lookup.family);
            if (statuses[i].ok()) {
                lookups.push_back(lookup);
            }
        }
        const Status of_all = find_all(options, lookups);
        auto lookup = lookups.begin();
        for (size_t i = 0; i < n; i++) {
            if (statuses[i].ok()) {
                statuses[i] = of_all.ok() && !lookup++->is_found ? Status::NotFound() : of_all;
            }
        }
    }

    Status find_all(const ReadOptions &options, std::vector<detail::Lookup> &lookups) const
    {
        Scope *const running = scope();
        if (running == nullptr) {
            return outside("MultiGet");
        }
        detail::Source &source = running->source;
        detail::Moment moment = source.now;
        const Status status = running->prepare(options, moment);
        return status.ok() ? source.attempt([&] { source.find_all(lookups, moment); }) : status;
    }

    Status write(const char *method, Handle *handle, Change change) const
    {
        const Status status = find(handle, change.family);
        return status.ok() ? write(method, &change, &change + 1) : status;
    }

    /* Makes the changes from @first to before @end, or none. Once they have passed the checks, only an error
     * that fails the whole command can stop them. */
    Status write(const char *method, const Change *first, const Change *end) const
    {
        Scope *const running = scope();
        if (running == nullptr || running->transaction == nullptr) {
            return outside_command(method);
        }
        for (const Change *change = first; change != end; change++) {
            if (const char *why = objection(*change, running->source)) {
                return Status::InvalidArgument(method, why);
            }
        }
        return running->source.attempt([&] {
            std::for_each(first, end,
                          [&](const Change &each) { make(each, *running->transaction); });
        });
    }

    const char *objection(const Change &change, const detail::Source &source) const
    {
        const std::string_view key = change.key.ToStringView();
        if (change.family >= n_families()) {
            return "the setup has no such family";
        }
        if (change.kind == Change::ERASE_RANGE) {
            const bool is_inverted =
                source.order_of(change.family)(change.second.ToStringView(), key);
            return is_inverted ? "the range ends before it begins" : nullptr;
        }
        const bool is_reserved = source.database.is_reserved(key, change.family);
        return is_reserved ? "keys that begin with a space are reserved" : nullptr;
    }

    static void make(const Change &change, Transaction &t)
    {
        const std::string_view key = change.key.ToStringView(),
                               second = change.second.ToStringView();
        switch (change.kind) {
            case Change::PUT:
                return t.put(key, second, change.family);
            case Change::ERASE:
                return t.erase(key, change.family);
            case Change::ERASE_RANGE:
                return t.erase_range(key, second, change.family);
        }
    }

    /* Calls @work with the open database and its own handle of the family, if that exists yet. */
    template <typename Work>
    Status visit(const char *method, const Handle *handle, Work work) const
    {
        size_t place = 0;
        Status status = Scope::is_any_open() ? inside(method) : find(handle, place);
        if (!status.ok()) {
            return status;
        }
        return engine.compactor->visit([&](Writer &opened) {
            Handle *real = opened.handles[place];
            return real != nullptr ? work(opened, real) : Status::OK();
        });
    }

    /* Works as visit(), for a method without a status. Tells whether @work has run and returned true. */
    template <typename Work>
    bool ask(const char *method, const Handle *handle, Work work) const
    {
        bool is_answered = false;
        const Status status = visit(method, handle, [&](Writer &opened, Handle *real) {
            is_answered = work(*opened.db, real);
            return Status::OK();
        });
        /* Every start and every load has a time without a database, which deserves no warning. */
        if (!status.ok() && !status.IsTryAgain()) {
            log_once(status);
        }
        return is_answered;
    }
};

}  // namespace raftguard::rocks
