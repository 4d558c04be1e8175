/* SPDX-License-Identifier: Apache-2.0 */

/* Parses a node's command line: first each option by itself, then whether they fit together.
 * Nothing is opened and no name is looked up here. */

#include "options.h"
#include "log.h"

#include "guard/support/words.h"

#include <getopt.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* This gives a long option a getopt value that no short option can have. */
#define LONG(c) (256 + (c))

static const char usage[] =
    "usage: rguard-kv --id N --listen HOST:PORT --peers 1=HOST:PORT,2=HOST:PORT,... --dir D "
    "[options]\n"
    "       rguard-kv --id N --listen HOST:PORT --address HOST:PORT --join HOST:PORT --dir D ...\n"
    "       rguard-kv keygen FILE                     makes a cluster key\n"
    "       rguard-kv user NAME read|write|operate    makes a line for --users\n"
    "       rguard-kv member --help                   lists and changes members\n"
    "       rguard-kv status --help                   says how a cluster is, and what mends it\n"
    "       rguard-kv reject --help                   gets past an entry that keeps failing\n"
    "\n"
    "One node of a replicated key-value store on raftguard. Redis clients, plain or for a\n"
    "cluster, can use its strings, counters, expiry and transactions; COMMAND LIST names the\n"
    "commands. Reads are linearizable.\n"
    "\n";

/* C allows no longer string, so the help has two parts. */
static const char usage_options[] =
    "  --id N                this node, one of --peers\n"
    "  --listen HOST:PORT    RESP; the other nodes send clients here with -MOVED\n"
    "  --peers ID=HOST:PORT,...  raft addresses of all nodes, this one included; an empty "
    "directory\n"
    "                        joins or bootstraps with them. Handover messages use UDP on the\n"
    "                        same port. Given more than once, the lists add up\n"
    "  --founding auto|all-empty|never  never: an empty directory waits for a leader. Use it for\n"
    "                        every start after the cluster's first. all-empty: it founds a "
    "cluster\n"
    "                        only if all peers answer that they are empty\n"
    "  --address HOST:PORT   instead of --peers: this node's raft address\n"
    "  --join HOST:PORT      with --address: the raft address of a member, to be added there\n"
    "  --bind HOST:PORT      where to listen for peers, if not at the raft address\n"
    "  --announce HOST:PORT  where clients are sent, if not to --listen\n"
    "  --key-file F          TLS among the peers, by a cluster key\n"
    "  --cert F --cert-key F --ca F  or by certificates. With neither: loopback only\n"
    "  --client-cert F --client-key F  TLS for clients: the certificate that they are shown\n"
    "  --users F             clients must AUTH. Off loopback, both this and TLS are needed\n"
    "  --when-removed wait|exit  when this node is no member any more; default wait\n"
    "  --dir D               log, metadata and snapshots of this node; created if it is missing, "
    "else\n"
    "                        empty or this node's\n"
    "  --engine arena|lmdb   the state in memory (default), or on disk in D/lmdb\n"
    "  --election MS         election timeout, default 1000\n"
    "  --heartbeat MS        default 100, at most half of the election timeout\n"
    "  --watch on|off|MS     a watchdog process hands over for a leader whose loop stands still\n"
    "                        for MS; default on: 25 to 100, by --election\n"
    "  --priority N          -100 to 100, default 0: a ready member with a higher one takes over\n"
    "  --snapshot-threshold N  entries after which there is a snapshot in any case\n"
    "  --digest-every N      entries between two comparisons of the replicas' contents\n"
    "  --image-every N       entries between two images of memory, to reload from (256; 0: none)\n"
    "  --on-repeat stop|tolerate|reject  when an entry fails again after a rollback: stop falls\n"
    "                        silent; tolerate (default) makes a memory error harmless, or else\n"
    "                        waits for rguard-reject; reject skips an entry that fails everywhere\n"
    "  --repair auto|off     off: refuses to start on a damaged directory\n"
    "  --torn-tail vote|wait  wait: after a crash, asks the others before it votes\n"
    "  --handover gasp|timeout  timeout: a failing leader tells nobody (for measurements)\n"
    "  --guards on|off       off: no windows, scrub, images or comparisons (for measurements)\n"
    "  --raft guarded|bare   bare: the same server and engine on stock libraft with raft_uv, "
    "without\n"
    "                        trap, windows and checks. A baseline to measure against, not for "
    "data\n"
    "  --metrics HOST:PORT   HTTP without a password: /metrics, /health, /ready, /stoppable\n"
    "  --events FILE         appends a JSON line for each election, violation, snapshot, ...\n"
    "  --trace FILE          records events into a ring of 16 MiB, see rguard-converge\n"
    "  -h, --help, --version\n"
    "\n"
    "A host is a name, an IPv4 or an [IPv6] address. RGUARD_FAILPOINTS arms fault sites.\n"
    "Keys, certificates and users are read again when they change, and at SIGHUP.\n"
    "SIGTERM closes cleanly, a second one ends at once.\n"
    "Exit codes: 0 closed cleanly, 1 could not run, 3 removed from the cluster, 64 bad usage,\n"
    "78 bad RGUARD_FAILPOINTS.\n";

static const struct option options[] = {
    {"id", required_argument, NULL, LONG('i')},
    {"listen", required_argument, NULL, LONG('l')},
    {"peers", required_argument, NULL, LONG('p')},
    {"founding", required_argument, NULL, LONG('f')},
    {"dir", required_argument, NULL, LONG('d')},
    {"engine", required_argument, NULL, LONG('e')},
    {"election", required_argument, NULL, LONG('E')},
    {"heartbeat", required_argument, NULL, LONG('H')},
    {"watch", required_argument, NULL, LONG('W')},
    {"priority", required_argument, NULL, LONG('P')},
    {"snapshot-threshold", required_argument, NULL, LONG('s')},
    {"digest-every", required_argument, NULL, LONG('g')},
    {"image-every", required_argument, NULL, LONG('I')},
    {"handover", required_argument, NULL, LONG('o')},
    {"on-repeat", required_argument, NULL, LONG('R')},
    {"repair", required_argument, NULL, LONG('Y')},
    {"torn-tail", required_argument, NULL, LONG('y')},
    {"guards", required_argument, NULL, LONG('G')},
    {"raft", required_argument, NULL, LONG('r')},
    {"metrics", required_argument, NULL, LONG('M')},
    {"events", required_argument, NULL, LONG('V')},
    {"trace", required_argument, NULL, LONG('t')},
    {"announce", required_argument, NULL, LONG('A')},
    {"address", required_argument, NULL, LONG('a')},
    {"join", required_argument, NULL, LONG('j')},
    {"bind", required_argument, NULL, LONG('b')},
    {"key-file", required_argument, NULL, LONG('k')},
    {"cert", required_argument, NULL, LONG('c')},
    {"cert-key", required_argument, NULL, LONG('K')},
    {"ca", required_argument, NULL, LONG('C')},
    {"when-removed", required_argument, NULL, LONG('w')},
    {"client-cert", required_argument, NULL, LONG('x')},
    {"client-key", required_argument, NULL, LONG('X')},
    {"users", required_argument, NULL, LONG('u')},
    {"help", no_argument, NULL, 'h'},
    {"version", no_argument, NULL, LONG('v')},
    {NULL, 0, NULL, 0},
};

int kv_complain(int code, const char *what, const char *why)
{
    kv_log_plain("%s: %s", what, why);
    return code;
}

static bool to_unsigned(const char *text, unsigned max, unsigned *out)
{
    uint64_t v = 0;
    if (!kv_number(text, 1, max, &v)) {
        return false;
    }
    *out = (unsigned)v;
    return true;
}

/* Adds to the peers of earlier --peers, which @text may repeat. Returns NULL, or what is wrong. */
static const char *parse_peers(const char *text, struct kv_settings *set)
{
    char copy[RGUARD_MAX_MEMBERS * (KV_ADDRESS_CAP + 24)], *save = NULL;
    if (strlen(text) >= sizeof copy) {
        return "too long";
    }
    strcpy(copy, text);
    const size_t before = set->n_peers;
    for (char *one = strtok_r(copy, ",", &save); one != NULL; one = strtok_r(NULL, ",", &save)) {
        char address[KV_ADDRESS_CAP], *equals = strchr(one, '=');
        uint64_t id = 0;
        if (rguard__word(one).len == 0) {
            continue;
        }
        if (equals == NULL) {
            return "expected ID=HOST:PORT,ID=HOST:PORT,...";
        }
        *equals = '\0';
        if (!kv_number(rguard__trim(one), 1, UINT64_MAX, &id)) {
            return "an id is a number from 1 on";
        }
        if (!kv_address(rguard__trim(equals + 1), address)) {
            return "an address is " KV_NO_ADDRESS;
        }
        bool known = false;
        for (size_t i = 0; i < set->n_peers; i++) {
            const bool same_id = set->peers[i].id == id;
            const bool same_address = strcmp(set->peers[i].address, address) == 0;
            if (same_id != same_address || (same_id && i >= before)) {
                return "an id or an address is there twice";
            }
            known = known || same_id;
        }
        if (known) {
            continue;
        }
        if (set->n_peers == RGUARD_MAX_MEMBERS) {
            return "more than 16 nodes";
        }
        strcpy(set->peer_address[set->n_peers], address);
        set->peers[set->n_peers] = (struct rguard_peer){id, set->peer_address[set->n_peers]};
        set->n_peers++;
    }
    return text[strspn(text, RGUARD__COMMA_OR_BLANK)] != '\0' ? NULL : "no nodes";
}

static const char *own_address(const struct kv_settings *set)
{
    for (size_t i = 0; i < set->n_peers; i++) {
        if (set->peers[i].id == set->id) {
            return set->peers[i].address;
        }
    }
    return NULL;
}

static int check_protection(const struct kv_settings *set)
{
    bool certified = set->cert != NULL;
    if (certified != (set->cert_key != NULL) || certified != (set->ca != NULL)) {
        return kv_complain(EXIT_USAGE, "usage", "--cert, --cert-key and --ca go together");
    }
    if ((set->client_cert != NULL) != (set->client_key != NULL)) {
        return kv_complain(EXIT_USAGE, "usage", "--client-cert and --client-key go together");
    }
    if (certified && set->key_file != NULL) {
        return kv_complain(EXIT_USAGE, "--key-file", "either this or --cert");
    }
    if (set->bare &&
        (certified || set->key_file != NULL || set->n_peers == 0 || set->bind[0] != '\0')) {
        return kv_complain(EXIT_USAGE, "--raft bare", "needs --peers, and has no TLS or --bind");
    }
    return -1;
}

/* Earlier releases ran with any value in these variables, so a wrong one gets only a warning. */
static void read_environment(struct kv_settings *set)
{
    const struct rguard__word stretch = rguard__word(getenv("RGUARD_KV_STRETCH"));
    uint64_t us = 0;
    if (stretch.len > 0 && rguard__word_choice(stretch, "off") < 0 &&
        !rguard__word_number(stretch, INT64_MAX, &us)) {
        kv_log_plain("RGUARD_KV_STRETCH: '%s' is no number of microseconds, and ignored",
                     stretch.text);
    }
    set->stretch_us = (int64_t)us;
    rguard__warn_of_unknown("RGUARD_KV_DETECT", "quarantine audit seal on off");
}

/* Checks that the options fit together, and fills in what follows from them. Returns -1 or an exit
 * code. */
static int check_settings(struct kv_settings *set)
{
    if (set->id == 0 || set->listen[0] == '\0' || set->dir == NULL ||
        (set->n_peers == 0 && set->address[0] == '\0')) {
        return kv_complain(EXIT_USAGE, "usage",
                           "--id, --listen, --peers and --dir are needed, "
                           "or --address for --peers (--help)");
    }
    if (set->n_peers > 0) {
        const char *own = own_address(set);
        if (own == NULL) {
            return kv_complain(EXIT_USAGE, "--peers", "this node's --id is not among them");
        }
        if (set->address[0] != '\0' || set->join[0] != '\0') {
            return kv_complain(EXIT_USAGE, "--peers", "either this or --address and --join");
        }
        memmove(set->address, own, sizeof set->address);
    }
    if (set->announce == NULL) {
        set->announce = set->client_cert != NULL ? set->listen_as_given : set->listen;
    }
    if (strcmp(set->address, set->join) == 0) {
        return kv_complain(EXIT_USAGE, "--join", "must be the address of another node");
    }
    if (strcmp(set->address, set->listen) == 0) {
        return kv_complain(EXIT_USAGE, "--listen", "RESP and raft need different ports");
    }
    if (set->bare && (set->metrics[0] != '\0' || set->events != NULL)) {
        return kv_complain(EXIT_USAGE, "--raft bare", "has no --metrics or --events");
    }
    if (set->bare && set->founding == RGUARD_FOUNDING_NEVER) {
        return kv_complain(EXIT_USAGE, "--raft bare", "needs --founding auto");
    }
    if (set->bare && set->on_repeat != RGUARD_REPEAT_DEFAULT) {
        return kv_complain(EXIT_USAGE, "--raft bare", "has no --on-repeat");
    }
    if (set->priority != 0 && (set->bare || set->no_notice)) {
        return kv_complain(EXIT_USAGE, "--priority", "not with --raft bare or --handover timeout");
    }
    if (set->on_repeat == RGUARD_REPEAT_DEFAULT) {
        const bool strict = rguard__lists(getenv("RGUARD_STRICT"), "on");
        set->on_repeat = strict ? RGUARD_REPEAT_STOP : RGUARD_REPEAT_TOLERATE;
    }
    if (set->lmdb && (set->bare || set->unguarded)) {
        return kv_complain(EXIT_USAGE, "--engine lmdb", "has no --raft bare or --guards off");
    }
    if (set->heartbeat_ms * 2 > set->election_ms) {
        return kv_complain(EXIT_USAGE, "--heartbeat", "must be at most half of --election");
    }
    return check_protection(set);
}

static const char *take_address(const char *arg, char out[KV_ADDRESS_CAP])
{
    return kv_address(arg, out) ? NULL : KV_NO_ADDRESS;
}

static const char *take_path(const char *arg, const char **out)
{
    *out = arg;
    return arg[0] != '\0' ? NULL : "empty";
}

/* Sets *@out to whether @arg is the choice at @position among @choices. */
static const char *take_choice(const char *arg, const char *choices, int position, bool *out)
{
    const int choice = rguard__choice(arg, choices);
    *out = choice == position;
    return choice >= 0 ? NULL : choices;
}

static const char *take_founding(const char *arg, int *out)
{
    static const char names[] = "all-empty, auto or never";
    static const int modes[] = {RGUARD_FOUNDING_ALL_EMPTY, RGUARD_FOUNDING_AUTO,
                                RGUARD_FOUNDING_NEVER};
    const int choice = rguard__choice(arg, names);
    if (choice < 0) {
        return names;
    }
    *out = modes[choice];
    return NULL;
}

static const char *take_on_repeat(const char *arg, int *out)
{
    static const char modes[] = "stop, tolerate or reject"; /* as in enum rguard_on_repeat */
    const int mode = rguard__choice(arg, modes);
    *out = RGUARD_REPEAT_STOP + mode;
    return mode >= 0 ? NULL : modes;
}

/* The number comes first, because "1" has always meant one millisecond here. */
static const char *take_watch(const char *arg, struct kv_settings *set)
{
    set->unwatched = false;
    set->stall_ms = 0;
    return to_unsigned(arg, 600000, &set->stall_ms) ||
                   take_choice(arg, "on or off", 1, &set->unwatched) == NULL
               ? NULL
               : "on, off, or 1 to 600000 ms";
}

static const char *take_priority(const char *arg, int64_t *out)
{
    const bool is_negative = arg[0] == '-';
    uint64_t amount = 0;
    if (!kv_number(arg + is_negative, 0, RGUARD_MAX_PRIORITY, &amount)) {
        return "not -100 to 100";
    }
    *out = is_negative ? -(int64_t)amount : (int64_t)amount;
    return NULL;
}

static const char *take_network_option(struct kv_settings *set, int c, const char *arg)
{
    char unused[KV_ADDRESS_CAP];
    switch (c) {
        case 'l':
            set->listen_as_given = arg;
            return take_address(arg, set->listen);
        case 'A':
            set->announce = arg; /* Keep the spelling, which a certificate has to match. */
            return take_address(arg, unused);
        case 'p':
            return parse_peers(arg, set);
        case 'f':
            return take_founding(arg, &set->founding);
        case 'a':
            return take_address(arg, set->address);
        case 'j':
            return take_address(arg, set->join);
        case 'b':
            return take_address(arg, set->bind);
        case 'k':
            return take_path(arg, &set->key_file);
        case 'c':
            return take_path(arg, &set->cert);
        case 'K':
            return take_path(arg, &set->cert_key);
        case 'C':
            return take_path(arg, &set->ca);
        case 'x':
            return take_path(arg, &set->client_cert);
        case 'X':
            return take_path(arg, &set->client_key);
        case 'u':
            return take_path(arg, &set->users);
        default:
            return take_choice(arg, "wait or exit", 1, &set->exit_when_removed);
    }
}

/* Stores @arg of option @c. Returns NULL, or a text that says what is wrong. */
static const char *take_option(struct kv_settings *set, int c, const char *arg)
{
    switch (c) {
        case 'i':
            return kv_number(arg, 1, UINT64_MAX, &set->id) ? NULL : "not a number from 1 on";
        case 'd':
            return take_path(arg, &set->dir);
        case 'e':
            return take_choice(arg, "arena or lmdb", 1, &set->lmdb);
        case 'E':
            return to_unsigned(arg, 600000, &set->election_ms) ? NULL : "not 1 to 600000 ms";
        case 'H':
            return to_unsigned(arg, 600000, &set->heartbeat_ms) ? NULL : "not 1 to 600000 ms";
        case 's':
            return to_unsigned(arg, 1u << 30, &set->snapshot_threshold) ? NULL : "not a number";
        case 'W':
            return take_watch(arg, set);
        case 'P':
            return take_priority(arg, &set->priority);
        case 'g':
            return to_unsigned(arg, 1u << 30, &set->digest_every) ? NULL : "not a number";
        case 'I':
            return kv_number(arg, 0, 1u << 30, &set->image_every) ? NULL : "not a number";
        case 'o':
            return take_choice(arg, "gasp or timeout", 1, &set->no_notice);
        case 'R':
            return take_on_repeat(arg, &set->on_repeat);
        case 'Y':
            return take_choice(arg, "auto or off", 1, &set->no_repair);
        case 'y':
            return take_choice(arg, "vote or wait", 1, &set->torn_waits);
        case 'G':
            return take_choice(arg, "on or off", 1, &set->unguarded);
        case 'r':
            return take_choice(arg, "guarded or bare", 1, &set->bare);
        case 'M':
            return take_address(arg, set->metrics);
        case 'V':
            return take_path(arg, &set->events);
        case 't':
            set->trace = arg;
            return NULL;
        default:
            return take_network_option(set, c, arg);
    }
}

int kv_options_parse(int argc, char **argv, struct kv_settings *set)
{
    int c, which = 0;
    opterr = 0;
    while ((c = getopt_long(argc, argv, ":h", options, &which)) != -1) {
        if (c == 'h') {
            return printf("%s%s", usage, usage_options) < 0 ? EXIT_FAILURE : 0;
        }
        if (c == LONG('v')) {
            printf("rguard-kv %s\n", rguard_version());
            return 0;
        }
        if (c == '?' || c == ':') {
            char letter[3] = {'-', (char)optopt, '\0'};
            return kv_complain(
                EXIT_USAGE, optopt > 0 && optopt < LONG(0) ? letter : argv[optind - 1],
                c == ':' ? "needs a value" : "no such option (see rguard-kv --help)");
        }
        const char *wrong = take_option(set, c - LONG(0), optarg);
        if (wrong != NULL) {
            char what[256];
            snprintf(what, sizeof what, "--%s %s", options[which].name, optarg);
            return kv_complain(EXIT_USAGE, what, wrong);
        }
    }
    if (optind < argc) {
        return kv_complain(EXIT_USAGE, argv[optind], "unexpected argument");
    }
    read_environment(set);
    return check_settings(set);
}
