/* SPDX-License-Identifier: Apache-2.0 */
/* This file keeps one slow entry from costing an election. slow_entry.h has the rules. */
#include "raftlog/replica/replica.h"

#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>

/* An entry that has run for this many election timeouts is named on standard error. */
#define LONG_TIMEOUTS 10u

void rguard__slow_entry_begin(rguard_replica *rep, uint64_t index)
{
    struct rguard_slow_entry *s = &rep->slow;
    rguard__apply_clock_start(&rep->catch_up, &rep->node);
    /* A follower may lack the rejection of an earlier entry (rule 2 of node/failed_entry.h). */
    const bool commits =
        rguard__leads(rep->raft) && rguard__rejection_across(&rep->node.rejections, index) == NULL;
    atomic_store_explicit(&s->term, rguard__term(rep->raft), memory_order_release);
    atomic_store_explicit(&s->commits, commits, memory_order_release);
    atomic_store_explicit(&s->index, rguard__is_muted(&rep->node) ? 0 : index,
                          memory_order_release);
}

/* The loop has read nothing for the last @ms, which is not held against a peer that had just answered. */
static void excuse_silence(rguard_replica *rep, uint64_t ms)
{
    const uint64_t now = rguard__now(&rep->node);
    FOR_EACH_PEER (c, &rep->peers) {
        if (c->answered_ms != 0 && now - c->result_ms < ms + rep->node.opt.election_ms) {
            c->answered_ms = MIN(c->answered_ms + ms, now);
        }
    }
}

void rguard__slow_entry_end(rguard_replica *rep)
{
    struct rguard_slow_entry *s = &rep->slow;
    const uint64_t now = rguard__now(&rep->node), ms = rguard__apply_clock_lap(&rep->catch_up, now);
    rguard__excuse_disk(rep, ms);
    s->last = (struct rguard_entry_time){rep->node.opt.id, s->index, ms, now};
    atomic_store_explicit(&s->index, 0, memory_order_release);
    /* After a fault the index is 0 already, and the time is that of a rollback. */
    if (ms >= RGUARD_SLOW_ENTRY_MS && s->last.index != 0) {
        s->last_slow = s->last;
        s->count++;
        excuse_silence(rep, ms);
        /* A successor that meets one slow entry after the other does not hand over in turn. */
        struct rguard_stall_timeout *timeout = rguard__replica_stall_timeout(rep);
        if (now - ms < timeout->grace_until_ms) {
            rguard__stall_timeout_grace(timeout, now);
        }
    }
}

/* Only the loop may call options.log, and the entry holds it up. A simulated node has no standard error. */
static void say_long(const struct rguard_node *node, uint64_t index, uint64_t ms)
{
    char line[128];
    if (node->env.die == NULL && rguard__host_allows(node, RGUARD_NOTES_SLOWNESS)) {
        snprintf(line, sizeof line,
                 "raftguard: entry %" PRIu64 " has been in apply() for %" PRIu64
                 " ms, and holds up member %" PRIu64,
                 index, ms, node->opt.id);
        rguard_log_stderr(NULL, RGUARD_LOG_WARN, line);
    }
}

void rguard__slow_entry_watch(void *replica, uint64_t ms)
{
    rguard_replica *rep = replica;
    struct rguard_slow_entry *s = &rep->slow;
    const uint64_t index = s->index;
    s->seen_ms = ms + (index == s->seen ? s->seen_ms : 0);
    s->seen = index;
    const struct rguard_keepalive k = {
        .term = s->term, .index = index, .ms = s->seen_ms, .commits = s->commits};
    /* The loop may have left the entry meanwhile, and the values in @k may then be those of another. */
    if (index == 0 || index != s->index) {
        return;
    }
    /* An entry that is seen for the first time may have only just begun. */
    if (k.ms <= ms || k.ms < rep->node.opt.election_ms / 3) {
        return;
    }
    const uint64_t long_ms = (uint64_t)LONG_TIMEOUTS * rep->node.opt.election_ms;
    rguard__keepalive_send(&s->sender, &rep->node, k);
    /* The entry is named only once, by the call that crosses the limit. */
    if (k.ms >= long_ms && k.ms - ms < long_ms) {
        say_long(&rep->node, index, k.ms);
    }
}

/* A callback runs only while the directory is locked, so the history may be written even in a start. */
void rguard__record_overdue(void *replica, const char *line)
{
    const rguard_replica *rep = replica;
    rguard__incident(&rep->node, "log", "%s", line);
    rguard__recorder_start(rep->node.env.recorder);
}

static void hear_follower(rguard_replica *rep, struct rguard_peer_state *c)
{
    c->answered_ms = c->answered_ms != 0 ? rguard__now(&rep->node) : 0;
    rguard__network_stall_hear(rep, c->peer);
    rguard__follower_lives(&rep->libraft, c->peer);
}

uint64_t rguard__slow_entry_hear(rguard_replica *rep, const struct rguard_keepalive *k)
{
    struct rguard_slow_entry *s = &rep->slow;
    s->of_peer = (struct rguard_entry_time){k->from, k->index, k->ms, rguard__now(&rep->node)};
    if (k->term != rguard__term(rep->raft)) {
        return 0;
    }
    if (rguard__leads(rep->raft)) {
        hear_follower(rep, rguard__peer_find(&rep->peers, k->from));
    }
    if (k->from != rguard__followed(rep->raft)) {
        return 0;
    }
    /* A leader that needs over twice as long as this follower for the same entry may hang. */
    if (s->last.index == k->index && k->ms / 2 <= s->last.ms) {
        rguard__leader_lives(&rep->libraft);
    }
    return k->commits && rguard__follower_learns_commit(&rep->libraft, k->index) ? k->index : 0;
}

/* A frame of up to this many bytes holds up no heartbeat. It may be the refusal of a peer that no longer
 * leads, and so must not put off an election. */
#define SMALL_FRAME_BYTES 256u

/* Acts on a frame from the peer @c that is still arriving. */
static void hear_slow_frame(rguard_replica *rep, struct rguard_peer_state *c)
{
    const uint64_t committed = rguard__committed(rep->raft);
    if (rguard__leads(rep->raft)) {
        hear_follower(rep, c);
    } else if (c->peer == rguard__followed(rep->raft)) {
        rguard__leader_lives(&rep->libraft);
        /* This commits nothing new, but libraft repeats its last answer. */
        if (committed != 0 && committed <= rguard__follower_may_commit(&rep->libraft) &&
            rguard__may(&rep->node, RGUARD_MAY_APPLY)) {
            rguard__own_heartbeat_count(&rep->peers);
            rguard__follower_commit(&rep->libraft, committed);
        }
    }
}

void rguard__slow_frames_tick(rguard_replica *rep)
{
    const struct rguard_node *node = &rep->node;
    const struct raft_configuration *members = rguard__members(rep->raft);
    if (node->net->arriving == NULL || !rguard__may(node, RGUARD_MAY_TALK)) {
        return;
    }
    for (unsigned i = 0; i < MIN(members->n, RGUARD_MAX_MEMBERS); i++) {
        struct rguard_peer_state *c = rguard__peer_state(&rep->peers, members->servers[i].id);
        const size_t before = rep->slow.arrived[i];
        rep->slow.arrived[i] = node->net->arriving(node->channel, members->servers[i].id);
        if (rep->slow.arrived[i] <= MAX(before, SMALL_FRAME_BYTES)) {
            continue;
        }
        /* A frame from another cluster says nothing about this one's leader or majority. */
        if (c == NULL || c->boot.status != RGUARD_PEER_SAME_CLUSTER) {
            continue;
        }
        /* A peer whose whole messages arrive in time is counted as heard by those. */
        if (rguard__now(node) - c->heard_ms > node->opt.heartbeat_ms) {
            hear_slow_frame(rep, c);
        }
    }
}
