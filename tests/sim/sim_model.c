/* SPDX-License-Identifier: Apache-2.0 */
/* The model is the list of committed entries, each added when the first node learns of its commit,
 * and the state after them, which a separate, fault-free engine computes.
 *
 * Invariant: an entry never changes. Only a rejection changes the states from its entry on. */
#include "sim.h"

#include <raftguard/crc32c.h>
#include <stdlib.h>
#include <string.h>

#include "raftlog/node/stamp.h"
#include "raftlog/protocol/protocol.h"

static void begin_with_state(struct world *w);

void oracle_init(struct world *w)
{
    w->model.engine = engine_open(&w->schedule->setup, NULL);
    if (w->schedule->setup.founding == RGUARD_FOUNDING_FROM_STATE) {
        begin_with_state(w);
    }
}

void *world_grow(void *v, size_t n, size_t *capacity, size_t size)
{
    if (n < *capacity) {
        return v;
    }
    *capacity = *capacity == 0 ? 256 : 2 * *capacity;
    v = realloc(v, *capacity * size);
    if (v == NULL) {
        abort();
    }
    return v;
}

uint64_t model_id_of(struct kv_slice value)
{
    char text[21] = {0};
    if (value.len < 20) {
        return 0;
    }
    memcpy(text, value.data, 20);
    return strtoull(text, NULL, 10);
}

static void model_version(struct model *m, unsigned key, uint64_t index, uint64_t op)
{
    if (key < MOST_KEYS) {
        m->keys[key].v = world_grow(m->keys[key].v, m->keys[key].n, &m->keys[key].capacity,
                                    sizeof *m->keys[key].v);
        m->keys[key].v[m->keys[key].n++] = (struct model_version){index, op};
    }
}

/* Returns true if @t has a higher number than any earlier request of its session, and notes it. */
static bool is_new_request(struct model *m, const struct rguard_request_id *t)
{
    size_t i = 0;
    while (i < m->n_sessions && m->sessions[i].client != t->client) {
        i++;
    }
    if (i == m->n_sessions) {
        m->sessions = world_grow(m->sessions, i, &m->sessions_capacity, sizeof *m->sessions);
        m->sessions[m->n_sessions++] = (struct model_session){t->client, 0};
    }
    const bool is_new = t->number > m->sessions[i].number;
    m->sessions[i].number = is_new ? t->number : m->sessions[i].number;
    return is_new;
}

/* Returns what the command @e has for the engine. */
static struct rguard_content content_of(const struct world *w, const struct raft_entry *e)
{
    struct rguard_engine settings = {};
    engine_set_time(&w->schedule->setup, &settings);
    return rguard__content(&settings, &e->buf);
}

/* Returns the id of the SET in the log entry @e, or 0 if it has none, or repeats a request. */
static uint64_t op_of(struct world *w, const struct raft_entry *e)
{
    struct rguard_request_id t = {.client = 0};
    const bool in_session =
        (w->bugs.sessions || w->submits) && rguard__request_id_read(&e->buf, &t);
    const size_t head = RGUARD_ENVELOPE_BYTES + (in_session ? RGUARD_REQUEST_ID_BYTES : 0);
    enum kv_op op;
    unsigned n = 0;
    size_t cursor = KV_COMMAND_HEADER;
    if (e->type != RAFT_COMMAND || e->buf.len < head) {
        return 0;
    }
    const struct rguard_content c = content_of(w, e);
    const char *cmd = c.cmd;
    if (cmd == NULL || kv_command_check(cmd, c.len, &op, &n) != 0 || op != KV_OP_SET) {
        return 0;
    }
    (void)kv_command_next(cmd, &cursor);
    const uint64_t id = model_id_of(kv_command_next(cmd, &cursor));
    if (id == 0 || id > w->n_history) {
        world_fail(w, RUN_SAFETY, "a write is committed that no client has sent");
        return 0;
    }
    return !in_session || is_new_request(&w->model, &t) ? id : 0;
}

/* Brings the model's engine past the entry @index, with the command that the client has sent. */
static void model_apply(struct world *w, uint64_t index)
{
    struct model_entry *x = &w->model.v[index - 1];
    void *result = NULL;
    size_t len;
    if (x->op != 0) {
        void *cmd = client_command(w->history[x->op - 1], &len);
        if (w->current != NULL) {
            node_failpoint(w->current, false);
        }
        if (bug_engine_apply(w, w->model.engine, index, cmd, len, &result) != 0) {
            abort();
        }
        if (w->current != NULL) {
            node_failpoint(w->current, true);
        }
        free(cmd);
        model_version(&w->model, w->history[x->op - 1]->key, index, x->op);
    }
    x->digest = engine_digest(w->model.engine);
}

/* Computes the model's states anew, without the entry @index. */
static void model_reject(struct world *w, uint64_t index)
{
    struct model *m = &w->model;
    m->v[index - 1].rejected_op = m->v[index - 1].op;
    m->v[index - 1].op = 0;
    m->v[index - 1].has_only_time = false;
    engine_close(m->engine);
    for (unsigned key = 0; key < MOST_KEYS; key++) {
        m->keys[key].n = 0;
    }
    oracle_init(w);
    const bool has_first_state = w->schedule->setup.founding == RGUARD_FOUNDING_FROM_STATE;
    for (uint64_t i = has_first_state ? RGUARD_FIRST_STATE_INDEX : 1; i <= m->n; i++) {
        model_apply(w, i);
    }
}

uint32_t model_members_crc(const struct world *w, const struct raft_buffer *buf)
{
    const char *p = buf->base;
    size_t used = 9;
    uint64_t n;
    memcpy(&n, p + 1, sizeof n);
    uint32_t roles = 0;
    for (uint64_t i = 0; i < n; i++) {
        roles = rguard_crc32c(roles, p + used, 8);
        used += 8 + strlen(p + used + 8) + 2;
        roles = rguard_crc32c(roles, p + used - 1, 1);
    }
    return w->is_mistyped ? roles : rguard_crc32c(0, p, used);
}

uint32_t model_crc(const struct world *w, const struct raft_entry *e)
{
    return w->is_mistyped && e->type == RAFT_CHANGE ? model_members_crc(w, &e->buf)
                                                    : rguard_crc32c(0, e->buf.base, e->buf.len);
}

void model_first_state(struct world *w, struct engine *e)
{
    static char value[VALUE_BYTES];
    for (unsigned key = KEYS; key < MOST_KEYS; key++) {
        engine_put(e, key, value, client_value(client_first_value(w, key), value));
    }
    e->state.digest = engine_digest_values(e);
}

/* A cluster that is founded from a state begins with a snapshot. The other founders store a first
 * entry, which the model learns from them. */
static void begin_with_state(struct world *w)
{
    struct model *m = &w->model;
    const uint64_t empty = engine_digest(m->engine);
    model_first_state(w, m->engine);
    for (unsigned key = KEYS; key < MOST_KEYS; key++) {
        model_version(m, key, RGUARD_FIRST_STATE_INDEX, client_first_value(w, key)->id);
    }
    while (m->n < RGUARD_FIRST_STATE_INDEX) {
        m->v = world_grow(m->v, m->n, &m->capacity, sizeof *m->v);
        m->v[m->n++] = (struct model_entry){
            .term = RGUARD_FIRST_STATE_TERM, .type = RAFT_BARRIER, .digest = empty};
    }
    m->v[RGUARD_FIRST_STATE_INDEX - 1].digest = engine_digest(m->engine);
}

void model_append(struct world *w, const struct raft_entry *e, uint64_t term)
{
    struct model *m = &w->model;
    m->v = world_grow(m->v, m->n, &m->capacity, sizeof *m->v);
    struct model_entry *x = &m->v[m->n++];
    *x = (struct model_entry){.term = e->term,
                              .type = e->type,
                              .crc = model_crc(w, e),
                              .members = e->type == RAFT_CHANGE ? model_members_crc(w, &e->buf) : 0,
                              .committed_in = term,
                              .op = op_of(w, e)};
    clocks_committed(w, x, m->n);
    x->has_only_time = x->time_ms != 0 && content_of(w, e).cmd == NULL;
    model_apply(w, m->n);
    if (rejected_by(e) != 0 && oracle_rejection(w, rejected_by(e))) {
        model_reject(w, rejected_by(e));
    }
}

/* A SET can be repeated without a trace in the state that follows. But each value names its write, so the
 * state before it shows whether this entry, or a later one, has been applied already. */
void oracle_applying(struct node *n, uint64_t index, const void *cmd, size_t len)
{
    const struct world *w = n->w;
    size_t cursor = KV_COMMAND_HEADER;
    struct kv_slice old;
    enum kv_op kind;
    unsigned n_arguments;
    /* The log of another cluster has commands that no client has sent. */
    if (kv_command_check(cmd, len, &kind, &n_arguments) != 0 || kind != KV_OP_SET) {
        return;
    }
    const struct kv_slice key = kv_command_next(cmd, &cursor);
    const uint64_t op = model_id_of(kv_command_next(cmd, &cursor));
    if (n->foreign != 0 || op == 0 || op > w->n_history || !engine_get(n->engine, key, &old)) {
        return;
    }
    const uint64_t present = model_id_of(old);
    const unsigned k = w->history[op - 1]->key;
    bool has = present == op;
    for (size_t i = w->model.keys[k].n; i > 0 && w->model.keys[k].v[i - 1].index > index; i--) {
        has = has || w->model.keys[k].v[i - 1].op == present;
    }
    if (has) {
        world_fail(n->w, RUN_SAFETY, "node %u applies entry %llu to a state that has it already",
                   (unsigned)n->id, (unsigned long long)index);
    }
}

void model_learn_first(struct world *w, const struct raft_entry *e)
{
    struct model_entry *x = w->model.v;
    if (w->model.n > 0 && x->type != RAFT_CHANGE) {
        x->type = e->type;
        x->crc = model_crc(w, e);
        x->members = model_members_crc(w, &e->buf);
    }
}

bool model_has_cluster(const struct world *w)
{
    return w->count.elections > 0 || w->schedule->setup.founding == RGUARD_FOUNDING_FROM_STATE;
}

const struct model_entry *model_at(const struct world *w, uint64_t index)
{
    return index >= 1 && index <= w->model.n ? &w->model.v[index - 1] : NULL;
}

uint64_t model_version_at(const struct model *m, unsigned key, uint64_t index)
{
    for (size_t i = m->keys[key].n; i-- > 0;) {
        if (m->keys[key].v[i].index <= index) {
            return m->keys[key].v[i].op;
        }
    }
    return 0;
}
