/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp knows the command or query that runs on this thread, and has its iterators and
 * snapshots.
 *
 * Invariant: the Scope owns all that refers to the database or to a command's changes. An iterator that the
 * program holds finds its scope by number, among those of the calling thread. So it finds nothing after its
 * call or on another thread, and needs no lock. */
#pragma once

#include <raftguard/rocksdb_cursor.hpp>

#include <forward_list>
#include <limits>
#include <list>

namespace raftguard::rocks::detail {

/* Returns why a read with the options @o could differ between members, or OK. Options that are not named here
 * or in this file's Iterator are ignored, so that none of a later RocksDB reaches the database. */
inline Status objection(const rocksdb::ReadOptions &o)
{
    const std::pair<bool, const char *> rules[] = {
        {o.read_tier != rocksdb::kReadAllTier, "ReadOptions::read_tier"},
        {o.deadline.count() != 0, "ReadOptions::deadline"},
        {o.io_timeout.count() != 0, "ReadOptions::io_timeout"},
        {o.tailing, "ReadOptions::tailing"},
        {bool(o.table_filter), "ReadOptions::table_filter"},
        {o.timestamp != nullptr, "ReadOptions::timestamp"},
        {o.iter_start_ts != nullptr, "ReadOptions::iter_start_ts"},
        {o.ignore_range_deletions, "ReadOptions::ignore_range_deletions"},
        {o.max_skippable_internal_keys != 0, "ReadOptions::max_skippable_internal_keys"},
        {o.value_size_soft_limit != std::numeric_limits<uint64_t>::max(),
         "ReadOptions::value_size_soft_limit"},
    };
    for (const auto &[is_broken, option] : rules) {
        if (is_broken) {
            return Status::NotSupported(option, "the result could differ between members");
        }
    }
    return Status::OK();
}

/* A scope marks this thread as running one command or query, for as long as it lives. Scopes may nest. */
class Scope
{
  public:
    Source &source;
    /* This is null unless the scope is that of a command. */
    Transaction *const transaction;
    std::list<Cursor> cursors;
    std::map<const rocksdb::Snapshot *, Moment> snapshots;

    explicit Scope(Source &from, Transaction *of_command = nullptr)
        : source(from), transaction(of_command), outer(std::exchange(innermost, this))
    {
    }

    Scope(const Scope &) = delete;

    ~Scope()
    {
        innermost = outer;
    }

    /* Returns the innermost scope of this thread that @matches, or null. */
    template <typename Matches>
    static Scope *find(Matches matches)
    {
        Scope *scope = innermost;
        while (scope != nullptr && !matches(*scope)) {
            scope = scope->outer;
        }
        return scope;
    }

    static bool is_any_open()
    {
        return innermost != nullptr;
    }

    /* Returns a number that no other scope of this process ever has. */
    uint64_t number()
    {
        static std::atomic<uint64_t> last = 0;
        given_number = given_number != 0 ? given_number : ++last;
        return given_number;
    }

    bool has_number(uint64_t wanted) const
    {
        return given_number == wanted;
    }

    /* Checks the @options of a read. If they have a snapshot, @moment becomes that snapshot's. */
    Status prepare(const rocksdb::ReadOptions &options, Moment &moment) const
    {
        if (options.snapshot != nullptr) {
            const auto found = snapshots.find(options.snapshot);
            if (found == snapshots.end()) {
                return Status::NotSupported("ReadOptions::snapshot",
                                            "it is not of this command or query");
            }
            moment = found->second;
        }
        return objection(options);
    }

  private:
    static inline thread_local Scope *innermost = nullptr;
    Scope *const outer;
    uint64_t given_number = 0;
};

/* This is the iterator that a program gets. */
class Iterator final : public rocksdb::Iterator
{
  public:
    /* Returns an iterator over @family. If it cannot read, its status says why. */
    static rocksdb::Iterator *make(Scope &scope, const rocksdb::ReadOptions &options, size_t family)
    {
        Moment moment = scope.source.end_moment();
        rocksdb::Iterator *made = nullptr;
        Status status = scope.prepare(options, moment);
        if (status.ok()) {
            status =
                scope.source.attempt([&] { made = new Iterator(scope, options, family, moment); });
        }
        return made != nullptr ? made : rocksdb::NewErrorIterator(status);
    }

    ~Iterator() override
    {
        if (Scope *found = scope()) {
            found->cursors.erase(cursor);
        }
    }

    bool Valid() const override
    {
        return scope() != nullptr && is_valid;
    }

    void SeekToFirst() override
    {
        seek(nullptr, false);
    }

    void SeekToLast() override
    {
        seek(nullptr, true);
    }

    void Seek(const Slice &target) override
    {
        seek(&target, false);
    }

    void SeekForPrev(const Slice &target) override
    {
        seek(&target, true);
    }

    void Next() override
    {
        if (Valid()) {
            move([&] { cursor->step(false); });
        }
    }

    void Prev() override
    {
        if (Valid()) {
            move([&] { cursor->step(true); });
        }
    }

    /* As in RocksDB since 8.7, it then sees the present pairs even if it was made with a snapshot. */
    Status Refresh() override
    {
        return refresh(nullptr);
    }

#if RGUARD_ROCKSDB_SINCE(8, 7)
    Status Refresh(const rocksdb::Snapshot *snapshot) override
    {
        return refresh(snapshot);
    }
#endif

    Slice key() const override
    {
        return Valid() ? present_key : Slice();
    }

    Slice value() const override
    {
        return Valid() ? present_value : Slice();
    }

    const rocksdb::WideColumns &columns() const override
    {
        only_column = {{Slice(), value()}};
        return only_column;
    }

    Slice timestamp() const override
    {
        return {};
    }

    Status status() const override
    {
        if (scope() == nullptr) {
            return Status::NotSupported("Iterator",
                                        "its command or query does not run on this thread");
        }
        return failure;
    }

    Status GetProperty(std::string name, std::string *property) override
    {
        if (name != "rocksdb.iterator.is-key-pinned" &&
            name != "rocksdb.iterator.is-value-pinned") {
            return Status::NotSupported(name, "the result could differ between members");
        }
        *property = pins_data ? "1" : "0";
        return Status::OK();
    }

  private:
    const uint64_t scope_number;
    /* As in RocksDB, these are the program's, which may change them before a seek. */
    const Slice *const lower, *const upper;
    /* This is null unless the walk stays within one prefix. */
    const rocksdb::SliceTransform *const extractor;
    const bool pins_data;
    std::list<Cursor>::iterator cursor;
    std::optional<std::string> prefix;
    /* What RocksDB pins depends on its tables, so pinned keys and values are copies. */
    std::forward_list<std::string> pinned;
    Slice present_key, present_value;
    mutable rocksdb::WideColumns only_column;
    bool is_valid = false;
    Status failure;

    Iterator(Scope &scope, const rocksdb::ReadOptions &options, size_t family, Moment moment)
        : scope_number(scope.number()),
          lower(options.iterate_lower_bound),
          upper(options.iterate_upper_bound),
          extractor(
              options.prefix_same_as_start
                  ? scope.source.database.setup.families[family].options.prefix_extractor.get()
                  : nullptr),
          pins_data(options.pin_data),
          cursor(scope.cursors.emplace(scope.cursors.end(), scope.source, family, moment,
                                       options.fill_cache))
    {
    }

    Scope *scope() const
    {
        return Scope::find([&](const Scope &each) { return each.has_number(scope_number); });
    }

    static Value view_of(const Slice *bytes)
    {
        return bytes != nullptr ? Value(bytes->ToStringView()) : Value();
    }

    Status refresh(const rocksdb::Snapshot *snapshot)
    {
        Scope *const found = scope();
        if (found == nullptr) {
            return status();
        }
        rocksdb::ReadOptions options;
        options.snapshot = snapshot;
        Moment moment = found->source.end_moment();
        Status refusal = found->prepare(options, moment);
        if (!refusal.ok()) {
            return refusal;
        }
        is_valid = false;
        failure = found->source.attempt([&] { cursor->refresh(moment); });
        return failure;
    }

    void seek(const Slice *target, bool backward)
    {
        move([&] {
            /* The target may be this iterator's own key, which the seek would overwrite. */
            const std::optional<std::string> copy(view_of(target));
            cursor->bound(view_of(lower), view_of(upper));
            cursor->seek(copy, backward);
            /* As in RocksDB, the prefix is that of the target, or else of the bound, or else of the first key. */
            const Value start = copy ? Value(*copy) : view_of(backward ? upper : lower);
            prefix = cursor->is_valid() ? prefix_of(start.value_or(cursor->key())) : Value();
        });
    }

    Value prefix_of(std::string_view key) const
    {
        const bool has_prefix = extractor != nullptr && extractor->InDomain(key);
        return has_prefix ? Value(extractor->Transform(key).ToStringView()) : Value();
    }

    /* Moves the cursor by @work, and takes the pair at which it arrives. */
    template <typename Work>
    void move(Work work)
    {
        Scope *const found = scope();
        if (found == nullptr) {
            return;
        }
        is_valid = false;
        failure = found->source.attempt([&] {
            work();
            if (cursor->is_valid() && (!prefix || prefix_of(cursor->key()) == *prefix)) {
                present_key = pins_data ? pinned.emplace_front(cursor->key()) : cursor->key();
                present_value = pins_data ? pinned.emplace_front(cursor->value()) : cursor->value();
                is_valid = true;
            }
        });
    }
};

}  // namespace raftguard::rocks::detail
