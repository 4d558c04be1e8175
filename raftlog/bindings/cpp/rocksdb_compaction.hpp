/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp runs the adapter's own compactions, on a short-lived thread. After each flush and
 * compaction it takes the steps of rocksdb_compaction_steps.hpp, and on request it compacts everything.
 *
 * The program's threads come here too, as *guests*, for properties, flushes and compactions.
 *
 * Invariant: no database is closed while that thread or a guest uses it. */
#pragma once

#include <raftguard/rocksdb_compaction_steps.hpp>
#include <raftguard/rocksdb_database.hpp>

#include <rocksdb/convenience.h>
#include <rocksdb/experimental.h>
#include <rocksdb/listener.h>

#include <condition_variable>
#include <numeric>
#include <optional>
#include <thread>
#include <utility>

namespace raftguard::rocks::detail {

/* ---- what a table erases --------------------------------------------------------------------- */

/* A table counts its erased ranges, but does not say where they are. This collector stores their bounds in
 * two properties for each, which are numbered from 0. */
class RangeCollector : public rocksdb::TablePropertiesCollector
{
    /* A memtable has no more, unless one command erases them all. */
    static constexpr size_t MOST_RANGES = 256;
    rocksdb::UserCollectedProperties bounds;

  public:
    static constexpr const char *NAME = "raftguard.erased";

    static std::string property(size_t number)
    {
        return std::string(NAME) + '.' + std::to_string(number);
    }

    Status AddUserKey(const Slice &key, const Slice &value, rocksdb::EntryType type,
                      rocksdb::SequenceNumber, uint64_t) override
    {
        if (type == rocksdb::kEntryRangeDeletion && bounds.size() < 2 * MOST_RANGES) {
            bounds.emplace(property(bounds.size()), key.ToString());
            bounds.emplace(property(bounds.size()), value.ToString());
        }
        return Status::OK();
    }

    Status Finish(rocksdb::UserCollectedProperties *properties) override
    {
        properties->insert(bounds.begin(), bounds.end());
        return Status::OK();
    }

    rocksdb::UserCollectedProperties GetReadableProperties() const override
    {
        return {};
    }

    const char *Name() const override
    {
        return NAME;
    }
};

struct RangeCollectors : rocksdb::TablePropertiesCollectorFactory
{
    rocksdb::TablePropertiesCollector *CreateTablePropertiesCollector(Context) override
    {
        return new RangeCollector;
    }

    const char *Name() const override
    {
        return RangeCollector::NAME;
    }
};

struct Census
{
    uint64_t entries = 0, erased_keys = 0;
    /* A step needs these only once, to estimate @erased_bytes. */
    std::vector<std::pair<std::string, std::string>> ranges;
    uint64_t erased_bytes = 0;

    Census() = default;

    explicit Census(const rocksdb::TableProperties &table)
        : entries(table.num_entries),
          erased_keys(table.num_deletions -
                      std::min(table.num_deletions, table.num_range_deletions))
    {
        const auto &all = table.user_collected_properties;
        for (size_t n = 0; all.count(RangeCollector::property(n + 1)) != 0; n += 2) {
            ranges.emplace_back(all.at(RangeCollector::property(n)),
                                all.at(RangeCollector::property(n + 1)));
        }
    }
};

/* ---- taking the steps ------------------------------------------------------------------------ */

class Compactor : public rocksdb::EventListener
{
  public:
    /* Takes care of @opened until stop(). */
    void start(Writer &opened)
    {
        const std::lock_guard held(mutex);
        database = &opened;
        is_stopping = false;
    }

    /* Abandons what is running, and waits for that. The database is then only fit to be closed. */
    void stop()
    {
        std::unique_lock held(mutex);
        Writer *const stopped = std::exchange(database, nullptr);
        const bool is_busy = is_working || n_guests != 0;
        std::thread last = std::move(worker);
        is_stopping = true;
        held.unlock();
        has_news.notify_all();
        if (is_busy && stopped != nullptr) {
            rocksdb::CancelAllBackgroundWork(stopped->db.get(), false);
        }
        if (last.joinable()) {
            last.join();
        }
        held.lock();
        has_no_guests.wait(held, [&] { return n_guests == 0; });
        censuses.clear();
    }

    /* Calls @work with the database, on this thread, and returns its status. stop() cancels and awaits it. */
    template <typename Work>
    Status visit(Work work)
    {
        const Guest guest(*this);
        if (guest.opened == nullptr) {
            return Status::TryAgain("the member has no open database");
        }
        Status status;
        const int rv = catching([&] { status = work(*guest.opened); });
        if (rv == 0) {
            return status;
        }
        return is_shortage(rv) ? Status::TryAgain("the database takes no writes at present")
                               : Status::IOError("the database has failed");
    }

    /* Works as DB::CompactRange(). Of the options it takes only those that choose what is rewritten. */
    Status compact(Writer &opened, const rocksdb::CompactRangeOptions &given,
                   rocksdb::ColumnFamilyHandle *family, const Slice *first, const Slice *last)
    {
        rocksdb::CompactRangeOptions how;
        how.bottommost_level_compaction = given.bottommost_level_compaction;
        how.blob_garbage_collection_policy = given.blob_garbage_collection_policy;
        how.blob_garbage_collection_age_cutoff = given.blob_garbage_collection_age_cutoff;
        how.max_subcompactions = given.max_subcompactions;
        how.exclusive_manual_compaction = false;
        how.canceled = given.canceled != nullptr ? given.canceled : &is_stopping;
        how.allow_write_stall = true; /* Otherwise it would wait with the commits held. */
        /* With two bounds RocksDB may skip the flush, and nothing would then release the commits. */
        const bool may_skip_flush = first != nullptr && last != nullptr;
        if (may_skip_flush && RGUARD_ROCKSDB_SINCE(8, 1)) {
            opened.write();
            return opened.db->CompactRange(how, family, first, last);
        }
        /* CompactRange() begins with a flush. Before RocksDB 8.1, that would leave out a family which gets
         * its first write just then, and the tables would hold half an entry. */
        return flushing(opened, [&] {
            return opened.db->CompactRange(how, family, first, may_skip_flush ? nullptr : last);
        });
    }

    /* Flushes all families, since the tables must hold whole entries. */
    static Status flush(Writer &opened, bool waits)
    {
        rocksdb::FlushOptions how;
        how.wait = waits;
        how.allow_write_stall = true; /* Otherwise it would wait with the commits held. */
        return flushing(opened, [&] { return opened.db->Flush(how, opened.present()); });
    }

    /* Has all families compacted fully. Returns 0, RGUARD_ESTATE without a database, or -EAGAIN. */
    int compact_all()
    {
        return ask(Task::COMPACT_ALL);
    }

    void OnTableFileCreated(const rocksdb::TableFileCreationInfo &info) override
    {
        /* If memory is short, the next look asks the table itself. */
        catching([&] {
            const std::lock_guard held(mutex);
            if (info.status.ok() && info.file_size > 0) {
                censuses[fs::path(info.file_path).filename()] = Census(info.table_properties);
            }
        });
    }

    void OnTableFileDeleted(const rocksdb::TableFileDeletionInfo &info) override
    {
        catching([&] {
            const std::lock_guard held(mutex);
            censuses.erase(fs::path(info.file_path).filename());
        });
    }

    /* RocksDB calls this on the thread that has asked for the flush, and lets no write in until all are sealed. */
    void OnMemTableSealed(const rocksdb::MemTableInfo &) override
    {
        if (held_commits != nullptr) {
            std::exchange(held_commits, nullptr)->unlock();
        }
    }

    void OnFlushCompleted(rocksdb::DB *, const rocksdb::FlushJobInfo &) override
    {
        ask(Task::LOOK);
    }

    void OnCompactionCompleted(rocksdb::DB *, const rocksdb::CompactionJobInfo &) override
    {
        ask(Task::LOOK);
    }

  private:
    /* Each task includes those before it. */
    enum class Task { NONE, LOOK, COMPACT_ALL };
    enum class Outcome { NOTHING_TO_DO, DONE, REFUSED };

    static inline thread_local std::unique_lock<std::mutex> *held_commits = nullptr;
    std::mutex mutex;
    std::condition_variable has_news, has_no_guests;
    size_t n_guests = 0;
    Writer *database = nullptr;
    Task wanted = Task::NONE;
    std::thread worker;
    bool is_working = false;
    std::atomic<bool> is_stopping = false;
    /* This has an entry for the name of each table. */
    std::unordered_map<std::string, Census> censuses;

    struct Guest
    {
        Compactor &host;
        Writer *opened;

        explicit Guest(Compactor &visited) : host(visited)
        {
            const std::lock_guard held(host.mutex);
            opened = host.database;
            host.n_guests += opened != nullptr;
        }

        ~Guest()
        {
            const std::lock_guard held(host.mutex);
            if (opened != nullptr && --host.n_guests == 0) {
                host.has_no_guests.notify_all();
            }
        }
    };

    /* Calls @work, which must begin with a flush, and keeps commits out until that has sealed the memtables. */
    template <typename Work>
    static Status flushing(Writer &opened, Work work)
    {
        std::unique_lock<std::mutex> commits = opened.hold_commits();
        /* A database without a commit holds nothing. */
        if (!commits) {
            return Status::OK();
        }
        const auto forget = [](void *) { held_commits = nullptr; };
        const std::unique_ptr<void, decltype(forget)> until_return(held_commits = &commits, forget);
        return work(); /* NOLINT(clang-analyzer-core.StackAddressEscape): forget() clears the global. */
    }

    int ask(Task task)
    {
        const std::lock_guard held(mutex);
        if (database == nullptr) {
            return RGUARD_ESTATE;
        }
        wanted = std::max(wanted, task);
        if (is_working) {
            has_news.notify_all();
            return 0;
        }
        if (worker.joinable()) {
            worker.join();
        }
        try {
            worker = std::thread([this, opened = database] { work(*opened); });
        } catch (const std::exception &) {
            return -EAGAIN; /* Memory or threads have run out. The next flush tries again. */
        }
        is_working = true;
        return 0;
    }

    void work(Writer &opened)
    {
        /* RocksDB reports the end of a compaction a moment before it frees that one's keys for others. */
        constexpr std::chrono::milliseconds MOMENT(100);
        std::unique_lock held(mutex);
        for (bool is_retry = false; wanted != Task::NONE && !is_stopping;) {
            const Task task = std::exchange(wanted, Task::NONE);
            held.unlock();
            Outcome outcome = Outcome::NOTHING_TO_DO;
            /* A failed compaction also stops RocksDB's writes, and so reaches the replica. */
            with_files(
                [&] { outcome = task == Task::LOOK ? look(opened) : compact_fully(opened); });
            held.lock();
            is_retry = outcome == Outcome::REFUSED && !is_retry;
            if (is_retry) {
                has_news.wait_for(held, MOMENT,
                                  [&] { return wanted != Task::NONE || is_stopping; });
                is_retry = wanted == Task::NONE;
            }
            if (is_retry || outcome == Outcome::DONE) {
                wanted = std::max(wanted, Task::LOOK);
            }
        }
        is_working = false;
    }

    Outcome compact_fully(Writer &opened)
    {
        rocksdb::CompactRangeOptions fully;
        fully.bottommost_level_compaction = rocksdb::BottommostLevelCompaction::kForceOptimized;
        for (rocksdb::ColumnFamilyHandle *family : opened.present()) {
            const Status status = compact(opened, fully, family, nullptr, nullptr);
            check(is_stopping ? Status::OK() : status);
        }
        return Outcome::DONE;
    }

    /* Takes at most one step in each family. */
    Outcome look(Writer &opened)
    {
        opened.bound_open_tables();
        Outcome outcome = Outcome::NOTHING_TO_DO;
        for (size_t family = 0; family < opened.n_families(); family++) {
            const rocksdb::ColumnFamilyOptions &options = opened.setup.families[family].options;
            if (opened.handles[family] == nullptr || !is_compacted_in_levels(options)) {
                continue;
            }
            const std::optional<Step> step =
                next_step(levels_of(opened, family), options, opened.skipped[family]);
            if (!step || !has_room(opened, *step)) {
                continue;
            }
            if (is_too_large(*step, options)) {
                suggest(opened, family, *step);
            } else {
                const bool is_done = take(opened, family, *step);
                outcome = is_done || outcome == Outcome::DONE ? Outcome::DONE : Outcome::REFUSED;
            }
        }
        return outcome;
    }

    /* Universal compaction merges all tables by itself, and a program that has turned compactions off
     * gets none. */
    static bool is_compacted_in_levels(const rocksdb::ColumnFamilyOptions &options)
    {
        return options.compaction_style == rocksdb::kCompactionStyleLevel &&
               options.num_levels > 1 && !options.disable_auto_compactions;
    }

    /* A compaction that fills the disk stops all writes, and these can wait. */
    static bool has_room(const Writer &opened, const Step &step)
    {
        /* An erased range may have been filled again, by the inputs. */
        const double lower = double(step.bytes - step.input_bytes);
        const double kept = double(step.input_bytes) + lower * std::max(1 - step.gain(), 0.1);
        return double(fs::space(opened.db->GetName()).available) > 2 * kept;
    }

    /* Leaves @step to RocksDB, which cuts its output into narrow tables. Further steps then take those. */
    static void suggest(Writer &opened, size_t family, const Step &step)
    {
        const Slice key = step.key;
        check(rocksdb::experimental::SuggestCompactRange(opened.db.get(), opened.handles[family],
                                                         &key, &key));
        opened.skipped[family] = 0;
    }

    /* Returns false if RocksDB has refused the step, as it does while it compacts the same keys. */
    bool take(Writer &opened, size_t family, const Step &step)
    {
        rocksdb::CompactionOptions how;
        how.compression = rocksdb::kDisableCompressionOption; /* The family's options decide. */
        /* Level 0 counts its tables, so the output stays whole there. */
        if (step.level != 0) {
            how.output_file_size_limit =
                opened.setup.families[family].options.target_file_size_base;
        }
        std::vector<std::string> made;
        const Status status = opened.db->CompactFiles(how, opened.handles[family], step.inputs,
                                                      int(step.level), -1, &made);
        if (!status.ok()) {
            return false;
        }
        opened.skipped[family] = 0;
        /* A running query still needs any tombstones that are left. RocksDB drops them when it has ended. */
        const std::lock_guard held(mutex);
        for (const std::string &path : step.is_final ? made : std::vector<std::string>()) {
            if (const auto found = censuses.find(fs::path(path).filename());
                found != censuses.end()) {
                found->second.erased_keys = 0;
                found->second.ranges.clear();
            }
        }
        return true;
    }

    Levels levels_of(const Writer &opened, size_t family)
    {
        rocksdb::ColumnFamilyMetaData tree;
        opened.db->GetColumnFamilyMetaData(opened.handles[family], &tree);
        Levels levels(tree.levels.size());
        for (const rocksdb::LevelMetaData &level : tree.levels) {
            for (const rocksdb::SstFileMetaData &file : level.files) {
                const Census census = census_of(opened, family, file.relative_filename);
                levels[size_t(level.level)].push_back({file.relative_filename, file.smallestkey,
                                                       file.largestkey, file.size, census.entries,
                                                       census.erased_keys, census.erased_bytes});
            }
        }
        return levels;
    }

    /* Returns the census of the table @name, with its erased bytes. That of a table which has gone is empty. */
    Census census_of(const Writer &opened, size_t family, const std::string &name)
    {
        std::unique_lock held(mutex);
        /* The tables from before the start have not been reported. */
        if (censuses.count(name) == 0) {
            rocksdb::TablePropertiesCollection tables;
            held.unlock();
            check(opened.db->GetPropertiesOfAllTables(opened.handles[family], &tables));
            held.lock();
            for (const auto &[path, table] : tables) {
                censuses.try_emplace(fs::path(path).filename(), *table);
            }
        }
        const auto found = censuses.find(name);
        Census census = found != censuses.end() ? found->second : Census();
        if (census.ranges.empty()) {
            return census;
        }
        held.unlock();
        census.erased_bytes = bytes_in(opened, family, std::exchange(census.ranges, {}));
        held.lock();
        if (censuses.count(name) != 0) {
            censuses[name] = census;
        }
        return census;
    }

    /* Estimates what the tables hold in @ranges. Where those overlap, it counts once. */
    static uint64_t bytes_in(const Writer &opened, size_t family,
                             std::vector<std::pair<std::string, std::string>> ranges)
    {
        const rocksdb::Comparator &order = *opened.setup.families[family].options.comparator;
        std::sort(ranges.begin(), ranges.end(), [&](const auto &a, const auto &b) {
            return order.Compare(a.first, b.first) < 0;
        });
        std::vector<rocksdb::Range> apart;
        for (const auto &[first, end] : ranges) {
            if (apart.empty() || order.Compare(first, apart.back().limit) > 0) {
                apart.emplace_back(first, end);
            } else if (order.Compare(end, apart.back().limit) > 0) {
                apart.back().limit = end;
            }
        }
        std::vector<uint64_t> sizes(apart.size());
        check(opened.db->GetApproximateSizes(opened.handles[family], apart.data(),
                                             int(apart.size()), sizes.data()));
        return std::accumulate(sizes.begin(), sizes.end(), uint64_t{0});
    }
};

}  // namespace raftguard::rocks::detail
