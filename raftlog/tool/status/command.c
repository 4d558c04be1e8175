/* SPDX-License-Identifier: Apache-2.0 */
/* The command lines of rguard-status, rguard-member and rguard-reject. */
#include "raftlog/node/address.h"
#include "raftlog/tool/status/change.h"
#include "raftlog/tool/status/history.h"
#include "raftlog/tool/status/status.h"

#include <getopt.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

enum { EXIT_TROUBLE = 2, EXIT_NO_WRITES = 3 };

struct command
{
    const char *name, *help;
    const char *letters; /* These stand for the options that not every command has. */
    uint64_t timeout_ms;
    int (*run)(struct st_options *o);
};

#define SHARED_OPTIONS                                                                            \
    "  --key-file F          the cluster key\n"                                                   \
    "  --cert F --cert-key F --ca F  or a member's certificate. With neither: loopback only\n"    \
    "  --peers LIST          addresses as a member has them; an ADDRESS may be such a list too\n" \
    "  --group N             this group of a multi-Raft host\n"

#define ENVIRONMENT                                                                     \
    "RGUARD_PEERS, RGUARD_KEY_FILE, RGUARD_CERT, RGUARD_CERT_KEY and RGUARD_CA in the " \
    "environment\n"                                                                     \
    "stand in for the addresses and credentials that are not given.\n\n"

static const char status_help[] =
    "[options] ADDRESS...\n"
    "\n"
    "Says how a cluster is, how many more failures it survives, and what mends each trouble.\n"
    "ADDRESS is the HOST:PORT at which any member listens for its peers. The other members are\n"
    "found from there, and all are asked at once. No leader is needed.\n"
    "\n" SHARED_OPTIONS
    "  --json                prints one line of JSON\n"
    "  --history             lists what has happened, by time. An ADDRESS may then be the data\n"
    "                        directory of a member. Exits with 2 if a history is missing\n"
    "  --collect             prints what a report of a fault needs, as JSON without keys or user\n"
    "                        data. Takes the same arguments as --history\n"
    "  --timeout SECONDS     how long the members have to answer; default 1.5\n"
    "  -h, --help, --version\n"
    "\n" ENVIRONMENT
    "exit: 0 healthy, 1 no member has reported, 2 trouble, 3 takes no writes, 64 bad usage\n";

static const char member_help[] =
    "[options] ADDRESS... COMMAND\n"
    "\n"
    "Lists and changes the members of a cluster, whatever program they run. ADDRESS is the\n"
    "HOST:PORT at which any member listens for its peers. Finds the leader, waits while it is\n"
    "busy, and asks the next one for the outcome if it is lost.\n"
    "\n"
    "  found                 founds a new cluster, once, if all its first members are there and "
    "empty\n"
    "  list [--json]         shows the members, also without a leader\n"
    "  add ID HOST:PORT      adds a standby (non-voter) at its peer address\n"
    "  promote ID            gives a standby a vote, when it has caught up\n"
    "  demote ID             makes a voter a standby\n"
    "  remove ID             takes a member out of the cluster; its data stays\n"
    "  replace OLD NEW       promotes NEW when it has joined and caught up, then removes OLD\n"
    "  move ID HOST:PORT     changes a peer address\n"
    "  lead ID               hands leadership to a voter\n"
    "  snapshot [ID]         has that member take a snapshot now, or each in turn\n"
    "  resume                lets replaced members serve again, after a trial of rguard-recover\n"
    "\n" SHARED_OPTIONS
    "  --timeout SECONDS     how long to keep trying; default 30\n"
    "  -h, --help, --version\n"
    "\n" ENVIRONMENT
    "exit: 0 done, 1 no member has reported, 2 refused, 3 undone by the next leader,\n"
    "4 timed out with nothing changed, 5 outcome not known, 64 bad usage\n";

static const char reject_help[] =
    "--index N [--force] [options] ADDRESS...\n"
    "\n"
    "Has a cluster apply an entry as nothing, because that entry keeps failing in the engine and\n"
    "blocks all later ones. ADDRESS is the HOST:PORT at which any member listens for its peers.\n"
    "Says who has failed, who has not answered and what may be lost, and waits for the effect.\n"
    "\n"
    "  --index N             the entry, as the status names it\n"
    "  --force               also if a member does not answer, or may have applied the entry. "
    "That\n"
    "                        can undo a write which a client has seen\n" SHARED_OPTIONS
    "  --timeout SECONDS     how long to keep trying; default 30\n"
    "  -h, --help, --version\n"
    "\n" ENVIRONMENT
    "exit: 0 done, 1 no member has reported, 2 refused, 4 timed out with nothing changed,\n"
    "5 outcome not known, 64 bad usage\n";

static const struct option options[] = {
    {"key-file", required_argument, NULL, 'k'},
    {"cert", required_argument, NULL, 'c'},
    {"cert-key", required_argument, NULL, 'p'},
    {"ca", required_argument, NULL, 'a'},
    {"group", required_argument, NULL, 'g'},
    {"timeout", required_argument, NULL, 't'},
    {"index", required_argument, NULL, 'i'},
    {"force", no_argument, NULL, 'f'},
    {"json", no_argument, NULL, 'j'},
    {"help", no_argument, NULL, 'h'},
    {"version", no_argument, NULL, 'v'},
    {"peers", required_argument, NULL, 'P'},
    {"history", no_argument, NULL, 'H'},
    {"collect", no_argument, NULL, 'C'},
    {NULL, 0, NULL, 0},
};

/* ---- the command line: these return ST_GO_ON or an exit code --------------------------------- */

static int take_positive(const struct st_options *o, const char *flag, uint64_t *out)
{
    return st_number(optarg, out) && *out != 0
               ? ST_GO_ON
               : st_complain(o, ST_EXIT_USAGE, flag, "not a number above 0");
}

static int take_timeout(struct st_options *o)
{
    char *end;
    const double seconds = strtod(optarg, &end);
    if (*end != '\0' || !(seconds >= 0.01 && seconds <= 86400)) {
        return st_complain(o, ST_EXIT_USAGE, "--timeout", "not 0.01 to 86400 seconds");
    }
    o->timeout_ms = (uint64_t)(seconds * 1000);
    return ST_GO_ON;
}

static int take_option(struct st_options *o, int letter, const char *word, const struct command *c)
{
    const char **file = letter == 'k'   ? &o->tls.key
                        : letter == 'c' ? &o->tls.cert
                        : letter == 'p' ? &o->tls.cert_key
                        : letter == 'a' ? &o->tls.ca
                                        : NULL;
    const bool is_own = strchr(c->letters, letter) != NULL;
    if (file != NULL) {
        *file = optarg;
    } else if (letter == 'P') {
        const char *wrong = st_addresses_add(&o->listed, optarg);
        return wrong == NULL ? ST_GO_ON : st_complain(o, ST_EXIT_USAGE, "--peers", wrong);
    } else if (letter == 'g') {
        return take_positive(o, "--group", &o->group);
    } else if (letter == 'i' && is_own) {
        return take_positive(o, "--index", &o->index);
    } else if (letter == 't') {
        return take_timeout(o);
    } else if (is_own) {
        *(letter == 'f'   ? &o->force
          : letter == 'H' ? &o->history
          : letter == 'C' ? &o->collects
                          : &o->json) = true;
    } else if (letter == 'h') {
        printf("usage: %s %s", o->name, c->help);
        return 0;
    } else if (letter == 'v') {
        printf("%s %s\n", o->name, rguard_version());
        return 0;
    } else {
        return st_complain(o, ST_EXIT_USAGE, letter == 'i' ? "--index" : word,
                           letter == ':' ? "needs a value" : "no such option (--help)");
    }
    return ST_GO_ON;
}

static int parse(struct st_options *o, int argc, char **argv, const struct command *c)
{
    opterr = 0;
    for (int letter; (letter = getopt_long(argc, argv, ":h", options, NULL)) != -1;) {
        const int code = take_option(o, letter, argv[optind - 1], c);
        if (code != ST_GO_ON) {
            return code;
        }
    }
    o->addresses = argv + optind;
    o->n_addresses = (unsigned)(argc - optind);
    return ST_GO_ON;
}

/* ---- the commands ---------------------------------------------------------------------------- */

static int show_history(struct st_options *o)
{
    static struct st_history h;
    if (!st_history_take_directories(o, &h) ||
        ((o->n_addresses + o->listed.n > 0 || h.n_sources == 0) && st_take_target(o) != ST_GO_ON)) {
        return ST_EXIT_USAGE;
    }
    const int code = st_history_gather(o, &h);
    (o->collects ? st_collect : st_history_print)(stdout, o, &h);
    return code;
}

static int show_status(struct st_options *o)
{
    static struct st_survey survey; /* These two are too large for the stack. */
    static struct st_diagnosis d;
    if (o->history || o->collects) {
        return show_history(o);
    }
    if (st_take_target(o) != ST_GO_ON) {
        return ST_EXIT_USAGE;
    }
    const bool has_asked = st_ask_all(o, o->timeout_ms, &survey) && st_ask_stand_ins(o, &survey);
    if (st_diagnose(&survey, &d) || o->json) {
        (o->json ? st_print_json : st_print_table)(stdout, o, &d);
    }
    if (d.is_blind) {
        return has_asked ? st_complain_of_silence(o, &survey) : ST_EXIT_FAILED;
    }
    const bool refuses_writes = !d.takes_writes && !d.of_hosts && !d.is_mostly_old;
    return refuses_writes ? EXIT_NO_WRITES : d.troubles > 0 ? EXIT_TROUBLE : 0;
}

static int operate(struct st_options *o, st_step *step)
{
    return st_take_target(o) == ST_GO_ON ? st_operate(o, step) : ST_EXIT_USAGE;
}

/* Carries out the subcommand of rguard-member that consists of these @n @words. */
static int member_subcommand(struct st_options *o, char **words, unsigned n)
{
    struct rguard_endpoints unused;
    if (strcasecmp(words[0], "list") == 0) {
        return n == 1 ? operate(o, st_list)
                      : st_complain(o, ST_EXIT_USAGE, words[1], "unexpected argument");
    }
    if (o->json) {
        return st_complain(o, ST_EXIT_USAGE, "--json", "is only for list");
    }
    if (strcasecmp(words[0], "found") == 0) {
        o->founds = true;
        return n == 1 ? operate(o, st_found)
                      : st_complain(o, ST_EXIT_USAGE, words[1], "unexpected argument");
    }
    if (strcasecmp(words[0], "resume") == 0) {
        return n == 1 ? operate(o, st_resume)
                      : st_complain(o, ST_EXIT_USAGE, words[1], "unexpected argument");
    }
    if (strcasecmp(words[0], "snapshot") == 0) {
        return n == 1 || (n == 2 && st_number(words[1], &o->snapshot_id) && o->snapshot_id != 0)
                   ? operate(o, st_snapshot)
                   : st_complain(o, ST_EXIT_USAGE, words[0], "expected snapshot, or snapshot ID");
    }
    const char *wrong = rguard__change_parse(words, n, &o->change), *address = o->change.address;
    if (wrong != NULL) {
        return st_complain(o, ST_EXIT_USAGE, words[0],
                           o->change.kind != 0 ? wrong : "no such command (--help)");
    }
    if (address != NULL &&
        (strlen(address) >= RGUARD_MAX_ADDRESS || rguard__address_parse(address, &unused) != 0)) {
        return st_complain(o, ST_EXIT_USAGE, address, "not a HOST:PORT");
    }
    return operate(o, st_change);
}

/* The subcommand begins at the first argument that has no colon. */
static int member(struct st_options *o)
{
    const unsigned all = o->n_addresses;
    unsigned n = 0;
    while (n < all && strchr(o->addresses[n], ':') != NULL) {
        n++;
    }
    if (n == all || (n + o->listed.n == 0 && getenv("RGUARD_PEERS") == NULL)) {
        return st_complain(o, ST_EXIT_USAGE, "usage",
                           "a member's HOST:PORT and then a command are needed (--help)");
    }
    o->n_addresses = n;
    return member_subcommand(o, o->addresses + n, all - n);
}

static int reject(struct st_options *o)
{
    return o->index != 0 ? operate(o, st_reject)
                         : st_complain(o, ST_EXIT_USAGE, "usage", "--index is needed (--help)");
}

static int run(const char *prefix, const struct command *c, int argc, char **argv)
{
    char name[64];
    struct st_options o = {.name = name, .prefix = prefix, .timeout_ms = c->timeout_ms};
    snprintf(name, sizeof name, "%s%s", prefix, c->name);
    signal(SIGPIPE, SIG_IGN);
    int code = parse(&o, argc, argv, c);
    if (code == ST_GO_ON) {
        code = c->run(&o);
    }
    if (fflush(stdout) != 0 || ferror(stdout)) {
        return st_complain(&o, ST_EXIT_FAILED, "standard output", "could not be written");
    }
    return code;
}

int rguard_status_main(const char *prefix, int argc, char **argv)
{
    return run(prefix, &(struct command){"status", status_help, "jHC", 1500, show_status}, argc,
               argv);
}

int rguard_member_main(const char *prefix, int argc, char **argv)
{
    return run(prefix, &(struct command){"member", member_help, "j", 30000, member}, argc, argv);
}

int rguard_reject_main(const char *prefix, int argc, char **argv)
{
    return run(prefix, &(struct command){"reject", reject_help, "if", 30000, reject}, argc, argv);
}
