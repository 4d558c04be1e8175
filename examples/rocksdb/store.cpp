/* SPDX-License-Identifier: Apache-2.0 */
/* This is the engine. The zero byte after each value, hash() and UPGRADE serve the data of releases before
 * 0.8, so a new program leaves them out. */
#include "store.hpp"

#include <raftguard/rocksdb.hpp>

namespace rocks = raftguard::rocks;
static const rocks::Store database;

static std::string_view value_of(std::string_view stored)
{
    return stored.substr(0, stored.size() - 1);
}

static uint64_t hash(std::string_view key, std::string_view stored)
{
    const uint32_t crc = rguard_crc32c(rguard_crc32c(0, key.data(), key.size()), "", 1);
    return rguard_crc32c(crc, stored.data(), value_of(stored).size());
}

rguard_program store::program()
{
    /* The tables of level 0 are soon rewritten, so only the others are compressed. */
    rocksdb::ColumnFamilyOptions &options = database.setup.families[0].options;
    options.compression_per_level = {rocksdb::kNoCompression, options.compression};
    database.setup.version = VERSION_OF_UPGRADE;
    database.setup.content_hash = hash;
    database.setup.apply = [value = std::string()](auto &t, std::string_view command) mutable {
        if (command == UPGRADE) {
            return t.digest_history();
        }
        for (std::string_view key; !(key = next_word(command)).empty();) {
            value = next_word(command);
            value.empty() ? t.erase(key) : t.put(key, value += '\0');
        }
    };
    return database.program();
}

bool store::is_new()
{
    return database.digest_kind() == rocks::Digest::EMPTY;
}

int store::get(std::string_view key, std::optional<std::string> &value)
{
    return database.read([&](rocks::Reader &reader) {
        value = reader.get(key);
        if (value) {
            value->resize(value_of(*value).size());
        }
    });
}

int store::scan(std::string_view first, std::string_view end, uint64_t limit, std::string &found)
{
    const int rv = database.read([&](rocks::Reader &reader) {
        uint64_t count = 0;
        found.clear();
        reader.scan({first, end}, [&](std::string_view key, std::string_view stored) {
            if (count++ < limit) {
                found.append(" ").append(key).append(" ").append(value_of(stored));
            }
            return found.size() <= MAX_ANSWER;
        });
        found.insert(0, std::to_string(count));
    });
    return rv == 0 && found.size() > MAX_ANSWER ? -EMSGSIZE : rv;
}
