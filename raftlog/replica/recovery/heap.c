/* SPDX-License-Identifier: Apache-2.0 */
/* Tells the operator what the guarded heap has found without ending the process: bad reads, damage
 * at a site that is excused, lost writes, and a state that lies outside the heap. The heap itself prints each
 * bug's stacks. Here it gets a line in the log, an event, and a trouble in rguard-status.
 *
 * The heap serves the whole process, so on a multi-Raft host the first group speaks for all. */
#include "raftlog/multiraft/admit.h"
#include "raftlog/net/status.h"
#include "raftlog/replica/replica.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#define LOST_WRITES "writes that are lost because realloc() had moved their block: %" PRIu64

static const struct rguard__heap *heap_of(const rguard_replica *rep)
{
    return rguard__is_first_group(&rep->node) ? rep->apply.guard.heap : NULL;
}

static const char *access_of(const struct rguard_violation *v)
{
    return v->access == RGUARD_ACCESS_READ ? "read" : "write";
}

static const char *where_of(const struct rguard_violation *v)
{
    if (v->kind == RGUARD_V_USE_AFTER_FREE) {
        return "after free";
    }
    return v->offset < 0 ? "before the start" : "past the end";
}

/* Describes @v as in "read after free of a block of 64 bytes allocated in ..., in get < apply". */
static void describe(const rguard_replica *rep, const struct rguard_violation *v,
                     char line[RGUARD_BUG_LINE])
{
    const struct rguard__diagnosis d = {
        .site = v->alloc_frames[0], .len = (uint64_t)(v->offset - v->slot_offset), .in_heap = 1};
    snprintf(line, RGUARD_BUG_LINE, "%s %s %s", access_of(v), where_of(v),
             rguard__locate_bug(rep, v, &d, NULL).place);
}

/* Logs the number of lost writes whenever it has doubled. */
static void say_lost_writes(rguard_replica *rep)
{
    const uint64_t n = heap_of(rep) != NULL ? heap_of(rep)->lost_writes() : 0;
    if (n > 0 && n >= 2 * rep->survived.n_lost) {
        rep->survived.n_lost = n;
        rguard__say_as(&rep->node, "write_lost", RGUARD_LOG_ERROR,
                       LOST_WRITES "; fix the engine, and check its data", n);
    }
}

/* Finding the names of functions takes a while, so each tick takes one bug. */
void rguard__heap_tick(rguard_replica *rep)
{
    struct rguard_survived *s = &rep->survived;
    struct rguard_violation v;
    char line[RGUARD_BUG_LINE], quoted[2 * RGUARD_BUG_LINE + 3];
    say_lost_writes(rep);
    if (heap_of(rep) == NULL || heap_of(rep)->survived(s->n_logged, &v) == 0) {
        return;
    }
    describe(rep, &v, line);
    if (s->n_logged < RGUARD_NAMED_BUGS) {
        s->lines[s->n_logged] = strdup(line);
    }
    s->n_logged++;
    rguard__say(&rep->node, RGUARD_LOG_ERROR, "a bad %s is survived: %s; fix the engine",
                access_of(&v), line);
    rguard__text_quote(&(struct rguard_text){quoted, sizeof quoted, 0}, line);
    rguard__event(&rep->node, "survived", "\"access\":\"%s\",\"index\":%" PRIu64 ",\"bug\":%s",
                  access_of(&v), v.index, quoted);
}

void rguard__heap_close(rguard_replica *rep)
{
    for (unsigned i = 0; i < RGUARD_NAMED_BUGS; i++) {
        free(rep->survived.lines[i]);
        rep->survived.lines[i] = NULL;
    }
}

/* Reports a bug that this member may have been the only one to notice. */
static void warn_of_voters(const rguard_replica *rep, struct rguard_status_reply *out)
{
    const struct raft_configuration *members = rguard__newest_members(&rep->peers);
    const struct rguard__heap *heap = rep->apply.guard.heap;
    if (heap == NULL || !heap->thorough || !rep->node.last_violation.in_heap) {
        return;
    }
    /* Beside a thorough non-voter, the voters are likely to have default heaps, which have let the bug pass. */
    if (!rguard__conf_votes(members, rep->node.opt.id)) {
        rguard__status_trouble(out, "thorough",
                               "its thorough heap has found a bug (%s) that the voters may not "
                               "have noticed, so their data may be wrong",
                               rguard_violation_kind_name(rep->node.last_violation.kind));
    }
}

void rguard__heap_status(const rguard_replica *rep, struct rguard_status_reply *out)
{
    const struct rguard__heap *heap = heap_of(rep);
    struct rguard_violation v;
    warn_of_voters(rep, out);
    if (heap == NULL) {
        return;
    }
    rguard__status_line(out, "bad_reads %" PRIu64, heap->n_survived(RGUARD_ACCESS_READ));
    for (unsigned i = 0; i < RGUARD_NAMED_BUGS && rep->survived.lines[i] != NULL; i++) {
        const uint64_t n = heap->survived(i, &v);
        rguard__status_trouble(out, "survived",
                               "it has gone on after a bug, seen %" PRIu64 " time%s: %s", n,
                               n != 1 ? "s" : "", rep->survived.lines[i]);
    }
    if (heap->lost_writes() > 0) {
        rguard__status_trouble(out, "lost_writes", LOST_WRITES, heap->lost_writes());
    }
    /* The measurement reads a file of /proc. A brief reply has no notes, and a node that looks at itself does no
     * I/O. */
    const uint64_t outside = out->brief || out->see != NULL ? 0 : heap->unguarded();
    if (outside != 0) {
        rguard__status_note(out, "unguarded", RGUARD__UNGUARDED, outside >> 20);
    }
}
