/* SPDX-License-Identifier: Apache-2.0 */
/* This file judges each answer that a client gets against the model. */
#include "sim.h"

#include <string.h>

#define UINT(x) ((unsigned long long)(x))

uint64_t oracle_value(const struct op *op)
{
    char key[8];
    struct kv_slice value = {NULL, 0};
    int len = snprintf(key, sizeof key, "k%u", op->key);
    return engine_get(op->node->engine, (struct kv_slice){key, (size_t)len}, &value)
               ? model_id_of(value)
               : 0;
}

static void check_read(struct world *w, struct op *op)
{
    op->value = op->has_value ? op->value : oracle_value(op);
    uint64_t expected = model_version_at(&w->model, op->key, op->index);
    if (op->value != expected &&
        (!w->errs || oracle_is_right(op->node) || !excused(w, EXCUSE_WRONG_READ))) {
        world_fail(w, RUN_SAFETY, "op %llu read op %llu in key %u at entry %llu, it holds op %llu",
                   UINT(op->id), UINT(op->value), op->key, UINT(op->index), UINT(expected));
    }
    /* The voter may lag, which costs one election timeout more. */
    if (op->node->contradicted_for > 2 * w->election) {
        world_fail(w, RUN_SAFETY, "node %u answers, although a voter has long had another digest",
                   (unsigned)op->node->id);
    }
    if (op->index < op->floor) {
        world_fail(w, RUN_SAFETY,
                   "op %llu read the state at entry %llu, %llu was acknowledged before",
                   UINT(op->id), UINT(op->index), UINT(op->floor));
    }
}

static void check_write(struct world *w, struct op *op)
{
    const struct model_entry *x = model_at(w, op->index);
    if (x == NULL || x->op != op->write) {
        world_fail(w, RUN_SAFETY, "op %llu is acknowledged at entry %llu, which is op %llu",
                   UINT(op->id), UINT(op->index), UINT(x != NULL ? x->op : 0));
    } else if (op->index <= op->floor) {
        world_fail(w, RUN_SAFETY, "op %llu is written at entry %llu, %llu was acknowledged before",
                   UINT(op->id), UINT(op->index), UINT(op->floor));
    }
    /* Of several tries in a session, all but the one that is applied get the stored answer. */
    if (op->id == op->write && !op->retried && heap_loses_write(w, op->index)) {
        world_fail(w, RUN_SAFETY, "op %llu is acknowledged, although entry %llu has lost a write",
                   UINT(op->id), UINT(op->index));
    }
}

void oracle_op(struct op *op)
{
    struct node *n = op->node;
    struct world *w = n->w;
    if (w->has_forked) {
        return;
    }
    /* A query that has met damage is answered from the state that was rebuilt for it. */
    const bool is_rebuilt = op->kind == OP_GET && w->schedule->setup.is_drawn &&
                            strcmp(guarded_state(n), "rolled_back") == 0;
    /* A service still delivers the results of writes that it had applied before its disk failed. */
    const bool is_delivered = op->kind == OP_SET && w->submits && guarded_disk_has_failed(n);
    if (!guarded_may_ack(n) && !is_rebuilt && !is_delivered) {
        world_fail(w, RUN_SAFETY, "node %u acknowledges op %llu and is %s", (unsigned)n->id,
                   UINT(op->id), guarded_state(n));
    }
    oracle_committed(n);
    n->remedies.served_in = n->boot;
    const struct rejection *undone = rejection_unknown_to(n, op->index);
    oracle_tolerated(n, op->index);
    if (op->kind == OP_GET) {
        rules_read(op);
    }
    if (undone != NULL) {
        oracle_undone(w, undone->index);
    } else if (op->kind == OP_SET) {
        check_write(w, op);
    } else if (op->kind == OP_GET) {
        check_read(w, op);
        clocks_judge_read(op);
    }
    if (op->index > w->model.acked) {
        w->model.acked = op->index;
    }
}

void oracle_op_rejected(struct op *op, uint64_t index)
{
    struct world *w = op->node->w;
    oracle_committed(op->node);
    const struct model_entry *x = model_at(w, index);
    if (x == NULL || x->rejected_op != op->write) {
        world_fail(w, RUN_SAFETY, "op %llu is told of a rejection of entry %llu that never was",
                   UINT(op->id), UINT(index));
    }
}
