/* SPDX-License-Identifier: Apache-2.0 */
/* An engine learns of a restore or a recovery by its own command, engine.after_restore:
 *
 *     the entries that were kept | the tool's mark | barriers | engine.after_restore | all other commands
 *
 * That command is OWED at the mark, and up to the next command. A leader appends it (replica/client.c), because the
 * tool knows no engine. If the mark itself reached those engines that ask, one that begins to ask would replay its log
 * to another state than it had. As it is, the command needs the leader's engine.version, and so no older engine
 * gets it. If the first command is that of a leader whose engine does not ask, nothing is owed on any member.
 *
 * Invariant: where the command is owed, no other is proposed, and there is neither a read index (read_index.c) nor a
 * snapshot (replica/snapshot/schedule.c). So every later leader finds the mark or the command.
 *
 * Tests: tests/integration/test_after_restore.py. */
#include "raftlog/node/restore_mark.h"
#include "raftlog/protocol/protocol.h"

bool rguard__owes_after_restore(const struct rguard_peers *ps, uint64_t index)
{
    const struct rguard_engine *engine = ps->node->opt.engine;
    if (engine == NULL || engine->after_restore == NULL) {
        return false;
    }
    /* libraft has all entries behind the snapshot in memory. Those that it lacks at the end are staged commands. */
    for (const struct raft_entry *e; (e = rguard__log_entry(ps->raft, index)) != NULL; index--) {
        if (e->type == RAFT_COMMAND || rguard__is_restore_mark(e)) {
            return e->type != RAFT_COMMAND;
        }
    }
    return false;
}
