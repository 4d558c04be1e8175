/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_GUARDED_H
#define RGUARD_SIM_GUARDED_H

/* The replica that runs in a simulated node. The functions that act on it are called inside
 * node_enter(). The oracles read node->raft and node->engine directly. */

#include <stddef.h>
#include <stdint.h>

struct node;
struct op;
struct rguard_violation;

/* A promise is the durable state that a node must still have after a restart. */
struct promise
{
    uint64_t last, last_term; /* These are the index and term of the last durable entry. */
    uint64_t term, vote;
};

/* Returns the node that node_enter() is running. */
struct node *guarded_running(void);
/* Opens the node's disk, starts the replica, and sets node->raft and node->engine. After a
 * failure node->why has the reason. It runs inside node_enter(). */
int guarded_boot(struct node *n);

/* Releases all resources but memory after the process has died. It runs outside
 * node_enter(). */
void guarded_drop(struct node *n);
/* Returns the log on disk of a node that runs. */
struct rguard_wal *guarded_log(const struct node *n);

/* Shuts the replica down cleanly, and calls node_closed() when that is done. */
void guarded_close(struct node *n);

/* These two submit a client's operation. They return a negative error, or 0, in
 * which case op_done() follows unless the node dies. */
int guarded_propose(struct node *n, struct op *op, const void *cmd, size_t len);
int guarded_read(struct node *n, struct op *op);

/* Runs the query @op under guard, once its barrier has passed. Returns 0 or the guard's error. */
int guarded_query(struct node *n, const struct op *op);
/* This is the body of the query for the operation at @user. */
int guarded_body(void *user);
/* Does what a fault of this @kind in the running call of the engine does. It does not return. */
[[noreturn]] void guarded_fault(struct node *n, uint32_t kind);
/* Does the same for the fault @v, of which only the kind and the block are filled in. */
[[noreturn]] void guarded_finding(struct node *n, struct rguard_violation *v);
/* Does what an abort() on a thread outside the engine does, while the entry @index is applied unless that
 * is 0. */
[[noreturn]] void guarded_fault_outside(struct node *n, uint64_t index);
/* Does what an abort() in the load of a snapshot does. */
[[noreturn]] void guarded_fault_in_load(struct node *n);
/* Starts a planned handover of the leadership. */
int guarded_handover(struct node *n);

/* Changes the membership like rguard_members_change(). */
void guarded_change(struct node *n, int kind, uint64_t id, uint64_t by);

/* Gives libraft the staged proposals. */
void guarded_append_staged(struct node *n);

/* Scrubs memory, and returns RGUARD_EVIOLATION if it has changed without a write. */
int guarded_scrub(struct node *n);

/* Requests a re-sync by rguard__resync(). */
void guarded_resync(struct node *n, void *unused);

/* Returns the node to which this one redirects clients, or 0 if it knows no leader. */
uint64_t guarded_leader(const struct node *n);

/* Checks the replica's own invariants. It runs after every event. */
void guarded_check(struct node *n);
/* Returns true if the replica of @n is being closed. */
bool guarded_is_closing(const struct node *n);
/* Returns true if @n needs a snapshot, and each member that could send one is slow, or has no confirmed one that
 * would do and reaches nobody who could confirm another. */
bool guarded_awaits_confirmation(const struct node *n);
/* Returns true if @n cannot apply an entry, and only one member has got past it. That member may send none of its
 * snapshots, because no peer has confirmed their digests. */
bool guarded_awaits_replay(const struct node *n);

/* Returns true if a write to the disk of @n has failed, so that its process is about to end. */
bool guarded_disk_has_failed(const struct node *n);

/* Returns true if the node may acknowledge operations now. */
bool guarded_may_ack(const struct node *n);

/* Returns true if the node votes. A node that has lost entries does not until it has recovered
 * them. */
bool guarded_votes(const struct node *n);

/* Returns true unless the node has found its log damaged. */
bool guarded_has_log(const struct node *n);
/* Reports the durable state that the node must still have after a restart. */
void guarded_promised(const struct node *n, struct promise *p);

/* Reads the resigning leader and its term from a handover message. Returns false if @bytes is
 * too short to be one. */
bool guarded_parse_handover(const uint8_t *bytes, size_t len, uint64_t *leader, uint64_t *term);

/* Returns how many handover messages the node has sent. */
uint64_t guarded_handovers(const struct node *n);

/* Returns the recovery state as one word, such as "serving" or "contained". */
const char *guarded_state(const struct node *n);
/* Tells whether the replica has a state, compares its digests, and answers the digest queries of others. */
bool guarded_compares(const struct node *n);
/* Tells whether it is in a tie, and has rebuilt its state for that. */
bool guarded_has_rebuilt_in_tie(const struct node *n);
/* Tells whether it is in a tie, and nothing but its own saving and its turn keeps it from a rebuild. */
bool guarded_owes_rebuild_in_tie(const struct node *n);

/* Returns the last entry that the engine has been given. */
uint64_t guarded_applied(const struct node *n);

/* Returns the commit index, of which libraft is shown less while the engine is slow. */
uint64_t guarded_committed(const struct node *n);

/* Returns true while the engine has a state that does not count, and that nobody can read. */
bool guarded_provisional(const struct node *n);

/* Returns true while the node receives or installs another member's snapshot. */
bool guarded_receives(const struct node *n);

/* Returns true while the node reports a full disk. */
bool guarded_is_full(const struct node *n);

/* Returns true while the node stores a snapshot of its own state. */
bool guarded_saves(const struct node *n);

/* These two tell whether the load under way is of a snapshot that the node has asked a member for, or of one
 * that replaces its log. */
bool guarded_loads_from_member(const struct node *n);
bool guarded_loads_from_leader(const struct node *n);
/* Returns the member whose snapshot the node is loading, or 0 if that is its own. */
uint64_t guarded_sender(const struct node *n);

/* Returns true unless the node has RGUARD_REPEAT_STOP. */
bool guarded_tolerates(const struct node *n);

/* Returns true if the leader has logged why the node @id cannot join. */
bool guarded_refuses_join(const struct node *leader, uint64_t id);

/* Returns true while the node puts off a snapshot that would block its event loop, until the leader
 * allows it. */
bool guarded_awaits_turn(const struct node *n);

/* Calls rguard_reject() for the entry that blocks the node, which goes to *@index. Returns
 * -ENOENT if there is none. */
int guarded_reject(struct node *n, bool force, uint64_t *index, char *answer, size_t cap);

#endif
