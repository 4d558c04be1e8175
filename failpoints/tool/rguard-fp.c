/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-fp: lists, arms, disarms and waits for failpoints of running processes over their control
 * sockets, judges specs, makes plans and turns journals into schedules.
 *
 *     command -> one line -> socket -> one JSON line -> --json: as it is; else a table or a line
 *
 * Invariant: the exit code says what happened to the request (the table in usage()). With several
 * targets each is asked in turn and the first failure is the exit code. */
#include "failpoints/tool/tool.h"

#include <dirent.h>
#include <errno.h>
#include <getopt.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/un.h>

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
        "       [--only A-B]  print a schedule of faults; the same arguments, the same bytes\n"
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

/* Options without a letter. */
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

/* ---- words and files ------------------------------------------------------------------------- */

bool fp_tool_number(const char *what, const char *text, uint64_t most, uint64_t *value)
{
    if (!rguard__fp_number(text, most, value)) {
        fprintf(stderr, "rguard-fp: %s: \"%s\" is not a number from 0 to %" PRIu64 "\n", what, text,
                most);
        return false;
    }
    return true;
}

bool fp_tool_duration(const char *what, const char *text, int64_t *ms)
{
    int64_t ns;
    if (!rguard__fp_duration(text, &ns)) {
        fprintf(stderr, "rguard-fp: %s: \"%s\" is not a duration such as 10s or 500ms\n", what,
                text);
        return false;
    }
    *ms = (ns + 999999) / 1000000;
    return true;
}

char *fp_tool_read_file(const char *path, size_t max, size_t *len)
{
    FILE *f = fopen(path, "re");
    char *text = f == NULL ? NULL : malloc(max + 1);
    if (text == NULL) {
        fprintf(stderr, "rguard-fp: %s: %s\n", path, strerror(errno));
        goto out;
    }
    *len = fread(text, 1, max, f);
    text[*len] = '\0';
    if (ferror(f) || fgetc(f) != EOF) {
        fprintf(stderr, "rguard-fp: %s: %s\n", path, ferror(f) ? "cannot be read" : "too long");
        free(text);
        text = NULL;
    }
out:
    if (f != NULL) {
        fclose(f);
    }
    return text;
}

/* ---- without a process ----------------------------------------------------------------------- */

static int check(const struct options *o, const char *text)
{
    struct rguard_fp_error err = {0, 0, ""};
    int rv = rguard_fp_check(text, &err);
    if (o->json) {
        struct fp_buf out = {0};
        if (rv == 0) {
            rguard__fp_put(&out, "{\"ok\":true}");
        } else {
            rguard__fp_put(&out, "{\"ok\":false,\"code\":\"%s\",\"error\":", rguard_err_name(rv));
            rguard__fp_put_string(&out, err.message);
            rguard__fp_put(&out, ",\"offset\":%zu,\"length\":%zu}", err.offset, err.length);
        }
        if (!out.failed) {
            printf("%.*s\n", (int)out.len, out.data);
        }
        free(out.data);
    }
    if (rv != 0) {
        fp_tool_complain_spec("check", text, err.message, err.offset, err.length);
        return rv == RGUARD_ESPEC ? CODE_SPEC : CODE_FAILED;
    }
    return CODE_OK;
}

/* ---- with one or more ------------------------------------------------------------------------ */

/* wait NAME --paused 1 --timeout 5s  ->  wait NAME paused 1 5000 */
static int wait_words(int argc, char **argv, char *words[6], char number[2][24], int64_t *patience)
{
    static const char *const events[] = {"hit", "fired", "paused", "released"};
    const char *event = "fired";
    uint64_t n = 1;
    *patience = 10000;
    for (int i = 2; i < argc; i += 2) {
        const char *value = i + 1 < argc ? argv[i + 1] : "";
        bool known = false;
        for (size_t k = 0; k < 4; k++) {
            if (strncmp(argv[i], "--", 2) == 0 && strcmp(argv[i] + 2, events[k]) == 0) {
                event = events[k];
                known = true;
            }
        }
        bool timeout = strcmp(argv[i], "--timeout") == 0;
        if (!known && !timeout) {
            fprintf(stderr, "rguard-fp: wait: %s: no such option\n", argv[i]);
            return CODE_USAGE;
        }
        if (known ? !fp_tool_number(argv[i], value, UINT64_MAX, &n)
                  : !fp_tool_duration(argv[i], value, patience)) {
            return CODE_USAGE;
        }
    }
    snprintf(number[0], 24, "%" PRIu64, n);
    snprintf(number[1], 24, "%" PRId64, *patience);
    words[0] = argv[0];
    words[1] = argv[1];
    words[2] = (char *)(uintptr_t)event;
    words[3] = number[0];
    words[4] = number[1];
    return CODE_OK;
}

/* One request to one socket, and its reply on stdout. */
/* @node: whose answer this is, where several are asked; else "". */
static void show_answer(const char *word, const char *node, const char *reply)
{
    const char *colon = *node != '\0' ? ": " : "";
    if (strcmp(word, "list") == 0) {
        printf("%s%s", node, *node != '\0' ? ":\n" : "");
        fp_tool_show_list(reply);
    } else if (strcmp(word, "stat") == 0) {
        printf("%s%s", node, colon);
        fp_tool_show_stat(reply);
    } else if (strcmp(word, "seed") == 0) {
        char seed[32];
        printf("%s%s%s\n", node, colon,
               fp_json_unquote(fp_json_member(reply, "seed"), seed, sizeof seed));
    } else if (strcmp(word, "release") == 0) {
        const char *n = fp_json_member(reply, "released");
        printf("%s%sreleased %.*s\n", node, colon, (int)strcspn(n, ",}"), n);
    }
}

static int request(const struct options *o, const char *path, const char *node, int argc,
                   char **argv, int64_t patience)
{
    struct fp_buf reply = {0};
    int rv = fp_tool_ask(path, argc, argv, patience, &reply);
    if (rv != CODE_OK) {
        goto out;
    }
    if (o->json) {
        printf("%s\n", reply.data);
    }
    if (strncmp(fp_json_member(reply.data, "ok"), "true", 4) != 0) {
        rv = fp_tool_show_error(reply.data, node, argc, argv);
    } else if (!o->json) {
        show_answer(argv[0], node, reply.data);
    }
out:
    free(reply.data);
    return rv;
}

static int is_socket_name(const struct dirent *d)
{
    size_t len = strlen(d->d_name);
    return len > 5 && strcmp(d->d_name + len - 5, ".sock") == 0;
}

static bool has_role(const char *path, const char *role)
{
    char *list[] = {(char *)(uintptr_t) "list"};
    struct fp_buf reply = {0};
    char is[32] = "";
    if (fp_tool_ask(path, 1, list, 0, &reply) == CODE_OK) {
        fp_json_unquote(fp_json_member(reply.data, "role"), is, sizeof is);
    }
    free(reply.data);
    return strcmp(is, role) == 0;
}

/* Is the node one that -n asks for? */
static bool chosen(const char *nodes, const char *node, size_t len, const char *path)
{
    if (strcmp(nodes, "all") == 0) {
        return true;
    }
    if (strcmp(nodes, "leader") == 0 || strcmp(nodes, "follower") == 0) {
        return has_role(path, nodes);
    }
    for (const char *p = nodes; *p != '\0';) {
        size_t n = strcspn(p, ",");
        if (n == len && memcmp(p, node, n) == 0) {
            return true;
        }
        p += n + (p[n] == ',');
    }
    return false;
}

static int request_nodes(const struct options *o, int argc, char **argv, int64_t patience)
{
    struct dirent **names;
    int n = scandir(o->dir, &names, is_socket_name, alphasort);
    if (n < 0) {
        fprintf(stderr, "rguard-fp: %s: %s\n", o->dir, strerror(errno));
        return CODE_FAILED;
    }
    int rv = CODE_OK;
    bool found = false;
    /* Two can hold themselves for the leader: an old one that was paused, and the new one. */
    bool several = strcmp(o->nodes, "all") == 0 || strcmp(o->nodes, "follower") == 0 ||
                   strcmp(o->nodes, "leader") == 0 || strchr(o->nodes, ',') != NULL;
    for (int i = 0; i < n; i++) {
        char path[sizeof((struct sockaddr_un *)0)->sun_path];
        int len = snprintf(path, sizeof path, "%s/%s", o->dir, names[i]->d_name);
        if (len < (int)sizeof path &&
            chosen(o->nodes, names[i]->d_name, strlen(names[i]->d_name) - 5, path)) {
            names[i]->d_name[strlen(names[i]->d_name) - 5] = '\0';
            int one = request(o, path, several ? names[i]->d_name : "", argc, argv, patience);
            rv = rv == CODE_OK ? one : rv;
            found = true;
        }
        free(names[i]);
    }
    free(names);
    if (!found) {
        fprintf(stderr, "rguard-fp: %s: no node is \"%s\"\n", o->dir, o->nodes);
        return CODE_GONE;
    }
    return rv;
}

/* A config of several lines as one line, which is what the protocol has. */
static int one_line(const char *text, struct fp_buf *out)
{
    struct fp_config config;
    struct rguard_fp_error err = {0, 0, ""};
    int rv = rguard__fp_parse_config(text, &config, &err);
    if (rv != 0) {
        fp_tool_complain_spec("configure", text, err.message, err.offset, err.length);
        return rv == RGUARD_ESPEC ? CODE_SPEC : CODE_FAILED;
    }
    struct fp_spec *spec = malloc(sizeof *spec);
    for (size_t i = 0; i < config.n && spec != NULL; i++) {
        const struct fp_binding *b = &config.bindings[i];
        char *program = strndup(text + b->text, b->text_len);
        rguard__fp_put(out, "%s%s%.*s%s", i > 0 ? ";" : "", b->may_be_absent ? "?" : "",
                       (int)b->name_len, text + b->name, b->prefix ? "*" : "");
        if (b->file_len > 0) {
            rguard__fp_put(out, "@%.*s", (int)b->file_len, text + b->file);
        }
        if (b->line > 0) {
            rguard__fp_put(out, ":%u", b->line);
        }
        rguard__fp_put(out, "=");
        if (program != NULL && rguard__fp_parse_slice(program, spec, &err) == 0) {
            rguard__fp_print(out, program, spec);
        }
        free(program);
    }
    for (size_t i = 0; i < config.n_orders; i++) {
        const struct fp_ordering *r = &config.orders[i];
        rguard__fp_put(out, "%sorder %.*s < %.*s timeout %" PRId64 "us", out->len > 0 ? ";" : "",
                       (int)r->before_len, text + r->before, (int)r->after_len, text + r->after,
                       r->timeout_ns / 1000);
    }
    bool failed = spec == NULL || out->failed;
    free(spec);
    rguard__fp_config_free(&config);
    return failed ? CODE_FAILED : CODE_OK;
}

static int control(const struct options *o, int argc, char **argv)
{
    char path[sizeof((struct sockaddr_un *)0)->sun_path];
    char *words[6];
    char number[2][24];
    int64_t patience = 0;
    struct fp_buf line = {0};
    int rv = CODE_OK;
    for (int i = 1; i < argc; i++) {
        if (argv[i][0] == '\0' ||
            (i == 1 && strcmp(argv[0], "configure") != 0 && strpbrk(argv[i], " \t\r\n") != NULL)) {
            fprintf(stderr, "rguard-fp: %s: \"%s\" is not the name of a site or a program\n",
                    argv[0], argv[i]);
            return i == 1 ? CODE_UNKNOWN : CODE_SPEC;
        }
    }
    if (strcmp(argv[0], "wait") == 0) {
        rv = wait_words(argc, argv, words, number, &patience);
        argv = words;
        argc = 5;
    } else if (strcmp(argv[0], "configure") == 0) {
        rv = one_line(argv[1], &line);
        words[0] = argv[0];
        words[1] = line.data;
        argv = words;
    }
    if (rv == CODE_OK && o->dir != NULL) {
        rv = request_nodes(o, argc, argv, patience);
    } else if (rv == CODE_OK) {
        rv = fp_tool_find_socket(o, path, sizeof path);
        rv = rv != CODE_OK ? rv : request(o, path, "", argc, argv, patience);
    }
    free(line.data);
    return rv;
}

/* ---- which command --------------------------------------------------------------------------- */

static int check_words(const struct options *o, int argc, char **argv)
{
    (void)argc;
    return check(o, argv[1]);
}

static const struct command
{
    const char *word;
    int least;
    int most;
    bool options;                                                 /* that come after the word */
    int (*alone)(const struct options *o, int argc, char **argv); /* NULL: asks a process */
} commands[] = {{"list", 0, 0, false, NULL},
                {"check", 1, 1, false, check_words},
                {"set", 2, 2, false, NULL},
                {"configure", 1, 1, false, NULL},
                {"order", 3, 5, false, NULL},
                {"off", 1, 1, false, NULL},
                {"off-all", 0, 0, false, NULL},
                {"pause", 1, 1, false, NULL},
                {"release", 1, 2, false, NULL},
                {"wait", 1, 5, true, NULL},
                {"stat", 1, 1, false, NULL},
                {"seed", 0, 1, false, NULL},
                {"plan", 0, 16, true, fp_tool_plan},
                {"replay", 1, 3, true, fp_tool_replay},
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
    if (c->alone != NULL) {
        return c->alone(o, argc, argv);
    }
    if (!rguard_fp_compiled()) {
        fprintf(stderr, "rguard-fp: %s: this build has no failpoints\n", argv[0]);
        return CODE_ABSENT;
    }
    return control(o, argc, argv);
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
