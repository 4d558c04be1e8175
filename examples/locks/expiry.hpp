/* SPDX-License-Identifier: Apache-2.0 */
/* The leader revokes the leases that nobody renews (docs/guide/leases.md).
 *
 * Invariant: a lease is revoked only if one leader has seen the same count of renewals for the lease's whole
 * time to live, and that count still holds when the revocation is applied. */
#pragma once

#include <raftguard/request.hpp>

#include <thread>

#include "store.hpp"

namespace locks {

using service = raftguard::service_ref<store>;

class expiry {
   public:
    /* Runs on a thread of every member, until the service stops. */
    static void run(service cluster)
    {
        for (expiry e;; std::this_thread::sleep_for(period)) {
            try {
                e.round(cluster);
            } catch (const std::system_error &error) {
                if (error.code() == raftguard::code(RGUARD_ECANCELED)) {
                    return;
                }
            }
        }
    }

   private:
    using clock = std::chrono::steady_clock;
    static constexpr std::chrono::milliseconds period{100};
    /* A longer round counts as no more than this, since clients may have been unable to renew meanwhile. */
    static constexpr clock::duration longest_round = 3 * period;

    /* The lease has had this count of @renewals for at least the time @idle. */
    struct timer
    {
        std::uint64_t renewals;
        clock::duration idle;
    };

    void round(const service &cluster)
    {
        if (const std::uint64_t present = cluster.leader_term(); present != term) {
            term = present;
            timers.clear();
        }
        if (term == 0) {
            return;
        }
        const auto leases = cluster.read("leases", [](const store &s) { return s.leases(); });
        const clock::time_point now = clock::now();
        const clock::duration passed =
            std::min(now - std::exchange(last_round, now), longest_round);
        std::map<std::uint64_t, timer> next;
        for (const auto &[id, lease] : leases) {
            const auto old = timers.find(id);
            const bool is_idle = old != timers.end() && old->second.renewals == lease.renewals;
            next[id] = {lease.renewals, is_idle ? old->second.idle + passed : clock::duration()};
            if (next[id].idle >= std::chrono::milliseconds(lease.ttl_ms)) {
                /* The outcome does not matter. If the lease is still there, the next round tries again. */
                cluster.propose(
                    term, "REVOKE " + std::to_string(id) + " " + std::to_string(lease.renewals));
            }
        }
        timers = std::move(next);
    }

    /* The timers belong to this @term, in which this member leads. They are not replicated. */
    std::uint64_t term = 0;
    std::map<std::uint64_t, timer> timers;
    clock::time_point last_round;
};

} /* namespace locks */
