/* SPDX-License-Identifier: Apache-2.0 */
/* Gives a new cluster the state that --state asks for.
 *
 *     SQLite   start -> insert rows -> write a little, until each node has a snapshot -> SIGTERM
 *     --node   start -> SET -> ask for snapshots -> SET more, until they are large enough -> SIGTERM
 *
 * That is done once for each program. Later clusters get a copy of the directories, and the same
 * ports, since the directories name them.
 *
 * The nodes of the fill have a long election timeout. Those of SQLite also have a snapshot threshold
 * and no handover. The nodes that are measured start from their directories, and have none of these
 * settings. Every command can be sent twice without harm, so an election during the fill only costs
 * time. */
#include <dirent.h>
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <poll.h>
#include <raftguard/error.h>
#include <spawn.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "cluster.h"
#include "load.h"
#include "reply.h"

/* A row has a text of 1000 bytes. Four rows share a page, so each takes this many bytes. */
#define ROW_BYTES        1024u
#define ROWS_PER_COMMAND 2048u
/* The snapshot threshold allows for this many entries of elections and repeated commands. */
#define SPARE_ENTRIES 16u
/* The fill gets this many ms, and five times what a recovery may spend on the state. */
#define FILL_MS 60000u
/* A program of --node gets at most this many writes at once. */
#define SETS_AT_ONCE 512u

/* This is what the last fill has left: for SQLite with each system, and then for --node. */
#define FILLED_OWN (CV_LIBRAFT + 1)
static struct filled
{
    /* The copy of the nodes' directories lies here. It is "" if there is none. */
    char dir[520];
    uint64_t index;
    struct cv_node nodes[CV_MAX_NODES];
} filled[FILLED_OWN + 1];

struct fill
{
    struct cv_cluster *cluster;
    uint64_t deadline;
    /* This node is taken to lead. It is 0 if the leader has to be looked for. */
    unsigned leader;
    /* This is the reason why the last command has failed, or "". */
    char failure[200];
};

/* Sends @sql to the leader once. Returns true if it was applied without an error. */
static bool try_command(struct fill *f, const char *sql)
{
    struct cv_conn conn;
    struct resp_reply r = {0};
    int rv = cv_conn_open(&conn, f->cluster->nodes[f->leader - 1].port);
    rv = rv == 0 ? cv_conn_ask(&conn, (const char *[]){"EXECUTE", sql, NULL}) : rv;
    rv = rv == 0 ? cv_conn_reply(&conn, f->deadline, &r) : rv;
    const bool applied = rv == 0 && r.type == ':';
    if (rv != 0) {
        snprintf(f->failure, sizeof f->failure, "%s", strerror(-rv));
    } else {
        snprintf(f->failure, sizeof f->failure, "%.*s", applied ? 0 : (int)r.len, r.text);
    }
    cv_conn_close(&conn);
    return applied;
}

/* Has @sql applied at least once. Returns 0, CV_INTERRUPTED, or -1 after a message. */
static int execute(struct fill *f, const char *sql)
{
    while (!cv_interrupted && cv_now() < f->deadline) {
        uint64_t term = 0;
        const int rv = f->leader == 0 ? cv_cluster_ready(f->cluster, &f->leader, &term) : 0;
        if (rv != 0 || try_command(f, sql)) {
            return rv;
        }
        f->leader = 0;
    }
    if (cv_interrupted) {
        return CV_INTERRUPTED;
    }
    warnx("--state: the nodes did not store a snapshot of that size in time%s%s",
          f->failure[0] != '\0' ? ": " : "", f->failure);
    return -1;
}

static int insert_rows(struct fill *f, uint64_t rows)
{
    int rv = execute(f, "CREATE TABLE IF NOT EXISTS fill(n INTEGER PRIMARY KEY, text TEXT)");
    for (uint64_t done = 0; rv == 0 && done < rows; done += ROWS_PER_COMMAND) {
        char sql[200];
        snprintf(sql, sizeof sql,
                 "WITH RECURSIVE r(n) AS (SELECT %" PRIu64
                 " UNION ALL SELECT n + 1 FROM r"
                 " WHERE n < %" PRIu64 ") REPLACE INTO fill SELECT n, printf('%%01000d', n) FROM r",
                 done + 1, MIN(done + ROWS_PER_COMMAND, rows));
        rv = execute(f, sql);
    }
    return rv;
}

/* Appends entries that change nothing, until each node has stored a snapshot of the whole state.
 * They come slowly, so that the log after the snapshot stays short. */
static int await_snapshots(struct fill *f)
{
    const struct cv_cluster *c = f->cluster;
    /* libraft compresses a snapshot, so its size says nothing. */
    const uint64_t least = c->system == CV_LIBRAFT ? 1 : c->options->state_bytes;
    int rv = 0;
    for (unsigned id = 1; id <= c->n; id++) {
        while (rv == 0 && cv_snapshot_bytes(c, id) < least) {
            usleep(MIN(c->election_ms / 8, 200) * 1000);
            rv = execute(f, "DELETE FROM fill WHERE n = 0");
        }
    }
    return rv;
}

/* ---- the program of --node ------------------------------------------------------------------- */

static void renew_deadline(struct fill *f)
{
    f->deadline = cv_now() + (FILL_MS + 5ull * cv_extra_ms(f->cluster)) * 1000000u;
}

/* Sends @n writes at once to the leader, numbered from @first. Returns how many were acknowledged
 * before the first error. With @has_table the engine gets neither key nor value, so both are short. */
static unsigned try_sets(struct fill *f, uint64_t first, unsigned n, bool has_table)
{
    struct resp_out all = {0};
    struct cv_conn conn;
    struct resp_reply r = {0};
    char key[40] = "f", value[72] = "f";
    for (uint64_t i = first; i < first + n; i++) {
        if (!has_table) { /* No run has the number 0. */
            cv_load_key(key, sizeof key, 0, (uint32_t)i);
            cv_load_value(value, sizeof value, 0, (uint32_t)i);
        }
        resp_command(&all, (const char *[]){"SET", key, value, NULL});
    }
    int rv = cv_conn_open(&conn, f->cluster->nodes[f->leader - 1].port);
    rv = rv != 0 ? rv : all.failed ? -ENOMEM : cv_conn_send(&conn, all.data, all.len);
    unsigned acked = 0;
    while (rv == 0 && acked < n && (rv = cv_conn_reply(&conn, f->deadline, &r)) == 0 &&
           r.type == '+') {
        acked++;
    }
    snprintf(f->failure, sizeof f->failure, "%.*s", rv != 0 ? 100 : (int)r.len,
             rv != 0 ? strerror(-rv) : r.text);
    cv_conn_close(&conn);
    resp_out_free(&all);
    return acked;
}

/* Writes until *@done has reached @goal, for as long as there is progress. */
static int set_until(struct fill *f, uint64_t *done, uint64_t goal, bool has_table)
{
    const unsigned at_once = cv_pace_at_once(f->cluster->options->write_us / 4, SETS_AT_ONCE);
    while (*done < goal && !cv_interrupted && cv_now() < f->deadline) {
        uint64_t term = 0;
        const int rv = f->leader == 0 ? cv_cluster_ready(f->cluster, &f->leader, &term) : 0;
        if (rv != 0) {
            return rv;
        }
        const unsigned n = (unsigned)MIN(at_once, goal - *done);
        const unsigned acked = try_sets(f, *done, n, has_table);
        *done += acked;
        f->leader = acked == n ? f->leader : 0;
        if (acked != 0) {
            renew_deadline(f);
        } else {
            poll(NULL, 0, 10);
        }
    }
    if (*done < goal && !cv_interrupted) {
        warnx("--state: the nodes take no more than %" PRIu64 " writes: %s", *done, f->failure);
    }
    return cv_interrupted ? CV_INTERRUPTED : *done < goal ? -1 : 0;
}

/* Has node @id store a snapshot of all that it has applied. Returns false if it does not. */
static bool take_snapshot(struct fill *f, unsigned id)
{
    struct cv_ring *ring = &f->cluster->nodes[id - 1].ring;
    struct cv_events ev = {0};
    const uint64_t asked = cv_now();
    const int fd = cv_cluster_arm(f->cluster, id, "raftlog/snapshot.request", "1*return");
    int status = fd < 0 ? fd : -ETIMEDOUT;
    for (bool is_over = fd < 0; !is_over && !cv_interrupted && cv_now() < f->deadline; ev.n = 0) {
        poll(NULL, 0, 2);
        cv_ring_read(ring, &ev);
        for (size_t i = 0; i < ev.n; i++) {
            if (ev.v[i].event == RGUARD_TRACE_SNAPSHOT && ev.v[i].ns > asked) {
                status = -(int)ev.v[i].a;
                is_over = true;
            }
        }
    }
    if (fd >= 0) {
        close(fd);
    }
    cv_events_free(&ev);
    if (status != 0 && !cv_interrupted) {
        warnx("--state: node %u has stored no snapshot: %s", id, rguard_strerror(status));
    }
    return status == 0;
}

/* Has every node store a snapshot of the whole state. Sets *@bytes to the engine's share of the
 * smallest one, and *@has_table to whether the test library has a share too. */
static int weigh(struct fill *f, uint64_t *bytes, bool *has_table)
{
    struct cv_cluster *c = f->cluster;
    struct cv_status s;
    (void)cv_cluster_status(c, f->leader, &s);
    const uint64_t last = s.applied;
    *bytes = UINT64_MAX;
    for (unsigned id = 1; id <= c->n; id++) {
        renew_deadline(f);
        while ((cv_cluster_status(c, id, &s) != 0 || s.applied < last) && !cv_interrupted &&
               cv_now() < f->deadline) {
            poll(NULL, 0, 2);
        }
        if (!take_snapshot(f, id)) {
            return cv_interrupted ? CV_INTERRUPTED : -1;
        }
        const uint64_t whole = cv_snapshot_whole_bytes(c, id);
        *bytes = MIN(*bytes, whole - MIN(s.table_bytes, whole));
        *has_table = s.table_bytes != 0;
        c->filled_index = MAX(c->filled_index, s.applied);
    }
    return 0;
}

/* Nobody knows how much a write adds to the state, so each round of writes is weighed. It aims a
 * little beyond the size, but has at most eight times as many writes as all earlier rounds. */
static int fill_own(struct fill *f)
{
    const uint64_t wanted = f->cluster->options->state_bytes;
    uint64_t done = 0, bytes = 0, most = 0, grown_at = 0;
    bool has_table = false;
    for (uint64_t goal = 1; bytes < wanted;) {
        int rv = set_until(f, &done, goal, has_table);
        rv = rv == 0 ? weigh(f, &bytes, &has_table) : rv;
        if (rv != 0) {
            return rv;
        }
        fprintf(stderr, "--state: %" PRIu64 " bytes after %" PRIu64 " writes\n", bytes, done);
        grown_at = bytes > most + most / 8 ? done : grown_at;
        most = grown_at == done ? bytes : most;
        if (bytes < wanted && done > 8 * MAX(grown_at, 1000)) {
            warnx("--state: the engine's snapshots do not grow with further writes");
            return -1;
        }
        const double growth = 1.02 * (double)wanted / (double)MAX(bytes, 1);
        goal = MAX((uint64_t)((double)done * MIN(growth, 9)), done + 16);
    }
    return 0;
}

/* ---- both ------------------------------------------------------------------------------------ */

/* Ends the nodes, and notes the last entry that they have applied. */
static int finish(struct fill *f)
{
    struct cv_cluster *c = f->cluster;
    char complaint[120];
    if (cv_cluster_end(c, FILL_MS, complaint, sizeof complaint) != 0) {
        warnx("--state: %s", complaint);
        return -1;
    }
    /* The trace records of the fill are no evidence of a run, so they are dropped. */
    for (struct cv_node *node = c->nodes; node < c->nodes + c->n; node++) {
        struct cv_events ev = {0};
        cv_ring_read(&node->ring, &ev);
        for (size_t i = 0; i < ev.n; i++) {
            if (ev.v[i].event == RGUARD_TRACE_APPLIED) {
                c->filled_index = MAX(c->filled_index, ev.v[i].index);
            }
        }
        cv_events_free(&ev);
        node->ring.lost = 0;
    }
    return 0;
}

static int fill_anew(struct cv_cluster *c)
{
    const uint64_t rows = howmany(c->options->state_bytes, ROW_BYTES);
    const unsigned election_ms = c->election_ms, needs = c->needs;
    struct fill f = {.cluster = c};
    renew_deadline(&f);
    /* The example copies its state on the loop to take a snapshot, at about a megabyte a ms. */
    c->election_ms += (unsigned)(c->options->state_bytes >> 20);
    c->fill_entries =
        c->engine == CV_OWN ? 0 : (unsigned)howmany(rows, ROWS_PER_COMMAND) + SPARE_ENTRIES;
    c->needs = 0;
    int rv = cv_cluster_start_all(c);
    if (c->engine == CV_OWN) {
        rv = rv == 0 ? fill_own(&f) : rv;
    } else {
        rv = rv == 0 ? insert_rows(&f, rows) : rv;
        rv = rv == 0 ? await_snapshots(&f) : rv;
    }
    rv = rv == 0 ? finish(&f) : rv;
    c->election_ms = election_ms;
    c->needs = needs;
    c->fill_entries = 0;
    return rv;
}

/* ---- copies ---------------------------------------------------------------------------------- */

/* Copies the file @name durably, so that no run waits for that. Returns false with errno set. */
static bool copy_file(int from, int to, const char *name)
{
    const int in = openat(from, name, O_RDONLY | O_CLOEXEC);
    if (in < 0) {
        return false;
    }
    const int out = openat(to, name, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    ssize_t n = out < 0 ? -1 : 1;
    while (n > 0) {
        n = sendfile(out, in, NULL, 1 << 30);
    }
    const bool copied = n == 0 && fsync(out) == 0;
    if (out >= 0) {
        close(out);
    }
    close(in);
    return copied;
}

/* Copies the directory @source into @to, with whatever an engine may keep there: folders, holes, and
 * links to the files of snapshots. The copy is durable, so that no run waits for that. */
static bool copy_tree(const char *source, const char *to)
{
    const char *words[] = {"sh",   "-c", "cp -a -- \"$0\" \"$1\" && sync -f -- \"$1\"",
                           source, to,   NULL};
    pid_t pid;
    int status = -1;
    errno = posix_spawn(&pid, "/bin/sh", NULL, NULL, (char **)(uintptr_t)words, environ);
    while (errno == 0 && waitpid(pid, &status, 0) < 0 && errno == EINTR) {
        errno = 0;
    }
    return status == 0;
}

/* Copies the nodes' directories from the folder @from to @to. No node changes a snapshot, so those
 * are only linked, unless the run may damage one. Returns 0, or -1 after a message. */
static int copy_nodes(const struct cv_cluster *c, const char *from, const char *to)
{
    bool copied = true;
    for (unsigned id = 1; id <= c->n && copied; id++) {
        char source[600], target[600];
        snprintf(source, sizeof source, "%s/n%u", from, id);
        snprintf(target, sizeof target, "%s/n%u", to, id);
        if (c->engine == CV_OWN) {
            copied = copy_tree(source, to);
            continue;
        }
        (void)mkdir(target, 0700);
        DIR *in = opendir(source);
        const int out = open(target, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
        copied = in != NULL && out >= 0;
        for (const struct dirent *e; copied && (e = readdir(in)) != NULL;) {
            const bool shares = !(c->needs & CV_NEEDS_SNAPSHOTS) &&
                                strncmp(e->d_name, "snapshot-", strlen("snapshot-")) == 0;
            copied = e->d_name[0] == '.' ||
                     (shares && linkat(dirfd(in), e->d_name, out, e->d_name, 0) == 0) ||
                     copy_file(dirfd(in), out, e->d_name);
        }
        if (!copied) {
            warn("--state: %s cannot be copied to %s", source, target);
        }
        if (in != NULL) {
            closedir(in);
        }
        if (out >= 0) {
            close(out);
        }
    }
    return copied ? 0 : -1;
}

static void forget(struct filled *f)
{
    if (f->dir[0] != '\0') {
        cv_remove_tree(f->dir);
    }
    f->dir[0] = '\0';
}

void cv_fill_forget(void)
{
    for (size_t i = 0; i <= FILLED_OWN; i++) {
        forget(&filled[i]);
    }
}

/* Returns true if @f has a copy, and no other program has taken one of its ports meanwhile. */
static bool is_usable(const struct filled *f, unsigned nodes)
{
    bool usable = f->dir[0] != '\0';
    for (const struct cv_node *n = f->nodes; usable && n < f->nodes + nodes; n++) {
        usable = cv_port_is_free(n->port) && cv_port_is_free(n->raft_port) &&
                 cv_port_is_free(n->bind_port);
    }
    return usable;
}

int cv_fill(struct cv_cluster *c)
{
    struct filled *f = &filled[c->engine == CV_OWN ? FILLED_OWN : c->system];
    if (is_usable(f, c->n)) {
        for (unsigned i = 0; i < c->n; i++) {
            c->nodes[i].port = f->nodes[i].port;
            c->nodes[i].raft_port = f->nodes[i].raft_port;
            c->nodes[i].bind_port = f->nodes[i].bind_port;
        }
        c->filled_index = f->index;
        return copy_nodes(c, f->dir, c->dir);
    }
    forget(f);
    const int rv = fill_anew(c);
    if (rv != 0) {
        return rv;
    }
    f->index = c->filled_index;
    memcpy(f->nodes, c->nodes, sizeof f->nodes);
    snprintf(f->dir, sizeof f->dir, "%s-filled", c->dir);
    (void)mkdir(f->dir, 0700);
    return copy_nodes(c, c->dir, f->dir);
}
