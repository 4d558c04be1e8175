/* SPDX-License-Identifier: Apache-2.0 */
/* A store of sessions that expire. This is a plain RocksDB program, which knows nothing of raftguard.
 *
 *     family    key                value
 *     heads     "NAME"             "DEADLINE ID"
 *     fields    "NAME ID FIELD"    the field's value
 *
 * A session ends with its head. Its fields stay where they are, but no read finds them, because the next
 * session of that name has another id. Compactions drop them. */
#pragma once

#include <rocksdb/db.h>

#include <memory>
#include <optional>
#include <sstream>
#include <string>

/* All times are in ms since 1970. Names, fields and values have no spaces. */
struct Sessions
{
    rocksdb::DB &db;
    rocksdb::ColumnFamilyHandle *heads, *fields;

    /* Sets a field, and lets the session live until @deadline. A new session gets the unused number @id. */
    rocksdb::Status put(const std::string &name, const std::string &field, const std::string &value,
                        int64_t now, int64_t deadline, uint64_t id) const
    {
        const std::string own = id_of(name, now).value_or(std::to_string(id));
        rocksdb::WriteBatch batch;
        batch.Put(heads, name, std::to_string(deadline) + ' ' + own);
        batch.Put(fields, name + ' ' + own + ' ' + field, value);
        return db.Write({}, &batch);
    }

    rocksdb::Status drop(const std::string &name) const
    {
        return db.Delete({}, heads, name);
    }

    /* Returns " FIELD VALUE" for each field. */
    std::string get(const std::string &name, int64_t now) const
    {
        const std::optional<std::string> id = id_of(name, now);
        if (!id) {
            return {};
        }
        const std::string prefix = name + ' ' + *id + ' ';
        const std::unique_ptr<rocksdb::Iterator> pair(db.NewIterator({}, fields));
        std::string found;
        for (pair->Seek(prefix); pair->Valid() && pair->key().starts_with(prefix); pair->Next()) {
            found += ' ' + pair->key().ToString().substr(prefix.size());
            found += ' ' + pair->value().ToString();
        }
        return found;
    }

    /* Tells whether the pair with this @key, of either family, belongs to no session that lives. */
    bool is_garbage(const std::string &key, int64_t now) const
    {
        std::string name, id;
        std::istringstream(key) >> name >> id;
        const std::optional<std::string> live = id_of(name, now);
        return !live || (!id.empty() && id != *live);
    }

   private:
    /* Every read goes through here, so an expired head is the same as none. */
    std::optional<std::string> id_of(const std::string &name, int64_t now) const
    {
        std::string head, id;
        int64_t deadline = 0;
        if (db.Get({}, heads, name, &head).ok()) {
            std::istringstream(head) >> deadline >> id;
        }
        return now < deadline ? std::optional(id) : std::nullopt;
    }
};
