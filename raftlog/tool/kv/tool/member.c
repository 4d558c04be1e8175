/* SPDX-License-Identifier: Apache-2.0 */

/* rguard-kv member: its command line, and how it prints the list. */

#include "admin.h"
#include "raftlog/node/peer_list.h"
#include "raftlog/tool/kv/support/options.h"
#include "tools.h"

#include <errno.h>
#include <getopt.h>
#include <inttypes.h>
#include <json-c/json.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/param.h>

static const char usage[] =
    "usage: rguard-kv member --at HOST:PORT[,HOST:PORT...] [options] COMMAND\n"
    "\n"
    "Lists and changes the members of a cluster. Finds the leader, and waits while it is busy.\n"
    "With a member's peer address in place of --at, this is rguard-member, and has its options.\n"
    "\n"
    "  list [--json] [--local]  --local: what the node itself knows, also without a leader\n"
    "  add ID HOST:PORT      adds a standby (non-voter) at its raft address\n"
    "  promote ID            gives a standby a vote, when it has caught up\n"
    "  demote ID             makes a voter a standby\n"
    "  remove ID\n"
    "  replace OLD NEW       promotes standby NEW, then removes OLD\n"
    "  move ID HOST:PORT     changes a raft address\n"
    "  lead ID               hands leadership to a voter\n"
    "\n"
    "  --at HOST:PORT,...    the client port of any member, or of several\n"
    "  --tls-ca F            use TLS, and trust this authority\n"
    "  --user NAME --password-file F  an operator; the password is the first line\n"
    "  --timeout SECONDS     default 30\n"
    "\n"
    "Exit codes: 0 done, 1 could not run or log in, 2 refused, 3 undone by the next leader,\n"
    "4 timed out with nothing changed, 5 outcome not known, 64 bad usage.\n";

static const struct option options[] = {
    {"at", required_argument, NULL, 'a'},
    {"tls-ca", required_argument, NULL, 'c'},
    {"user", required_argument, NULL, 'u'},
    {"password-file", required_argument, NULL, 'p'},
    {"timeout", required_argument, NULL, 't'},
    {"json", no_argument, NULL, 'j'},
    {"local", no_argument, NULL, 'l'},
    {"help", no_argument, NULL, 'h'},
    {NULL, 0, NULL, 0},
};

struct arguments
{
    char *at;
    const char *ca, *user, *password_file, *timeout;
    bool list, json, local;
    struct kv_change change;
};

/* ---- the command line: these return -1 to go on, or an exit code ----------------------------- */

static int parse_command(char **words, unsigned n, struct arguments *w)
{
    if (w->at == NULL || n == 0) {
        return log_complain(EXIT_USAGE, "member", "--at and a command are needed (--help)");
    }
    if ((w->user == NULL) != (w->password_file == NULL)) {
        return log_complain(EXIT_USAGE, "member", "--user and --password-file go together");
    }
    w->list = strcasecmp(words[0], "list") == 0;
    if (w->list) {
        return n == 1 ? -1 : log_complain(EXIT_USAGE, words[1], "unexpected argument");
    }
    const char *wrong = w->json || w->local ? "--json and --local are for list"
                                            : kv_change_parse(words, n, &w->change);
    return wrong == NULL ? -1 : log_complain(EXIT_USAGE, words[0], wrong);
}

static int parse(int argc, char **argv, struct arguments *w)
{
    opterr = 0;
    for (;;) {
        switch (getopt_long(argc, argv, ":h", options, NULL)) {
            case -1:
                return parse_command(argv + optind, (unsigned)(argc - optind), w);
            case 'a':
                w->at = optarg;
                break;
            case 'c':
                w->ca = optarg;
                break;
            case 'u':
                w->user = optarg;
                break;
            case 'p':
                w->password_file = optarg;
                break;
            case 't':
                w->timeout = optarg;
                break;
            case 'j':
                w->json = true;
                break;
            case 'l':
                w->local = true;
                break;
            case 'h':
                return fputs(usage, stdout) < 0 ? EXIT_FAILURE : 0;
            case ':':
                return log_complain(EXIT_USAGE, argv[optind - 1], "needs a value");
            default:
                return log_complain(EXIT_USAGE, argv[optind - 1], "no such option (--help)");
        }
    }
}

static const char *load_password(const char *path, struct kv_password *password)
{
    FILE *file = fopen(path, "re");
    if (file == NULL) {
        return strerror(errno);
    }
    const char *wrong = kv_password_read(file, password);
    fclose(file);
    if (wrong == NULL) {
        kv_password_warn(password, path);
    }
    return wrong;
}

static int prepare(struct arguments *w, struct kv_admin *e)
{
    char errmsg[256];
    uint64_t seconds = 0;
    if (!decimal_parse(w->timeout, 1, 86400, &seconds)) {
        return log_complain(EXIT_USAGE, "--timeout", "not 1 to 86400 seconds");
    }
    const char *rest = w->at;
    for (struct rguard__listed_peer one; rguard__next_peer(&rest, &one);) {
        char address[ADDRESS_CAP];
        /* An id belongs to a list of peer ports, and --at takes client ports. */
        if (one.id_is != RGUARD__ID_ABSENT ||
            !rguard__peer_address(&one, address, sizeof address) ||
            kv_admin_add_node(e, address) < 0) {
            return log_complain(EXIT_USAGE, "--at", MALFORMED_ADDRESS);
        }
    }
    if (e->n_nodes == 0) {
        return log_complain(EXIT_USAGE, "--at", MALFORMED_ADDRESS);
    }
    const char *wrong = w->user != NULL ? load_password(w->password_file, &e->conn.password) : NULL;
    if (wrong != NULL) {
        return log_complain(EXIT_FAILURE, w->password_file, wrong);
    }
    if (w->ca != NULL && (e->conn.tls = kv_tls_client(w->ca, errmsg, sizeof errmsg)) == NULL) {
        return log_complain(EXIT_FAILURE, w->ca, errmsg);
    }
    e->conn.user = w->user;
    e->conn.deadline_ms = kv_now_ms() + 1000 * seconds;
    return -1;
}

/* ---- the list -------------------------------------------------------------------------------- */

static const char *role_of(const struct kv_member *m)
{
    return m->leads ? "leader" : m->votes ? "voter" : "standby";
}

/* A member that finds nothing wrong with itself is still down if the leader does not hear it. */
static const char *state_of(const struct kv_member *m)
{
    if (m->state[0] != '\0' && strcmp(m->state, "up") != 0) {
        return m->state;
    }
    return !m->alive ? "down" : m->learns ? "learner" : "up";
}

static void print_table(FILE *to, const struct kv_member_list *members)
{
    int address = (int)strlen("ADDRESS"), state = 8;
    for (const struct kv_member *m = members->all; m < members->all + members->n; m++) {
        address = MAX(address, (int)strlen(m->address));
        state = MAX(state, (int)strlen(state_of(m)));
    }
    fprintf(to, "ID  ROLE     %-*s LAG     %-*s  CLIENTS\n", state, "STATE", address, "ADDRESS");
    for (const struct kv_member *m = members->all; m < members->all + members->n; m++) {
        fprintf(to, "%-3" PRIu64 " %-8s %-*s %-7" PRIu64 " %-*s  %s\n", m->id, role_of(m), state,
                state_of(m), m->lag, address, m->address, m->announce);
    }
    if (members->changing) {
        fputs("A change is under way, and may still be undone.\n", to);
    }
}

/* Says on standard error why the command waits, and what the first node that answers knows. */
static void explain_delay(struct kv_admin *e)
{
    (void)log_complain(0, "waiting for a leader (rguard-kv status says more)", e->last_error);
    if (kv_admin_glance(e)) {
        kv_admin_ask_states(e);
        print_table(stderr, &e->members);
    }
}

/* Adds @value to @object. Returns false if memory has run out for either of them. */
static bool put(json_object *object, const char *key, json_object *value)
{
    return object != NULL && value != NULL && json_object_object_add(object, key, value) == 0;
}

/* Returns the exit code. Addresses and states were checked when they were read, and are ASCII. */
static int print_json(const struct kv_member_list *members)
{
    json_object *list = json_object_new_object(), *all = json_object_new_array();
    bool good = put(list, "changing", json_object_new_boolean(members->changing)) &&
                put(list, "members", all);
    for (const struct kv_member *m = members->all; good && m < members->all + members->n; m++) {
        json_object *one = json_object_new_object();
        good = json_object_array_add(all, one) == 0 &&
               put(one, "id", json_object_new_uint64(m->id)) &&
               put(one, "address", json_object_new_string(m->address)) &&
               (strcmp(m->announce, "-") != 0
                    ? put(one, "announce", json_object_new_string(m->announce))
                    : json_object_object_add(one, "announce", NULL) == 0) &&
               put(one, "votes", json_object_new_boolean(m->votes)) &&
               put(one, "leads", json_object_new_boolean(m->leads)) &&
               put(one, "alive", json_object_new_boolean(m->alive)) &&
               put(one, "learns", json_object_new_boolean(m->learns)) &&
               put(one, "lag", json_object_new_uint64(m->lag)) &&
               put(one, "state", json_object_new_string(state_of(m)));
    }
    const char *text = good ? json_object_to_json_string_ext(list, JSON_C_TO_STRING_PLAIN) : NULL;
    const int code = text != NULL ? 0 : log_complain(EXIT_FAILURE, "member", "out of memory");
    if (text != NULL) {
        puts(text);
    }
    json_object_put(list);
    return code;
}

/* Tells whether the command line has an address, but neither --at nor an abbreviation of it. */
static bool names_peer_port(int argc, char **argv)
{
    bool has_address = false;
    for (int i = 1; i < argc; i++) {
        if (strncmp(argv[i], "--a", 3) == 0) {
            return false;
        }
        has_address = has_address || strchr(argv[i], ':') != NULL;
    }
    return has_address;
}

int kv_tool_member(int argc, char **argv)
{
    static struct kv_admin admin;
    struct arguments arguments = {.timeout = "30"};
    if (names_peer_port(argc, argv)) {
        return rguard_member_main("rguard-kv ", argc, argv);
    }
    int code = parse(argc, argv, &arguments);
    code = code >= 0 ? code : prepare(&arguments, &admin);
    if (code >= 0) {
        return code;
    }
    admin.on_delay = arguments.list && !arguments.local ? explain_delay : NULL;
    code = arguments.list ? kv_admin_list(&admin, arguments.local)
                          : kv_admin_change(&admin, &arguments.change);
    if (code == 0 && arguments.list) {
        kv_admin_ask_states(&admin);
        if (arguments.json) {
            code = print_json(&admin.members);
        } else {
            print_table(stdout, &admin.members);
        }
    }
    kv_conn_close(&admin.conn);
    SSL_CTX_free(admin.conn.tls);
    return code;
}
