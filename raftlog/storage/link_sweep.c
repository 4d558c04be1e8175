/* SPDX-License-Identifier: Apache-2.0 */
/* Each snapshot has names of its own for the files that it links, so the file system counts the
 * references. The sweep removes the names that a snapshot has left behind:
 *
 *     the snapshot with the name's index and term     the name
 *     is being written                                stays
 *     lists the file, or cannot be read               stays
 *     does not list it                                is removed: another snapshot has had that name
 *     is in quarantine                                follows it: a re-sync was interrupted
 *     does not exist                                  is removed
 *
 * Invariant: a writer creates its temporary file, and waits for any running sweep, before it makes
 * the first name. So no sweep removes a name that a snapshot is going to list. */
#include "guard/support/testing.h"
#include "raftlog/storage/snapshot.h"
#include "wal/disk/data_dir.h"
#include "wal/log/array.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static pthread_mutex_t sweeping = PTHREAD_MUTEX_INITIALIZER;

static int list_one(void *user, const char *text)
{
    struct rguard_stored_links *all = user;
    struct rguard_stored_link name = {.stays = false};
    char prefix[RGUARD_LINK_NAME_BYTES];
    if (strlen(text) >= sizeof name.text ||
        sscanf(text, RGUARD_PREFIX_LINKED "%20" SCNu64 "-%20" SCNu64, &name.index, &name.term) !=
            2) {
        return 0;
    }
    rguard__link_prefix(prefix, name.index, name.term);
    if (strncmp(text, prefix, strlen(prefix)) != 0) {
        return 0;
    }
    struct rguard_stored_link *each = grow_array(all->each, all->n, &all->capacity, sizeof *each);
    if (each == NULL) {
        return -ENOMEM;
    }
    strcpy(name.text, text);
    all->each = each;
    each[all->n++] = name;
    return 0;
}

int rguard__links_list(struct rguard_disk *d, struct rguard_stored_links *all)
{
    return d->ops->list(d, list_one, all);
}

static int by_text(const void *a, const void *b)
{
    return strcmp(a, b);
}

static int move(struct rguard_disk *d, const struct rguard_stored_link *name, const char *prefix)
{
    char to[PATH_MAX];
    snprintf(to, sizeof to, "%s%s", prefix, name->text);
    return d->ops->rename(d, name->text, to);
}

static bool may_have(struct rguard_disk *d, const char *prefix,
                     const struct rguard_stored_link *name)
{
    char snapshot[64], whole[RGUARD_LINK_NAME_BYTES];
    rguard__snapshot_name(snapshot, name->index, name->term);
    snprintf(whole, sizeof whole, "%s%s", prefix, snapshot);
    return rguard__may_exist(d, whole);
}

/* Sweeps the @n sorted @names of one snapshot. Its temporary file is looked for first, because that
 * may get its final name meanwhile. */
static void sweep_one(struct rguard_disk *d, struct rguard_stored_link *names, size_t n)
{
    char prefix[RGUARD_LINK_NAME_BYTES], text[RGUARD_LINK_NAME_BYTES];
    struct rguard_snapshot_reader r;
    if (may_have(d, RGUARD_PREFIX_TMP, names)) {
        return;
    }
    const int rv = rguard__reader_open(&r, d, names->index, names->term);
    rguard__link_prefix(prefix, names->index, names->term);
    for (size_t i = 0; i < r.links.n; i++) {
        rguard__link_name(text, prefix, &r.links.each[i]);
        struct rguard_stored_link *listed = bsearch(text, names, n, sizeof *names, by_text);
        if (listed != NULL) {
            listed->stays = true;
        }
    }
    rguard__reader_close(&r);
    const bool follows = rv == -ENOENT && may_have(d, RGUARD_PREFIX_QUARANTINE, names);
    bool is_synced = false;
    for (size_t i = 0; i < n && (rv == 0 || rv == -ENOENT); i++) {
        if (names[i].stays) {
            continue;
        }
        /* No power cut may bring the snapshot back without its files. */
        if (!is_synced && d->ops->sync_dir(d) != 0) {
            return;
        }
        is_synced = true;
        RGUARD_FP_POINT("raftlog/link.sweep", "before a file that no snapshot links is removed");
        (void)(follows ? move(d, &names[i], RGUARD_PREFIX_QUARANTINE)
                       : d->ops->unlink(d, names[i].text));
    }
}

void rguard__links_sweep(struct rguard_disk *d)
{
    struct rguard_stored_links all = {.n = 0};
    pthread_mutex_lock(&sweeping);
    if (rguard__links_list(d, &all) == 0 && all.n > 0) {
        qsort(all.each, all.n, sizeof *all.each, by_text);
        for (size_t first = 0, end = 1; first < all.n; end++) {
            if (end == all.n || all.each[end].index != all.each[first].index ||
                all.each[end].term != all.each[first].term) {
                sweep_one(d, all.each + first, end - first);
                first = end;
            }
        }
    }
    pthread_mutex_unlock(&sweeping);
    free(all.each);
}

void rguard__links_tidy(const struct rguard_storage *st)
{
    if (st->node->opt.engine != NULL && st->node->opt.engine->view_files != NULL) {
        rguard__links_sweep(st->node->disk);
    }
}

static bool is_pinned(struct rguard_disk *d, const struct found *snapshot)
{
    char name[64];
    struct rguard_file *f;
    rguard__snapshot_name(name, snapshot->index, snapshot->term);
    if (d->ops->is_pinned == NULL || d->ops->open(d, name, O_RDONLY, &f) != 0) {
        return false;
    }
    const bool pinned = d->ops->is_pinned(d, f);
    d->ops->close(d, f);
    return pinned;
}

void rguard__leave_out_pinned(struct rguard_disk *d, struct listing *l)
{
    int n = 0;
    for (int i = 0; i < l->n; i++) {
        if (!l->has_links || !is_pinned(d, &l->files[i])) {
            l->files[n++] = l->files[i];
        }
    }
    l->n = n;
}

void rguard__links_await_sweep(void)
{
    pthread_mutex_lock(&sweeping);
    pthread_mutex_unlock(&sweeping);
}

int rguard__links_move(struct rguard_disk *d, const char *prefix)
{
    struct rguard_stored_links all = {.n = 0};
    int rv = rguard__links_list(d, &all);
    for (size_t i = 0; rv == 0 && i < all.n; i++) {
        rv = move(d, &all.each[i], prefix);
    }
    free(all.each);
    return rv;
}
