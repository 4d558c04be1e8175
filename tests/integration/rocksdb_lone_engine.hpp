/* SPDX-License-Identifier: Apache-2.0 */
/* Test programs call the adapter's callbacks through this, as a replica does. Their last line is the outcome. */
#pragma once

#include <raftguard/rocksdb.hpp>

#include <iostream>

namespace fs = std::filesystem;
namespace rocks = raftguard::rocks;

[[noreturn]] inline void end(const std::string &outcome)
{
    std::cout << outcome << std::endl;
    _exit(0);
}

inline void require(bool holds, const char *what)
{
    if (!holds) {
        end(std::string("fails: ") + what);
    }
}

/* Repeats the @call while the engine is busy, and returns its last result. */
template <typename Call>
int patiently(Call call)
{
    int rv;
    while ((rv = call()) == RGUARD_ENOTNOW) {
        usleep(1000);
    }
    return rv;
}

struct LoneEngine
{
    const rocks::Store store = {};
    const rguard_engine *engine = nullptr;
    rguard_mark mark = {};

    /* Opens the database in @dir, and tells whether that has worked. */
    bool start(const char *dir)
    {
        rguard_replica_options options = {};
        options.dir = dir;
        fs::create_directories(dir);
        if (store.configure(&options) != 0) {
            return false;
        }
        engine = options.engine;
        return open();
    }

    bool open()
    {
        const int rv = engine->durable(engine->user, &mark);
        return rv == 0 || rv == RGUARD_EEMPTY;
    }

    /* Makes a snapshot, verifies it, and has @other load it. */
    void send_to(const LoneEngine &other) const
    {
        const std::string dir = "snapshot-" + std::to_string(mark.index);
        void *view = nullptr;
        fs::create_directory(dir);
        require(patiently([&] { return engine->view_open(engine->user, mark.index, &view); }) == 0,
                "view_open()");
        require(engine->view_files(engine->user, view, dir.c_str()) == 0, "view_files()");
        engine->view_close(engine->user, view);
        std::vector<std::string> names;
        for (const fs::path &file : rocks::detail::files_in(dir)) {
            names.push_back(file.filename());
        }
        std::vector<const char *> list(names.size() + 1);
        std::transform(names.begin(), names.end(), list.begin(), std::mem_fn(&std::string::c_str));
        rguard_load what = {};
        what.dir = dir.c_str();
        what.new_files = list.data();
        uint64_t digest = 0;
        require(engine->digest_snapshot(engine->user, &what, &digest) == 0, "digest_snapshot()");
        require(digest == engine->digest(engine->user), "the digest of a snapshot");
        require(rocks::detail::files_in(dir).size() == names.size(), "a snapshot stays as it is");
        require(other.engine->load(other.engine->user, &what) == 0, "load()");
        require(digest == other.engine->digest(other.engine->user), "the digest of a load");
    }
};
