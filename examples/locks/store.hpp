/* SPDX-License-Identifier: Apache-2.0 */
/* This is the engine of the lock service: keys, leases, and the newest changes of the keys. It reads
 * no clock and sends nothing (docs/guide/leases.md).
 *
 * A state begins with the rules and the digest of version 0. It gets those of version 1 when it records
 * its cluster's id, which a versioned command does once every member knows them. Version 2 adds the
 * command that follows a restore (restore.hpp).
 *
 * Invariant: the changes have consecutive revisions, and the last has the store's. */
#pragma once

#include <algorithm>
#include <charconv>
#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <deque>
#include <map>
#include <mutex>
#include <optional>
#include <set>
#include <stdexcept>
#include <string>
#include <string_view>
#include <vector>

namespace locks {

using words = std::vector<std::string_view>;

/* Returns the parts of @text between the @separators, without the empty ones. */
inline words split(std::string_view text, const char *separators = " \t\r\n")
{
    words found;
    for (std::size_t at = 0, end; (at = text.find_first_not_of(separators, at)) != text.npos;
         at = end) {
        end = text.find_first_of(separators, at);
        found.push_back(text.substr(at, end - at));
    }
    return found;
}

inline std::optional<std::uint64_t> number(std::string_view word)
{
    std::uint64_t n = 0;
    const auto [end, error] = std::from_chars(word.data(), word.data() + word.size(), n);
    return error == std::errc() && end == word.data() + word.size() ? std::optional(n)
                                                                    : std::nullopt;
}

/* apply() wakes the feed (feed.hpp) through this counter. That learns only that it is time to read again. */
class wakeups {
   public:
    void notify()
    {
        const std::lock_guard lock(mutex);
        count++;
        changed.notify_all();
    }

    /* Waits until the count is no longer @seen, or for @limit, and returns the count. */
    std::uint64_t wait(std::uint64_t seen, std::chrono::milliseconds limit)
    {
        std::unique_lock lock(mutex);
        changed.wait_for(lock, limit, [&] { return count != seen; });
        return count;
    }

   private:
    std::mutex mutex;
    std::condition_variable changed;
    std::uint64_t count = 0;
};

/* This is never destroyed, because the feed may still wait while the process exits. */
inline wakeups &feed_wakeups()
{
    static wakeups &all = *new wakeups;
    return all;
}

class store {
   public:
    static constexpr std::uint64_t engine_version = 2;
    /* The commands of version 1 begin with this. No client's line has a newline, so a client cannot
     * send one, not even through a member of version 0. */
    static constexpr const char *version_1 = "1\n";
    /* The library logs this command first after a restore or a recovery. It too has a newline. */
    static constexpr std::string_view engine_after_restore = "2\nRESTORED";
    /* The history has the changes of this many commands. */
    static constexpr std::size_t kept_commands = 1000;
    static constexpr std::uint64_t max_ttl_ms = 86'400'000;

    struct lease
    {
        std::uint64_t ttl_ms, renewals;
    };

    /* These @changes have the revisions that follow @after, up to the store's. */
    struct excerpt
    {
        std::uint64_t after;
        std::vector<std::string> changes;
    };

    std::string apply(std::string_view command)
    {
        if (command == engine_after_restore) {
            restored = true;
            return "OK";
        }
        const words w = split(command);
        if (command.starts_with(version_1)) {
            return apply_version_1(w);
        }
        const auto is = [&](std::string_view verb, std::size_t n) {
            return w.size() == n && w[0] == verb;
        };
        const auto at = [&](std::size_t i) { return i < w.size() ? number(w[i]) : std::nullopt; };
        const auto first = at(1), second = at(2), third = at(3);
        if (is("GRANT", 2) && first) {
            return grant(*first);
        }
        if (is("RENEW", 2) && first) {
            return renew(*first);
        }
        if ((is("REVOKE", 2) || (is("REVOKE", 3) && second)) && first) {
            return revoke(*first, second);
        }
        if (is("CAS", 5) && second && third) {
            return swap(std::string(w[1]), *second, *third, w[4]);
        }
        if (is("DELETE", 3) && second) {
            return remove(std::string(w[1]), *second);
        }
        return usage;
    }

    /* ---- reads ---- */

    /* Returns the id of the cluster to which this state belongs, or 0 in version 0. */
    std::uint64_t cluster() const
    {
        return cluster_id;
    }

    /* Tells whether the state has been restored since the last RAISE. */
    bool is_restored() const
    {
        return restored;
    }

    const std::map<std::uint64_t, lease> &leases() const
    {
        return granted;
    }

    std::string get(std::string_view key) const
    {
        const auto found = keys.find(key);
        return found != keys.end() ? "OK " + line_of(found->first, found->second) : "NONE";
    }

    /* Returns a line for each key with this @prefix, and then the revision from which to watch. */
    std::string list(std::string_view prefix) const
    {
        std::string lines;
        for (auto k = keys.lower_bound(prefix); k != keys.end() && k->first.starts_with(prefix);
             ++k) {
            lines += line_of(k->first, k->second) + "\n";
        }
        return lines + "OK " + std::to_string(revision);
    }

    /* Returns the changes after the revision @after, as far as the history has them. */
    excerpt changes_after(std::uint64_t after) const
    {
        excerpt found{revision, {}};
        for (auto c = history.rbegin(); c != history.rend() && found.after > after; ++c) {
            for (auto change = c->rbegin(); change != c->rend() && found.after > after; ++change) {
                found.changes.push_back(*change);
                found.after--;
            }
        }
        std::reverse(found.changes.begin(), found.changes.end());
        return found;
    }

    /* ---- snapshots ---- */

    /* The digest is a sum over the lines of a snapshot. */
    std::uint64_t digest() const
    {
        return sum + hash(counters());
    }

    std::string snapshot() const
    {
        std::string lines = counters() + "\n";
        for (const auto &[id, l] : granted) {
            lines += line_of(id, l) + "\n";
        }
        for (const auto &[key, e] : keys) {
            lines += "key " + line_of(key, e) + "\n";
        }
        for (const std::vector<std::string> &changes : history) {
            for (std::size_t i = 0; i < changes.size(); i++) {
                lines += line_of(changes, i) + "\n";
            }
        }
        return lines;
    }

    static store restore(std::string_view lines)
    {
        store s;
        for (const std::string_view line : split(lines, "\n")) {
            const words w = split(line);
            const auto at = [&](std::size_t i) { return number(w.at(i)).value(); };
            if (w.at(0) == "counters") {
                s.revision = at(1), s.last_lease = at(2);
                if (w.size() > 3) {
                    s.cluster_id = at(3), s.raised_to = at(4);
                }
            } else if (w[0] == "restored") {
                s.restored = true;
            } else if (w[0] == "lease") {
                s.set_lease(at(1), lease{at(2), at(3)});
            } else if (w[0] == "key") {
                s.set_key(std::string(w.at(3)), entry{at(1), at(4), std::string(w.at(5))});
            } else if (w[0] == "change" || (w[0] == "and" && !s.history.empty())) {
                s.keep(std::string(line.substr(w[0].size() + 1)), w[0] == "change");
            } else {
                throw std::invalid_argument("not a snapshot of the lock service");
            }
        }
        return s;
    }

   private:
    /* A key has the revision of its last change. A lease of 0 stands for none. */
    struct entry
    {
        std::uint64_t revision, lease;
        std::string value;
    };

    static constexpr const char *usage =
        "ERR usage: GRANT ttl_ms, RENEW lease, REVOKE lease [renewals], "
        "CAS key revision lease value, DELETE key revision, GET key, LIST [prefix], "
        "WATCH revision [prefix], FOLLOW revision [prefix], RAISE revision ttl_ms";

    /* ---- commands ---- */

    std::string apply_version_1(const words &w)
    {
        const auto at = [&](std::size_t i) { return i < w.size() ? number(w[i]) : std::nullopt; };
        const auto id = at(2), to = at(3), ttl_ms = at(4);
        if (w.size() == 3 && w[1] == "CLUSTER" && id) {
            /* Only RAISE may replace an id, because a wrong one is the sign of a restore. */
            cluster_id = cluster_id != 0 ? cluster_id : *id;
            return "OK";
        }
        if (w.size() == 5 && w[1] == "RAISE" && id && to && ttl_ms) {
            return raise(*id, *to, *ttl_ms);
        }
        return usage;
    }

    /* Moves the revision and the lease ids on @to a number that no client has seen. A lease with that id
     * and @ttl_ms stands for those that the restore has lost, whose holders may still rely on them. */
    std::string raise(std::uint64_t id, std::uint64_t to, std::uint64_t ttl_ms)
    {
        if (ttl_ms == 0 || ttl_ms > max_ttl_ms) {
            return bad_ttl();
        }
        /* The counters must never overflow. */
        if (to > INT64_MAX) {
            return "ERR the revision is at most " + std::to_string(INT64_MAX);
        }
        if (const std::uint64_t highest = std::max(revision, last_lease); to <= highest) {
            return "CONFLICT " + std::to_string(highest);
        }
        cluster_id = id;
        restored = false;
        revision = last_lease = raised_to = to;
        set_lease(to, lease{ttl_ms, 0});
        forget_all_but(0);
        feed_wakeups().notify();
        return "OK " + std::to_string(revision);
    }

    /* Tells whether a lease from before the last RAISE is left. No newer one exists until then. */
    bool has_old_leases() const
    {
        return !granted.empty() && granted.begin()->first <= raised_to;
    }

    std::string grant(std::uint64_t ttl_ms)
    {
        if (ttl_ms == 0 || ttl_ms > max_ttl_ms) {
            return bad_ttl();
        }
        if (has_old_leases()) {
            return not_yet();
        }
        set_lease(++last_lease, lease{ttl_ms, 0});
        return "OK " + std::to_string(last_lease);
    }

    std::string renew(std::uint64_t id)
    {
        const auto found = granted.find(id);
        if (found == granted.end() || has_old_leases()) {
            return "GONE";
        }
        const lease renewed{found->second.ttl_ms, found->second.renewals + 1};
        set_lease(id, renewed);
        return "OK " + std::to_string(renewed.renewals);
    }

    /* An expiry names the @renewals that its sender has seen, so a renewal in between wins. */
    std::string revoke(std::uint64_t id, std::optional<std::uint64_t> renewals)
    {
        const auto found = granted.find(id);
        if (found == granted.end()) {
            return "GONE";
        }
        if (renewals && *renewals != found->second.renewals) {
            return "CONFLICT " + std::to_string(found->second.renewals);
        }
        const std::uint64_t before = revision;
        for (auto k = attached.lower_bound({id, ""}); k != attached.end() && k->first == id;) {
            /* Version 0 counts each change as a command. */
            erase(std::string((k++)->second), revision == before || cluster_id == 0);
        }
        set_lease(id, std::nullopt);
        return "OK";
    }

    /* An @expected revision of 0 stands for a key that does not exist. */
    std::string swap(const std::string &key, std::uint64_t expected, std::uint64_t id,
                     std::string_view value)
    {
        if (has_old_leases()) {
            return not_yet();
        }
        if (id != 0 && !granted.contains(id)) {
            return "GONE";
        }
        if (revision_of(key) != expected) {
            return "CONFLICT " + std::to_string(revision_of(key));
        }
        const entry e{++revision, id, std::string(value)};
        set_key(key, e);
        publish(line_of(key, e), true);
        return "OK " + std::to_string(revision);
    }

    std::string remove(const std::string &key, std::uint64_t expected)
    {
        if (revision_of(key) != expected || expected == 0) {
            return "CONFLICT " + std::to_string(revision_of(key));
        }
        erase(key, true);
        return "OK " + std::to_string(revision);
    }

    std::uint64_t revision_of(const std::string &key) const
    {
        const auto found = keys.find(key);
        return found != keys.end() ? found->second.revision : 0;
    }

    void erase(const std::string &key, bool begins_command)
    {
        set_key(key, std::nullopt);
        publish(std::to_string(++revision) + " DELETE " + key, begins_command);
    }

    void publish(std::string change, bool begins_command)
    {
        keep(std::move(change), begins_command);
        feed_wakeups().notify();
    }

    /* ---- the only functions that change the containers, and with them the sum ---- */

    void set_lease(std::uint64_t id, std::optional<lease> to)
    {
        if (const auto old = granted.extract(id)) {
            sum -= hash(line_of(id, old.mapped()));
        }
        if (to) {
            sum += hash(line_of(id, granted[id] = *to));
        }
    }

    void set_key(const std::string &key, const std::optional<entry> &to)
    {
        if (const auto old = keys.extract(key)) {
            sum -= hash("key " + line_of(key, old.mapped()));
            attached.erase({old.mapped().lease, key});
        }
        if (to) {
            sum += hash("key " + line_of(key, keys[key] = *to));
            attached.insert({to->lease, key});
        }
    }

    void keep(std::string change, bool begins_command)
    {
        std::vector<std::string> &changes =
            begins_command ? history.emplace_back() : history.back();
        changes.push_back(std::move(change));
        sum += hash(line_of(changes, changes.size() - 1));
        forget_all_but(kept_commands);
    }

    void forget_all_but(std::size_t commands)
    {
        for (; history.size() > commands; history.pop_front()) {
            for (std::size_t i = 0; i < history.front().size(); i++) {
                sum -= hash(line_of(history.front(), i));
            }
        }
    }

    /* ---- text ---- */

    static std::string bad_ttl()
    {
        return "ERR ttl_ms is from 1 to " + std::to_string(max_ttl_ms);
    }

    std::string not_yet() const
    {
        return "ERR the cluster was restored, and waits for the end of lease " +
               std::to_string(granted.begin()->first);
    }

    std::string counters() const
    {
        std::string line =
            "counters " + std::to_string(revision) + " " + std::to_string(last_lease);
        if (cluster_id != 0) {
            line += " " + std::to_string(cluster_id) + " " + std::to_string(raised_to);
        }
        return restored ? line + "\nrestored" : line;
    }

    /* Returns the line for the change @i among the @changes of one command. */
    static std::string line_of(const std::vector<std::string> &changes, std::size_t i)
    {
        return (i == 0 ? "change " : "and ") + changes[i];
    }

    static std::string line_of(std::uint64_t id, const lease &l)
    {
        return "lease " + std::to_string(id) + " " + std::to_string(l.ttl_ms) + " " +
               std::to_string(l.renewals);
    }

    static std::string line_of(const std::string &key, const entry &e)
    {
        return std::to_string(e.revision) + " PUT " + key + " " + std::to_string(e.lease) + " " +
               e.value;
    }

    /* This is FNV-1a. std::hash may differ between two builds, and so between replicas. */
    static std::uint64_t hash(std::string_view text)
    {
        std::uint64_t h = 0xcbf29ce484222325;
        for (const unsigned char byte : text) {
            h = (h ^ byte) * 0x100000001b3;
        }
        return h;
    }

    std::map<std::string, entry, std::less<>> keys;
    std::map<std::uint64_t, lease> granted;
    /* This index has a pair of lease and key for each key. */
    std::set<std::pair<std::uint64_t, std::string>> attached;
    /* Each element has the changes of one command. */
    std::deque<std::vector<std::string>> history;
    std::uint64_t revision = 0, last_lease = 0, cluster_id = 0, raised_to = 0, sum = 0;
    bool restored = false;
};

} /* namespace locks */
