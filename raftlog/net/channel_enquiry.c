/* SPDX-License-Identifier: Apache-2.0 */
/* Enquiries: one question to an address, and perhaps an answer, on a link of their own. Such a link
 * keeps the deadline of its handshake. */
#include "raftlog/net/channel_uv.h"

#include <string.h>

#define MAX_ENQUIRIES (2u * RGUARD_CHANNEL_MAX_PEERS)

/* ---- asking ---------------------------------------------------------------------------------- */

static void on_answer(struct link *l, const struct rguard_frame *f)
{
    const struct rguard_channel_config *cfg = &l->c->cfg;
    if (f->type != RGUARD_FRAME_ANSWER || f->to != cfg->id) {
        rguard__link_reject(l, "not an answer to this node");
        return;
    }
    if (!rguard__link_admits(l, f->from)) {
        return;
    }
    rguard__link_end(l); /* first, so that the event can ask again */
    if (cfg->events.answer != NULL) {
        cfg->events.answer(cfg->events.user, f->from, f->body, f->len);
    }
}

static void on_ended(struct link *l)
{
    if (l->session.why != NULL) {
        l->c->enquiry_attempt = l->session.attempt;
    }
}

static const struct link_role asking = {.frame = on_answer, .ended = on_ended};

static bool may_ask(const struct uvc *c, const char *address)
{
    unsigned open = 0;
    for (const struct link *l = c->links; l != NULL; l = l->next) {
        if (l->role != &asking || l->state == LINK_ENDED) {
            continue;
        }
        if (++open == MAX_ENQUIRIES || strcmp(l->address, address) == 0) {
            return false;
        }
    }
    return !c->closing;
}

void rguard__uvc_enquire(struct rguard_channel *base, const char *address, const void *body,
                         size_t len)
{
    struct uvc *c = uvc_of(base);
    if (!may_ask(c, address) || rguard__uvc_check_aloud(c, address) != 0) {
        return;
    }
    struct link *l = rguard__link_dial(c, &asking, address);
    if (l == NULL) {
        return;
    }
    l->session.attempt = c->enquiry_attempt;
    if (rguard__link_tell(l, RGUARD_FRAME_ENQUIRY, 0, body, len) != 0) {
        rguard__link_end(l);
    }
}

/* ---- answering ------------------------------------------------------------------------------- */

void rguard__uvc_answer(struct link *l, const struct rguard_frame *asked)
{
    static const struct link_role answered = {0}; /* it is for the caller to hang up */
    const struct rguard_channel_config *cfg = &l->c->cfg;
    uint8_t answer[RGUARD_ENQUIRY_BYTES];
    size_t len = 0;
    if (asked->from == cfg->id && asked->nonce == cfg->nonce) {
        rguard__link_fail(l, "this node has called itself");
        return;
    }
    l->role = &answered;
    if (cfg->events.enquiry != NULL) {
        len = cfg->events.enquiry(cfg->events.user, asked->from, asked->body, asked->len, answer);
    }
    if (len == 0 || rguard__link_tell(l, RGUARD_FRAME_ANSWER, asked->from, answer, len) != 0) {
        rguard__link_end(l);
    }
}
