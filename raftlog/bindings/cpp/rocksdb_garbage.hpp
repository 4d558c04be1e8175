/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp lets compactions drop the pairs that Setup::is_garbage names.
 *
 * Whenever RocksDB seals its memtables, a snapshot of RocksDB's keeps that state. The function is shown the
 * newest one that has been flushed.
 *
 *     states:   older, while somebody reads them   |   flushed   |   sealed, and not yet flushed
 *
 * Invariant: that state is at least as new as every table of the compaction. So it knows the metadata of each
 * pair that the function is asked about.
 *
 * Invariant: nothing can take the database back behind that state. A crash leaves the flushed tables, a snapshot
 * for a peer ends with a flush, and a load replaces all tables.
 *
 * Invariant: nothing is dropped while a query, or the function on another thread, reads an older state. RocksDB
 * would take the pair from under its snapshot. */
#pragma once

#include <raftguard/background.h>
#include <raftguard/log.h>
#include <raftguard/rocksdb_transaction.hpp>

#include <rocksdb/compaction_filter.h>
#include <rocksdb/listener.h>

#include <condition_variable>
#include <list>

namespace raftguard::rocks::detail {

class FlushedStates : public rocksdb::EventListener
{
  public:
    struct State
    {
        const rocksdb::Snapshot *snapshot;
        /* No other state of this process has the same number. */
        uint64_t number;
        /* This is known once the state is flushed. */
        Record record = {};
        size_t n_readers = 0;
    };

    struct Release
    {
        FlushedStates *all;
        void operator()(State *state) const
        {
            const std::lock_guard held(all->mutex);
            state->n_readers--;
            all->prune();
        }
    };

    /* A pin counts its owner as a reader of one state. */
    using Pin = std::unique_ptr<State, Release>;

    /* Follows @opened, which has written nothing yet, until stop(). */
    void start(Writer &opened)
    {
        const std::lock_guard alone(advancing), held(mutex);
        database = &opened;
        add_state();
        flushed = &states.back();
        flushed->record = opened.record;
    }

    /* Waits until nobody reads a state. */
    void stop()
    {
        const std::lock_guard alone(advancing);
        std::unique_lock held(mutex);
        flushed = nullptr;
        prune();
        is_empty.wait(held, [&] { return states.empty(); });
        database = nullptr;
    }

    /* Call this before a query takes its snapshot, which then is no older than the pinned state. */
    Pin pin_newest()
    {
        const std::lock_guard held(mutex);
        return pin(flushed != nullptr ? &states.back() : nullptr);
    }

    /* Pins the flushed state, unless somebody reads an older one. */
    Pin pin_flushed()
    {
        const std::lock_guard held(mutex);
        return pin(flushed != nullptr && flushed == &states.front() ? flushed : nullptr);
    }

    /* Only the owner of a pin may call this. */
    Writer &opened() const
    {
        return *database;
    }

    /* Finds the state that the tables hold by now. Returns false if there is none to show. */
    bool advance()
    {
        const std::lock_guard alone(advancing);
        bool is_found = false;
        /* The tables may be corrupt, or memory short. Compactions then drop nothing. */
        catching([&] { is_found = find_flushed(); });
        return is_found;
    }

    /* RocksDB lets no write in until all families are sealed. */
    void OnMemTableSealed(const rocksdb::MemTableInfo &) override
    {
        /* Without memory this state is missed, and find_flushed() fails until the next one is flushed. */
        catching([&] {
            const std::lock_guard held(mutex);
            if (flushed != nullptr && database->db->GetLatestSequenceNumber() !=
                                          states.back().snapshot->GetSequenceNumber()) {
                add_state();
            }
        });
    }

    /* The snapshot of the last state would keep compactions from dropping what has been overwritten since. */
    void OnFlushCompleted(rocksdb::DB *, const rocksdb::FlushJobInfo &) override
    {
        advance();
    }

  private:
    /* The first mutex is held during reads from the disk, and the second, which writes need, is not. */
    std::mutex advancing, mutex;
    std::condition_variable is_empty;
    Writer *database = nullptr;
    /* The oldest state comes first. */
    std::list<State> states;
    /* This is null unless a database is followed. A change needs both mutexes. */
    State *flushed = nullptr;
    uint64_t n_made = 0;

    Pin pin(State *state)
    {
        if (state != nullptr) {
            state->n_readers++;
        }
        return {state, Release{this}};
    }

    void add_state()
    {
        std::list<State> added = {{nullptr, ++n_made}};
        added.back().snapshot = database->db->GetSnapshot();
        states.splice(states.end(), added);
    }

    /* Releases the states before the flushed one that nobody reads. */
    void prune()
    {
        for (auto state = states.begin(); state != states.end() && &*state != flushed;) {
            if (state->n_readers != 0) {
                ++state;
                continue;
            }
            database->db->ReleaseSnapshot(state->snapshot);
            state = states.erase(state);
        }
        if (states.empty()) {
            is_empty.notify_all();
        }
    }

    /* Returns the sequence number of the last write that the tables hold. A read of their record would not do,
     * because a flush can show its tables to compactions before it shows them to reads. */
    rocksdb::SequenceNumber last_in_tables() const
    {
        std::vector<rocksdb::LiveFileMetaData> tables;
        database->db->GetLiveFilesMetaData(&tables);
        rocksdb::SequenceNumber last = 0;
        for (const rocksdb::LiveFileMetaData &table : tables) {
            last = std::max(last, table.largest_seqno);
        }
        return last;
    }

    /* Returns the state that ends with the write @last, or null. It stays until @flushed changes. */
    State *ending_with(rocksdb::SequenceNumber last)
    {
        const std::lock_guard held(mutex);
        const auto found = std::find_if(states.begin(), states.end(), [&](const State &state) {
            return state.snapshot->GetSequenceNumber() == last;
        });
        return found != states.end() ? &*found : nullptr;
    }

    bool find_flushed()
    {
        if (flushed == nullptr) {
            return false;
        }
        const rocksdb::SequenceNumber last = last_in_tables();
        /* It can be lower, because compactions set the numbers below the oldest snapshot to 0. */
        if (last <= flushed->snapshot->GetSequenceNumber()) {
            return true;
        }
        State *const state = ending_with(last);
        if (state == nullptr) {
            return false;
        }
        const Record record = database->record_at(state->snapshot);
        const std::lock_guard held(mutex);
        state->record = record;
        flushed = state;
        prune();
        return true;
    }
};

/* One thread of one compaction asks this filter. */
class GarbageFilter : public rocksdb::CompactionFilter
{
  public:
    static constexpr const char *NAME = "raftguard.Garbage";

    /* @user is the replica's engine.user, and @place that of the family in the setup. */
    GarbageFilter(const void *user, std::shared_ptr<FlushedStates> all, size_t place)
        : engine(user), states(std::move(all)), family(place)
    {
    }

    const char *Name() const override
    {
        return NAME;
    }

    bool Filter(int, const Slice &key, const Slice &value, std::string *, bool *) const override
    {
        const FlushedStates::Pin state = has_failed ? nullptr : states->pin_flushed();
        /* The digest of the content subtracts each old value, so a write would see what has been dropped. */
        if (!state || !state->record.is_of_history) {
            return false;
        }
        if (states->opened().is_reserved(key.ToStringView(), family)) {
            return false;
        }
        bool is_garbage = false;
        auto work = [&] { is_garbage = ask(*state, key.ToStringView(), value.ToStringView()); };
        const auto call = [](void *user) { (*static_cast<decltype(work) *>(user))(); };
        return rguard_engine_background(engine, call, &work) == 0 && is_garbage;
    }

  private:
    const void *engine;
    std::shared_ptr<FlushedStates> states;
    size_t family;
    /* This copy of the program's function has seen only the state with this number. */
    mutable decltype(Setup::is_garbage) function;
    mutable uint64_t number = 0;
    /* After one failure the rest of the compaction is left alone, so that the log has it once. */
    mutable bool has_failed = false;

    bool ask(const FlushedStates::State &state, std::string_view key, std::string_view value) const
    {
        try {
            /* What the function has cached must not meet the time of a later state. */
            if (std::exchange(number, state.number) != state.number) {
                function = states->opened().setup.is_garbage;
            }
            Reader reader(states->opened());
            reader.reading.snapshot = state.snapshot;
            reader.time = state.record.time_ms;
            Scope scope(reader);
            const bool is_garbage = function(reader, key, value, family);
            check(reader.error);
            return is_garbage;
        } catch (const std::exception &exception) {
            return fail(exception.what());
        } catch (const Failure &failure) {
            return fail(rguard_strerror(failure.error));
        } catch (...) {
            return fail("it has thrown an exception");
        }
    }

    bool fail(const char *why) const
    {
        char line[300];
        std::snprintf(line, sizeof line,
                      "RocksDB: is_garbage() has failed, so this compaction drops no more: %s",
                      why);
        rguard_engine_log(engine, RGUARD_LOG_ERROR, line);
        has_failed = true;
        return false;
    }
};

struct GarbageFilters : rocksdb::CompactionFilterFactory
{
    const void *engine;
    std::shared_ptr<FlushedStates> states;
    size_t family;

    GarbageFilters(const void *user, std::shared_ptr<FlushedStates> all, size_t place)
        : engine(user), states(std::move(all)), family(place)
    {
    }

    /* A compaction can begin before the end of its flush is reported, so the tables are asked here. */
    std::unique_ptr<rocksdb::CompactionFilter> CreateCompactionFilter(
        const rocksdb::CompactionFilter::Context &) override
    {
        return std::unique_ptr<GarbageFilter>(
            states->advance() ? new (std::nothrow) GarbageFilter(engine, states, family) : nullptr);
    }

    const char *Name() const override
    {
        return GarbageFilter::NAME;
    }
};

}  // namespace raftguard::rocks::detail
