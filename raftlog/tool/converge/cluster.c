/* SPDX-License-Identifier: Apache-2.0 */
/* The processes of one cluster.
 *
 *     <out>/run-XXXXXX/          working directory of every node, except those of --node
 *         n1/ n2/ n3/            data
 *         n1.log ...             stderr, appended to over restarts
 *         n1.fp ...              failpoint sockets
 *
 * Nodes are started with fork(), not posix_spawn(), because only between fork and exec can a child
 * ask to die with its parent. The supervisor is small and has one thread, so that is safe. */
#include "cluster.h"

#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <inttypes.h>
#include <limits.h>
#include <raftguard/error.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/prctl.h>
#include <sys/random.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "etcd.h"
#include "guard/support/testing.h"
#include "relay.h"
#include "reply.h"

#define RING_RECORDS (1u << 18)
#define READY_MS     15000u
#define MAX_STARTS   5u
/* Time limits grow by one ms for this many bytes of state, which is two minutes for a gigabyte. */
#define STATE_BYTES_PER_MS 8192u

volatile int cv_interrupted;

static void exec_node(const struct cv_cluster *c, unsigned id, pid_t supervisor);

static void fail(const char *what, const char *why)
{
    fprintf(stderr, "rguard-converge: %s: %s\n", what, why);
}

static void pause_ms(unsigned ms)
{
    nanosleep(&(struct timespec){.tv_nsec = ms * 1000000l}, NULL);
}

/* ---- ports ----------------------------------------------------------------------------------- */

static bool can_bind(unsigned port, int type)
{
    int fd = cv_bind(port, type);
    return fd >= 0 && close(fd) == 0;
}

bool cv_port_is_free(unsigned port)
{
    return can_bind(port, SOCK_STREAM) && can_bind(port, SOCK_DGRAM);
}

/* Returns a free port, or 0. It lies below the range that the kernel uses for outgoing connections,
 * so a client that retries never takes the port of a node that is about to restart. */
static unsigned free_port(const struct cv_cluster *c)
{
    for (unsigned tries = 0; tries < 1000; tries++) {
        uint16_t r;
        if (getrandom(&r, sizeof r, 0) != (ssize_t)sizeof r) {
            break;
        }
        unsigned port = 12000 + r % 20000u;
        bool taken = false;
        for (unsigned i = 0; i <= c->n; i++) {
            taken |= c->nodes[i].port == port || c->nodes[i].raft_port == port ||
                     c->nodes[i].bind_port == port;
        }
        if (!taken && cv_port_is_free(port)) {
            return port;
        }
    }
    return 0;
}

/* ---- one process ----------------------------------------------------------------------------- */

/* Runs in the child after fork(), and ends only by exec or _exit(). */
static void child(const struct cv_cluster *c, unsigned id, pid_t parent)
{
    char buf[64];
    sigset_t none;
    sigemptyset(&none);
    sigprocmask(SIG_SETMASK, &none, NULL);
    setpgid(0, 0);
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != parent || (c->engine != CV_OWN && fchdir(c->dir_fd) != 0)) {
        _exit(127);
    }
    setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
    snprintf(buf, sizeof buf, "n%u.log", id);
    int log = openat(c->dir_fd, buf, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644);
    int null = open("/dev/null", O_RDWR | O_CLOEXEC);
    if (log < 0 || null < 0 || dup2(null, 0) < 0 || dup2(log, 1) < 0 || dup2(log, 2) < 0) {
        _exit(127);
    }
    exec_node(c, id, parent);
    _exit(127);
}

int cv_cluster_start(struct cv_cluster *c, unsigned id)
{
    struct cv_node *node = &c->nodes[id - 1];
    RGUARD_ASSERT(id >= 1 && id <= c->n && node->pid == 0);
    if (node->starts >= MAX_STARTS) {
        return -EAGAIN;
    }
    pid_t parent = getpid();
    pid_t pid = fork();
    if (pid < 0) {
        return -errno;
    }
    if (pid == 0) {
        child(c, id, parent);
    }
    node->pid = pid;
    node->waited_ns = 0;
    node->starts++;
    return 0;
}

bool cv_cluster_reap(struct cv_cluster *c, unsigned *node, int *status)
{
    for (unsigned i = 0; i < c->n; i++) {
        struct cv_node *n = &c->nodes[i];
        if (n->pid != 0 && waitpid(n->pid, status, WNOHANG) == n->pid) {
            n->pid = 0;
            cv_ring_writer_ended(&n->ring);
            *node = n->id;
            return true;
        }
    }
    return false;
}

/* ---- the cluster ----------------------------------------------------------------------------- */

/* Gives the bug @f to every node that starts from now on. Returns 0, or -1 after a message. */
static int plant_bug(struct cv_cluster *c, const struct cv_fault *f)
{
    const uint64_t guilty = c->filled_index + CV_GUILTY_INDEX;
    const int len = snprintf(c->bug, sizeof c->bug, "%s=%s[index%s%" PRIu64 "]", f->failpoint,
                             f->program, f->repeat == CV_TOLERATED ? ">=" : "=", guilty);
    if (f->older_block) {
        snprintf(c->bug + len, sizeof c->bug - (size_t)len, ";kv/keep=1*return[index>=%" PRIu64 "]",
                 guilty - CV_BLOCK_AGE);
        return 0;
    }
    /* Only the runs with a bug that repeats forbid an election, so only they can be spoilt. */
    const int error = cv_stalls_start(&c->stalls, c->dir);
    if (error != 0) {
        fail(c->dir, strerror(-error));
    }
    return error != 0 ? -1 : 0;
}

int cv_cluster_open(struct cv_cluster *c, const struct cv_options *o, int system, int engine,
                    unsigned needs, const struct cv_fault *first)
{
    *c = (struct cv_cluster){
        .options = o, .system = system, .engine = engine, .needs = needs, .dir_fd = -1};
    c->election_ms = needs & CV_NEEDS_DEFAULTS ? CV_DEFAULT_ELECTION_MS : o->election_ms;
    c->heartbeat_ms = needs & CV_NEEDS_DEFAULTS ? CV_DEFAULT_HEARTBEAT_MS : o->heartbeat_ms;
    for (unsigned i = 0; i < o->nodes; i++) {
        c->nodes[i] = (struct cv_node){.id = i + 1, .ring.fd = -1};
    }
    char resolved[PATH_MAX];
    if (realpath(o->out, resolved) == NULL ||
        (size_t)snprintf(c->dir, sizeof c->dir, "%.480s/run-XXXXXX", resolved) >= sizeof c->dir ||
        mkdtemp(c->dir) == NULL) {
        fail(o->out, strerror(errno));
        c->dir[0] = '\0';
        return -1;
    }
    c->dir_fd = open(c->dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    for (c->n = 0; c->n < o->nodes; c->n++) {
        struct cv_node *node = &c->nodes[c->n];
        char name[16];
        snprintf(name, sizeof name, "n%u", node->id);
        node->port = free_port(c);
        node->raft_port = node->port != 0 ? free_port(c) : 0;
        node->bind_port = node->raft_port != 0 ? free_port(c) : 0;
        int rv = cv_ring_create(&node->ring, RING_RECORDS);
        if (node->bind_port == 0 || rv != 0 || mkdirat(c->dir_fd, name, 0700) != 0) {
            fail(c->dir, rv != 0                ? rguard_strerror(rv)
                         : node->bind_port == 0 ? "no free port"
                                                : strerror(errno));
            return -1;
        }
    }
    int rv = o->state_bytes != 0 ? cv_fill(c) : 0;
    rv = rv == 0 && needs & CV_NEEDS_RELAY && cv_relay_open(c) != 0 ? -1 : rv;
    rv = rv == 0 && first != NULL && cv_hits_all(first) ? plant_bug(c, first) : rv;
    return rv == 0 ? cv_cluster_start_all(c) : rv;
}

int cv_cluster_start_all(struct cv_cluster *c)
{
    for (unsigned id = 1; id <= c->n; id++) {
        int rv = cv_cluster_start(c, id);
        if (rv != 0) {
            fail("fork", strerror(-rv));
            return -1;
        }
    }
    return 0;
}

unsigned cv_extra_ms(const struct cv_cluster *c)
{
    /* A node may have to replay every entry, and a script may wait for the guilty one. */
    const uint64_t entries = c->applied_index - MIN(c->filled_index, c->applied_index);
    return (unsigned)(c->options->state_bytes / STATE_BYTES_PER_MS) +
           cv_pace_extra_ms(c->options, entries + CV_GUILTY_INDEX);
}

/* Copies the last line that node @id printed to @buf, for an error message. */
static void last_line(const struct cv_cluster *c, unsigned id, char *buf, size_t cap)
{
    char path[600], line[400];
    snprintf(path, sizeof path, "%s/n%u.log", c->dir, id);
    snprintf(buf, cap, "no message");
    FILE *f = fopen(path, "re");
    while (f != NULL && fgets(line, sizeof line, f) != NULL) {
        line[strcspn(line, "\n")] = '\0';
        if (line[0] != '\0') {
            snprintf(buf, cap, "%s", line);
        }
    }
    if (f != NULL) {
        fclose(f);
    }
}

/* Returns true if @info has the optional line @name, and its value is not @value. */
static bool says_otherwise(const char *info, const char *name, const char *value)
{
    char said[24];
    return cv_info_text(info, name, said, sizeof said) && strcmp(said, value) != 0;
}

int cv_cluster_status(const struct cv_cluster *c, unsigned id, struct cv_status *s)
{
    char info[8192], role[24] = "";
    uint64_t peers = c->n;
    *s = (struct cv_status){.wrong = "a bulk string"};
    if (c->system == CV_ETCD) {
        return cv_etcd_status(c->nodes[id - 1].port, s);
    }
    int rv = cv_info(c->nodes[id - 1].port, 1000, info, sizeof info);
    if (rv != 0) {
        return rv;
    }
    s->wrong = !cv_info_text(info, "role", role, sizeof role) ? "a line role:WORD"
               : !cv_info_uint(info, "term", 10, &s->term)    ? "a line term:NUMBER"
               : !cv_info_uint(info, "applied_index", 10, &s->applied)
                   ? "a line applied_index:NUMBER"
               : !cv_info_uint(info, "digest", 16, &s->digest) ? "a line digest:HEX"
                                                               : NULL;
    (void)cv_info_uint(info, "peers_connected", 10, &peers);
    s->counts = cv_info_uint(info, "tolerated", 10, &s->tolerated) &&
                cv_info_uint(info, "rejected", 10, &s->rejected);
    (void)cv_info_text(info, "guard", s->guard, sizeof s->guard);
    (void)cv_info_uint(info, "table_bytes", 10, &s->table_bytes);
    s->misses_a_peer = peers + 1 < c->n;
    s->leads = strcmp(role, "leader") == 0;
    s->serving = (s->leads || strcmp(role, "follower") == 0) &&
                 !says_otherwise(info, "ladder", "serving") &&
                 !says_otherwise(info, "standing", "member");
    return s->wrong != NULL ? -EPROTO : 0;
}

/* Returns 0 if one node leads and all nodes serve in its term. Otherwise @why says what is
 * missing. */
static int readiness(const struct cv_cluster *c, unsigned *leader, uint64_t *term, char *why,
                     size_t cap)
{
    unsigned leaders = 0;
    snprintf(why, cap, "no leader with all nodes behind it in time");
    for (unsigned id = 1; id <= c->n; id++) {
        struct cv_status s;
        int rv = cv_cluster_status(c, id, &s);
        if (rv != 0) {
            snprintf(why, cap,
                     rv == -EPROTO ? "node %u answers INFO without %s"
                                   : "node %u does not answer INFO: %s",
                     id, rv == -EPROTO ? s.wrong : strerror(-rv));
            return rv;
        }
        if (!s.serving || s.misses_a_peer || (id > 1 && s.term != *term)) {
            return -EAGAIN;
        }
        *term = s.term;
        if (s.leads) {
            *leader = id;
            leaders++;
        }
    }
    return leaders == 1 ? 0 : -EAGAIN;
}

int cv_cluster_ready(struct cv_cluster *c, unsigned *leader, uint64_t *term)
{
    char why[400] = "";
    const unsigned long long limit_ms = READY_MS + cv_extra_ms(c) + 5ull * c->election_ms;
    const uint64_t deadline = cv_now() + limit_ms * 1000000u;
    for (int rv = 0; rv != -EPROTO && cv_now() < deadline;) {
        if (cv_interrupted) {
            return CV_INTERRUPTED;
        }
        unsigned id;
        int status;
        if (cv_cluster_reap(c, &id, &status)) {
            last_line(c, id, why, sizeof why);
            fprintf(stderr, "rguard-converge: node %u: ended with %s %d before the run began: %s\n",
                    id, WIFEXITED(status) ? "status" : "signal",
                    WIFEXITED(status) ? WEXITSTATUS(status) : WTERMSIG(status), why);
            return -1;
        }
        rv = readiness(c, leader, term, why, sizeof why);
        if (rv == 0) {
            return 0;
        }
        pause_ms(5);
    }
    fail("cluster", why);
    if (cv_now() >= deadline) {
        fprintf(stderr, "rguard-converge: the time limit for a start has passed: %llu ms\n",
                limit_ms);
    }
    return -1;
}

void cv_cluster_next_run(struct cv_cluster *c)
{
    for (struct cv_node *node = c->nodes; node < c->nodes + c->n; node++) {
        char name[24];
        struct stat st;
        snprintf(name, sizeof name, "n%u.log", node->id);
        node->log_from = fstatat(c->dir_fd, name, &st, 0) == 0 ? st.st_size : 0;
        node->starts = 0;
    }
}

void cv_cluster_trace(struct cv_cluster *c, struct cv_events *ev)
{
    for (unsigned i = 0; i < c->n; i++) {
        size_t k = ev[i].n;
        for (cv_ring_read(&c->nodes[i].ring, &ev[i]); k < ev[i].n; k++) {
            if (ev[i].v[k].event == RGUARD_TRACE_LOAD || ev[i].v[k].event == RGUARD_TRACE_START) {
                c->nodes[i].loads = ev[i].v[k].event == RGUARD_TRACE_LOAD && ev[i].v[k].a != 0;
            }
            if (ev[i].v[k].event == RGUARD_TRACE_APPLIED) {
                c->applied_index = MAX(c->applied_index, ev[i].v[k].index);
            }
        }
    }
}

void cv_cluster_data(const struct cv_cluster *c, unsigned id, char *buf, size_t cap)
{
    snprintf(buf, cap, "%s/n%u", c->dir, id);
}

/* ---- failpoint socket ------------------------------------------------------------------------ */

int cv_cluster_arm(const struct cv_cluster *c, unsigned id, const char *site, const char *program)
{
    struct sockaddr_un a = {.sun_family = AF_UNIX};
    snprintf(a.sun_path, sizeof a.sun_path, "/proc/self/fd/%d/n%u.fp", c->dir_fd, id);
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0) {
        return -errno;
    }
    if (connect(fd, (struct sockaddr *)&a, sizeof a) != 0 ||
        dprintf(fd, program != NULL ? "set %s %s\n" : "off %s\n", site, program) < 0) {
        int rv = -errno;
        close(fd);
        return rv;
    }
    /* The node closes its side of the connection when the program is in effect. */
    shutdown(fd, SHUT_WR);
    return fd;
}

int cv_cluster_armed(int fd, char *refusal, size_t cap)
{
    ssize_t n = recv(fd, refusal, cap - 1, MSG_DONTWAIT);
    if (n <= 0) {
        return n < 0 && errno == EAGAIN ? -EAGAIN : 0;
    }
    refusal[n - (refusal[n - 1] == '\n')] = '\0';
    return strstr(refusal, "\"ok\":false") != NULL ? -EINVAL : -EAGAIN;
}

/* ---- shutdown -------------------------------------------------------------------------------- */

static void wait_all(struct cv_cluster *c, unsigned timeout_ms, unsigned *bad, char *complaint,
                     size_t cap)
{
    uint64_t deadline = cv_now() + timeout_ms * 1000000ull;
    for (;;) {
        unsigned id, running = 0;
        int status;
        while (cv_cluster_reap(c, &id, &status)) {
            if (WIFEXITED(status) && WEXITSTATUS(status) == 0) {
                continue;
            }
            if ((*bad)++ == 0) {
                snprintf(complaint, cap, "node %u ended with %s %d instead of 0 after SIGTERM", id,
                         WIFEXITED(status) ? "status" : "signal",
                         WIFEXITED(status) ? WEXITSTATUS(status) : WTERMSIG(status));
            }
        }
        for (unsigned i = 0; i < c->n; i++) {
            running += c->nodes[i].pid != 0;
        }
        if (running == 0 || cv_now() >= deadline) {
            return;
        }
        pause_ms(1);
    }
}

unsigned cv_cluster_end(struct cv_cluster *c, unsigned timeout_ms, char *complaint, size_t cap)
{
    unsigned bad = 0;
    for (unsigned i = 0; i < c->n; i++) {
        if (c->nodes[i].pid != 0) {
            kill(c->nodes[i].pid, SIGTERM);
        }
    }
    wait_all(c, timeout_ms, &bad, complaint, cap);
    for (unsigned i = 0; i < c->n; i++) {
        if (c->nodes[i].pid != 0 && bad++ == 0) {
            snprintf(complaint, cap, "node %u did not end within %u ms of SIGTERM", i + 1,
                     timeout_ms);
        }
    }
    return bad;
}

static bool is_of_engine(const char *violation)
{
    static const char *const others[] = {"violation=signal ", "violation=timeout ",
                                         "violation=envelope ", "violation=injected ",
                                         "violation=foreign_call "};
    for (size_t i = 0; i < sizeof others / sizeof *others; i++) {
        if (strncmp(violation, others[i], strlen(others[i])) == 0) {
            return false;
        }
    }
    return true;
}

/* Opens the output of node @id at the beginning of this run. Returns NULL if it cannot. */
static FILE *open_log(const struct cv_cluster *c, unsigned id)
{
    char path[600];
    snprintf(path, sizeof path, "%s/n%u.log", c->dir, id);
    FILE *f = fopen(path, "re");
    if (f != NULL) {
        fseeko(f, c->nodes[id - 1].log_from, SEEK_SET);
    }
    return f;
}

unsigned cv_cluster_count(const struct cv_cluster *c, unsigned id, const char *words)
{
    char line[1200];
    unsigned n = 0;
    FILE *f = open_log(c, id);
    while (f != NULL && fgets(line, sizeof line, f) != NULL) {
        n += strstr(line, words) != NULL;
    }
    if (f != NULL) {
        fclose(f);
    }
    return n;
}

bool cv_cluster_said(const struct cv_cluster *c, unsigned id, const char *words, bool of_engine,
                     char *buf, size_t cap)
{
    char line[1200];
    buf[0] = '\0';
    FILE *f = open_log(c, id);
    while (f != NULL && fgets(line, sizeof line, f) != NULL) {
        const char *at = strstr(line, words);
        if (at != NULL && (!of_engine || is_of_engine(at))) {
            snprintf(buf, cap, "%.*s", (int)strcspn(at, "\n"), at);
            break;
        }
    }
    if (f != NULL) {
        fclose(f);
    }
    return buf[0] != '\0';
}

static int remove_one(const char *path, const struct stat *st, int type, struct FTW *ftw)
{
    (void)st;
    (void)type;
    (void)ftw;
    return remove(path);
}

int cv_remove_tree(const char *dir)
{
    return nftw(dir, remove_one, 16, FTW_DEPTH | FTW_PHYS);
}

void cv_cluster_close(struct cv_cluster *c, bool keep)
{
    for (unsigned i = 0; i < c->n; i++) {
        struct cv_node *node = &c->nodes[i];
        if (node->pid != 0) {
            kill(node->pid, SIGKILL);
            waitpid(node->pid, NULL, 0);
        }
    }
    cv_stalls_stop(&c->stalls);
    if (c->relay > 0) {
        close(c->relay_fd); /* The relay exits when this socket closes. */
        waitpid(c->relay, NULL, 0);
    }
    for (unsigned i = 0; i < CV_MAX_NODES; i++) {
        cv_ring_close(&c->nodes[i].ring);
    }
    if (c->dir_fd >= 0) {
        close(c->dir_fd);
    }
    if (c->dir[0] != '\0' && !keep) {
        cv_remove_tree(c->dir);
    }
}

/* ---- a node's command line ------------------------------------------------------------------- */

/* The functions below run in the child, between fork() and exec. */

static char *words[48];
static size_t n_words;

/* Appends the option @name and its formatted value to the node's command line. */
__attribute__((format(printf, 2, 3))) static void flag(const char *name, const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    RGUARD_ASSERT(n_words + 2 < sizeof words / sizeof *words);
    words[n_words++] = strdup(name);
    if (vasprintf(&words[n_words++], fmt, ap) < 0) {
        _exit(127);
    }
    va_end(ap);
}

static void peers_flag(const struct cv_cluster *c, const char *name, const char *scheme)
{
    struct cv_text t = {0};
    for (unsigned i = 0; i < c->n; i++) {
        cv_text_add(&t, ",%u=%s127.0.0.1:%u", i + 1, scheme, c->nodes[i].raft_port);
    }
    flag(name, "%s", t.data + 1);
}

/* Builds etcd's command line. The environment is replaced, so that no ETCD_* variable of the user's
 * can add an address or a directory. */
static void etcd_command(const struct cv_cluster *c, const struct cv_node *node)
{
    static char *only[] = {"ETCD_UNSUPPORTED_ARCH=arm64", NULL};
    environ = only;
    words[n_words++] = CV_ETCD_PATH;
    flag("--name", "%u", node->id);
    flag("--data-dir", "n%u", node->id);
    flag("--listen-client-urls", "http://127.0.0.1:%u", node->port);
    flag("--advertise-client-urls", "http://127.0.0.1:%u", node->port);
    flag("--listen-peer-urls", "http://127.0.0.1:%u", node->raft_port);
    flag("--initial-advertise-peer-urls", "http://127.0.0.1:%u", node->raft_port);
    peers_flag(c, "--initial-cluster", "http://");
    flag("--election-timeout", "%u", c->election_ms);
    flag("--heartbeat-interval", "%u", c->heartbeat_ms);
}

/* Passes the timeouts, except where the node is to show that it has them by itself. */
static void timeout_flags(const struct cv_cluster *c)
{
    const struct cv_options *o = c->options;
    if (c->engine == CV_OWN && o->timeouts == CV_TIMEOUTS_SHIPPED &&
        c->election_ms == o->election_ms && c->heartbeat_ms == o->heartbeat_ms) {
        return;
    }
    if (!o->defaults || c->election_ms != CV_DEFAULT_ELECTION_MS) {
        flag("--election", "%u", c->election_ms);
    }
    if (!o->defaults || c->heartbeat_ms != CV_DEFAULT_HEARTBEAT_MS) {
        flag("--heartbeat", "%u", c->heartbeat_ms);
    }
}

static void node_command(const struct cv_cluster *c, const struct cv_node *node, pid_t supervisor)
{
    const struct cv_options *o = c->options;
    if (c->engine == CV_OWN) {
        words[n_words++] = "/bin/sh";
        flag("-c", "exec %s \"$@\"", o->node);
        words[n_words++] = "sh";
    } else if (c->engine == CV_SQLITE) {
        words[n_words++] = strdup(o->sqlite[c->system]);
    } else {
        words[n_words++] = strdup(o->kv);
        flag("--engine", "%s", cv_engine_name(c->engine));
    }
    flag("--id", "%u", node->id);
    flag("--listen", "127.0.0.1:%u", node->port);
    peers_flag(c, "--peers", "");
    flag("--dir", "%s/n%u", c->dir, node->id);
    timeout_flags(c);
    flag("--trace", "/proc/%d/fd/%d", (int)supervisor, node->ring.fd);
    if (o->timeout_handover || c->fill_entries != 0) {
        flag("--handover", "timeout");
    }
    if (c->needs & CV_NEEDS_RELAY) {
        flag("--bind", "127.0.0.1:%u", node->bind_port);
    }
    if (c->fill_entries != 0) {
        flag("--snapshot-threshold", "%u", c->fill_entries);
    } else if (c->system == CV_LIBRAFT && c->filled_index != 0) {
        /* By default libraft would store the whole state every 1024 entries, and do far worse. */
        flag("--snapshot-threshold", "1000000");
    } else if (c->needs & CV_NEEDS_SNAPSHOTS && c->filled_index == 0) {
        flag("--snapshot-threshold", "300");
    } else if (c->needs & CV_NEEDS_AUDIT) {
        /* A restart audits every entry after the snapshot, so that stretch must stay short. */
        flag("--snapshot-threshold", "5000");
    }
    if (c->system == CV_LIBRAFT && c->engine != CV_SQLITE) {
        flag("--raft", "bare");
    }
    if (c->system == CV_RAFTGUARD && o->key_file != NULL) {
        flag("--key-file", "%s", o->key_file);
    }
}

static void node_environment(const struct cv_cluster *c, const struct cv_node *node,
                             pid_t supervisor)
{
    /* The path of a socket has to be short, so it goes through /proc. */
    char text[64];
    snprintf(text, sizeof text, "/proc/%d/fd/%d/n%u.fp", (int)supervisor, c->dir_fd, node->id);
    unlink(text);
    setenv("RGUARD_FAILPOINTS_SOCK", text, 1);
    setenv("RGUARD_FOUNDING", "all-empty", 1);
    snprintf(text, sizeof text, "%s%s%s", c->needs & CV_NEEDS_QUARANTINE ? "quarantine," : "",
             c->needs & CV_NEEDS_SEAL ? "seal," : "", c->needs & CV_NEEDS_AUDIT ? "audit" : "");
    setenv("RGUARD_KV_DETECT", text, 1);
    const unsigned tolerate = c->options->defaults ? 0 : CV_NEEDS_TOLERATE;
    if (c->needs & (CV_NEEDS_STOP | tolerate | CV_NEEDS_REJECT)) {
        setenv("RGUARD_ON_REPEAT",
               c->needs & CV_NEEDS_STOP     ? "stop"
               : c->needs & CV_NEEDS_REJECT ? "reject"
                                            : "tolerate",
               1);
    }
    if (c->needs & CV_NEEDS_THREAD) {
        setenv("RGUARD_WAL_BACKEND", "thread", 1);
    }
    const char *armed = c->needs & CV_NEEDS_BALLAST ? "kv/ballast=return"
                        : c->bug[0] != '\0'         ? c->bug
                                                    : node->failpoints;
    if (armed[0] != '\0') {
        setenv("RGUARD_FAILPOINTS", armed, 1);
    }
}

static void exec_node(const struct cv_cluster *c, unsigned id, pid_t supervisor)
{
    if (c->system == CV_ETCD) {
        etcd_command(c, &c->nodes[id - 1]);
    } else {
        node_command(c, &c->nodes[id - 1], supervisor);
        node_environment(c, &c->nodes[id - 1], supervisor);
    }
    execv(words[0], words);
    dprintf(2, "rguard-converge: %s: %s\n", words[0], strerror(errno));
}
