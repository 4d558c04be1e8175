/* SPDX-License-Identifier: Apache-2.0 */
/* A leader puts other members in force, by one entry.
 *
 * libraft's own calls cannot change an address, need two entries for a standby, and refuse every
 * other change for as long as a promotion waits. So the new configuration is put in place, and
 * raft_assign() is made to write it down: it is asked to give a vote to somebody who has one
 * there. */
#include "raftlog/libraft/cures.h"

#include <raftguard/testing.h>

bool rguard__members_committed(const struct rguard_libraft *lr)
{
    const struct raft *r = lr->raft;
    const raft_index change = r->configuration_uncommitted_index;
    if (r->state != RAFT_LEADER) {
        return rguard__log_configuration(r, r->commit_index + 1, rguard__log_last(r)) == 0;
    }
    const bool own_term = lr->barrier_index != 0 && r->last_applied >= lr->barrier_index;
    return (own_term || RGUARD_TEST_OFF("change_own_term")) &&
           (change == 0 || change == lr->change_gate) && RGUARD_RAFT_CHANGE(r) == NULL;
}

static struct raft_progress *progress_for(const struct raft *r,
                                          const struct raft_configuration *next)
{
    struct raft_progress *p = raft_calloc(next->n, sizeof *p);
    for (unsigned i = 0; p != NULL && i < next->n; i++) {
        const struct raft_server *s = rguard__conf_find(&r->configuration, next->servers[i].id);
        p[i] = s != NULL ? r->leader_state.progress[s - r->configuration.servers]
                         : (struct raft_progress){.next_index = rguard__log_last(r) + 1};
    }
    return p;
}

static void swap(struct raft *r, struct raft_configuration *conf, struct raft_progress **progress)
{
    const struct raft_configuration had = r->configuration;
    struct raft_progress *knew = r->leader_state.progress;
    r->configuration = *conf;
    r->leader_state.progress = *progress;
    *conf = had;
    *progress = knew;
}

static int write_down(struct raft *r, struct raft_change *req, raft_change_cb cb)
{
    unsigned i = 0;
    while (r->configuration.servers[i].role != RAFT_VOTER) {
        i++;
    }
    const raft_index has = r->leader_state.progress[i].match_index;
    r->configuration.servers[i].role = RAFT_STANDBY;
    rguard__peer_has(&r->leader_state.progress[i], rguard__log_last(r)); /* nothing to wait for */
    int rv = raft_assign(r, req, r->configuration.servers[i].id, RAFT_VOTER, cb);
    r->leader_state.progress[i].match_index = has;
    return rv;
}

int rguard__configure(struct rguard_libraft *lr, const struct raft_configuration *next,
                      struct raft_change *req, raft_change_cb cb)
{
    struct raft *r = lr->raft;
    struct raft_configuration conf;
    struct raft_progress *progress = progress_for(r, next);
    if (progress == NULL || rguard__conf_copy(next, &conf) != 0) {
        raft_free(progress);
        return RAFT_NOMEM;
    }
    rguard__allow_changes(lr); /* the caller has not counted on learners */
    swap(r, &conf, &progress);
    int rv = write_down(r, req, cb);
    if (rv != 0) {
        swap(r, &conf, &progress);
        RGUARD_RAFT_CHANGE(r) = NULL;
    }
    raft_configuration_close(&conf);
    raft_free(progress);
    return rv;
}
