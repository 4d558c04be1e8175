/* SPDX-License-Identifier: Apache-2.0 */
/* With whom aid is exchanged. A damaged log cannot be compared (contacts.c), so each frame names
 * its cluster. */
#include "raftlog/protocol/aid.h"

static uint64_t own_name(const struct rguard_peers *ps)
{
    const struct rguard_wal_member *m = &ps->node->member;
    return m->cluster != 0 ? m->cluster : m->proposed;
}

bool rguard__may_aid(struct rguard_peers *ps, const struct rguard_contact *c)
{
    const uint64_t own = ps->node->member.cluster;
    return c != NULL && rguard__contact(ps, c->peer) == c && (c->about.can & RGUARD_CAN_AID) != 0 &&
           c->kin != RGUARD_KIN_REFUSED &&
           (own == 0 || c->about.cluster == 0 || c->about.cluster == own);
}

bool rguard__aid_is_ours(const struct rguard_peers *ps, const struct rguard_aid *a)
{
    const bool both_named = ps->node->member.cluster != 0 && (a->cluster & 1) != 0;
    return both_named ? a->cluster == own_name(ps)
                      : rguard__same_founders(a->cluster, own_name(ps));
}

void rguard__aid_send(struct rguard_peers *ps, uint64_t peer, struct rguard_aid a)
{
    uint8_t head[RGUARD_AID_HEAD];
    const struct iovec iov[] = {{head, sizeof head}, {(void *)(uintptr_t)a.items, a.len}};
    a.cluster = own_name(ps);
    rguard__aid_head(head, &a);
    for (unsigned i = 0; i < ps->n_contacts && !rguard__is_silent(ps->node); i++) {
        const struct rguard_contact *c = &ps->contacts[i];
        if ((peer == 0 || c->peer == peer) && rguard__may_aid(ps, c)) {
            (void)ps->node->net->send(ps->node->channel, c->peer, RGUARD_FRAME_AID, iov,
                                      a.len > 0 ? 2 : 1, NULL, NULL);
        }
    }
}
