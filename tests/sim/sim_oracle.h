/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_ORACLE_H
#define RGUARD_SIM_ORACLE_H

/* The model has what the cluster has committed, and the oracles compare each node with it. sim.h
 * includes this file. */

struct model_entry
{
    uint64_t term;
    uint32_t type, crc;
    uint32_t members;      /* For RAFT_CHANGE, this is the checksum without the padding. */
    uint64_t committed_in; /* The entry was first seen committed in this term. */
    uint64_t digest;       /* This is the digest of the state after the entry. */
    uint64_t op;           /* For a SET that takes effect, this is the id of the operation. */
    uint64_t rejected_op;  /* The id is here instead once the entry has been rejected. */
    /* Its leader has given it this time, or 0, at the true time @stamped_at. */
    int64_t time_ms;
    vtime stamped_at;
    bool has_only_time; /* True if it has nothing else, and is not rejected. */
};

struct model_version
{
    uint64_t index, op;
};

/* The model is the history that all nodes must agree on: the committed entries, in order. */
struct model
{
    struct model_entry *v; /* v[i - 1] is entry i. */
    size_t n, capacity;
    struct engine *engine; /* This fault-free engine has applied all those entries. */
    struct
    {
        struct model_version *v;
        size_t n, capacity;
    } keys[MOST_KEYS];
    uint64_t *leaders;  /* leaders[t] is the leader of term t, or 0. */
    uint64_t *resigned; /* resigned[t] is that leader once it has sent a handover message. */
    /* Bit i of witnesses[t] is set if node i was told in term t that this leader has ended. */
    uint64_t *witnesses;
    size_t n_leaders;
    /* Each session that has had a write is listed with the number of its last one. */
    struct model_session
    {
        uint64_t client, number;
    } *sessions;
    size_t n_sessions, sessions_capacity;
    uint64_t acked; /* This is the highest index acknowledged to a client. */
    /* logs[i] lists every entry seen at index i, committed or not (sim_matching.c). */
    struct named_entry **logs;
    size_t n_logs;
};

/* Opens the model's engine. */
void oracle_init(struct world *w);
/* Adds the entry @e, which a node in @term is the first to know as committed. */
void model_append(struct world *w, const struct raft_entry *e, uint64_t term);
/* Takes @e for entry 1 of a cluster that was founded from a state, unless that is known. */
void model_learn_first(struct world *w, const struct raft_entry *e);
/* Gives @e the first state of a cluster that is founded from one. */
void model_first_state(struct world *w, struct engine *e);
/* Returns the checksum of @e that the model compares. */
uint32_t model_crc(const struct world *w, const struct raft_entry *e);
/* Tells whether there has been a leader, or a founder's first state. */
bool model_has_cluster(const struct world *w);
/* Returns the model's entry @index, or NULL. */
const struct model_entry *model_at(const struct world *w, uint64_t index);
/* Returns the id of the SET whose value @key has after the entry @index, or 0. */
uint64_t model_version_at(const struct model *m, unsigned key, uint64_t index);
/* Returns the id of the SET that has written @value, or 0. */
uint64_t model_id_of(struct kv_slice value);
/* Returns the checksum of an encoded configuration: version, count, and the id, address and role of
 * each server. It skips the padding, which libraft leaves uninitialized. Once an operator has
 * mistyped, it skips the addresses too, because only ids and roles decide a majority. */
uint32_t model_members_crc(const struct world *w, const struct raft_buffer *buf);
/* Returns the array @v, with space for one more than its @n elements of @size bytes. */
void *world_grow(void *v, size_t n, size_t *capacity, size_t size);
void oracle_node(struct node *n); /* Runs the oracles on a node, after each event at it. */
/* Call it before the clock advances by @span. That time does not count against a wrong node which
 * cannot compare digests with a majority meanwhile. */
void oracle_time_passes(struct world *w, vtime span);
/* Checks the entries that the node has newly committed, and extends the model. */
void oracle_committed(struct node *n);
/* Checks log matching for the new entries of the node's log, or for @all of them. */
void oracle_log(struct node *n, bool all);
/* Returns the node's entry @index with its data. If that is evicted, it comes from the node that was
 * first seen with it. Returns NULL if the entry is not in memory, or was never seen. */
const struct raft_entry *whole_entry(const struct node *n, uint64_t index);
/* Reads the node's entry @index from its disk. A start may evict an entry before an oracle has seen it.
 * Returns NULL if there is none; the result is valid until the next call. */
const struct raft_entry *stored_entry(const struct node *n, uint64_t index);
/* Records that @leader has really sent a handover message for @term. */
void oracle_handover(struct world *w, uint64_t leader, uint64_t term);
/* Checks a frame in @parts pieces that @n sends against its disk. */
void oracle_message(struct node *n, uint64_t to, uint16_t type, const struct iovec *iov, int parts);
/* Carries out the step `written`. */
void election_expect_write(struct world *w, uint64_t ms);
void oracle_memory(struct node *n); /* Compares the bytes in the node's engine with the model. */
/* Returns true if @leader has sent a handover message for @term. */
bool oracle_has_resigned(const struct world *w, uint64_t leader, uint64_t term);
/* Notes that the channel tells @n that the process of @peer seems to have ended. */
void oracle_gone(struct node *n, uint64_t peer);
/* Returns true if a majority of the voters that @n knows has been told so of the leader of @term. */
bool oracle_has_witnesses(const struct node *n, uint64_t term);
void oracle_op(struct op *op); /* Checks an operation that has been answered with success. */
/* Tells whether the digest of @n is that of the model. */
bool oracle_is_right(const struct node *n);
/* Looks up the key of the operation @op in the engine of the node that was asked. Returns the id of the
 * write that has stored the present value, or 0 if the key has none. */
uint64_t oracle_value(const struct op *op);
/* Checks a write that has been answered with RGUARD_EREJECTED for the entry @index. */
void oracle_op_rejected(struct op *op, uint64_t index);
/* Checks that a node that has just started still has its durable state. */
void oracle_boot(struct node *n);
/* Records the node's current durable state in n->promise. */
void oracle_promise(struct node *n);
/* Makes the final checks of all running nodes, and of the clients' history. */
void oracle_end(struct world *w);
/* Judges a process that is ending itself, for the reason in n->why. */
void oracle_death(struct node *n);
/* Checks that the node's state does not have the write @cmd yet, which its engine gets as entry @index. */
void oracle_applying(struct node *n, uint64_t index, const void *cmd, size_t len);
/* Records the digest of the node's engine, which has just applied the entry @index. */
void oracle_applied(struct node *n, uint64_t index);
/* Notes that the node's engine has just loaded the state after the entry @index. */
void oracle_loaded(struct node *n, uint64_t index);
/* Returns true if the node, in any of its boots, has had a wrong digest at the entry @index. */
bool oracle_was_wrong(const struct node *n, uint64_t index);

#endif
