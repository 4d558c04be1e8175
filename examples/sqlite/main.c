/* SPDX-License-Identifier: Apache-2.0 */
/* One node of a replicated SQLite: it reads its flags, opens a service, and serves clients until
 * SIGTERM. No policy is chosen, because with the guarded heap a memory fault restarts the process.
 *
 *     cc -O2 -g *.c $(pkg-config --cflags --libs raftguard raftguard-heap sqlite3) -o example-sqlite
 */
#define _GNU_SOURCE 1
#include <err.h>
#include <errno.h>
#include <raftguard/plant.h>
#include <raftguard/trace.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <sysexits.h>
#include <uv.h>

#include "engine.h"
#include "server.h"

static const char usage[] =
    "usage: %s --id N --dir D --listen HOST:PORT --peers 1=HOST:PORT,... [options]\n"
    "One node of a replicated SQLite. It serves Redis clients.\n\n"
    "  --election MS, --heartbeat MS   timeouts, by default 1000 and 100\n"
    "  --snapshot-threshold N          entries after which there is a snapshot in any case\n"
    "  --bind HOST:PORT                where to listen for peers, if not at the own address\n"
    "  --key-file F                    TLS among the peers (rguard-kv keygen F)\n"
    "  --repair auto|off               whether a damaged directory is repaired from the peers\n"
    "  --handover gasp|timeout         whether a leader that fails tells its followers\n"
    "  --defaults example|library      library: RGUARD_DEFAULTS_0_5 alone; example, as without "
    "the\n"
    "                                  flag: also a watchdog, and a majority founds the cluster\n"
    "  --watch on|off                  whether a watchdog hands over for a leader that hangs\n"
    "  --guilty TEXT                   only commands that contain TEXT reach the engine's "
    "failpoints\n"
    "  --trace FILE                    where to record events, for rguard-converge\n";

static const char *guilty = "";
/* These are the values of --defaults and of --watch, which is NULL if it is not given. */
static const char *defaults = "example", *watch;

/* ---- the command line ------------------------------------------------------------------------ */

static unsigned number(const char *flag, const char *text)
{
    const unsigned long long n = strtoull(text, NULL, 10);
    if (text[strspn(text, "0123456789")] != '\0' || n < 1 || n > INT32_MAX) {
        errx(EX_USAGE, "%s: '%s' is not a number from 1 on", flag, text);
    }
    return (unsigned)n;
}

/* Returns whether @text is among the @words, each of which stands between blanks. */
static bool is_among(const char *text, const char *words)
{
    char word[16], rest, padded[20];
    return sscanf(text, "%15s %c", word, &rest) == 1 && sprintf(padded, " %s ", word) > 0 &&
           strcasestr(words, padded) != NULL;
}

/* Returns true if @text is among the words @yes, and false if it is among @no. */
static bool choice(const char *flag, const char *text, const char *no, const char *yes)
{
    if (!is_among(text, no) && !is_among(text, yes)) {
        errx(EX_USAGE, "%s: '%s' is neither%.*s nor%.*s", flag, text, (int)strcspn(no + 1, " ") + 1,
             no, (int)strcspn(yes + 1, " ") + 1, yes);
    }
    return is_among(text, yes);
}

/* Reads "1=HOST:PORT,...". */
static void take_peers(struct rguard_replica_options *o, const char *text)
{
    static struct rguard_peer peers[RGUARD_MAX_MEMBERS];
    static char addresses[RGUARD_MAX_MEMBERS][300];
    if (o->peers != NULL) {
        errx(EX_USAGE, "--peers: given twice");
    }
    do {
        char id[32];
        int len = 0;
        if (o->n_peers == RGUARD_MAX_MEMBERS ||
            sscanf(text, " %31[^=, \t\n] = %299[^, \t\n] %n", id, addresses[o->n_peers], &len) !=
                2 ||
            (text[len] != ',' && text[len] != '\0')) {
            errx(EX_USAGE, "--peers: expected ID=HOST:PORT, for at most 16 nodes");
        }
        peers[o->n_peers] = (struct rguard_peer){number("--peers", id), addresses[o->n_peers]};
        o->n_peers++;
        text += len;
    } while (*text++ == ',');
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
    } else if (strcmp(flag, "--repair") == 0) {
        o->repair = choice(flag, value, " auto on yes true 1 ", " off never none no false 0 ")
                        ? RGUARD_REPAIR_OFF
                        : RGUARD_REPAIR_AUTO;
    } else if (strcmp(flag, "--handover") == 0) {
        o->no_notice = choice(flag, value, " gasp ", " timeout ");
    } else if (strcmp(flag, "--defaults") == 0) {
        defaults = value;
    } else if (strcmp(flag, "--watch") == 0) {
        watch = value;
    } else if (strcmp(flag, "--guilty") == 0) {
        guilty = value;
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
            exit(printf(usage, program_invocation_short_name) < 0);
        }
        if (words[1] == NULL) {
            errx(EX_USAGE, "%s: needs a value (see --help)", words[0]);
        }
        take_flag(o, words[0], words[1]);
    }
    if (!choice("--defaults", defaults, " example ", " library ")) {
        o->founding = RGUARD_FOUNDING_MAJORITY;
        o->watch = !o->no_notice;
    }
    if (watch != NULL) {
        o->watch = choice("--watch", watch, " off no false 0 ", " on yes true 1 ");
    }
    for (size_t i = 0; i < o->n_peers; i++) {
        o->address = o->peers[i].id == o->id ? o->peers[i].address : o->address;
    }
    if (o->dir == NULL || o->announce == NULL || o->address == NULL) {
        errx(EX_USAGE, "--id, --dir, --listen, and --peers with this id are needed (see --help)");
    }
}

/* ---- running --------------------------------------------------------------------------------- */

/* The failpoint kv/keep has a command allocate a block and keep it. kv/older has a later command
 * write past the end of that block with plain stores, as many bytes as its return() says. */
static void err_on_older_block(void)
{
    enum { BYTES = 64 };
    static volatile char *kept;
    if (RGUARD_FP_IF("kv/keep", "the engine keeps a block for later commands")) {
        /* The first blocks of a call path get guard pages, which most blocks of a store lack. */
        for (int i = 0; i < 1000; i++) {
            sqlite3_free((void *)(uintptr_t)kept);
            kept = sqlite3_malloc(BYTES);
        }
    }
    const char *text = RGUARD_FP_TEXT("kv/older", "the engine overruns the block that it has kept");
    const long excess = text != NULL && kept != NULL ? MIN(strtol(text, NULL, 10), 4096) : 0;
    for (long i = 0; i < excess; i++) {
        kept[BYTES + i] = 'x';
    }
}

/* Adds the failpoints that commit memory errors on request. They can fire only in a program that
 * is linked with raftguard-failpoints. Without them, give sql_engine to the service as it is. */
static int apply_and_err(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    const int rc = sql_engine.apply(user, index, cmd, len, result);
    if (rc == 0 && memmem(cmd, len, guilty, strlen(guilty)) != NULL) {
        RGUARD_FP_PLANT_HEAP(sqlite3_malloc, sqlite3_free);
        RGUARD_FP_PLANT();
        err_on_older_block();
    }
    return rc;
}

/* The loop ends when all these are closed. */
static void on_term(uv_signal_t *term, int signo)
{
    (void)signo;
    uv_close((uv_handle_t *)term, NULL);
    server_stop();
    rguard_service_close(service);
}

int main(int argc, char **argv)
{
    static uv_signal_t term;
    struct rguard_fp_error spec = {0};
    struct rguard_engine engine = sql_engine;
    engine.apply = apply_and_err;
    struct rguard_replica_options o = {.size = sizeof o,
                                       .defaults = RGUARD_DEFAULTS_0_5,
                                       .loop = uv_default_loop(),
                                       .engine = &engine,
                                       .log = rguard_log_stderr};
    take_flags(&o, argv + (argc > 0));
    /* A leader takes up to five seconds of work, and a request may have to outlast elections. */
    deadline_ms = 5000 + 3 * MIN(o.election_ms != 0 ? o.election_ms : 1000, 1000000);
    if (mkdir(o.dir, 0700) != 0 && errno != EEXIST) {
        err(1, "%s", o.dir);
    }
    int rc = sql_open("CREATE TABLE kv(key TEXT PRIMARY KEY, value TEXT) WITHOUT ROWID");
    if (rc != 0) {
        errx(1, "SQLite: %s", rguard_strerror(rc));
    }
    if ((rc = rguard_fp_init_from_env(&spec)) != 0) {
        errx(EX_CONFIG, "failpoints: %s", spec.message[0] ? spec.message : rguard_strerror(rc));
    }
    char why[512] = "";
    const char *wrong = server_bind(o.announce);
    if (wrong == NULL && rguard_service_open(&o, &service, why, sizeof why) != 0) {
        errx(1, "%s", why);
    }
    if (wrong != NULL || (wrong = server_start()) != NULL) {
        errx(1, "--listen %s: %s", o.announce, wrong);
    }
    uv_signal_init(o.loop, &term);
    uv_signal_start(&term, on_term, SIGTERM);
    return uv_run(o.loop, UV_RUN_DEFAULT);
}
