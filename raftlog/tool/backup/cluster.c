/* SPDX-License-Identifier: Apache-2.0 */
/* A cluster's leader as a source (storage/backup_source.h). Its log is read through a window, which has the entries
 * of one reply. Its snapshots are read through a disk whose every read is a request, so that the usual reader verifies
 * them here, and the node only copies bytes. */
#include "guard/support/support.h"
#include "raftlog/tool/backup/backup.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

/* A leader is asked so often, with this pause, for committed entries that its own disk does not have yet. */
#define MOST_WAITS 200u
#define WAIT_MS    10u

struct remote
{
    struct rguard_disk disk;
    struct rguard_source *source;
    struct bk_leader leader;
    struct bk_link *link;
    uint64_t committed_term;
    /* The window has @n entries after the one @before, until the next request. That term is 0 if it is not known. */
    struct rguard_log_end before;
    size_t n;
    struct rguard_wal_record window[RGUARD_BACKUP_ROWS];
};

struct remote_file
{
    char name[RGUARD_BACKUP_NAME_BYTES];
    uint64_t size;
};

static int fail(struct remote *r, int rv, const char *why)
{
    return rguard__source_fail(r->source, rv, "%s: %s", r->leader.address, why);
}

static const char *refusal_text(int status)
{
    switch (status) {
        case RGUARD_ENOTLEADER:
            return "it no longer leads";
        case RGUARD_ESTATE:
            return "it does not serve now";
        case RGUARD_EBUSY:
            return "it serves too many other backups";
        case RGUARD_ECHECKSUM:
            return "it cannot read the next entry of its log";
        default:
            return rguard_strerror(status);
    }
}

static int request(struct remote *r, struct rguard_backup_ask ask,
                   struct rguard_backup_reply *reply)
{
    if (r->source->error != 0) {
        return r->source->error;
    }
    r->n = r->before.term = 0;
    const int rv = bk_link_ask(r->link, ask, reply);
    if (rv != 0) {
        return fail(r, rv, bk_link_why(r->link));
    }
    /* These concern one file, and another snapshot may do. */
    if (ask.wish == RGUARD_BACKUP_FILE && (reply->status == -ENOENT || reply->status == -EIO)) {
        return -ENOENT;
    }
    if (reply->status != 0) {
        return fail(r, RGUARD_EREFUSED, refusal_text(reply->status));
    }
    return reply->cluster == r->leader.cluster
               ? 0
               : fail(r, RGUARD_EREFUSED, "it has another cluster now");
}

/* ---- the log --------------------------------------------------------------------------------- */

/* Moves the window to the entries after @index. */
static int move_window(struct remote *r, uint64_t index, struct rguard_backup_reply *reply)
{
    struct rguard_source *s = r->source;
    const int rv =
        request(r, (struct rguard_backup_ask){.wish = RGUARD_BACKUP_LOG, .at = index}, reply);
    if (rv != 0) {
        return rv;
    }
    if (!bk_entries_parse(reply, index, r->window, &s->mitigations)) {
        return fail(r, RGUARD_EPROTO, "it has sent a damaged entry");
    }
    s->reading = rguard__reading_unpack(reply->reading);
    r->before = (struct rguard_log_end){reply->term, index};
    r->n = reply->n;
    return 0;
}

static bool window_has(const struct remote *r, uint64_t index)
{
    return index > r->before.index && index - r->before.index <= r->n;
}

/* Gets the committed entry @index into the window. */
static int fetch(struct remote *r, uint64_t index)
{
    struct rguard_backup_reply reply;
    for (unsigned waits = 0; !window_has(r, index); waits++) {
        (void)usleep(waits > 0 ? WAIT_MS * 1000 : 0);
        const int rv = move_window(r, index - 1, &reply);
        if (rv != 0) {
            return rv;
        }
        if (reply.n == 0 && index <= reply.base) {
            return fail(r, -ESTALE, "it has compacted the next entry");
        }
        if (reply.n == 0 && waits == MOST_WAITS) {
            return fail(r, -ETIMEDOUT, "its disk does not have the next entry");
        }
    }
    return 0;
}

static int remote_advance(struct rguard_source *s, uint64_t index)
{
    struct remote *r = s->user;
    struct rguard_backup_reply reply;
    const uint64_t asked_ms = rguard__clock_ns(CLOCK_REALTIME) / 1000000;
    const int rv = move_window(r, index, &reply);
    if (rv != 0) {
        return rv;
    }
    s->base = reply.base;
    s->committed = s->last = reply.committed;
    r->committed_term = reply.committed_term;
    s->complete_ms = asked_ms;
    s->contact = (struct rguard_contact){asked_ms / 1000, true, true};
    return 0;
}

static uint64_t remote_term(const struct rguard_source *s, uint64_t index)
{
    struct remote *r = s->user;
    if (index == s->committed) {
        return r->committed_term;
    }
    if (index == 0 || index < s->base || index > s->committed) {
        return 0;
    }
    if (window_has(r, index)) {
        return r->window[index - r->before.index - 1].term;
    }
    /* A reply has the term of the entry before its first, even of one that has been compacted. */
    if (index > s->base) {
        return fetch(r, index) == 0 ? r->window[0].term : 0;
    }
    return fetch(r, index + 1) == 0 && r->before.index == index ? r->before.term : 0;
}

static int remote_read(const struct rguard_source *s, uint64_t index, struct rguard_wal_record *e)
{
    struct remote *r = s->user;
    e->data = NULL;
    const int rv = fetch(r, index);
    if (rv != 0) {
        return rv;
    }
    const struct rguard_wal_record *own = &r->window[index - r->before.index - 1];
    void *data = malloc((size_t)own->len + 1);
    *e = *own;
    e->data = data;
    if (data == NULL) {
        return fail(r, -ENOMEM, "no memory for its entry");
    }
    memcpy(data, own->data, own->len);
    return 0;
}

/* ---- the snapshots --------------------------------------------------------------------------- */

static int remote_offers(struct rguard_source *s, struct rguard_offers *out)
{
    struct remote *r = s->user;
    struct rguard_backup_reply reply;
    const int rv = request(r, (struct rguard_backup_ask){.wish = RGUARD_BACKUP_SNAPSHOTS}, &reply);
    if (rv != 0) {
        return rv;
    }
    s->contested = reply.contested;
    return bk_offers_parse(&reply, out) ? 0 : fail(r, RGUARD_EPROTO, "its reply cannot be read");
}

static int request_part(struct remote *r, const struct remote_file *f, size_t len, uint64_t offset,
                        struct rguard_backup_reply *reply)
{
    struct rguard_backup_ask ask = {.wish = RGUARD_BACKUP_FILE, .at = offset, .len = (uint32_t)len};
    strcpy(ask.name, f->name);
    const int rv = request(r, ask, reply);
    return rv == 0 && reply->len > len ? fail(r, RGUARD_EPROTO, "its reply cannot be read") : rv;
}

static int disk_open(struct rguard_disk *d, const char *name, int flags, struct rguard_file **out)
{
    struct remote_file *f = malloc(sizeof *f);
    struct rguard_backup_reply reply;
    (void)flags;
    if (f == NULL) {
        return -ENOMEM;
    }
    snprintf(f->name, sizeof f->name, "%s", name);
    const int rv = request_part((struct remote *)d, f, 0, 0, &reply);
    if (rv != 0) {
        free(f);
        return rv;
    }
    f->size = reply.size;
    *out = (void *)f;
    return 0;
}

static void disk_close(struct rguard_disk *d, struct rguard_file *f)
{
    (void)d;
    free(f);
}

static int64_t disk_size(struct rguard_disk *d, struct rguard_file *f)
{
    (void)d;
    return (int64_t)((const struct remote_file *)(void *)f)->size;
}

static int64_t disk_read(struct rguard_disk *d, struct rguard_file *f, void *buf, size_t len,
                         uint64_t offset)
{
    struct rguard_backup_reply reply = {.len = RGUARD_BACKUP_CHUNK};
    size_t done = 0;
    for (; done < len && reply.len == RGUARD_BACKUP_CHUNK; done += reply.len) {
        const int rv = request_part((struct remote *)d, (void *)f,
                                    MIN(len - done, RGUARD_BACKUP_CHUNK), offset + done, &reply);
        if (rv != 0) {
            return rv;
        }
        memcpy((uint8_t *)buf + done, reply.data, reply.len);
    }
    return (int64_t)done;
}

/* ---- opening --------------------------------------------------------------------------------- */

static void remote_close(struct rguard_source *s)
{
    struct remote *r = s->user;
    bk_link_free(r->link);
    free(r);
}

int bk_source_open(void *cluster, struct rguard_source *s)
{
    static const struct rguard_source_ops ops = {remote_advance, remote_term, remote_read,
                                                 remote_offers, remote_close};
    static const struct rguard_disk_ops disk_ops = {.name = "remote",
                                                    .open = disk_open,
                                                    .close = disk_close,
                                                    .size = disk_size,
                                                    .read = disk_read};
    struct bk_cluster *c = cluster;
    struct remote *r = calloc(1, sizeof *r);
    *s = (struct rguard_source){.member.size = sizeof s->member, .contested = UINT64_MAX};
    if (r == NULL) {
        return rguard__source_fail(s, -ENOMEM, "no memory");
    }
    r->disk.ops = &disk_ops;
    r->source = s;
    s->ops = &ops;
    s->user = r;
    s->disk = &r->disk;
    s->dir = r->leader.address;
    const int rv = bk_find_leader(c, &r->leader, s);
    if (rv != 0) {
        return rv;
    }
    s->node = r->leader.id;
    s->member.cluster = r->leader.cluster;
    s->neighbour = r->leader.neighbour[0] != '\0' ? r->leader.neighbour : NULL;
    r->link = bk_link_new(c->options, r->leader.address);
    /* No entry follows this index. */
    return r->link != NULL ? remote_advance(s, INT64_MAX - 1) : fail(r, -ENOMEM, "no memory");
}
