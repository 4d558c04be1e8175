/* SPDX-License-Identifier: Apache-2.0 */
/* These oracles check the properties that must hold in every run.
 *
 *     election safety        each term has at most one leader
 *     state machine safety   at each index, every node commits the model's entry
 *     leader completeness    a new leader has every entry that was committed in earlier terms
 *     replication            a majority has stored what a leader commits
 *     durability             every acknowledged write is in the model, which never changes, and a
 *                            node that restarts has all its durable state
 *     linearizability        a write lies behind every entry that was acknowledged before it was
 *                            invoked, and a read sees all those entries
 *     content                a GET at a node returns what the client has sent, and the node's
 *                            digest is the model's at the same index
 *     exactly once           no engine is given an entry that its state has (sim_model.c)
 *     log matching           an index and a term identify one entry (sim_matching.c)
 *     membership             a node's configuration is the last one in its log, compacted or not
 *
 * sim_model.c has the model, sim_rules.c the rules that lead to these properties, and sim_bug_oracle.c the
 * properties of entries that keep failing. */
#include "sim.h"

#include "guard/support/testing.h"
#include "raftlog/libraft/libraft.h"

#include <limits.h>
#include <raftguard/crc32c.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#define UINT(x) ((unsigned long long)(x))

#define MAX_TERM 100000u /* A normal run reaches a few dozen terms. */
#define ALL_KEYS UINT32_MAX

/* ---- after an event -------------------------------------------------------------------------- */

/* Returns true if the node has the entry on its disk, or had it there before the disk lost it. */
static bool stores(const struct node *n, uint64_t index, uint64_t term)
{
    const struct raft *r = n->raft;
    if (index <= n->had) {
        return true;
    }
    if (!node_up(n) || n->booting || r == NULL || node_is_repairing(n)) {
        return index <= n->promise.last;
    }
    const struct raft_entry *e = log_entry(r, index);
    return index <= rguard__snapshot_index(r) ||
           (e != NULL && e->term == term && index <= r->last_stored);
}

/* An entry that a leader commits must be on the disks of a majority. */
static void check_majority(struct node *n, uint64_t index, uint64_t term)
{
    struct world *w = n->w;
    const struct raft_configuration *c = &n->raft->configuration;
    unsigned voters = 0, have = 0;
    for (unsigned i = 0; i < c->n; i++) {
        const struct node *other = world_node(w, c->servers[i].id);
        if (c->servers[i].role == RAFT_VOTER && other != NULL) {
            voters++;
            have += stores(other, index, term);
        }
    }
    if (have <= voters / 2) {
        world_fail(w, RUN_SAFETY, "node %u commits entry %llu, which is on %u of %u voters",
                   (unsigned)n->id, UINT(index), have, voters);
    }
}

/* Checks the entries that the node has newly committed against the model, or adds them to it. */
void oracle_committed(struct node *n)
{
    struct world *w = n->w;
    const struct raft *r = n->raft;
    const uint64_t commit = guarded_committed(n);
    if (commit < n->seen_commit) {
        world_fail(w, RUN_SAFETY, "node %u takes back entry %llu, committed up to %llu",
                   (unsigned)n->id, UINT(commit + 1), UINT(n->seen_commit));
    }
    while (n->seen_commit < commit && !w->over && !w->has_forked) {
        uint64_t index = ++n->seen_commit;
        const struct raft_entry *e = whole_entry(n, index);
        const struct model_entry *x = model_at(w, index);
        e = e == NULL && x == NULL ? stored_entry(n, index) : e;
        oracle_rejection_told(n, index);
        if (index == 1 && e != NULL) {
            model_learn_first(w, e);
        }
        if (e == NULL) {
            if (x == NULL) {
                world_fail(w, RUN_SAFETY, "node %u calls entry %llu committed, and has not got it",
                           (unsigned)n->id, UINT(index));
            }
        } else if (x == NULL) {
            model_append(w, e, r->current_term);
            if (r->state == RAFT_LEADER) {
                check_majority(n, index, e->term);
            }
            if (r->state == RAFT_LEADER && e->term == r->current_term) {
                rules_commit(n, index);
            }
        } else if (x->term != e->term || x->type != e->type || x->crc != model_crc(w, e)) {
            world_fail(w, RUN_SAFETY,
                       "node %u commits another entry %llu, of term %llu (was term %llu, op %llu)",
                       (unsigned)n->id, UINT(index), UINT(e->term), UINT(x->term), UINT(x->op));
        }
    }
}

static void check_complete(struct node *n)
{
    struct world *w = n->w;
    const struct raft *r = n->raft;
    for (uint64_t i = rguard__log_offset(r) + 1; i <= w->model.n; i++) {
        const struct model_entry *x = model_at(w, i);
        const struct raft_entry *e = log_entry(r, i);
        if (x->committed_in < r->current_term && (e == NULL || e->term != x->term) &&
            !old_copy_forks(w)) {
            world_fail(w, RUN_SAFETY,
                       "node %u leads term %llu without entry %llu, committed in term %llu",
                       (unsigned)n->id, UINT(r->current_term), UINT(i), UINT(x->committed_in));
            return;
        }
    }
}

static uint64_t *grow_terms(uint64_t *v, size_t n, size_t wanted)
{
    v = realloc(v, wanted * sizeof *v);
    if (v == NULL) {
        abort();
    }
    memset(v + n, 0, (wanted - n) * sizeof *v);
    return v;
}

static bool know_term(struct world *w, uint64_t term)
{
    struct model *m = &w->model;
    if (term >= MAX_TERM) {
        world_fail(w, RUN_SAFETY, "nobody has reached term %llu by elections", UINT(term));
        return false;
    }
    while (m->n_leaders <= term) {
        size_t wanted = m->n_leaders == 0 ? 64 : 2 * m->n_leaders;
        m->leaders = grow_terms(m->leaders, m->n_leaders, wanted);
        m->resigned = grow_terms(m->resigned, m->n_leaders, wanted);
        m->witnesses = grow_terms(m->witnesses, m->n_leaders, wanted);
        m->n_leaders = wanted;
    }
    return true;
}

void oracle_handover(struct world *w, uint64_t leader, uint64_t term)
{
    if (know_term(w, term)) {
        w->model.resigned[term] = leader;
    }
}

bool oracle_has_resigned(const struct world *w, uint64_t leader, uint64_t term)
{
    return term < w->model.n_leaders && w->model.resigned[term] == leader;
}

void oracle_gone(struct node *n, uint64_t peer)
{
    struct model *m = &n->w->model;
    if (n->raft != NULL && rguard__followed(n->raft) == peer &&
        know_term(n->w, n->raft->current_term)) {
        m->witnesses[n->raft->current_term] |= UINT64_C(1) << n->id;
    }
}

static void check_leader(struct node *n)
{
    struct world *w = n->w;
    struct model *m = &w->model;
    uint64_t term = n->raft->current_term;
    if (n->raft->state != RAFT_FOLLOWER && term > w->elected_term &&
        w->now < w->elected_at + cost_longest_entry(w->schedule)) {
        w->late_candidate_at = w->now;
    }
    if (n->raft->state != RAFT_LEADER || !know_term(w, term)) {
        return;
    }
    if (m->leaders[term] == 0) {
        m->leaders[term] = n->id;
        w->count.elections++;
        w->elected_at = w->now;
        w->elected_term = term;
        n->leads_since = w->now;
        n->backlog_when_elected = m->n - MIN(m->n, guarded_applied(n));
        if (w->early != 0) {
            world_at(w, w->now, EV_EARLY, NULL)->a = w->early;
            w->early = 0;
        }
        check_complete(n);
    } else if (m->leaders[term] != n->id && !old_copy_forks(w)) {
        world_fail(w, RUN_SAFETY, "nodes %llu and %u both lead term %llu", UINT(m->leaders[term]),
                   (unsigned)n->id, UINT(term));
    }
}

/* Returns the checksum of the node's last configuration, committed or not, or 0 while that is being
 * stored. */
static uint32_t last_members(const struct world *w, const struct raft *r)
{
    for (uint64_t i = log_last(r); i > rguard__log_offset(r); i--) {
        const struct raft_entry *e = log_entry(r, i);
        if (e->type == RAFT_CHANGE) {
            return i <= r->last_stored ? model_members_crc(w, &e->buf) : 0;
        }
    }
    for (uint64_t i = rguard__log_offset(r); i > 0; i--) {
        if (model_at(w, i) != NULL && model_at(w, i)->type == RAFT_CHANGE) {
            return model_at(w, i)->members;
        }
    }
    return 0;
}

/* A node must use the last configuration in its log. That decides elections, so it is checked in
 * every term. */
static void check_configuration(struct node *n)
{
    const struct raft *r = n->raft;
    struct raft_buffer buf;
    uint32_t expected = r->last_stored > 0 ? last_members(n->w, r) : 0;
    if (expected == 0 || r->configuration.n == 0 ||
        raft_configuration_encode(&r->configuration, &buf) != 0) {
        return;
    }
    if (model_members_crc(n->w, &buf) != expected) {
        world_fail(n->w, RUN_SAFETY,
                   "node %u is in a configuration that is not the last in its log",
                   (unsigned)n->id);
    }
    raft_free(buf.base);
}

/* A GET must return, byte for byte, what the client of the last applied SET has sent. The expected
 * value does not come from any engine. @keys has a bit for each key to check. */
static void check_values(struct node *n, unsigned keys)
{
    static char expected[VALUE_BYTES];
    const struct model *m = &n->w->model;
    uint64_t applied = guarded_applied(n);
    for (unsigned key = 0; key < n->w->keys; key++) {
        char name[8];
        struct kv_slice value = {NULL, 0};
        if ((keys >> key & 1) == 0) {
            continue;
        }
        uint64_t op = model_version_at(m, key, applied);
        size_t len = op != 0 ? client_value(n->w->history[op - 1], expected) : 0;
        int name_len = snprintf(name, sizeof name, "k%u", key);
        bool found = engine_get(n->engine, (struct kv_slice){name, (size_t)name_len}, &value);
        const bool differs = found != (op != 0) || value.len != len ||
                             (len > 0 && memcmp(value.data, expected, len) != 0);
        if (differs && !(n->w->schedule->setup.is_drawn && damage_explains_value(n, key, op))) {
            world_fail(n->w, RUN_SAFETY,
                       "node %u has in %s after entry %llu not what op %llu wrote", (unsigned)n->id,
                       name, UINT(applied), UINT(op));
        }
    }
}

/* Returns a bit for each key that the entries after @from, up to @to, have written. After a start
 * it returns all keys. */
static unsigned keys_written(const struct world *w, uint64_t from, uint64_t to)
{
    unsigned keys = from == 0 ? ALL_KEYS : 0;
    for (uint64_t i = from + 1; i <= to && from != 0; i++) {
        const struct model_entry *x = model_at(w, i);
        keys |= x->op != 0 ? 1u << w->history[x->op - 1]->key : 0;
    }
    return keys;
}

bool oracle_is_right(const struct node *n)
{
    const struct model_entry *x = model_at(n->w, guarded_applied(n));
    return x == NULL || engine_digest(n->engine) == x->digest;
}

/* Returns true if the cluster could find that @n has diverged: all other nodes are up and right,
 * and at least two of them vote. Schedules make only one node wrong at a time. */
static bool decidable(const struct node *n)
{
    const struct world *w = n->w;
    const struct raft_configuration *c = &n->raft->configuration;
    unsigned good = 0, others = 0;
    for (unsigned i = 0; i < c->n; i++) {
        others += c->servers[i].role == RAFT_VOTER && c->servers[i].id != n->id;
    }
    for (unsigned i = 0; i < w->n; i++) {
        const struct node *x = &w->nodes[i];
        good += x == n || (node_up(x) && x->raft != NULL && x->wrong_since == 0);
    }
    return good == w->n && others >= 2;
}

/* Returns the first index from @index on at which replicas compare digests. */
static uint64_t compared_at(const struct world *w, uint64_t index)
{
    const uint64_t every = w->schedule->digests;
    return every == 0 ? index : (index + every - 1) / every * every;
}

static bool is_held_up(const struct node *n)
{
    return node_free(n) > n->w->now;
}

static bool reaches(const struct node *from, const struct node *to)
{
    const struct wire *x = &from->w->wires[from->id - 1][to->id - 1];
    return x->up && !x->cut;
}

/* Returns true if @x has a digest that shows the error of @n, and can talk to @n. A snapshot may
 * have taken @x past the first such digest. */
static bool can_show_error(const struct node *x, const struct node *n)
{
    const uint64_t first = x->skipped_to > n->wrong_since ? x->skipped_to : n->wrong_since;
    const uint64_t index = compared_at(n->w, first);
    return guarded_applied(x) >= index && x->paused_until <= n->w->now && reaches(n, x) &&
           reaches(x, n);
}

/* Returns true if a majority of the voters of @n, not counting @n, can show its error. All nodes
 * must be up. With @at_once, one that is still inside an apply or a disk call does not count. */
static bool majority_can_show_error(const struct node *n, bool at_once)
{
    const struct raft_configuration *c = &n->raft->configuration;
    unsigned voters = 0, able = 0;
    for (unsigned i = 0; i < c->n; i++) {
        const struct node *x = &n->w->nodes[c->servers[i].id - 1];
        bool votes = c->servers[i].role == RAFT_VOTER;
        voters += votes;
        able += votes && x != n && can_show_error(x, n) && (!at_once || !is_held_up(x));
    }
    return able > voters / 2;
}

static bool can_compare(const struct node *n)
{
    return node_up(n) && n->raft != NULL && !is_held_up(n) && n->paused_until <= n->w->now &&
           guarded_compares(n);
}

/* Tells whether a voter with the right state can show @n that its own is wrong. */
static bool is_contradicted(const struct node *n)
{
    bool is = false;
    FOR_EACH_NODE (x, n->w) {
        is = is || (x->wrong_since == 0 && x->diverged_at == 0 && can_compare(x) &&
                    rguard__conf_votes(&n->raft->configuration, x->id) && can_show_error(x, n));
    }
    return is;
}

void oracle_time_passes(struct world *w, vtime span)
{
    for (struct node *n = w->nodes; w->errs && n < w->nodes + w->n; n++) {
        const bool counts = n->wrong_since != 0 && can_compare(n) && is_contradicted(n);
        n->contradicted_for = counts ? n->contradicted_for + span : 0;
        if (n->wrong_since != 0 && n->wrong_from != 0 && n->raft != NULL &&
            (is_held_up(n) || !decidable(n) || !majority_can_show_error(n, true))) {
            n->wrong_from += span;
        }
    }
}

void oracle_applied(struct node *n, uint64_t index)
{
    if (n->w->errs || n->w->bugs.n > 0) {
        n->digests = world_grow(n->digests, n->n_digests, &n->digests_capacity, sizeof *n->digests);
        n->digests[n->n_digests++] = (struct digest_seen){index, engine_digest(n->engine)};
    }
}

void oracle_loaded(struct node *n, uint64_t index)
{
    oracle_applied(n, index);
    n->seen_applied = 0;
}

bool oracle_was_wrong(const struct node *n, uint64_t index)
{
    const struct model_entry *x = model_at(n->w, index);
    uint64_t write = index; /* The engine sees only writes, so the last one decides. */
    while (x != NULL && write > 1 && model_at(n->w, write)->op == 0) {
        write--;
    }
    for (size_t i = 0; i < n->n_digests && x != NULL; i++) {
        const struct digest_seen *d = &n->digests[i];
        if (d->index >= write && d->index <= index && d->digest != x->digest) {
            return true;
        }
    }
    return false;
}

/* The node's state is wrong, although it has not erred since it was last right. That is accepted
 * only if one of the snapshots on its disk can have brought an error back. */
static bool error_is_from_snapshot(const struct node *n)
{
    bool own = false, unconfirmed = false;
    const char *file;
    for (size_t i = 0; (file = sim_file_name(n->disk, i)) != NULL; i++) {
        if (strncmp(file, "snapshot-", 9) == 0) {
            const uint64_t index = strtoull(file + 9, NULL, 10);
            own = own || oracle_was_wrong(n, index);
            unconfirmed = unconfirmed || index <= n->w->unconfirmed;
        }
    }
    return own ? excused(n->w, EXCUSE_OWN_SNAPSHOT)
               : unconfirmed && excused(n->w, EXCUSE_UNCONFIRMED);
}

/* Returns true if the node's state is wrong because some node was made to err. The node cannot
 * notice that itself. Its peers must stop it soon, counted from when a majority of them can tell.
 * @from is the entry that it had applied before this event. */
static bool errs(struct node *n, uint64_t from)
{
    struct world *w = n->w;
    const uint64_t applied = guarded_applied(n);
    const uint64_t soon = 2 * w->schedule->digests + 6;
    if (n->unjudged_result && !oracle_is_right(n) && excused(w, EXCUSE_UNJUDGED_RESULT)) {
        w->errs = n->erred = true;
        n->struck += 2;
    }
    n->unjudged_result = false;
    if (!w->errs || oracle_is_right(n)) {
        n->wrong_since = 0;
        n->erred = false;
        return false;
    }
    if (!n->erred && !error_is_from_snapshot(n)) {
        world_fail(w, RUN_SAFETY, "node %u has another one's error after entry %llu",
                   (unsigned)n->id, UINT(applied));
    }
    n->erred = true;
    oracle_applied(n, applied);
    if (n->wrong_since == 0) {
        n->wrong_since = applied;
        n->wrong_from = n->wrong_at = w->now;
    }
    if (!decidable(n) || from < compared_at(w, n->wrong_since) ||
        !majority_can_show_error(n, false)) {
        n->wrong_from = 0;
    } else if (n->wrong_from == 0) {
        n->wrong_from = w->now;
    }
    if (applied - n->wrong_since <= soon || w->now - n->wrong_at <= 100 * MS ||
        from < compared_at(w, n->wrong_since) || strcmp(guarded_state(n), "serving") != 0) {
        return true;
    }
    if ((n->wrong_from != 0 && w->now - n->wrong_from > 100 * MS) ||
        !excused(w, EXCUSE_UNDECIDED)) {
        world_fail(w, RUN_SAFETY, "node %u serves what nobody else has, since entry %llu",
                   (unsigned)n->id, UINT(n->wrong_since));
    }
    return true;
}

/* Returns true if the node's state should be the model's, because clients may see it and the node
 * knows what the model knows about rejections. */
static bool is_comparable(struct node *n)
{
    if (!guarded_may_ack(n)) {
        return false;
    }
    /* Only the last result can lack its verdict. The voters may change before that comes. */
    const bool is_provisional = guarded_provisional(n);
    oracle_tolerated(n, guarded_applied(n) - (is_provisional && guarded_applied(n) > 0));
    return !is_provisional && rejection_unknown_to(n, guarded_applied(n)) == NULL;
}

static void check_content(struct node *n)
{
    struct world *w = n->w;
    uint64_t applied = guarded_applied(n);
    const struct model_entry *x = model_at(w, applied);
    if (applied > n->raft->commit_index) {
        world_fail(w, RUN_SAFETY, "node %u has applied entry %llu, committed are %llu",
                   (unsigned)n->id, UINT(applied), UINT(n->raft->commit_index));
    }
    bug_observe(n);
    if (n->seen_applied < rguard__snapshot_index(n->raft)) {
        n->skipped_to = rguard__snapshot_index(n->raft);
    }
    if (x == NULL || !is_comparable(n)) {
        n->seen_rejections = UINT_MAX;
        return;
    }
    if (applied == n->seen_applied &&
        (w->bugs.n_rejections == 0 || n->seen_rejections == w->bugs.n_rejections)) {
        return;
    }
    n->seen_rejections = w->bugs.n_rejections;
    uint64_t from = n->seen_applied;
    n->seen_applied = applied;
    if (w->schedule->setup.is_drawn) {
        check_values(n, keys_written(w, from, applied));
        damage_judge_digest(n, oracle_is_right(n));
        return;
    }
    if (errs(n, from)) {
        return;
    }
    check_values(n, keys_written(w, from, applied));
    if (!oracle_is_right(n)) {
        world_fail(w, RUN_SAFETY, "node %u has another state than everybody after entry %llu",
                   (unsigned)n->id, UINT(applied));
    }
}

/* Notes the time for the entries from @first up to the last one that the node has promised. */
static void stamp(struct node *n, uint64_t first)
{
    while (n->n_stored_at <= n->promise.last) {
        n->stored_at =
            world_grow(n->stored_at, n->n_stored_at, &n->n_stored_at, sizeof *n->stored_at);
    }
    for (uint64_t i = first; i <= n->promise.last; i++) {
        n->stored_at[i] = n->run_time;
    }
}

void oracle_promise(struct node *n)
{
    const struct promise was = n->promise;
    const uint64_t passed = node_clock(n) - n->run_time_read;
    if (n->repair.unjudged) {
        return;
    }
    n->run_time_read += passed;
    if (n->slow == 0 && n->blocks == 0 && n->lasting.lag == 0 && !n->shortage &&
        passed <= 2 * n->w->heartbeat) {
        n->run_time += passed;
    }
    guarded_promised(n, &n->promise);
    const bool replaced = n->promise.last_term != was.last_term && n->promise.last <= was.last;
    stamp(n, replaced ? n->promise.last : was.last + 1);
}

/* Returns true, and ends the run, if the node has just become the first leader of a second cluster.
 * The model knows one history only. Entry 2 carries the cluster id, and the two ids must differ. */
static bool bootstraps_second_cluster(struct node *n)
{
    struct world *w = n->w;
    const bool elected = n->raft->state == RAFT_LEADER && !n->has_led;
    const struct raft_entry *e = whole_entry(n, 2);
    const struct model_entry *x = model_at(w, 2);
    n->has_led = n->has_led || elected;
    const bool has_empty_majority = w->empty_majority && model_has_cluster(w);
    if (!elected || !has_empty_majority || e == NULL || e->term != n->raft->current_term) {
        return false;
    }
    if (x != NULL && x->crc == rguard_crc32c(0, e->buf.base, e->buf.len)) {
        world_fail(w, RUN_SAFETY, "node %u bootstraps a second cluster with the id of the first",
                   (unsigned)n->id);
    }
    w->over = w->over || excused(w, EXCUSE_EMPTY_MAJORITY);
    return w->over;
}

void oracle_node(struct node *n)
{
    struct world *w = n->w;
    old_copy_observe(n);
    if (w->has_forked) {
        oracle_promise(n); /* This keeps the node's run_time. */
        return;
    }
    lasting_observe(n);
    clocks_observe(n);
    remedy_observe(n);
    if (n->repair.unjudged && !node_is_repairing(n)) {
        oracle_boot(n);
    }
    if (n->repair.unjudged || !node_up(n)) {
        return;
    }
    if (n->foreign != 0) {
        oracle_foreign(n);
        return;
    }
    /* Founders may store different first entries, as long as no two of them get a second. */
    if (w->is_mistyped && log_last(n->raft) <= 1) {
        guarded_check(n);
        oracle_promise(n);
        return;
    }
    if (bootstraps_second_cluster(n)) {
        return;
    }
    if (n->raft->current_term < n->seen_term) {
        world_fail(w, RUN_SAFETY, "node %u goes back from term %llu to %llu", (unsigned)n->id,
                   UINT(n->seen_term), UINT(n->raft->current_term));
    }
    bool new_term = n->seen_term != n->raft->current_term;
    n->seen_term = n->raft->current_term;
    oracle_committed(n);
    if (new_term) {
        check_configuration(n);
    }
    check_leader(n);
    if (w->has_forked) {
        return;
    }
    rules_node(n);
    oracle_log(n, false);
    check_content(n);
    guarded_check(n);
    oracle_promise(n);
}

/* A start must remove the temporary files that an earlier process has left. */
static void check_leftovers(struct node *n)
{
    for (size_t i = 0; sim_file_name(n->disk, i) != NULL; i++) {
        if (strncmp(sim_file_name(n->disk, i), "tmp-", 4) == 0 && !n->failed.unlink) {
            world_fail(n->w, RUN_SAFETY, "node %u keeps %s", (unsigned)n->id,
                       sim_file_name(n->disk, i));
        }
    }
}

/* Returns true if a stated limit covers that the node has started without something that it had
 * promised. @entry is the first entry that is gone, or 0 for a term or a vote. */
static bool loss_is_excused(struct node *n, uint64_t entry)
{
    return n->lied && entry != 0 && n->run_time - n->stored_at[entry] <= MARK_LAG &&
           excused(n->w, EXCUSE_LOST_WRITE);
}

/* The node has started, and must have its durable state, on disk and in libraft. A node that has
 * found damage is checked after its repair. A node whose loss is excused is kept down, or the run
 * could prove nothing. */
void oracle_boot(struct node *n)
{
    struct promise now;
    const struct promise *was = &n->promise;
    const struct raft *r = n->raft;
    const char *lost = NULL;
    uint64_t entry = 0;
    if (node_is_repairing(n)) {
        repair_begins(n);
        return;
    }
    rules_log_opened(n);
    repair_adjust_promise(n);
    /* A first entry that was written from a mistyped list is no promise to anybody before a vote. */
    if (n->was_mistyped && was->last == 1 && was->vote == 0) {
        n->promise.last = n->promise.last_term = 0;
    }
    check_leftovers(n);
    guarded_promised(n, &now);
    const struct raft_entry *e = log_entry(r, was->last);
    if (now.last < was->last || (e != NULL && e->term != was->last_term)) {
        lost = "entries that were durable are gone";
        entry = now.last < was->last ? now.last + 1 : was->last;
    } else if (now.term < was->term ||
               /* A node that first asks its peers has not started libraft yet. */
               (r->current_term < was->term && r->state != RAFT_UNAVAILABLE)) {
        lost = "a term that was durable is gone";
    } else if (was->vote != 0 && ((now.term == was->term && now.vote != was->vote) ||
                                  (r->current_term == was->term && r->voted_for != was->vote))) {
        lost = "a vote that was durable is gone";
    }
    if (lost == NULL) {
        return;
    }
    if (loss_is_excused(n, entry)) {
        node_break(n, lost);
        return;
    }
    world_fail(n->w, RUN_SAFETY,
               "node %u: %s: log up to %llu, term %llu vote %llu; now %llu, %llu %llu",
               (unsigned)n->id, lost, UINT(was->last), UINT(was->term), UINT(was->vote),
               UINT(now.last), UINT(r->current_term), UINT(r->voted_for));
}

/* ---- the end --------------------------------------------------------------------------------- */

void oracle_memory(struct node *n)
{
    const struct model_entry *x = model_at(n->w, guarded_applied(n));
    const bool is_drawn = n->w->schedule->setup.is_drawn;
    if (x == NULL || !is_comparable(n) || (!is_drawn && errs(n, n->seen_applied))) {
        return;
    }
    check_values(n, ALL_KEYS);
    if (is_drawn) {
        damage_judge_digest(n, oracle_is_right(n));
    } else if (engine_digest_values(n->engine) != x->digest) {
        world_fail(n->w, RUN_SAFETY,
                   "the bytes in memory of node %u are not those after entry %llu", (unsigned)n->id,
                   UINT(guarded_applied(n)));
    }
}

static void check_node_end(struct node *n)
{
    oracle_memory(n);
    oracle_log(n, true);
    check_configuration(n);
}

static int by_number(const void *a, const void *b)
{
    const uint64_t *x = a, *y = b;
    return (*x > *y) - (*x < *y);
}

/* No operation may be in the log twice, no refused one at all, and every acknowledged one must
 * be. */
static void check_history(struct world *w)
{
    size_t n = 0;
    uint64_t *ids = world_calloc(w->model.n + 1, sizeof *ids);
    for (size_t i = 0; i < w->model.n; i++) {
        if (w->model.v[i].op != 0) {
            ids[n++] = w->model.v[i].op;
        }
    }
    qsort(ids, n, sizeof *ids, by_number);
    for (size_t i = 1; i < n; i++) {
        if (ids[i] == ids[i - 1]) {
            world_fail(w, RUN_SAFETY, "op %llu was applied twice", UINT(ids[i]));
        }
    }
    for (size_t i = 0; i < w->n_history; i++) {
        const struct op *op = w->history[i];
        if (op->kind == OP_SET && op->state == OP_FAILED && !op->retried &&
            bsearch(&op->id, ids, n, sizeof *ids, by_number) != NULL) {
            world_fail(w, RUN_SAFETY, "op %llu was refused, and is in the log", UINT(op->id));
        }
        /* oracle_undone() has judged the loss of a rejected write. */
        if (op->kind == OP_SET && op->state == OP_OK &&
            model_at(w, op->index)->rejected_op != op->write &&
            bsearch(&op->write, ids, n, sizeof *ids, by_number) == NULL) {
            world_fail(w, RUN_SAFETY, "op %llu was acknowledged, and is lost", UINT(op->id));
        }
    }
    free(ids);
}

void oracle_end(struct world *w)
{
    for (unsigned i = 0; i < w->n; i++) {
        struct node *n = &w->nodes[i];
        if (node_up(n) && n->raft != NULL && n->foreign == 0 &&
            (!w->is_mistyped || log_last(n->raft) > 1)) {
            check_node_end(n);
        }
    }
    check_history(w);
}
