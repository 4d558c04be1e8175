/* SPDX-License-Identifier: Apache-2.0 */
/* Gives a new cluster of SQLite the state that --state asks for.
 *
 *     start -> insert rows -> write a little, until each node has a snapshot -> SIGTERM
 *
 * The nodes of the fill have a snapshot threshold, a long election timeout and no handover. The
 * nodes that are measured start from their directories, and have none of these settings. Every
 * command can be sent twice without harm, so an election during the fill only costs time. */
#include <err.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "cluster.h"
#include "reply.h"

/* A row has a text of 1000 bytes. Four rows share a page, so each takes this many bytes. */
#define ROW_BYTES        1024u
#define ROWS_PER_COMMAND 2048u
/* The snapshot threshold allows for this many entries of elections and repeated commands. */
#define SPARE_ENTRIES 16u
/* The fill gets this many ms, and five times what a recovery may spend on the state. */
#define FILL_MS 60000u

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
    int rv = 0;
    for (unsigned id = 1; id <= c->n; id++) {
        while (rv == 0 && cv_snapshot_bytes(c, id) < c->options->state_bytes) {
            usleep(MIN(c->election_ms / 8, 200) * 1000);
            rv = execute(f, "DELETE FROM fill WHERE n = 0");
        }
    }
    return rv;
}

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
    }
    return 0;
}

int cv_fill(struct cv_cluster *c)
{
    const uint64_t rows = howmany(c->options->state_bytes, ROW_BYTES);
    const unsigned election_ms = c->election_ms;
    struct fill f = {c, .deadline = cv_now() + (FILL_MS + 5ull * cv_state_ms(c)) * 1000000u};
    /* The example copies its state on the loop to take a snapshot, at about a megabyte a ms. */
    c->election_ms += (unsigned)(c->options->state_bytes >> 20);
    c->fill_entries = (unsigned)howmany(rows, ROWS_PER_COMMAND) + SPARE_ENTRIES;
    int rv = cv_cluster_start_all(c);
    rv = rv == 0 ? insert_rows(&f, rows) : rv;
    rv = rv == 0 ? await_snapshots(&f) : rv;
    rv = rv == 0 ? finish(&f) : rv;
    c->election_ms = election_ms;
    c->fill_entries = 0;
    return rv;
}
