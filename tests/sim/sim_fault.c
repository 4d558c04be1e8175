/* SPDX-License-Identifier: Apache-2.0 */
/* This file carries out the steps of a schedule.
 *
 * Invariant: a step that makes no sense at its moment, such as a crash of a node that is down, does
 * nothing. Any subset of a schedule is therefore a schedule. */
#include "sim.h"

#include <raftguard/failpoint.h>
#include <stdlib.h>
#include <string.h>

#define MAX_PLANS 8u

#ifdef SIM_ASAN
#define TRAPS false /* ASan would end the process before the fault handler runs. */
#else
#define TRAPS true
#endif

/* ---- nodes ----------------------------------------------------------------------------------- */

static void step_crash_at(struct node *n, const struct step *s)
{
    if (node_up(n)) {
        n->crash_ops = s->arg[1];
        n->crash_how = (enum sim_crash)s->arg[2];
        n->restart_after = s->arg[3] * MS;
    }
}

/* ---- disk ------------------------------------------------------------------------------------ */

static uint64_t used_bytes(const struct sim_disk *d)
{
    uint64_t sum = 0;
    for (size_t i = 0; sim_file_name(d, i) != NULL; i++) {
        size_t size = 0;
        (void)sim_file(d, sim_file_name(d, i), &size);
        sum += size;
    }
    return sum;
}

/* Picks a byte of the log, a snapshot or the metadata by @chance. Returns the file's data, or
 * NULL. */
static uint8_t *pick(struct node *n, uint64_t chance, const char **name, size_t *offset)
{
    const char *names[64];
    size_t count = 0;
    const char *kind = chance / 16 % 8 == 0 ? "meta" : chance / 16 % 8 < 4 ? "snapshot-" : ".wal";
    for (size_t i = 0; sim_file_name(n->disk, i) != NULL && count < 64; i++) {
        const char *f = sim_file_name(n->disk, i);
        if (strstr(f, kind) != NULL && strstr(f, "quarantine") == NULL) {
            names[count++] = f;
        }
    }
    if (count == 0) {
        return NULL;
    }
    size_t size;
    *name = names[chance % count];
    uint8_t *data = sim_file(n->disk, *name, &size);
    if (strstr(*name, ".wal") != NULL && size > 4096) {
        size -= 4096; /* The last block is a copy of the header. */
        while (size > 0 && data[size - 1] == 0) {
            size--; /* Skip the unused part of the segment. */
        }
    }
    *offset = size > 0 ? (size_t)(chance / 64 % size) : 0;
    return size > 0 ? data : NULL;
}

static void step_rot(struct node *n, uint64_t chance)
{
    const char *name;
    size_t offset;
    uint8_t *data = pick(n, chance, &name, &offset);
    if (data != NULL) {
        n->damaged = true;
        n->rotted_in = node_up(n) ? n->boot : 0;
        data[offset] ^= (uint8_t)(1u << (chance >> 61));
        trace_note(n->w, "%s byte %zu", name, offset);
    }
}

static void step_unreadable(struct node *n, uint64_t chance)
{
    const char *name;
    size_t offset;
    if (pick(n, chance, &name, &offset) != NULL) {
        n->damaged = true;
        sim_disk_bad_sectors(n->disk, name, offset / 512 * 512, 512);
        trace_note(n->w, "%s byte %zu", name, offset);
    }
}

static void step_disk(struct node *n, const struct step *s)
{
    enum sim_fault_kind kind = (enum sim_fault_kind)s->arg[2];
    bool sync = s->arg[1] == SIM_SYNC || s->arg[1] == SIM_SYNC_DIR;
    const bool is_silent = sync ? kind != SIM_EIO : kind >= SIM_LOST;
    n->lied = n->lied || is_silent;
    n->damaged = n->damaged || n->lied;
    /* The disk holds only so many plans; some may have fired already. */
    if (n->plans < MAX_PLANS) {
        n->plans++;
        sim_disk_plan(n->disk, (enum sim_op)s->arg[1], kind, s->arg[3]);
    }
}

/* ---- memory ---------------------------------------------------------------------------------- */

/* Overwrites a byte of the canary before some value. That is detected when the value is freed. */
__attribute__((no_sanitize("address"))) static void smash(struct node *n)
{
    char key[8];
    struct kv_slice value;
    size_t n_arenas;
    const rguard_arena *values = kv_engine_arenas(n->engine->arenas, &n_arenas)[1];
    for (unsigned i = 0; i < KEYS; i++) {
        int len = snprintf(key, sizeof key, "k%u", i);
        if (kv_engine_get(n->engine->arenas, key, (size_t)len, &value) && value.len % 4096 != 0 &&
            rguard_slot_len(values, value.data) != 0) {
            volatile uint8_t *p = (uint8_t *)(uintptr_t)value.data - 1;
            *p ^= 0x55;
            return;
        }
    }
}

/* Flips a bit of a value. The scrubber compares with its previous pass, so it runs before and
 * after. */
static void flip_in_node(struct node *n, void *arg)
{
    uint64_t chance = *(const uint64_t *)arg;
    char key[8];
    struct kv_slice value;
    int len = snprintf(key, sizeof key, "k%u", (unsigned)(chance % KEYS));
    if (guarded_scrub(n) != 0 || !kv_engine_get(n->engine->arenas, key, (size_t)len, &value) ||
        value.len == 0) {
        return;
    }
    volatile uint8_t *p = (uint8_t *)(uintptr_t)value.data + chance / KEYS % value.len;
    *p ^= (uint8_t)(1u << (chance >> 61));
    n->struck++;
    if (guarded_scrub(n) != RGUARD_EVIOLATION) {
        world_fail(n->w, RUN_SAFETY, "node %u: the scrubber overlooks a flipped bit",
                   (unsigned)n->id);
    }
}

static void step_flip(struct node *n, uint64_t chance)
{
    if (node_up(n) && n->engine != NULL && node_free(n) <= n->w->now) {
        node_enter(n, flip_in_node, &chance);
    }
}

/* Returns true if some node is wrong or about to be. Two at a time might form a majority. */
static bool somebody_errs(const struct world *w)
{
    bool errs = false;
    for (unsigned i = 0; i < w->n; i++) {
        const struct node *x = &w->nodes[i];
        errs = errs || (x->failpoint != NULL && strcmp(x->failpoint, "kv/errs") == 0) ||
               x->wrong_since != 0;
    }
    return errs;
}

static void step_memory(struct node *n, uint64_t what)
{
    const bool always = what == 6;
    what = always ? 5 : what;
    if (!node_up(n) || n->engine == NULL || n->always_errs ||
        (what == 5 && somebody_errs(n->w) && excused(n->w, EXCUSE_SECOND_ERROR))) {
        return;
    }
    n->w->errs = n->w->errs || what == 5;
    n->always_errs = always;
    n->struck += what == 4 || always ? 2 : what == 5 ? 0 : 1;
    n->silent_errors += what == 5;
    if (what == 3) {
        smash(n);
        return;
    }
    bool overrun = what == 0 && TRAPS;
    n->failpoint = what == 2 ? "raftlog/rollback" : what == 5 ? "kv/errs" : "kv/apply";
    snprintf(n->program, sizeof n->program, "%s",
             what == 2   ? "1*return(1)"
             : always    ? "return(1)"
             : what == 5 ? "1*return(1)"
             : what == 4 ? "2*double_free"
             : overrun   ? "1*overrun(16)"
                         : "1*double_free");
}

static void restart_on_build(struct node *n, uint64_t build, vtime after)
{
    node_crash(n, DEATH_END, SIM_CRASH_ALL, after);
    n->build = build;
    n->always_errs = build != 0;
    n->failpoint = build != 0 ? "kv/errs" : NULL;
    snprintf(n->program, sizeof n->program, "return(1)");
}

static void step_other_build(struct node *n, uint64_t build, vtime after)
{
    if (build == n->build || n->state != NODE_UP ||
        (build != 0 && somebody_errs(n->w) && excused(n->w, EXCUSE_SECOND_ERROR))) {
        return;
    }
    n->w->errs = true;
    restart_on_build(n, build, after);
}

/* ---- the cluster ----------------------------------------------------------------------------- */

static void handover_in_node(struct node *n, void *arg)
{
    (void)arg;
    (void)guarded_handover(n);
}

static void member_in_node(struct node *n, void *arg)
{
    const uint64_t *a = ((const struct step *)arg)->arg;
    struct node *member = a[0] != 0 ? world_node(n->w, a[0]) : n;
    member->may_be_unlisted = true;
    guarded_change(n, (int)a[1], member->id, a[2]);
}

struct change
{
    struct raft_change req; /* The request must come first. */
    struct node *n;
    uint64_t id;
    bool assign;
    int role;
};

/* A replica stages no proposals if its program calls libraft. The simulator has it do both, so
 * it must keep the invariant of raftlog/libraft/proposals.c by itself. */
static struct raft *raft_to_append_to(struct node *n)
{
    guarded_append_staged(n);
    return n->raft;
}

static void assigned(struct raft_change *req, int status)
{
    struct change *c = (struct change *)req;
    c->n->w->changing = false;
    c->n->w->count.changes += status == 0;
}

static void added(struct raft_change *req, int status)
{
    struct change *c = (struct change *)req;
    if (status == 0 && c->assign) {
        c->assign = false;
        status = raft_assign(raft_to_append_to(c->n), &c->req, c->id, RAFT_VOTER, assigned);
        if (status == 0) {
            return;
        }
    }
    assigned(req, status);
}

static void remove_in_node(struct node *n, void *arg)
{
    struct change *c = arg;
    world_node(n->w, c->id)->may_be_unlisted = true;
    n->w->changing = raft_remove(raft_to_append_to(n), &c->req, c->id, added) == 0;
}

static void add_in_node(struct node *n, void *arg)
{
    struct change *c = arg;
    const struct node *other = world_node(n->w, c->id);
    c->assign = true;
    int rv = raft_add(raft_to_append_to(n), &c->req, c->id, other->address, added);
    if (rv == RAFT_DUPLICATEID) { /* An earlier leader has already added the spare. */
        c->assign = false;
        rv = raft_assign(raft_to_append_to(n), &c->req, c->id, RAFT_VOTER, assigned);
    }
    n->w->changing = rv == 0;
}

static void role_in_node(struct node *n, void *arg)
{
    struct change *c = arg;
    n->w->changing = raft_assign(raft_to_append_to(n), &c->req, c->id, c->role, assigned) == 0;
}

/* Returns the first node that is not a voter, or 0. */
static uint64_t missing(const struct node *leader)
{
    for (uint64_t id = 1; id <= leader->w->n; id++) {
        bool votes = false;
        for (unsigned i = 0; i < leader->raft->configuration.n; i++) {
            const struct raft_server *s = &leader->raft->configuration.servers[i];
            votes = votes || (s->id == id && s->role == RAFT_VOTER);
        }
        if (!votes) {
            return id;
        }
    }
    return 0;
}

static void step_change(struct world *w, uint64_t id, void (*action)(struct node *n, void *arg))
{
    struct node *leader = world_leader(w);
    if (leader != NULL && id == 0) {
        id = action == remove_in_node ? leader->id : missing(leader);
    } else if (leader != NULL && action == remove_in_node && id == leader->id) {
        return;
    }
    if (id == 0) {
        return;
    }
    if (leader != NULL && node_free(leader) <= w->now) {
        struct change *c = world_calloc(1, sizeof *c);
        c->n = leader;
        c->id = id;
        node_enter(leader, action, c);
    }
}

static void step_role(struct world *w, uint64_t id, uint64_t role)
{
    struct node *leader = world_leader(w);
    if (leader != NULL && node_free(leader) <= w->now) {
        struct change *c = world_calloc(1, sizeof *c);
        *c = (struct change){.n = leader, .id = id != 0 ? id : leader->id, .role = (int)role};
        node_enter(leader, role_in_node, c);
    }
}

/* Asks the new leader to remove a node. It refuses until an entry of its own term is committed
 * (libraft defect D20), so the request is repeated. */
void on_early(struct world *w, struct event *e)
{
    w->changing = false;
    step_change(w, e->a, remove_in_node);
    if (!w->changing && !w->liveness_phase && e->b < 100) {
        struct event *again = world_at(w, w->now + 200 * US, EV_EARLY, NULL);
        again->a = e->a;
        again->b = e->b + 1;
    }
}

/* ---- the network ----------------------------------------------------------------------------- */

static void step_partition(struct world *w, uint64_t set)
{
    const struct node *leader = world_leader(w);
    if ((set & 1) != 0 && leader != NULL) {
        set ^= UINT64_C(1) << leader->id;
    }
    for (unsigned i = 0; i < w->n; i++) {
        for (unsigned k = 0; k < w->n; k++) {
            w->wires[i][k].cut = (set >> (i + 1) & 1) != (set >> (k + 1) & 1);
        }
    }
}

static void step_cut(struct world *w, uint64_t from, uint64_t to)
{
    const struct node *leader = world_leader(w);
    uint64_t id = leader != NULL ? leader->id : 0;
    from = from == 0 ? id : from;
    to = to == 0 ? id : to;
    if (from != 0 && to != 0 && from != to) {
        net_wire(w, from, to)->cut = true;
    }
}

static void step_heal(struct world *w, uint64_t from, uint64_t to)
{
    for (unsigned i = 0; i < w->n; i++) {
        for (unsigned k = 0; k < w->n; k++) {
            if (from == 0 || (i + 1 == from && k + 1 == to)) {
                w->wires[i][k].cut = false;
            }
        }
    }
}

static void step_net(struct world *w, const struct step *s)
{
    const uint64_t *a = s->arg;
    const struct wire_faults faults = {(uint32_t)a[2], (uint32_t)a[3], (uint32_t)a[4],
                                       (uint32_t)a[5], a[6] * US};
    for (unsigned i = 0; i < w->n; i++) {
        for (unsigned k = 0; k < w->n; k++) {
            if (a[0] == 0 || (i + 1 == a[0] && k + 1 == a[1])) {
                w->wires[i][k].faults = faults;
            }
        }
    }
}

/* ---- dispatch
 * ---------------------------------------------------------------------------------- */

static bool names_a_node(enum step_kind kind)
{
    return kind != STEP_HEAL && kind != STEP_CUT && kind != STEP_PARTITION && kind != STEP_NET &&
           kind != STEP_HANDOVER && kind != STEP_REMOVE && kind != STEP_ADD && kind != STEP_FORGE &&
           kind != STEP_LEADER && kind != STEP_WRITTEN && kind != STEP_CLOCK && kind != STEP_LOSE &&
           kind != STEP_NO_ID;
}

void on_led(struct world *w, struct event *e)
{
    if (world_leader(w) == NULL) {
        world_fail(w, RUN_LIVENESS, "nobody leads after %u ms, %.1f election timeouts",
                   (unsigned)e->a, (double)(e->a * MS) / (double)w->election);
    }
}

/* Each hit_*() function runs the steps of its kind, and returns false for any other step. */

static bool hit_process(struct world *w, struct node *n, const struct step *s)
{
    switch (s->kind) {
        case STEP_CRASH:
            node_crash(n, DEATH_POWER, (enum sim_crash)s->arg[1], s->arg[2] * MS);
            return true;
        case STEP_CRASH_AT:
            step_crash_at(n, s);
            return true;
        case STEP_KILL:
            watchdog_fire(n);
            node_crash(n, DEATH_END, SIM_CRASH_ALL, s->arg[1] * MS);
            return true;
        case STEP_STOP:
            node_stop(n, s->arg[1] * MS);
            return true;
        case STEP_PAUSE:
            world_pause(n, node_up(n) ? w->now + s->arg[1] * MS : 0);
            return true;
        case STEP_RATE:
            node_set_rate(n, (int64_t)s->arg[1] - 1000000);
            return true;
        case STEP_MEMORY:
            step_memory(n, s->arg[1]);
            return true;
        case STEP_OTHER_BUILD:
            step_other_build(n, s->arg[1] != 0, s->arg[2] * MS);
            return true;
        case STEP_FLIP:
            step_flip(n, s->arg[1]);
            return true;
        default:
            return false;
    }
}

static bool hit_disk(struct world *w, struct node *n, const struct step *s)
{
    switch (s->kind) {
        case STEP_SLOW:
            n->slow = s->arg[1] * US;
            for (unsigned i = 0; i < w->n && s->arg[0] == 0 && s->arg[1] == 0; i++) {
                w->nodes[i].slow = 0;
            }
            return true;
        case STEP_BLOCK:
            n->blocks = s->arg[1] * US;
            return true;
        case STEP_LACK:
            n->shortage_clock = n->shortage != 0 ? n->shortage_clock : node_clock(n);
            n->shortage = s->arg[1] == 0 ? 0 : n->shortage != 0 ? n->shortage : w->now + 1;
            return true;
        case STEP_DISK:
            step_disk(n, s);
            return true;
        case STEP_FULL:
            sim_disk_capacity(n->disk, s->arg[1] == 0 ? 0 : used_bytes(n->disk) + s->arg[1]);
            return true;
        case STEP_ROT:
            step_rot(n, s->arg[1]);
            return true;
        case STEP_UNREADABLE:
            step_unreadable(n, s->arg[1]);
            return true;
        case STEP_DAMAGE:
            step_damage(n, s);
            return true;
        case STEP_RESYNC:
            if (node_up(n) && n->raft != NULL) {
                n->resync_asked = true;
                node_enter(n, guarded_resync, NULL);
            }
            return true;
        case STEP_STALE:
            stale_fork(n, s->arg[1]);
            return true;
        default:
            return false;
    }
}

static bool hit_network(struct world *w, const struct step *s)
{
    switch (s->kind) {
        case STEP_CUT:
            step_cut(w, s->arg[0], s->arg[1]);
            return true;
        case STEP_HEAL:
            step_heal(w, s->arg[0], s->arg[1]);
            return true;
        case STEP_PARTITION:
            step_partition(w, s->arg[0]);
            return true;
        case STEP_NET:
            step_net(w, s);
            return true;
        case STEP_FORGE:
            net_forge(w, s->arg[0], s->arg[1]);
            return true;
        default:
            return false;
    }
}

static bool hit_cluster(struct world *w, struct node *n, const struct step *s)
{
    struct node *leader = world_leader(w);
    switch (s->kind) {
        case STEP_HANDOVER:
            if (leader != NULL && node_free(leader) <= w->now) {
                node_enter(leader, handover_in_node, NULL);
            }
            return true;
        case STEP_MEMBER:
            if (leader != NULL && node_free(leader) <= w->now) {
                node_enter(leader, member_in_node, (void *)(uintptr_t)s);
            }
            return true;
        case STEP_REMOVE:
            step_change(w, s->arg[0], remove_in_node);
            return true;
        case STEP_ADD:
            step_change(w, s->arg[0], add_in_node);
            return true;
        case STEP_ROLE:
            step_role(w, s->arg[0], s->arg[1]);
            return true;
        case STEP_LEADER:
            world_at(w, w->now + s->arg[0] * MS, EV_LED, NULL)->a = s->arg[0];
            return true;
        case STEP_WRITTEN:
            election_expect_write(w, s->arg[0]);
            return true;
        case STEP_EARLY:
            w->early = s->arg[0];
            return true;
        case STEP_CLOCK:
            w->look = s->arg[0] * US;
            return true;
        case STEP_EMPTY:
        case STEP_LOSE:
        case STEP_FOREIGN:
        case STEP_CUT_LOG:
        case STEP_NO_ID:
            directory_step(w, n, s);
            return true;
        default:
            return false;
    }
}

void step_do(struct world *w, const struct step *s)
{
    struct node *n = s->arg[0] != 0 ? world_node(w, s->arg[0]) : world_leader(w);
    if (n == NULL && s->kind == STEP_SLOW && s->arg[1] == 0) {
        n = &w->nodes[0]; /* `slow 0 0` applies to all nodes, even when none leads. */
    }
    if (s->kind == STEP_REMEMBER) {
        w->digest_ring = s->arg[0];
        return;
    }
    if (s->kind == STEP_SUBMIT) {
        w->submits = true;
        return;
    }
    if (watchdog_step(w, n, s) || bug_step(w, s) || election_step(w, n, s) || damage_step(n, s) ||
        shared_step(w, s) || operator_step(w, n, s) || lasting_step(w, n, s) ||
        old_copy_step(n, s) || clocks_step(w, s) || s->kind >= STEP_THEN_REST) {
        return;
    }
    if (n == NULL && names_a_node(s->kind)) {
        return; /* The step is meant for the leader, and there is none. */
    }
    if (!hit_process(w, n, s) && !hit_disk(w, n, s) && !hit_network(w, s)) {
        (void)hit_cluster(w, n, s);
    }
}

/* ---- the liveness phase ---------------------------------------------------------------------- */

static void end_node_faults(struct node *n)
{
    struct world *w = n->w;
    sim_disk_unplan(n->disk);
    sim_disk_capacity(n->disk, 0);
    n->slow = n->blocks = n->apply_ms = 0;
    n->shortage = 0;
    n->links_fail = false;
    n->findings = 0;
    memset(n->victim.wrong, 0, sizeof n->victim.wrong);
    n->crash_ops = 0;
    if (n->build != 0) { /* The operator goes back. */
        restart_on_build(n, 0, 10 * MS);
    }
    n->failpoint = NULL;
    n->has_always_erred |= n->always_errs;
    n->always_errs = false;
    world_resume(n);
    n->boot_failures = 0;
    node_set_rate(n, 0);
    operator_correct(n);
    if (n->state == NODE_DOWN) {
        world_at(w, w->now + 10 * MS, EV_BOOT, n);
    }
}

void world_restart_fixed(struct world *w)
{
    /* A node that has halted for a lost commit would only halt again. */
    for (unsigned i = 0; i < w->n && !w->has_forked; i++) {
        struct node *n = &w->nodes[i];
        if (node_up(n) && n->raft != NULL && strcmp(guarded_state(n), "poisoned") == 0 &&
            excused(w, EXCUSE_POISONED)) {
            node_crash(n, DEATH_END, SIM_CRASH_ALL, 10 * MS);
        } else if (n->has_always_erred && n->wrong_since != 0 && guarded_has_rebuilt_in_tie(n) &&
                   excused(w, EXCUSE_UNDECIDED)) {
            node_crash(n, DEATH_END, SIM_CRASH_ALL, 10 * MS);
            n->has_always_erred = false;
        }
    }
}

void world_end_faults(struct world *w)
{
    step_heal(w, 0, 0);
    w->early = w->look = 0;
    for (unsigned i = 0; i < w->n; i++) {
        for (unsigned k = 0; k < w->n; k++) {
            w->wires[i][k].faults = (struct wire_faults){0};
            w->wires[i][k].rejects_until = 0;
        }
    }
    for (unsigned i = 0; i < w->n; i++) {
        end_node_faults(&w->nodes[i]);
    }
    world_restart_fixed(w);
    bug_end_faults(w);
    lasting_enforce(w);
    net_reset_stalled(w);
    clients_start_liveness(w);
}
