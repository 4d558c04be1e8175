/* SPDX-License-Identifier: Apache-2.0 */
/* This benchmark times the calls of rocks::DB and of the adapter beside plain RocksDB, without a cluster.
 * docs/reference/performance.md has its method and its results.
 *
 *     usage: rguard-bench-facade NEW_FOLDER [TEXT [ROUNDS]]     runs the rows whose names have that text */
#include "../../integration/rocksdb_lone_engine.hpp"

#include <raftguard/rocksdb_db.hpp>

#include <array>
#include <random>
#include <span>

namespace {

using rocksdb::Slice;
using Iterator = std::unique_ptr<rocksdb::Iterator>;
using Names = rocksdb::DB::Properties;

/* A call reaches at most so many keys beyond the one that it is given. */
constexpr size_t N_KEYS = 20000, REACH = 1000;
std::vector<std::string> keys, absent_keys, values;

void must(const rocksdb::Status &status)
{
    if (!status.ok()) {
        end("fails: " + status.ToString());
    }
}

/* A side is one of the two databases. Its calls take the number of a key. */
struct Side
{
    rocksdb::DB &db;
    /* These are null on plain RocksDB, and outside a query or a command. */
    rocks::Reader *reader = nullptr;
    rocks::Transaction *transaction = nullptr;
    rocksdb::ReadOptions reading = rocks::detail::read_options();
    rocksdb::WriteOptions writing = {};
    Iterator kept = {};

    Iterator iterator() const
    {
        return Iterator(db.NewIterator(reading));
    }

    void get(size_t k, const rocksdb::ReadOptions &options) const
    {
        std::string value;
        must(db.Get(options, keys[k], &value));
    }

    void put(size_t k) const
    {
        must(db.Put(writing, keys[k], values[k]));
    }

    void erase_range(const Slice &first, const Slice &end) const
    {
        must(db.DeleteRange(writing, db.DefaultColumnFamily(), first, end));
    }
};

/* ---- the calls ------------------------------------------------------------------------------- */

void walk(rocksdb::Iterator &pair, size_t steps, bool backward)
{
    for (size_t i = 0; i < steps; i++) {
        require(pair.Valid() && pair.key().size() < pair.value().size(), "a pair");
        backward ? pair.Prev() : pair.Next();
    }
}

template <size_t STEPS, bool BACKWARD>
void seek_and_walk(Side &side, size_t k)
{
    const Iterator pair = side.iterator();
    pair->Seek(keys[k]);
    walk(*pair, STEPS, BACKWARD);
}

template <size_t N, size_t APART>
void get_several(Side &side, size_t k)
{
    std::array<Slice, N> wanted;
    std::array<rocksdb::PinnableSlice, N> found;
    std::array<rocksdb::Status, N> statuses;
    for (size_t i = 0; i < N; i++) {
        wanted[i] = keys[k + i * APART];
    }
    side.db.MultiGet(side.reading, side.db.DefaultColumnFamily(), N, wanted.data(), found.data(),
                     statuses.data());
    std::ranges::for_each(statuses, must);
}

template <size_t N>
void write_batch(Side &side, size_t k)
{
    rocksdb::WriteBatch batch;
    for (size_t i = 0; i < N; i++) {
        const size_t scattered = (k + 7919 * i) % N_KEYS;
        must(batch.Put(keys[scattered], values[scattered]));
    }
    must(side.db.Write(side.writing, &batch));
}

template <size_t STEPS, bool BACKWARD>
void scan(Side &side, size_t k)
{
    const size_t first = BACKWARD ? k - STEPS : k;
    size_t count = 0;
    const auto visit = [&](std::string_view key, std::string_view value) {
        count += key.size() < value.size();
        return true;
    };
    if (side.reader != nullptr) {
        side.reader->scan({keys[first], keys[first + STEPS], BACKWARD}, visit);
    } else {
        const Slice lower = keys[first], upper = keys[first + STEPS];
        rocksdb::ReadOptions bounded;
        bounded.fill_cache = false;
        bounded.iterate_lower_bound = &lower;
        bounded.iterate_upper_bound = &upper;
        const Iterator pair(side.db.NewIterator(bounded));
        BACKWARD ? pair->SeekToLast() : pair->SeekToFirst();
        while (pair->Valid() && visit(pair->key().ToStringView(), pair->value().ToStringView())) {
            BACKWARD ? pair->Prev() : pair->Next();
        }
    }
    require(count == STEPS, "a scan");
}

enum class Kind : uint64_t { READ, WRITE, UPKEEP, UPKEEP_AFTER_WRITES };

struct Row
{
    const char *name;
    Kind kind;
    /* A turn has so many calls, and so has a large command or query. */
    size_t n_calls;
    void (*call)(Side &, size_t k);
    /* A listener of the program keeps commands from sharing a write, as its comparator does. */
    bool has_listener = false;
};

/* clang-format off */
const Row ROWS[] = {
    {"Get", Kind::READ, 4000, [](Side &s, size_t k) { s.get(k, s.reading); }},
    {"Get, where plain RocksDB fills its cache", Kind::READ, 4000, [](Side &s, size_t k) { s.get(k, {}); }},
    {"Get into a PinnableSlice", Kind::READ, 4000, [](Side &s, size_t k) {
        rocksdb::PinnableSlice value;
        must(s.db.Get(s.reading, s.db.DefaultColumnFamily(), keys[k], &value));
    }},
    {"Get of an absent key", Kind::READ, 4000, [](Side &s, size_t k) {
        std::string value;
        require(s.db.Get(s.reading, absent_keys[k], &value).IsNotFound(), "no value");
    }},
    {"KeyMayExist", Kind::READ, 4000, [](Side &s, size_t k) {
        std::string value;
        require(s.db.KeyMayExist(s.reading, keys[k], &value), "a key");
    }},
    {"MultiGet of 100 neighbours", Kind::READ, 200, get_several<100, 1>},
    {"MultiGet of 10 distant keys", Kind::READ, 400, get_several<10, 100>},
    {"MultiGet of 10 keys into strings", Kind::READ, 400, [](Side &s, size_t k) {
        std::vector<std::string> found;
        std::ranges::for_each(s.db.MultiGet(s.reading, {&keys[k], &keys[k + 10]}, &found), must);
    }},
    {"GetSnapshot, Get, ReleaseSnapshot", Kind::READ, 4000, [](Side &s, size_t k) {
        rocksdb::ReadOptions options = s.reading;
        options.snapshot = s.db.GetSnapshot();
        s.get(k, options);
        s.db.ReleaseSnapshot(options.snapshot);
    }},
    {"Seek, 10 Next", Kind::READ, 1000, seek_and_walk<10, false>},
    {"Seek, 10 Prev", Kind::READ, 1000, seek_and_walk<10, true>},
    {"Seek, 1000 Next", Kind::READ, 50, seek_and_walk<1000, false>},
    {"Seek, 1000 Prev", Kind::READ, 50, seek_and_walk<1000, true>},
    {"SeekForPrev, 10 Prev", Kind::READ, 1000, [](Side &s, size_t k) {
        const Iterator pair = s.iterator();
        pair->SeekForPrev(keys[k]);
        walk(*pair, 10, true);
    }},
    {"NewIterators, SeekToFirst, SeekToLast", Kind::READ, 1000, [](Side &s, size_t) {
        std::vector<rocksdb::Iterator *> made;
        must(s.db.NewIterators(s.reading, {s.db.DefaultColumnFamily()}, &made));
        const Iterator pair(made[0]);
        pair->SeekToFirst();
        pair->SeekToLast();
        require(pair->Valid(), "a pair");
    }},
    {"Refresh, Seek", Kind::READ, 1000, [](Side &s, size_t k) {
        s.kept = s.kept ? std::move(s.kept) : s.iterator();
        must(s.kept->Refresh());
        s.kept->Seek(keys[k]);
        require(s.kept->Valid(), "a pair");
    }},
    {"get", Kind::READ, 4000, [](Side &s, size_t k) {
        s.reader ? require(s.reader->get(keys[k]).has_value(), "a value") : s.get(k, s.reading);
    }},
    {"scan of 10", Kind::READ, 1000, scan<10, false>},
    {"scan of 10, backward", Kind::READ, 1000, scan<10, true>},
    {"scan of 1000", Kind::READ, 50, scan<1000, false>},
    {"iterator, Seek, 10 Next", Kind::READ, 1000, [](Side &s, size_t k) {
        const Iterator pair = s.reader ? s.reader->iterator() : s.iterator();
        pair->Seek(keys[k]);
        walk(*pair, 10, false);
    }},
    {"Put", Kind::WRITE, 4000, [](Side &s, size_t k) { s.put(k); }},
    {"Put, with a listener", Kind::WRITE, 4000, [](Side &s, size_t k) { s.put(k); }, true},
    {"Delete", Kind::WRITE, 4000, [](Side &s, size_t k) { must(s.db.Delete(s.writing, keys[k])); }},
    {"SingleDelete", Kind::WRITE, 4000, [](Side &s, size_t k) { must(s.db.SingleDelete(s.writing, absent_keys[k])); }},
    {"DeleteRange", Kind::WRITE, 4000, [](Side &s, size_t k) { s.erase_range(keys[k], keys[k + 1]); }},
    {"Write of 10 pairs", Kind::WRITE, 400, write_batch<10>},
    {"Write of 1000 pairs", Kind::WRITE, 10, write_batch<1000>},
    {"Get, Put", Kind::WRITE, 4000, [](Side &s, size_t k) { s.get(k, s.reading), s.put(k); }},
    {"Get, Put of one key", Kind::WRITE, 4000, [](Side &s, size_t) { s.get(0, s.reading), s.put(0); }},
    {"Put, MultiGet of 100 neighbours", Kind::WRITE, 200, [](Side &s, size_t k) { s.put(k), get_several<100, 1>(s, k); }},
    {"Put, Seek, 10 Next", Kind::WRITE, 1000, [](Side &s, size_t k) { s.put(k), seek_and_walk<10, false>(s, k); }},
    {"Put, Seek, 10 Prev", Kind::WRITE, 1000, [](Side &s, size_t k) { s.put(k), seek_and_walk<10, true>(s, k); }},
    {"DeleteRange, Get", Kind::WRITE, 400, [](Side &s, size_t k) {
        s.erase_range(absent_keys[k], keys[k + 1]);
        s.get(k, s.reading);
    }},
    {"DeleteRange of 1000 pairs, Seek", Kind::WRITE, 10, [](Side &s, size_t k) {
        s.erase_range(keys[k], keys[k + REACH - 1]);
        seek_and_walk<1, false>(s, k);
    }},
    {"4000 DeleteRange, a walk over all", Kind::WRITE, 1, [](Side &s, size_t) {
        for (size_t k = 0; k < 4000; k++) {
            s.erase_range(absent_keys[4 * k], keys[4 * k + 1]);
        }
        seek_and_walk<N_KEYS, false>(s, 0);
    }},
    {"put", Kind::WRITE, 4000, [](Side &s, size_t k) { s.transaction ? s.transaction->put(keys[k], values[k]) : s.put(k); }},
    {"erase", Kind::WRITE, 4000, [](Side &s, size_t k) {
        s.transaction ? s.transaction->erase(keys[k]) : must(s.db.Delete(s.writing, keys[k]));
    }},
    {"erase_range", Kind::WRITE, 4000, [](Side &s, size_t k) {
        s.transaction ? s.transaction->erase_range(keys[k], keys[k + 1]) : s.erase_range(keys[k], keys[k + 1]);
    }},
    {"GetProperty", Kind::UPKEEP, 4000, [](Side &s, size_t) {
        std::string text;
        require(s.db.GetProperty(Names::kLevelStats, &text), "a property");
    }},
    {"GetMapProperty", Kind::UPKEEP, 100, [](Side &s, size_t) {
        std::map<std::string, std::string> all;
        require(s.db.GetMapProperty(Names::kCFStats, &all), "a property");
    }},
    {"GetIntProperty", Kind::UPKEEP, 4000, [](Side &s, size_t) {
        uint64_t number = 0;
        require(s.db.GetIntProperty(Names::kEstimateNumKeys, &number), "a property");
    }},
    {"GetAggregatedIntProperty", Kind::UPKEEP, 4000, [](Side &s, size_t) {
        uint64_t number = 0;
        require(s.db.GetAggregatedIntProperty(Names::kEstimateNumKeys, &number), "a property");
    }},
    {"GetLatestSequenceNumber", Kind::UPKEEP, 4000, [](Side &s, size_t) { require(s.db.GetLatestSequenceNumber() != 0, "a number"); }},
    {"GetApproximateSizes", Kind::UPKEEP, 1000, [](Side &s, size_t k) {
        const rocksdb::Range range(keys[0], keys[k]);
        uint64_t size = 0;
        must(s.db.GetApproximateSizes(&range, 1, &size));
    }},
    {"GetApproximateMemTableStats", Kind::UPKEEP, 4000, [](Side &s, size_t k) {
        uint64_t count = 0, size = 0;
        s.db.GetApproximateMemTableStats({keys[0], keys[k]}, &count, &size);
    }},
    {"GetColumnFamilyMetaData", Kind::UPKEEP, 4000, [](Side &s, size_t) {
        rocksdb::ColumnFamilyMetaData tree;
        s.db.GetColumnFamilyMetaData(&tree);
    }},
    {"GetLiveFilesMetaData", Kind::UPKEEP, 4000, [](Side &s, size_t) {
        std::vector<rocksdb::LiveFileMetaData> tables;
        s.db.GetLiveFilesMetaData(&tables);
    }},
    {"GetPropertiesOfAllTables", Kind::UPKEEP, 4000, [](Side &s, size_t) {
        rocksdb::TablePropertiesCollection tables;
        must(s.db.GetPropertiesOfAllTables(&tables));
    }},
    {"GetPropertiesOfTablesInRange", Kind::UPKEEP, 4000, [](Side &s, size_t k) {
        const rocksdb::Range range(keys[0], keys[k]);
        rocksdb::TablePropertiesCollection tables;
        must(s.db.GetPropertiesOfTablesInRange(s.db.DefaultColumnFamily(), &range, 1, &tables));
    }},
    {"GetOptions", Kind::UPKEEP, 4000, [](Side &s, size_t) { require(s.db.GetOptions().num_levels > 0, "options"); }},
    {"Flush", Kind::UPKEEP_AFTER_WRITES, 1, [](Side &s, size_t) { must(s.db.Flush({})); }},
    {"CompactRange", Kind::UPKEEP_AFTER_WRITES, 1, [](Side &s, size_t) { must(s.db.CompactRange({}, nullptr, nullptr)); }},
};
/* clang-format on */

/* ---- taking turns ---------------------------------------------------------------------------- */

enum class Place { QUERY, COMMAND, ELSEWHERE };

double seconds_on(clockid_t clock)
{
    timespec now = {};
    clock_gettime(clock, &now);
    return double(now.tv_sec) + double(now.tv_nsec) / 1e9;
}

class Bench : LoneEngine {
   public:
    /* NOLINTNEXTLINE(bugprone-random-generator-seed): each run draws the same. */
    Bench(const std::string &folder, size_t rounds, bool has_listener) : n_rounds(rounds)
    {
        if (has_listener) {
            store.setup.options.listeners = {std::make_shared<rocksdb::EventListener>()};
        }
        store.setup.apply = [this](rocks::Transaction &t, std::string_view) {
            ours.reader = ours.transaction = &t;
            make_calls(ours);
        };
        require(start(folder.c_str()), "a start");
        rocksdb::Options options(store.setup.options, rocks::family_options());
        options.create_if_missing = true;
#if RGUARD_ROCKSDB_SINCE(10, 0)
        std::unique_ptr<rocksdb::DB> opened;
#else
        rocksdb::DB *opened = nullptr;
#endif
        must(rocksdb::DB::Open(options, folder + "/plain", &opened));
        plain = std::unique_ptr<rocksdb::DB>(std::move(opened));
    }

    /* Prints the median of the rounds' ratios, and returns the median of plain RocksDB's seconds for a call. */
    double compare(const Row &row, Place place, bool is_large)
    {
        Side theirs{*plain};
        theirs.writing.disableWAL = true;
        std::vector<double> ratios, times;
        for (size_t round = 0; round < n_rounds; round++) {
            std::vector<size_t> drawn(row.n_calls);
            std::ranges::generate(drawn, [&] { return REACH + draw() % (N_KEYS - 3 * REACH); });
            /* Only these calls see what an earlier round has left. */
            if (round == 0 || row.kind == Kind::WRITE || row.kind == Kind::UPKEEP_AFTER_WRITES) {
                fill(theirs, row.kind);
                fill(ours, row.kind);
            }
            double taken[2] = {};
            for (const size_t side : {round % 2, 1 - round % 2}) {
                taken[side] =
                    turn(side == 0 ? theirs : ours, row, place, drawn, is_large ? row.n_calls : 1);
            }
            ratios.push_back(taken[1] / taken[0]);
            times.push_back(taken[0] / double(row.n_calls));
        }
        std::ranges::sort(ratios);
        std::ranges::sort(times);
        printf(" %.2f |", ratios[n_rounds / 2]);
        return times[n_rounds / 2];
    }

   private:
    const size_t n_rounds;
    rocks::DB facade{store};
    Side ours{facade};
    std::unique_ptr<rocksdb::DB> plain;
    std::mt19937 draw;
    /* The present command or query makes this call for each of these keys. */
    void (*call)(Side &, size_t) = nullptr;
    std::span<const size_t> given;

    void make_calls(Side &side) const
    {
        for (const size_t k : given) {
            call(side, k);
        }
        side.kept.reset();
        side.reader = side.transaction = nullptr;
    }

    void run(Side &side, Place place)
    {
        if (&side != &ours || place == Place::ELSEWHERE) {
            return make_calls(side);
        }
        if (place == Place::QUERY) {
            const auto body = [&](rocks::Reader &reader) {
                side.reader = &reader, make_calls(side);
            };
            return require(store.read(body) == 0, "a query");
        }
        void *result = nullptr;
        mark = {mark.index + 1, 1, 2, 3};
        const auto apply = [&] { return engine->apply(engine->user, mark.index, "", 0, &result); };
        require(patiently(apply) == 0 && engine->commit(engine->user, &mark) == 0, "a command");
    }

    void run_once(Side &side, Place place, void (*once)(Side &, size_t))
    {
        static constexpr size_t FIRST_KEY[] = {0};
        call = once;
        given = FIRST_KEY;
        run(side, place);
    }

    /* Leaves all pairs in tables, and in the cache if that takes data. */
    void fill(Side &side, Kind kind)
    {
        rocksdb::CompactRangeOptions fully;
        fully.bottommost_level_compaction = rocksdb::BottommostLevelCompaction::kForceOptimized;
        run_once(side, Place::COMMAND, write_batch<N_KEYS>);
        must(side.db.CompactRange(fully, nullptr, nullptr));
        run_once(side, Place::QUERY, seek_and_walk<N_KEYS, false>);
        if (kind == Kind::UPKEEP_AFTER_WRITES) {
            run_once(side, Place::COMMAND, write_batch<N_KEYS>);
        }
    }

    /* Returns the processor seconds for the calls, of which each command or query makes so many @together. */
    double turn(Side &side, const Row &row, Place place, std::span<const size_t> drawn,
                size_t together)
    {
        /* RocksDB's threads do the work of a flush or a compaction. */
        const clockid_t clock = row.kind == Kind::UPKEEP_AFTER_WRITES ? CLOCK_PROCESS_CPUTIME_ID
                                                                      : CLOCK_THREAD_CPUTIME_ID;
        const double began = seconds_on(clock);
        call = row.call;
        for (size_t i = 0; i < drawn.size(); i += together) {
            given = drawn.subspan(i, together);
            run(side, place);
        }
        /* The adapter may still have the last commands in its batch, which a query writes. */
        if (place == Place::COMMAND) {
            given = {};
            run(side, Place::QUERY);
        }
        return seconds_on(clock) - began;
    }
};

void make_pairs()
{
    std::minstd_rand draw; /* NOLINT(bugprone-random-generator-seed): each run draws the same. */
    for (size_t k = 0; k < N_KEYS; k++) {
        keys.push_back("key:" + std::to_string(100000000000 + k));
        absent_keys.push_back(keys.back() + '+');
        std::ranges::generate(values.emplace_back(200, ' '),
                              [&] { return "0123456789abcdef"[draw() >> 8 & 15]; });
    }
}

void print_row(Bench &bench, const Row &row)
{
    const bool is_upkeep = row.kind != Kind::READ && row.kind != Kind::WRITE;
    const std::tuple<bool, Place, bool> columns[] = {
        {row.kind == Kind::READ, Place::QUERY, false}, {row.kind == Kind::READ, Place::QUERY, true},
        {!is_upkeep, Place::COMMAND, false},           {!is_upkeep, Place::COMMAND, true},
        {is_upkeep, Place::ELSEWHERE, false},
    };
    double seconds = 0;
    printf("| %s |", row.name);
    for (const auto &[applies, place, is_large] : columns) {
        if (applies) {
            seconds = bench.compare(row, place, is_large);
        } else {
            printf(" |");
        }
    }
    printf(" %.3f |\n", 1e6 * seconds);
    fflush(stdout);
}

}  // namespace

int main(int argc, char **argv)
{
    try {
        const size_t rounds = argc > 3 ? std::stoul(argv[3]) : 9;
        if (argc < 2 || rounds == 0 || !fs::create_directory(argv[1])) {
            throw std::invalid_argument("usage: rguard-bench-facade NEW_FOLDER [TEXT [ROUNDS]]");
        }
        fs::current_path(argv[1]);
        make_pairs();
        Bench usual("usual", rounds, false), listening("listening", rounds, true);
        printf(
            "| on RocksDB %d.%d | small query | large query | small command | large command | "
            "elsewhere | plain µs |\n|---|---|---|---|---|---|---|\n",
            ROCKSDB_MAJOR, ROCKSDB_MINOR);
        for (const Row &row : ROWS) {
            if (argc < 3 || std::string_view(row.name).contains(argv[2])) {
                print_row(row.has_listener ? listening : usual, row);
            }
        }
        end("done");
    } catch (const std::exception &failure) {
        std::cerr << failure.what() << '\n';
        return 2;
    }
}
