/* SPDX-License-Identifier: Apache-2.0 */
/* One entry into the engine: its envelope is checked, the engine applies it inside a window over
 * its arenas, and the window checks what was touched. Then its transaction, if it has any, is ended. */
#include "raftlog/apply/apply.h"

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>

#include <errno.h>
#include <stdlib.h>

static int call_engine(void *user)
{
    struct rguard_apply *ap = user;
    const struct rguard_command *c = &ap->command;
    struct rguard_ticket t = {.version = 0};
    const size_t head =
        RGUARD_ENVELOPE_BYTES + (rguard__ticket_read(&c->buf, &t) ? RGUARD_TICKET_BYTES : 0);
    ap->result = NULL;
    if (t.version > ap->engine.version) {
        return RGUARD_EUNSUPPORTED;
    }
    if (!rguard__clients_admit(ap)) {
        return 0;
    }
    ap->declared.engine_ran = true;
    return ap->engine.apply(ap->engine.user, c->index, (const uint8_t *)c->buf.base + head,
                            c->buf.len - head, &ap->result);
}

static bool is_intact(const struct rguard_command *c)
{
    return rguard__envelope_check(c->buf.base, c->buf.len) == 0;
}

static int apply_in_window(void *user)
{
    struct rguard_apply *ap = user;
    if (RGUARD_FP_IF("raftlog/rollback",
                     "roll back to last_applied as after a precise violation")) {
        rguard_window_raise(RGUARD_V_INJECTED);
    }
    if (!is_intact(&ap->command)) {
        ap->bad_envelopes++;
        rguard_window_raise(RGUARD_V_ENVELOPE);
    }
    return call_engine(ap);
}

/* An engine without arenas has nothing to roll back: its violations are found, not undone. */
static int apply_bare(struct rguard_apply *ap, uint64_t term, uint64_t index,
                      struct rguard_violation *v)
{
    if (!is_intact(&ap->command)) {
        ap->bad_envelopes++;
        *v = (struct rguard_violation){.kind = RGUARD_V_ENVELOPE,
                                       .class_ = RGUARD_CLASS_PRECISE,
                                       .term = term,
                                       .index = index};
        return RGUARD_EVIOLATION;
    }
    return call_engine(ap);
}

/* An engine that has run wild is not entered again. */
static void end_transaction(struct rguard_apply *ap, int rv, const struct rguard_violation *v)
{
    if (rv == 0) {
        rguard__clients_applied(ap);
        rguard__commit(ap, ap->command.index, ap->command.term);
    } else if (ap->engine.rollback != NULL &&
               (rv != RGUARD_EVIOLATION || rguard__reload_helps(v)) &&
               !RGUARD_TEST_OFF("rollback_hook")) {
        ap->engine.rollback(ap->engine.user);
    }
}

int rguard__apply(struct rguard_apply *ap, const struct rguard_command *c,
                  struct rguard_violation *v)
{
    ap->command = *c;
    ap->applied_bytes += c->buf.len;
    ap->applying = true;
    int rv = ap->window != NULL ? rguard__run_window(ap, apply_in_window, v)
                                : apply_bare(ap, c->term, c->index, v);
    ap->applying = false;
    end_transaction(ap, rv, v);
    return rv;
}

int rguard__apply_again(struct rguard_apply *ap, const struct rguard_command *c)
{
    struct rguard_violation v;
    if (!is_intact(c)) {
        return RGUARD_ECHECKSUM;
    }
    ap->command = *c;
    int rv = ap->window != NULL ? rguard__run_window(ap, call_engine, &v) : call_engine(ap);
    end_transaction(ap, rv, &v);
    if (rv == RGUARD_EVIOLATION) {
        rguard__say_violation(ap->node, &v);
    } else if (rv == 0) {
        rguard__digest_remember(ap, c->index);
    }
    return rv;
}

void rguard__pass_by(struct rguard_apply *ap, struct rguard_command c)
{
    void *copy = NULL;
    if (rguard__verify_command(ap, &c, &copy) != 0) {
        rguard__node_die(ap->node, "an entry is damaged in memory and cannot be read from the log");
    }
    ap->command = c;
    ap->applied_bytes += c.buf.len;
    rguard__clients_passed(ap);
    free(copy);
}

int rguard__verify_command(const struct rguard_apply *ap, struct rguard_command *c, void **copy)
{
    struct rguard_wal_record rec;
    if (is_intact(c)) {
        return 0;
    }
    int rv = rguard_wal_stat(ap->node->wal, c->index, &rec);
    if (rv != 0) {
        return rv;
    }
    *copy = malloc(rec.len > 0 ? rec.len : 1);
    if (*copy == NULL) {
        return -ENOMEM;
    }
    c->buf = (struct raft_buffer){*copy, rec.len};
    rv = rguard_wal_read(ap->node->wal, c->index, &rec, *copy, rec.len);
    return rv == 0 && !is_intact(c) ? RGUARD_ECHECKSUM : rv;
}
