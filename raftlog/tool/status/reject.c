/* SPDX-License-Identifier: Apache-2.0 */
/* Has the cluster apply an entry as nothing:
 *
 *     ask all members -> the leader calls rguard_reject() -+- refused
 *            ^                                             +- accepted: wait until it has applied
 *            +---------------------------------------------+- busy, no answer, or another leader
 *
 * Invariant: success is reported only once a leader has got past the entry. A request may be
 * repeated, because it names its entry and so cannot reject another. */
#include "raftlog/tool/status/status.h"

#include <errno.h>
#include <inttypes.h>
#include <string.h>
#include <unistd.h>
#include <uv.h>

enum { GO_ON = -1, EXIT_REFUSED = 2, EXIT_TIMEOUT = 4, EXIT_UNKNOWN = 5 };

#define ASK_MS   1500u /* The members get this long for each answer. */
#define PAUSE_MS 100u

struct rejection
{
    const struct st_options *o;
    struct st_survey survey, answer;
    struct st_diagnosis diagnosis;
    bool answered; /* Some member has answered at some time. */
    /* A leader may have accepted the request. It is known that the leader of @term has. */
    bool sent;
    uint64_t term;
    char waits_for[RGUARD_STATUS_LINE_BYTES]; /* This is the last reason to try again. */
};

static int wait_for(struct rejection *r, const char *what)
{
    snprintf(r->waits_for, sizeof r->waits_for, "%s", what);
    return GO_ON;
}

/* Tells whether the entry blocks a member that follows the leader, and so will hear of a decision. */
static bool blocks_any(const struct rejection *r)
{
    for (unsigned i = 0; i < r->diagnosis.n_members; i++) {
        const struct st_reply *reply = r->diagnosis.members[i].reply;
        if (reply != NULL && reply->blocked == r->o->index &&
            reply->leader == r->diagnosis.leader->id) {
            return true;
        }
    }
    return false;
}

/* Acts on the result of rguard_reject() on the @leader. */
static int follow(struct rejection *r, const struct st_reply *leader, const struct st_reply *answer)
{
    const int rv = answer->result <= INT32_MAX ? -(int)answer->result : RGUARD_EPROTO;
    const char *said = answer->said[0] != '\0' ? answer->said : rguard_strerror(rv);
    /* A new leader may not have come to the entry yet. */
    const bool early = rv == -ENOENT && leader->applied < r->o->index && (r->sent || blocks_any(r));
    if (rv == 0) {
        r->sent = true;
        r->term = leader->term;
        st_print_escaped(stdout, said);
        putchar('\n');
        fflush(stdout);
        return wait_for(r, "the decision has not been committed yet");
    }
    if (early || rv == RGUARD_EBUSY || rv == RGUARD_ENOTLEADER || rv == RGUARD_ESTATE) {
        return wait_for(r, said);
    }
    st_complain(r->o, 0, "refused", said);
    if (rv == RGUARD_EREFUSED && !r->o->force) {
        st_complain(r->o, 0, "advice",
                    "start any member that has not answered, or fix the engine, or accept the risk "
                    "with --force");
    }
    return r->sent ? EXIT_UNKNOWN : EXIT_REFUSED;
}

/* Returns the address at which the member with @reply has answered. */
static const char *address_of(const struct rejection *r, const struct st_reply *reply)
{
    const struct st_node *node = r->survey.nodes;
    while (&node->reply != reply) {
        node++;
    }
    return node->address;
}

static int send_request(struct rejection *r, const struct st_reply *leader)
{
    const struct st_options *o = r->o;
    const struct st_node *node = &r->answer.nodes[0];
    const struct rguard_status_request request = {RGUARD_STATUS_REJECT, o->group, leader->cluster,
                                                  o->index, o->force};
    if (!st_ask_one(o, ASK_MS, address_of(r, leader), &request, &r->answer)) {
        return r->sent ? EXIT_UNKNOWN : ST_EXIT_FAILED;
    }
    if (node->outcome != ST_ANSWERED || node->reply.result == UINT64_MAX) {
        r->sent = r->sent || node->outcome == ST_SILENT || node->outcome == ST_HUNG_UP;
        return wait_for(r, node->outcome != ST_ANSWERED ? node->why : "the leader is closing");
    }
    return follow(r, leader, &node->reply);
}

/* Looks at the cluster once, and sends the request if that is due. Returns an exit code or GO_ON. */
static int step(struct rejection *r)
{
    const struct st_options *o = r->o;
    const struct st_diagnosis *d = &r->diagnosis;
    if (!st_ask_all(o, ASK_MS, &r->survey)) {
        return r->sent ? EXIT_UNKNOWN : ST_EXIT_FAILED;
    }
    if (!st_diagnose(&r->survey, &r->diagnosis)) {
        const bool hopeless = !r->answered && r->survey.nodes[0].outcome != ST_SILENT;
        return hopeless ? st_complain_of_silence(o, &r->survey) : wait_for(r, "no member answers");
    }
    r->answered = true;
    if (d->of_hosts) {
        return st_complain(o, ST_EXIT_USAGE, "--group", "is needed for a multi-Raft host");
    }
    if (d->leader == NULL) {
        return wait_for(r, "the cluster has no leader");
    }
    const struct st_reply *leader = d->leader->reply;
    if (leader == NULL) {
        return st_complain(o, EXIT_REFUSED, "refused", "the leader's release cannot reject");
    }
    if (r->sent && leader->applied >= o->index && leader->blocked != o->index) {
        if (blocks_any(r)) {
            return wait_for(r, "the leader is past the entry, but another member is not");
        }
        printf("entry %" PRIu64 " no longer blocks the cluster\n", o->index);
        if (leader->blocked != 0) {
            printf("entry %" PRIu64 " blocks it now\n", leader->blocked);
        }
        return 0;
    }
    return r->term == leader->term ? GO_ON : send_request(r, leader);
}

int st_reject(const struct st_options *o)
{
    static struct rejection r; /* It is too large for the stack. */
    const uint64_t deadline_ms = uv_hrtime() / 1000000 + o->timeout_ms;
    int code;
    r.o = o;
    while ((code = step(&r)) == GO_ON && uv_hrtime() / 1000000 < deadline_ms) {
        usleep(PAUSE_MS * 1000);
    }
    if (code != GO_ON) {
        return code;
    }
    return r.sent ? st_complain(o, EXIT_UNKNOWN, "the outcome is not known", r.waits_for)
                  : st_complain(o, EXIT_TIMEOUT, "timed out, and nothing has changed", r.waits_for);
}
