/* SPDX-License-Identifier: Apache-2.0 */
/* This program of test_rocksdb_options.py calls the adapter's callbacks as a replica does, under the options
 * in DB_OPTIONS and OPTIONS, and compares every read with a std::map. Its last line is the outcome:
 *
 *     unknown    this RocksDB has no such option
 *     refused    the first start has failed
 *     works      commands, snapshots, loads, a compaction and a restart have all agreed with the model
 *
 * With an argument it prints three lines instead: the default options of a database, a family and its tables. */
#include "rocksdb_families.hpp"
#include "rocksdb_lone_engine.hpp"

#include <random>

namespace {

using Model = std::map<std::string, std::string>;

Model models[2];
std::minstd_rand draw; /* NOLINT(bugprone-random-generator-seed): each run draws the same. */
/* These undo, from last to first, what the present entry has done to the models. */
std::vector<std::function<void()>> undoings;

/* Some keys are shorter than any prefix, and one is empty. */
std::string some_key()
{
    const unsigned long number = draw() % 400;
    return number == 0 ? "" : std::to_string(number < 10 ? number : number * 7919 % 100000);
}

void compare(rocks::Reader &reader, const rocks::Range &range, size_t family)
{
    const Model &model = models[family];
    Model found;
    reader.scan(
        range, [&](auto key, auto value) { return found.emplace(key, value).second; }, family);
    require(found == (range.first ? Model(model.lower_bound(std::string(*range.first)),
                                          model.lower_bound(std::string(range.end.value_or(""))))
                                  : model),
            "a scan");
}

/* Notes how the keys of @model from @first to before @end are put back. */
void remember(Model &model, const std::string &first, const std::string &end)
{
    undoings.emplace_back(
        [=, &model, old = Model(model.lower_bound(first), model.lower_bound(end))] {
            model.erase(model.lower_bound(first), model.lower_bound(end));
            model.insert(old.begin(), old.end());
        });
}

void take_step(rocks::Transaction &t)
{
    const size_t family = draw() % 2, kind = draw() % 100;
    Model &model = models[family];
    const std::string key = some_key(), end = std::max(key + "5", some_key().substr(0, 2));
    remember(model, key, kind == 75 ? end : key + '\0');
    if (kind < 60) {
        t.put(key, model[key] = std::string(draw() % 700, char('a' + draw() % 26)), family);
    } else if (kind < 75) {
        t.erase(key, family);
        model.erase(key);
    } else if (kind < 76) {
        t.erase_range(key, end, family);
        model.erase(model.lower_bound(key), model.lower_bound(end));
    } else if (kind < 78) {
        compare(t, {key, end, draw() % 2 == 0}, family);
    } else {
        const auto found = model.find(key);
        require(t.get(key, family) ==
                    (found != model.end() ? std::optional(found->second) : std::nullopt),
                "a get");
    }
}

struct Member : LoneEngine
{
    explicit Member(const char *dir)
    {
        rocksdb::ConfigOptions strict;
        strict.ignore_unsupported_options = false;
        rocksdb::ColumnFamilyOptions small = rocks::family_options(), family;
        small.write_buffer_size = small.target_file_size_base = 64 << 10;
        small.level0_file_num_compaction_trigger = 2;
        small.level0_slowdown_writes_trigger = small.level0_stop_writes_trigger = 5;
        small.max_bytes_for_level_base = 128 << 10;
        if (!GetDBOptionsFromString(strict, {}, variable("DB_OPTIONS", ""), &store.setup.options)
                 .ok() ||
            !GetColumnFamilyOptionsFromString(strict, small, variable("OPTIONS", ""), &family)
                 .ok()) {
            end("unknown");
        }
        store.setup.families = {{"default", family}, {"second", family}};
        store.setup.apply = [](rocks::Transaction &t, std::string_view) {
            for (size_t steps = draw() % 4; steps > 0; steps--) {
                take_step(t);
            }
        };
        const bool is_new = !fs::exists(dir);
        if (!start(dir)) {
            end(is_new ? "refused" : "fails: a restart");
        }
    }

    void apply(uint64_t index)
    {
        void *result = nullptr;
        mark = {index, 1, 2, 3};
        const auto try_entry = [&] {
            std::for_each(undoings.rbegin(), undoings.rend(), [](const auto &undo) { undo(); });
            undoings.clear();
            return engine->apply(engine->user, index, "", 0, &result);
        };
        undoings.clear();
        require(patiently(try_entry) == 0, "apply()");
        require(engine->commit(engine->user, &mark) == 0, "commit()");
    }

    void has_all() const
    {
        const auto both = [](rocks::Reader &reader) {
            compare(reader, {}, 0);
            compare(reader, {}, 1);
        };
        require(patiently([&] { return store.read(both); }) == 0, "a query");
    }
};

void print_defaults()
{
    std::string database, family;
    must(rocksdb::GetStringFromDBOptions({}, {}, &database));
    must(rocksdb::GetStringFromColumnFamilyOptions({}, rocks::family_options(), &family));
    end(database + '\n' + family + '\n' +
        rocks::family_options().table_factory->ToString({}).substr(1));
}

void try_options()
{
    alarm(50); /* A stall must not outlast the test. */
    Member first("first"), second("second");
    const rguard_load empty = {};
    require(first.engine->load(first.engine->user, &empty) == 0, "the empty state");
    for (uint64_t index = 1; index <= 1500; index++) {
        first.apply(index);
        if (index % 500 == 0) {
            first.send_to(second);
            second.has_all();
        }
    }
    require(first.store.compact() == 0, "compact()");
    for (uint64_t index = 1501; index <= 1700; index++) {
        first.apply(index);
    }
    first.has_all();
    first.store.close();
    const Member again("first");
    /* A program may forbid the flush at the close. The Raft log then has the rest. */
    if (!again.store.setup.options.avoid_flush_during_shutdown) {
        require(again.mark.index == 1700, "the position after a restart");
        again.has_all();
    }
    end("works");
}

}  // namespace

int main(int argc, char **)
{
    try {
        argc > 1 ? print_defaults() : try_options();
    } catch (...) {
        return 1;
    }
}
