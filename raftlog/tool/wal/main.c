/* SPDX-License-Identifier: Apache-2.0 */
/* This file parses the command line of rguard-wal and runs the command.
 *
 * Invariant: only two commands change a log that has a node id. repair removes records only with
 * --drop-tail, and import appends only what export has written. verify, dump and export do not even
 * take the lock. The exit code is the verdict; help() lists the codes. */
#include "guard/support/testing.h"
#include "raftlog/tool/wal/raft_uv.h"

#include <raftguard/failpoint.h>
#include <raftguard/version.h>

#include <errno.h>
#include <getopt.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Each option is one bit, so that a command can list those that it accepts. The bits also serve as
 * getopt_long()'s values, and lie above all letters. */
enum option_bit {
    OPT_JSON = 1 << 8,
    OPT_DROP_TAIL = 1 << 9,
    OPT_ACCEPT = 1 << 10,
    OPT_FROM = 1 << 11,
    OPT_TO = 1 << 12,
    OPT_OUT = 1 << 13,
    OPT_BINARY = 1 << 14,
    OPT_RECORDS = 1 << 15,
    OPT_SIZE = 1 << 16,
    OPT_SEED = 1 << 17,
    OPT_BATCH = 1 << 18,
    OPT_NO_CLOSE = 1 << 19,
    OPT_VERSION = 1 << 20,
    OPT_HELP = 1 << 21,
    OPT_IN = 1 << 22,
    OPT_RAFT_UV = 1 << 23,
    OPT_ID = 1 << 24,
    OPT_REPLICA = 1 << 25
};

/* A name that occurs twice has its second meaning when --raft-uv is given. */
static const struct command
{
    const char *name;
    int (*run)(const struct tool_args *a);
    unsigned options;
} commands[] = {
    {"verify", tool_verify, OPT_JSON},
    {"dump", tool_dump, OPT_JSON},
    {"repair", tool_repair, OPT_JSON | OPT_DROP_TAIL | OPT_ACCEPT},
    {"export", tool_export, OPT_JSON | OPT_FROM | OPT_TO | OPT_OUT | OPT_BINARY},
    {"import", tool_import, OPT_JSON | OPT_IN},
    {"export", migrate_export, OPT_RAFT_UV | OPT_JSON},
    {"import", migrate_import,
     OPT_RAFT_UV | OPT_JSON | OPT_ID | OPT_REPLICA | OPT_DROP_TAIL | OPT_ACCEPT},
    {"fill", tool_fill, OPT_JSON | OPT_RECORDS | OPT_SIZE | OPT_SEED | OPT_BATCH | OPT_NO_CLOSE}};

static const struct option longs[] = {{"json", no_argument, NULL, OPT_JSON},
                                      {"help", no_argument, NULL, OPT_HELP},
                                      {"version", no_argument, NULL, OPT_VERSION},
                                      {"drop-tail", no_argument, NULL, OPT_DROP_TAIL},
                                      {"accept-data-loss", no_argument, NULL, OPT_ACCEPT},
                                      {"from", required_argument, NULL, OPT_FROM},
                                      {"to", required_argument, NULL, OPT_TO},
                                      {"out", required_argument, NULL, OPT_OUT},
                                      {"in", required_argument, NULL, OPT_IN},
                                      {"binary", no_argument, NULL, OPT_BINARY},
                                      {"records", required_argument, NULL, OPT_RECORDS},
                                      {"size", required_argument, NULL, OPT_SIZE},
                                      {"seed", required_argument, NULL, OPT_SEED},
                                      {"batch", required_argument, NULL, OPT_BATCH},
                                      {"no-close", no_argument, NULL, OPT_NO_CLOSE},
                                      {"raft-uv", required_argument, NULL, OPT_RAFT_UV},
                                      {"id", required_argument, NULL, OPT_ID},
                                      {"replica", no_argument, NULL, OPT_REPLICA},
                                      {NULL, 0, NULL, 0}};

static int help(void)
{
    (void)printf(
        "usage: rguard-wal verify DIR [--json]\n"
        "       rguard-wal dump DIR [--json]\n"
        "       rguard-wal repair DIR [--drop-tail [--accept-data-loss]] [--json]\n"
        "       rguard-wal export DIR [--from I] [--to J] [--out FILE] [--json | --binary]\n"
        "       rguard-wal import DIR [--in FILE] [--json]\n"
        "       rguard-wal import DIR --raft-uv OLD [--id N] [--replica]\n"
        "                  [--drop-tail [--accept-data-loss]] [--json]\n"
        "       rguard-wal export DIR --raft-uv NEW [--json]\n"
        "       rguard-wal fill DIR [--records N] [--size B] [--seed S] [--batch K] [--no-close] "
        "[--json]\n"
        "\n"
        "  verify   reads every byte of the log in DIR and says whether it is intact; everything\n"
        "           that is damaged, which records that concerns, and what to do about it\n"
        "  dump     the same, and every batch and live record\n"
        "  repair   repairs each damaged extent in which no record is missing. Where records are\n"
        "           missing it says what to do: what cutting the log before the damage would "
        "drop,\n"
        "           and what to export first. Cuts with --drop-tail, after keeping a copy of all\n"
        "           that goes in DIR/quarantine-<lsn>; where acknowledged records go,\n"
        "           --accept-data-loss is needed too, and a member of a cluster is then without a\n"
        "           vote until a majority of the others has brought it up to date\n"
        "  export   records I to J (all), each verified, one JSON object a line (data in hex) or,\n"
        "           with --binary, framed: a header of 40 bytes, little endian (\"RGRX\", u32 "
        "CRC32C\n"
        "           of the header with 0 here, u64 index, u64 term, u32 type, u32 len, u32 CRC32C\n"
        "           of the data, u32 0), then the data.\n"
        "           A damaged record is refused by name; the others come out whatever else is "
        "lost,\n"
        "           with a warning. FILE appears only when it is complete\n"
        "  import   appends what export took out of this log, in either form, from FILE or "
        "standard\n"
        "           input: after a cut, the records in front of the damage. Stops at the first "
        "one\n"
        "           that does not continue the log or is not as it came out\n"
        "  fill     appends N records (1000) of B bytes (512), K to a batch (16), whose contents\n"
        "           follow from S (1); makes DIR if it is missing. The same arguments make the\n"
        "           same bytes. --no-close leaves the log as a killed process would\n"
        "\n"
        "verify, dump and export write nothing into DIR and take no lock; they work on a log that\n"
        "is in use. repair and import want the log for themselves.\n"
        "\n"
        "      --raft-uv D import makes the new directory DIR of D, which libraft's raft_uv "
        "wrote;\n"
        "                  export makes the new directory D for raft_uv. Stop the node first\n"
        "      --id N      whose directory it is; not needed for a cluster of one\n"
        "      --replica   for rguard_replica_open() instead of rguard_storage_init()\n"
        "      --json      print JSON instead; its keys are explained in\n"
        "                  docs/reference/rguard-wal.md\n"
        "  -h, --help      this text\n"
        "      --version   version\n"
        "\n"
        "exit: 0 clean, repaired, cut, exported or appended, 1 torn tail (the next open drops\n"
        "      it), 2 suspect tail, 3 corrupt, 4 I/O error or could not run, 5 foreign or\n"
        "      unsupported, 64 bad usage, 78 bad RGUARD_FAILPOINTS, 130 interrupted\n");
    return CODE_CLEAN;
}

/* Parses a decimal number from @min to @max. Returns false if @text is anything else. */
static bool number(const char *text, uint64_t min, uint64_t max, uint64_t *out)
{
    char *end;
    errno = 0;
    if (text[0] < '0' || text[0] > '9') {
        return false;
    }
    unsigned long long v = strtoull(text, &end, 10);
    if (errno != 0 || *end != '\0' || v < min || v > max) {
        return false;
    }
    *out = v;
    return true;
}

/* Stores option @opt and its optarg in @a. Returns NULL, or what is wrong with the value. */
static const char *take(struct tool_args *a, unsigned opt)
{
    static const char natural[] = "not a number from 1 on";
    switch (opt) {
        case OPT_JSON:
            a->json = true;
            return NULL;
        case OPT_DROP_TAIL:
            a->drop_tail = true;
            return NULL;
        case OPT_ACCEPT:
            a->accept_data_loss = true;
            return NULL;
        case OPT_FROM:
            return number(optarg, 1, UINT64_MAX, &a->from) ? NULL : natural;
        case OPT_TO:
            return number(optarg, 1, UINT64_MAX, &a->to) ? NULL : natural;
        case OPT_OUT:
            a->out = optarg;
            return optarg[0] != '\0' ? NULL : "not the name of a file";
        case OPT_IN:
            a->in = optarg;
            return optarg[0] != '\0' ? NULL : "not the name of a file";
        case OPT_RAFT_UV:
            a->raft_uv = optarg;
            return optarg[0] != '\0' ? NULL : "not the name of a directory";
        case OPT_ID:
            return number(optarg, 1, UINT64_MAX, &a->id) ? NULL : natural;
        case OPT_REPLICA:
            a->replica = true;
            return NULL;
        case OPT_BINARY:
            a->binary = true;
            return NULL;
        case OPT_RECORDS:
            return number(optarg, 1, 1000000000, &a->records) ? NULL
                                                              : "not a number from 1 to 1000000000";
        case OPT_SIZE:
            return number(optarg, 0, 8 * 1024 * 1024, &a->size) ? NULL
                                                                : "not a number from 0 to 8388608";
        case OPT_SEED:
            return number(optarg, 0, UINT64_MAX, &a->seed) ? NULL : "not a number";
        case OPT_BATCH:
            return number(optarg, 1, 65536, &a->batch) ? NULL : "not a number from 1 to 65536";
        default:
            a->no_close = true;
            return NULL;
    }
}

static int misuse(const char *what, const char *why)
{
    char text[128];
    (void)snprintf(text, sizeof text, "%s (see rguard-wal --help)", why);
    return tool_complain(what, text, CODE_USAGE);
}

/* Reports the option that getopt_long() has just refused, spelled as the user wrote it. */
static int misuse_of_option(int opt, char *const *argv)
{
    char letter[3] = {'-', (char)optopt, '\0'};
    bool is_letter = optopt > 0 && optopt < OPT_JSON;
    const char *why = opt == ':' ? "needs a value" : "no such option";
    if (opt == '?' && !is_letter && strchr(argv[optind - 1], '=') != NULL && optopt != 0) {
        why = "takes no value";
    }
    return misuse(is_letter ? letter : argv[optind - 1], why);
}

/* Parses the options into @a, and sets their bits in @given. Returns -1 if the program is to
 * continue, or else its exit code. */
static int parse_options(int argc, char **argv, struct tool_args *a, unsigned *given)
{
    int opt, which = 0;
    opterr = 0;
    while ((opt = getopt_long(argc, argv, ":h", longs, &which)) != -1) {
        if (opt == 'h' || opt == OPT_HELP) {
            return help();
        }
        if (opt == OPT_VERSION) {
            (void)printf("rguard-wal %s\n", rguard_version());
            return CODE_CLEAN;
        }
        if (opt == '?' || opt == ':') {
            return misuse_of_option(opt, argv);
        }
        const char *why = take(a, (unsigned)opt);
        if (why != NULL) {
            char what[128];
            (void)snprintf(what, sizeof what, "--%s %s", longs[which].name, optarg);
            return misuse(what, why);
        }
        *given |= (unsigned)opt;
    }
    return -1;
}

/* Finds the command that @words name, and checks that it accepts the @given options. Returns -1 if
 * the program is to continue, or else its exit code. */
static int parse_command(int n, char **words, unsigned given, struct tool_args *a,
                         const struct command **command)
{
    if (n == 0) {
        return misuse("usage", "verify, dump, repair, export, import or fill, and a directory");
    }
    for (size_t i = 0; i < sizeof commands / sizeof commands[0]; i++) {
        const bool meant = (commands[i].options & ~given & OPT_RAFT_UV) == 0;
        *command = meant && strcmp(words[0], commands[i].name) == 0 ? &commands[i] : *command;
    }
    if (*command == NULL) {
        return misuse(words[0], "no such command");
    }
    for (const struct option *o = longs; o->name != NULL; o++) {
        if ((given & ~(*command)->options & (unsigned)o->val) != 0) {
            char what[64];
            (void)snprintf(what, sizeof what, "%s --%s", words[0], o->name);
            return misuse(what, "no option of this command");
        }
    }
    if (n == 1 || words[1][0] == '\0') {
        return misuse(words[0], "needs the directory of a log");
    }
    if (n > 2) {
        return misuse(words[2], ((*command)->options & OPT_IN) != 0
                                    ? "a file to import goes after --in"
                                    : "one directory at a time");
    }
    if (a->accept_data_loss && !a->drop_tail) {
        return misuse("--accept-data-loss", "only together with --drop-tail");
    }
    if (a->json && a->binary) {
        return misuse("--json", "not together with --binary");
    }
    a->dir = words[1];
    return -1;
}

static int run(int argc, char **argv)
{
    struct tool_args a = {.records = 1000, .size = 512, .seed = 1, .batch = 16};
    const struct command *command = NULL;
    struct rguard_fp_error err;
    unsigned given = 0;
    int code = parse_options(argc, argv, &a, &given);
    if (code < 0) {
        code = parse_command(argc - optind, argv + optind, given, &a, &command);
    }
    if (code >= 0) {
        return code;
    }
    if (rguard_fp_init_from_env(&err) != 0) {
        return tool_complain("RGUARD_FAILPOINTS", err.message, CODE_FAILPOINTS);
    }
    RGUARD_ASSERT(command != NULL && a.dir != NULL);
    code = command->run(&a);
    rguard_fp_fini();
    return code;
}

int main(int argc, char **argv)
{
    /* A write beyond the file size limit should fail with an error, not kill the process. */
    signal(SIGXFSZ, SIG_IGN);
    int code = run(argc, argv);
    errno = 0;
    if (fflush(stdout) != 0 || ferror(stdout)) {
        return tool_output_failed("standard output", errno);
    }
    return code;
}
