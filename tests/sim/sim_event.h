/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_EVENT_H
#define RGUARD_SIM_EVENT_H

/* These are the events of a run. sim.h includes this file, and says in what order they happen. */

/* Each row gives an event's constant and its name in a trace. The handler is on_<name>(). The
 * letters a, b, c and p are the fields of struct event. */
#define EVENTS(X)                                                                                \
    /* The timer a (enum rguard_timer) expires; b is the number of this request. */              \
    X(TIMER, timer)                                                                              \
    /* The frame in the packet p arrives. */                                                     \
    X(FRAME, frame)                                                                              \
    /* The datagram in the packet p arrives: a handover message, or a membership query or */     \
    /* reply. */                                                                                 \
    X(DATAGRAM, notice)                                                                          \
    /* Node a asks to open its connection number b. */                                           \
    X(CONNECT, connect)                                                                          \
    /* The connection number b to node a is down (c is 0), up (1) or refused (2). */             \
    X(LINK, link)                                                                                \
    /* Node a has closed its connection number b. */                                             \
    X(HANGUP, hangup)                                                                            \
    /* The node dials node a again, unless its connection number b is up or outdated. */         \
    X(RETRY, retry)                                                                              \
    /* The channel p runs the callbacks of the frames that it has sent. */                       \
    X(SENT, sent)                                                                                \
    /* A disk operation may have completed. */                                                   \
    X(DISK, disk)                                                                                \
    /* The background job p runs, or, if c is 1, reports that it is done. */                     \
    X(WORK, work)                                                                                \
    /* The channel has finished closing. */                                                      \
    X(CLOSED, closed)                                                                            \
    /* The supervisor starts the node's process. */                                              \
    X(BOOT, boot)                                                                                \
    /* The client operation p arrives at the node. */                                            \
    X(CALL, call)                                                                                \
    /* The body of the node's query number b begins (a is 0) or ends, on its caller's thread. */ \
    X(BODY, body)                                                                                \
    /* The reply to the operation p reaches client a. */                                         \
    X(REPLY, reply)                                                                              \
    /* Client a wakes up: to give up on operation b, or, if b is 0, to begin another. */         \
    X(CLIENT, client)                                                                            \
    /* The step with index a of the schedule is due. */                                          \
    X(STEP, step)                                                                                \
    /* The a ms that a `leader` step allows for an election are over. */                         \
    X(LED, led)                                                                                  \
    /* The a ms that a `written` step allows for a leader of a term after b are over. */         \
    X(WRITTEN, written)                                                                          \
    /* The stall timeout of node a, in its boot b, has expired. */                               \
    X(STALL, stall)                                                                              \
    /* The node's loop resumes after a hang of a ms. */                                          \
    X(RESUME, resume)                                                                            \
    /* This event only marks the end of a membership change in a trace. */                       \
    X(CHANGED, changed)                                                                          \
    /* The new leader is asked to remove node a; b counts the earlier attempts. */               \
    X(EARLY, early)                                                                              \
    /* The operator looks whether an entry blocks the leader. */                                 \
    X(OPERATOR, operator)                                                                        \
    /* The operator goes on with a task, at the stage a for the node b. */                       \
    X(TASK, task)                                                                                \
    /* A client sends node a the request that crashes a thread outside the engine. */            \
    X(BAD_REQUEST, bad_request)                                                                  \
    /* The operator tells the node to found the cluster. */                                      \
    X(FOUND, found)                                                                              \
    /* A supervisor asks the node whether it may be stopped. */                                  \
    X(PROBE, probe)

enum event_kind {
#define EVENT_ENUM(name, text) EV_##name,
    EVENTS(EVENT_ENUM)
#undef EVENT_ENUM
        EV_KINDS
};

struct event
{
    vtime at;
    uint64_t seq;
    enum event_kind kind;
    struct node *node; /* The event happens at this node, or at none if this is NULL. */
    uint32_t boot;     /* The event is valid only in this boot of the node; 0 means any. */
    uint64_t a, b, c;
    void *p; /* The kind of event decides what this points to. */
};

/* Queues an event for the time @at, or for now if that has passed. @node may be NULL. The event is
 * dropped if the node's process ends first, except for FRAME, DATAGRAM, CONNECT, HANGUP, BOOT and
 * CALL. Returns the event so that the caller can fill it in; it is valid until the next call. */
struct event *world_at(struct world *w, vtime at, enum event_kind kind, struct node *node);

#endif
