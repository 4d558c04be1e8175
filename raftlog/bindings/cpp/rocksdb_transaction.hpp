/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp has the Reader that a query gets, and the Transaction that a command gets.
 * Each is valid only during that call.
 *
 * A @family is a place in Setup::families, and any other number throws std::out_of_range. An error of
 * RocksDB leaves the command or the query by an exception, which the adapter catches and reports. */
#pragma once

#include <raftguard/crc32c.h>
#include <raftguard/rocksdb_scope.hpp>

#include <stdexcept>

namespace raftguard::rocks {

namespace detail {

struct Engine;
class GarbageFilter;

/* Members of all releases must agree on the digest, so neither mix() ever changes, nor what is
 * hashed. This one is a step of SplitMix64. */
inline uint64_t mix(uint64_t x)
{
    x += 0x9e3779b97f4a7c15;
    x = (x ^ x >> 30) * 0xbf58476d1ce4e5b9;
    x = (x ^ x >> 27) * 0x94d049bb133111eb;
    return x ^ x >> 31;
}

inline uint64_t mix(uint64_t hash, std::string_view bytes)
{
    return mix(hash ^
               (uint64_t{bytes.size()} << 32 | rguard_crc32c(0, bytes.data(), bytes.size())));
}

}  // namespace detail

/* A range has the keys from @first up to, but without, @end, in the order of their family. A missing
 * bound leaves that side open. A range that ends before it begins is empty. */
struct Range
{
    std::optional<std::string_view> first = {}, end = {};
    /* If this is true, a scan begins with the range's last key. */
    bool backward = false;
};

/* A visitor gets each pair of a scan, which is valid during the call. It returns false to stop. */
using Visitor = std::function<bool(std::string_view key, std::string_view value)>;

/* A reader sees one consistent state of all families. */
class Reader : protected detail::Source
{
  public:
    /* Returns the value of @key, if it has one. */
    std::optional<std::string> get(std::string_view key, size_t family = 0)
    {
        std::string value;
        if (!find({key, checked(family), &value}, now)) {
            return {};
        }
        return value;
    }

    /* Shows @visit the pairs in @range, as they are when the scan begins. */
    void scan(const Range &range, const Visitor &visit, size_t family = 0)
    {
        detail::Cursor pair(*this, checked(family), end_moment(), false);
        pair.bound(range.first, range.end);
        pair.seek({}, range.backward);
        while (pair.is_valid() && visit(pair.key(), pair.value())) {
            pair.step(range.backward);
        }
    }

    /* Returns an iterator over the pairs as they are now. It works until the command or query ends, and on
     * its thread; otherwise it has an error status. A read error is a status too, and still fails the call.
     *
     * @options:  the bounds, prefix_same_as_start, pin_data and a snapshot of rocks::DB are honoured. An
     *            option by which members could differ gives the status NotSupported. Others are ignored. */
    std::unique_ptr<rocksdb::Iterator> iterator(const rocksdb::ReadOptions &options = {},
                                                size_t family = 0)
    {
        using detail::Scope;
        Scope *scope = Scope::find([&](const Scope &each) { return &each.source == this; });
        return std::unique_ptr<rocksdb::Iterator>(
            scope != nullptr
                ? detail::Iterator::make(*scope, options, checked(family))
                : rocksdb::NewErrorIterator(rocksdb::Status::NotSupported(
                      "iterator", "its command or query does not run on this thread")));
    }

    /* Returns the time in ms since 1970: that of the command, or of the state's last entry. It is the same on
     * all members, and never goes back. It is 0 until an entry has had a time.
     *
     * Without Setup::has_time it throws std::logic_error, since nothing would ever expire. */
    int64_t time_ms()
    {
        if (!database.setup.has_time) {
            throw std::logic_error("time_ms() needs setup.has_time");
        }
        if (!time) {
            check(detail::catching([&] { time = database.record_at(reading.snapshot).time_ms; }));
        }
        return time.value_or(0);
    }

    Reader(const Reader &) = delete;
    virtual ~Reader() = default;

  private:
    friend class Transaction;
    friend struct detail::Engine;
    friend class detail::GarbageFilter;

    /* A query reads its time only if it is asked for. */
    std::optional<int64_t> time;

    explicit Reader(detail::Writer &opened) : Source(opened)
    {
    }

    size_t checked(size_t family) const
    {
        if (family >= database.n_families()) {
            throw std::out_of_range("the setup has no family " + std::to_string(family));
        }
        return family;
    }
};

/* A transaction has the writes of one command, which take effect together or not at all. Its reads see
 * them. A visitor may write too. */
class Transaction final : public Reader
{
  public:
    /* Store::submit() returns this text. A callback of rguard_submit() gets its address. */
    std::string result;

    /* Returns a number that is the same on all members, and higher for each command. It is the index of the
     * command's entry, unless the cluster was founded from an earlier one's database. Then it goes on from there. */
    uint64_t index() const
    {
        return next.index_offset + entry;
    }

    void put(std::string_view key, std::string_view value, size_t family = 0)
    {
        change(key, keep(value), checked(family));
    }

    void erase(std::string_view key, size_t family = 0)
    {
        change(key, {}, checked(family));
    }

    /* Erases the keys from @first up to, but without, @end. */
    void erase_range(std::string_view first, std::string_view end, size_t family = 0)
    {
        if (!order_of(checked(family))(first, end)) {
            return; /* RocksDB would fail this write and all later ones. */
        }
        if (!next.is_of_history) {
            const auto subtract = [&](std::string_view key, std::string_view value) {
                next.digest -= database.setup.content_hash(key, value);
                return true;
            };
            scan({first, end}, subtract, family);
        }
        changes[family].erase_range(keep(first), keep(end), now);
    }

    /* Has every member compact its database fully after this command, as Store::compact() does. */
    void compact()
    {
        wants_compaction = true;
    }

    /* Ends the use of Setup::content_hash for good, so that a write needs no read. Older programs cannot
     * follow, so call it from a command that needs a new Setup::version. */
    void digest_history()
    {
        next.is_of_history = true;
    }

    ~Transaction() override
    {
        changes.clear(); /* They lie in this class's memory, which ends before the base class. */
    }

  private:
    friend struct detail::Engine;
    using Changes = detail::Changes;
    using Value = detail::Value;

    /* The changes of a small command fit into this buffer, and cost no allocation. */
    std::vector<char> buffer = std::vector<char>(32 << 10);
    std::pmr::monotonic_buffer_resource memory{buffer.data(), buffer.size()};
    /* This is the record that a commit will store, and the hash that the changes must still have then. */
    detail::Record next;
    uint64_t sealed_hash = 0;
    uint64_t entry = 0;
    bool wants_compaction = false;

    explicit Transaction(detail::Writer &opened) : Reader(opened), next(opened.record)
    {
        changes.reserve(database.n_families());
        for (size_t i = 0; i < database.n_families(); i++) {
            changes.emplace_back(detail::mix(0, database.setup.families[i].name), order_of(i),
                                 &memory);
        }
    }

    /* The clock of a new leader may be behind that of the last. */
    void begin(uint64_t index, int64_t leaders_time)
    {
        entry = index;
        time = next.time_ms = std::max(next.time_ms, leaders_time);
    }

    /* A cluster that is founded from an earlier one's database begins with a lower @index than that had. A founding
     * that is repeated after a kill finds its own position, and adds nothing. */
    void continue_indexes(uint64_t index)
    {
        next.index_offset += std::max(next.mark.index, index) - index;
    }

    std::string_view keep(std::string_view bytes)
    {
        char *copy = static_cast<char *>(memory.allocate(bytes.size() + 1, 1));
        return {copy, bytes.copy(copy, bytes.size())};
    }

    void change(std::string_view key, Value value, size_t family)
    {
        if (database.is_reserved(key, family)) {
            throw std::invalid_argument("keys that begin with a space are reserved");
        }
        try_key(key, database.setup.families[family].options);
        if (!next.is_of_history) {
            const std::optional<std::string> old = get(key, family);
            next.digest -= old ? database.setup.content_hash(key, *old) : 0;
            next.digest += value ? database.setup.content_hash(key, *value) : 0;
        }
        changes[family].write(keep(key), value, now);
    }

    /* An empty memtable takes a key unseen. If the program's code crashes on that key, it must do so
     * in the guilty entry, and not in the next one or in a flush. */
    static void try_key(std::string_view key, const rocksdb::ColumnFamilyOptions &options)
    {
        options.comparator->Compare(key, key);
        if (options.prefix_extractor && options.prefix_extractor->InDomain(key)) {
            options.prefix_extractor->Transform(key);
        }
    }

    /* The hash is a sum, so the order in which a command writes different keys does not count. */
    uint64_t hash_of_changes() const
    {
        using detail::mix;
        uint64_t sum = 0;
        for (const Changes &own : changes) {
            for (const detail::ErasedRange &range : own.ranges) {
                sum += mix(mix(mix(own.name_hash, range.first), range.end));
            }
            own.for_each_key([&](std::string_view key, const Value &value) {
                sum += value ? mix(mix(own.name_hash, key), *value) : mix(own.name_hash, key);
            });
        }
        return sum;
    }

    /* A command that writes nothing leaves the digest alone, as a rejected entry does. */
    void seal()
    {
        sealed_hash = hash_of_changes();
        if (next.is_of_history && sealed_hash != 0) {
            next.digest = detail::mix(next.digest) + sealed_hash;
        }
    }

    void commit(const rguard_mark &mark)
    {
        next.mark = mark;
        database.commit(next, [&] {
            for (size_t family = 0; family < changes.size(); family++) {
                for (const detail::ErasedRange &range : changes[family].ranges) {
                    database.erase_range(family, range.first, range.end);
                }
                changes[family].for_each_key([&](std::string_view key, const Value &value) {
                    value ? database.put(family, key, *value) : database.erase(family, key);
                });
            }
            if (hash_of_changes() != sealed_hash) {
                check(rocksdb::Status::Corruption("a transaction has changed in memory"));
            }
        });
        clear();
    }

    void clear()
    {
        for (Changes &own : changes) {
            own.clear();
        }
        memory.release();
        next = database.record;
        sealed_hash = 0;
        wants_compaction = false;
        error = 0;
    }
};

}  // namespace raftguard::rocks
