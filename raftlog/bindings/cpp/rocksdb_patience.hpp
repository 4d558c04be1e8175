/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp says how long RocksDB may be stuck after a full disk, before its process is ended.
 *
 * A new process may get stuck too, so that time doubles with each such end in a row. The length of a file in the
 * database's folder counts the ends, since a file that is never written takes no space. */
#pragma once

#include <raftguard/rocksdb_folder.hpp>

#include <chrono>

namespace raftguard::rocks::detail {

class Patience
{
    /* RocksDB's own recovery from a full disk looks for space every 5 s. */
    static constexpr std::chrono::seconds SHORTEST{10};
    /* The longest time is about a day. */
    static constexpr uintmax_t MOST_DOUBLINGS = 13;
    /* A row is over if RocksDB has worked for this long after the last end. */
    static constexpr std::chrono::hours ROW{1};

    const fs::path note;
    const std::chrono::steady_clock::time_point since = std::chrono::steady_clock::now();
    uintmax_t ends = 0;

  public:
    explicit Patience(const fs::path &folder) : note(folder / "raftguard-restarts")
    {
        std::error_code missing;
        const uintmax_t length = fs::file_size(note, missing);
        if (missing) {
            return;
        }
        const fs::file_time_type last_end = fs::last_write_time(note, missing);
        if (!missing && fs::file_time_type::clock::now() - last_end < ROW) {
            ends = std::min(length, MOST_DOUBLINGS);
        }
    }

    std::chrono::seconds length() const
    {
        return SHORTEST * (1 << ends);
    }

    /* Tells whether length() has passed since this object was made. */
    bool is_over() const
    {
        return std::chrono::steady_clock::now() - since > length();
    }

    /* If the disk refuses this, the next process is only less patient. */
    void count_end() const
    {
        catching([&] {
            sync_file(note, O_WRONLY | O_CREAT | O_TRUNC);
            fs::resize_file(note, ends + 1);
        });
    }
};

}  // namespace raftguard::rocks::detail
