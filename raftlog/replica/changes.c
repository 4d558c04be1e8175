/* SPDX-License-Identifier: Apache-2.0 */
/* A change of members, from the request to its callback. One at a time:
 *
 *     NONE -> WANTED -> UNDER_WAY -> OVER -> NONE
 *
 * An entry is appended from the loop, never inside libraft, which holds pointers into its
 * configuration. While a change is WANTED, the voters that it leaves answer a roll call
 * (members.c).
 *
 * A change is one entry, so Raft itself finishes or undoes it when the leader dies. Only a
 * replacement is two. For example, "3 by 4" appends a note that says so together with the promotion
 * of 4, and then removes 3. A new leader whose last configuration follows such a note owes the
 * removal. */
#include "raftlog/replica/replica.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>

static const char *name_of(int kind)
{
    static const char *const names[] = {"add",     "promote", "demote", "remove",
                                        "replace", "move",    "lead"};
    return names[kind - RGUARD_CHANGE_ADD];
}

static bool may_change(const rguard_replica *rep)
{
    return rguard__takes_proposals(rep->raft) && !rep->node.muted && !rep->node.closing &&
           !rep->node.dead;
}

static bool is_idle(const rguard_replica *rep)
{
    return rep->changes.step == RGUARD_CHANGE_NONE && rguard__members_committed(&rep->libraft);
}

static void want(rguard_replica *rep, const struct rguard_change *change, rguard_change_cb cb,
                 void *user)
{
    struct rguard_changes *c = &rep->changes;
    bool addressed = change->kind == RGUARD_CHANGE_ADD || change->kind == RGUARD_CHANGE_MOVE;
    snprintf(c->address, sizeof c->address, "%s", addressed ? change->address : "");
    c->change = *change;
    c->change.address = c->address;
    c->cb = cb;
    c->user = user;
    c->step = RGUARD_CHANGE_WANTED;
    c->term = rguard__term(rep->raft);
    c->waited_ms = c->roll_call = 0;
    rguard__arm(&rep->node, RGUARD_TIMER_SOON, 0);
}

/* A move to no address in particular is that of all members. */
static void finish_moves(rguard_replica *rep)
{
    const struct rguard_change all = {
        .kind = RGUARD_CHANGE_MOVE, .id = rep->node.opt.id, .address = ""};
    struct rguard_plan plan;
    if (rguard__moves_due(&rep->peers) && may_change(rep) && is_idle(rep) &&
        rguard__plan_moves(rep, &plan) == 0) {
        rguard__say(&rep->node, RGUARD_LOG_INFO, "putting the new addresses into the log");
        want(rep, &all, NULL, NULL);
    }
}

/* As soon as that leaves a majority alive. Any other change takes its place. */
static void finish_replacement(rguard_replica *rep)
{
    struct rguard_changes *c = &rep->changes;
    struct rguard_plan plan;
    if (!may_change(rep) || !is_idle(rep) || RGUARD_TEST_OFF("finish_replacement")) {
        return;
    }
    if (c->owed_term != rguard__term(rep->raft)) {
        c->owed_term = rguard__term(rep->raft);
        c->owed = rguard__says_replaced(&rep->peers);
    }
    c->owed = rguard__conf_votes(rguard__members(rep->raft), c->owed) ? c->owed : 0;
    const struct rguard_change removal = {.kind = RGUARD_CHANGE_REMOVE, .id = c->owed};
    if (c->owed != 0 && rguard__plan(rep, &removal, &plan) == 0) {
        rguard__say(&rep->node, RGUARD_LOG_INFO, "finishing the replacement of member %" PRIu64,
                    c->owed);
        want(rep, &removal, NULL, NULL);
    }
}

static void finish_what_is_owed(rguard_replica *rep)
{
    finish_replacement(rep);
    rguard__moves_tick(&rep->peers); /* or its list would undo the next move */
    finish_moves(rep);
}

/* ---- requests -------------------------------------------------------------------------------- */

int rguard_members(rguard_replica *rep, rguard_member_cb each, void *user)
{
    const struct raft_configuration *members = rguard__members(rep->raft);
    if (rep->node.ended) {
        return RGUARD_ESTATE;
    }
    for (unsigned i = 0; i < members->n; i++) {
        const struct rguard_member m = rguard__member(rep, &members->servers[i]);
        each(user, &m);
    }
    finish_what_is_owed(rep);
    return is_idle(rep) && (rep->changes.owed == 0 || !rguard__leads(rep->raft)) ? 0 : RGUARD_EBUSY;
}

int rguard_members_change(rguard_replica *rep, const struct rguard_change *change,
                          rguard_change_cb cb, void *user, char *errmsg, size_t errmsg_cap)
{
    struct rguard_plan plan;
    if (change->size < sizeof *change) {
        return rguard__fail(errmsg, errmsg_cap, -EINVAL, "size is not that of the struct");
    }
    if (!may_change(rep)) {
        int why = rep->node.muted || rep->node.closing ? RGUARD_ESTATE : RGUARD_ENOTLEADER;
        return rguard__fail(errmsg, errmsg_cap, why, "%s", rguard_strerror(why));
    }
    finish_what_is_owed(rep);
    if (!is_idle(rep)) {
        return rguard__fail(errmsg, errmsg_cap, RGUARD_EBUSY,
                            "another change is under way, or the leader has committed nothing yet");
    }
    int rv = rguard__plan(rep, change, &plan);
    if (rv != 0) {
        return rguard__fail(errmsg, errmsg_cap, rv, "%s", plan.why);
    }
    want(rep, change, cb, user);
    return 0;
}

void rguard__admit(rguard_replica *rep, uint64_t id, const char *address)
{
    const struct rguard_change add = {sizeof add, RGUARD_CHANGE_ADD, id, 0, address};
    char why[128];
    if (!may_change(rep) || rep->changes.owed != 0 ||
        rguard__conf_find(rguard__members(rep->raft), id) != NULL) {
        return;
    }
    int rv = rguard_members_change(rep, &add, NULL, NULL, why, sizeof why);
    if (rv != 0 && rv != RGUARD_EBUSY && rep->changes.not_admitted != id) {
        rep->changes.not_admitted = id;
        rguard__say(&rep->node, RGUARD_LOG_WARN, "node %" PRIu64 " cannot join: %s", id, why);
    }
}

/* ---- the steps ------------------------------------------------------------------------------- */

static void end(struct rguard_changes *c, int status)
{
    c->step = RGUARD_CHANGE_OVER;
    c->status = status;
}

static void on_committed(struct raft_change *req, int status)
{
    rguard_replica *rep = req->data;
    struct rguard_changes *c = &rep->changes;
    struct rguard_contact *member = rguard__contact(&rep->peers, c->change.id);
    if (c->change.kind == RGUARD_CHANGE_MOVE && member != NULL) {
        member->answered_ms = 0; /* that was at the old address */
    }
    if (status != 0 || c->change.kind != RGUARD_CHANGE_REPLACE) {
        end(c, status == 0 ? 0 : RGUARD_ELOST);
        return;
    }
    c->owed = c->change.id;
    c->change.kind = RGUARD_CHANGE_REMOVE;
    c->step = RGUARD_CHANGE_WANTED;
    c->roll_call = 0;
    rguard__arm(&rep->node, RGUARD_TIMER_SOON, 0);
}

/* Returns 0 when the majority after @plan has answered since the request, RGUARD_EBUSY while it
 * still may, and RGUARD_EREFUSED after an election timeout. A new standby changes no majority. */
static int confirm(rguard_replica *rep, struct rguard_plan *plan)
{
    struct rguard_changes *c = &rep->changes;
    if (c->change.kind == RGUARD_CHANGE_ADD || RGUARD_TEST_OFF("fresh_majority")) {
        return 0;
    }
    if (c->roll_call == 0) {
        rguard__roll_call_begin(&rep->peers);
        c->roll_call = rep->peers.roll_call;
        c->waited_ms = 0;
    }
    if (rguard__plan_is_confirmed(rep, &c->change, plan, c->roll_call)) {
        return 0;
    }
    return c->waited_ms > rep->node.opt.election_ms ? RGUARD_EREFUSED : RGUARD_EBUSY;
}

static int append(rguard_replica *rep)
{
    struct rguard_changes *c = &rep->changes;
    const bool replaces = c->change.kind == RGUARD_CHANGE_REPLACE;
    struct rguard_plan plan;
    if (!may_change(rep) || rguard__term(rep->raft) != c->term) {
        return RGUARD_ELOST;
    }
    if (!rguard__members_committed(&rep->libraft) ||
        (replaces && rep->peers.identity.barrier.busy)) {
        return 0; /* at a later tick */
    }
    const bool moves_all = c->change.kind == RGUARD_CHANGE_MOVE && c->address[0] == '\0';
    int rv = moves_all ? rguard__plan_moves(rep, &plan) : rguard__plan(rep, &c->change, &plan);
    if (rv == 0 && !moves_all && (rv = confirm(rep, &plan)) == RGUARD_EBUSY) {
        return 0; /* The next answer or tick tries again. */
    }
    if (rv == RGUARD_EBUSY && c->roll_call != 0) {
        rv = RGUARD_EREFUSED; /* The standby that was to be promoted has stopped answering. */
    }
    if (rv != 0) {
        return c->owed == c->change.id ? RGUARD_ELOST : rv; /* it is still owed */
    }
    c->request.data = rep;
    if ((replaces &&
         rguard__says_append(&rep->peers, RGUARD_SAYS_REPLACE, c->change.id, c->change.by) == 0) ||
        rguard__configure(&rep->libraft, &plan.next, &c->request, on_committed) != 0) {
        return RGUARD_ELOST;
    }
    c->owed = 0;
    c->step = RGUARD_CHANGE_UNDER_WAY;
    return 0;
}

void rguard__changes_append(rguard_replica *rep)
{
    int rv =
        rep->changes.step == RGUARD_CHANGE_WANTED && !rguard__awaits_heir(rep) ? append(rep) : 0;
    if (rv != 0) {
        end(&rep->changes, rv);
    }
}

bool rguard__awaits_heir(const rguard_replica *rep)
{
    return rep->changes.step != RGUARD_CHANGE_NONE &&
           rep->changes.change.kind == RGUARD_CHANGE_LEAD;
}

/* The heir is told when it has every entry, so that nobody can refuse it a vote. */
static void await_heir(rguard_replica *rep)
{
    struct rguard_changes *c = &rep->changes;
    const struct raft *r = rep->raft;
    if (rep->libraft.matched_term > c->term && rguard__followed(r) != 0) {
        end(c, rguard__followed(r) == c->change.id ? 0 : RGUARD_ELOST);
    } else if (c->waited_ms > rep->node.opt.election_ms) {
        end(c, rguard__leads(r) ? -ETIMEDOUT : RGUARD_ELOST);
    } else if (c->step == RGUARD_CHANGE_WANTED && may_change(rep) &&
               rguard__applied(r) == rguard__log_last(r) &&
               rguard__progress(r, c->change.id).has == rguard__log_last(r)) {
        rguard__notice_heir(&rep->peers, c->change.id);
        c->step = RGUARD_CHANGE_UNDER_WAY;
    }
}

static void answer(rguard_replica *rep, int status)
{
    struct rguard_changes *c = &rep->changes;
    c->step = RGUARD_CHANGE_NONE;
    rguard__say(&rep->node, status == 0 ? RGUARD_LOG_INFO : RGUARD_LOG_WARN,
                "member %s %" PRIu64 ": %s", name_of(c->change.kind), c->change.id,
                status == 0 ? "done" : rguard_strerror(status));
    if (c->cb != NULL) {
        c->cb(c->user, status);
    }
}

void rguard__changes_settle(rguard_replica *rep)
{
    struct rguard_changes *c = &rep->changes;
    if (rguard__awaits_heir(rep)) {
        await_heir(rep);
    }
    if (c->step == RGUARD_CHANGE_OVER) {
        rguard__arm(&rep->node, RGUARD_TIMER_SOON, 0); /* for reads that have waited */
        answer(rep, c->status);
    }
}

void rguard__changes_tick(rguard_replica *rep)
{
    struct rguard_changes *c = &rep->changes;
    c->waited_ms += rep->node.opt.heartbeat_ms;
    c->marked_ms += rep->node.opt.heartbeat_ms;
    if (c->marked_ms >= rep->node.opt.election_ms / 2) {
        c->marked_ms = 0;
        c->committed_before = c->committed_lately;
        c->committed_lately = rguard__committed(rep->raft);
    }
    finish_what_is_owed(rep);
    if (c->step == RGUARD_CHANGE_WANTED && c->roll_call != 0 && may_change(rep)) {
        rguard__roll_call_ask(&rep->peers); /* A question or its answer may have been lost. */
    }
    rguard__changes_append(rep);
}

void rguard__changes_cancel(rguard_replica *rep)
{
    if (rep->changes.step != RGUARD_CHANGE_NONE) {
        answer(rep, RGUARD_ELOST);
    }
}
