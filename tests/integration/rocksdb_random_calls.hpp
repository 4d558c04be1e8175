/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb_facade.cpp makes random calls on any rocksdb::DB, and returns all their results as a text.
 * The calls depend only on a seed and on earlier results, so two databases that agree give the same text. */
#pragma once

#include <rocksdb/db.h>
#include <rocksdb/slice_transform.h>

#include <list>
#include <random>
#include <sstream>

using Families = std::vector<rocksdb::ColumnFamilyDescriptor>;
using Handles = std::vector<rocksdb::ColumnFamilyHandle *>;

inline Families three_families(const rocksdb::ColumnFamilyOptions &options)
{
    Families families = {{"default", options}, {"reversed", options}, {"prefixed", options}};
    families[1].options.comparator = rocksdb::ReverseBytewiseComparator();
    families[1].options.enable_blob_files = true;
    families[2].options.prefix_extractor.reset(rocksdb::NewCappedPrefixTransform(1));
    return families;
}

class RandomCalls {
   public:
    /* The @observer, if there is one, is shown every write. */
    RandomCalls(rocksdb::DB &database, const Handles &families, uint64_t seed, bool may_write,
                rocksdb::WriteBatch::Handler *observer = nullptr)
        : db(database), handles(families), draw(uint32_t(seed)), writes(may_write), shown(observer)
    {
    }

    std::string run()
    {
        favourite = below(3);
        for (size_t n_calls = below(4) == 0 ? below(300) : below(40); n_calls > 0; n_calls--) {
            call();
            text << '\n';
        }
        while (!walks.empty()) {
            close(walks.begin());
        }
        for (const rocksdb::Snapshot *snapshot : snapshots) {
            db.ReleaseSnapshot(snapshot);
        }
        return text.str();
    }

   private:
    using Slice = rocksdb::Slice;

    struct Walk
    {
        size_t number, family;
        std::string bounds[2];
        Slice lower, upper;
        rocksdb::ReadOptions options;
        std::unique_ptr<rocksdb::Iterator> pair;
        /* These are the keys that the iterator has promised to keep, each with a copy. */
        std::vector<std::pair<Slice, std::string>> pinned;
    };

    rocksdb::DB &db;
    const Handles &handles;
    std::minstd_rand draw;
    const bool writes;
    rocksdb::WriteBatch::Handler *const shown;
    std::ostringstream text;
    std::list<Walk> walks;
    std::vector<const rocksdb::Snapshot *> snapshots;
    size_t favourite = 0, n_walks = 0;

    size_t below(size_t limit)
    {
        return draw() / 16 % limit;
    }

    /* Most calls of one command meet in one family. */
    size_t some_family()
    {
        return below(4) == 0 ? below(3) : favourite;
    }

    /* There are 85 keys, of which one is empty and many are prefixes of others. */
    std::string some_key()
    {
        std::string key(below(30) == 0 ? 0 : 1 + below(3), ' ');
        std::generate(key.begin(), key.end(), [&] { return char('a' + below(4)); });
        return key;
    }

    /* Gives @ends two keys in the order of @family. They may be equal. */
    void some_range(size_t family, std::string (&ends)[2])
    {
        ends[0] = some_key();
        ends[1] = below(2) == 0 ? some_key() : ends[0] + "c";
        if (handles[family]->GetComparator()->Compare(ends[0], ends[1]) > 0) {
            ends[0].swap(ends[1]);
        }
    }

    rocksdb::ReadOptions some_options()
    {
        rocksdb::ReadOptions options;
        options.fill_cache = below(2) == 0;
        if (!snapshots.empty() && below(2) == 0) {
            const size_t place = below(snapshots.size());
            options.snapshot = snapshots[place];
            text << "with snapshot " << place << ": ";
        }
        return options;
    }

    void call()
    {
        const size_t kind = below(100);
        if (kind < 30 && writes) {
            write();
        } else if (kind < 40) {
            get();
        } else if (kind < 43) {
            get_several();
        } else if (kind < 46) {
            text << "snapshot " << snapshots.size();
            snapshots.push_back(db.GetSnapshot());
        } else if (kind < 47 && !snapshots.empty()) {
            text << "release the last snapshot";
            db.ReleaseSnapshot(snapshots.back());
            snapshots.pop_back();
        } else if (kind < 52 || walks.empty()) {
            open();
        } else {
            const auto walk = std::next(walks.begin(), long(below(walks.size())));
            kind < 56 ? close(walk) : move(*walk);
        }
    }

    /* Adds a change to @batch. If @is_direct, it also makes it by the database's method. */
    void change(rocksdb::WriteBatch &batch, bool is_direct)
    {
        const size_t kind = below(100), family = some_family();
        rocksdb::ColumnFamilyHandle *handle = handles[family];
        std::string keys[2] = {some_key()};
        bool is_ok = false;
        if (kind < 70) {
            const std::string value = below(10) == 0 ? "" : std::to_string(below(10000));
            text << "put " << family << ':' << keys[0] << '=' << value;
            is_ok = batch.Put(handle, keys[0], value).ok() &&
                    (!is_direct || db.Put({}, handle, keys[0], value).ok());
        } else if (kind < 93) {
            text << "delete " << family << ':' << keys[0];
            is_ok = batch.Delete(handle, keys[0]).ok() &&
                    (!is_direct || db.Delete({}, handle, keys[0]).ok());
        } else {
            some_range(family, keys);
            text << "delete " << family << ':' << keys[0] << ".." << keys[1];
            is_ok = batch.DeleteRange(handle, keys[0], keys[1]).ok() &&
                    (!is_direct || db.DeleteRange({}, handle, keys[0], keys[1]).ok());
        }
        text << (is_ok ? "; " : " fails; ");
    }

    void write()
    {
        rocksdb::WriteBatch batch;
        if (below(3) != 0) {
            change(batch, true);
        } else {
            for (size_t n = below(6); n > 0; n--) {
                change(batch, false);
            }
            batch.PutLogData("note").PermitUncheckedError();
            text << "batch " << db.Write({}, &batch).ToString();
        }
        if (shown != nullptr) {
            batch.Iterate(shown).PermitUncheckedError();
        }
    }

    void print(const Slice &key, const rocksdb::Status &status, const Slice &value)
    {
        text << key.ToString() << '=' << (status.ok() ? value.ToString() : status.ToString())
             << ' ';
    }

    void get()
    {
        const rocksdb::ReadOptions options = some_options();
        const size_t family = some_family();
        const std::string key = some_key();
        std::string value = "stale";
        text << "get " << family << ':';
        const rocksdb::Status status = db.Get(options, handles[family], key, &value);
        print(key, status, value);
    }

    void get_several()
    {
        const rocksdb::ReadOptions options = some_options();
        const size_t n = below(10) == 0 ? 1 + below(80) : 3;
        std::vector<std::string> bytes(n), values;
        Handles of_keys(n);
        for (size_t i = 0; i < n; i++) {
            bytes[i] = some_key();
            of_keys[i] = handles[some_family()];
        }
        const std::vector<Slice> keys(bytes.begin(), bytes.end());
        const auto statuses = db.MultiGet(options, of_keys, keys, &values);
        std::vector<rocksdb::PinnableSlice> pinned(2 * n);
        std::vector<rocksdb::Status> of_pinned(2 * n);
        db.MultiGet(options, handles[favourite], n, keys.data(), &pinned[0], &of_pinned[0]);
        db.MultiGet(options, n, of_keys.data(), keys.data(), &pinned[n], &of_pinned[n]);
        text << "get several ";
        for (size_t i = 0; i < n; i++) {
            print(keys[i], statuses[i], values[i]);
            print(keys[i], of_pinned[i], pinned[i]);
            print(keys[i], of_pinned[n + i], pinned[n + i]);
        }
    }

    void draw_bounds(Walk &walk)
    {
        some_range(walk.family, walk.bounds);
        walk.lower = walk.bounds[0];
        walk.upper = walk.bounds[1];
        text << (walk.options.iterate_lower_bound != nullptr ? walk.bounds[0] : "(open)") << ".."
             << (walk.options.iterate_upper_bound != nullptr ? walk.bounds[1] : "(open)") << ' ';
    }

    void open()
    {
        Walk &walk = walks.emplace_back();
        walk.number = n_walks++;
        walk.family = some_family();
        rocksdb::ReadOptions &options = walk.options = some_options();
        options.iterate_lower_bound = below(3) == 0 ? &walk.lower : nullptr;
        options.iterate_upper_bound = below(3) == 0 ? &walk.upper : nullptr;
        options.pin_data = below(4) == 0;
        /* With neither of these two, RocksDB does not define what lies beyond the prefix. */
        options.prefix_same_as_start = below(2) == 0;
        options.total_order_seek = !options.prefix_same_as_start;
        text << "iterator " << walk.number << " on " << walk.family
             << (options.prefix_same_as_start ? " within a prefix " : " ");
        draw_bounds(walk);
        walk.pair.reset(db.NewIterator(options, handles[walk.family]));
        text << walk.pair->Valid();
    }

    void close(std::list<Walk>::iterator walk)
    {
        for (const auto &[key, copy] : walk->pinned) {
            text << (key == copy ? "" : "a pinned key has changed");
        }
        walks.erase(walk);
    }

    void seek(Walk &walk)
    {
        const std::string key = some_key();
        switch (below(6)) {
            case 0:
                text << "first";
                return walk.pair->SeekToFirst();
            case 1:
                text << "last";
                return walk.pair->SeekToLast();
            case 2:
            case 3:
                text << "seek " << key;
                return walk.pair->Seek(key);
            default:
                text << "seek back " << key;
                return walk.pair->SeekForPrev(key);
        }
    }

    void move(Walk &walk)
    {
        rocksdb::Iterator &pair = *walk.pair;
        text << "iterator " << walk.number << ' ';
        /* RocksDB 7 refreshes no iterator that has a snapshot, and none keeps its pinned keys. */
        const bool refreshes = below(12) == 0 && !walk.options.snapshot && !walk.options.pin_data;
        if (refreshes) {
            text << "refresh " << pair.Refresh().ToString() << ' ';
        }
        if (refreshes || !pair.Valid() || below(5) == 0) {
            if (below(8) == 0) {
                draw_bounds(walk);
            }
            seek(walk);
            return print(walk);
        }
        /* Writes since the last move must have left the present pair alone. */
        print(walk);
        const bool backward = below(2) == 0;
        for (size_t n = below(4) == 0 ? below(30) : 1; n > 0 && pair.Valid(); n--) {
            text << (backward ? "prev" : "next");
            backward ? pair.Prev() : pair.Next();
            print(walk);
        }
    }

    void print(Walk &walk)
    {
        rocksdb::Iterator &pair = *walk.pair;
        if (!pair.Valid()) {
            text << " -> nothing, " << pair.status().ToString();
            return;
        }
        text << " -> ";
        print(pair.key(), pair.status(), pair.value());
        std::string is_pinned;
        if (walk.options.pin_data &&
            pair.GetProperty("rocksdb.iterator.is-key-pinned", &is_pinned).ok() &&
            is_pinned == "1") {
            walk.pinned.emplace_back(pair.key(), pair.key().ToString());
        }
    }
};
