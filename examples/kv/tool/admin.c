/* SPDX-License-Identifier: Apache-2.0 */

/*     list at the leader -> the change -+- OK, ERR: done, refused
 *             ^                         +- UNKNOWN, or no reply -> list: finished or undone
 *             +-------------------------+- BUSY, MOVED, CLUSTERDOWN
 *
 * Invariant: a change is sent again only after a reply that says it was not carried out. The list
 * comes first because it tells whom to ask when the leader dies. */

#include "admin.h"

#include "examples/kv/support/options.h"

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define PAUSE_MS 50
#define MOVED    "MOVED 0 "

int kv_errand_learn(struct kv_errand *e, const char *address)
{
    char unused[KV_ADDRESS_CAP];
    for (unsigned i = 0; i < e->n_nodes; i++) {
        if (strcmp(e->nodes[i], address) == 0) {
            return (int)i;
        }
    }
    if (e->n_nodes == KV_MAX_NODES || strlen(address) >= KV_ADDRESS_CAP ||
        !kv_address(address, unused)) {
        return -1;
    }
    memmove(e->nodes[e->n_nodes], address, strlen(address) + 1);
    return (int)e->n_nodes++;
}

/* ---- finding the leader ---------------------------------------------------------------------- */

static bool is_passing(const struct kv_link *link)
{
    return kv_link_says(link, MOVED) || kv_link_says(link, "CLUSTERDOWN") ||
           kv_link_says(link, "BUSY");
}

/* A reply that the deadline has cut short says less than the one before it. */
static void note_obstacle(struct kv_errand *e, const char *what)
{
    char text[sizeof e->obstacle];
    if (e->obstacle[0] == '\0' || kv_now_ms() < e->link.deadline_ms) {
        snprintf(text, sizeof text, "%.*s: %.500s", KV_ADDRESS_CAP, e->nodes[e->at], what);
        memcpy(e->obstacle, text, sizeof text);
    }
}

/* False: the time is up. */
static bool wait_out(struct kv_errand *e, const char *obstacle)
{
    note_obstacle(e, obstacle);
    usleep(PAUSE_MS * 1000);
    if (kv_now_ms() + PAUSE_MS < e->link.deadline_ms) {
        return true;
    }
    (void)kv_complain(EXIT_TIMEOUT, "timed out", e->obstacle);
    return false;
}

static void go_elsewhere(struct kv_errand *e)
{
    int hint =
        kv_link_says(&e->link, MOVED) ? kv_errand_learn(e, e->link.text + strlen(MOVED)) : -1;
    e->at = hint >= 0 ? (unsigned)hint : ++e->turn % e->n_nodes;
    kv_link_close(&e->link);
}

static int take_roster(struct kv_errand *e)
{
    if (!kv_roster_parse(e->link.text, &e->roster)) {
        return kv_complain(EXIT_FAILURE, e->nodes[e->at], "its reply is no list of members");
    }
    for (unsigned i = 0; i < e->roster.n; i++) {
        (void)kv_errand_learn(e, e->roster.all[i].announce);
    }
    return 0;
}

int kv_errand_list(struct kv_errand *e, bool local)
{
    struct kv_link *link = &e->link;
    for (;; go_elsewhere(e)) {
        enum kv_reply reply = link->bio != NULL ? KV_REPLY_OK : kv_link_open(link, e->nodes[e->at]);
        if (reply == KV_REPLY_OK) {
            reply = kv_link_ask(link, local ? "list local" : "list");
        }
        if (reply == KV_REPLY_OK) {
            return take_roster(e);
        }
        if (reply != KV_REPLY_NONE && !is_passing(link)) {
            return kv_complain(EXIT_FAILURE, e->nodes[e->at], link->text);
        }
        if (!wait_out(e, link->text)) {
            return EXIT_TIMEOUT;
        }
    }
}

/* ---- changing -------------------------------------------------------------------------------- */

/* EXIT_UNKNOWN is not explained yet. */
static int submit(struct kv_errand *e, const char *words)
{
    struct kv_link *link = &e->link;
    do {
        int code = kv_errand_list(e, false);
        if (code != 0) {
            return code;
        }
        link->deadline_ms += 1000; /* a reply that is a little late is better than none */
        enum kv_reply reply = kv_link_ask(link, words);
        link->deadline_ms -= 1000;
        if (reply == KV_REPLY_OK) {
            return 0;
        }
        if (reply != KV_REPLY_ERROR || kv_link_says(link, "UNKNOWN")) {
            return EXIT_UNKNOWN;
        }
        if (!is_passing(link)) {
            return kv_complain(EXIT_REFUSED, "refused",
                               link->text + (kv_link_says(link, "ERR ") ? 4 : 0));
        }
    } while (wait_out(e, link->text));
    return EXIT_TIMEOUT;
}

/* Until the roster is that of a leader with no change under way. */
static bool settle(struct kv_errand *e)
{
    go_elsewhere(e);
    while (kv_errand_list(e, false) == 0) {
        if (!e->roster.changing) {
            return true;
        }
        if (!wait_out(e, "a change is still under way")) {
            break;
        }
    }
    return false;
}

static int find_outcome(struct kv_errand *e, const struct kv_change *change)
{
    (void)kv_complain(0, change->text, "the leader has not confirmed it; asking the next one");
    if (!settle(e)) {
        return kv_complain(EXIT_UNKNOWN, change->text, "the outcome is not known; see the list");
    }
    if (kv_roster_shows(&e->roster, &change->what)) {
        return 0;
    }
    return kv_complain(EXIT_UNDONE, change->text, "undone by the next leader; nothing has changed");
}

int kv_errand_change(struct kv_errand *e, const struct kv_change *change)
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
