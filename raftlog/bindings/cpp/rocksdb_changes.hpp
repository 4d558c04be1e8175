/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp keeps what a command has written, until the command is committed.
 *
 * An iterator or a snapshot must not see later writes. So time inside a command is counted in *moments*.
 * Each iterator or snapshot ends one, and sees the writes up to it. A command that makes neither stays in its
 * first moment, and keeps only the last write of each key.
 *
 * Invariant: the net changes do not depend on when moments have ended.
 *
 * Invariant: a key stays in the map once a moment has ended with it there, so an iterator may rest on it. */
#pragma once

#include <rocksdb/comparator.h>

#include <algorithm>
#include <cstdint>
#include <map>
#include <memory_resource>
#include <optional>
#include <string_view>
#include <vector>

namespace raftguard::rocks::detail {

using Moment = uint64_t;
/* A key that is erased has no value. */
using Value = std::optional<std::string_view>;

struct Order
{
    const rocksdb::Comparator *comparator;
    bool operator()(std::string_view a, std::string_view b) const
    {
        return comparator->Compare(a, b) < 0;
    }
};

/* A version is one write of a key. */
struct Version
{
    Value value;
    Moment since;
    /* If this is true, an erased range has covered the key, which is therefore no net change. */
    bool is_covered = false;
    const Version *older = nullptr;

    /* Returns the version that is seen at @moment, or null if the key was first written later. */
    const Version *at(Moment moment) const
    {
        const Version *seen = this;
        while (seen != nullptr && seen->since > moment) {
            seen = seen->older;
        }
        return seen;
    }
};

struct ErasedRange
{
    std::string_view first, end;
    Moment since;
};

/* These are the changes of one family. A commit first erases the ranges, and then changes the keys. The caller
 * keeps the bytes of keys and values. */
struct Changes
{
    using Keys = std::pmr::map<std::string_view, Version, Order>;

    uint64_t name_hash;
    Keys keys;
    /* The digest counts the ranges as they were given. */
    std::vector<ErasedRange> ranges;

    Changes(uint64_t hash_of_name, Order order, std::pmr::memory_resource *memory)
        : name_hash(hash_of_name), keys(order, memory), pieces(order, memory)
    {
    }

    void clear()
    {
        keys.clear();
        ranges.clear();
        pieces.clear();
    }

    void write(std::string_view key, Value value, Moment now)
    {
        const auto [place, is_new] = keys.try_emplace(key, Version{value, now});
        if (!is_new) {
            replace(place->second, {value, now});
        }
    }

    void erase_range(std::string_view first, std::string_view end, Moment now)
    {
        const auto last = keys.lower_bound(end);
        for (auto place = keys.lower_bound(first); place != last;) {
            Version &latest = place->second;
            /* No iterator or snapshot can see a key that was first written in this moment. */
            if (latest.since == now && latest.older == nullptr) {
                place = keys.erase(place);
            } else {
                replace(latest, {{}, now, true});
                ++place;
            }
        }
        ranges.push_back({first, end, now});
        add_pieces(ranges.back());
    }

    /* Returns the write of @key that is seen at @moment, or null. */
    const Version *find(std::string_view key, Moment moment) const
    {
        const auto found = keys.find(key);
        return found != keys.end() ? found->second.at(moment) : nullptr;
    }

    /* Tells whether a range that was erased up to @moment has @key. */
    bool has_erased(std::string_view key, Moment moment) const
    {
        const ErasedRange *piece = next_piece(key, true);
        return piece != nullptr && piece->since <= moment && keys.key_comp()(key, piece->end);
    }

    /* Returns the erased piece that has @key, or else the next in the given direction, or null. It stays valid and
     * unchanged until clear(). */
    const ErasedRange *next_piece(std::string_view key, bool backward) const
    {
        const auto after = pieces.upper_bound(key);
        const ErasedRange *before = after != pieces.begin() ? &std::prev(after)->second : nullptr;
        if (backward || (before != nullptr && keys.key_comp()(key, before->end))) {
            return before;
        }
        return after != pieces.end() ? &after->second : nullptr;
    }

    /* Calls @visit with each key that a commit must change, and its value. */
    template <typename Visit>
    void for_each_key(Visit visit) const
    {
        for (const auto &[key, latest] : keys) {
            if (!latest.is_covered) {
                visit(key, latest.value);
            }
        }
    }

  private:
    /* These pieces cover the same keys as the ranges, but do not overlap. Each has the moment in which it was
     * first erased. */
    std::pmr::map<std::string_view, ErasedRange, Order> pieces;

    /* Fills the gaps that the pieces leave in the @rest of a range. */
    void add_pieces(ErasedRange rest)
    {
        const Order less = keys.key_comp();
        auto next = pieces.upper_bound(rest.first);
        if (next != pieces.begin()) {
            rest.first = std::max(rest.first, std::prev(next)->second.end, less);
        }
        for (; next != pieces.end() && less(next->first, rest.end); ++next) {
            if (less(rest.first, next->first)) {
                pieces.try_emplace(next, rest.first,
                                   ErasedRange{rest.first, next->first, rest.since});
            }
            rest.first = next->second.end;
        }
        if (less(rest.first, rest.end)) {
            pieces.try_emplace(next, rest.first, rest);
        }
    }

    void replace(Version &latest, Version next)
    {
        next.older = latest.older;
        /* An iterator or a snapshot may still need a version of an earlier moment. */
        if (latest.since != next.since) {
            std::pmr::polymorphic_allocator<Version> memory = keys.get_allocator();
            next.older = new (memory.allocate(1)) Version(latest);
        }
        latest = next;
    }
};

}  // namespace raftguard::rocks::detail
