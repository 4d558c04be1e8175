/* SPDX-License-Identifier: Apache-2.0 */

/* Finds the leader and has it change the members.
 *
 *     list at the leader -> the change -+- OK, ERR: done, refused
 *             ^                         +- UNKNOWN, or no reply -> list: finished or undone
 *             +-------------------------+- BUSY, MOVED, CLUSTERDOWN
 *
 * Invariant: a change is sent again only after a reply that says it was not carried out. The list
 * comes first because it tells whom to ask when the leader dies. */

#include "admin.h"

#include "raftlog/tool/kv/support/options.h"

#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define PAUSE_MS 50
#define DELAY_MS 2000 /* After this time the user is told why a list has not come. */
#define BRIEF_MS 1000 /* A node gets this long for an answer that the command can do without. */
#define MOVED    "MOVED 0 "

int kv_admin_add_node(struct kv_admin *e, const char *address)
{
    char unused[ADDRESS_CAP];
    for (unsigned i = 0; i < e->n_nodes; i++) {
        if (strcmp(e->nodes[i], address) == 0) {
            return (int)i;
        }
    }
    if (e->n_nodes == KV_MAX_NODES || strlen(address) >= ADDRESS_CAP ||
        !address_normalize(address, unused)) {
        return -1;
    }
    memmove(e->nodes[e->n_nodes], address, strlen(address) + 1);
    return (int)e->n_nodes++;
}

/* ---- finding the leader ---------------------------------------------------------------------- */

static bool is_transient(const struct kv_conn *conn)
{
    return kv_conn_reply_starts(conn, MOVED) || kv_conn_reply_starts(conn, "CLUSTERDOWN") ||
           kv_conn_reply_starts(conn, "BUSY");
}

/* Remembers why the last try failed. After the deadline the earlier reason is kept, because a reply
 * that was cut short says less. */
static void note_error(struct kv_admin *e, const char *what)
{
    char text[sizeof e->last_error];
    if (e->last_error[0] == '\0' || kv_now_ms() < e->conn.deadline_ms) {
        snprintf(text, sizeof text, "%.*s: %.500s", ADDRESS_CAP, e->nodes[e->at], what);
        memcpy(e->last_error, text, sizeof text);
    }
}

/* Notes the error and sleeps briefly. Returns false, after reporting a timeout, if the time is
 * up. */
static bool pause_before_retry(struct kv_admin *e, const char *last_error)
{
    note_error(e, last_error);
    usleep(PAUSE_MS * 1000);
    if (kv_now_ms() + PAUSE_MS < e->conn.deadline_ms) {
        return true;
    }
    (void)log_complain(EXIT_TIMEOUT, "timed out", e->last_error);
    return false;
}

static void try_next_node(struct kv_admin *e)
{
    int hint = kv_conn_reply_starts(&e->conn, MOVED)
                   ? kv_admin_add_node(e, e->conn.text + strlen(MOVED))
                   : -1;
    e->at = hint >= 0 ? (unsigned)hint : ++e->turn % e->n_nodes;
    kv_conn_close(&e->conn);
}

static int take_member_list(struct kv_admin *e)
{
    if (!kv_member_list_parse(e->conn.text, &e->members)) {
        return log_complain(EXIT_FAILURE, e->nodes[e->at], "its reply is no list of members");
    }
    for (unsigned i = 0; i < e->members.n; i++) {
        (void)kv_admin_add_node(e, e->members.all[i].announce);
    }
    return 0;
}

int kv_admin_list(struct kv_admin *e, bool local)
{
    struct kv_conn *conn = &e->conn;
    const uint64_t began_ms = kv_now_ms();
    for (;; try_next_node(e)) {
        enum kv_reply reply = conn->bio != NULL ? KV_REPLY_OK : kv_conn_open(conn, e->nodes[e->at]);
        if (reply == KV_REPLY_OK) {
            reply = kv_conn_ask(conn, local ? "list local" : "list");
        }
        if (reply == KV_REPLY_OK) {
            return take_member_list(e);
        }
        if (reply != KV_REPLY_NONE && !is_transient(conn)) {
            return log_complain(EXIT_FAILURE, e->nodes[e->at], conn->text);
        }
        if (!pause_before_retry(e, conn->text)) {
            return EXIT_TIMEOUT;
        }
        if (e->on_delay != NULL && kv_now_ms() - began_ms >= DELAY_MS) {
            e->on_delay(e);
            e->on_delay = NULL;
        }
    }
}

bool kv_admin_glance(struct kv_admin *e)
{
    struct kv_conn conn = e->conn;
    bool listed = false;
    conn.bio = NULL;
    for (unsigned i = 0; i < e->n_nodes && !listed && kv_now_ms() < e->conn.deadline_ms; i++) {
        conn.deadline_ms = kv_now_ms() + BRIEF_MS;
        listed = kv_conn_open(&conn, e->nodes[i]) == KV_REPLY_OK &&
                 kv_conn_ask(&conn, "list local") == KV_REPLY_OK &&
                 kv_member_list_parse(conn.text, &e->members) && e->members.n > 0;
        kv_conn_close(&conn);
    }
    return listed;
}

/* ---- the members' own states ----------------------------------------------------------------- */

struct question
{
    struct kv_conn conn;
    struct kv_member *member;
    pthread_t thread;
    bool started;
    bool is_silent; /* The member has accepted the connection, and not answered in time. */
};

/* The state stays empty if the member replies with an error. */
static void *ask_state(void *question)
{
    struct question *q = question;
    const char *word = q->conn.text;
    if (kv_conn_open(&q->conn, q->member->announce) == KV_REPLY_OK &&
        kv_conn_ask(&q->conn, "state") == KV_REPLY_OK && strlen(word) < sizeof q->member->state &&
        word[strspn(word, "abcdefghijklmnopqrstuvwxyz_")] == '\0') {
        strcpy(q->member->state, word);
    }
    q->is_silent = kv_conn_reply_starts(&q->conn, "no answer");
    kv_conn_close(&q->conn);
    return NULL;
}

void kv_admin_ask_states(struct kv_admin *e)
{
    static struct question questions[RGUARD_MAX_MEMBERS];
    bool led = false; /* A leader knows better than this tool whether a member answers. */
    for (unsigned i = 0; i < e->members.n; i++) {
        struct question *q = &questions[i];
        *q = (struct question){.conn = e->conn, .member = &e->members.all[i]};
        led = led || q->member->leads;
        q->conn.bio = NULL;
        q->conn.deadline_ms = kv_now_ms() + BRIEF_MS;
        q->started = strcmp(q->member->announce, "-") != 0 &&
                     pthread_create(&q->thread, NULL, ask_state, q) == 0;
    }
    for (unsigned i = 0; i < e->members.n; i++) {
        if (questions[i].started) {
            pthread_join(questions[i].thread, NULL);
        }
        if (questions[i].is_silent && !led) {
            strcpy(e->members.all[i].state, "hung");
        }
    }
}

/* ---- changing -------------------------------------------------------------------------------- */

/* Sends a change until a leader accepts or refuses it. Returns an exit code. The caller has to
 * explain EXIT_UNKNOWN. */
static int submit(struct kv_admin *e, const char *words)
{
    struct kv_conn *conn = &e->conn;
    do {
        int code = kv_admin_list(e, false);
        if (code != 0) {
            return code;
        }
        conn->deadline_ms += 1000; /* A reply that is a little late is better than none. */
        enum kv_reply reply = kv_conn_ask(conn, words);
        conn->deadline_ms -= 1000;
        if (reply == KV_REPLY_OK) {
            return 0;
        }
        if (reply != KV_REPLY_ERROR || kv_conn_reply_starts(conn, "UNKNOWN")) {
            return EXIT_UNKNOWN;
        }
        if (!is_transient(conn)) {
            return log_complain(EXIT_REFUSED, "refused",
                                conn->text + (kv_conn_reply_starts(conn, "ERR ") ? 4 : 0));
        }
    } while (pause_before_retry(e, conn->text));
    return EXIT_TIMEOUT;
}

/* Fetches the list until it comes from a leader with no change under way. Returns false if that
 * fails or times out. */
static bool await_no_change(struct kv_admin *e)
{
    try_next_node(e);
    while (kv_admin_list(e, false) == 0) {
        if (!e->members.changing) {
            return true;
        }
        if (!pause_before_retry(e, "a change is still under way")) {
            break;
        }
    }
    return false;
}

static int find_outcome(struct kv_admin *e, const struct kv_change *change)
{
    (void)log_complain(0, change->text, "the leader has not confirmed it; asking the next one");
    if (!await_no_change(e)) {
        return log_complain(EXIT_UNKNOWN, change->text, "the outcome is not known; see the list");
    }
    if (kv_member_list_shows(&e->members, &change->what)) {
        return 0;
    }
    return log_complain(EXIT_UNDONE, change->text,
                        "undone by the next leader; nothing has changed");
}

int kv_admin_change(struct kv_admin *e, const struct kv_change *change)
{
    const char *outcome = "done";
    int code = submit(e, change->text);
    if (code == EXIT_UNKNOWN) {
        outcome = "finished by the next leader";
        code = find_outcome(e, change);
    }
    if (code == 0) {
        printf("%s: %s\n", change->text, outcome);
    }
    return code;
}
