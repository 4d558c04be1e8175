/* SPDX-License-Identifier: Apache-2.0 */
/* This file stores the linked files of a snapshot that is being written. Each comes from one of
 * three places:
 *
 *     the engine's checkpoint    it is hashed unless a snapshot has the same inode, and moved here
 *     another snapshot           it is found by its hash, linked and verified
 *     a peer                     it is written, and compared with its hash
 *
 * Invariant: the files and their names are durable before the snapshot gets its own name. A file
 * that a snapshot links is never hashed again, because its damage would pass for its content. */
/* The functions of OpenSSL that it calls deprecated cannot fail, and need no initialisation. */
#define OPENSSL_SUPPRESS_DEPRECATED
#include "guard/support/crc32c_combine.h"
#include "guard/support/testing.h"
#include "raftlog/storage/snapshot.h"
#include "wal/log/array.h"

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <openssl/sha.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

#define HASH_PIECE   (32u << 10) /* A file is hashed this many bytes at a time. */
#define VERIFY_PIECE (1u << 20)  /* A held file is verified this many bytes at a time. */
/* A file from a peer is synced after so many bytes, or the log's next sync would wait for it all. */
#define SYNC_BYTES (2u << 20)

static_assert(RGUARD_HASH_BYTES == SHA256_DIGEST_LENGTH, "size of a hash");

/* The sums are those of a file's contents so far. */
struct sums
{
    SHA256_CTX sha;
    uint32_t crc;
};

struct rguard_linker
{
    int dir; /* This is the data directory. */
    char prefix[RGUARD_LINK_NAME_BYTES];
    /* A file has this name until it is complete, because a snapshot that is being replaced may have
     * its final one. */
    char draft[RGUARD_LINK_NAME_BYTES + 4];
    bool is_placed; /* True once the files' offsets are known. */
    size_t next;    /* The files before this one are a part of the writer's data. */
    int fd;         /* This is the file that is being received, or -1. */
    struct sums sums;
};

static void sums_begin(struct sums *s)
{
    SHA256_Init(&s->sha);
    s->crc = 0;
}

static void sums_add(struct sums *s, const void *data, size_t len)
{
    SHA256_Update(&s->sha, data, len);
    s->crc = rguard_crc32c(s->crc, data, len);
}

static int begin(struct rguard_snapshot_writer *w, const char *dir)
{
    RGUARD_ASSERT(w->draft != NULL && w->linker == NULL);
    struct rguard_linker *k = w->linker = calloc(1, sizeof *k);
    if (k == NULL) {
        return -ENOMEM;
    }
    rguard__link_prefix(k->prefix, w->head.index, w->head.term);
    snprintf(k->draft, sizeof k->draft, "%snew", k->prefix);
    rguard__links_await_sweep();
    k->fd = -1;
    k->dir = open(dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    return k->dir >= 0 ? 0 : -errno;
}

/* Leaves the file @name in the open @folder to its owner alone. The engine has chosen its mode, and the data
 * directory may be open to others. A file whose mode cannot be changed is still worth a snapshot. */
static void make_private(int folder, const char *name)
{
    struct stat st;
    if (fstatat(folder, name, &st, 0) == 0 && (st.st_mode & (S_IRWXG | S_IRWXO)) != 0) {
        (void)fchmodat(folder, name, st.st_mode & S_IRWXU, 0);
    }
}

/* Moves the file @from in the open @folder to its place as @link. If it is there already, rename()
 * leaves both names. */
static int give_name(const struct rguard_linker *k, int folder, const char *from,
                     const struct rguard_link *link)
{
    char name[RGUARD_LINK_NAME_BYTES];
    rguard__link_name(name, k->prefix, link);
    make_private(folder, from);
    const int rv =
        RGUARD_FP_NEGERR("raftlog/link.name", "a linked file is durable, and gets its name");
    if (rv != 0 || renameat(folder, from, k->dir, name) != 0) {
        return rv != 0 ? rv : -errno;
    }
    return unlinkat(folder, from, 0) == 0 || errno == ENOENT ? 0 : -errno;
}

/* ---- the files that this node holds ---------------------------------------------------------- */

/* This is a file that a snapshot links. Its @link has no name. */
struct held
{
    struct rguard_link link;
    ino_t inode;
};

struct holdings
{
    struct held *each;
    size_t n, capacity;
};

static int by_inode(const void *a, const void *b)
{
    const struct held *x = a, *y = b;
    return (x->inode > y->inode) - (x->inode < y->inode);
}

static int add_held(struct holdings *all, int dir, const struct rguard_snapshot_reader *r)
{
    char prefix[RGUARD_LINK_NAME_BYTES], name[RGUARD_LINK_NAME_BYTES];
    rguard__link_prefix(prefix, r->head.index, r->head.term);
    for (size_t i = 0; i < r->links.n; i++) {
        struct held *each = grow_array(all->each, all->n, &all->capacity, sizeof *each);
        if (each == NULL) {
            return -ENOMEM;
        }
        struct stat st;
        struct held *h = &each[all->n];
        all->each = each;
        h->link = r->links.each[i];
        h->link.name = NULL;
        rguard__link_name(name, prefix, &h->link);
        if (fstatat(dir, name, &st, AT_SYMLINK_NOFOLLOW) == 0) {
            h->inode = st.st_ino;
            all->n++;
        }
    }
    return 0;
}

/* Lists the files of all snapshots, sorted by inode. A damaged snapshot counts as having none. The
 * caller frees all->each, even after an error. */
static int find_held(const struct rguard_snapshot_writer *w, struct holdings *all)
{
    struct listing l;
    int rv = rguard__snapshots_list(w->disk, &l);
    for (int i = 0; rv == 0 && l.has_links && i < l.n; i++) {
        struct rguard_snapshot_reader r;
        rv = rguard__reader_open(&r, w->disk, l.files[i].index, l.files[i].term);
        const bool is_shortage = rv == -ENOMEM || rv == -EMFILE || rv == -ENFILE;
        rv = rv == 0 ? add_held(all, w->linker->dir, &r) : is_shortage ? rv : 0;
        rguard__reader_close(&r);
    }
    if (all->n > 0) {
        qsort(all->each, all->n, sizeof *all->each, by_inode);
    }
    return rv;
}

/* ---- from the engine's checkpoint ------------------------------------------------------------ */

/* Computes the sums of @link from the file @fd, and syncs that. It stops if @out is canceled. */
static int hash(int fd, struct rguard_link *link, rguard_stream *out)
{
    uint8_t piece[HASH_PIECE];
    struct sums sums;
    int rv = RGUARD_FP_NEGERR("raftlog/link.hash", "before a file is hashed, to be linked");
    sums_begin(&sums);
    for (uint64_t left = link->bytes; rv == 0 && left > 0; rv = rguard_stream_write(out, NULL, 0)) {
        const ssize_t n = rguard__files_read(out, fd, piece, MIN(left, sizeof piece));
        if (n < 0) {
            return (int)n;
        }
        sums_add(&sums, piece, (size_t)n);
        left -= (size_t)n;
    }
    SHA256_Final(link->hash, &sums.sha);
    link->crc = sums.crc;
    return rv != 0 || fsync(fd) == 0 ? rv : -errno;
}

/* The checkpoint's files existed when the held ones were listed, so an equal inode number means the
 * same file. */
static int describe(rguard_stream *out, const struct holdings *all, int fd,
                    struct rguard_link *link)
{
    struct rguard_snapshot_writer *w = out->user;
    struct stat st;
    if (fstat(fd, &st) != 0) {
        return -errno;
    }
    if (!S_ISREG(st.st_mode)) {
        return S_ISDIR(st.st_mode) ? -EISDIR : -EINVAL;
    }
    link->bytes = (uint64_t)st.st_size;
    *(st.st_nlink > 1 ? &w->shared_bytes : &w->unshared_bytes) += link->bytes;
    const struct held key = {.inode = st.st_ino};
    const struct held *h =
        all->n > 0 ? bsearch(&key, all->each, all->n, sizeof key, by_inode) : NULL;
    link->is_new = h == NULL;
    if (link->is_new) {
        return hash(fd, link, out);
    }
    if (h->link.bytes != link->bytes) {
        atomic_store(&w->disk->has_damaged_link, true);
        return RGUARD_ECORRUPT;
    }
    link->crc = h->link.crc;
    memcpy(link->hash, h->link.hash, RGUARD_HASH_BYTES);
    return 0;
}

static int list_one(rguard_stream *out, const struct holdings *all, int folder,
                    struct rguard_link *link)
{
    const int fd = openat(folder, link->name, O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK);
    if (fd < 0) {
        return -errno;
    }
    const int rv = describe(out, all, fd, link);
    close(fd);
    return rv;
}

static int by_name(const struct dirent **a, const struct dirent **b)
{
    return strcmp((*a)->d_name, (*b)->d_name);
}

static int is_no_dot(const struct dirent *e)
{
    return strcmp(e->d_name, ".") != 0 && strcmp(e->d_name, "..") != 0;
}

/* Fills @l with the names in @folder that match @patterns. Those that the list has no room for stay
 * behind, and are packed. */
static int list_declared(int folder, const char *patterns, struct rguard_links *l)
{
    struct dirent **names;
    const int n = scandirat(folder, ".", &names, is_no_dot, by_name);
    if (n < 0) {
        return -errno;
    }
    size_t bytes = 0;
    l->each = calloc((size_t)n + 1, sizeof *l->each);
    int rv = l->each != NULL ? 0 : -ENOMEM;
    for (int i = 0; i < n; i++) {
        struct rguard_link link = {.name = names[i]->d_name, .is_held = true};
        if (rv == 0 && rguard__patterns_match(patterns, link.name) &&
            (bytes += rguard__links_size(&(struct rguard_links){.each = &link, .n = 1})) <=
                RGUARD_MAX_LINKS_BYTES) {
            link.name = strdup(link.name);
            l->each[l->n++] = link;
            rv = link.name != NULL ? 0 : -ENOMEM;
        }
        free(names[i]);
    }
    free(names);
    return rv;
}

static int list_links(rguard_stream *out, const char *parent, int folder)
{
    struct rguard_snapshot_writer *w = out->user;
    struct holdings all = {.n = 0};
    int rv = begin(w, parent);
    if (rv == 0) {
        rv = list_declared(folder, out->immutable, &w->links);
    }
    if (rv == 0) {
        rv = find_held(w, &all);
    }
    for (size_t i = 0; rv == 0 && i < w->links.n; i++) {
        rv = list_one(out, &all, folder, &w->links.each[i]);
    }
    free(all.each);
    return rv;
}

static int has_name(const void *name, const void *link)
{
    return strcmp(name, ((const struct rguard_link *)link)->name);
}

static enum rguard_file_way way_of(const rguard_stream *out, const char *name)
{
    const struct rguard_snapshot_writer *w = out->user;
    const struct rguard_link *link =
        bsearch(name, w->links.each, w->links.n, sizeof *link, has_name);
    if (link == NULL) {
        return RGUARD_FILE_PACKED;
    }
    return link->is_new ? RGUARD_FILE_NEWLY_LINKED : RGUARD_FILE_LINKED_AGAIN;
}

static int take_links(rguard_stream *out, int folder)
{
    const struct rguard_snapshot_writer *w = out->user;
    int rv = 0;
    for (size_t i = 0; rv == 0 && i < w->links.n; i++) {
        rv = give_name(w->linker, folder, w->links.each[i].name, &w->links.each[i]);
    }
    return rv;
}

const struct rguard_link_steps rguard__linking = {list_links, way_of, take_links};

/* ---- from another snapshot ------------------------------------------------------------------- */

static int verify(const struct rguard_snapshot_writer *w, const struct rguard_link *link,
                  const atomic_bool *canceled)
{
    struct rguard_link_reader *r = rguard__link_reader_new(w->disk, w->linker->prefix);
    int rv = r != NULL ? 0 : -ENOMEM;
    for (uint64_t at = link->at; rv == 0 && at < link->end; at += VERIFY_PIECE) {
        rv = canceled != NULL && atomic_load(canceled)
                 ? RGUARD_ECANCELED
                 : rguard__link_read(r, &w->links, at, NULL, MIN(VERIFY_PIECE, link->end - at));
    }
    rguard__link_reader_free(r);
    return rv;
}

/* Compares the names of two linked files by their hashes, which follow the last dash. */
static int by_hash(const void *a, const void *b)
{
    return strcmp(strrchr(a, '-'), strrchr(b, '-'));
}

/* Tries to take @link from another snapshot. Damage there condemns nothing, because the snapshot
 * that is being received will replace the engine's state. */
static int reuse(const struct rguard_snapshot_writer *w, const struct rguard_stored_links *all,
                 const struct rguard_link *link, const atomic_bool *canceled)
{
    const struct rguard_linker *k = w->linker;
    char name[RGUARD_LINK_NAME_BYTES];
    rguard__link_name(name, k->prefix, link);
    const struct rguard_stored_link *h =
        all->n > 0 ? bsearch(name, all->each, all->n, sizeof *h, by_hash) : NULL;
    if (h == NULL) {
        return -ENOENT;
    }
    (void)unlinkat(k->dir, k->draft, 0);
    int rv = rguard__link_or_copy(k->dir, h->text, k->dir, k->draft);
    if (rv == 0) {
        rv = give_name(k, k->dir, k->draft, link);
    }
    return rv != 0 ? rv : verify(w, link, canceled);
}

int rguard__writer_expect(struct rguard_snapshot_writer *w, const char *dir,
                          struct rguard_links *links, const atomic_bool *canceled)
{
    struct rguard_stored_links all = {.n = 0};
    uint64_t lacking = 0;
    w->links = *links;
    *links = (struct rguard_links){.n = 0};
    RGUARD_ASSERT(w->head.bytes == 0 && w->links.n > 0);
    int rv = w->head.form.files != 0 && w->links.begin >= w->head.form.section ? begin(w, dir)
                                                                               : RGUARD_EPROTO;
    if (rv == 0) {
        w->linker->is_placed = true;
        rv = rguard__links_list(w->disk, &all);
    }
    if (all.n > 0) {
        qsort(all.each, all.n, sizeof *all.each, by_hash);
    }
    for (size_t i = 0; rv == 0 && i < w->links.n; i++) {
        struct rguard_link *link = &w->links.each[i];
        const int reused = reuse(w, &all, link, canceled);
        link->is_held = reused == 0;
        lacking += link->is_held ? 0 : link->bytes;
        rv = reused == RGUARD_ECANCELED ? reused : 0;
    }
    free(all.each);
    if (rv == 0 && w->disk->ops->free_bytes != NULL &&
        w->disk->ops->free_bytes(w->disk) < lacking + w->links.begin) {
        rv = -ENOSPC;
    }
    return rv != 0 ? rv : rguard__linker_add(w, NULL, 0);
}

/* ---- from a peer ----------------------------------------------------------------------------- */

/* Writes the next @len bytes of the file that is being received, of which @done are written. */
static int write_contents(struct rguard_linker *k, uint64_t done, const uint8_t *data, size_t len)
{
    const int rv =
        RGUARD_FP_NEGERR("raftlog/link.write", "before a piece of a received file is written");
    if (rv != 0) {
        return rv;
    }
    const ssize_t n = write(k->fd, data, len);
    if (n != (ssize_t)len) {
        return n < 0 ? -errno : -ENOSPC;
    }
    sums_add(&k->sums, data, len);
    return done / SYNC_BYTES == (done + len) / SYNC_BYTES || fdatasync(k->fd) == 0 ? 0 : -errno;
}

static int end_file(struct rguard_linker *k, const struct rguard_link *link)
{
    uint8_t sha[RGUARD_HASH_BYTES];
    SHA256_Final(sha, &k->sums.sha);
    const bool is_right = memcmp(sha, link->hash, sizeof sha) == 0 && k->sums.crc == link->crc;
    const int rv = !is_right ? RGUARD_ECHECKSUM : fsync(k->fd) == 0 ? 0 : -errno;
    close(k->fd);
    k->fd = -1;
    return rv != 0 ? rv : give_name(k, k->dir, k->draft, link);
}

/* Takes the @len bytes at offset @at of the snapshot's data, which lie in the range of @link. Its
 * head and name are known from the list, and must only agree with that. */
static int receive(struct rguard_linker *k, const struct rguard_link *link, uint64_t at,
                   const uint8_t *data, size_t len)
{
    uint8_t head[RGUARD_LINK_HEAD_BYTES];
    const uint64_t contents = link->end - link->bytes;
    const size_t of_head = at < contents ? MIN(len, contents - at) : 0;
    if (at == link->at) {
        (void)unlinkat(k->dir, k->draft, 0);
        sums_begin(&k->sums);
        k->fd = openat(k->dir, k->draft, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
        if (k->fd < 0) {
            return -errno;
        }
    }
    (void)rguard__link_head(head, link);
    if (of_head > 0 && memcmp(head + (at - link->at), data, of_head) != 0) {
        return RGUARD_ECHECKSUM;
    }
    const int rv = len > of_head
                       ? write_contents(k, at + of_head - contents, data + of_head, len - of_head)
                       : 0;
    return rv != 0 || at + len < link->end ? rv : end_file(k, link);
}

uint64_t rguard__linker_room(const struct rguard_snapshot_writer *w)
{
    return w->linker == NULL || !w->linker->is_placed
               ? UINT64_MAX
               : w->links.begin - MIN(w->links.begin, w->head.bytes);
}

int rguard__linker_add(struct rguard_snapshot_writer *w, const uint8_t *data, size_t len)
{
    uint8_t head[RGUARD_LINK_HEAD_BYTES];
    struct rguard_linker *k = w->linker;
    struct rguard_snapshot_head *h = &w->head;
    while (rguard__linker_room(w) == 0 && k->next < w->links.n) {
        const struct rguard_link *link = &w->links.each[k->next];
        const size_t take = link->is_held ? 0 : MIN(len, link->end - h->bytes);
        const int rv = take > 0 ? receive(k, link, h->bytes, data, take) : 0;
        h->bytes = link->is_held ? link->end : h->bytes + take;
        if (rv != 0 || h->bytes < link->end) {
            return rv;
        }
        h->own_crc = k->next == 0 ? h->crc : h->own_crc;
        k->next++;
        h->crc = rguard_crc32c(h->crc, head, rguard__link_head(head, link));
        h->crc = rguard__crc32c_combine(h->crc, link->crc, link->bytes);
        data = take > 0 ? data + take : data;
        len -= take;
    }
    return len == 0 ? 0 : RGUARD_EPROTO;
}

/* ---- the end --------------------------------------------------------------------------------- */

int rguard__linker_complete(struct rguard_snapshot_writer *w)
{
    struct rguard_linker *k = w->linker;
    if (!k->is_placed) {
        rguard__links_place(&w->links, w->head.bytes);
        k->is_placed = true;
    }
    int rv = rguard__linker_add(w, NULL, 0);
    if (rv != 0 || k->next < w->links.n) {
        return rv != 0 ? rv : RGUARD_EPROTO;
    }
    rv = RGUARD_FP_NEGERR("raftlog/link.sync", "before the names of linked files become durable");
    return rv != 0 ? rv : w->disk->ops->sync_dir(w->disk);
}

void rguard__linker_end(struct rguard_snapshot_writer *w)
{
    struct rguard_linker *k = w->linker;
    rguard__links_free(&w->links);
    if (k == NULL) {
        return;
    }
    if (k->fd >= 0) {
        close(k->fd);
    }
    if (k->dir >= 0) {
        close(k->dir);
    }
    free(k);
    w->linker = NULL;
    rguard__links_sweep(w->disk);
}
