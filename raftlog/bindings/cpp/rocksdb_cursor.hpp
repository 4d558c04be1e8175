/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp reads for a command or a query. It merges two things: the *stored* pairs of the
 * database, and the command's *own* changes, which take precedence.
 *
 * The stored pairs do not change during the call: a query has a snapshot, and no commit runs beside a command.
 *
 * Invariant: a read error is kept in the Source, so that it fails the call whatever the program does. */
#pragma once

#include <raftguard/rocksdb_changes.hpp>
#include <raftguard/rocksdb_database.hpp>

#include <rocksdb/perf_context.h>

namespace raftguard::rocks::detail {

/* A lookup is the read of one key. If that has a value, @value gets it. */
struct Lookup
{
    std::string_view key;
    size_t family;
    std::string *value;
    bool is_found = false;

    void complete(Value found)
    {
        is_found = found.has_value();
        if (found) {
            *value = *found;
        }
    }
};

/* A source is all that one command or query reads from. */
struct Source
{
    Writer &database;
    rocksdb::ReadOptions reading = read_options();
    /* A command has changes for each family, and a query has none unless RocksDB refuses writes. */
    std::vector<Changes> changes;
    Moment now = 0;
    int error = 0;

    explicit Source(Writer &opened) : database(opened)
    {
    }

    /* Ends the present moment, and returns it. */
    Moment end_moment()
    {
        return now++;
    }

    const Changes *changes_of(size_t family) const
    {
        return changes.empty() ? nullptr : &changes[family];
    }

    Order order_of(size_t family) const
    {
        return {database.setup.families[family].options.comparator};
    }

    /* Tells whether the key of @lookup has a value at @moment. */
    bool find(Lookup lookup, Moment moment)
    {
        if (rocksdb::ColumnFamilyHandle *handle = find_unless_stored(lookup, moment)) {
            return is_found(database.db->Get(reading, handle, lookup.key, lookup.value));
        }
        return lookup.is_found;
    }

    /* Does the same for all @lookups. One call of RocksDB reads their stored keys, and so each block only once. */
    void find_all(std::vector<Lookup> &lookups, Moment moment)
    {
        std::vector<Lookup *> asked;
        std::vector<rocksdb::ColumnFamilyHandle *> handles;
        std::vector<Slice> keys;
        std::vector<rocksdb::PinnableSlice> values;
        const auto reserve = [&](auto &...lists) { (lists.reserve(lookups.size()), ...); };
        reserve(asked, handles, keys, values);
        for (Lookup &lookup : lookups) {
            if (rocksdb::ColumnFamilyHandle *handle = find_unless_stored(lookup, moment)) {
                asked.push_back(&lookup);
                handles.push_back(handle);
                keys.emplace_back(lookup.key);
                values.emplace_back(lookup.value);
            }
        }
        std::vector<Status> statuses(asked.size());
        database.db->MultiGet(reading, asked.size(), handles.data(), keys.data(), values.data(),
                              statuses.data());
        for (size_t i = 0; i < asked.size(); i++) {
            asked[i]->is_found = is_found(statuses[i]);
            /* The program gets a copy, because it may keep the value for longer than the database lives. */
            if (asked[i]->is_found && values[i].data() != asked[i]->value->data()) {
                asked[i]->value->assign(values[i].data(), values[i].size());
            }
        }
    }

    /* Lets a command see the earlier commits of @key, or of any keys if that is null. A query has a snapshot,
     * and sees them already. */
    void before_read(const std::string_view *key)
    {
        if (is_of_command()) {
            check(catching([&] { database.before_read(key); }));
        }
    }

    void check(int failure)
    {
        error = failure != 0 ? failure : error;
        detail::check(failure);
    }

    void check(const Status &status)
    {
        check(status.ok() ? 0 : error_of(status));
    }

    /* Runs @work for a caller that expects a status, and no exception. After one error, all work fails. */
    template <typename Work>
    Status attempt(Work work)
    {
        if (error == 0) {
            error = catching(work);
        }
        if (error == 0) {
            return Status::OK();
        }
        if (error == RGUARD_ENOTNOW) {
            return Status::TryAgain("raftguard repeats this command once RocksDB takes writes");
        }
        const char *text = "raftguard fails this command or query";
        return error == RGUARD_ECORRUPT ? Status::Corruption(text) : Status::IOError(text);
    }

  private:
    /* Returns the handle with which RocksDB must be asked, or else completes @lookup and returns null. */
    rocksdb::ColumnFamilyHandle *find_unless_stored(Lookup &lookup, Moment moment)
    {
        if (const Changes *own = changes_of(lookup.family)) {
            const Version *written = own->find(lookup.key, moment);
            if (written != nullptr || own->has_erased(lookup.key, moment)) {
                lookup.complete(written != nullptr ? written->value : Value());
                return nullptr;
            }
        }
        if (is_of_command()) {
            if (const Value kept = database.batched_value(lookup.family, lookup.key)) {
                lookup.complete(kept);
                return nullptr;
            }
        }
        before_read(&lookup.key);
        return database.is_reserved(lookup.key, lookup.family)
                   ? nullptr
                   : database.handles[lookup.family].load();
    }

    bool is_of_command() const
    {
        return reading.snapshot == nullptr;
    }

    bool is_found(const Status &of_read)
    {
        if (of_read.IsNotFound()) {
            return false;
        }
        check(of_read);
        return true;
    }
};

/* A cursor walks over the pairs of one family, as they are at one moment.
 *
 * Invariant: both the stored and the own position are at the present pair, or beyond it in the direction of
 * the walk. So a change of direction seeks again, where a position is beyond it. */
class Cursor
{
  public:
    Cursor(Source &from, size_t number, Moment seen_at, bool fill_cache)
        : source(from),
          family(number),
          moment(seen_at),
          less(from.order_of(number)),
          changes(from.changes_of(number)),
          reading(from.reading)
    {
        reading.total_order_seek = true; /* What a seek by prefix finds depends on the tables. */
        reading.fill_cache = reading.fill_cache && fill_cache;
    }

    Cursor(const Cursor &) = delete;

    ~Cursor()
    {
        source.database.after_scan(family, n_skipped);
    }

    /* Sets the bounds for the next seek(): from @new_first up to, but without, @new_end. After the
     * first seek, a bound may change but not come or go, because RocksDB's iterator has its address. */
    void bound(Value new_first, Value new_end)
    {
        first = new_first;
        end = new_end;
        lower = first ? Slice(*first) : Slice();
        upper = end ? Slice(*end) : Slice();
    }

    /* Goes to the first pair from @target on, or from the edge if there is none, in the given direction. */
    void seek(Value target, bool backward)
    {
        is_backward = backward;
        at = At::NOTHING;
        /* RocksDB does not expect bounds that leave no key. */
        if (first && end && !less(*first, *end)) {
            return;
        }
        open();
        if (!backward && first && (!target || less(*target, *first))) {
            go_to(*first, true);
        } else if (backward && end && (!target || !less(*target, *end))) {
            go_to(*end, false);
        } else {
            go_to(target, true);
        }
    }

    /* Lets the next seek() see the pairs of another moment. The stored ones are the same at all. */
    void refresh(Moment seen_at)
    {
        moment = seen_at;
    }

    /* Goes from the present pair to its neighbour. */
    void step(bool backward)
    {
        if (backward != is_backward) {
            is_backward = backward;
            /* The own position's key stays valid, since it lies in the command's memory. */
            if (at == At::OWN) {
                return go_to(key(), false);
            }
            seek_own(key(), false);
        }
        std::exchange(at, At::NOTHING) == At::OWN ? advance_own() : advance_stored();
        settle();
    }

    bool is_valid() const
    {
        return at != At::NOTHING;
    }

    std::string_view key() const
    {
        return at == At::OWN ? own->first : stored_key;
    }

    std::string_view value() const
    {
        return at == At::OWN ? own_value : stored->value().ToStringView();
    }

  private:
    enum class At { NOTHING, STORED, OWN };

    Source &source;
    const size_t family;
    Moment moment;
    const Order less;
    const Changes *const changes;
    rocksdb::ReadOptions reading;
    std::optional<std::string> first, end;
    Slice lower, upper;
    /* This is null before the first seek, and for a family that does not exist yet. */
    std::unique_ptr<rocksdb::Iterator> stored;
    bool has_stored = false;
    std::string_view stored_key;
    /* The end of the map stands for no key, in both directions. */
    Changes::Keys::const_iterator own;
    std::string_view own_value;
    /* Once it is known, this is the next erased piece that the stored position has not passed, or null. */
    std::optional<const ErasedRange *> piece;
    At at = At::NOTHING;
    bool is_backward = false;
    /* RocksDB counts the tombstones that this thread steps over, and so many were this cursor's. */
    const uint64_t &thread_skipped = rocksdb::get_perf_context()->internal_delete_skipped_count;
    uint64_t n_skipped = 0;

    void open()
    {
        if (stored) {
            return;
        }
        source.before_read(nullptr);
        if (rocksdb::ColumnFamilyHandle *handle = source.database.handles[family]) {
            reading.iterate_lower_bound = first ? &lower : nullptr;
            reading.iterate_upper_bound = end ? &upper : nullptr;
            stored.reset(source.database.db->NewIterator(reading, handle));
        }
    }

    void go_to(Value target, bool is_included)
    {
        at = At::NOTHING;
        if (stored) {
            seek_stored(target, is_included);
        }
        seek_own(target, is_included);
        settle();
    }

    /* Moves on until one of the positions is at a pair that the program may see. */
    void settle()
    {
        for (;;) {
            const Version *written = next_own_version();
            if (has_stored && (written == nullptr || precedes(stored_key, own->first))) {
                if (skips_hidden(stored_key)) {
                    continue;
                }
                at = At::STORED;
                return;
            }
            if (written == nullptr) {
                return;
            }
            /* The command has replaced or erased the stored pair. */
            if (has_stored && stored_key == own->first) {
                advance_stored();
            }
            if (written->value) {
                own_value = *written->value;
                at = At::OWN;
                return;
            }
            advance_own();
        }
    }

    bool precedes(std::string_view a, std::string_view b) const
    {
        return is_backward ? less(b, a) : less(a, b);
    }

    /* ---- the stored pairs -------------------------------------------------------------------- */

    template <typename Move>
    void move_stored(Move move)
    {
        const uint64_t before = thread_skipped;
        move();
        n_skipped += thread_skipped - before;
        has_stored = stored->Valid();
        if (has_stored) {
            stored_key = stored->key().ToStringView();
        } else {
            source.check(stored->status());
        }
    }

    void seek_stored(Value target, bool is_included)
    {
        if (!target) {
            return move_stored([&] { is_backward ? stored->SeekToLast() : stored->SeekToFirst(); });
        }
        move_stored([&] { is_backward ? stored->SeekForPrev(*target) : stored->Seek(*target); });
        if (!is_included && has_stored && stored_key == *target) {
            advance_stored();
        }
    }

    void advance_stored()
    {
        move_stored([&] { is_backward ? stored->Prev() : stored->Next(); });
    }

    /* If the program must not see the stored @key, this moves beyond it, and returns true. */
    bool skips_hidden(std::string_view key)
    {
        if (const ErasedRange *erased = piece_with(key)) {
            seek_stored(is_backward ? erased->first : erased->end, !is_backward);
            return true;
        }
        if (source.database.is_reserved(key, family)) {
            advance_stored();
            return true;
        }
        return false;
    }

    /* Returns the piece that has erased the stored @key at the cursor's moment, or null. Pieces that are added
     * during a walk are of later moments, so it may miss them. */
    const ErasedRange *piece_with(std::string_view key)
    {
        if (changes == nullptr) {
            return nullptr;
        }
        const auto lies_before = [&](const ErasedRange *range) { return less(key, range->first); };
        const auto lies_after = [&](const ErasedRange *range) { return !less(key, range->end); };
        const auto has_passed = [&](const ErasedRange *range) {
            return range != nullptr && (is_backward ? lies_before(range) : lies_after(range));
        };
        if (!piece || has_passed(*piece)) {
            piece = changes->next_piece(key, is_backward);
        }
        const ErasedRange *next = *piece;
        if (next == nullptr || next->since > moment) {
            return nullptr;
        }
        return (is_backward ? lies_after(next) : lies_before(next)) ? nullptr : next;
    }

    /* ---- the command's own changes ----------------------------------------------------------- */

    void seek_own(Value target, bool is_included)
    {
        if (changes == nullptr) {
            return;
        }
        piece.reset();
        const Changes::Keys &keys = changes->keys;
        if (!target) {
            own = is_backward ? keys.end() : keys.begin();
        } else {
            own =
                is_included == is_backward ? keys.upper_bound(*target) : keys.lower_bound(*target);
        }
        /* A map finds the key after the one at which a backward walk begins. */
        if (is_backward) {
            advance_own();
        }
    }

    void advance_own()
    {
        if (!is_backward) {
            ++own;
        } else {
            own = own == changes->keys.begin() ? changes->keys.end() : std::prev(own);
        }
    }

    /* Skips the keys that were first written later, and returns the version of the next, or null. */
    const Version *next_own_version()
    {
        for (; changes != nullptr && own != changes->keys.end(); advance_own()) {
            if (is_backward ? first && less(own->first, *first) : end && !less(own->first, *end)) {
                own = changes->keys.end();
                break;
            }
            if (const Version *written = own->second.at(moment)) {
                return written;
            }
        }
        return nullptr;
    }
};

}  // namespace raftguard::rocks::detail
