/* SPDX-License-Identifier: Apache-2.0 */
/* A snapshot of files may keep the immutable ones as hard links beside its own file, in place of a
 * copy. Its data is still the packed stream (node/stream.c), with the linked files last:
 *
 *     0                     links.begin                                         head.bytes
 *     | section, other files | head, name, contents | head, name, contents | ... |
 *       in the snapshot's file               in a file "linked-<index>-<term>-<hash>" each
 *
 * The snapshot's reader returns all of that, and head.bytes and head.crc describe all of it. So
 * whoever only reads the stream, such as a backup, need not know of links.
 *
 * The functions here may run on any thread. @dir is always the path of the snapshot's disk. */
#ifndef RGUARD_RAFTLOG_STORAGE_LINKS_H
#define RGUARD_RAFTLOG_STORAGE_LINKS_H

#include "raftlog/node/node.h"

#define RGUARD_HASH_BYTES 32u /* A file is identified by its SHA-256. */
/* An encoded list has at most this many bytes, which is enough for 100,000 files of RocksDB. */
#define RGUARD_MAX_LINKS_BYTES (8u << 20)
/* In the stream, at most this many bytes precede the contents of a file. */
#define RGUARD_LINK_HEAD_BYTES (RGUARD_PACKED_HEAD_BYTES + UINT8_MAX)

/* This is one linked file of a snapshot. */
struct rguard_link
{
    char *name;     /* This is the engine's name for it: no slash, and neither "." nor "..". */
    uint64_t bytes; /* These three describe its contents. */
    uint32_t crc;
    uint8_t hash[RGUARD_HASH_BYTES];
    /* Its head, name and contents lie in the snapshot's data from offset @at up to @end. */
    uint64_t at, end;
    bool is_held; /* True if rguard__writer_expect() has found the file on this node. */
    bool is_new;  /* True if the engine has given the file, and no earlier snapshot links it. */
};

/* This list has the linked files of a snapshot, sorted by name. A zeroed one is empty. */
struct rguard_links
{
    struct rguard_link *each;
    size_t n;
    uint64_t begin; /* The first linked file begins at this offset in the snapshot's data. */
};

/* ---- link_list.c: the list ------------------------------------------------------------------- */

/* Returns how many bytes rguard__links_encode() writes. */
size_t rguard__links_size(const struct rguard_links *l);
/* Encodes @l at @p. */
void rguard__links_encode(uint8_t *p, const struct rguard_links *l);
/* Decodes the @len bytes at @p, which may be anything, as the list of a snapshot whose data has
 * @bytes. Returns RGUARD_EPROTO for an empty or malformed list, a name that could leave a folder or
 * occurs twice, or files that do not fit into @bytes. */
int rguard__links_decode(const uint8_t *p, size_t len, uint64_t bytes, struct rguard_links *out);
/* Frees @l, and leaves it empty. */
void rguard__links_free(struct rguard_links *l);
/* Sets the offsets of the files in @l, which follow @begin bytes of other data. */
void rguard__links_place(struct rguard_links *l, uint64_t begin);
/* Returns the file whose range has the offset @at, or NULL. */
const struct rguard_link *rguard__link_at(const struct rguard_links *l, uint64_t at);
/* Writes what precedes the contents of @link in the stream, and returns its length. */
size_t rguard__link_head(uint8_t head[RGUARD_LINK_HEAD_BYTES], const struct rguard_link *link);

/* A linked file is stored under a prefix and its hash. Either name has fewer bytes than this. */
#define RGUARD_LINK_NAME_BYTES 96u

/* Writes the prefix of the files that the snapshot at @index and @term links. */
void rguard__link_prefix(char prefix[RGUARD_LINK_NAME_BYTES], uint64_t index, uint64_t term);
/* Writes the name under which @link is stored. */
void rguard__link_name(char name[RGUARD_LINK_NAME_BYTES], const char *prefix,
                       const struct rguard_link *link);

/* ---- link_read.c: reading linked files ------------------------------------------------------- */

struct rguard_link_reader;

/* Returns a reader for the files on @d whose names begin with @prefix, or NULL without memory. */
struct rguard_link_reader *rguard__link_reader_new(struct rguard_disk *d, const char *prefix);
/* Reads the @len bytes at offset @at of a snapshot's data, which lie within the files @l, into
 * @buf, or only verifies them if that is NULL. Damage gives RGUARD_ECORRUPT or -EIO, at the latest
 * at the end of a file that was read from its start. The reader keeps its first error. */
int rguard__link_read(struct rguard_link_reader *r, const struct rguard_links *l, uint64_t at,
                      void *buf, size_t len);
/* Frees @r, which may be NULL. */
void rguard__link_reader_free(struct rguard_link_reader *r);
/* Returns false only if @d is known to have no file @name. */
bool rguard__may_exist(struct rguard_disk *d, const char *name);
/* Gives the file @from in the open folder @from_dir the new name @to in @to_dir. If the link fails,
 * a copy is made and synced. */
int rguard__link_or_copy(int from_dir, const char *from, int to_dir, const char *to);
/* This is rguard_stream.give_link for a stream whose user is a struct rguard_snapshot_reader. The
 * file is not verified. */
uint64_t rguard__give_link(rguard_stream *in, const char *parent, int folder);

/* ---- link_sweep.c: removing linked files ----------------------------------------------------- */

struct rguard_storage;

/* This is a linked file in the directory. It begins with its name, and so compares as a string. */
struct rguard_stored_link
{
    char text[RGUARD_LINK_NAME_BYTES];
    uint64_t index, term; /* These are its snapshot's. */
    bool stays;           /* True once a sweep has found it in that snapshot's list. */
};

struct rguard_stored_links
{
    struct rguard_stored_link *each;
    size_t n, capacity;
};

/* Adds the linked files of @d to @all. The caller frees all->each, even after an error. */
int rguard__links_list(struct rguard_disk *d, struct rguard_stored_links *all);
/* Removes the linked files that belong to no snapshot, finished or unfinished. */
void rguard__links_sweep(struct rguard_disk *d);
/* Works like rguard__links_sweep(), if the engine of @st has view_files(). */
void rguard__links_tidy(const struct rguard_storage *st);
/* Waits until no sweep runs that has begun before the call. */
void rguard__links_await_sweep(void);
/* Renames each linked file of @d by putting @prefix before its name. */
int rguard__links_move(struct rguard_disk *d, const char *prefix);

/* ---- link_write.c: storing linked files ------------------------------------------------------ */

struct rguard_snapshot_writer;

/* Makes the snapshot of @w, which has just begun, one with the linked files @links. It takes the
 * list over, even after an error, and keeps it in w->links. Each file that a snapshot of this node has
 * by its hash, even an unfinished one, is linked, verified and marked is_held. That reads those
 * files, and ends with RGUARD_ECANCELED once *@canceled is set, which may be NULL.
 *
 * From then on rguard__writer_add() takes the snapshot's data WITHOUT the ranges of the held files,
 * in pieces of any size. It stores each other file by itself, and returns RGUARD_ECHECKSUM unless
 * that has the hash from the list. w->head.bytes and w->head.crc advance over held files too, so
 * they end as on the sender. rguard__writer_end() commits or removes everything, as always. */
int rguard__writer_expect(struct rguard_snapshot_writer *w, const char *dir,
                          struct rguard_links *links, const atomic_bool *canceled);
/* This is rguard_stream.linking for a stream whose user is a struct rguard_snapshot_writer. Its list()
 * returns RGUARD_ECORRUPT, and sets the disk's has_damaged_link, if a file has changed its size since
 * it was linked. */
extern const struct rguard_link_steps rguard__linking;

/* The rest serves the writer in snapshot.c. */

/* Returns how many more bytes of data belong into the snapshot's own file. */
uint64_t rguard__linker_room(const struct rguard_snapshot_writer *w);
/* Stores the @len bytes, possibly none, that follow what the snapshot's own file has got. */
int rguard__linker_add(struct rguard_snapshot_writer *w, const uint8_t *data, size_t len);
/* Makes the names of the linked files durable, and w->head describe all of the data. */
int rguard__linker_complete(struct rguard_snapshot_writer *w);
/* Frees what linking has needed, once the snapshot has its name or is removed, and sweeps. */
void rguard__linker_end(struct rguard_snapshot_writer *w);

#endif
