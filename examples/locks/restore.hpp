/* SPDX-License-Identifier: Apache-2.0 */
/* A restore takes the state back, while clients still hold later leases and revisions. The state learns
 * of that by store::engine_after_restore, which every read waits for (docs/guide/leases.md).
 *
 * A leader of version 1 logs no such command. It notices a restore by the cluster's new id, so the state
 * records the id too. */
#pragma once

#include <atomic>

#include "service.hpp"

namespace locks {

/* Submits a command of the engine's version 1, whose first argument is this cluster's id. A new member
 * knows that id only after its first read. */
inline std::future<std::string> submit_with_id(const service &cluster, const std::string &verb,
                                               const std::string &rest = "")
{
    const std::string id = std::to_string(info_of(cluster).cluster);
    return cluster.submit_versioned(1, store::version_1 + verb + " " + id + " " + rest);
}

/* Returns the cluster id that the state has, or 0. In that case it tries to record this cluster's, which
 * fails while a member has an older engine. */
inline std::uint64_t record_id(const service &cluster)
{
    const std::uint64_t id = cluster.read("cluster", [](const store &s) { return s.cluster(); });
    if (id == 0) {
        submit_with_id(cluster, "CLUSTER").wait();
    }
    return id;
}

/* Runs on a thread of every member, until the state has a cluster id. */
inline void upgrade(service cluster)
{
    repeat(1s, [&] { return record_id(cluster) == 0; });
}

/* Submits the operator's RAISE with these @arguments, and returns the reply. */
inline std::string raise(const service &cluster, const std::string &arguments)
{
    record_id(cluster);
    return submit_with_id(cluster, "RAISE", arguments).get();
}

/* Throws from a restore until the operator's RAISE. Call it before each write and each watch. */
inline void refuse_if_restored(const service &cluster)
{
    /* A restore needs a new process, so one good answer lasts. */
    static std::atomic<bool> has_passed;
    if (has_passed) {
        return;
    }
    const std::uint64_t id = record_id(cluster);
    const bool has_other_id = id != 0 && id != info_of(cluster).cluster;
    if (cluster.read("restored", [](const store &s) { return s.is_restored(); }) || has_other_id) {
        throw std::runtime_error("the cluster was restored, and waits for its operator's RAISE");
    }
    has_passed = true;
}

} /* namespace locks */
