/* SPDX-License-Identifier: Apache-2.0 */
/* The process cannot go on. A leader sends its notice first; a supervisor starts the next process,
 * which verifies the log and replays it. */
#include "raftlog/replica/replica.h"

#include "guard/violation/crash.h"

#include <limits.h>
#include <signal.h>
#include <stdio.h>
#include <unistd.h>

/* A fault outside a window ends the process in a signal handler, which cannot call the program's
 * log. It writes to standard error and to a file, and that is logged here, by the next process. */
void rguard__expect_faults(const struct rguard_node *node, const char *dir)
{
    char path[PATH_MAX + 1], text[512], names[RGUARD__NAMES_BYTES];
    struct rguard_violation v;
    if (node->opt.log != NULL) {
        rguard__crash_aloud(true);
    }
    snprintf(path, sizeof path, "%s/crash", dir);
    if (!rguard__crash_offer(path) || node->opt.log == NULL || rguard_crash_read(path, &v) != 0) {
        return;
    }
    (void)rguard_violation_text(&v, text, sizeof text);
    rguard__crash_names(path, names);
    rguard__say(node, RGUARD_LOG_ERROR, "the last run ended by: %s%s%s%s", text,
                names[0] != '\0' ? " in " : "", names,
                v.signo == SIGABRT ? " (an abort; what was logged before it says why)" : "");
    (void)unlink(path);
}

void rguard__last_words(struct rguard_node *node, const char *why)
{
    rguard_replica *rep = (rguard_replica *)node;
    rguard__say(&rep->node, RGUARD_LOG_ERROR, "the process ends: %s", why);
    rguard__notice_send(&rep->peers);
    if (rep->node.ladder != RGUARD_LADDER_SERVING && !rep->node.dead) {
        (void)rguard__durable_void(&rep->apply); /* in doubt: the next process makes it anew */
    }
    if (rguard__ladder_allows(rep->node.ladder, RGUARD_LADDER_GASPED)) {
        rguard__ladder_move(rep, RGUARD_LADDER_GASPED);
    }
    rguard__monitor_end(rep, why);
    if (rep->node.seams.die != NULL) {
        rep->node.seams.die(rep->node.seams.user);
    }
}

/* The log on disk can no longer be extended. Everything that follows happens in this order because
 * a leader that reports a failed append while it still leads lets the replicas diverge (D1). */
void rguard__storage_failed(rguard_replica *rep, int status, const char *what)
{
    if (rep->node.dead) {
        return;
    }
    rep->node.dead = true;
    rguard__say(&rep->node, RGUARD_LOG_ERROR, "storage failed: %s: %s; %s", what,
                rguard_strerror(status), "nothing more is accepted");
    rguard__notice_send(&rep->peers);
    if (rep->node.ladder == RGUARD_LADDER_SERVING || rep->node.ladder == RGUARD_LADDER_PROBATION) {
        rguard__ladder_move(rep, RGUARD_LADDER_VIOLATED);
        rguard__ladder_move(rep, RGUARD_LADDER_CONTAINED);
    }
}

int rguard__store_vote(rguard_replica *rep)
{
    int rv = rguard__vote_flush(&rep->storage);
    if (rv != 0) {
        rguard__storage_failed(rep, rv, "term and vote");
    }
    return rv;
}

/* The truncation that was just queued becomes durable first. */
void rguard__start_over(rguard_replica *rep, const char *why)
{
    rep->node.dead = true; /* completions of older appends do not enter libraft any more */
    (void)rguard_wal_flush(rep->node.wal);
    rguard__node_die(&rep->node, why);
}
