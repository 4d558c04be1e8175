/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp knows what the writer's batch changes. A command needs that batch written only before it
 * reads such a key, and not even then if the key's value is kept here, as that of a counter is.
 *
 * Invariant: a value that is found here is the last one committed. Only the thread of the commands uses this. */
#pragma once

#include <raftguard/crc32c.h>
#include <raftguard/rocksdb_changes.hpp>

#include <array>
#include <bitset>
#include <string>

namespace raftguard::rocks::detail {

class BatchedKeys
{
  public:
    void clear()
    {
        filter.reset();
        filled.reset();
        has_any = false;
    }

    void add(size_t family, std::string_view key, Value value)
    {
        const size_t hash = hash_of(key), place = hash % N_SLOTS;
        filter.set(hash % filter.size());
        has_any = true;
        /* The slot may have an older value of the key. */
        filled.reset(place);
        if (value && key.size() + value->size() <= MOST_SLOT_BYTES) {
            Slot &slot = slots[place];
            slot.bytes.assign(key).append(*value);
            slot.sum = checksum(slot.bytes);
            slot.family = family;
            slot.key_size = key.size();
            filled.set(place);
        }
    }

    /* Notes a change that may concern any key. */
    void add_range()
    {
        filter.set();
        filled.reset();
        has_any = true;
    }

    /* Tells whether the batch may change @key, or any key if that is null. */
    bool may_have(const std::string_view *key) const
    {
        return has_any && (key == nullptr || filter[hash_of(*key) % filter.size()]);
    }

    /* Returns the value that the batch gives @key, if that is kept here. A corrupt one is read from RocksDB. */
    std::optional<std::string_view> kept_value(size_t family, std::string_view key) const
    {
        const size_t place = hash_of(key) % N_SLOTS;
        const Slot &slot = slots[place];
        const std::string_view bytes = slot.bytes;
        if (!filled[place] || slot.family != family || bytes.substr(0, slot.key_size) != key) {
            return {};
        }
        return checksum(bytes) == slot.sum ? Value(bytes.substr(key.size())) : Value();
    }

  private:
    static constexpr size_t N_SLOTS = 64, MOST_SLOT_BYTES = 512;

    struct Slot
    {
        size_t family = 0, key_size = 0;
        /* The value follows the key. */
        std::string bytes;
        uint32_t sum = 0;
    };

    /* This is a Bloom filter. */
    std::bitset<1 << 14> filter;
    std::bitset<N_SLOTS> filled;
    std::array<Slot, N_SLOTS> slots;
    bool has_any = false;

    static size_t hash_of(std::string_view key)
    {
        return std::hash<std::string_view>()(key);
    }

    static uint32_t checksum(std::string_view bytes)
    {
        return rguard_crc32c(0, bytes.data(), bytes.size());
    }
};

}  // namespace raftguard::rocks::detail
