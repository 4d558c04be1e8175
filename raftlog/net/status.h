/* SPDX-License-Identifier: Apache-2.0 */
/* The request of rguard-status, rguard-member or rguard-reject to a node, and the node's reply.
 *
 * A request is a membership query (protocol/membership.c) with a trailer. So it travels on a
 * connection of its own, which is authenticated like a peer's. The query names no cluster and no
 * members.
 *
 * A reply is text. Each line has a key, a blank and a value, and a reader skips unknown keys:
 *
 *     raftguard-status 1
 *     state full
 *     member 2 voter ok 0 m2:7101 0           id, vote, link, lag, address and recent restarts
 *     trouble disk_full its disk is full      a code and a sentence
 *     note violation 8 s ago: ...             the same, for what needs no action */
#ifndef RGUARD_RAFTLOG_NET_STATUS_H
#define RGUARD_RAFTLOG_NET_STATUS_H

#include "raftlog/node/node.h"

#define RGUARD_STATUS_REQUEST_BYTES (104u + RGUARD_MAX_ADDRESS)
#define RGUARD_STATUS_FIRST_LINE    "raftguard-status 1\n"
/* A line of a reply has fewer bytes than this. A longer one is cut. */
#define RGUARD_STATUS_LINE_BYTES 1088u
/* A reply has at most this many records of the history. */
#define RGUARD_STATUS_RECORDS 64u

enum rguard_status_kind {
    RGUARD_STATUS_REPORT = 1, /* The node describes itself. */
    RGUARD_STATUS_REJECT = 2, /* The node calls rguard_reject(), and replies with the result. */
    /* A multi-Raft host asks one of its groups. The reply is "CODE SENTENCE" for the group's worst
     * trouble, and is empty if it has none. */
    RGUARD_STATUS_BRIEF = 3,
    /* The node calls rguard_members_change(), and replies with the result. */
    RGUARD_STATUS_CHANGE = 4,
    /* The node calls rguard_replica_snapshot(), unless the last such request had the same index. The
     * result is -EINPROGRESS until it is known. */
    RGUARD_STATUS_SNAPSHOT = 5,
    /* The node lists the records of its history whose serials are above the index (history/reply.c). */
    RGUARD_STATUS_HISTORY = 6,
    /* The node calls rguard_replica_found(), and replies with the result. */
    RGUARD_STATUS_FOUND = 7,
    /* A replaced member serves again (protocol/replaced.h), and replies with the result. */
    RGUARD_STATUS_RESUME = 8,
    /* The requests of backup.h are to follow. A release that does not know them replies with an error. */
    RGUARD_STATUS_BACKUP = 9
};

struct rguard_status_request
{
    uint32_t kind;    /* This is an enum rguard_status_kind. */
    uint64_t group;   /* On a multi-Raft host this group is asked, or with 0 the host itself. */
    uint64_t cluster; /* Only a node of this cluster acts on the request. */
    /* These are the arguments of a rejection. A report with @force may come from the stand-in (stand_in.h). */
    uint64_t index;
    bool force;
    /* These are the arguments of a membership change, which only the leader of @term begins. */
    uint32_t change;
    uint64_t term, id, by;
    char address[RGUARD_MAX_ADDRESS];
};

/* Encodes @request into @bytes, a buffer of RGUARD_STATUS_REQUEST_BYTES. */
void rguard__status_request_encode(const struct rguard_status_request *request, uint8_t *bytes);
/* Returns true, and fills @request, if the query of @len @bytes is a status request. */
bool rguard__status_request_decode(const uint8_t *bytes, size_t len,
                                   struct rguard_status_request *request);

/* A reply is written through this struct. A line that does not fit is left out. */
struct rguard_status_reply
{
    char *bytes; /* This buffer has RGUARD_QUERY_BYTES. */
    size_t len;
    bool brief; /* If true, only the first trouble is written (RGUARD_STATUS_BRIEF). */
    /* Unless this function is NULL, it gets each trouble and note, and nothing is written. The node then
     * looks at itself (history/watch.c), and leaves out whatever takes I/O or memory. */
    void (*see)(void *user, const char *code, const char *text);
    void *user;
};

/* Appends a line. A newline in its text becomes a blank. */
void rguard__status_line(struct rguard_status_reply *out, const char *fmt, ...)
    __attribute__((format(printf, 2, 3)));
/* Appends a trouble, which needs an operator or lessens what the cluster survives. The tool knows
 * the remedy for each @code (trouble/table.c). The sentence calls the node "it". */
void rguard__status_trouble(struct rguard_status_reply *out, const char *code, const char *fmt, ...)
    __attribute__((format(printf, 3, 4)));
/* Appends a note, which is shown like a trouble, but leaves the cluster healthy. */
void rguard__status_note(struct rguard_status_reply *out, const char *code, const char *fmt, ...)
    __attribute__((format(printf, 3, 4)));

/* Begins the reply of @node, which is a replica's or a multi-Raft host's. */
void rguard__status_begin(struct rguard_status_reply *out, const struct rguard_node *node);
/* Appends the troubles and notes that a replica and a multi-Raft host can both have. */
void rguard__status_of_node(struct rguard_status_reply *out, const struct rguard_node *node);
/* Appends what the probes of @node have found wrong with its peer @id, or with itself. */
void rguard__status_of_peer(struct rguard_status_reply *out, const struct rguard_node *node,
                            uint64_t id);

#endif
