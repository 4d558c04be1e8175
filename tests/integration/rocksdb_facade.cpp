/* SPDX-License-Identifier: Apache-2.0 */
/* This program of test_rocksdb_facade.py tries rocks::DB without a cluster. Its argument names a case, and its
 * last line is "works" if that has passed.
 *
 *     usage: rocksdb-facade CASE [SEED COMMANDS] */
#include "rocksdb_families.hpp"
#include "rocksdb_lone_engine.hpp"
#include "rocksdb_random_calls.hpp"

#include <raftguard/rocksdb_db.hpp>

#include <rocksdb/utilities/checkpoint.h>
#include <rocksdb/utilities/transaction_db.h>
#include <rocksdb/utilities/write_batch_with_index.h>

#include <fstream>

namespace {

using rocksdb::Slice;
using rocksdb::Status;
using Iterator = std::unique_ptr<rocksdb::Iterator>;
using Names = rocksdb::DB::Properties;
using Command = std::function<void(rocks::Transaction &)>;

#define REQUIRE(condition) require(condition, #condition)

uint64_t hash_of_pair(std::string_view key, std::string_view value)
{
    return rocks::detail::mix(rocks::detail::mix(1, key), value);
}

struct Member : LoneEngine
{
    rocks::DB db{store};
    Command command;

    explicit Member(bool hashes_content = false)
    {
        store.setup.families = three_families(rocks::family_options());
        store.setup.content_hash = hashes_content ? hash_of_pair : nullptr;
        store.setup.apply = [this](rocks::Transaction &t, std::string_view) { command(t); };
    }

    explicit Member(const char *dir, bool hashes_content = false) : Member(hashes_content)
    {
        REQUIRE(start(dir));
    }

    ~Member()
    {
        store.close();
    }

    /* Applies @body as the next entry, commits that if it succeeds, and returns the result of apply(). */
    int attempt(const Command &body)
    {
        command = body;
        void *result = nullptr;
        const uint64_t index = mark.index + 1;
        const int rv =
            patiently([&] { return engine->apply(engine->user, index, "", 0, &result); });
        if (rv == 0) {
            mark = {index, 1, 2, 3};
            REQUIRE(engine->commit(engine->user, &mark) == 0);
        }
        return rv;
    }

    void run(const std::function<void()> &body)
    {
        REQUIRE(attempt([&](rocks::Transaction &) { body(); }) == 0);
    }

    void query(const std::function<void()> &body) const
    {
        REQUIRE(patiently([&] { return store.read([&](rocks::Reader &) { body(); }); }) == 0);
    }

    uint64_t digest() const
    {
        return engine->digest(engine->user);
    }

    /* Returns the value of @key, or else the status. */
    std::string get(const Slice &key, const rocksdb::ReadOptions &options = {})
    {
        std::string value;
        const Status status = db.Get(options, key, &value);
        return status.ok() ? value : status.ToString();
    }
};

bool refuses(const Status &status, const char *name)
{
    return status.IsNotSupported() && status.ToString().find(name) != std::string::npos;
}

/* ---- the same calls on plain RocksDB --------------------------------------------------------- */

/* This computes the digest of the history from a command's writes, as release 0.8 does. */
struct History : rocksdb::WriteBatch::Handler
{
    using Keys = std::map<std::string, std::optional<std::string>, rocks::detail::Order>;
    const Families families = three_families({});
    std::vector<Keys> keys;
    uint64_t digest = 0, sum = 0;

    History()
    {
        for (const auto &family : families) {
            keys.emplace_back(rocks::detail::Order{family.options.comparator});
        }
    }

    uint64_t hash(size_t family, std::string_view key) const
    {
        return rocks::detail::mix(rocks::detail::mix(0, families[family].name), key);
    }

    Status PutCF(uint32_t family, const Slice &key, const Slice &value) override
    {
        keys[family][key.ToString()] = value.ToString();
        return {};
    }

    Status DeleteCF(uint32_t family, const Slice &key) override
    {
        keys[family][key.ToString()].reset();
        return {};
    }

    Status DeleteRangeCF(uint32_t family, const Slice &first, const Slice &end) override
    {
        using rocks::detail::mix;
        Keys &own = keys[family];
        own.erase(own.lower_bound(first.ToString()), own.lower_bound(end.ToString()));
        sum += first != end ? mix(mix(hash(family, first.ToString()), end.ToString())) : 0;
        return {};
    }

    void end_command()
    {
        using rocks::detail::mix;
        for (size_t family = 0; family < keys.size(); family++) {
            for (const auto &[key, value] : keys[family]) {
                sum += value ? mix(hash(family, key), *value) : hash(family, key);
            }
            keys[family].clear();
        }
        digest = sum != 0 ? mix(digest) + sum : digest;
        sum = 0;
    }
};

struct Plain
{
#if RGUARD_ROCKSDB_SINCE(10, 0)
    std::unique_ptr<rocksdb::DB> db;
#else
    rocksdb::DB *db = nullptr;
#endif
    Handles handles;

    Plain()
    {
        rocksdb::DBOptions options;
        options.create_if_missing = options.create_missing_column_families = true;
        rocksdb::ColumnFamilyOptions small;
        small.write_buffer_size = 64 << 10; /* Erased ranges make a large memtable slow. */
        REQUIRE(rocksdb::DB::Open(options, "plain", three_families(small), &handles, &db).ok());
    }

    ~Plain()
    {
        for (rocksdb::ColumnFamilyHandle *handle : handles) {
            delete handle;
        }
        const std::unique_ptr<rocksdb::DB> closed(std::move(db));
    }

    uint64_t digest_of_content() const
    {
        uint64_t sum = 0;
        rocksdb::ReadOptions all;
        all.total_order_seek = true;
        for (rocksdb::ColumnFamilyHandle *handle : handles) {
            const Iterator pair(db->NewIterator(all, handle));
            for (pair->SeekToFirst(); pair->Valid(); pair->Next()) {
                sum += hash_of_pair(pair->key().ToStringView(), pair->value().ToStringView());
            }
        }
        return sum;
    }
};

void require_same(const std::string &found, const std::string &expected)
{
    const auto at = std::mismatch(found.begin(), found.end(), expected.begin(), expected.end());
    if (found != expected) {
        std::cerr << found.substr(0, found.find('\n', size_t(at.first - found.begin())))
                  << "\nbut plain RocksDB goes on with: " << std::string(at.second, expected.end());
        end("fails: a result differs from plain RocksDB's");
    }
}

/* With an odd @seed the digest is of the content, and the first family has the adapter's record. */
void random_calls(uint32_t seed, int n_commands)
{
    const bool hashes_content = seed % 2 != 0;
    Member member("first", hashes_content);
    const Handles handles = member.db.families();
    Plain plain;
    History history;
    std::mt19937 draw(seed);
    for (int i = 0; i < n_commands; i++) {
        const auto calls = draw();
        const bool is_command = draw() % 5 != 0;
        std::string found;
        const auto on_facade = [&] {
            found = RandomCalls(member.db, handles, calls, is_command).run();
        };
        is_command ? member.run(on_facade) : member.query(on_facade);
        require_same(found,
                     RandomCalls(*plain.db, plain.handles, calls, is_command, &history).run());
        history.end_command();
        REQUIRE(member.digest() == (hashes_content ? plain.digest_of_content() : history.digest));
        const auto chance = draw() % 300;
        const Slice first = "b", last = "c";
        if (chance < 4) {
            REQUIRE(member.db.Flush({}).ok());
        } else if (chance < 6) {
            REQUIRE(
                member.db
                    .CompactRange({}, handles[draw() % 3], &first, chance == 4 ? &last : nullptr)
                    .ok());
        } else if (chance < 8 && is_command) {
            member.send_to(member);
        }
    }
}

/* ---- refusals -------------------------------------------------------------------------------- */

void refuses_writes(rocks::DB &db)
{
    rocksdb::WriteBatch batch;
    REQUIRE(batch.Put("k", "v").ok());
    REQUIRE(refuses(db.Write({}, &batch), "Write"));
    REQUIRE(refuses(db.Put({}, "k", "v"), "Put"));
    REQUIRE(refuses(db.Delete({}, "k"), "Delete"));
    REQUIRE(refuses(db.SingleDelete({}, "k"), "SingleDelete"));
    REQUIRE(refuses(db.DeleteRange({}, db.family(1), "z", "a"), "DeleteRange"));
}

void refuses_reads(rocks::DB &db)
{
    std::string value;
    std::vector<std::string> values;
    REQUIRE(refuses(db.Get({}, "k", &value), "Get"));
    REQUIRE(refuses(db.MultiGet({}, {"k"}, &values)[0], "MultiGet"));
    REQUIRE(refuses(Iterator(db.NewIterator({}))->status(), "NewIterator"));
}

void refuses_upkeep(rocks::DB &db)
{
    uint64_t number = 1;
    rocksdb::TablePropertiesCollection tables;
    const rocksdb::Range all("", "z");
    REQUIRE(refuses(db.CompactRange({}, nullptr, nullptr), "CompactRange"));
    REQUIRE(refuses(db.Flush({}), "Flush"));
    REQUIRE(refuses(db.GetPropertiesOfAllTables(&tables), "GetPropertiesOfAllTables"));
    REQUIRE(!db.GetIntProperty(Names::kNumLiveVersions, &number) && number == 0);
    REQUIRE(refuses(db.GetApproximateSizes(&all, 1, &number), "GetApproximateSizes"));
    REQUIRE(db.GetLatestSequenceNumber() == 0 && db.GetName().empty());
}

void refuses_the_rest(rocks::DB &db)
{
    rocksdb::ColumnFamilyHandle *handle = nullptr;
    REQUIRE(refuses(db.Merge({}, "k", "v"), "Merge"));
    REQUIRE(refuses(db.Put({}, "k", "time", "v"), "Put"));
    REQUIRE(refuses(db.CreateColumnFamily({}, "new", &handle), "CreateColumnFamily"));
    REQUIRE(refuses(db.DropColumnFamily(db.family(1)), "DropColumnFamily"));
    REQUIRE(refuses(db.IngestExternalFile({"a.sst"}, {}), "IngestExternalFile"));
    REQUIRE(refuses(db.SetOptions({{"ttl", "1"}}), "SetOptions"));
    REQUIRE(refuses(db.Resume(), "Resume"));
    rocksdb::Checkpoint *checkpoint = nullptr;
    REQUIRE(rocksdb::Checkpoint::Create(&db, &checkpoint).ok());
    REQUIRE(refuses(checkpoint->CreateCheckpoint("copy"), "GetLiveFilesStorageInfo"));
    delete checkpoint;
}

void refuses_read_options(Member &member)
{
    const Slice time = "12345678";
#define REFUSES(option, setting)                                                       \
    {                                                                                  \
        rocksdb::ReadOptions options;                                                  \
        options.option = setting;                                                      \
        REQUIRE(member.get("k", options).find(#option) != std::string::npos);          \
        REQUIRE(refuses(Iterator(member.db.NewIterator(options))->status(), #option)); \
    }
    REFUSES(read_tier, rocksdb::kPersistedTier)
    REFUSES(deadline, std::chrono::hours(1))
    REFUSES(io_timeout, std::chrono::hours(1))
    REFUSES(tailing, true)
    REFUSES(table_filter, [](const auto &) { return false; })
    REFUSES(timestamp, &time)
    REFUSES(iter_start_ts, &time)
    REFUSES(ignore_range_deletions, true)
    REFUSES(max_skippable_internal_keys, 5)
    REFUSES(value_size_soft_limit, 5)
}

void refusals()
{
    Member member("first"), other("second");
    rocks::DB &db = member.db;
    member.run([&] { REQUIRE(db.Put({}, "k", "kept").ok()); });
    const uint64_t digest = member.digest();
    refuses_reads(db);
    refuses_writes(db);
    refuses_the_rest(db);
    const auto in_both = [&] {
        refuses_upkeep(db);
        refuses_the_rest(db);
        refuses_read_options(member);
        refuses_reads(other.db);
        refuses_writes(other.db);
        refuses_upkeep(other.db);
        std::thread([&] { refuses_reads(db), refuses_writes(db); }).join();
        rocksdb::WriteBatch only_log;
        REQUIRE(only_log.PutLogData("note").ok() && db.Write({}, &only_log).ok());
    };
    member.run(in_both);
    member.query(in_both);
    member.query([&] { refuses_writes(db); });
    member.run([&] { member.query([&] { refuses_writes(db); }); });
    member.query([&] { REQUIRE(member.get("k") == "kept"); });
    REQUIRE(member.digest() == digest);
}

void bad_batches()
{
    Member member("first", true), wider;
    wider.store.setup.families.emplace_back("fourth", rocksdb::ColumnFamilyOptions());
    const auto write = [&](const std::function<Status(rocksdb::WriteBatch &)> &add,
                           const rocksdb::WriteOptions &options = {}) {
        rocksdb::WriteBatch batch;
        REQUIRE(batch.Put("k", "v").ok() && add(batch).ok());
        return member.db.Write(options, &batch);
    };
    const auto to_fourth = [&](auto &batch) { return batch.Put(wider.db.family(3), "a", "b"); };
    member.run([&] {
        REQUIRE(refuses(write([](auto &batch) { return batch.Merge("a", "b"); }), "Merge"));
        const auto entity = [&](auto &batch) {
            return batch.PutEntity(member.db.family(0), "a", {{"b", "c"}});
        };
        REQUIRE(refuses(write(entity), "PutEntity"));
        REQUIRE(write([](auto &batch) { return batch.DeleteRange("b", "a"); }).IsInvalidArgument());
        REQUIRE(write([](auto &batch) { return batch.Put(" digest", ""); }).IsInvalidArgument());
        REQUIRE(write(to_fourth).IsInvalidArgument());
        REQUIRE(member.db.Put({}, wider.db.family(3), "a", "b").IsInvalidArgument());
    });
    REQUIRE(member.digest() == 0);
    rocksdb::WriteOptions lenient;
    lenient.ignore_missing_column_families = true;
    member.run([&] { REQUIRE(write(to_fourth, lenient).ok()); });
    REQUIRE(member.digest() == hash_of_pair("k", "v"));
}

/* ---- lifetimes ------------------------------------------------------------------------------- */

void is_dead(rocksdb::Iterator &pair)
{
    REQUIRE(!pair.Valid() && pair.key().empty() && pair.value().empty());
    pair.Next();
    REQUIRE(refuses(pair.Refresh(), "Iterator"));
    pair.SeekToFirst();
    REQUIRE(!pair.Valid() && refuses(pair.status(), "Iterator"));
}

void refreshes()
{
    Member member("first");
    member.run([&] {
        rocksdb::ReadOptions options;
        REQUIRE(member.db.Put({}, "k", "old").ok());
        options.snapshot = member.db.GetSnapshot();
        const Iterator pair(member.db.NewIterator(options));
        const auto first = [&] { return pair->SeekToFirst(), pair->value(); };
        REQUIRE(member.db.Put({}, "k", "new").ok() && first() == "old");
        REQUIRE(pair->Refresh().ok() && !pair->Valid() && first() == "new");
#if RGUARD_ROCKSDB_SINCE(8, 7)
        REQUIRE(pair->Refresh(options.snapshot).ok() && first() == "old");
#endif
        member.db.ReleaseSnapshot(options.snapshot);
    });
}

/* Returns how often @body has compared two keys, in a command of a member that has 1,000 pairs. */
size_t n_comparisons(const char *dir, const std::function<void(rocks::DB &)> &body)
{
    struct Counting : ByLength
    {
        int Compare(const Slice &a, const Slice &b) const override
        {
            count++;
            return ByLength::Compare(a, b);
        }
        mutable std::atomic<size_t> count = 0;
    };
    static Counting order;
    Member member;
    member.store.setup.families[0].options.comparator = &order;
    REQUIRE(member.start(dir));
    member.run([&] {
        for (int i = 1000; i < 2000; i++) {
            REQUIRE(member.db.Put({}, std::to_string(i), "v").ok());
        }
    });
    /* A search of a memtable takes a random number of comparisons. */
    REQUIRE(member.db.Flush({}).ok());
    size_t counted = 0;
    member.run([&] {
        order.count = 0;
        body(member.db);
        counted = order.count;
    });
    std::cerr << dir << ": " << counted << " comparisons\n";
    return counted;
}

void cheap_ranges()
{
    const auto many = [](rocks::DB &db) {
        std::string value;
        for (int i = 3000; i < 5000; i += 2) {
            REQUIRE(
                db.DeleteRange({}, db.family(0), std::to_string(i), std::to_string(i + 1)).ok());
        }
        const Iterator pair(db.NewIterator({}));
        for (pair->SeekToFirst(); pair->Valid(); pair->Next()) {
            REQUIRE(db.Get({}, pair->key(), &value).ok());
        }
    };
    const auto wide = [](rocks::DB &db) {
        REQUIRE(db.DeleteRange({}, db.family(0), "1001", "1999").ok());
        const Iterator pair(db.NewIterator({}));
        REQUIRE((pair->Seek("1001"), pair->key() == "1999"));
        REQUIRE((pair->Prev(), pair->key() == "1000"));
    };
    REQUIRE(n_comparisons("first", many) < 200000);
    /* A step over each erased key, in both directions, would take at least 1,996. */
    REQUIRE(n_comparisons("second", wide) < 1500);
}

void kept_too_long()
{
    Member member("first");
    member.run([&] { REQUIRE(member.db.Put({}, "k", "v").ok()); });
    std::vector<Iterator> iterators;
    std::vector<const rocksdb::Snapshot *> snapshots = {member.db.GetSnapshot()};
    const auto all_are_dead = [&] {
        for (const Iterator &pair : iterators) {
            is_dead(*pair);
        }
        rocksdb::ReadOptions options;
        for (const rocksdb::Snapshot *snapshot : snapshots) {
            options.snapshot = snapshot;
            REQUIRE(refuses(Iterator(member.db.NewIterator(options))->status(), "snapshot"));
            REQUIRE(member.get("k", options).find("snapshot") != std::string::npos);
        }
    };
    const auto keep = [&](rocks::Reader &reader) {
        all_are_dead();
        snapshots.push_back(member.db.GetSnapshot());
        Iterator given_away(member.db.NewIterator({}));
        rocksdb::Iterator &pair = *iterators.emplace_back(reader.iterator());
        given_away->SeekToFirst();
        pair.SeekToFirst();
        std::thread([&] { is_dead(pair), given_away.reset(); }).join();
        REQUIRE(pair.Valid() && pair.key() == "k" && pair.status().ok());
    };
    REQUIRE(member.attempt(keep) == 0 && member.store.read(keep) == 0);
    member.send_to(member);
    member.run(all_are_dead);
    member.store.close();
    is_dead(*iterators[0]);
    for (const rocksdb::Snapshot *snapshot : snapshots) {
        member.db.ReleaseSnapshot(snapshot);
    }
}

size_t n_threads()
{
    return rocks::detail::files_in("/proc/self/task").size();
}

void owned_as_usual()
{
    Member member;
    std::unique_ptr<rocksdb::DB> db = std::make_unique<rocks::DB>(member.store);
    const Handles handles = static_cast<rocks::DB &>(*db).families();
    /* The kernel lists a thread for a moment after it has been joined. */
    patiently([] { return n_threads() == 1 ? 0 : RGUARD_ENOTNOW; });
    REQUIRE(handles[2]->GetID() == 2 && handles[2]->GetName() == "prefixed");
    REQUIRE(db->CompactRange({}, nullptr, nullptr).IsTryAgain());
    REQUIRE(member.start("first"));
    member.run([&] { REQUIRE(db->Put({}, handles[0], "k", "v").ok()); });
    REQUIRE(db->SyncWAL().ok() && db->DestroyColumnFamilyHandle(handles[0]).ok());
    delete handles[1];
    REQUIRE(db->Close().ok());
    db.reset();
    member.query([&] {
        rocksdb::WriteBatchWithIndex batch(rocksdb::BytewiseComparator(), 0, true);
        REQUIRE(batch.Put("l", "w").ok());
        const Iterator pair(batch.NewIteratorWithBase(member.db.NewIterator({})));
        pair->SeekToLast();
        pair->Prev();
        REQUIRE(pair->Valid() && pair->value() == "v");
    });
}

/* ---- errors ---------------------------------------------------------------------------------- */

void ignored_errors()
{
    Member member;
    /* A compaction that met the damage first would fail every call before its body. */
    member.store.setup.families[0].options.disable_auto_compactions = true;
    REQUIRE(member.start("first"));
    member.run([&] { REQUIRE(member.db.Put({}, "k", std::string(100, 'v')).ok()); });
    REQUIRE(member.db.Flush({}).ok());
    rocksdb::ColumnFamilyMetaData tree;
    member.db.GetColumnFamilyMetaData(&tree);
    const auto &table = tree.levels.at(0).files.at(0);
    std::fstream(table.db_path + table.name) << "damage";
    const uint64_t digest = member.digest();
    rocksdb::ReadOptions careless;
    careless.verify_checksums = false;
    std::vector<std::string> values;
    const std::function<void()> reads[] = {
        [&] { member.get("k", careless); },
        [&] { REQUIRE(member.db.MultiGet(careless, {"before", "k"}, &values)[1].IsCorruption()); },
        [&] { Iterator(member.db.NewIterator(careless))->SeekToLast(); },
    };
    for (const auto &read : reads) {
        int n_returns = 0;
        const auto body = [&](rocks::Reader &) {
            member.db.Put({}, "before", "").PermitUncheckedError();
            read();
            n_returns += member.get("before").find("Corruption") == 0;
        };
        REQUIRE(member.attempt(body) == RGUARD_ECORRUPT && member.digest() == digest);
        REQUIRE(member.store.read(body) == RGUARD_ECORRUPT && n_returns == 2);
    }
}

/* ---- upkeep ---------------------------------------------------------------------------------- */

void frees_space()
{
    Member member("first");
    rocks::DB &db = member.db;
    const rocksdb::Range of_b("b", "c");
    const auto bytes = [&] {
        uint64_t size = 0;
        REQUIRE(db.GetApproximateSizes(&of_b, 1, &size).ok());
        return size;
    };
    std::mt19937 draw; /* NOLINT(bugprone-random-generator-seed): each run draws the same. */
    for (int i = 0; i < 200; i++) {
        std::string value(1000, ' ');
        std::generate(value.begin(), value.end(), [&] { return char(draw()); });
        member.run([&] { REQUIRE(db.Put({}, "b" + std::to_string(i), value).ok()); });
    }
    std::string text;
    REQUIRE(db.Flush({}).ok() && bytes() > 150000 && db.GetLatestSequenceNumber() >= 200);
    REQUIRE(db.GetProperty(Names::kEstimateNumKeys, &text) && text == "200");
    REQUIRE(!db.GetProperty(db.family(1), Names::kEstimateNumKeys, &text));
    REQUIRE(db.CompactRange({}, db.family(1), nullptr, nullptr).ok());
    member.run([&] { REQUIRE(db.DeleteRange({}, db.family(0), "b", "c").ok()); });
    const Slice first = "b", last = "c";
    rocksdb::CompactRangeOptions fully;
    fully.bottommost_level_compaction = rocksdb::BottommostLevelCompaction::kForce;
    REQUIRE(db.CompactRange(fully, &first, &last).ok() && bytes() < 5000);
}

/* Compactions wait in this until they are let go. */
struct Gate : rocksdb::EventListener
{
    std::atomic<bool> is_reached = false, is_open = false;

    void OnSubcompactionBegin(const rocksdb::SubcompactionJobInfo &) override
    {
        is_reached = true;
        patiently([&] { return is_open ? 0 : RGUARD_ENOTNOW; });
    }
};

/* Commands go on beside a compaction that needs no flush, and a load cancels it. */
void long_compaction()
{
    Member member;
    const auto gate = std::make_shared<Gate>();
    member.store.setup.options.listeners = {gate};
    REQUIRE(member.start("first"));
    for (int i = 0; i < 2; i++) {
        member.run([&] { REQUIRE(member.db.Put({}, "a", "v").ok()); });
        member.run([&] { REQUIRE(member.db.Put({}, "b", "v").ok()); });
        REQUIRE(member.db.Flush({}).ok());
    }
    Status outcome;
    const Slice first = "a", last = "c";
    std::thread compaction([&] { outcome = member.db.CompactRange({}, &first, &last); });
    patiently([&] { return gate->is_reached ? 0 : RGUARD_ENOTNOW; });
    member.run([&] { REQUIRE(member.db.Put({}, "z", "v").ok()); });
    std::thread opener([&] {
        patiently([&] { return member.db.ResetStats().IsTryAgain() ? 0 : RGUARD_ENOTNOW; });
        gate->is_open = true;
    });
    const rguard_load empty = {};
    REQUIRE(member.engine->load(member.engine->user, &empty) == 0);
    compaction.join();
    opener.join();
    REQUIRE(outcome.IsIncomplete() || outcome.IsShutdownInProgress());
}

/* Each entry writes its index to all families, while other threads flush, compact and ask for properties. */
void beside_loads()
{
    Member member("first");
    rocks::DB &db = member.db;
    std::atomic<bool> is_over = false;
    std::atomic<int> n_done[3] = {};
    const Slice first = "a", last = "z";
    const std::function<Status()> works[] = {
        [&] {
            return db.CompactRange({}, db.family(size_t(n_done[0] % 3)), &first,
                                   n_done[0] % 2 ? &last : nullptr);
        },
        [&] { return db.Flush({}); },
        [&] {
            std::string text;
            return db.GetProperty(db.family(2), Names::kStats, &text) ? Status()
                                                                      : Status::TryAgain();
        },
    };
    std::vector<std::thread> threads;
    for (size_t i = 0; i < 3; i++) {
        threads.emplace_back([&, i] {
            for (; !is_over; usleep(3000)) {
                const Status status = works[i]();
                n_done[i] += status.ok();
                require(status.ok() || status.IsTryAgain() || status.IsShutdownInProgress() ||
                            status.IsIncomplete(),
                        status.ToString().c_str());
            }
        });
    }
    const auto count = [&] {
        for (rocksdb::ColumnFamilyHandle *family : db.families()) {
            std::string value = "0";
            /* So many flushes stall the writes, and the entry is then repeated. */
            if (db.Get({}, family, "index", &value).IsTryAgain()) {
                return;
            }
            REQUIRE(member.mark.index == 0 || value == std::to_string(member.mark.index));
            REQUIRE(db.Put({}, family, "index", std::to_string(member.mark.index + 1)).ok());
        }
    };
    const rguard_load empty = {};
    for (int loads = 0; loads < 15 || n_done[0] < 15 || n_done[1] < 15 || n_done[2] < 15; loads++) {
        for (int i = 0; i < 20; i++, usleep(500)) {
            member.run(count);
        }
        REQUIRE(member.engine->load(member.engine->user, &empty) == 0);
        member.mark = {};
    }
    member.store.close();
    is_over = true;
    std::for_each(threads.begin(), threads.end(), std::mem_fn(&std::thread::join));
    REQUIRE(works[0]().IsTryAgain() && works[1]().IsTryAgain());
}

/* ---- functions of RocksDB that take any database for its own --------------------------------- */

void cancel_work()
{
    Member member("first");
    rocksdb::CancelAllBackgroundWork(&member.db, true);
}

void transactions()
{
    Member member("first");
    rocksdb::TransactionDB *wrapped = nullptr;
    rocksdb::TransactionDB::WrapDB(&member.db, {}, {}, member.db.families(), &wrapped)
        .PermitUncheckedError();
}

}  // namespace

int main(int argc, char **argv)
{
    alarm(100); /* A deadlock must not outlast the test. */
    try {
        const std::map<std::string, std::function<void()>> cases = {
            {"random_calls",
             [&] { random_calls(uint32_t(std::stoul(argv[2])), std::stoi(argv[3])); }},
            {"refusals", refusals},
            {"bad_batches", bad_batches},
            {"kept_too_long", kept_too_long},
            {"refreshes", refreshes},
            {"cheap_ranges", cheap_ranges},
            {"owned_as_usual", owned_as_usual},
            {"ignored_errors", ignored_errors},
            {"frees_space", frees_space},
            {"long_compaction", long_compaction},
            {"beside_loads", beside_loads},
            {"cancel_work", cancel_work},
            {"transactions", transactions},
        };
        cases.at(argc > 1 ? argv[1] : "")();
        end("works");
    } catch (...) {
        return 1;
    }
}
