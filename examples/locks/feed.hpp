/* SPDX-License-Identifier: Apache-2.0 */
/* One thread of each member reads the changes, and hands them to that member's watchers. Each change
 * comes from a linearizable read, so none can be undone (docs/guide/leases.md).
 *
 *     apply() --wakes--> the feed's thread --lines--> a watcher --take()--> its client's thread
 *
 * Invariant: a watcher has been handed each change of its prefix up to its revision, once and in order. */
#pragma once

#include <algorithm>
#include <memory>

#include "service.hpp"

namespace locks {

class watcher {
   public:
    /* It gets the changes after the revision @after whose keys have this @prefix. With @progress it also
     * gets the revisions that other keys have reached. */
    watcher(std::uint64_t after, std::string_view prefix, bool progress)
        : prefix(prefix), wants_progress(progress), revision(after), told(after)
    {
    }

    /* Returns the lines for the client, or none after a quiet second. Once it has returned all, it throws
     * the error that has ended the watch. */
    std::string take()
    {
        std::unique_lock lock(mutex);
        /* A client that has closed its half of the connection gets only one call. So that call waits
         * for the feed's first read, which an election can delay. */
        while (!woken.wait_for(lock, 1s, [&] { return has_news(); }) && !was_served) {
        }
        if (lines.empty() && error) {
            throw std::runtime_error(*error);
        }
        if (is_full()) {
            feed_wakeups().notify();
        }
        if (wants_progress && told != revision) {
            told = revision;
            lines += std::to_string(revision) + " PROGRESS\n";
        }
        return std::exchange(lines, {});
    }

    /* Returns the revision after which it needs the changes, unless it can take none now. */
    std::optional<std::uint64_t> needs()
    {
        const std::lock_guard lock(mutex);
        return error || is_full() ? std::nullopt : std::optional(revision);
    }

    /* Takes its part of the changes, which were read after needs(). @keys has the key of each. */
    void give(const store::excerpt &read, const words &keys)
    {
        const std::lock_guard lock(mutex);
        was_served = true;
        if (revision < read.after) {
            error = "that revision is compacted; LIST, and watch from there";
        } else if (revision > read.after + keys.size()) {
            error = "that revision is in the future";
        }
        for (std::size_t i = revision - read.after; !error && i < keys.size(); i++) {
            revision++;
            if (keys[i].substr(0, prefix.size()) == prefix) {
                lines += read.changes[i] + "\n";
                told = revision;
            }
        }
        if (has_news()) {
            woken.notify_one();
        }
    }

    void fail(const char *why)
    {
        const std::lock_guard lock(mutex);
        error = why;
        woken.notify_one();
    }

   private:
    bool has_news() const
    {
        /* A client can resume only while the revision that it knows is in the history. */
        const bool is_stale = wants_progress && revision - told >= store::kept_commands / 4;
        return !lines.empty() || error || is_stale;
    }

    /* A slow client falls behind in the history, and takes no more memory. */
    bool is_full() const
    {
        return lines.size() >= std::size_t{1} << 20;
    }

    const std::string prefix;
    const bool wants_progress;
    std::mutex mutex;
    std::condition_variable woken;
    /* The client knows the revision @told, once it has got the @lines. */
    std::uint64_t revision, told;
    bool was_served = false;
    std::string lines;
    std::optional<std::string> error;
};

class feed {
   public:
    /* Serves @w for as long as the caller keeps it. */
    void add(const std::shared_ptr<watcher> &w)
    {
        const std::lock_guard lock(mutex);
        watchers.push_back(w);
        feed_wakeups().notify();
    }

    /* Runs on a thread of every member. Loading a snapshot wakes nobody, so the wait has a limit. */
    [[noreturn]] void run(service cluster)
    {
        for (std::uint64_t seen = 0;;) {
            seen = feed_wakeups().wait(seen, 1s);
            round(cluster);
            std::this_thread::sleep_for(5ms); /* The writes of this time share the next read. */
        }
    }

   private:
    void round(const service &cluster)
    {
        std::vector<std::shared_ptr<watcher>> served;
        std::uint64_t after = UINT64_MAX;
        for (std::shared_ptr<watcher> &w : present()) {
            if (const auto revision = w->needs()) {
                after = std::min(after, *revision);
                served.push_back(std::move(w));
            }
        }
        if (served.empty()) {
            return;
        }
        try {
            const auto read = cluster.read("WATCH " + std::to_string(after),
                                           [&](const store &s) { return s.changes_after(after); });
            words keys;
            for (const std::string &change : read.changes) {
                keys.push_back(split(change).at(2));
            }
            for (const auto &w : served) {
                w->give(read, keys);
            }
        } catch (const std::exception &e) {
            for (const auto &w : served) {
                w->fail(e.what());
            }
        }
    }

    /* Returns the watchers whose clients are still there, and forgets the others. */
    std::vector<std::shared_ptr<watcher>> present()
    {
        const std::lock_guard lock(mutex);
        std::vector<std::shared_ptr<watcher>> found;
        for (const std::weak_ptr<watcher> &known : watchers) {
            if (auto w = known.lock()) {
                found.push_back(std::move(w));
            }
        }
        watchers.assign(found.begin(), found.end());
        return found;
    }

    std::mutex mutex;
    std::vector<std::weak_ptr<watcher>> watchers;
};

} /* namespace locks */
