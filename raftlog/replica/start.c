/* SPDX-License-Identifier: Apache-2.0 */
/* Starting a replica. One with a log replays it at once. An empty one first asks its peers whether
 * there is a cluster (protocol/founding.c), and begins when it knows. A damaged one heals first
 * (healing.c). */
#include "raftlog/replica/replica.h"

#include <raftguard/trace.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

static int by_id(const void *a, const void *b)
{
    const struct rguard_peer *x = a, *y = b;
    return (x->id > y->id) - (x->id < y->id);
}

/* Every founder writes the first entry by itself: in one order, whatever the options say. */
static int bootstrap(rguard_replica *rep)
{
    struct raft_configuration conf;
    struct rguard_peer peers[RGUARD_CHANNEL_MAX_PEERS];
    size_t n = rep->node.opt.n_peers;
    memcpy(peers, rep->node.opt.peers, n * sizeof *peers);
    qsort(peers, n, sizeof *peers, by_id);
    raft_configuration_init(&conf);
    int rv = 0;
    for (size_t i = 0; i < n && rv == 0; i++) {
        rv = raft_configuration_add(&conf, peers[i].id, peers[i].address, RAFT_VOTER);
    }
    if (rv == 0) {
        rv = raft_bootstrap(rep->raft, &conf);
    }
    raft_configuration_close(&conf);
    return rv;
}

static const char *known_address(const rguard_replica *rep, uint64_t id)
{
    return rguard__moved(&rep->peers, id, rguard__conf_address(rguard__members(rep->raft), id));
}

/* The configuration in the log decides. A node that listens elsewhere would wait for ever to be
 * called; other differences are worth a line. A learner's log may end before its own move. */
static int compare_addresses(rguard_replica *rep, char *errmsg, size_t cap)
{
    const struct raft_configuration *conf = rguard__members(rep->raft);
    const char *own = known_address(rep, rep->node.opt.id);
    if (rep->node.opt.join != NULL) {
        return 0; /* the cluster is asked, whose log may be ahead of this one */
    }
    if (conf->n == 0) {
        rguard__say(&rep->node, RGUARD_LOG_WARN,
                    "%s %s: this node waits for a leader that knows it, and has no vote until it "
                    "has everything",
                    rep->node.opt.dir,
                    rep->healing.notes.resyncs > 0 ? "has a new log" : "is empty");
        return 0;
    }
    if (own != NULL && !rguard__is_learner(&rep->node) && strcmp(own, rep->node.opt.address) != 0) {
        return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                            "own address is %s, but the cluster in %s knows this node as %s; a "
                            "member that has been moved starts with an address to join, and if all "
                            "have, see rguard-recover --addresses",
                            rep->node.opt.address, rep->node.opt.dir, own);
    }
    for (size_t i = 0; i < rep->node.opt.n_peers; i++) {
        const char *known = known_address(rep, rep->node.opt.peers[i].id);
        if (known == NULL || strcmp(known, rep->node.opt.peers[i].address) != 0) {
            rguard__say(&rep->node, RGUARD_LOG_WARN,
                        "peer %llu is given as %s, but the cluster knows %s; that decides",
                        (unsigned long long)rep->node.opt.peers[i].id,
                        rep->node.opt.peers[i].address, known != NULL ? known : "no such node");
        }
    }
    return 0;
}

static void log_recovery(rguard_replica *rep, uint64_t began_ms)
{
    const struct raft *r = rep->raft;
    rguard__say(&rep->node, RGUARD_LOG_INFO,
                "recovered in %llu ms: term %llu, snapshot at %llu, log %llu..%llu verified",
                (unsigned long long)(rguard__now(&rep->node) - began_ms), rguard__term(r),
                rguard__snapshot_index(r),
                (unsigned long long)rguard_wal_first_index(rep->node.wal),
                (unsigned long long)rguard_wal_last_index(rep->node.wal));
}

static int take_part(rguard_replica *rep, bool found, char *errmsg, size_t errmsg_cap)
{
    if (rep->node.damage != RGUARD_DAMAGE_NONE) {
        return rguard__healing_begin(rep, errmsg, errmsg_cap);
    }
    uint64_t began_ms = rguard__now(&rep->node);
    int rv = found ? bootstrap(rep) : 0;
    if (rv != 0) {
        return rguard__fail(errmsg, errmsg_cap, -EIO, "bootstrap: %s", raft_strerror(rv));
    }
    rep->apply.digests.present = rguard__engine_digest(&rep->apply);
    rv = rguard__libraft_start(&rep->libraft);
    if (rv != 0 && rep->storage.baseless && rguard__heals(&rep->node) &&
        rguard__has_somebody_to_ask(&rep->node, rep->node.wal)) {
        rep->node.damage = RGUARD_DAMAGE_SNAPSHOT;
        return rguard__healing_begin(rep, errmsg, errmsg_cap);
    }
    if (rv != 0 && rep->node.ladder == RGUARD_LADDER_POISONED) {
        return rguard__fail(
            errmsg, errmsg_cap, -EIO,
            "entry %llu fails in the engine each time; the log is intact; mend the engine, "
            "then start again",
            (unsigned long long)rep->apply.poison.index);
    }
    if (rv != 0) {
        return rguard__fail(errmsg, errmsg_cap,
                            rv == RAFT_CORRUPT ? RGUARD_ECORRUPT
                            : rep->full.now    ? -ENOSPC
                                               : -EIO,
                            "raft_start: %s: %s", raft_strerror(rv), raft_errmsg(rep->raft));
    }
    rv = compare_addresses(rep, errmsg, errmsg_cap);
    if (rv != 0) {
        return rv;
    }
    log_recovery(rep, began_ms);
    rguard_trace(RGUARD_TRACE_ROLLED_BACK, rguard__term(rep->raft),
                 MAX(rguard__applied(rep->raft), rep->apply.durable.kept),
                 rep->apply.digests.present, 3);
    rep->node.started = true;
    rep->turn.role = RAFT_UNAVAILABLE;
    rguard__turn_begin(rep);
    const bool lone = rguard__libraft_started(&rep->libraft);
    rguard__content_resume(rep);
    if (lone) {
        rguard__turn_tick(rep); /* a lone voter leads when this function returns */
    }
    rguard__turn_end(rep);
    return 0;
}

void rguard__replica_begin(rguard_replica *rep, enum rguard_beginning begin)
{
    char why[256];
    if (begin != RGUARD_BEGIN_NOT_YET &&
        take_part(rep, begin == RGUARD_BEGIN_FOUND, why, sizeof why) != 0) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "%s", why);
        rguard__node_die(&rep->node, "it cannot take part");
    }
}

int rguard_replica_start(rguard_replica *rep, char *errmsg, size_t errmsg_cap)
{
    if (rep->node.started || rep->peers.founding.asking || rguard__is_healing(&rep->node) ||
        rep->node.closing) {
        return rguard__fail(errmsg, errmsg_cap, RGUARD_ESTATE, "already started");
    }
    if (rep->apply.engine.view_files != NULL) {
        rguard__bundle_remove(rep->node.opt.dir);
    }
    const char *join = rep->node.opt.join;
    if (join != NULL &&
        (rep->node.opt.n_peers != 0 || rep->node.net->check(rep->node.channel, join) != 0)) {
        return rguard__fail(errmsg, errmsg_cap, -EINVAL,
                            "join %s: wants host:port, TLS off loopback, and no list of peers",
                            join);
    }
    int rv = rguard__durable_open(&rep->apply, errmsg, errmsg_cap);
    if (rv != 0) {
        return rv;
    }
    rep->peers.enquiry.joining = join != NULL && rep->node.damage == RGUARD_DAMAGE_NONE &&
                                 rep->healing.notes.members.n == 0 &&
                                 rguard_wal_last_index(rep->node.wal) == 0;
    if (!rguard__must_ask(&rep->peers)) {
        bool empty = rguard_wal_last_index(rep->node.wal) == 0 && rguard__is_fresh(&rep->peers);
        return take_part(rep, empty, errmsg, errmsg_cap);
    }
    if (rep->node.opt.n_peers == 0) { /* nobody to ask */
        rguard__identity_lose(&rep->peers);
        return take_part(rep, false, errmsg, errmsg_cap);
    }
    rv = rguard__connect(&rep->peers);
    if (rv != 0) {
        return rguard__fail(errmsg, errmsg_cap, rv, "connections: %s", rguard_strerror(rv));
    }
    rguard__founding_begin(&rep->peers);
    rguard__monitor(rep);
    return 0;
}
