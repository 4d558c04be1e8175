/* SPDX-License-Identifier: Apache-2.0 */
/* This file damages the state of an engine, and judges a state that is wrong.
 *
 * Each fault spoils the value that one write has given to one key. The oracles accept that value
 * wrong, and no other: on its victim, until it has reported the damage and restarted, and on another
 * node only if the setup lacks each check that would have stopped it. progress.c demands that damage is
 * repaired once a digest or a checksum can show it.
 *
 * Invariant: a value's first bytes, which name its write, are never damaged. */
#include "tests/sim/sim.h"

#include <raftguard/wal.h>
#include <string.h>
#include <sys/param.h>

#include "guard/support/testing.h"
#include "raftlog/libraft/libraft.h"

static const struct setup *setup_of(const struct node *n)
{
    return &n->w->schedule->setup;
}

static bool has_state(const struct node *n)
{
    return node_up(n) && n->raft != NULL && !guarded_provisional(n) && guarded_may_ack(n);
}

/* ---- making a state wrong -------------------------------------------------------------------- */

/* Returns true if @n may be damaged. Wrong replicas could confirm each other. */
static bool becomes_victim(struct node *n)
{
    struct damage_to_state *d = &n->w->damage;
    if (!n->victim.is_chosen && d->victims > setup_of(n)->more_victims &&
        excused(n->w, EXCUSE_SECOND_ERROR)) {
        return false;
    }
    d->victims += !n->victim.is_chosen;
    n->victim.is_chosen = true;
    return true;
}

/* Returns the node on which a step has damaged what the write @op has given to @key, or NULL. */
static const struct node *spoiled_on(const struct world *w, unsigned key, uint64_t op)
{
    for (unsigned i = 0; i < w->damage.n_spoiled; i++) {
        if (w->damage.spoiled[i].key == key && w->damage.spoiled[i].op == op) {
            return w->damage.spoiled[i].on;
        }
    }
    return NULL;
}

static uint64_t op_in(const struct node *n, unsigned key)
{
    return model_id_of((struct kv_slice){engine_value(n->engine, key), ID_BYTES});
}

/* Notes that the present value of @key on @n is about to be damaged. */
static void spoil(struct node *n, unsigned key)
{
    struct damage_to_state *d = &n->w->damage;
    struct victim *v = &n->victim;
    const uint64_t op = op_in(n, key);
    if (spoiled_on(n->w, key, op) == NULL) {
        d->spoiled[d->n_spoiled++] = (struct spoiled){key, op, n};
    }
    v->extent = v->extent == DAMAGE_IS_GONE ? DAMAGE_IS_IN_STATE : v->extent;
    v->strikes++;
    d->strikes++;
    n->w->errs = true;
    n->struck += 2;
    trace_note(n->w, "k%u of op %llu", key, (unsigned long long)op);
}

static bool is_linked(const struct sim_disk *disk, uint64_t inode)
{
    const char *name;
    for (size_t i = 0; inode != 0 && (name = sim_file_name(disk, i)) != NULL; i++) {
        if (strncmp(name, "linked-", 7) == 0 && sim_file_inode(disk, name) == inode) {
            return true;
        }
    }
    return false;
}

static uint64_t inode_of(const struct node *n, unsigned key)
{
    char name[FILE_NAME_BYTES];
    table_name(name, TABLES_FOLDER, n->engine->state.records[key].table);
    return sim_file_inode(n->disk, name);
}

/* Tells whether the table with @key belongs to a snapshot that has been begun, and is not stored yet. */
static bool is_in_view(const struct node *n, unsigned key)
{
    char name[FILE_NAME_BYTES];
    table_name(name, VIEW_FOLDER, n->engine->state.records[key].table);
    return sim_file_inode(n->disk, name) == inode_of(n, key);
}

/* Tells whether the next snapshot keeps the hash that the file with @inode has in an earlier one. */
static bool keeps_hash(const struct node *n, uint64_t inode)
{
    return !n->links_fail && is_linked(n->disk, inode);
}

void damage_before_checkpoint(struct node *n)
{
    struct damage_to_state *d = &n->w->damage;
    for (unsigned key = 0; key < RECORDS && !setup_checks_snapshots(setup_of(n)); key++) {
        d->is_saved |= engine_is_damaged(n->engine, key) && !keeps_hash(n, inode_of(n, key));
    }
    n->victim.is_hashed_anew |=
        n->victim.linked_inode != 0 && !keeps_hash(n, n->victim.linked_inode);
}

/* An engine that checks its snapshots lets none through that fails its checksums. */
void damage_saving(struct node *n)
{
    bool is_refused = false;
    for (unsigned key = 0; key < RECORDS && setup_checks_snapshots(setup_of(n)); key++) {
        is_refused = is_refused || engine_is_damaged(n->engine, key);
    }
    if (n->victim.extent == DAMAGE_IS_IN_STATE && !is_refused) {
        n->victim.extent = DAMAGE_MAY_BE_IN_SNAPSHOT;
    }
}

bool damage_has_reached(const struct node *n)
{
    return n->victim.strikes > 0 || n->victim.has_loaded_damage;
}

void damage_loading(struct node *n)
{
    struct node *sender = world_node(n->w, guarded_sender(n));
    if (sender != NULL) {
        n->victim.has_loaded_damage |= damage_has_reached(sender);
    }
}

/* A disk that fails or lies may not keep the note that the state is given up. A full one must. */
void damage_reported(struct node *n)
{
    if (n->victim.extent == DAMAGE_IS_IN_STATE && !n->failed.io && !n->failed.lack && !n->lied) {
        n->victim.extent = DAMAGE_IS_GONE;
    }
}

enum place { ANYWHERE, IN_MEMORY, IN_NEW_TABLE, IN_LINKED_TABLE };

static bool lies_in(const struct node *n, unsigned key, enum place place)
{
    return place == ANYWHERE    ? true
           : place == IN_MEMORY ? n->engine->values[key] != NULL
                                : inode_of(n, key) != 0 && is_linked(n->disk, inode_of(n, key)) ==
                                                               (place == IN_LINKED_TABLE);
}

/* Picks a key by @chance whose value lies in @place, and can be damaged. Two victims never get the same
 * error. Returns -1 if there is no such key. */
static int pick(const struct node *n, uint64_t chance, enum place place)
{
    for (unsigned i = 0; i < MOST_KEYS && n->w->damage.n_spoiled < MOST_SPOILED; i++) {
        const unsigned key = (unsigned)((chance + i) % MOST_KEYS);
        if (n->engine->state.records[key].len <= ID_BYTES + 1 ||
            engine_is_damaged(n->engine, key) || !lies_in(n, key, place)) {
            continue;
        }
        const struct node *on = spoiled_on(n->w, key, op_in(n, key));
        if (on == NULL || on == n) {
            return (int)key;
        }
    }
    return -1;
}

static void flip(struct node *n, uint64_t chance, enum place place)
{
    const int picked = has_state(n) ? pick(n, chance, place) : -1;
    if (picked < 0 || !becomes_victim(n)) {
        return;
    }
    const unsigned key = (unsigned)picked;
    const struct record *r = &n->engine->state.records[key];
    uint8_t *value =
        place == IN_MEMORY ? n->engine->values[key] : table_value(n->engine, TABLES_FOLDER, r);
    if (value == NULL) {
        return;
    }
    spoil(n, key);
    value[ID_BYTES + chance / MOST_KEYS % (r->len - ID_BYTES)] ^= (uint8_t)(1u << chance % 7);
    if (place == IN_LINKED_TABLE) {
        n->victim.linked_inode = inode_of(n, key);
        n->victim.extent = DAMAGE_MAY_BE_IN_SNAPSHOT;
    } else if (place == IN_NEW_TABLE && is_in_view(n, key)) {
        damage_before_checkpoint(n);
        damage_saving(n);
    }
}

int damage_strikes(struct node *n, enum wrong_call call)
{
    struct victim *v = &n->victim;
    const int key = v->wrong[call] > 0 ? pick(n, v->chance, ANYWHERE) : -1;
    if (key >= 0) {
        v->wrong[call]--;
        v->wrong_saves += call == WRONG_SAVE;
        spoil(n, (unsigned)key);
    }
    return key;
}

/* ---- findings of the heap -------------------------------------------------------------------- */

void damage_find(struct node *n, enum finding where, unsigned key)
{
    if ((n->findings >> where & 1) == 0) {
        return;
    }
    n->findings &= ~(1u << where);
    n->struck++;
    n->met_bug = true;
    if (where == FINDING_IN_QUERY) {
        shared_query_ends(n, key);
    }
    guarded_fault(n, RGUARD_V_CANARY);
}

static void sweep_in_node(struct node *n, void *arg)
{
    (void)arg;
    damage_find(n, FINDING_BY_SWEEP, 0);
}

static void step_finding(struct node *n, enum finding where)
{
    if (!node_up(n) || n->raft == NULL) {
        return;
    }
    n->findings |= 1u << where;
    if (where == FINDING_BY_SWEEP) {
        node_enter(n, sweep_in_node, NULL);
    }
}

bool damage_step(struct node *n, const struct step *s)
{
    if (s->kind < STEP_FLIP_VALUE || s->kind > STEP_EXDEV) {
        return false;
    }
    if (n == NULL) {
        return true;
    }
    if (s->kind == STEP_FLIP_VALUE) {
        flip(n, s->arg[1], IN_MEMORY);
    } else if (s->kind == STEP_ROT_TABLE) {
        flip(n, s->arg[2], s->arg[1] != 0 ? IN_LINKED_TABLE : IN_NEW_TABLE);
    } else if (s->kind == STEP_WRONG && becomes_victim(n)) {
        n->victim.wrong[s->arg[1]] = 1 + (unsigned)s->arg[2];
        n->victim.chance = s->arg[3];
    } else if (s->kind == STEP_FINDING) {
        step_finding(n, (enum finding)s->arg[1]);
    } else if (s->kind == STEP_EXDEV) {
        n->links_fail = s->arg[1] != 0;
    }
    return true;
}

/* ---- judging --------------------------------------------------------------------------------- */

/* Returns true if a load on another node would refuse a snapshot with a wrong value. */
static bool load_shows_damage(const struct world *w)
{
    const struct setup *s = &w->schedule->setup;
    const bool reads_values = !s->on_disk || s->saves != SAVES_FILES;
    return reads_values && world_compares_digests(w);
}

/* Returns true if a stated limit lets damage be in the state of @n: its own if it @is_own, and otherwise
 * that of a peer. */
static bool may_have_damage(struct node *n, bool is_own)
{
    struct world *w = n->w;
    if (is_own) {
        return n->victim.extent != DAMAGE_IS_GONE && excused(w, EXCUSE_LATENT_DAMAGE);
    }
    const bool spreads = !world_compares_digests(w)
                             ? excused(w, EXCUSE_LATENT_DAMAGE)
                             : w->unconfirmed != 0 && excused(w, EXCUSE_UNCONFIRMED);
    w->damage.has_spread |= spreads;
    return spreads;
}

/* An engine with checksums shows nobody a damaged value, so the write is lost with its last copy. */
static void check_last_copy(struct world *w, unsigned key, uint64_t op)
{
    bool is_lost = w->n > 1 && model_version_at(&w->model, key, w->model.n) == op;
    for (const struct node *x = w->nodes; x < w->nodes + w->n; x++) {
        is_lost = is_lost &&
                  (x->state == NODE_BROKEN || (has_state(x) && engine_is_damaged(x->engine, key)));
    }
    if (is_lost && w->damage.has_spread &&
        !(w->damage.is_saved && excused(w, EXCUSE_LATENT_DAMAGE))) {
        world_fail(w, RUN_SAFETY, "the value of op %llu is damaged on every member",
                   (unsigned long long)op);
    }
}

/* Tells whether @n has the damaged value of @key from a peer whose disk has lied, in a snapshot that
 * the engine has not verified. */
static bool has_damage_of_lying_peer(struct node *n, unsigned key)
{
    bool has_source = false;
    FOR_EACH_NODE (x, n->w) {
        has_source = has_source || (x->lied && has_state(x) && engine_is_damaged(x->engine, key));
    }
    return has_source && engine_is_damaged(n->engine, key) &&
           !setup_checks_snapshots(setup_of(n)) && !world_compares_digests(n->w);
}

bool damage_explains_value(struct node *n, unsigned key, uint64_t op)
{
    /* A disk that lies may hit any table, and the engine has checksums for that. */
    if (n->lied && engine_is_damaged(n->engine, key)) {
        return excused(n->w, EXCUSE_LATENT_DAMAGE);
    }
    if (has_damage_of_lying_peer(n, key) && excused(n->w, EXCUSE_LATENT_DAMAGE)) {
        n->w->over = true; /* The model does not know which values such a disk has damaged. */
        return true;
    }
    const struct node *on = spoiled_on(n->w, key, op);
    if (on == NULL || !may_have_damage(n, on == n)) {
        return false;
    }
    check_last_copy(n->w, key, op);
    return true;
}

/* Tells whether a majority of the voters runs with a right digest, and can be heard by @n. */
static bool can_be_outvoted(const struct node *n)
{
    const struct raft_configuration *members = world_members(n->w);
    unsigned right = 0;
    FOR_EACH_NODE (x, n->w) {
        right += members != NULL && rguard__conf_votes(members, x->id) && has_state(x) &&
                 x->wrong_since == 0 && !lasting_are_severed(n, x);
    }
    return members == NULL || rguard__is_majority(members, right);
}

/* progress.c demands that a wrong digest is replaced, and the values are checked in any case. */
void damage_judge_digest(struct node *n, bool is_right)
{
    const bool is_own =
        n->victim.is_chosen && (n->victim.extent != DAMAGE_IS_GONE || n->w->damage.victims == 1);
    if (is_right) {
        n->wrong_since = 0;
    } else if (n->w->damage.n_spoiled > 0 && may_have_damage(n, is_own)) {
        oracle_applied(n, guarded_applied(n));
        n->wrong_since = n->wrong_since != 0 ? n->wrong_since : guarded_applied(n);
        n->w->damage.has_tied |= !can_be_outvoted(n);
    } else {
        world_fail(n->w, RUN_SAFETY, "node %u has a wrong digest after entry %llu", (unsigned)n->id,
                   (unsigned long long)guarded_applied(n));
    }
}

void damage_met(struct node *n, enum met_by how)
{
    n->w->damage.met |= 1u << how;
    n->met_damage = true;
    if (n->w->damage.n_spoiled == 0 && !n->lied) {
        world_fail(n->w, RUN_SAFETY, "node %u has a damaged value that no fault has hit",
                   (unsigned)n->id);
    }
}

/* A report of damage may count against a query only on the member whose engine has made it. */
void damage_judge_refusal(struct node *n, unsigned key)
{
    n->w->alarms++; /* The fault behind the refusal has come to light again. */
    if (((n->w->damage.fatal_queries | n->remedies.reported_keys) >> key & 1) == 0 &&
        has_state(n) && !engine_is_damaged(n->engine, key)) {
        world_fail(n->w, RUN_LIVENESS, "node %u refuses a correct query of an intact value",
                   (unsigned)n->id);
    }
}

/* Counts the members that are to apply entries. */
static unsigned applying_members(const struct world *w)
{
    const struct raft_configuration *members = world_members(w);
    unsigned n = 0;
    for (unsigned i = 0; members != NULL && i < members->n; i++) {
        n += members->servers[i].role != RAFT_SPARE;
    }
    return members != NULL ? n : w->n;
}

/* Returns a victim that is the only voter, or NULL. */
static const struct node *lone_victim(struct world *w)
{
    FOR_EACH_NODE (n, w) {
        if (n->victim.is_chosen && world_is_sole_voter(n)) {
            return n;
        }
    }
    return NULL;
}

/* An engine that reports damage gets a member's state, which a third member has to confirm. It needs
 * the excuse only if there is no such state. */
bool damage_is_beyond_repair(struct world *w)
{
    const struct setup *s = &w->schedule->setup;
    const bool reports =
        s->reports && (s->commit_fails || (w->damage.met & 1u << MET_BY_COMPACTION) == 0);
    const bool is_healed = reports && !s->no_repair && !w->damage.has_spread &&
                           w->damage.victims > 0 && lone_victim(w) == NULL &&
                           applying_members(w) >= 2 + w->damage.victims;
    return w->damage.is_saved && w->damage.met != 0 && !is_healed &&
           excused(w, EXCUSE_LATENT_DAMAGE);
}

/* Tells whether a member that no step has damaged has applied all that was acknowledged. */
static bool has_right_member(struct world *w)
{
    bool has = false;
    FOR_EACH_NODE (n, w) {
        has = has || (!n->victim.is_chosen && has_state(n) && guarded_applied(n) >= w->model.acked);
    }
    return has;
}

/* A wrong save does no lasting harm if each load shows it, and another member has the state. */
static bool has_damaged_state(struct node *n)
{
    return n->victim.extent == DAMAGE_MAY_BE_IN_SNAPSHOT &&
           (n->victim.strikes > n->victim.wrong_saves || !load_shows_damage(n->w) ||
            !has_right_member(n->w));
}

bool damage_has_majority(struct world *w)
{
    const struct raft_configuration *members = world_members(w);
    unsigned damaged = 0;
    FOR_EACH_NODE (n, w) {
        damaged += members != NULL && rguard__conf_votes(members, n->id) && has_damaged_state(n);
    }
    return damaged > 1 && !setup_checks_snapshots(&w->schedule->setup) &&
           rguard__is_majority(members, damaged);
}

bool damage_has_one_cause(struct world *w)
{
    unsigned faults = w->damage.strikes;
    FOR_EACH_NODE (n, w) {
        faults += n->silent_errors;
    }
    /* A bug that the members share is a fault on each. */
    return faults == 1 && w->shared.load != LOAD_DROPS;
}

bool damage_leaves_no_source(const struct node *n)
{
    const struct damage_to_state *d = &n->w->damage;
    const bool is_alone = world_is_sole_voter(n);
    if (n->damaged && !n->is_scrubbed) {
        return is_alone || setup_of(n)->no_repair;
    }
    /* A sole voter that does not verify its snapshots has none that loads rightly on a new member. */
    if (lone_victim(n->w) != NULL && !is_alone && d->n_spoiled > 0 &&
        !setup_checks_snapshots(setup_of(n)) && load_shows_damage(n->w)) {
        return true;
    }
    return n->victim.strikes > 0 && (setup_of(n)->no_repair || (is_alone && n->has_trimmed_log));
}

/* All bytes of a right value after its id are equal. */
bool damage_has_flipped_bit(const struct engine *e)
{
    for (unsigned key = 0; key < MOST_KEYS; key++) {
        const uint8_t *value = engine_value(e, key);
        for (uint32_t i = ID_BYTES + 1; value != NULL && i < e->state.records[key].len; i++) {
            if (value[i] != value[ID_BYTES]) {
                return true;
            }
        }
    }
    return false;
}

bool damage_may_be_sent(const struct node *n)
{
    return n->victim.extent == DAMAGE_MAY_BE_IN_SNAPSHOT ||
           (n->w->damage.has_spread && has_state(n) && damage_has_flipped_bit(n->engine));
}

static bool has_log(const struct node *n)
{
    return node_up(n) && n->raft != NULL && !node_is_repairing(n);
}

/* Tells whether the log of @n, or a member's that continues it, reaches the last acknowledged entry. */
static bool can_catch_up(const struct node *n)
{
    const struct raft_configuration *members = world_members(n->w);
    bool can = false;
    FOR_EACH_NODE (x, n->w) {
        can =
            can || (has_log(x) && (members == NULL || rguard__conf_find(members, x->id) != NULL) &&
                    log_last(x->raft) >= MAX(n->w->model.acked, 2) &&
                    rguard_wal_first_index(guarded_log(x)) <= log_last(n->raft) + 1);
    }
    return can;
}

/* A member that needs a snapshot itself is no source. */
bool damage_is_in_every_source(const struct node *n)
{
    unsigned sources = 0, damaged = 0;
    FOR_EACH_NODE (x, n->w) {
        const bool is_source = x != n && has_state(x) && can_catch_up(x);
        sources += is_source;
        damaged += is_source && damage_has_flipped_bit(x->engine);
    }
    return n->sharing.crashes + n->refused_in > 0 && damaged > 0 && damaged == sources;
}

bool damage_leaves_no_state(struct world *w)
{
    const struct raft_configuration *members = world_members(w);
    bool is_hit = false, is_left = false;
    FOR_EACH_NODE (n, w) {
        if (members != NULL && rguard__conf_find(members, n->id) == NULL) {
            continue;
        }
        const bool has_lost = n->damaged || n->victim.extent == DAMAGE_MAY_BE_IN_SNAPSHOT;
        const bool must_have_lost =
            has_lost && !has_state(n) && (!has_log(n) || n->has_trimmed_log);
        is_hit = is_hit || must_have_lost;
        is_left = is_left || (!must_have_lost && !n->lasting.is_lost && n->state != NODE_BROKEN &&
                              (!has_log(n) || can_catch_up(n)));
    }
    return is_hit && !is_left;
}

bool damage_awaits_scrub(const struct node *n)
{
    const struct victim *v = &n->victim;
    bool is_used = false;
    for (unsigned key = 0; v->linked_inode != 0 && has_state(n) && key < MOST_KEYS; key++) {
        is_used = is_used || inode_of(n, key) == v->linked_inode;
    }
    return is_used && is_linked(n->disk, v->linked_inode) && !v->is_hashed_anew;
}

bool damage_may_be_latent(const struct world *w)
{
    bool may = w->damage.n_spoiled > 0 || w->bugs.n > 0 || w->damage.fatal_queries != 0 ||
               w->shared.load == LOAD_DROPS;
    for (const struct node *n = w->nodes; n < w->nodes + w->n; n++) {
        may = may || n->damaged || n->resync_asked;
    }
    return may;
}
