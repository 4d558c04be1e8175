/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp has the Reader that a query gets, and the Transaction that a command gets.
 * Each is valid only during that call.
 *
 * A @family is a place in Setup::families, and any other number throws std::out_of_range. An error of
 * RocksDB leaves the command or the query by an exception, which the adapter catches and reports. */
#pragma once

#include <raftguard/crc32c.h>
#include <raftguard/rocksdb_database.hpp>

#include <rocksdb/perf_context.h>

#include <map>
#include <memory_resource>
#include <optional>
#include <stdexcept>

namespace raftguard::rocks {

namespace detail {

struct Engine;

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
class Reader
{
  public:
    /* Returns the value of @key, if it has one. */
    virtual std::optional<std::string> get(std::string_view key, size_t family = 0)
    {
        rocksdb::ColumnFamilyHandle *handle = database.handles[checked(family)];
        if (handle == nullptr || database.is_reserved(key, family)) {
            return {};
        }
        std::string value;
        const rocksdb::Status status = database.db->Get(reading, handle, key, &value);
        if (status.IsNotFound()) {
            return {};
        }
        check(status);
        return value;
    }

    /* Shows @visit the pairs in @range, as they are when the scan begins. */
    virtual void scan(const Range &range, const Visitor &visit, size_t family = 0)
    {
        rocksdb::ColumnFamilyHandle *handle = database.handles[checked(family)];
        if (handle == nullptr || is_empty(range, family)) {
            return;
        }
        const rocksdb::Slice first = range.first.value_or(""), end = range.end.value_or("");
        rocksdb::ReadOptions bounded = reading;
        bounded.iterate_lower_bound = range.first ? &first : nullptr;
        bounded.iterate_upper_bound = range.end ? &end : nullptr;
        bounded.total_order_seek = true; /* What a seek by prefix finds depends on the tables. */
        bounded.fill_cache = false;
        const uint64_t &skipped = rocksdb::get_perf_context()->internal_delete_skipped_count;
        const uint64_t skipped_before = skipped;
        const std::unique_ptr<rocksdb::Iterator> pair(database.db->NewIterator(bounded, handle));
        for (range.backward ? pair->SeekToLast() : pair->SeekToFirst(); pair->Valid();
             range.backward ? pair->Prev() : pair->Next()) {
            const std::string_view key = pair->key().ToStringView();
            if (!database.is_reserved(key, family) && !visit(key, pair->value().ToStringView())) {
                break;
            }
        }
        check(pair->status());
        /* A visitor may have reset this thread's counters. */
        database.after_scan(family, skipped - std::min(skipped, skipped_before));
    }

    Reader(const Reader &) = delete;
    virtual ~Reader() = default;

  private:
    friend class Transaction;
    friend struct detail::Engine;

    detail::Writer &database;
    rocksdb::ReadOptions reading = detail::read_options();
    /* An error is kept here, so that it counts even if the program catches every exception. */
    int error = 0;

    explicit Reader(detail::Writer &opened) : database(opened)
    {
    }

    void check(const rocksdb::Status &status)
    {
        error = status.ok() ? error : detail::error_of(status);
        detail::check(error);
    }

    size_t checked(size_t family) const
    {
        if (family >= database.n_families()) {
            throw std::out_of_range("the setup has no family " + std::to_string(family));
        }
        return family;
    }

    struct Order
    {
        const rocksdb::Comparator *comparator;
        bool operator()(std::string_view a, std::string_view b) const
        {
            return comparator->Compare(a, b) < 0;
        }
    };

    Order order_of(size_t family) const
    {
        return {database.setup.families[checked(family)].options.comparator};
    }

    bool is_empty(const Range &range, size_t family) const
    {
        return range.first && range.end && !order_of(family)(*range.first, *range.end);
    }
};

/* A transaction has the writes of one command, which take effect together or not at all. Its reads see
 * them. A visitor may write too. */
class Transaction final : public Reader
{
  public:
    /* Store::submit() returns this text. A callback of rguard_submit() gets its address. */
    std::string result;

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
        if (is_empty({first, end}, family)) {
            return; /* RocksDB would fail this write and all later ones. */
        }
        if (!next.is_of_history) {
            const auto subtract = [&](std::string_view key, std::string_view value) {
                next.digest -= database.setup.content_hash(key, value);
                return true;
            };
            scan({first, end}, subtract, family);
        }
        Changes &own = changes[family];
        own.keys.erase(own.keys.lower_bound(first), own.keys.lower_bound(end));
        own.ranges.emplace_back(keep(first), keep(end));
    }

    std::optional<std::string> get(std::string_view key, size_t family = 0) override
    {
        const Changes &own = changes[checked(family)];
        if (const auto found = own.keys.find(key); found != own.keys.end()) {
            return std::optional<std::string>(found->second);
        }
        if (own.has_erased(key, own.ranges.size())) {
            return {};
        }
        before_read(&key);
        return Reader::get(key, family);
    }

    void scan(const Range &range, const Visitor &visit, size_t family = 0) override
    {
        const Changes &own = changes[checked(family)];
        if (is_empty(range, family)) {
            return;
        }
        const size_t n_ranges = own.ranges.size();
        const auto written = own.within(range);
        auto ahead = written.begin();
        bool goes_on = true;
        const auto precedes = [&, less = order_of(family)](std::string_view a, std::string_view b) {
            return range.backward ? less(b, a) : less(a, b);
        };
        const auto visit_written = [&] {
            const auto &[key, value] = *ahead++;
            goes_on = !value || visit(key, *value);
        };
        const auto merge = [&](std::string_view key, std::string_view value) {
            bool is_replaced = false;
            while (goes_on && ahead != written.end() && !precedes(key, ahead->first)) {
                is_replaced = !precedes(ahead->first, key);
                visit_written();
            }
            goes_on =
                goes_on && (is_replaced || own.has_erased(key, n_ranges) || visit(key, value));
            return goes_on;
        };
        before_read(nullptr);
        Reader::scan(range, merge, family);
        while (goes_on && ahead != written.end()) {
            visit_written();
        }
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

  private:
    friend struct detail::Engine;
    /* A key that is erased has no value. */
    using Value = std::optional<std::string_view>;

    /* These are the net changes of one family: first the ranges are erased, and then the keys change. */
    struct Changes
    {
        uint64_t name_hash;
        std::pmr::map<std::string_view, Value, Order> keys;
        std::vector<std::pair<std::string_view, std::string_view>> ranges;

        bool has_erased(std::string_view key, size_t n_ranges) const
        {
            const Order less = keys.key_comp();
            return std::any_of(ranges.data(), ranges.data() + n_ranges, [&](const auto &range) {
                return !less(key, range.first) && less(key, range.second);
            });
        }

        std::vector<std::pair<std::string_view, Value>> within(const Range &range) const
        {
            const auto first = range.first ? keys.lower_bound(*range.first) : keys.begin();
            const auto end = range.end ? keys.lower_bound(*range.end) : keys.end();
            std::vector<std::pair<std::string_view, Value>> found(first, end);
            if (range.backward) {
                std::reverse(found.begin(), found.end());
            }
            return found;
        }
    };

    /* The changes of a small command fit into this buffer, and cost no allocation. */
    std::vector<char> buffer = std::vector<char>(32 << 10);
    std::pmr::monotonic_buffer_resource memory{buffer.data(), buffer.size()};
    std::vector<Changes> changes;
    /* This is the record that a commit will store, and the hash that the changes must still have then. */
    detail::Record next;
    uint64_t sealed_hash = 0;
    bool wants_compaction = false;

    explicit Transaction(detail::Writer &opened) : Reader(opened), next(opened.record)
    {
        changes.reserve(database.n_families());
        for (size_t i = 0; i < database.n_families(); i++) {
            changes.push_back({detail::mix(0, database.setup.families[i].name),
                               decltype(Changes::keys)(order_of(i), &memory),
                               {}});
        }
    }

    void before_read(const std::string_view *key)
    {
        const int rv = detail::catching([&] { database.before_read(key); });
        error = rv != 0 ? rv : error;
        detail::check(rv);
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
        changes[family].keys.insert_or_assign(keep(key), value);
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
            for (const auto &[first, end] : own.ranges) {
                sum += mix(mix(mix(own.name_hash, first), end));
            }
            for (const auto &[key, value] : own.keys) {
                sum += value ? mix(mix(own.name_hash, key), *value) : mix(own.name_hash, key);
            }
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
                for (const auto &[first, end] : changes[family].ranges) {
                    database.erase_range(family, first, end);
                }
                for (const auto &[key, value] : changes[family].keys) {
                    value ? database.put(family, key, *value) : database.erase(family, key);
                }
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
            own.keys.clear();
            own.ranges.clear();
        }
        memory.release();
        next = database.record;
        sealed_hash = 0;
        wants_compaction = false;
        error = 0;
    }
};

}  // namespace raftguard::rocks
