/* SPDX-License-Identifier: Apache-2.0 */
/* This file records a run. It keeps a digest of all events, prints the last ones as a strip with
 * one line for each event and one column for each node, and lists what is pending. */
#include "sim.h"

#include <stdarg.h>
#include <string.h>

static const char *const kind_names[EV_KINDS] = {
#define KIND_NAME(name, text) #text,
    EVENTS(KIND_NAME)
#undef KIND_NAME
};

void trace_note(struct world *w, const char *fmt, ...)
{
    va_list args;
    if (!w->notes) {
        return; /* This run prints no events. */
    }
    va_start(args, fmt);
    vsnprintf(w->trace.note, sizeof w->trace.note, fmt, args);
    va_end(args);
}

static uint64_t mix(uint64_t h, uint64_t v)
{
    h = (h ^ v) * 0xd6e8feb86659fd93ULL;
    return h ^ (h >> 32);
}

static void print_line(const struct world *w, const struct trace_line *l, FILE *to);

void trace_event(struct world *w, const struct event *e)
{
    struct trace *t = &w->trace;
    if (e->seq == 0) {
        return; /* The handler has marked the event as having no effect. */
    }
    struct trace_line *l = &t->ring[t->lines % TRACE_LINES];
    const struct node *n = e->node;
    *l = (struct trace_line){.at = w->now,
                             .kind = e->kind,
                             .node = n != NULL ? (uint8_t)n->id : 0,
                             .role = 255,
                             .a = e->a,
                             .b = e->b,
                             .c = e->c};
    if (n != NULL && node_up(n) && n->raft != NULL) {
        l->role = (uint8_t)n->raft->state;
        l->term = n->raft->current_term;
        l->last = log_last(n->raft);
        l->commit = n->raft->commit_index;
    }
    memcpy(l->note, t->note, sizeof l->note);
    uint64_t h =
        mix(mix(t->digest, l->at), (uint64_t)l->kind << 16 | (uint64_t)l->node << 8 | l->role);
    h = mix(mix(mix(h, l->a), l->b), l->c);
    t->digest = mix(mix(mix(h, l->term), l->last), l->commit);
    t->events++;
    if (e->kind == EV_CLIENT || e->kind == EV_REPLY || (e->kind == EV_SENT && l->note[0] == '\0')) {
        return; /* These events count for the digest, but get no line. */
    }
    t->lines++;
    if (w->verbose) {
        print_line(w, l, stdout);
    }
}

/* ---- the strip ------------------------------------------------------------------------------- */

#define COLUMN 30

static char role_letter(uint8_t role)
{
    switch (role) {
        case RAFT_FOLLOWER:
            return 'f';
        case RAFT_CANDIDATE:
            return 'c';
        case RAFT_LEADER:
            return 'L';
        case 255:
            return '-';
        default:
            return 'u';
    }
}

static void print_line(const struct world *w, const struct trace_line *l, FILE *to)
{
    char text[128];
    const char *what = l->note[0] != '\0' ? l->note : kind_names[l->kind];
    if (l->kind == EV_STEP) {
        step_text(&w->schedule->steps[l->a], text, sizeof text);
        fprintf(to, "%11.3f  ---- %s %s\n", (double)l->at / (double)MS, text, l->note);
        return;
    }
    fprintf(to, "%11.3f ", (double)l->at / (double)MS);
    if (l->node == 0) {
        fprintf(to, " (%s %llu %llu) %s\n", kind_names[l->kind], (unsigned long long)l->a,
                (unsigned long long)l->b, l->note);
        return;
    }
    if (l->role == 255) {
        snprintf(text, sizeof text, "- %s", what);
    } else {
        snprintf(text, sizeof text, "%c%llu %llu/%llu %s", role_letter(l->role),
                 (unsigned long long)l->term, (unsigned long long)l->commit,
                 (unsigned long long)l->last, what);
    }
    fprintf(to, "%*s|%s\n", (int)(l->node - 1) * COLUMN, "", text);
}

void trace_strip(struct world *w, FILE *to, size_t lines)
{
    struct trace *t = &w->trace;
    uint64_t n = t->lines < TRACE_LINES ? t->lines : TRACE_LINES;
    n = n < lines ? n : lines;
    fprintf(to, "%11s ", "ms");
    for (unsigned i = 0; i < w->n; i++) {
        fprintf(to, "|node %-*u", COLUMN - 6, i + 1);
    }
    fprintf(to, "\n%11s  role term commit/last event\n", "");
    for (uint64_t i = t->lines - n; i < t->lines; i++) {
        print_line(w, &t->ring[i % TRACE_LINES], to);
    }
}

/* ---- what is pending ------------------------------------------------------------------------- */

static void pending_node(const struct node *n, FILE *to)
{
    char timers[64];
    const struct raft *r = n->raft;
    if (!node_up(n) || r == NULL) {
        fprintf(to, "  node %u  %s %s\n", (unsigned)n->id,
                n->state == NODE_BROKEN ? "broken:" : "down", n->verdict);
        return;
    }
    channel_describe(n, timers, sizeof timers);
    fprintf(to,
            "  node %u  %s, %s, term %llu, last %llu, stored %llu, commit %llu, applied %llu, "
            "voters %u, timers%s%s\n",
            (unsigned)n->id,
            r->state == RAFT_LEADER      ? "leader"
            : r->state == RAFT_CANDIDATE ? "candidate"
            : r->state == RAFT_FOLLOWER  ? "follower"
                                         : "unavailable",
            guarded_state(n), r->current_term, (unsigned long long)log_last(r), r->last_stored,
            r->commit_index, (unsigned long long)guarded_applied(n), r->configuration.n, timers,
            n->paused_until > n->w->now ? ", paused" : "");
}

/* Lists the files on a disk that is small. A file with several names has the same number under each. */
static void pending_files(const struct node *n, FILE *to)
{
    const char *name;
    for (size_t i = 0, size; n->lasting.disk != 0 && (name = sim_file_name(n->disk, i)) != NULL;
         i++) {
        (void)sim_file(n->disk, name, &size);
        fprintf(to, "      file %-5llu%8zu  %s\n",
                (unsigned long long)sim_file_inode(n->disk, name), size, name);
    }
    if (n->lasting.disk != 0) {
        fprintf(to, "      free      %8llu\n", (unsigned long long)sim_disk_room(n->disk));
    }
}

void trace_pending(struct world *w, FILE *to)
{
    size_t kinds[EV_KINDS] = {0};
    fprintf(to, "pending at %.3f ms:\n", (double)w->now / (double)MS);
    for (unsigned i = 0; i < w->n; i++) {
        pending_node(&w->nodes[i], to);
        pending_files(&w->nodes[i], to);
    }
    for (unsigned i = 0; i < w->n; i++) {
        for (unsigned k = 0; k < w->n; k++) {
            const struct wire *x = &w->wires[i][k];
            if (i != k && (x->cut || !x->up)) {
                fprintf(to, "  wire %u -> %u  %s\n", i + 1, k + 1,
                        x->cut ? "cut" : "not connected");
            }
        }
    }
    for (size_t i = 0; i < w->n_events; i++) {
        kinds[w->heap[i].kind]++;
    }
    fprintf(to, "  in flight:");
    for (unsigned i = 0; i < EV_KINDS; i++) {
        if (kinds[i] > 0) {
            fprintf(to, " %s %zu", kind_names[i], kinds[i]);
        }
    }
    fprintf(to, "\n");
}
