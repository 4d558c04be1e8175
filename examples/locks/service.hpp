/* SPDX-License-Identifier: Apache-2.0 */
/* The threads around the engine share these ways to use its service. */
#pragma once

#include <raftguard/request.hpp>

#include <thread>

#include "store.hpp"

namespace locks {

using namespace std::chrono_literals;
using service = raftguard::service_ref<store>;

inline struct rguard_replica_info info_of(const service &cluster)
{
    return cluster.call([](rguard_replica *replica) {
        struct rguard_replica_info info = {};
        info.size = sizeof info;
        rguard_replica_info(replica, &info);
        return info;
    });
}

/* Calls @round after each @pause, until it returns false or the service stops. */
template <class Round>
void repeat(std::chrono::milliseconds pause, Round round)
{
    for (bool goes_on = true; goes_on;) {
        std::this_thread::sleep_for(pause);
        try {
            goes_on = round();
        } catch (const std::system_error &error) {
            goes_on = error.code() != raftguard::code(RGUARD_ECANCELED);
        }
    }
}

} /* namespace locks */
