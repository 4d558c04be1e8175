/* SPDX-License-Identifier: Apache-2.0 */
/* The test programs on RocksDB share this comparator, and read their options in the same way. */
#pragma once

#include <rocksdb/convenience.h>
#include <rocksdb/db.h>

#include <unistd.h>
#include <cstdio>
#include <cstdlib>

/* Shorter keys come first. The key "boom" is deadly. */
struct ByLength : rocksdb::Comparator
{
    const char *Name() const override
    {
        return "ByLength";
    }
    int Compare(const rocksdb::Slice &a, const rocksdb::Slice &b) const override
    {
        if (a == "boom" || b == "boom") {
            std::abort();
        }
        return a.size() == b.size() ? a.compare(b) : a.size() < b.size() ? -1 : 1;
    }
    bool CanKeysWithDifferentByteContentsBeEqual() const override
    {
        return getenv("FOLDS") != nullptr;
    }
    void FindShortestSeparator(std::string *, const rocksdb::Slice &) const override
    {
    }
    void FindShortSuccessor(std::string *) const override
    {
    }
};

inline const char *variable(const char *name, const char *otherwise)
{
    const char *value = getenv(name);
    return value != nullptr ? value : otherwise;
}

inline void must(const rocksdb::Status &status)
{
    if (!status.ok()) {
        fprintf(stderr, "%s\n", status.ToString().c_str());
        _exit(2);
    }
}
