/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps the commands that share SQLite's open transaction. Each transaction copies every page that
 * it changes twice, which costs more than a small write itself. A savepoint for each command would
 * save little, so after a rollback the earlier commands are run again.
 *
 * Invariant: a replay takes about MAX_NS at most, and at most a small share of the time that commands
 * have taken since the last one. Where commands often fail, each thus has its own transaction. */
#include "batch.h"

#include <string.h>
#include <sys/param.h>

#define MAX_NS 10000000
#define SHARE  8

static char commands[512 << 10]; /* Each command follows its length. */
static size_t used;
static int64_t batch_ns, since_replay_ns;

bool sql_batch_is_empty(void)
{
    return used == 0;
}

bool sql_batch_add(const char *command, size_t len, int64_t ns)
{
    batch_ns += ns;
    since_replay_ns += ns;
    if (batch_ns > MIN(MAX_NS, since_replay_ns / SHARE) ||
        sizeof len + len > sizeof commands - used) {
        return false;
    }
    memcpy(commands + used, &len, sizeof len);
    memcpy(commands + used + sizeof len, command, len);
    used += sizeof len + len;
    return true;
}

int sql_batch_replay(int (*run)(const char *command, size_t len))
{
    int err = 0;
    since_replay_ns = 0;
    for (size_t at = 0, len; at < used && err == 0; at += sizeof len + len) {
        memcpy(&len, commands + at, sizeof len);
        err = run(commands + at + sizeof len, len);
    }
    return err;
}

void sql_batch_clear(void)
{
    used = 0;
    batch_ns = 0;
}
