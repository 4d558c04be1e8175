/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-recover is for a cluster that has lost a majority for good. It shows what a surviving
 * member holds, and can make a new cluster of that member alone. It also rewrites the members'
 * addresses when all of them have changed.
 *
 * Invariant: no entry is written unless both --new-cluster and --accept-data-loss are given. */
#include "raftlog/protocol/protocol.h"
#include "raftlog/protocol/replaced.h"
#include "raftlog/storage/storage.h"
#include "wal/log/commit_mark.h"

#include <raftguard/backup.h>

#include <errno.h>
#include <getopt.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "guard/support/testing.h"
#include "guard/tool/json.h"

enum { CODE_DONE = 0, CODE_FAILED = 1, CODE_UNCONFIRMED = 2, CODE_USAGE = 64 };

static const char usage[] =
    "usage: rguard-recover DIR [--json]\n"
    "       rguard-recover DIR --new-cluster --accept-data-loss [--addresses ID=HOST:PORT]\n"
    "                          [--drop-database]\n"
    "       rguard-recover DIR --addresses 1=HOST:PORT,2=HOST:PORT,...\n"
    "\n"
    "For the day on which a majority of a cluster is gone and will not come back. Ask every member "
    "that is left:\n"
    "the one with the highest last term, and among those the highest last index, has the most.\n"
    "\n"
    "  DIR                 the directory of a member; it is not running\n"
    "  --new-cluster       makes a new cluster, with a new id and a higher term, of this member "
    "alone. Members of\n"
    "                      the old one stop serving when they reach it at a member's address. For "
    "a\n"
    "                      trial on a copy, add --addresses\n"
    "  --accept-data-loss  writes that only the others had are lost, and writes that were never\n"
    "                      acknowledged may appear; without it --new-cluster says so and does "
    "nothing\n"
    "  --drop-database     also gives up the engine's database if it has writes that the log "
    "lacks;\n"
    "                      the next start rebuilds it from the log\n"
    "  --addresses         for another day, on which all addresses change: give every directory\n"
    "                      the same list of all members. The cluster stays, and nothing is lost.\n"
    "                      With --new-cluster it gives this member alone a new address\n"
    "      --json          prints JSON\n"
    "  -h, --help, --version\n"
    "\n"
    "exit: 0 done, 1 could not, 2 --accept-data-loss is missing, 64 bad usage\n";

struct args
{
    const char *dir;
    /* These are the members in --addresses. There are none if it is malformed. */
    bool has_addresses;
    struct rguard_peer peers[RGUARD_MAX_MEMBERS];
    size_t n_peers;
    /* These stand for --json, --new-cluster, --accept-data-loss and --drop-database. */
    bool json, new_cluster, accept, drops_database;
};

static int complain(const char *what, const char *why, int code)
{
    (void)fflush(stdout);
    (void)fprintf(stderr, "rguard-recover: %s: %s\n", what, why);
    return code;
}

/* ---- showing what the member holds ----------------------------------------------------------- */

static const char *role_name(int role)
{
    return role == RAFT_VOTER ? "voter" : role == RAFT_STANDBY ? "standby" : "spare";
}

static void show(const struct rguard_survivor *s)
{
    const struct rguard_wal_report *r = &s->report;
    (void)printf("node %" PRIu64 " at %s, cluster %016" PRIx64 "%s\n", r->node_id,
                 s->address != NULL ? s->address : "an unknown address", s->member.cluster,
                 s->member.cluster == 0 ? " (has no id yet)" : "");
    (void)printf("last term %" PRIu64 ", last index %" PRIu64 "; snapshot at %" PRIu64 "\n",
                 r->last_term != 0 ? r->last_term : r->base_term, r->last_index, s->snapshot_index);
    for (unsigned i = 0; i < s->conf.n; i++) {
        const struct raft_server *m = &s->conf.servers[i];
        (void)printf("  member %llu at %s, %s\n", m->id, m->address, role_name(m->role));
    }
    const struct rguard_commit_mark mark = rguard__wal_commit_mark(s->wal);
    if (mark.contradicted_in != 0) {
        (void)printf("this member knows that entry %" PRIu64
                     " was committed, which a leader has lacked: the others may have a "
                     "higher term, and yet not its writes\n",
                     mark.index);
    }
    if (s->removed) {
        (void)printf(
            "this node was removed, and lacks all that was written since: make a new "
            "cluster of it only if no member's directory and no newer backup is left\n");
    }
    if (s->half_done) {
        (void)printf("a new cluster was begun here and not finished: say --new-cluster again\n");
    } else if (s->vote_lost) {
        (void)printf("term and vote are lost: it cannot start as the member that it was\n");
    } else if (s->member.returning != 0) {
        (void)printf("records may be missing: this member had lost some, and had not caught up\n");
    }
}

static void show_json(const struct rguard_survivor *s)
{
    const struct rguard_wal_report *r = &s->report;
    json_object *members = json_array();
    for (unsigned i = 0; i < s->conf.n; i++) {
        const struct raft_server *m = &s->conf.servers[i];
        json_append(members,
                    JSON_OBJECT({"id", json_uint(m->id)}, {"address", json_text(m->address)},
                                {"role", json_text(role_name(m->role))}));
    }
    json_object *all = JSON_OBJECT(
        {"node_id", json_uint(r->node_id)},
        {"address", json_text(s->address != NULL ? s->address : "")},
        {"cluster", json_hex(s->member.cluster, 16)},
        {"last_term", json_uint(r->last_term != 0 ? r->last_term : r->base_term)},
        {"last_index", json_uint(r->last_index)}, {"snapshot_index", json_uint(s->snapshot_index)},
        {"returning", json_flag(s->member.returning != 0)}, {"removed", json_flag(s->removed)},
        {"commit_lost", json_flag(rguard__wal_commit_mark(s->wal).contradicted_in != 0)},
        {"members", members});
    json_print_line(stdout, all);
}

/* ---- the new cluster ------------------------------------------------------------------------- */

/* Gives the member the address in --addresses, if there is one. Returns the exit code if the member
 * has no usable address, and otherwise -1. */
static int take_address(const struct args *a, struct rguard_survivor *s)
{
    struct raft_configuration checked;
    char why[512];
    if (a->has_addresses) {
        int rv = rguard__conf_of_peers(a->peers, 1, s->report.node_id, &checked, why, sizeof why);
        raft_configuration_close(&checked);
        if (rv != 0) {
            return complain("--addresses", why, CODE_FAILED);
        }
        s->address = a->peers[0].address;
    }
    if (s->address == NULL) {
        snprintf(why, sizeof why,
                 "nothing was done. It no longer has this node's address: add --addresses %" PRIu64
                 "=HOST:PORT",
                 s->report.node_id);
        return complain(a->dir, why, CODE_FAILED);
    }
    return -1;
}

/* Returns the id of the member's cluster, or 0. If the metadata is lost, a snapshot or the log may still have it. */
static uint64_t old_cluster(const struct rguard_survivor *s)
{
    static struct rguard_node node; /* These two are too large for the stack. */
    static struct rguard_peers peers = {.node = &node};
    bool has_none;
    if (s->member.cluster != 0) {
        return s->member.cluster;
    }
    node.wal = s->wal;
    return s->snapshot_cluster != 0 ? s->snapshot_cluster
                                    : rguard__cluster_id_in_log(&peers, &has_none);
}

/* Makes a new cluster of this member alone, if the user has accepted the loss. Returns the exit
 * code. */
static int bootstrap(const struct args *a, struct rguard_survivor *s)
{
    uint64_t id = 0;
    RGUARD_ASSERT(a->new_cluster);
    const int code = take_address(a, s);
    if (code >= 0) {
        return code;
    }
    if (!a->accept) {
        return complain(
            a->dir,
            "nothing was done. A new cluster of this member alone loses every write that only the "
            "others "
            "had, behind the index above; if that is what you want, add --accept-data-loss",
            CODE_UNCONFIRMED);
    }
    if (getrandom(&id, sizeof id, 0) != (ssize_t)sizeof id) {
        return complain("random numbers", strerror(errno), CODE_FAILED);
    }
    int rv = rguard__survivor_new_cluster(s, rguard__successor_id(old_cluster(s), id));
    if (rv == 0 && a->drops_database) {
        rv = rguard__survivor_drop_database(a->dir);
    }
    if (rv != 0) {
        return complain(a->dir, rguard_strerror(rv), CODE_FAILED);
    }
    if (a->drops_database) {
        (void)printf(
            "the engine's database is given up: the next start rebuilds it from the log\n");
    }
    (void)printf(
        "now cluster %016" PRIx64
        ", of this node alone. Start it; then let the others join, each with "
        "an empty directory. On their old ones, the others serve until they reach this node\n",
        s->member.cluster);
    return CODE_DONE;
}

static int readdress(const struct args *a)
{
    char why[512];
    if (a->n_peers == 0 || a->json) {
        return complain("--addresses", "1 to 16 ID=HOST:PORT, and no other option", CODE_USAGE);
    }
    if (rguard_readdress(a->dir, a->peers, a->n_peers, why, sizeof why) != 0) {
        return complain(a->dir, why, CODE_FAILED);
    }
    (void)printf("%s has the new addresses; start the nodes when every directory has them\n",
                 a->dir);
    return CODE_DONE;
}

static int run(const struct args *a)
{
    struct rguard_survivor s;
    char why[512];
    int rv = rguard__survivor_open(&s, a->dir, !a->accept, why, sizeof why);
    if (rv != 0) {
        return complain(a->dir, why, CODE_FAILED);
    }
    (a->json ? show_json : show)(&s);
    int code = a->new_cluster ? bootstrap(a, &s) : CODE_DONE;
    rv = rguard__survivor_close(&s);
    /* A list that an earlier --addresses has left would override the address in the log. */
    if (rv == 0 && code == CODE_DONE && a->has_addresses) {
        rv = rguard_readdress(a->dir, a->peers, 1, NULL, 0);
    }
    return rv != 0 && code == CODE_DONE ? complain(a->dir, rguard_strerror(rv), CODE_FAILED) : code;
}

/* ---- options --------------------------------------------------------------------------------- */

/* Parses the command line into @a. Returns -1 if the program is to continue, or else its exit
 * code. */
static int parse(int argc, char **argv, struct args *a)
{
    static const struct option longs[] = {{"new-cluster", no_argument, NULL, 'n'},
                                          {"accept-data-loss", no_argument, NULL, 'a'},
                                          {"drop-database", no_argument, NULL, 'd'},
                                          {"json", no_argument, NULL, 'j'},
                                          {"help", no_argument, NULL, 'h'},
                                          {"version", no_argument, NULL, 'v'},
                                          {"addresses", required_argument, NULL, 'A'},
                                          {NULL, 0, NULL, 0}};
    int c;
    opterr = 0;
    while ((c = getopt_long(argc, argv, "h", longs, NULL)) != -1) {
        a->new_cluster = a->new_cluster || c == 'n';
        a->accept = a->accept || c == 'a';
        a->drops_database = a->drops_database || c == 'd';
        a->json = a->json || c == 'j';
        if (c == 'A') {
            a->has_addresses = true;
            a->n_peers = rguard__peers_parse(optarg, a->peers, a->n_peers);
        }
        if (c == 'h') {
            return fputs(usage, stdout) < 0 ? CODE_FAILED : CODE_DONE;
        }
        if (c == 'v') {
            (void)printf("rguard-recover %s\n", rguard_version());
            return CODE_DONE;
        }
        if (c == '?') {
            return complain(
                argv[optind - 1],
                optopt == 'A' ? "needs a value" : "no such option (see rguard-recover --help)",
                CODE_USAGE);
        }
    }
    if (optind + 1 != argc || argv[optind][0] == '\0') {
        return complain("usage", "one directory (see rguard-recover --help)", CODE_USAGE);
    }
    if (a->json && a->new_cluster) {
        return complain("--json", "not together with --new-cluster", CODE_USAGE);
    }
    if ((a->accept || a->drops_database) && !a->new_cluster) {
        return complain(a->accept ? "--accept-data-loss" : "--drop-database",
                        "only together with --new-cluster", CODE_USAGE);
    }
    if (a->new_cluster && a->has_addresses && a->n_peers != 1) {
        return complain("--addresses", "with --new-cluster, one ID=HOST:PORT", CODE_USAGE);
    }
    a->dir = argv[optind];
    return -1;
}

int main(int argc, char **argv)
{
    struct args a = {.dir = NULL};
    int code = parse(argc, argv, &a);
    code = code >= 0 ? code : a.has_addresses && !a.new_cluster ? readdress(&a) : run(&a);
    if (fflush(stdout) != 0 || ferror(stdout)) {
        return complain("standard output", "could not be written", CODE_FAILED);
    }
    return code;
}
