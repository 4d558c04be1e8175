/* SPDX-License-Identifier: Apache-2.0 */
/* This file applies a rejected entry as nothing. It keeps the command for inspection, and slows its
 * proposer down, because each such command may cost every replica two restarts. */
#include "raftlog/replica/replica.h"

#include <raftguard/crc32c.h>
#include <raftguard/data_dir.h>

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

/* After a rejection its proposer waits for an election timeout. The pause doubles with each
 * further one in a row, this many times at most. */
#define DOUBLINGS 6u
/* The data directory keeps this many rejected commands. */
#define KEPT_COMMANDS 8u

/* The search finds how many rejected commands the directory keeps, and the oldest and newest. */
struct kept
{
    unsigned n;
    uint64_t oldest, newest;
};

static int count_kept(void *user, const char *name)
{
    struct kept *k = user;
    const size_t len = strlen(RGUARD_PREFIX_REJECTED);
    char *end;
    const uint64_t index =
        strncmp(name, RGUARD_PREFIX_REJECTED, len) == 0 ? strtoull(name + len, &end, 10) : 0;
    if (index != 0 && *end == '\0') {
        k->oldest = k->n++ == 0 ? index : MIN(k->oldest, index);
        k->newest = MAX(k->newest, index);
    }
    return 0;
}

/* Writes the program's bytes of a rejected command to the file @name, unless an earlier run has, or
 * the log needs the space. Returns true if it has written the file. */
static bool keep(rguard_replica *rep, uint64_t index, struct iovec bytes, const char *name)
{
    struct rguard_disk *d = rep->node.disk;
    struct kept k = {.n = 0};
    if (d->ops->list(d, count_kept, &k) != 0 || index <= k.newest) {
        return false;
    }
    if (k.n >= KEPT_COMMANDS) {
        char oldest[64];
        snprintf(oldest, sizeof oldest, RGUARD_PREFIX_REJECTED "%" PRIu64, k.oldest);
        (void)d->ops->unlink(d, oldest);
    }
    return rguard__space_beside_log(&rep->storage) / 4 > bytes.iov_len &&
           rguard__disk_write_file(d, name, &bytes, 1) == 0;
}

static struct rguard_rejected_command *find_command(const struct rguard_blocked *b, const void *cmd,
                                                    size_t len)
{
    uint32_t crc = 0;
    for (unsigned i = 0; i < RGUARD_REJECTED_COMMANDS; i++) {
        const struct rguard_rejected_command *c = &b->commands[i];
        if (c->times > 0 && c->len == len &&
            c->crc == (crc = crc != 0 ? crc : rguard_crc32c(0, cmd, len))) {
            return (struct rguard_rejected_command *)(uintptr_t)c;
        }
    }
    return NULL;
}

void rguard__skip_rejected(rguard_replica *rep, struct rguard_command c)
{
    struct rguard_blocked *b = &rep->blocked;
    char name[64];
    void *copy = NULL;
    if (rguard__verify_command(&rep->apply, &c, &copy) != 0) {
        rguard__node_damaged(&rep->node,
                             "an entry is damaged in memory and cannot be read from the log");
    }
    rguard__skip_entry(&rep->apply, c);
    const size_t head =
        RGUARD_ENVELOPE_BYTES + (rguard__has_request_id(&c.buf) ? RGUARD_REQUEST_ID_BYTES : 0);
    const struct iovec bytes = {(uint8_t *)c.buf.base + head, c.buf.len - head};
    struct rguard_rejected_command *known = find_command(b, bytes.iov_base, bytes.iov_len);
    if (known == NULL) {
        known = &b->commands[b->rejected % RGUARD_REJECTED_COMMANDS];
        *known = (struct rguard_rejected_command){
            .len = bytes.iov_len, .crc = rguard_crc32c(0, bytes.iov_base, bytes.iov_len)};
    }
    known->times++;
    b->rejected++;
    b->rejected_ms = rguard__now(&rep->node);
    snprintf(name, sizeof name, RGUARD_PREFIX_REJECTED "%" PRIu64, c.index);
    const bool kept = keep(rep, c.index, bytes, name);
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "entry %" PRIu64 " is rejected: its %zu bytes are applied as nothing%s%s", c.index,
                bytes.iov_len, kept ? ", and kept at the start of the file " : "",
                kept ? name : "");
    rguard__event(&rep->node, "rejected", "\"index\":%" PRIu64 ",\"bytes\":%zu", c.index,
                  bytes.iov_len);
    free(copy);
}

/* A proposer without a session is known only by its command. A retry of a rejected request is not
 * held up, because it only fetches the error. */
bool rguard__slows_proposer(const rguard_replica *rep, const struct rguard_proposal *p,
                            const struct rguard_request_id *t)
{
    const struct rguard_blocked *b = &rep->blocked;
    const uint64_t pause_ms = rep->node.opt.election_ms;
    if (b->rejected == 0 || rguard__now(&rep->node) - b->rejected_ms >= pause_ms << DOUBLINGS ||
        (t != NULL && t->registers)) {
        return false;
    }
    uint32_t times;
    if (t != NULL && t->client != 0) {
        times = rguard__rejections_before(&rep->apply, t);
    } else {
        const struct rguard_rejected_command *c = find_command(b, p->cmd, p->len);
        times = c != NULL ? c->times : 0;
    }
    return times > 0 && rguard__now(&rep->node) - b->rejected_ms < pause_ms
                                                                       << MIN(times - 1, DOUBLINGS);
}
