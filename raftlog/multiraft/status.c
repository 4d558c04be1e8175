/* SPDX-License-Identifier: Apache-2.0 */
/* A multi-Raft host answers rguard-status. A request for one group goes to that group's replica.
 * Otherwise the host sums its groups up, and wakes none of them. */
#include "raftlog/history/history.h"
#include "raftlog/multiraft/multiraft.h"

#include <inttypes.h>
#include <string.h>

/* At most this many groups are named for one kind of trouble, so that a common one does not crowd
 * out the others. */
#define NAMED 3u

static size_t ask(const struct group *g, uint64_t from, struct rguard_status_request request,
                  uint8_t *answer)
{
    uint8_t body[RGUARD_STATUS_REQUEST_BYTES];
    request.group = g->id;
    rguard__status_request_encode(&request, body);
    return g->events.query(g->events.user, from, body, sizeof body, answer);
}

/* Counts the groups that @out names with the code that @trouble begins with. */
static unsigned count_named(const struct rguard_status_reply *out, const char *trouble)
{
    char start[64];
    unsigned count = 0;
    snprintf(start, sizeof start, "\ngroup %.*s ", (int)strcspn(trouble, " "), trouble);
    for (const char *at = out->bytes, *end = at + out->len;
         (at = memmem(at, (size_t)(end - at), start, strlen(start))) != NULL; at++) {
        count++;
    }
    return count;
}

/* Returns how many groups are in trouble, and appends "group CODE ID SENTENCE" for some. */
static size_t list_groups(const rguard_host *h, struct rguard_status_reply *out)
{
    const struct rguard_status_request brief = {.kind = RGUARD_STATUS_BRIEF};
    char trouble[RGUARD_QUERY_BYTES];
    size_t troubled = 0;
    FOR_EACH_GROUP (g, h) {
        const size_t len = takes_events(g) ? ask(g, 0, brief, (uint8_t *)trouble) : 0;
        if (len == 0) {
            continue;
        }
        troubled++;
        trouble[len - 1] = '\0';
        const int code = (int)strcspn(trouble, " ");
        if (count_named(out, trouble) < NAMED) {
            rguard__status_line(out, "group %.*s %" PRIu64 "%s", code, trouble, g->id,
                                trouble + code);
        }
    }
    return troubled;
}

static void sum_up(rguard_host *h, struct rguard_status_reply *out)
{
    const struct rguard_node *node = &h->node;
    rguard__status_line(out, "role host");
    rguard__status_line(out, "state up");
    rguard__status_line(out, "dir %s", h->opt.dir);
    rguard__status_line(out, "groups %zu", h->n_groups);
    rguard__status_line(out, "member %" PRIu64 " voter ok 0 %s", h->opt.id, h->opt.address);
    FOR_EACH_NEIGHBOUR (n, h) {
        if (n->id != 0) {
            const bool ok = n->up && node->net->nonce(node->channel, n->id) != 0;
            rguard__status_line(out, "member %" PRIu64 " voter %s 0 %s", n->id, ok ? "ok" : "lost",
                                n->address);
            rguard__status_of_peer(out, node, n->id);
        }
    }
    rguard__status_line(out, "unfounded %d", !h->is_founded);
    if (!h->is_founded && h->n_groups > 0) {
        rguard__status_trouble(out, "asking", "its directory is empty, and it waits for its peers");
    }
    const size_t extents = rguard__wal_damage(node->wal).extents;
    if (extents > 0) {
        rguard__status_trouble(out, "log_damaged", "its log is corrupt in %zu places", extents);
    }
    rguard__status_line(out, "common election_ms=%u heartbeat_ms=%u", h->opt.election_ms,
                        h->opt.heartbeat_ms);
    rguard__status_of_node(out, node);
    rguard__status_of_peer(out, node, h->opt.id);
    rguard__status_line(out, "troubled %zu", list_groups(h, out));
}

size_t rguard__host_status(rguard_host *h, uint64_t from,
                           const struct rguard_status_request *request, uint8_t *answer)
{
    struct rguard_status_reply out = {.bytes = (char *)answer};
    const struct group *g =
        request->group != 0 ? rguard__group_log_owner(h->shared, request->group) : NULL;
    /* Any of its groups founds the host. */
    if (request->group == 0 && request->kind == RGUARD_STATUS_FOUND) {
        for (g = TAILQ_FIRST(&h->groups); g != NULL && !takes_events(g);) {
            g = TAILQ_NEXT(g, all);
        }
    }
    if (takes_events(g)) {
        return ask(g, from, *request, answer);
    }
    rguard__status_begin(&out, &h->node);
    if (request->group != 0) {
        rguard__status_line(&out, "error group %" PRIu64 " is not open there", request->group);
    } else if (request->kind == RGUARD_STATUS_FOUND) {
        rguard__status_line(&out,
                            "error the host has opened no group, and so has no list of peers");
    } else if (request->kind == RGUARD_STATUS_HISTORY) {
        rguard__status_line(&out, "state up");
        rguard__status_of_history(&out, &h->node, request->index);
    } else {
        sum_up(h, &out);
        rguard__status_of_crash_loop(&out, &h->node, &(struct rguard_crash_loop){0});
        rguard__status_of_healed(&out, &h->node);
    }
    return out.len;
}
