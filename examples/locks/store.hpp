/* SPDX-License-Identifier: Apache-2.0 */
/* This is the engine of the lock service: keys, leases, and the newest changes of the keys. It reads
 * no clock and sends nothing (docs/guide/leases.md).
 *
 * Invariant: the changes have consecutive revisions, and the last has the store's. */
#pragma once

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

/* apply() wakes the watchers through this counter. They learn only that it is time to read again. */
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

/* This is never destroyed, because watchers may still wait while the process exits. */
inline wakeups &watchers()
{
    static wakeups &all = *new wakeups;
    return all;
}

class store {
   public:
    static constexpr std::size_t kept_changes = 1000;
    static constexpr std::uint64_t max_ttl_ms = 86'400'000;

    struct lease
    {
        std::uint64_t ttl_ms, renewals;
    };

    std::string apply(std::string_view command)
    {
        const words w = split(command);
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
        return "ERR usage: GRANT ttl_ms, RENEW lease, REVOKE lease [renewals], CAS key revision "
               "lease "
               "value, DELETE key revision, GET key, LIST [prefix], WATCH revision [prefix]";
    }

    /* ---- reads ---- */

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
        for (auto k = keys.lower_bound(prefix); k != keys.end() && k->first.rfind(prefix, 0) == 0;
             ++k) {
            lines += line_of(k->first, k->second) + "\n";
        }
        return lines + "OK " + std::to_string(revision);
    }

    /* Returns all changes after the revision @after. It throws if they are not known. */
    std::vector<std::string> changes_after(std::uint64_t after) const
    {
        if (after > revision) {
            throw std::out_of_range("that revision is in the future");
        }
        if (revision - after > changes.size()) {
            throw std::out_of_range("that revision is compacted; LIST, and watch from there");
        }
        return {changes.end() - static_cast<std::ptrdiff_t>(revision - after), changes.end()};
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
        for (const std::string &change : changes) {
            lines += "change " + change + "\n";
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
            } else if (w[0] == "lease") {
                s.set_lease(at(1), lease{at(2), at(3)});
            } else if (w[0] == "key") {
                s.set_key(std::string(w.at(3)), entry{at(1), at(4), std::string(w.at(5))});
            } else if (w[0] == "change") {
                s.keep(std::string(line.substr(sizeof "change")));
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

    /* ---- commands ---- */

    std::string grant(std::uint64_t ttl_ms)
    {
        if (ttl_ms == 0 || ttl_ms > max_ttl_ms) {
            return "ERR ttl_ms is from 1 to " + std::to_string(max_ttl_ms);
        }
        set_lease(++last_lease, lease{ttl_ms, 0});
        return "OK " + std::to_string(last_lease);
    }

    std::string renew(std::uint64_t id)
    {
        const auto found = granted.find(id);
        if (found == granted.end()) {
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
        for (auto k = attached.lower_bound({id, ""}); k != attached.end() && k->first == id;) {
            erase(std::string((k++)->second));
        }
        set_lease(id, std::nullopt);
        return "OK";
    }

    /* An @expected revision of 0 stands for a key that does not exist. */
    std::string swap(const std::string &key, std::uint64_t expected, std::uint64_t id,
                     std::string_view value)
    {
        if (id != 0 && granted.count(id) == 0) {
            return "GONE";
        }
        if (revision_of(key) != expected) {
            return "CONFLICT " + std::to_string(revision_of(key));
        }
        const entry e{++revision, id, std::string(value)};
        set_key(key, e);
        publish(line_of(key, e));
        return "OK " + std::to_string(revision);
    }

    std::string remove(const std::string &key, std::uint64_t expected)
    {
        if (revision_of(key) != expected || expected == 0) {
            return "CONFLICT " + std::to_string(revision_of(key));
        }
        erase(key);
        return "OK " + std::to_string(revision);
    }

    std::uint64_t revision_of(const std::string &key) const
    {
        const auto found = keys.find(key);
        return found != keys.end() ? found->second.revision : 0;
    }

    void erase(const std::string &key)
    {
        set_key(key, std::nullopt);
        publish(std::to_string(++revision) + " DELETE " + key);
    }

    void publish(std::string change)
    {
        keep(std::move(change));
        watchers().notify();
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

    void keep(std::string change)
    {
        sum += hash("change " + changes.emplace_back(std::move(change)));
        if (changes.size() > kept_changes) {
            sum -= hash("change " + changes.front());
            changes.pop_front();
        }
    }

    /* ---- text ---- */

    std::string counters() const
    {
        return "counters " + std::to_string(revision) + " " + std::to_string(last_lease);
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
    std::deque<std::string> changes;
    std::uint64_t revision = 0, last_lease = 0, sum = 0;
};

} /* namespace locks */
