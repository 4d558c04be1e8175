/* SPDX-License-Identifier: Apache-2.0 */
/* Measures the faults that a replica bears without a change of its state: a slow or stalled disk,
 * and messages that are lost, repeated or damaged. Only rguard-status shows them. */
#include "raftlog/net/status.h"
#include "raftlog/replica/replica.h"

#include <raftguard/testing.h>

#include <inttypes.h>

/* A disk is slow if this many writes in a row have each taken this many ms. */
#define SLOW_WRITES   4u
#define SLOW_WRITE_MS 15u
/* A follower answers each AppendEntries once. The results are counted over this many messages, and
 * are mentioned if there are fewer or more than these percentages. */
#define SAMPLE         50u
#define FEWEST_PERCENT 80u
#define MOST_PERCENT   150u
/* A refused frame is mentioned for this many ms. */
#define RECENT_MS 60000u

static uint64_t system_ms(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * 1000u + (uint64_t)now.tv_nsec / 1000000u;
}

static void watch_disk(struct rguard_symptoms *s, const rguard_wal *wal)
{
    struct rguard_wal_stats stats = {.size = sizeof stats};
    (void)rguard_wal_stats(wal, &stats);
    if (s->writing_ms != 0 && stats.batches != s->batches) {
        s->write_ms = system_ms() - s->writing_ms;
        s->slow_writes = s->write_ms >= SLOW_WRITE_MS ? s->slow_writes + 1 : 0;
        s->writing_ms = 0;
    }
    s->batches = stats.batches;
    if (stats.in_flight_records == 0) {
        s->writing_ms = 0;
    } else if (s->writing_ms == 0) {
        s->writing_ms = system_ms();
    }
}

void rguard__symptoms_watch(rguard_replica *rep)
{
    struct rguard_symptoms *s = &rep->monitor.symptoms;
    const struct rguard_node *node = &rep->node;
    if (node->closing || node->wal == NULL || RGUARD_TEST_OFF("symptoms")) {
        return;
    }
    watch_disk(s, node->wal);
    const uint64_t bad_frames = node->net->bad_frames(node->channel);
    if (bad_frames != s->bad_frames) {
        s->bad_frames = bad_frames;
        /* A node that joins refuses the members which call it before it has learned of them. */
        s->bad_frame_ms = rep->peers.query.joining ? s->bad_frame_ms : system_ms();
    }
}

void rguard__symptoms_count(rguard_replica *rep, const struct raft_message *m, bool sent)
{
    if (m->type != (sent ? RAFT_IO_APPEND_ENTRIES : RAFT_IO_APPEND_ENTRIES_RESULT)) {
        return;
    }
    const struct raft_configuration *members = rguard__members(rep->raft);
    const struct raft_server *peer = rguard__conf_find(members, m->server_id);
    if (peer == NULL || peer - members->servers >= RGUARD_CHANNEL_MAX_PEERS) {
        return;
    }
    struct rguard_exchange *e = &rep->monitor.symptoms.exchanges[peer - members->servers];
    if (e->peer != m->server_id) {
        *e = (struct rguard_exchange){.peer = m->server_id};
    }
    if (sent && e->sent == SAMPLE) {
        *e = (struct rguard_exchange){.peer = e->peer, .percent = 100 * e->answered / SAMPLE};
    }
    e->sent += sent;
    e->answered += !sent;
}

uint64_t rguard__disk_stalled_ms(const rguard_replica *rep)
{
    const struct rguard_symptoms *s = &rep->monitor.symptoms;
    struct rguard_wal_stats stats = {.size = sizeof stats};
    const uint64_t ms = s->writing_ms != 0 && !rep->full.now ? system_ms() - s->writing_ms : 0;
    if (ms < rep->node.opt.election_ms || rep->node.wal == NULL) {
        return 0;
    }
    /* On a multi-Raft host the write may have been another group's, whose end this one missed. */
    (void)rguard_wal_stats(rep->node.wal, &stats);
    return stats.batches == s->batches && stats.in_flight_records > 0 ? ms : 0;
}

void rguard__symptoms_report(const rguard_replica *rep, struct rguard_status_reply *out)
{
    const struct rguard_symptoms *s = &rep->monitor.symptoms;
    if (s->slow_writes >= SLOW_WRITES && rep->node.opt.host == NULL) {
        rguard__status_note(out, "slow_disk",
                            "its last %" PRIu64 " writes were slow; the latest took %" PRIu64 " ms",
                            s->slow_writes, s->write_ms);
    }
    if (s->bad_frame_ms != 0 && system_ms() - s->bad_frame_ms < RECENT_MS) {
        rguard__status_note(out, "bad_frames",
                            "it has refused %" PRIu64 " frames or connections, the last %" PRIu64
                            " s ago",
                            s->bad_frames, (system_ms() - s->bad_frame_ms) / 1000);
    }
    for (unsigned i = 0; i < RGUARD_CHANNEL_MAX_PEERS && rguard__leads(rep->raft); i++) {
        const struct rguard_exchange *e = &s->exchanges[i];
        const bool few = e->percent != 0 && e->percent < FEWEST_PERCENT;
        if ((few || e->percent > MOST_PERCENT) &&
            rguard__conf_find(rguard__members(rep->raft), e->peer) != NULL) {
            rguard__status_note(out, few ? "lost_messages" : "repeated_messages",
                                "it gets %u answers for 100 messages to member %" PRIu64,
                                e->percent, e->peer);
        }
    }
}
