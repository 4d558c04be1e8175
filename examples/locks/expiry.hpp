/* SPDX-License-Identifier: Apache-2.0 */
/* Every member times the leases, and the leader revokes those that nobody renews (docs/guide/leases.md).
 *
 * A timer advances only when its member sees the log grow, because only a write shows that a renewal
 * was possible. The time between two such moments is a "silence". The leader ends a silence with a write
 * of its own, so a long one is an outage.
 *
 * Invariant: a lease is revoked only if one member has seen the same count of renewals for the lease's
 * whole time to live, and that count still holds when the revocation is applied. */
#pragma once

#include "service.hpp"

namespace locks {

/* A timer measures for how long one lease has had the same count of renewals. */
class timer {
   public:
    using duration = std::chrono::steady_clock::duration;

    explicit timer(const store::lease &l)
        : renewals(l.renewals), ttl(std::chrono::milliseconds(l.ttl_ms))
    {
    }

    /* Counts a @silence that a write has just ended. */
    void advance(duration silence)
    {
        /* After an outage the holder gets its whole time again. The limit grows with that time, or
         * the pauses of a member's own snapshots would keep a long lease alive for ever. */
        if (silence > std::max<duration>(ttl / 4, 1s)) {
            idle = 0s;
            return;
        }
        /* Writes may have been refused for as long as the leader's own write was overdue. */
        idle += std::min(silence, step() + 300ms);
    }

    /* Tells whether the leader should end this @silence. */
    bool needs_write(duration silence) const
    {
        return silence >= std::min(step(), ttl - idle);
    }

    bool has_run_out() const
    {
        return idle >= ttl;
    }

    const std::uint64_t renewals;

   private:
    duration step() const
    {
        return std::max<duration>(ttl / 20, 100ms);
    }

    const duration ttl;
    duration idle{};
};

class expiry {
   public:
    /* Runs on a thread of every member, until the service stops. */
    static void run(service cluster)
    {
        expiry e;
        repeat(100ms, [&] {
            e.decide(cluster, e.observe(cluster));
            return true;
        });
    }

   private:
    using clock = std::chrono::steady_clock;
    /* More revocations at once could leave the history before the watchers have got them. */
    static constexpr std::size_t most_revocations = store::kept_commands / 4;

    /* Brings the timers up to date. Returns the term in which this member leads, or 0. */
    std::uint64_t observe(const service &cluster)
    {
        const auto leases = cluster.read("leases", [](const store &s) { return s.leases(); });
        const auto info = info_of(cluster);
        const clock::time_point now = clock::now();
        if (std::exchange(applied_index, info.applied_index) != info.applied_index) {
            for (auto &[id, t] : timers) {
                t.advance(now - last_write);
            }
            last_write = now;
        }
        std::map<std::uint64_t, timer> next;
        for (const auto &[id, lease] : leases) {
            const auto old = timers.find(id);
            const bool is_idle = old != timers.end() && old->second.renewals == lease.renewals;
            next.emplace(id, is_idle ? old->second : timer(lease));
        }
        timers = std::move(next);
        return info.role == RGUARD_ROLE_LEADER ? info.term : 0;
    }

    /* The outcomes of these proposals do not matter, because the next round tries again. */
    void decide(const service &cluster, std::uint64_t term) const
    {
        if (term == 0) {
            return;
        }
        const clock::duration silence = clock::now() - last_write;
        std::size_t revocations = 0;
        bool needs_write = false;
        for (const auto &[id, t] : timers) {
            if (!t.has_run_out()) {
                needs_write = needs_write || t.needs_write(silence);
            } else if (revocations++ < most_revocations) {
                cluster.propose(term,
                                "REVOKE " + std::to_string(id) + " " + std::to_string(t.renewals));
            }
        }
        if (needs_write) {
            cluster.propose(term, "RENEW 0"); /* No lease has this id, so nothing changes. */
        }
    }

    /* None of these is replicated, and a change of leader leaves them as they are. */
    std::map<std::uint64_t, timer> timers;
    std::uint64_t applied_index = 0;
    clock::time_point last_write;
};

} /* namespace locks */
