/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp chooses the compactions that RocksDB leaves out, and does no I/O. RocksDB compacts
 * a level only when that is full, and moves a table that overlaps nothing down as it is. So erased data keeps
 * its space, scans step over ever more tombstones, and the small table that each snapshot flushes stays for good.
 * These steps mend that:
 *
 *     tables that erase    go down one level, if that frees a good part of what it rewrites,
 *                          or if scans have already spent more on tombstones than it costs
 *     many small tables    are merged, if they lie side by side in one level
 *     small flushes        are merged within level 0, before their number has RocksDB rewrite the level below
 *
 * Invariant: each step moves tombstones down, drops them, or leaves fewer tables. So the steps end. */
#pragma once

#include <rocksdb/comparator.h>
#include <rocksdb/options.h>

#include <algorithm>
#include <optional>
#include <string>
#include <vector>

namespace raftguard::rocks::detail {

using rocksdb::Slice;

struct Table
{
    std::string name, first, last;
    uint64_t bytes, entries, erased_keys, erased_bytes;
};

/* Level 0 comes first, with its newest table first. In each other level, the tables are in the order of their keys. */
using Levels = std::vector<std::vector<Table>>;

/* A step compacts the @inputs, and the tables of @level that they overlap, into that level. */
struct Step
{
    std::vector<std::string> inputs;
    size_t level = 0;
    /* True if no later step can take the tombstones of the output further. */
    bool is_final = true;
    /* This key lies in one of the inputs. */
    std::string key;
    /* These are sums over the inputs. */
    uint64_t input_bytes = 0, erased_keys = 0, erased_bytes = 0;
    /* These are sums over all tables that are rewritten. */
    uint64_t bytes = 0, entries = 0;
    /* The output will overlap this much of the next level in use. */
    uint64_t bytes_below = 0;

    void take(const Table &table)
    {
        inputs.push_back(table.name);
        rewrite(table);
        input_bytes += table.bytes;
        erased_keys += table.erased_keys;
        erased_bytes += table.erased_bytes;
    }

    void rewrite(const Table &table)
    {
        bytes += table.bytes;
        entries += table.entries;
    }

    /* Estimates which share of the rewritten data goes. A tombstone goes together with its pair. */
    double gain() const
    {
        return 2.0 * double(erased_keys) / double(entries + 1) +
               double(erased_bytes) / double(bytes + 1);
    }
};

/* Returns the step that takes the tables from @first up to @end, of @level, to the next level in use. */
inline Step step_down(const Levels &levels, const rocksdb::ColumnFamilyOptions &options,
                      size_t level, const Table *first, const Table *end)
{
    const auto less = [&](Slice a, Slice b) { return options.comparator->Compare(a, b) < 0; };
    Step step;
    Slice lowest = first->first, highest = first->last;
    for (const Table *table = first; table != end; table++) {
        step.take(*table);
        lowest = std::min<Slice>(lowest, table->first, less);
        highest = std::max<Slice>(highest, table->last, less);
    }
    const auto next_in_use = [&](size_t above) {
        do {
            above++;
        } while (above < levels.size() && levels[above].empty());
        return above;
    };
    const auto overlapped = [&](size_t lower) {
        Step sum;
        const std::vector<Table> &tables = levels[lower];
        auto table = std::partition_point(tables.begin(), tables.end(),
                                          [&](const Table &t) { return less(t.last, lowest); });
        for (; table != tables.end() && !less(highest, table->first); ++table) {
            sum.rewrite(*table);
        }
        return sum;
    };
    step.key = first->first;
    step.level = next_in_use(level);
    if (step.level < levels.size()) {
        const Step lower = overlapped(step.level);
        const size_t below = next_in_use(step.level);
        step.bytes += lower.bytes;
        step.entries += lower.entries;
        step.bytes_below = below < levels.size() ? overlapped(below).bytes : 0;
        step.is_final = false;
        return step;
    }
    /* Nothing lies below, so the tombstones can be dropped, though not within level 0. */
    const size_t base = options.level_compaction_dynamic_level_bytes ? levels.size() - 1 : 1;
    step.level = level == 0 ? base : level;
    step.is_final = level != 0;
    return step;
}

/* Tells whether @step, or a later one of its output, is larger than RocksDB lets its own compactions be. Writes
 * would stop meanwhile, since there may be only one compaction at a time. */
inline bool is_too_large(const Step &step, const rocksdb::ColumnFamilyOptions &options)
{
    const uint64_t whole = std::max<uint64_t>(options.target_file_size_base, 1);
    const uint64_t most =
        options.max_compaction_bytes != 0 ? options.max_compaction_bytes : 25 * whole;
    const uint64_t outputs = step.bytes / whole + 1;
    return step.bytes - step.input_bytes > most || step.bytes_below / outputs > most;
}

/* Tells whether @step pays, in a family whose scans have stepped over so many @skipped tombstones. */
inline bool pays(const Step &step, uint64_t skipped)
{
    /* Rewriting an entry takes about as long as stepping over so many tombstones. The syncs of a compaction
     * take as long as so many entries. */
    constexpr uint64_t SKIPS_PER_ENTRY = 4, ENTRIES_FOR_SYNCS = 1000;
    if (step.erased_keys > 0 && skipped / SKIPS_PER_ENTRY >= step.entries + ENTRIES_FOR_SYNCS) {
        return true;
    }
    /* So at most four bytes are written for each that is freed, and a few keys start no compaction. */
    constexpr double LEAST_GAIN = 0.25, LEAST_FREED = 64 << 10;
    return step.gain() >= LEAST_GAIN && step.gain() * double(step.bytes) >= LEAST_FREED;
}

/* Returns the step that gains most from erasures. The tables of level 0 overlap, and so go together. */
inline std::optional<Step> best_erasure(const Levels &levels,
                                        const rocksdb::ColumnFamilyOptions &options,
                                        uint64_t skipped)
{
    std::optional<Step> best;
    for (size_t level = 0; level < levels.size(); level++) {
        const std::vector<Table> &tables = levels[level];
        const size_t together = level == 0 ? tables.size() : 1;
        for (size_t i = 0; i < tables.size(); i += together) {
            Step step = step_down(levels, options, level, &tables[i], &tables[i] + together);
            if (pays(step, skipped) && (!best || step.gain() > best->gain())) {
                best = std::move(step);
            }
        }
    }
    return best;
}

/* Returns a step that merges some neighbours among the tables from @first up to @end, of @level.
 * It makes fewer tables than a next one would need. */
inline std::optional<Step> merger(const Levels &levels, const rocksdb::ColumnFamilyOptions &options,
                                  size_t level, const Table *first, const Table *end)
{
    constexpr size_t FEWEST = 8;
    const uint64_t whole = options.target_file_size_base;
    while (size_t(end - first) >= FEWEST) {
        Step step;
        const Table *largest = first, *table = first;
        for (; table != end && (step.inputs.size() < FEWEST || step.bytes < whole); table++) {
            step.take(*table);
            largest = table->bytes > largest->bytes ? table : largest;
        }
        /* A table is rewritten only if it is small, and at least doubles by that. So that happens a few times. */
        if (largest->bytes >= std::min(whole, step.bytes) / 2) {
            if (std::optional<Step> before = merger(levels, options, level, first, largest)) {
                return before;
            }
            first = largest + 1;
            continue;
        }
        /* RocksDB has kept these tables small on purpose, because together they overlap too much below. */
        if (is_too_large(step_down(levels, options, level, first, table), options)) {
            first = table;
            continue;
        }
        step.level = level;
        return step;
    }
    return {};
}

/* RocksDB empties level 0 when that has so many tables, however small the frequent snapshots have made them. Returns
 * a step that merges the newest of them, if that makes room for a table at a fraction of the cost. */
inline std::optional<Step> merger_of_flushes(const Levels &levels,
                                             const rocksdb::ColumnFamilyOptions &options)
{
    /* Further flushes may come before the step has begun. */
    constexpr size_t SPARE_TABLES = 2;
    constexpr double MOST_COST = 0.25;
    const std::vector<Table> &tables = levels[0];
    if (tables.size() < 2 ||
        tables.size() + SPARE_TABLES < size_t(options.level0_file_num_compaction_trigger)) {
        return {};
    }
    const Step down = step_down(levels, options, 0, tables.data(), tables.data() + tables.size());
    double least_cost = MOST_COST * double(down.bytes) / double(tables.size());
    std::optional<Step> best;
    Step step;
    step.is_final = false; /* Its tombstones have yet to go down. */
    step.take(tables[0]);
    for (size_t freed = 1; freed < tables.size(); freed++) {
        step.take(tables[freed]);
        if (double(step.bytes) / double(freed) < least_cost) {
            least_cost = double(step.bytes) / double(freed);
            best = step;
        }
    }
    return best;
}

inline std::optional<Step> next_step(const Levels &levels,
                                     const rocksdb::ColumnFamilyOptions &options, uint64_t skipped)
{
    if (std::optional<Step> erasure = best_erasure(levels, options, skipped)) {
        return erasure;
    }
    /* The program's partitioner would cut a merged table into the same pieces. */
    if (options.sst_partitioner_factory != nullptr) {
        return {};
    }
    if (std::optional<Step> step = merger_of_flushes(levels, options)) {
        return step;
    }
    for (size_t level = 1; level < levels.size(); level++) {
        const Table *first = levels[level].data();
        if (auto step = merger(levels, options, level, first, first + levels[level].size())) {
            return step;
        }
    }
    return {};
}

}  // namespace raftguard::rocks::detail
