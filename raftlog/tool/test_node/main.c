/* SPDX-License-Identifier: Apache-2.0 */
/* The life of a test node: it reads the command line, wraps the engine, opens the replica, and
 * serves clients until SIGTERM. */
#include <err.h>
#include <errno.h>
#include <inttypes.h>
#include <raftguard/failpoint.h>
#include <raftguard/trace.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sysexits.h>
#include <uv.h>

#include "guard/memory/heap.h"
#include "guard/support/words.h"
#include "parts.h"
#include "raftlog/tool/common/address.h"

#pragma weak rguard_heap_interface

static const char usage[] =
    "usage: %s --id N --dir D --listen HOST:PORT --peers 1=HOST:PORT,... [options]\n"
    "One node for rguard-converge, rguard-sanitize and rguard-chaos. It serves Redis clients.\n\n"
    "  --election MS, --heartbeat MS   timeouts, by default 1000 and 100\n"
    "  --snapshot-threshold N          entries after which there is a snapshot in any case\n"
    "  --bind HOST:PORT                where to listen for peers, if not at the own address\n"
    "  --key-file F                    TLS among the peers (rguard-kv keygen F)\n"
    "  --repair auto|off               whether a damaged directory is repaired from the peers\n"
    "  --handover gasp|timeout         whether a leader that fails tells its followers\n"
    "  --guilty TEXT                   only commands that contain TEXT reach the engine's "
    "failpoints\n"
    "  --trace FILE                    where to record events, for rguard-converge\n";

static struct rguard_test_node described;
static rguard_replica *replica;
static const char *guilty = "";

/* ---- the command line ------------------------------------------------------------------------ */

static unsigned number(const char *flag, const char *text)
{
    uint64_t n;
    if (!kv_number(text, 1, INT32_MAX, &n)) {
        errx(EX_USAGE, "%s: '%s' is not a number from 1 on", flag, text);
    }
    return (unsigned)n;
}

/* Returns true if @text is the word @yes, and false if it is @no. */
static bool choice(const char *flag, const char *text, const char *no, const char *yes)
{
    if (rguard__choice(text, no) < 0 && rguard__choice(text, yes) < 0) {
        errx(EX_USAGE, "%s: '%s' is neither %s nor %s", flag, text, no, yes);
    }
    return rguard__choice(text, yes) == 0;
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
        char *id = strsep(&address, "=");
        if (address == NULL || o->n_peers == RGUARD_MAX_MEMBERS) {
            errx(EX_USAGE, "--peers: expected ID=HOST:PORT, for at most 16 nodes");
        }
        peers[o->n_peers] =
            (struct rguard_peer){number("--peers", rguard__trim(id)), rguard__trim(address)};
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
    } else if (strcmp(flag, "--repair") == 0) {
        o->repair = choice(flag, value, "auto", "off") ? RGUARD_REPAIR_OFF : RGUARD_REPAIR_AUTO;
    } else if (strcmp(flag, "--handover") == 0) {
        o->no_notice = choice(flag, value, "gasp", "timeout");
        o->watch = !o->no_notice;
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
    for (size_t i = 0; i < o->n_peers; i++) {
        o->address = o->peers[i].id == o->id ? o->peers[i].address : o->address;
    }
    if (o->dir == NULL || o->announce == NULL || o->address == NULL) {
        errx(EX_USAGE, "--id, --dir, --listen, and --peers with this id are needed (see --help)");
    }
}

/* ---- the author's description ---------------------------------------------------------------- */

static void must(int rc, const char *what)
{
    if (rc != 0) {
        errx(1, "%s: %s", what, rguard_strerror(rc));
    }
}

static void require(bool holds, const char *rule)
{
    if (!holds) {
        errx(EX_SOFTWARE, "struct rguard_test_node: %s", rule);
    }
}

/* Copies a struct that begins with its size. Fields that its caller does not know become zero. */
static void copy_sized(void *to, size_t size, const void *from, const char *rule)
{
    const size_t given = from != NULL ? *(const size_t *)from : 0;
    require(given > 2 * sizeof(size_t) && given <= size, rule);
    memcpy(to, from, given);
    memcpy(to, &size, sizeof size);
}

static void check_node(const struct rguard_test_node *node)
{
    require(node->engine != NULL, "engine is missing");
    require(node->n_verbs > 0 ? node->verbs != NULL && node->command == NULL && node->check == NULL
                              : node->command != NULL && node->check != NULL,
            "give either command() and check(), or verbs");
    require((node->allocate == NULL) == (node->release == NULL),
            "give both allocate() and release(), or neither");
    for (size_t i = 0; i < node->n_verbs; i++) {
        const struct rguard_test_verb *v = &node->verbs[i];
        require(v->name != NULL && v->usage != NULL && v->answer != NULL,
                "each verb needs name, usage and answer()");
    }
}

static bool has_guarded_heap(void)
{
    return rguard_heap_interface != NULL && rguard_heap_interface() != NULL;
}

/* Returns the word for what guards the blocks on which the failpoints err. "heap" also promises
 * that the process restarts in place. */
static const char *guard_of(const struct rguard_replica_options *o)
{
    const bool restarts = o->policy == RGUARD_POLICY_ABORT || o->policy == RGUARD_POLICY_RESTART;
    return o->engine->n_arenas > 0 ? "arena" : has_guarded_heap() && restarts ? "heap" : "none";
}

/* ---- running --------------------------------------------------------------------------------- */

/* Lets the engine close, and ends the process. @failed is NULL if its status is to be 0. */
static void on_closed(void *failed)
{
    if (described.close != NULL) {
        described.close(described.engine->user);
    }
    exit(failed != NULL);
}

/* Closes the replica of a node that could not start, and then ends the process. */
static int give_up(uv_loop_t *loop)
{
    rguard_replica_close(replica, on_closed, &described);
    (void)uv_run(loop, UV_RUN_DEFAULT);
    return 1;
}

static void on_term(uv_signal_t *term, int signo)
{
    uint64_t n;
    (void)signo;
    uv_signal_stop(term);
    const bool failed = rguard__test_find_wrong_command(replica, &n);
    if (failed) {
        warnx("command %" PRIu64 " fails its check", n);
    }
    rguard_replica_close(replica, on_closed, failed ? &described : NULL);
}

/* Serves clients with the replica, which is open, until SIGTERM. */
static int serve(const struct rguard_replica_options *o)
{
    static uv_signal_t term;
    char why[512] = "";
    const int rc = rguard__test_open_numbers(o->dir);
    if (rc != 0) {
        warnx("the table of writes: %s", rguard_strerror(rc));
        return give_up(o->loop);
    }
    const char *wrong = rguard__test_listen(o->announce, replica, &described, guard_of(o));
    if (wrong != NULL) {
        warnx("--listen %s: %s", o->announce, wrong);
        return give_up(o->loop);
    }
    if (rguard_replica_start(replica, why, sizeof why) != 0) {
        warnx("%s", why);
        return give_up(o->loop);
    }
    uv_signal_init(o->loop, &term);
    uv_signal_start(&term, on_term, SIGTERM);
    return uv_run(o->loop, UV_RUN_DEFAULT);
}

int rguard_test_node_run(const struct rguard_test_node *given, void (*plant)(void), int argc,
                         char **argv)
{
    struct rguard_test_node *node = &described;
    static struct rguard_engine engine;
    struct rguard_fp_error spec = {0};
    char why[512] = "";
    copy_sized(node, sizeof *node, given, "size is wrong");
    check_node(node);
    struct rguard_replica_options o = {.size = sizeof o,
                                       .loop = uv_default_loop(),
                                       .engine = node->engine,
                                       .watch = true,
                                       .log = rguard_log_stderr};
    take_flags(&o, argv + (argc > 0));
    must(mkdir(o.dir, 0700) == 0 || errno == EEXIST ? 0 : -errno, o.dir);
    const unsigned threshold = o.snapshot_threshold;
    must(node->configure != NULL ? node->configure(node->engine->user, &o) : 0, "configure()");
    /* The tools force a snapshot by this flag, so configure() can only lower it. */
    if (threshold != 0 && (o.snapshot_threshold == 0 || o.snapshot_threshold > threshold)) {
        o.snapshot_threshold = threshold;
    }

    copy_sized(&engine, sizeof engine, o.engine, "the engine's size is wrong");
    require(engine.apply != NULL && engine.digest != NULL, "the engine needs apply() and digest()");
    o.engine = node->engine = &engine;
    o.policy = o.policy == 0 && engine.n_arenas > 0 ? RGUARD_POLICY_REWIND : o.policy;
    must(rguard__test_add_faults(&engine, node, plant, guilty), "the arena for planted faults");
    must(node->n_verbs == 0 ? rguard__test_add_numbers(&engine, node) : 0, "the table of writes");
    /* This library reads the engine's state only under guard. */
    if (engine.load != NULL && engine.durable == NULL && o.host == NULL) {
        engine.flags |= RGUARD_ENGINE_LOAD_MEANWHILE;
    }

    const int rc = rguard_fp_init_from_env(&spec);
    if (rc != 0) {
        errx(EX_CONFIG, "failpoints: %s", spec.message[0] ? spec.message : rguard_strerror(rc));
    }
    if (rguard_replica_open(&o, &replica, why, sizeof why) != 0) {
        errx(1, "%s", why);
    }
    must(node->open != NULL ? node->open(engine.user, o.dir) : 0, "open()");
    return serve(&o);
}
