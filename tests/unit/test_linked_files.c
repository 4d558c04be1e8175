/* SPDX-License-Identifier: Apache-2.0 */
/* Snapshots with linked files in a real directory: how they are stored, read, received, loaded and
 * removed, and what a power cut leaves of them at every step. */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

#include "raftlog/storage/snapshot.h"
#include "sh.h"
#include "unit.h"
#include "wal/disk/data_dir.h"

#include <raftguard/crc32c.h>

#define TABLES    3u /* The snapshot at index i has the tables from i on, and the file CURRENT. */
#define MOST      64u
#define MOST_DATA (64u << 10)

/* A place is a data directory. The engine's tables lie in the folder "db" of the top. */
struct place
{
    char dir[128];
    struct rguard_disk *disk;
};

static char top[96];
static struct place here, there;
static struct raft_server server = {1, (char[]){"127.0.0.1:1"}, RAFT_VOTER};

static const char *path_of(const char *dir, const char *name)
{
    static char paths[4][PATH_MAX];
    static unsigned next;
    char *path = paths[next++ % 4];
    snprintf(path, PATH_MAX, "%s/%s", dir, name);
    return path;
}

static void put_file(const char *path, const void *data, size_t len)
{
    const int fd = open(path, O_WRONLY | O_CREAT | O_TRUNC, 0600);
    assert_int_equal(write(fd, data, len), len);
    close(fd);
}

static unsigned count_files(const char *dir, const char *prefix)
{
    unsigned n = 0;
    DIR *d = opendir(dir);
    for (const struct dirent *e; (e = readdir(d)) != NULL;) {
        n += e->d_name[0] != '.' && strncmp(e->d_name, prefix, strlen(prefix)) == 0;
    }
    closedir(d);
    return n;
}

static void open_place(struct place *p, const char *name)
{
    snprintf(p->dir, sizeof p->dir, "%s/%s", top, name);
    (void)mkdir(p->dir, 0700);
    assert_int_equal(rguard__disk_open(p->dir, "sync", &p->disk), 0);
}

static int setup(void **state)
{
    (void)state;
    snprintf(top, sizeof top, "%s/rguard-links-XXXXXX",
             access("/dev/shm", W_OK) == 0 ? "/dev/shm" : "/tmp");
    assert_non_null(mkdtemp(top));
    open_place(&here, "here");
    open_place(&there, "there");
    return mkdir(path_of(top, "db"), 0700);
}

static int teardown(void **state)
{
    (void)state;
    here.disk->ops->destroy(here.disk);
    there.disk->ops->destroy(there.disk);
    return sh_run("rm -r %s", top);
}

/* ---- the engine's files, and snapshots of them ----------------------------------------------- */

/* Returns the path of a table, and creates that without a sync if it is new. Table 3 is empty. */
static const char *table(uint64_t number)
{
    static uint8_t data[9001];
    char name[32];
    snprintf(name, sizeof name, "db/%u.sst", (unsigned)number);
    const char *path = path_of(top, name);
    if (access(path, F_OK) != 0) {
        memset(data, (int)number, sizeof data);
        put_file(path, data, number == 3 ? 0 : sizeof data - number);
    }
    return path;
}

static int checkpoint(void *index, const char *dir)
{
    for (uint64_t i = 0; i < TABLES; i++) {
        const char *path = table(*(uint64_t *)index + i);
        assert_int_equal(link(path, path_of(dir, strrchr(path, '/') + 1)), 0);
    }
    put_file(path_of(dir, "CURRENT"), index, sizeof(uint64_t));
    return 0;
}

/* The engine's check notes the names that it is given. It may damage a table, or refuse them all. */
static struct
{
    char names[64];
    const char *damages;
    int result;
} checked;

static void flip(const char *path, off_t at);

static int check(void *index, const char *dir, const char *const *new_files)
{
    (void)index;
    checked.names[0] = '\0';
    for (; *new_files != NULL; new_files++) {
        assert_int_equal(access(path_of(dir, *new_files), R_OK), 0);
        strncat(checked.names, *new_files, 1);
    }
    if (checked.damages != NULL) {
        flip(path_of(dir, checked.damages), 100);
    }
    return checked.result;
}

static void begin(struct rguard_snapshot_writer *w, const struct place *p, uint64_t index)
{
    const struct raft_snapshot s = {.index = index, .term = 1, .configuration = {&server, 1}};
    assert_int_equal(rguard__writer_begin(w, p->disk, &s, 7, (struct rguard_form){.files = 1}), 0);
}

static int store(const struct place *p, uint64_t index)
{
    struct rguard_snapshot_writer w;
    rguard_stream out = {
        .write = rguard__writer_add, .user = &w, .immutable = "*.sst", .linking = &rguard__linking};
    begin(&w, p, index);
    return rguard__writer_end(&w, rguard__files_pack(p->dir, checkpoint, check, &index, &out));
}

static void drop(const struct place *p, uint64_t index)
{
    char name[64];
    rguard__snapshot_name(name, index, 1);
    assert_int_equal(p->disk->ops->unlink(p->disk, name), 0);
    rguard__links_sweep(p->disk);
}

/* Reads all data of a snapshot, @piece bytes at a time, and compares it with the head. */
static int read_all(const struct place *p, uint64_t index, size_t piece, uint8_t data[MOST_DATA])
{
    struct rguard_snapshot_reader r;
    int rv = rguard__reader_open(&r, p->disk, index, 1);
    while (rv == 0 && r.at < r.head.bytes) {
        rv = rguard__reader_read(&r, data + r.at, MIN(piece, r.head.bytes - r.at));
    }
    assert_true(rv != 0 || rguard_crc32c(0, data, r.head.bytes) == r.head.crc);
    rguard__reader_close(&r);
    return rv;
}

static int verify(const struct place *p, uint64_t index)
{
    static uint8_t data[MOST_DATA];
    return read_all(p, index, MOST_DATA, data);
}

static char *stored(const struct place *p, uint64_t index, size_t i)
{
    static char path[PATH_MAX];
    char prefix[RGUARD_LINK_NAME_BYTES], name[RGUARD_LINK_NAME_BYTES];
    struct rguard_snapshot_reader r;
    assert_int_equal(rguard__reader_open(&r, p->disk, index, 1), 0);
    rguard__link_prefix(prefix, index, 1);
    rguard__link_name(name, prefix, &r.links.each[i]);
    rguard__reader_close(&r);
    return strcpy(path, path_of(p->dir, name));
}

static void flip(const char *path, off_t at)
{
    uint8_t byte;
    const int fd = open(path, O_RDWR);
    assert_int_equal(pread(fd, &byte, 1, at), 1);
    byte ^= 1;
    assert_int_equal(pwrite(fd, &byte, 1, at), 1);
    close(fd);
}

/* Sends the snapshot at @index from `there` to `here`, @piece bytes at a time, and counts the files
 * that were held. Unless @lies is 0, the hash of the last file is wrong by that. */
static int receive(uint64_t index, size_t piece, uint8_t lies, unsigned *held)
{
    static uint8_t data[MOST_DATA], list[1024];
    struct rguard_snapshot_reader r;
    struct rguard_snapshot_writer w;
    struct rguard_links links;
    assert_int_equal(read_all(&there, index, piece, data), 0);
    assert_int_equal(rguard__reader_open(&r, there.disk, index, 1), 0);
    rguard__links_encode(list, &r.links);
    assert_int_equal(rguard__links_decode(list, rguard__links_size(&r.links), r.head.bytes, &links),
                     0);
    links.each[TABLES - 1].hash[31] ^= lies;
    begin(&w, &here, index);
    int rv = rguard__writer_expect(&w, here.dir, &links, NULL);
    size_t len = w.links.begin;
    *held = 0;
    for (const struct rguard_link *l = w.links.each; l < w.links.each + w.links.n; l++) {
        memmove(data + len, data + l->at, l->is_held ? 0 : l->end - l->at);
        len += l->is_held ? 0 : l->end - l->at;
        *held += l->is_held;
    }
    for (size_t at = 0; rv == 0 && at < len; at += piece) {
        rv = rguard__writer_add(&w, data + at, MIN(piece, len - at));
    }
    assert_true(rv != 0 || (w.head.bytes == r.head.bytes && w.head.crc == r.head.crc));
    rguard__reader_close(&r);
    return rguard__writer_end(&w, rv);
}

/* ---- storing and reading --------------------------------------------------------------------- */

TEST_WITH(test_the_data_is_the_packed_stream, setup, teardown)
{
    static uint8_t whole[MOST_DATA], in_pieces[MOST_DATA];
    assert_int_equal(store(&here, 2), 0);
    assert_int_equal(count_files(here.dir, ""), 1 + TABLES);
    assert_int_equal(read_all(&here, 2, MOST_DATA, whole), 0);
    assert_int_equal(read_all(&here, 2, 7, in_pieces), 0);
    assert_memory_equal(whole, in_pieces, MOST_DATA);
    assert_memory_equal(whole + 12 + 7 + 8,
                        "\5\0\0\0\x27\x23\0\0\0\0\0\0"
                        "2.sst\2\2",
                        19);
    assert_int_equal(
        sh_run("sha256sum <%s | grep ^%s", table(4), strrchr(stored(&here, 2, 2), '-') + 1), 0);
}

TEST_WITH(test_damage_is_not_hashed_into_the_next_snapshot, setup, teardown)
{
    assert_int_equal(store(&here, 4), 0);
    flip(table(5), 8000);
    assert_int_equal(store(&here, 5), 0);
    assert_false(here.disk->has_damaged_link);
    assert_int_equal(verify(&here, 5), RGUARD_ECORRUPT);
    assert_true(here.disk->has_damaged_link);
}

/* Tells whether the last check has got just the files whose names begin with the letters @expected. */
static bool has_checked(const char *expected)
{
    return strlen(checked.names) == strlen(expected) &&
           strspn(expected, checked.names) == strlen(expected);
}

TEST_WITH(test_a_file_is_new_until_a_snapshot_with_it_has_passed, setup, teardown)
{
    assert_int_equal(store(&here, 1), 0);
    assert_true(has_checked("123C"));
    checked.result = RGUARD_ECORRUPT;
    for (uint64_t index = 1; index <= 2; index++) {
        assert_int_equal(store(&here, index), RGUARD_ECORRUPT);
        assert_true(has_checked(index == 1 ? "C" : "4C"));
    }
    checked.result = 0;
    assert_int_equal(store(&here, 3), 0);
    assert_true(has_checked("45C"));
}

TEST_WITH(test_damage_after_the_check_is_not_hashed, setup, teardown)
{
    checked.damages = "2.sst";
    assert_int_equal(store(&here, 1), 0);
    checked.damages = NULL;
    assert_int_equal(verify(&here, 1), RGUARD_ECORRUPT);
}

TEST_WITH(test_a_file_that_has_grown_is_refused, setup, teardown)
{
    assert_int_equal(store(&here, 4), 0);
    assert_int_equal(truncate(table(6), 10000), 0);
    assert_int_equal(store(&here, 5), RGUARD_ECORRUPT);
    assert_true(here.disk->has_damaged_link);
    assert_int_equal(count_files(here.dir, ""), 1 + TABLES);
    assert_int_equal(verify(&here, 4), RGUARD_ECORRUPT);
}

TEST_WITH(test_damage_beside_the_files_spares_the_engine, setup, teardown)
{
    char name[64];
    struct rguard_snapshot_reader r;
    assert_int_equal(store(&here, 4), 0);
    assert_int_equal(rguard__reader_open(&r, here.disk, 4, 1), 0);
    const off_t len = (off_t)(80 + r.head.conf_bytes + r.links.begin + r.head.list_bytes + 12);
    rguard__reader_close(&r);
    rguard__snapshot_name(name, 4, 1);
    for (off_t at = 0; at < len; at++) {
        flip(path_of(here.dir, name), at);
        assert_int_equal(verify(&here, 4), RGUARD_ECORRUPT);
        rguard__links_sweep(here.disk);
        flip(path_of(here.dir, name), at);
    }
    assert_int_equal(verify(&here, 4), 0);
    assert_int_equal(unlink(stored(&here, 4, 1)), 0);
    assert_int_equal(verify(&here, 4), RGUARD_ECORRUPT);
    assert_false(here.disk->has_damaged_link);
}

TEST_WITH(test_a_snapshot_that_is_being_read_is_pinned, setup, teardown)
{
    struct rguard_snapshot_reader r;
    struct listing l;
    assert_int_equal(store(&here, 4), 0);
    assert_int_equal(store(&here, 5), 0);
    assert_int_equal(rguard__reader_open(&r, here.disk, 4, 1), 0);
    assert_int_equal(rguard__snapshots_list(here.disk, &l), 0);
    rguard__leave_out_pinned(here.disk, &l);
    assert_true(l.n == 1 && l.files[0].index == 5);
    drop(&here, 4);
    assert_int_equal(rguard__reader_read(&r, NULL, r.head.bytes), -ENOENT);
    rguard__reader_close(&r);
}

TEST_WITH(test_files_follow_their_snapshot_into_quarantine, setup, teardown)
{
    assert_int_equal(store(&here, 4), 0);
    sh_exited(sh_run("cd %s && touch linked-notes && mv snap* quarantine-$(echo snap*)", here.dir),
              0);
    rguard__links_sweep(here.disk);
    assert_int_equal(count_files(here.dir, "quarantine-linked-"), TABLES);
    assert_int_equal(count_files(here.dir, "linked-"), 1);
}

/* ---- receiving ------------------------------------------------------------------------------- */

TEST_WITH(test_only_intact_files_are_held, setup, teardown)
{
    unsigned held;
    for (uint64_t index = 1; index <= 5; index++) {
        assert_int_equal(store(&there, index), 0);
    }
    assert_true(receive(1, 5, 0, &held) == 0 && held == 0);
    assert_true(receive(2, MOST_DATA, 0, &held) == 0 && held == 2);
    assert_true(receive(2, 4096, 0, &held) == 0 && held == 3);
    flip(stored(&here, 2, 2), 1);
    assert_true(receive(3, 4096, 0, &held) == 0 && held == 1);
    assert_int_equal(verify(&here, 3), 0);
    assert_false(here.disk->has_damaged_link);
    assert_int_equal(receive(5, 4096, 1, &held), RGUARD_ECHECKSUM);
    assert_int_equal(count_files(here.dir, ""), 3 * (1 + TABLES));
}

/* ---- power cuts ------------------------------------------------------------------------------ */

/* This program has an fsync() of its own, which notes what has become durable: the contents of a
 * file, or the names in the directory `here`. Before that it notes what a power cut might leave. A
 * file then has its contents of the last sync, and each name is as it is now, or was at the last sync
 * of the directory. */

struct names
{
    struct
    {
        char text[RGUARD_LINK_NAME_BYTES];
        ino_t inode;
    } each[MOST];
    unsigned n;
};

static struct
{
    bool is_on;
    struct names names;
    struct durable
    {
        ino_t inode;
        int fd; /* It stays open, so that no other file gets its inode. */
        size_t len;
        uint8_t data[16 << 10];
    } files[MOST];
    unsigned n_files, n_cuts;
    uint64_t newest; /* The snapshot at this index has been stored. */
    /* A cut has the names of the last sync and those of its moment, and the two counts of then. */
    struct cut
    {
        struct names both[2];
        unsigned n_files;
        uint64_t newest;
    } cuts[MOST];
} synced;

static struct names names_now(void)
{
    struct names now = {.n = 0};
    DIR *d = opendir(here.dir);
    for (const struct dirent *e; (e = readdir(d)) != NULL;) {
        if (e->d_type == DT_REG) {
            now.each[now.n].inode = e->d_ino;
            snprintf(now.each[now.n++].text, RGUARD_LINK_NAME_BYTES, "%.95s", e->d_name);
        }
    }
    closedir(d);
    return now;
}

static struct durable *durable(ino_t inode)
{
    for (unsigned i = 0; i < synced.n_files; i++) {
        if (synced.files[i].inode == inode) {
            return &synced.files[i];
        }
    }
    return NULL;
}

/* Creates in @dir the files of @names. With @only it takes just the name @odd, else all but that. */
static void recreate(const char *dir, const struct names *names, const char *odd, bool only)
{
    for (unsigned i = 0; i < names->n; i++) {
        const struct durable *f = durable(names->each[i].inode);
        if ((strcmp(names->each[i].text, odd) == 0) == only) {
            put_file(path_of(dir, names->each[i].text), f != NULL ? f->data : (const uint8_t *)"",
                     f != NULL ? f->len : 0);
        }
    }
}

/* Starts on a directory in which the name @odd is as in @other, and all others are as in @most. */
static void start_after_cut(const struct names *most, const struct names *other, const char *odd)
{
    struct place cut = {.disk = NULL};
    struct listing l;
    open_place(&cut, "cut");
    recreate(cut.dir, most, odd, false);
    recreate(cut.dir, other, odd, true);
    rguard__remove_temp_files(cut.disk);
    rguard__links_sweep(cut.disk);
    assert_int_equal(rguard__snapshots_list(cut.disk, &l), 0);
    assert_true((l.n > 0 ? l.files[0].index : 0) >= synced.newest);
    assert_int_equal(count_files(cut.dir, ""), (unsigned)l.n * (1 + TABLES));
    for (int i = 0; i < l.n; i++) {
        assert_int_equal(verify(&cut, l.files[i].index), 0);
        drop(&cut, l.files[i].index);
    }
    cut.disk->ops->destroy(cut.disk);
}

static void note_cut(void)
{
    assert_true(synced.n_cuts < MOST);
    synced.cuts[synced.n_cuts++] =
        (struct cut){{synced.names, names_now()}, synced.n_files, synced.newest};
}

static void try_cut(const struct cut *c)
{
    const struct names *both = c->both;
    synced.n_files = c->n_files;
    synced.newest = c->newest;
    for (unsigned k = 0; k < 2; k++) {
        start_after_cut(&both[k], &both[!k], "");
        for (unsigned i = 0; i < both[0].n + both[1].n; i++) {
            start_after_cut(
                &both[k], &both[!k],
                i < both[0].n ? both[0].each[i].text : both[1].each[i - both[0].n].text);
        }
    }
}

int fsync(int fd)
{
    struct stat st, dir;
    char path[32];
    if (!synced.is_on || fstat(fd, &st) != 0 || stat(here.dir, &dir) != 0) {
        return 0;
    }
    note_cut();
    if (st.st_ino == dir.st_ino) {
        synced.names = names_now();
    } else if (S_ISREG(st.st_mode)) {
        struct durable *f = durable(st.st_ino);
        snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
        if (f == NULL) {
            f = &synced.files[synced.n_files++];
            *f = (struct durable){.inode = st.st_ino, .fd = open(path, O_RDONLY)};
        }
        f->len = (size_t)pread(f->fd, f->data, sizeof f->data, 0);
    }
    return 0;
}

static int is_durable(void *shared, const char *dir)
{
    struct stat st;
    DIR *d = opendir(dir);
    for (const struct dirent *e; (e = readdir(d)) != NULL;) {
        if (e->d_name[0] != '.' && stat(path_of(dir, e->d_name), &st) == 0) {
            assert_true(durable(st.st_ino) != NULL &&
                        durable(st.st_ino)->len == (size_t)st.st_size);
            *(unsigned *)shared += st.st_nlink > 1;
        }
    }
    closedir(d);
    return count_files(dir, "") == 1 + TABLES ? 0 : -ENOENT;
}

/* Loads a snapshot for an engine that declares @patterns. Returns how many files it got as links. */
static unsigned load(uint64_t index, const char *patterns)
{
    unsigned shared = 0;
    struct rguard_snapshot_reader r;
    rguard_stream in = {.read = rguard__reader_read,
                        .user = &r,
                        .immutable = patterns,
                        .give_link = rguard__give_link};
    assert_int_equal(rguard__reader_open(&r, here.disk, index, 1), 0);
    assert_int_equal(rguard__files_unpack(here.dir, &in, r.head.bytes, is_durable, &shared), 0);
    rguard__reader_close(&r);
    return shared;
}

TEST_WITH(test_a_power_cut_at_any_step_loses_nothing_and_leaves_nothing, setup, teardown)
{
    unsigned held;
    assert_int_equal(store(&there, 4), 0);
    synced.is_on = true;
    for (uint64_t index = 1; index <= 2; index++) {
        assert_int_equal(store(&here, index), 0);
        synced.newest = index;
    }
    assert_int_equal(store(&here, 2), 0);
    drop(&here, 1);
    assert_true(receive(4, 4096, 0, &held) == 0 && held == 1);
    synced.newest = 4;
    assert_int_equal(load(4, "*.sst"), TABLES);
    assert_int_equal(load(4, "5.sst"), 1);
    drop(&here, 2);
    note_cut();
    synced.is_on = false;
    assert_true(synced.n_cuts > 20);
    for (unsigned i = 0; i < synced.n_cuts; i++) {
        try_cut(&synced.cuts[i]);
    }
    for (unsigned i = 0; i < synced.n_files; i++) {
        close(synced.files[i].fd);
    }
}

/* ---- the format ------------------------------------------------------------------------------ */

TEST_WITH(test_the_fixture_is_read, setup, teardown)
{
    struct rguard_snapshot_reader r;
    struct listing l;
    sh_exited(sh_run("tar -xzf tests/fixtures/linked-snapshot.tar.gz -C %s", here.dir), 0);
    assert_true(rguard__snapshots_list(here.disk, &l) == 0 && l.n == 1);
    assert_int_equal(rguard__reader_open(&r, here.disk, l.files[0].index, l.files[0].term), 0);
    assert_int_equal(rguard__reader_read(&r, NULL, r.head.bytes), 0);
    assert_int_equal(r.links.n, 3);
    assert_string_equal(r.links.each[2].name, "3.sst");
    assert_int_equal(r.links.each[2].bytes, 20004);
    rguard__reader_close(&r);
}

TEST(test_a_list_has_only_plain_names)
{
    static const char *const names[] = {"b", ".", "..", "../b", "b/", "/b", "!", " "};
    uint8_t list[256];
    struct rguard_links out;
    for (size_t i = 0; i < sizeof names / sizeof names[0]; i++) {
        struct rguard_link two[] = {{.name = (char[]){"!"}}, {.name = strdup(names[i])}};
        const struct rguard_links l = {.each = two, .n = 2};
        const size_t len = rguard__links_size(&l);
        rguard__links_encode(list, &l);
        free(two[1].name);
        assert_int_equal(rguard__links_decode(list, len, 25, &out), RGUARD_EPROTO);
        assert_int_equal(rguard__links_decode(list, len - 1, 99, &out), RGUARD_EPROTO);
        assert_int_equal(rguard__links_decode(list, len, 99, &out), i == 0 ? 0 : RGUARD_EPROTO);
        rguard__links_free(&out);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
