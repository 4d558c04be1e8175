/* SPDX-License-Identifier: Apache-2.0 */
/* The members as a leader sees them, and which changes it refuses.
 *
 * Invariant: after a change that is allowed, more than half of the voters are alive and can vote.
 * A request is judged by the answers of the last election timeout. A member may have hung since, so
 * the entry is appended only when that majority has also answered a roll call which began after the
 * request. A standby that is behind is refused its vote, and is in no other change's way. */
#include "raftlog/replica/replica.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <inttypes.h>
#include <string.h>

struct rguard_member rguard__member(rguard_replica *rep, const struct raft_server *s)
{
    const struct rguard_node *node = &rep->node;
    struct rguard_member m = {.id = s->id, .address = s->address, .votes = s->role == RAFT_VOTER};
    if (s->id == node->opt.id) {
        m.announce = node->opt.announce;
        m.leads = rguard__leads(rep->raft);
        m.alive = true;
        m.learns = rguard__is_learner(node);
        return m;
    }
    m.announce = node->net->announced(node->channel, s->id);
    m.leads = rguard__followed(rep->raft) == s->id;
    m.alive = node->net->nonce(node->channel, s->id) != 0;
    m.learns = rguard__contact_learns(&rep->peers, s->id);
    if (rguard__takes_proposals(rep->raft)) {
        const struct rguard_contact *c = rguard__contact(&rep->peers, s->id);
        const struct rguard_progress p = rguard__progress(rep->raft, s->id);
        if (c != NULL) { /* of the first release only the connection is known */
            m.alive = c->kin == RGUARD_KIN_SAME && c->answered_ms != 0 &&
                      rguard__now(node) - c->answered_ms < node->opt.election_ms;
        }
        m.lag = p.has < rguard__committed(rep->raft) ? rguard__committed(rep->raft) - p.has : 0;
    }
    return m;
}

#define REFUSE(rv, ...) rguard__fail(plan->why, sizeof plan->why, rv, __VA_ARGS__)

static int check_address(rguard_replica *rep, const char *address, struct rguard_plan *plan)
{
    int rv = address == NULL || strlen(address) >= RGUARD_MAX_ADDRESS
                 ? -EINVAL
                 : rep->node.net->check(rep->node.channel, address);
    if (rv != 0) {
        return REFUSE(-EINVAL, rv == RGUARD_EREFUSED ? "an address off loopback needs TLS"
                                                     : "the address is not host:port");
    }
    if (rep->node.member.cluster == 0) { /* and so there are no enquiries */
        return REFUSE(RGUARD_EBUSY, "the cluster has no id yet: upgrade and start all members");
    }
    for (unsigned i = 0; i < plan->next.n; i++) {
        if (strcmp(plan->servers[i].address, address) == 0) {
            return REFUSE(-EEXIST, "member %llu has that address", plan->servers[i].id);
        }
    }
    return 0;
}

static int check_level(rguard_replica *rep, const struct raft_server *s, struct rguard_plan *plan)
{
    const struct rguard_member m = rguard__member(rep, s);
    const raft_index has = rguard__progress(rep->raft, s->id).has;
    if (!m.alive) {
        return REFUSE(RGUARD_EBUSY, "member %llu does not answer", s->id);
    }
    if (m.learns || has < rep->changes.committed_before || has < rep->libraft.barrier_index) {
        return REFUSE(RGUARD_EBUSY, "member %llu is still catching up, %" PRIu64 " entries behind",
                      s->id, m.lag);
    }
    return 0;
}

/* A member of the first release knows no roll call, so its connection has to do. */
static bool has_answered(rguard_replica *rep, uint64_t id, uint64_t roll_call)
{
    const struct rguard_contact *c = rguard__contact(&rep->peers, id);
    return id == rep->node.opt.id || rguard__contact_lacks(&rep->peers, id, RGUARD_CAN_ROOM) ||
           (c != NULL && c->called >= roll_call);
}

/* Member @moved does not count, as nobody knows whether it answers at its new address. Member @gone
 * is as good as removed. Unless @roll_call is 0, only those count that have answered it. */
static int check_majority(rguard_replica *rep, uint64_t moved, uint64_t gone, uint64_t roll_call,
                          struct rguard_plan *plan)
{
    unsigned voters = 0, alive = 0;
    for (unsigned i = 0; i < plan->next.n; i++) {
        const struct rguard_member m = rguard__member(rep, &plan->servers[i]);
        if (m.votes && m.id != gone) {
            voters++;
            alive += m.alive && !m.learns && m.id != moved &&
                     (roll_call == 0 || has_answered(rep, m.id, roll_call));
        }
    }
    if (voters == 0) {
        return REFUSE(RGUARD_EREFUSED, "that is the last voter");
    }
    if (alive <= voters / 2 && !RGUARD_TEST_OFF("majority_alive")) {
        return REFUSE(RGUARD_EREFUSED, "only %u of %u voters would be alive, which is no majority",
                      alive, voters);
    }
    return 0;
}

static struct raft_server *find(struct rguard_plan *plan, uint64_t id)
{
    const struct raft_server *s = rguard__conf_find(&plan->next, id);
    return s != NULL ? &plan->servers[s - plan->servers] : NULL;
}

static int add(rguard_replica *rep, const struct rguard_change *c, struct rguard_plan *plan)
{
    if (find(plan, c->id) != NULL) {
        return REFUSE(-EEXIST, "%" PRIu64 " is a member already", c->id);
    }
    if (plan->next.n >= RGUARD_MAX_MEMBERS) {
        return REFUSE(RGUARD_ETOOBIG, "a cluster has at most %d members", RGUARD_MAX_MEMBERS);
    }
    int rv = check_address(rep, c->address, plan);
    plan->servers[plan->next.n++] =
        (struct raft_server){c->id, (char *)(uintptr_t)c->address, RAFT_STANDBY};
    return rv;
}

static int promote(rguard_replica *rep, uint64_t id, struct rguard_plan *plan)
{
    struct raft_server *s = find(plan, id);
    if (s == NULL) {
        return REFUSE(-ENOENT, "%" PRIu64 " is no member", id);
    }
    if (s->role == RAFT_VOTER) {
        return REFUSE(-EEXIST, "member %" PRIu64 " votes already", id);
    }
    if (s->role == RAFT_SPARE) {
        return REFUSE(-EINVAL, "member %" PRIu64 " is sent nothing: demote makes it a standby", id);
    }
    s->role = RAFT_VOTER;
    return check_level(rep, s, plan);
}

static int change_one(rguard_replica *rep, const struct rguard_change *c, struct rguard_plan *plan)
{
    struct raft_server *s = find(plan, c->id);
    const bool self = c->id == rep->node.opt.id;
    int rv;
    if (s == NULL) {
        return REFUSE(-ENOENT, "%" PRIu64 " is no member", c->id);
    }
    if ((c->kind == RGUARD_CHANGE_REPLACE || c->kind == RGUARD_CHANGE_LEAD) &&
        s->role != RAFT_VOTER) {
        return REFUSE(-EINVAL, "member %llu is no voter", s->id);
    }
    switch (c->kind) {
        case RGUARD_CHANGE_PROMOTE:
            return promote(rep, c->id, plan);
        case RGUARD_CHANGE_DEMOTE:
            if (s->role == RAFT_STANDBY) {
                return REFUSE(-EEXIST, "member %llu is a standby already", s->id);
            }
            s->role = RAFT_STANDBY;
            return 0;
        case RGUARD_CHANGE_REMOVE:
            memmove(s, s + 1, (size_t)(&plan->servers[--plan->next.n] - s) * sizeof *s);
            return 0;
        case RGUARD_CHANGE_REPLACE:
            rv = promote(rep, c->by, plan);
            return rv != 0 ? rv : check_majority(rep, 0, c->id, 0, plan);
        case RGUARD_CHANGE_MOVE:
            if (self) {
                return REFUSE(RGUARD_EREFUSED, "member %llu leads: let another one lead first",
                              s->id);
            }
            rv = check_address(rep, c->address, plan);
            s->address = (char *)(uintptr_t)c->address;
            return rv;
        default:
            if (rep->node.opt.no_notice) {
                return REFUSE(RGUARD_EREFUSED, "notices are switched off");
            }
            return self ? REFUSE(-EEXIST, "member %llu leads already", s->id)
                        : check_level(rep, s, plan);
    }
}

int rguard__plan(rguard_replica *rep, const struct rguard_change *c, struct rguard_plan *plan)
{
    const struct raft_configuration *now = rguard__members(rep->raft);
    if (c->id == 0 || c->kind < RGUARD_CHANGE_ADD || c->kind > RGUARD_CHANGE_LEAD) {
        return REFUSE(-EINVAL, c->id == 0 ? "0 is no id" : "no such kind of change");
    }
    if (now->n > RGUARD_MAX_MEMBERS) {
        return REFUSE(RGUARD_ETOOBIG, "a cluster has at most %d members", RGUARD_MAX_MEMBERS);
    }
    memcpy(plan->servers, now->servers, now->n * sizeof *now->servers);
    plan->next = (struct raft_configuration){plan->servers, now->n};
    int rv = c->kind == RGUARD_CHANGE_ADD ? add(rep, c, plan) : change_one(rep, c, plan);
    return rv != 0 ? rv
                   : check_majority(rep, c->kind == RGUARD_CHANGE_MOVE ? c->id : 0, 0, 0, plan);
}

bool rguard__plan_is_confirmed(rguard_replica *rep, const struct rguard_change *c,
                               struct rguard_plan *plan, uint64_t roll_call)
{
    const uint64_t moved = c->kind == RGUARD_CHANGE_MOVE ? c->id : 0;
    RGUARD_ASSERT(roll_call != 0);
    return check_majority(rep, moved, 0, roll_call, plan) == 0 &&
           (c->kind != RGUARD_CHANGE_REPLACE ||
            check_majority(rep, 0, c->id, roll_call, plan) == 0);
}

int rguard__plan_moves(rguard_replica *rep, struct rguard_plan *plan)
{
    const struct raft_configuration *now = rguard__members(rep->raft);
    int rv = now->n > RGUARD_MAX_MEMBERS ? RGUARD_ETOOBIG : 0;
    plan->next = (struct raft_configuration){plan->servers, 0};
    for (unsigned i = 0; i < now->n && rv == 0; i++) {
        struct raft_server s = now->servers[i];
        s.address = (char *)(uintptr_t)rguard__moved(&rep->peers, s.id, s.address);
        rv = check_address(rep, s.address, plan);
        plan->servers[plan->next.n++] = s;
    }
    return rv;
}
