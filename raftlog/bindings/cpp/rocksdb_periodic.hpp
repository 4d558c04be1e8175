/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp lets periodic compactions drop the garbage of a family that nobody writes to.
 *
 * They need two things that otherwise only writes bring about. Older releases of RocksDB look at the age of a family's
 * tables only when those change. And Setup::is_garbage sees only what is flushed, which includes the time. */
#pragma once

#include <raftguard/rocksdb_compaction.hpp>

namespace raftguard::rocks::detail {

class Reminder
{
  public:
    /* Takes care of @opened until stop(), twice in the shortest period and at least once an hour. A further
     * call does nothing, unless the first has got no thread. */
    void start(Writer &opened)
    {
        if (thread.joinable() || !opened.setup.is_garbage) {
            return;
        }
        uint64_t pause = LONGEST_PAUSE;
        for (const auto &family : opened.setup.families) {
            const uint64_t period = family.options.periodic_compaction_seconds;
            pause = period != 0 ? std::clamp<uint64_t>(period / 2, 1, pause) : pause;
        }
        is_stopping = false;
        try {
            thread = std::thread([this, &opened, pause] { run(opened, pause); });
        } catch (const std::exception &) {
            return; /* Memory or threads have run out. The next commit tries again. */
        }
    }

    void stop()
    {
        if (thread.joinable()) {
            std::unique_lock held(mutex);
            is_stopping = true;
            held.unlock();
            has_stopped.notify_all();
            thread.join();
        }
    }

  private:
    static constexpr uint64_t LONGEST_PAUSE = 3600;

    std::thread thread;
    std::mutex mutex;
    std::condition_variable has_stopped;
    bool is_stopping = false;

    void run(Writer &opened, uint64_t pause)
    {
        std::unique_lock held(mutex);
        while (
            !has_stopped.wait_for(held, std::chrono::seconds(pause), [&] { return is_stopping; })) {
            /* A failure that lasts also stops RocksDB's writes, and so reaches the replica. */
            catching([&] {
                for (size_t family = 0; family < opened.n_families(); family++) {
                    remind(opened, opened.handles[family]);
                }
                flush(opened);
            });
        }
    }

    /* Any suggestion makes RocksDB look at the age of all tables of @family. */
    static void remind(const Writer &opened, rocksdb::ColumnFamilyHandle *family)
    {
        if (family == nullptr) {
            return;
        }
        if (const std::optional<std::string> found = key_of_due_table(*opened.db, family)) {
            const Slice key = *found;
            check(rocksdb::experimental::SuggestCompactRange(opened.db.get(), family, &key, &key));
        }
    }

    static std::optional<std::string> key_of_due_table(rocksdb::DB &db,
                                                       rocksdb::ColumnFamilyHandle *family)
    {
        const uint64_t period = db.GetOptions(family).periodic_compaction_seconds;
        const uint64_t now = db.GetEnv()->NowMicros() / 1000000;
        if (period == 0 || period > now) {
            return {};
        }
        rocksdb::ColumnFamilyMetaData tree;
        db.GetColumnFamilyMetaData(family, &tree);
        for (const rocksdb::LevelMetaData &level : tree.levels) {
            for (const rocksdb::SstFileMetaData &table : level.files) {
                if (!table.being_compacted && table.file_creation_time < now - period) {
                    return table.smallestkey;
                }
            }
        }
        return {};
    }

    static void flush(Writer &opened)
    {
        opened.write();
        const bool has_news =
            opened.sum_of(rocksdb::DB::Properties::kNumEntriesActiveMemTable) != 0;
        /* On a full disk each flush would seal one more memtable, and a few of those stop the writes. */
        if (has_news && !opened.has_sealed_memtables()) {
            Compactor::flush(opened, false).PermitUncheckedError();
        }
    }
};

}  // namespace raftguard::rocks::detail
