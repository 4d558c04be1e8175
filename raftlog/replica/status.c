/* SPDX-License-Identifier: Apache-2.0 */
/* A replica answers rguard-status and rguard-reject. net/status.h has the format of the reply.
 *
 * The replica lists its own troubles, the worst first. What takes several members to see, such as a
 * lost majority, is left to the tool.
 *
 * Invariant: a report changes nothing and does not enter the engine, so a replica gives it in every
 * state, even while it is muted. */
#include "raftlog/net/status.h"
#include "raftlog/replica/bundle.h"

#include <raftguard/testing.h>

#include <inttypes.h>
#include <limits.h>

/* ---- troubles -------------------------------------------------------------------------------- */

static void poisoned(const rguard_replica *rep, struct rguard_status_reply *out)
{
    if (rep->divergence.stopped) {
        rguard__status_trouble(out, "poisoned", "it has stopped: its engine is not deterministic");
    } else if (rep->apply.poison.count > 0) {
        rguard__status_trouble(out, "poisoned",
                               "it has stopped, because entry %" PRIu64 " keeps failing",
                               rep->apply.poison.index);
    } else {
        rguard__status_trouble(out, "poisoned", "it has stopped for a bug in its engine");
    }
}

static void repairing(const rguard_replica *rep, struct rguard_status_reply *out)
{
    static const char *const damaged[] = {"directory", "log", "snapshot", "state"};
    const struct rguard_damage_summary lack = rguard__wal_damage(rep->node.wal);
    if (rep->node.recovery_state == RGUARD_LADDER_RESYNCING) {
        rguard__status_trouble(out, "resyncing",
                               "its %s is damaged, and it waits for a leader to send it anew",
                               damaged[rep->node.damage]);
    } else {
        rguard__status_trouble(out, "repairing", "its %s is damaged, and it asks its peers",
                               damaged[rep->node.damage]);
    }
    if (lack.records > 0) {
        const uint64_t fetched = rep->repair.fetch.fetched;
        rguard__status_line(out, "progress %" PRIu64 " %" PRIu64 " records fetched", fetched,
                            fetched + lack.records);
    }
}

static void of_recovery(const rguard_replica *rep, const struct rguard_replica_info *info,
                        struct rguard_status_reply *out)
{
    if (info->ladder == RGUARD_LADDER_POISONED) {
        poisoned(rep, out);
    } else if (rep->blocked.why != RGUARD_BLOCK_NONE && rep->blocked.why != RGUARD_BLOCK_FAILED) {
        rguard__status_trouble(out, "undecided", "it waits for its peers' word on entry %" PRIu64,
                               info->blocked_index);
    } else if (rep->blocked.why == RGUARD_BLOCK_FAILED) {
        rguard__status_trouble(
            out, "blocked", "entry %" PRIu64 " keeps failing in its engine, so it applies nothing",
            info->blocked_index);
    } else if (rguard__is_repairing(&rep->node)) {
        repairing(rep, out);
    } else if (rep->peers.probation.diverged_at != 0) {
        rguard__status_trouble(out, "diverged",
                               "its state differs from the majority's at entry %" PRIu64,
                               rep->peers.probation.diverged_at);
    } else if (info->ladder != RGUARD_LADDER_SERVING) {
        rguard__status_trouble(out, "probation",
                               "it has rolled back, and no majority has confirmed its state yet");
    }
    if (rep->peers.agreement.tie != 0) {
        rguard__status_trouble(out, "tie",
                               "the states differ at entry %" PRIu64 ", and none has a majority",
                               rep->peers.agreement.tie);
    }
}

static void of_disk(const rguard_replica *rep, struct rguard_status_reply *out)
{
    const uint64_t stalled_ms = rguard__disk_stalled_ms(rep);
    const bool scrubs = rguard__repairs_itself(&rep->node) && !rguard__is_repairing(&rep->node);
    const size_t extents = scrubs ? rguard__wal_damage(rep->node.wal).extents : 0;
    if (rep->full.now) {
        rguard__status_trouble(out, "disk_full", "its disk is full");
    }
    if (stalled_ms != 0) {
        rguard__status_trouble(out, "disk_stalled",
                               "a write of its log has not returned for %" PRIu64 " ms",
                               stalled_ms);
    }
    if (extents > 0) {
        rguard__status_trouble(out, "log_damaged", "its log is damaged in %zu places", extents);
    }
}

static void of_standing(const rguard_replica *rep, const struct rguard_replica_info *info,
                        struct rguard_status_reply *out)
{
    uint64_t total = 0;
    if (info->standing == RGUARD_STANDING_ASKING && rep->peers.query.unlisted) {
        rguard__status_trouble(out, "removed", "it is empty, and the cluster does not list it");
    } else if (info->standing == RGUARD_STANDING_ASKING) {
        rguard__status_trouble(out, "asking", "its directory is empty, and it waits for its peers");
    } else if (info->standing == RGUARD_STANDING_REMOVED) {
        rguard__status_trouble(out, "removed", "it has been removed from the cluster");
    } else if (info->standing == RGUARD_STANDING_LEARNER) {
        rguard__status_trouble(out, "recovering", "it has lost entries, and has not got them back");
    } else if (rep->peers.query.joining && info->leader_id == 0) {
        rguard__status_trouble(out, "joining", "it has asked to join, and has not been added yet");
    } else if (info->leader_id == 0 && !rep->node.muted) {
        rguard__status_trouble(out, "no_leader", "it hears no leader");
    }
    if (rep->transfers.receiver != NULL) {
        const uint64_t done = rguard__receiver_progress(rep, &total);
        rguard__status_trouble(out, "receiving", "it is behind, and receives a snapshot");
        rguard__status_line(out, "progress %" PRIu64 " %" PRIu64 " bytes received", done, total);
    }
}

static void of_bugs(const rguard_replica *rep, struct rguard_status_reply *out)
{
    char bug[RGUARD_BUG_LINE], path[PATH_MAX];
    for (unsigned i = 0; i < RGUARD_NAMED_BUGS && rguard__tolerated_bug(rep, i, bug, sizeof bug);
         i++) {
        rguard__status_trouble(out, "tolerated", "it tolerates a bug: %s", bug);
    }
    rguard__heap_status(rep, out);
    if (!out->brief && rguard__last_bundle(rep, path)) {
        rguard__status_line(out, "bundle %s", path);
    }
}

/* ---- members --------------------------------------------------------------------------------- */

/* Returns the word for how this replica is connected to the member @m. */
static const char *link_to(const rguard_replica *rep, const struct rguard_member *m)
{
    const enum rguard_peer_status status = rguard__peer_status(&rep->peers, m->id);
    if (status == RGUARD_PEER_REFUSED || !m->alive) {
        return status == RGUARD_PEER_REFUSED ? "foreign" : "lost";
    }
    return status == RGUARD_PEER_FIRST_RELEASE ? "0.1" : "ok";
}

static void list_member(rguard_replica *rep, const struct raft_server *s,
                        struct rguard_status_reply *out)
{
    const struct rguard_member m = rguard__member(rep, s);
    rguard__status_line(out, "member %" PRIu64 " %s %s %" PRIu64 " %s", m.id,
                        m.votes ? "voter" : "standby", link_to(rep, &m), m.lag,
                        rguard__moved(&rep->peers, m.id, m.address));
    if (out->brief && !m.alive && rguard__leads(rep->raft)) {
        rguard__status_trouble(out, "unreachable", "it cannot reach member %" PRIu64, m.id);
    }
}

/* A replica whose log names no members yet lists the peers in its options. */
static void list_members(rguard_replica *rep, struct rguard_status_reply *out)
{
    const struct raft_configuration *members = rguard__newest_members(&rep->peers);
    const struct rguard_replica_options *o = &rep->node.opt;
    for (unsigned i = 0; i < members->n; i++) {
        list_member(rep, &members->servers[i], out);
    }
    for (size_t i = 0; members->n == 0 && i < o->n_peers; i++) {
        const struct rguard_peer *p = &o->peers[i];
        list_member(rep, &(struct raft_server){p->id, (char *)(uintptr_t)p->address, RAFT_VOTER},
                    out);
    }
}

/* ---- the reply ------------------------------------------------------------------------------- */

static void report(rguard_replica *rep, struct rguard_status_reply *out)
{
    struct rguard_replica_info info = {.size = sizeof info};
    const struct rguard_replica_options *o = &rep->node.opt;
    (void)rguard_replica_info(rep, &info);
    const struct
    {
        const char *key;
        uint64_t value;
    } numbers[] = {{"cluster", info.cluster},         {"term", info.term},
                   {"leader", info.leader_id},        {"last", info.last_index},
                   {"commit", info.commit_index},     {"applied", info.applied_index},
                   {"blocked", info.blocked_index},   {"rejected", info.rejected},
                   {"mitigations", info.mitigations}, {"tolerated", info.tolerated},
                   {"restarts", info.restarts}};
    for (size_t i = 0; i < sizeof numbers / sizeof numbers[0]; i++) {
        rguard__status_line(out, "%s %" PRIu64, numbers[i].key, numbers[i].value);
    }
    rguard__status_line(out, "role %s", rguard_role_name(info.role));
    rguard__status_line(out, "dir %s", o->dir);
    rguard__status_line(out, "announce %s", o->announce != NULL ? o->announce : "");
    of_recovery(rep, &info, out);
    of_disk(rep, out);
    of_standing(rep, &info, out);
    list_members(rep, out);
    of_bugs(rep, out);
    if (!out->brief) {
        const struct raft_configuration *members = rguard__newest_members(&rep->peers);
        rguard__status_of_node(out, &rep->node);
        for (unsigned i = 0; i < members->n; i++) {
            rguard__status_of_peer(out, &rep->node, members->servers[i].id);
        }
        rguard__symptoms_report(rep, out);
    }
}

/* The caller has proved the key or a certificate, as a peer does. Like a peer it must also name this
 * cluster, so that a request cannot hit another one that has come to use the address. */
static void reject(rguard_replica *rep, uint64_t from, const struct rguard_status_request *request,
                   struct rguard_status_reply *out)
{
    char said[1024] = "";
    if (request->cluster != rep->node.member.cluster && !RGUARD_TEST_OFF("reject_cluster")) {
        rguard__status_line(out, "error it belongs to another cluster");
        return;
    }
    const int rv = rguard_reject(rep, request->index, request->force, said, sizeof said);
    if (rv == 0) {
        rguard__say(&rep->node, RGUARD_LOG_WARN, "rguard-reject, with the id %" PRIu64 ": %s", from,
                    said);
    }
    rguard__status_line(out, "result %d", -rv);
    rguard__status_line(out, "said %s", said);
}

bool rguard__status_answer(rguard_replica *rep, uint64_t from, const uint8_t *body, size_t len,
                           uint8_t *answer, size_t *n)
{
    struct rguard_status_request request;
    struct rguard_status_reply out = {.bytes = (char *)answer};
    if (!rguard__status_request_decode(body, len, &request) || RGUARD_TEST_OFF("status")) {
        return false;
    }
    out.brief = request.kind == RGUARD_STATUS_BRIEF;
    if (!out.brief) {
        rguard__status_begin(&out, &rep->node);
    }
    rguard__status_line(&out, "state %s", rguard__state_word(rep));
    if (request.group != rep->node.opt.group) {
        rguard__status_line(&out, "error it is a lone replica, which has no groups");
    } else if (rep->node.closing) {
        rguard__status_trouble(&out, "closing", "it is closing");
    } else if (request.kind == RGUARD_STATUS_REJECT) {
        reject(rep, from, &request, &out);
    } else if (request.kind == RGUARD_STATUS_REPORT || out.brief) {
        report(rep, &out);
    } else {
        rguard__status_line(&out, "error its release does not know this request");
    }
    *n = out.len;
    return true;
}
