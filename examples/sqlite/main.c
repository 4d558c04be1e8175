/* SPDX-License-Identifier: Apache-2.0 */
/* One node of a replicated SQLite: it reads the command line, opens the database and the replica,
 * and serves clients until SIGTERM. No policy is chosen here, because with the guarded heap a
 * memory fault restarts the process by default. */
#include <err.h>
#include <errno.h>
#include <raftguard/failpoint.h>
#include <raftguard/trace.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sysexits.h>
#include <uv.h>

#include "engine.h"
#include "examples/kv/support/address.h"
#include "server.h"

static const char usage[] =
    "usage: example-sqlite --id N --dir D --listen HOST:PORT --peers 1=HOST:PORT,... [options]\n"
    "One node of a replicated SQLite. Redis clients send it EXECUTE, QUERY, SET, GET and INFO.\n\n"
    "  --election MS, --heartbeat MS   timeouts, by default 1000 and 100\n"
    "  --snapshot-threshold N          entries after which there is a snapshot in any case\n"
    "  --bind HOST:PORT                where to listen for peers, if not at the own address\n"
    "  --key-file F                    TLS among the peers (rguard-kv keygen F)\n"
    "  --trace FILE, --handover timeout   for rguard-converge";

static rguard_replica *replica;

/* ---- the command line ------------------------------------------------------------------------ */

static unsigned number(const char *flag, const char *text)
{
    uint64_t n;
    if (!kv_number(text, 1, INT32_MAX, &n)) {
        errx(EX_USAGE, "%s: '%s' is not a number from 1 on", flag, text);
    }
    return (unsigned)n;
}

/* Reads "1=HOST:PORT,...". It cuts up a copy, so that the command line stays as ps shows it. */
static void take_peers(struct rguard_replica_options *o, const char *text)
{
    static struct rguard_peer peers[RGUARD_MAX_MEMBERS];
    static char copy[RGUARD_MAX_MEMBERS * (KV_ADDRESS_CAP + 12)];
    if (o->peers != NULL || (size_t)snprintf(copy, sizeof copy, "%s", text) >= sizeof copy) {
        errx(EX_USAGE, "--peers: given twice, or too long");
    }
    for (char *rest = copy; rest != NULL; o->n_peers++) {
        char *address = strsep(&rest, ",");
        const char *id = strsep(&address, "=");
        if (address == NULL || o->n_peers == RGUARD_MAX_MEMBERS) {
            errx(EX_USAGE, "--peers: expected ID=HOST:PORT, for at most 16 nodes");
        }
        peers[o->n_peers] = (struct rguard_peer){number("--peers", id), address};
    }
    o->peers = peers;
}

static void take_flag(struct rguard_replica_options *o, const char *flag, const char *value)
{
    if (strcmp(flag, "--id") == 0) {
        o->id = number(flag, value);
    } else if (strcmp(flag, "--dir") == 0) {
        o->dir = value;
    } else if (strcmp(flag, "--listen") == 0) {
        o->announce = value;
    } else if (strcmp(flag, "--peers") == 0) {
        take_peers(o, value);
    } else if (strcmp(flag, "--election") == 0) {
        o->election_ms = number(flag, value);
    } else if (strcmp(flag, "--heartbeat") == 0) {
        o->heartbeat_ms = number(flag, value);
    } else if (strcmp(flag, "--snapshot-threshold") == 0) {
        o->snapshot_threshold = number(flag, value);
    } else if (strcmp(flag, "--bind") == 0) {
        o->bind = value;
    } else if (strcmp(flag, "--key-file") == 0) {
        o->key_file = value;
    } else if (strcmp(flag, "--handover") == 0 && strcmp(value, "timeout") == 0) {
        o->no_notice = true;
        o->watch = false;
    } else if (strcmp(flag, "--trace") == 0) {
        int rc = rguard_trace_open(value, 1 << 18);
        if (rc != 0) {
            errx(1, "--trace %s: %s", value, rguard_strerror(rc));
        }
    } else {
        errx(EX_USAGE, "%s %s: no such option (see --help)", flag, value);
    }
}

static void take_flags(struct rguard_replica_options *o, char **words)
{
    for (; words[0] != NULL; words += 2) {
        if (strcmp(words[0], "--help") == 0 || strcmp(words[0], "-h") == 0) {
            exit(puts(usage) < 0);
        }
        if (words[1] == NULL) {
            errx(EX_USAGE, "%s: needs a value (see --help)", words[0]);
        }
        take_flag(o, words[0], words[1]);
    }
    for (size_t i = 0; i < o->n_peers; i++) {
        o->address = o->peers[i].id == o->id ? o->peers[i].address : o->address;
    }
    if (o->dir == NULL || o->announce == NULL || o->address == NULL) {
        errx(EX_USAGE, "--id, --dir, --listen, and --peers with this id are needed (see --help)");
    }
}

/* ---- running --------------------------------------------------------------------------------- */

static void on_closed(void *user)
{
    (void)user;
    exit(0);
}

static void on_term(uv_signal_t *term, int signo)
{
    (void)signo;
    uv_signal_stop(term);
    rguard_replica_close(replica, on_closed, NULL);
}

int main(int argc, char **argv)
{
    static uv_signal_t term;
    struct rguard_replica_options o = {.size = sizeof o,
                                       .loop = uv_default_loop(),
                                       .engine = &sql_engine,
                                       .watch = true,
                                       .log = rguard_log_stderr};
    struct rguard_fp_error spec = {0};
    char why[512] = "";
    take_flags(&o, argv + (argc > 0));
    int rc = sql_open(SERVER_SCHEMA);
    if (rc != 0) {
        errx(1, "SQLite: %s", rguard_strerror(rc));
    }
    if ((rc = rguard_fp_init_from_env(&spec)) != 0) {
        errx(EX_CONFIG, "failpoints: %s", spec.message[0] ? spec.message : rguard_strerror(rc));
    }
    if (mkdir(o.dir, 0700) != 0 && errno != EEXIST) {
        err(1, "%s", o.dir);
    }
    if (rguard_replica_open(&o, &replica, why, sizeof why) != 0) {
        errx(1, "%s", why);
    }
    const char *wrong = server_listen(o.announce, replica);
    if (wrong != NULL) {
        errx(1, "--listen %s: %s", o.announce, wrong);
    }
    if (rguard_replica_start(replica, why, sizeof why) != 0) {
        errx(1, "%s", why);
    }
    uv_signal_init(o.loop, &term);
    uv_signal_start(&term, on_term, SIGTERM);
    return uv_run(o.loop, UV_RUN_DEFAULT);
}
