/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-fp: lists, arms, disarms and waits for failpoints of running processes over their control
 * sockets, checks the syntax of programs, makes plans and turns journals into schedules.
 *
 *     command -> one line -> socket -> one JSON line -> --json: as it is; else a table or a line
 *
 * Invariant: the exit code says what happened to the request (the table in usage()). */
#include "failpoints/tool/tool.h"

#include <errno.h>
#include <getopt.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static int run(const struct options *o, int argc, char **argv);

static int usage(FILE *to)
{
    fprintf(
        to,
        "usage: rguard-fp [-s SOCK | -d DIR -n NODE,...] [--json] COMMAND\n"
        "\n"
        "  list               every site: name, place, what it can, what is armed, hits, "
        "fired\n"
        "  set NAME PROGRAM   arm: 5*return(1), 1%%errno(EIO)->sleep(10ms), 1*overrun(16), ...\n"
        "  configure CONFIG   arm several, all or none: a=sleep(1);b/*=1%%errno(EIO)\n"
        "  order A '<' B [timeout D]   a hit of B waits until A was hit\n"
        "  off NAME           disarm, and wake whoever sleeps there\n"
        "  off-all            disarm everything\n"
        "  pause NAME         set NAME pause: hold whoever comes, for at most a minute\n"
        "  release NAME [N]   let N (all) of those go; what is armed stays\n"
        "  wait NAME [--hit N | --fired N | --paused N | --released N] [--timeout D]\n"
        "                     until it has happened N times since NAME was armed (--fired 1, 10s)\n"
        "  stat NAME          counts of one name\n"
        "  seed [N]           what programs that are armed from now on draw from\n"
        "  check SPEC         judge a program or a config (name=program;...); no process needed\n"
        "  plan --seed S [--nodes N] [--steps K] [--budget quorum|none] [--catalog FILE]\n"
        "       [--only A-B]  print a schedule of faults, for rguard-chaos --plan. With -s, or "
        "the\n"
        "                     output of --json list as FILE, it has the program's own sites too\n"
        "  replay JOURNAL [--run N]    the config that makes a journal's faults happen again\n"
        "  journal JOURNAL    what fired, in order\n"
        "\n"
        "  -s, --socket SOCK  control socket of the process; default $RGUARD_FAILPOINTS_SOCK\n"
        "  -d, --dir DIR      directory with one NODE.sock for each node\n"
        "  -n, --node NODES   which: names with commas, all, leader or follower\n"
        "      --json         print JSON instead\n"
        "  -h, --help         this text\n"
        "      --version      version\n"
        "\n"
        "program: term { \"->\" term }; term: [P%%] [N*] [@after(N)] ... action [(arg)] {+ "
        "action}\n"
        "[filters]. actions: off return errno sleep delay yield pause hang print count panic "
        "abort\n"
        "exit kill break callback bitflip torn truncate zero garbage overrun short lost misdirect\n"
        "double_free.\n"
        "\n"
        "exit: 0 done, 2 bad spec, 3 unknown name, 4 timeout, 5 target gone, 6 refused,\n"
        "      7 not compiled in, 8 disarmed while waiting, 64 bad usage, 1 anything else\n");
    return to == stdout ? CODE_OK : CODE_USAGE;
}

/* These are the codes of the options that have no short form. */
enum { JSON = 256, VERSION };

static int complain_option(int c, char *const *argv)
{
    char letter[3] = {'-', (char)optopt, '\0'};
    fprintf(stderr, "rguard-fp: %s: %s (see rguard-fp --help)\n",
            optopt > 0 && optopt < JSON ? letter : argv[optind - 1],
            c == ':' ? "needs a value" : "no such option");
    return CODE_USAGE;
}

int main(int argc, char **argv)
{
    static const struct option longs[] = {{"socket", required_argument, NULL, 's'},
                                          {"dir", required_argument, NULL, 'd'},
                                          {"node", required_argument, NULL, 'n'},
                                          {"json", no_argument, NULL, JSON},
                                          {"help", no_argument, NULL, 'h'},
                                          {"version", no_argument, NULL, VERSION},
                                          {NULL, 0, NULL, 0}};
    struct options o = {NULL, NULL, NULL, false};
    opterr = 0;
    for (int c; (c = getopt_long(argc, argv, "+:s:d:n:h", longs, NULL)) != -1;) {
        switch (c) {
            case 's':
                o.socket = optarg;
                break;
            case 'd':
                o.dir = optarg;
                break;
            case 'n':
                o.nodes = optarg;
                break;
            case JSON:
                o.json = true;
                break;
            case 'h':
                return usage(stdout);
            case VERSION:
                printf("rguard-fp %s\n", rguard_version());
                return CODE_OK;
            default:
                return complain_option(c, argv);
        }
    }
    if ((o.dir == NULL) != (o.nodes == NULL) || (o.dir != NULL && o.socket != NULL)) {
        fprintf(stderr, "rguard-fp: give -s SOCK, or -d DIR and -n NODES\n");
        return CODE_USAGE;
    }
    int rv = run(&o, argc - optind, argv + optind);
    if (fflush(stdout) != 0) {
        fprintf(stderr, "rguard-fp: standard output: %s\n", strerror(errno));
        return CODE_FAILED;
    }
    return rv;
}

/* ---- commands -------------------------------------------------------------------------------- */

static int check(const struct options *o, int argc, char **argv)
{
    (void)argc;
    const char *text = argv[1];
    struct rguard_fp_error err = {0, 0, ""};
    int rv = rguard_fp_check(text, &err);
    if (o->json) {
        json_object *reply = JSON_OBJECT({"ok", json_flag(rv == 0)});
        if (rv != 0) {
            JSON_EXTEND(reply, {"code", json_text(rguard_err_name(rv))},
                        {"error", json_text(err.message)}, {"offset", json_uint(err.offset)},
                        {"length", json_uint(err.length)});
        }
        json_print(stdout, reply, JSON_COMPACT);
    }
    if (rv != 0) {
        fp_tool_show_spec_error("check", text, err.message, err.offset, err.length);
        return rv == RGUARD_ESPEC ? CODE_SPEC : CODE_FAILED;
    }
    return CODE_OK;
}

static const struct command
{
    const char *word;
    int least;
    int most;
    /* True if the command takes options of its own, after its name. */
    bool options;
    int (*run)(const struct options *o, int argc, char **argv);
} commands[] = {
    {"list", 0, 0, false, fp_tool_request},    {"check", 1, 1, false, check},
    {"set", 2, 2, false, fp_tool_request},     {"configure", 1, 1, false, fp_tool_request},
    {"order", 3, 5, false, fp_tool_request},   {"off", 1, 1, false, fp_tool_request},
    {"off-all", 0, 0, false, fp_tool_request}, {"pause", 1, 1, false, fp_tool_request},
    {"release", 1, 2, false, fp_tool_request}, {"wait", 1, 5, true, fp_tool_request},
    {"stat", 1, 1, false, fp_tool_request},    {"seed", 0, 1, false, fp_tool_request},
    {"plan", 0, 16, true, fp_tool_plan},       {"replay", 1, 3, true, fp_tool_replay},
    {"journal", 1, 1, false, fp_tool_journal}};

static int run_command(const struct command *c, const struct options *o, int argc, char **argv)
{
    for (int k = 1; k < argc && !c->options; k++) {
        if (strncmp(argv[k], "--", 2) == 0) {
            fprintf(stderr, "rguard-fp: %s: options come before the command\n", argv[k]);
            return CODE_USAGE;
        }
    }
    if (argc - 1 < c->least || argc - 1 > c->most) {
        fprintf(stderr, "rguard-fp: %s: expected %d%s argument%s, got %d\n", argv[0], c->least,
                c->most > c->least ? " or more" : "", c->most == 1 ? "" : "s", argc - 1);
        return CODE_USAGE;
    }
    return c->run(o, argc, argv);
}

static int run(const struct options *o, int argc, char **argv)
{
    if (argc == 0) {
        fprintf(stderr, "rguard-fp: no command; see rguard-fp --help\n");
        return CODE_USAGE;
    }
    if (argc > 1 && strcmp(argv[1], "--help") == 0) {
        return usage(stdout);
    }
    for (size_t i = 0; i < sizeof commands / sizeof *commands; i++) {
        if (strcmp(commands[i].word, argv[0]) == 0) {
            return run_command(&commands[i], o, argc, argv);
        }
    }
    fprintf(stderr, "rguard-fp: %s: unknown command; see rguard-fp --help\n", argv[0]);
    return CODE_USAGE;
}
