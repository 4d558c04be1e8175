/* SPDX-License-Identifier: Apache-2.0 */
/* This file gives a node the options of its setup, and checks what the program's callbacks are told.
 * tests/lib/simulated.py holds that each option is set here, or is listed as not simulated. */
#include "raftlog/libraft/libraft.h"
#include "tests/sim/sim.h"

#include <string.h>

/* The largest command, with the library's header, has fewer bytes than this. */
#define COMMAND_BYTES (VALUE_BYTES + 1000u)

static void on_event(void *user, const char *json)
{
    struct node *n = user;
    if (json[0] != '{' || json[strlen(json) - 1] != '}' || strchr(json, '\n') != NULL) {
        world_fail(n->w, RUN_SAFETY, "node %u has an event that is not one object",
                   (unsigned)n->id);
    }
}

/* The callback promises that the node has applied all that earlier leaders have committed. */
static void on_elected(void *user)
{
    struct node *n = user;
    if (n->raft != NULL && n->raft->state != RAFT_LEADER) {
        world_fail(n->w, RUN_SAFETY, "node %u is told that it leads, and does not",
                   (unsigned)n->id);
    }
    const struct model_entry *next = model_at(n->w, guarded_applied(n) + 1);
    if (n->raft != NULL && next != NULL && next->op != 0 &&
        next->committed_in < n->raft->current_term) {
        world_fail(n->w, RUN_SAFETY, "node %u is told that it leads before it has caught up",
                   (unsigned)n->id);
    }
}

static void on_role_changed(void *user, int role, uint64_t leader)
{
    struct node *n = user;
    if ((role == RGUARD_ROLE_LEADER && leader != n->id) || leader > n->w->n) {
        world_fail(n->w, RUN_SAFETY, "node %u is told of the role %s under the leader %u",
                   (unsigned)n->id, rguard_role_name(role), (unsigned)leader);
    }
}

static void on_removed(void *user)
{
    struct node *n = user;
    if (!n->may_be_unlisted) {
        world_fail(n->w, RUN_SAFETY, "node %u is told of a removal that nobody has asked for",
                   (unsigned)n->id);
    }
}

/* The manual says to forbid a founding once there is a cluster. */
static int founding_of(const struct node *n)
{
    const int mode = (int)n->w->schedule->setup.founding;
    return mode == RGUARD_FOUNDING_NEVER        ? n->w->model.acked > 0
           : mode == RGUARD_FOUNDING_FROM_STATE ? n->id == 1 && !n->emptied ? mode : 0
                                                : mode;
}

void options_of_setup(struct node *n, struct rguard_replica_options *o)
{
    static const int policies[] = {[POLICY_RESTART] = RGUARD_POLICY_RESTART,
                                   [POLICY_REWIND] = RGUARD_POLICY_REWIND,
                                   [POLICY_ABORT] = RGUARD_POLICY_ALWAYS_ABORT};
    const struct setup *s = &n->w->schedule->setup;
    o->raft = s->own_raft ? o->raft : NULL;
    o->announce = s->callbacks ? o->announce : NULL;
    o->event = s->callbacks ? on_event : NULL;
    o->elected = s->callbacks ? on_elected : NULL;
    o->removed = s->callbacks ? on_removed : NULL;
    o->role_changed = s->callbacks ? on_role_changed : NULL;
    o->role_user = n;
    o->election_ms = s->election_ms;
    o->heartbeat_ms = s->election_ms != 0 || s->heartbeats != 0 ? setup_heartbeat_ms(s) : 0;
    o->max_inflight_bytes = s->inflight_kb != 0 ? COMMAND_BYTES + s->inflight_kb * 1000u : 0;
    o->max_entry_bytes = s->entry_kb != 0 ? COMMAND_BYTES + s->entry_kb * 1000u : 0;
    o->transfer_bytes_per_second = s->transfer_kb * UINT64_C(1000);
    o->scrub_bytes_per_second = s->no_scrub ? UINT64_MAX : s->scrub_kb * UINT64_C(1000);
    o->repair = s->no_repair ? RGUARD_REPAIR_OFF : RGUARD_REPAIR_AUTO;
    o->torn_tail = s->torn_wait ? RGUARD_TORN_WAIT : o->torn_tail;
    o->no_notice = s->no_notice != 0;
    o->priority = s->no_notice ? 0 : o->priority;
    o->stall_ms = s->stall_ms;
    o->founding = founding_of(n);
    o->listen_ms = s->listen_ms;
    o->policy = policies[s->policy]; /* This is what the guarded heap makes of a zero. */
    if (n->w->bugs.takes_default || (o->on_repeat == RGUARD_REPEAT_DEFAULT && s->stops)) {
        o->on_repeat = n->w->bugs.takes_default ? RGUARD_REPEAT_DEFAULT : RGUARD_REPEAT_STOP;
    }
    operator_types(n, o);
}

bool options_are_default(const struct schedule *s)
{
    bool are = s->setup.is_drawn && !setup_has_option(&s->setup) &&
               (s->nodes == 3 || s->nodes == 5) && s->threshold == 0 && s->images == 0 &&
               s->digests == 0 && schedule_has(s, STEP_WATCH) && !schedule_has(s, STEP_PRIORITY);
    for (const struct step *x = s->steps; x < s->steps + s->n; x++) {
        are = are && (x->kind != STEP_REPEAT || x->arg[0] == REPEAT_DEFAULT);
    }
    return are;
}

WRAP(int, rguard__libraft_send_commit, struct rguard_libraft *lr)
{
    const struct node *n = lr->node->env.user;
    return n->w->schedule->has_late_commits ? -1 : __real_rguard__libraft_send_commit(lr);
}
