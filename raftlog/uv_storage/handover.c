/* SPDX-License-Identifier: Apache-2.0 */
/* A leader whose process was replaced after a fault hands leadership over when it has started
 * again, so that its followers need not wait for their election timeout.
 *
 * The old process image cannot do it. raft_uv's connections may be in the middle of a message, and
 * a program may lead them through threads of its own. The new image sends libraft's TimeoutNow in
 * the ordinary way. That message only makes a follower campaign early, and a follower ignores it
 * unless it still follows the sender in that term. So it is safe whoever sends it, and whenever.
 * Every restarted node does, because its vote does not show whether it has led (D16). */
#include "guard/violation/restart.h"
#include "raftlog/libraft/access.h"
#include "raftlog/uv_storage/uv_storage.h"

#include <raftguard/testing.h>

#include <stdlib.h>

/* A follower obeys only a message that names its own last entry. It may have entries that had not
 * reached the leader's disk, so a message is sent for each of this many possible ends. */
#define LOG_ENDS 32u
/* The next voter is asked this many ticks after the last, because two that campaign at once split
 * the vote. The first tick may come at once, since the loop's clock stands still during the load. */
#define TICKS_APART 3u

static void sent(struct raft_io_send *req, int status)
{
    (void)status;
    free(req);
}

static void ask_to_campaign(struct rguard_uv_storage *o, const struct raft_server *successor)
{
    const raft_index last = rguard__log_last(o->raft);
    struct raft_message m = {.type = RAFT_IO_TIMEOUT_NOW,
                             .server_id = successor->id,
                             .server_address = successor->address};
    m.timeout_now.term = o->first_term;
    for (raft_index end = last; end < last + LOG_ENDS; end++) {
        struct raft_io_send *req = calloc(1, sizeof *req);
        m.timeout_now.last_log_index = end;
        m.timeout_now.last_log_term = end == last ? rguard__log_term(o->raft, last) : o->first_term;
        if (req != NULL && o->stock.send(o->io, req, &m, sent) != 0) {
            free(req);
        }
    }
}

void rguard__uv_storage_hand_over(struct rguard_uv_storage *o)
{
    if (o->raft == NULL || rguard__history()->restarts == 0 || RGUARD_TEST_OFF("uv_handover")) {
        return;
    }
    if (rguard__term(o->raft) != o->first_term || rguard__followed(o->raft) != 0 ||
        o->ticks++ % TICKS_APART != 0) {
        return;
    }
    const struct raft_configuration *members = rguard__members(o->raft);
    while (o->asked < members->n) {
        const struct raft_server *s = &members->servers[o->asked++];
        if (s->role == RAFT_VOTER && s->id != o->id) {
            ask_to_campaign(o, s);
            return;
        }
    }
}
