/* SPDX-License-Identifier: Apache-2.0 */
/* A command that begins with the tag of a time is read with or without one, as the engine's settings say. This file sees
 * to it that all readers of a log agree, on every member and after every start:
 *
 *     the directory    records how it reads such commands, and a start that would read one differently is refused
 *     a leader         sends none to a member that would read it differently
 *     the first stamp  waits until every member has stated the same settings, in its handshake
 *
 * All other commands are read alike under any settings. So a peer's word refuses no start, and an engine without a time
 * has a record only if its own bytes happen to begin with that tag.
 *
 * Tests: tests/integration/test_stamps.py. */
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"
#include "wal/disk/data_dir.h"

#include <inttypes.h>

static uint32_t own_setting(const rguard_replica *rep)
{
    return rguard__time_setting(&rep->apply.engine);
}

static bool has_stated(const struct rguard_peer_state *c)
{
    return c != NULL && c->handshake.release > RGUARD_OLDEST_RELEASE;
}

/* ---- the record ------------------------------------------------------------------------------ */

struct rguard_reading rguard__reading_of(const rguard_replica *rep)
{
    return (struct rguard_reading){rguard__marker(&rep->node, RGUARD_MARKER_TIMED),
                                   rguard__marker(&rep->node, RGUARD_MARKER_UNTIMED)};
}

int rguard__reading_start(rguard_replica *rep, char *errmsg, size_t errmsg_cap)
{
    const uint64_t timed = rguard__reading_of(rep).timed, untimed = rguard__reading_of(rep).untimed;
    if (timed != 0 && timed != own_setting(rep)) {
        return rguard__fail(errmsg, errmsg_cap, RGUARD_EREFUSED,
                            "the commands in %s have a time; the data is intact; set "
                            "RGUARD_ENGINE_TIME and stamp_version = %" PRIu64
                            " again, or has_time and time_version for RocksDB",
                            rep->node.opt.dir, timed - 1);
    }
    if (own_setting(rep) != 0 && own_setting(rep) <= untimed) {
        return rguard__fail(
            errmsg, errmsg_cap, RGUARD_EREFUSED,
            "commands in %s would be misread as having a time; the data is intact; "
            "raise version and stamp_version, or time_version for RocksDB, to at least %" PRIu64,
            rep->node.opt.dir, untimed);
    }
    rep->node.has_stamps = timed != 0;
    return 0;
}

/* A marker that finds no space is made at the next such command. */
static void record(rguard_replica *rep, const char *marker, uint64_t number)
{
    if (rguard__marker(&rep->node, marker) < number) {
        (void)rguard__marker_make(&rep->node, marker, number);
    }
}

void rguard__reading_has_time(rguard_replica *rep)
{
    rep->node.has_stamps = true;
    record(rep, RGUARD_MARKER_TIMED, own_setting(rep));
}

void rguard__reading_note(rguard_replica *rep, const struct raft_entry *entries, unsigned n)
{
    for (const struct raft_entry *e = entries; e < entries + n; e++) {
        if (e->type != RAFT_COMMAND || !rguard__has_time_tag(rguard__command_bytes(&e->buf))) {
            continue;
        }
        const struct rguard_content c = rguard__content(&rep->apply.engine, &e->buf);
        if (c.time_ms != 0) {
            rguard__reading_has_time(rep);
            return; /* All later commands have one too. */
        }
        /* A leader of 0.9 may have meant a time. A record would then keep the right program from starting. */
        if (rguard__leads(rep->raft) ||
            has_stated(rguard__peer_find(&rep->peers, rguard__followed(rep->raft)))) {
            record(rep, RGUARD_MARKER_UNTIMED, (uint64_t)c.version + 1);
        }
    }
}

/* ---- the other members ----------------------------------------------------------------------- */

bool rguard__would_misread(const rguard_replica *rep, const struct rguard_peer_state *c,
                           const struct raft_append_entries *a)
{
    if (!has_stated(c) || c->handshake.time_setting == own_setting(rep) ||
        RGUARD_TEST_OFF("same_reading")) {
        return false;
    }
    for (const struct raft_entry *e = a->entries; e < a->entries + a->n_entries; e++) {
        if (e->type != RAFT_COMMAND || !rguard__has_time_tag(rguard__command_bytes(&e->buf))) {
            continue;
        }
        const struct rguard_content own = rguard__content(&rep->apply.engine, &e->buf);
        if (rguard__setting_has_time(c->handshake.time_setting, own.version) !=
            (own.time_ms != 0)) {
            return true;
        }
    }
    return false;
}

uint64_t rguard__other_reader(const rguard_replica *rep, bool counts_absent)
{
    const struct raft_configuration *members = rguard__members(rep->raft);
    uint64_t other = 0;
    for (const struct raft_server *s = members->servers; s < members->servers + members->n; s++) {
        const struct rguard_peer_state *c = rguard__peer_find(&rep->peers, s->id);
        const bool is_same = has_stated(c) && c->handshake.time_setting == own_setting(rep);
        const bool is_absent = !rguard__peer_has_ever_greeted(&rep->peers, s->id);
        /* That member has evidence which this one lacks, if all that it has is a snapshot. */
        if (is_same && c->handshake.has_stamps) {
            return 0;
        }
        if (s->id != rep->node.opt.id && !is_same && (counts_absent || !is_absent)) {
            other = s->id;
        }
    }
    return RGUARD_TEST_OFF("same_reading") ? 0 : other;
}
