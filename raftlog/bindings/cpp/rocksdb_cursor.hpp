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

    /* Tells whether @key has a value at @moment, and if so gives it to @value. */
    bool find(std::string_view key, size_t family, Moment moment, std::string &value)
    {
        if (const Changes *own = changes_of(family)) {
            if (const Version *written = own->find(key, moment)) {
                value = written->value.value_or("");
                return written->value.has_value();
            }
            if (own->has_erased(key, moment)) {
                return false;
            }
        }
        before_read(&key);
        rocksdb::ColumnFamilyHandle *handle = database.handles[family];
        if (handle == nullptr || database.is_reserved(key, family)) {
            return false;
        }
        const Status status = database.db->Get(reading, handle, key, &value);
        if (status.IsNotFound()) {
            return false;
        }
        check(status);
        return true;
    }

    /* Lets a command see the earlier commits of @key, or of any keys if that is null. A query has a snapshot,
     * and sees them already. */
    void before_read(const std::string_view *key)
    {
        if (reading.snapshot == nullptr) {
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
};

/* A cursor walks over the pairs of one family, as they are at one moment.
 *
 * Invariant: both the stored and the own position are at the present pair, or beyond it in the direction of
 * the walk. So a change of direction seeks again. */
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

    /* Goes from the present pair to its neighbour. */
    void step(bool backward)
    {
        if (backward != is_backward) {
            is_backward = backward;
            return go_to(std::string(key()), false);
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
        return at == At::OWN ? own->first : stored->key().ToStringView();
    }

    std::string_view value() const
    {
        return at == At::OWN ? own_value : stored->value().ToStringView();
    }

  private:
    enum class At { NOTHING, STORED, OWN };

    Source &source;
    const size_t family;
    const Moment moment;
    const Order less;
    const Changes *const changes;
    rocksdb::ReadOptions reading;
    std::optional<std::string> first, end;
    Slice lower, upper;
    /* This is null before the first seek, and for a family that does not exist yet. */
    std::unique_ptr<rocksdb::Iterator> stored;
    /* The end of the map stands for no key, in both directions. */
    Changes::Keys::const_iterator own;
    std::string_view own_value;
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
        if (changes != nullptr) {
            seek_own(target, is_included);
        }
        settle();
    }

    /* Moves on until one of the positions is at a pair that the program may see. */
    void settle()
    {
        for (;;) {
            const Version *written = next_own_version();
            const bool has_stored = stored && stored->Valid();
            const std::string_view key = has_stored ? stored->key().ToStringView() : "";
            if (has_stored && (written == nullptr || precedes(key, own->first))) {
                if (!is_hidden(key)) {
                    at = At::STORED;
                    return;
                }
                advance_stored();
                continue;
            }
            if (written == nullptr) {
                return;
            }
            /* The command has replaced or erased the stored pair. */
            if (has_stored && key == own->first) {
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
        if (!stored->Valid()) {
            source.check(stored->status());
        }
    }

    void seek_stored(Value target, bool is_included)
    {
        if (!target) {
            return move_stored([&] { is_backward ? stored->SeekToLast() : stored->SeekToFirst(); });
        }
        move_stored([&] { is_backward ? stored->SeekForPrev(*target) : stored->Seek(*target); });
        if (!is_included && stored->Valid() && stored->key() == *target) {
            advance_stored();
        }
    }

    void advance_stored()
    {
        move_stored([&] { is_backward ? stored->Prev() : stored->Next(); });
    }

    bool is_hidden(std::string_view key) const
    {
        return source.database.is_reserved(key, family) ||
               (changes != nullptr && changes->has_erased(key, moment));
    }

    /* ---- the command's own changes ----------------------------------------------------------- */

    void seek_own(Value target, bool is_included)
    {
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
