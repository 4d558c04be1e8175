/* SPDX-License-Identifier: Apache-2.0 */
/* A report describes a replica at one moment. It is filled once for each question, and then
 * rendered. To show something new, add a field here, fill it in report.c, and print it.
 *
 *     each loop step                  each question
 *     monitor.c               ---->   report.c  ---->  status.c    the reply to rguard-status
 *     counts and emits events         reads     ---->  metrics.c   the text for Prometheus
 *
 * A program may call rguard_replica_info() for each request, which therefore fills only `info`. */
#ifndef RGUARD_RAFTLOG_REPORT_H
#define RGUARD_RAFTLOG_REPORT_H

#include "raftlog/replica/replica.h"

#include <raftguard/credentials.h>

enum rguard_report_kind { RGUARD_REPORT_STATUS, RGUARD_REPORT_METRICS };

/* This struct describes a member as the reporting replica sees it. */
struct rguard_member_report
{
    struct rguard_member member;
    struct rguard_peer_health health;
    enum rguard_peer_status status;
    unsigned answers_percent; /* A leader gets this many answers for 100 messages; 0 if unknown. */
};

/* The pointers in a report are valid until the loop runs again. An index of 0 means none. */
struct rguard_report
{
    struct rguard_replica_info info;
    const struct rguard_replica_options *options;
    /* True if the status is to note a slow disk. */
    bool notes_slowness;
    const struct rguard_monitor *monitor;
    const struct rguard_slow_entry *slow;
    bool leads, muted, repairing, disk_full, not_deterministic;
    bool other_build_tolerates; /* A peer that runs another build has sent its mitigations. */
    /* At these entries the digest differs from the majority's, or no digest has a majority. */
    uint64_t diverged_index, tie_index;
    /* The snapshot at this index was loaded with another digest than it records. */
    uint64_t mismatch_index;
    bool is_stateless;
    bool asks_peers;     /* True if none of its own snapshots is left to give it a state. */
    bool stores_no_more; /* True if too many of its entries wait for the engine. */
    /* The engine is expected to need this many ms for its backlog; 0 unless that is too long. */
    uint64_t behind_ms;
    struct rguard_damage_summary log_damage;
    uint64_t records_fetched; /* The peers have sent this many records to repair the log. */
    /* The metrics list the members in the log. A status lists the newest that the replica has heard
     * of, or else the peers in its options. There is room for all peers and the replica itself. */
    struct rguard_member_report members[RGUARD_CHANNEL_MAX_PEERS + 1];
    unsigned n_members;
    bool members_from_options;

    /* These fields are filled for RGUARD_REPORT_STATUS. status.c has a sentence for each. */
    enum rguard_block blocked;
    const char *damaged_part;
    bool unlisted, joining, receiving;
    uint64_t lacks_version, engine_version;
    uint64_t failing_index, disk_stalled_ms, received_bytes, expected_bytes;
    char incurable[RGUARD_BUG_LINE];
    char tolerated_bugs[RGUARD_NAMED_BUGS][RGUARD_BUG_LINE];

    /* These fields are filled for RGUARD_REPORT_METRICS. metrics.c has a HELP line for each. */
    bool ready, watched, follows_clean_close, members_changing, snapshot_withheld;
    bool has_arena_stats, has_heap, has_credentials;
    const uint64_t *stalls, *violations; /* These arrays have a counter for each kind. */
    uint64_t tolerated[RGUARD__ERRORS], notices_ignored;
    uint64_t digests_agreed, digests_outvoted, digests_tied;
    uint64_t snapshot_index, snapshot_crashes, disk_filled, refused_for_space, records_served,
        repair_refused;
    uint64_t log_repairs, meta_repairs, snapshot_repairs, resyncs, disk_scrub_rounds;
    uint64_t disk_scrub_age_ms; /* The last pass has ended so long ago, if there was one. */
    uint64_t arena_bytes, scrub_age_ns, survived_reads, survived_writes, lost_writes;
    uint64_t snapshot_state_bytes;
    struct rguard_disk_space disk;
    int64_t clock_offset_ms;
    struct rguard_wal_stats log_stats;
    struct rguard__heap_stats heap;
    struct rguard_credentials_info credentials;
    /* metrics.c fills these two itself, for each row of trouble/table.c. */
    bool troubles[RGUARD_MAX_TROUBLES];
    struct rguard_recent recent[RGUARD_MAX_TROUBLES];
};

#define FOR_EACH_MEMBER(m, r)                                                                    \
    for (const struct rguard_member_report *m = (r)->members; m < (r)->members + (r)->n_members; \
         m++)

/* Describes @rep, which must not be closing, in *@out. The fields of the other @kind are zero. */
void rguard__report_fill(rguard_replica *rep, enum rguard_report_kind kind,
                         struct rguard_report *out);
/* Returns the static word for rguard_replica_info.state, even if the replica is closing. */
const char *rguard__state_word(const rguard_replica *rep);
/* Returns that word for a replica that waits for a state. */
const char *rguard__no_state_word(const rguard_replica *rep);
/* Returns true if this follower hears its leader, which has not answered it for a while. */
bool rguard__is_cut_off(const rguard_replica *rep);
/* Returns NULL if this leader admits commands and no entry is overdue, and otherwise a static sentence. */
const char *rguard__refuses_writes(rguard_replica *rep);
/* Returns the leader's id, or 0 if it is not known. */
uint64_t rguard__known_leader(const rguard_replica *rep);

/* Appends the status of a replica, which must not be closing. */
rguard_describer rguard__describe;
/* If the query @body from node @from is a status request, writes the reply into @answer, sets *@n
 * to its length, and returns true. It answers in every state of the replica. */
bool rguard__status_answer(rguard_replica *rep, uint64_t from, const uint8_t *body, size_t len,
                           uint8_t *answer, size_t *n);

#endif
