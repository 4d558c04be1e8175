/* SPDX-License-Identifier: Apache-2.0 */
/* A node writes its history (trouble/recorder.h), and tells of it. Records come from three places:
 *
 *     watch.c       compares the troubles in the node's status with those of its last look
 *     life.c        says how the last process has ended, and how this one starts and ends
 *     node/node.c   records each incident, and every warning and error that is logged
 *
 * So whatever reaches the status or the log also reaches the history. reply.c answers rguard-status. */
#ifndef RGUARD_RAFTLOG_HISTORY_H
#define RGUARD_RAFTLOG_HISTORY_H

#include "guard/fault/ends.h"
#include "raftlog/net/status.h"
#include "raftlog/trouble/recorder.h"

/* ---- watch.c --------------------------------------------------------------------------------- */

/* The watch follows at most this many troubles at a time. */
#define RGUARD_WATCHED 24u

struct rguard_trouble_watch
{
    uint64_t looked_ms;
    /* The contact was last recorded at this time, when the entries up to this index were known to be committed. */
    uint64_t contact_ms, committed;
    bool hears;
    struct rguard_watched
    {
        const struct rguard_trouble *row; /* This is NULL while the place is free. */
        uint64_t peer;                    /* The trouble is about this member, unless it is 0. */
        uint64_t since_ms;
        bool is_seen, is_announced;
        char text[128]; /* The status has last described it with these words. */
    } troubles[RGUARD_WATCHED];
};

/* A function of this type appends the status of @replica to @out. */
typedef void rguard_describer(rguard_replica *replica, struct rguard_status_reply *out);

/* Logs, emits and records each trouble that has begun or ended, if it is time to look. Call it at every
 * tick. It does not allocate. */
void rguard__troubles_watch(struct rguard_trouble_watch *w, const struct rguard_node *node,
                            rguard_describer *describe, rguard_replica *replica);
/* Records whether the node is in contact with a quorum, if it is time to. That is so if it @hears one, and has @stored
 * what was @committed the time before, or now if it heard none then. Call it at every tick. */
void rguard__contact_watch(struct rguard_trouble_watch *w, const struct rguard_node *node,
                           bool hears, uint64_t stored, uint64_t committed);
/* Sets @has, for each row of the table, to whether @replica has that trouble now. */
void rguard__troubles_now(rguard_describer *describe, rguard_replica *replica,
                          bool has[RGUARD_MAX_TROUBLES]);

/* ---- life.c ---------------------------------------------------------------------------------- */

/* Opens the history in @dir for @node. It is not written before the node starts, unless the last process has crashed. */
void rguard__life_open(struct rguard_node *node, const char *dir);
/* Records how the last process has ended, by its @crash record and its counted @end, and that this one starts. */
void rguard__life_begins(const struct rguard_node *node, const struct rguard__crash *crash,
                         struct rguard__end end);
/* Records that the last process was stopped during this @call of a load, unless there is none. */
void rguard__life_was_stopped(const struct rguard_node *node, struct rguard__call call);
/* Records that the start has failed with the message @why, which may be NULL, and returns @error. */
int rguard__life_fails(const struct rguard_node *node, int error, const char *why);
/* Records the stop and closes the history, unless that belongs to the node's host. */
void rguard__life_close(struct rguard_node *node);

/* ---- crash_loop.c ---------------------------------------------------------------------------- */

/* This struct begins as zeros, and is filled from the history at its first use. */
struct rguard_crash_loop
{
    bool is_counted;
    /* So many processes in a row have ended uncleanly, about every @gap_ms, and the last for this cause. */
    unsigned ends;
    uint64_t gap_ms;
    char cause[RGUARD_RECORD_TEXT];
    uint64_t started_ms; /* This process has started at this Unix time. */
};

/* Appends a trouble if the process of @node keeps ending. A group leaves that to its host. */
void rguard__status_of_crash_loop(struct rguard_status_reply *out, const struct rguard_node *node,
                                  struct rguard_crash_loop *loop);

/* ---- reply.c --------------------------------------------------------------------------------- */

/* Appends the first records after the serial @after, as the reply to RGUARD_STATUS_HISTORY. */
void rguard__status_of_history(struct rguard_status_reply *out, const struct rguard_node *node,
                               uint64_t after);
/* Appends notes on the incidents of the last day, and on the troubles that @out no longer has. */
void rguard__status_of_healed(struct rguard_status_reply *out, const struct rguard_node *node);
/* Appends a note if the leader has lately changed often. This process has seen so many @unplanned changes. */
void rguard__status_of_leaders(struct rguard_status_reply *out, const struct rguard_node *node,
                               uint64_t unplanned);

#endif
