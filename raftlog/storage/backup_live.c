/* SPDX-License-Identifier: Apache-2.0 */
/* A source that follows a node's directory (backup_source.h). It reads the whole log once, and then only what is
 * appended (wal/repair/live_tail.h):
 *
 *     view:   base ...... before |
 *     queue:                     | ...... committed ...... last
 *
 * The view keeps the node's files from being reused, so it is closed once it has been read. An entry of the queue
 * counts as committed when the node's commit mark names it, or a later one, with the same term. */
#include "raftlog/storage/backup_source.h"

#include "wal/log/array.h"
#include "wal/repair/live_tail.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

/* A reader that is further behind than this many bytes opens the directory again. */
#define MOST_QUEUED (2 * RGUARD_LARGEST_ENTRY)

struct live
{
    struct rguard_source *source;
    struct rguard_source view;
    struct rguard_wal_tail *tail;
    /* The queue has the entries after @before, and owns their data. */
    struct rguard_log_end before;
    struct rguard_wal_record *queue;
    size_t n, capacity, bytes;
    /* The contact @seen counts once the entries up to @seen_last are committed. The last that has is @reached. */
    struct rguard_contact seen, reached;
    uint64_t seen_last;
    uint64_t marked; /* The node's commit mark was last seen at this index. */
};

static int copy_entry(const struct rguard_wal_record *from, struct rguard_wal_record *to)
{
    void *data = malloc((size_t)from->len + 1);
    *to = *from;
    to->data = data;
    if (data == NULL) {
        return -ENOMEM;
    }
    memcpy(data, from->data, from->len);
    return 0;
}

static int append(void *live, const struct rguard_wal_record *e)
{
    struct live *l = live;
    if (e->index != l->before.index + l->n + 1 || l->bytes > MOST_QUEUED) {
        return -ESTALE;
    }
    struct rguard_wal_record *queue = grow_array(l->queue, l->n, &l->capacity, sizeof *queue);
    l->queue = queue != NULL ? queue : l->queue;
    if (queue == NULL || copy_entry(e, &queue[l->n]) != 0) {
        return -ENOMEM;
    }
    l->n++;
    l->bytes += sizeof *e + e->len;
    return 0;
}

static void forget(struct live *l, const struct rguard_wal_record *e)
{
    l->bytes -= sizeof *e + e->len;
    free((void *)e->data);
}

static int truncate_from(void *live, uint64_t index)
{
    struct live *l = live;
    if (index <= l->source->committed) {
        return -ESTALE;
    }
    while (l->before.index + l->n >= index) {
        forget(l, &l->queue[--l->n]);
    }
    return 0;
}

/* Frees what a reader no longer needs that has the entries up to @index. */
static void pass(struct live *l, uint64_t index)
{
    struct rguard_source *s = l->source;
    if (index < l->before.index) {
        return;
    }
    const size_t n = MIN(index, s->committed) - l->before.index;
    for (size_t i = 0; i < n; i++) {
        l->before = (struct rguard_log_end){l->queue[i].term, l->queue[i].index};
        forget(l, &l->queue[i]);
    }
    if (n > 0) {
        memmove(l->queue, l->queue + n, (l->n -= n) * sizeof *l->queue);
    }
    rguard__source_close(&l->view);
    s->disk = NULL;
    s->base = l->before.index;
}

static uint64_t live_term(const struct rguard_source *s, uint64_t index)
{
    const struct live *l = s->user;
    if (index > l->before.index) {
        return index - l->before.index <= l->n ? l->queue[index - l->before.index - 1].term : 0;
    }
    if (index == l->before.index) {
        return l->before.term;
    }
    return l->view.wal != NULL ? rguard__source_term(&l->view, index) : 0;
}

static int fail(struct rguard_source *s, int rv)
{
    return rguard__source_fail(
        s, rv, "%s: %s", s->dir,
        rv == -ESTALE ? "its log does not go on where it was last read" : rguard_strerror(rv));
}

static int live_read(const struct rguard_source *s, uint64_t index, struct rguard_wal_record *e)
{
    struct live *l = s->user;
    int rv = -ESTALE;
    e->data = NULL;
    if (index > l->before.index && index - l->before.index <= l->n) {
        rv = copy_entry(&l->queue[index - l->before.index - 1], e);
    } else if (l->view.wal != NULL) {
        rv = rguard__source_read(&l->view, index, e);
    }
    return rv == 0 ? 0 : fail(l->source, rv);
}

/* The node had all acknowledged entries at its contact, but its commit mark names them only later. */
static void take_contact(struct live *l, struct rguard_contact now)
{
    struct rguard_source *s = l->source;
    if (s->committed >= MIN(l->seen_last, s->last)) {
        l->reached = s->committed == s->last ? now : l->seen;
        l->seen = now;
        l->seen_last = s->last;
    }
    s->contact = l->reached;
    s->contact.runs = now.runs;
    s->contact.is_current &= now.is_current;
}

static int live_advance(struct rguard_source *s, uint64_t index)
{
    struct live *l = s->user;
    const struct rguard_wal_tail_sink sink = {l, append, truncate_from};
    const struct rguard_contact contact = rguard__source_contact_now(s->dir);
    struct rguard_commit_mark mark;
    pass(l, index);
    const int rv = rguard__wal_tail_read(l->tail, &sink, &mark);
    if (rv != 0) {
        return fail(s, rv);
    }
    /* A directory that was put back writes where the tail no longer looks. */
    if (mark.index < l->marked) {
        return fail(s, -ESTALE);
    }
    l->marked = mark.index;
    s->last = l->before.index + l->n;
    /* The mark names only an entry that was stored before, so the tail has missed a batch. */
    if (mark.index > s->committed && live_term(s, mark.index) != mark.term) {
        return fail(s, -ESTALE);
    }
    s->committed = MAX(s->committed, mark.index);
    take_contact(l, contact);
    rguard__source_find_notes(s);
    return 0;
}

static int live_offers(struct rguard_source *s, struct rguard_offers *out)
{
    struct live *l = s->user;
    return l->view.wal != NULL ? rguard__source_offers(&l->view, out) : fail(s, -ESTALE);
}

static void live_close(struct rguard_source *s)
{
    struct live *l = s->user;
    while (l->n > 0) {
        forget(l, &l->queue[--l->n]);
    }
    rguard__wal_tail_close(l->tail);
    rguard__source_close(&l->view);
    free(l->queue);
    free(l);
}

/* Queues the entries of the view that may yet be replaced. */
static int queue_uncommitted(struct live *l)
{
    int rv = 0;
    for (uint64_t index = l->view.committed + 1; index <= l->view.last && rv == 0; index++) {
        struct rguard_wal_record e;
        rv = rguard__source_read(&l->view, index, &e);
        rv = rv != 0 ? rv : append(l, &e);
        free((void *)e.data);
    }
    return rv;
}

int rguard__source_follow(void *dir, struct rguard_source *s)
{
    static const struct rguard_source_ops ops = {live_advance, live_term, live_read, live_offers,
                                                 live_close};
    struct live *l = calloc(1, sizeof *l);
    *s = (struct rguard_source){.dir = dir, .neighbour = dir};
    if (l == NULL) {
        return fail(s, -ENOMEM);
    }
    const struct rguard_source *view = &l->view;
    s->ops = &ops;
    s->user = l;
    l->source = s;
    s->contact = l->seen = rguard__source_contact_now(dir);
    s->error = rguard__source_open_patiently(&l->view, dir, s->why, sizeof s->why);
    if (s->error != 0) {
        return s->error;
    }
    int rv = rguard__wal_tail_open(view->wal, dir, &l->tail);
    if (rv == RGUARD_ENOTSUP) {
        return rguard__source_fail(
            s, -EINVAL, "%s: a group is followed at its cluster's addresses, with --group", s->dir);
    }
    if (rguard__wal_commit_mark(view->wal).index == 0) {
        return rguard__source_fail(
            s, RGUARD_EREFUSED,
            "%s: its node has marked no entry as committed, which one of 0.9 never does", s->dir);
    }
    s->disk = view->disk;
    s->member = view->member;
    s->node = view->node;
    s->base = view->base;
    s->committed = view->committed;
    s->last = l->seen_last = view->last;
    s->contested = view->contested;
    l->before =
        (struct rguard_log_end){rguard__source_term(view, view->committed), view->committed};
    rv = rv != 0 ? rv : queue_uncommitted(l);
    return rv == 0 ? 0 : fail(s, rv);
}
