/* SPDX-License-Identifier: Apache-2.0 */
/* What a leader knows about the entries on their way to each follower. replication.c uses it. */
#ifndef RGUARD_RAFTLOG_REPLICATION_H
#define RGUARD_RAFTLOG_REPLICATION_H

#include "raftlog/libraft/access.h"

/* An entry costs this many bytes beyond its data, for the time to store and apply it. */
#define RGUARD_ENTRY_COST 128u
/* A piece of a backlog has at most this many entries. A follower handles each in one loop step. */
#define RGUARD_BACKLOG_ENTRIES 1024u

/* This is the flow of entries to one follower, in one term. */
struct rguard_flow
{
    uint64_t peer; /* This is 0 if the slot is free. */
    raft_term term;
    raft_index next; /* This is Raft's nextIndex. */
    /* True while it is unknown whether the follower has the entry before @next. It is sent only
     * empty messages then. */
    bool probing;
    /* True if the follower is sent all that the disk has, although a snapshot would cost less. */
    bool takes_any;
    uint64_t heartbeat_ms; /* A message is due at this time, even if it has no entries. */
    raft_index rewound;    /* The last loss of a message has set @next back to this index. */
    /* True if that message was lost again, and no heartbeat has been sent since. */
    bool awaits_heartbeat;
    /* The follower was last sent this commit index at a time when it had acknowledged that entry. */
    raft_index told_commit;

    /* The entries after @acked and before @next are in flight, and cost @in_flight bytes. No more
     * are sent while that reaches @window. */
    raft_index acked;
    size_t in_flight, window;
    uint64_t moved_ms; /* @acked has last advanced, or the flight has begun, at this time. */

    /* One message at a time is timed. It ends at @index, which is 0 if there is none, and has left
     * at @sent_ms, with @in_flight bytes unacknowledged. */
    struct
    {
        raft_index index;
        uint64_t sent_ms;
        size_t in_flight;
    } timed;
    uint64_t idle_delay_ms; /* An acknowledgement takes this long when little is in flight. */
};

struct rguard_replication
{
    struct rguard_flow flows[RGUARD_MAX_MEMBERS];
    /* This piece is being read from the disk for the flow in the same slot, or has been; NULL if
     * there is none. */
    struct rguard_disk_read *reads[RGUARD_MAX_MEMBERS];
    /* A follower whose log ends at this index or before is sent a snapshot, even if the disk has the
     * entries. storage/compaction.c sets it. */
    raft_index too_old;
    /* The AppendEntries that has just been given to raft_io has left with this many entries. */
    unsigned n_left;
    bool continues; /* True if some follower is to get another piece in the next loop step. */
    /* The leader has last committed all of its log at this index, and at this time. */
    raft_index idle_index;
    uint64_t idle_since_ms;
};

#endif
