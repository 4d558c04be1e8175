/* SPDX-License-Identifier: Apache-2.0 */
/* Damages a node's files as a bad disk would. A log record is found by the value in it, so
 * raftguard, libraft and etcd are hit in the same way, and this file need not know their log
 * formats. */
#include <fcntl.h>
#include <glob.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "supervisor.h"
#include "wal/disk/data_dir.h"

#define SECTOR    512u
#define SNAPSHOTS "snapshot-*[0-9]"

struct target
{
    int what;
    unsigned run;
    size_t from;
    unsigned wanted, hit;
};

static void hit_records(struct target *a, char *bytes, size_t len)
{
    size_t at = 0;
    for (int64_t seq; a->hit < a->wanted && (seq = cv_load_find(bytes, len, a->run, &at)) >= 0;) {
        if ((size_t)seq < a->from || at == len) {
            continue;
        }
        if (a->what == CV_SECTOR) {
            memset(bytes + at / SECTOR * SECTOR, 0, SECTOR);
        } else {
            bytes[at] ^= 1;
        }
        a->hit++;
    }
}

static void hit_bytes(struct target *a, char *bytes, size_t len)
{
    /* The metadata file has two halves, one for each generation. In each, the first copy of the
     * term is at offset 56. */
    if (a->what == CV_META) {
        bytes[56] ^= 1;
        bytes[len / 2 + 56] ^= 1;
        a->hit++;
    } else if (a->what == CV_SNAPSHOTS) {
        bytes[len / 2] ^= 1;
        a->hit++;
    } else {
        hit_records(a, bytes, len);
    }
}

static void hit_file(struct target *a, const char *path)
{
    int fd = open(path, O_RDWR);
    if (fd < 0) {
        return;
    }
    size_t len = (size_t)lseek(fd, 0, SEEK_END);
    char *bytes = mmap(NULL, len, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (bytes != MAP_FAILED) {
        hit_bytes(a, bytes, len);
        munmap(bytes, len);
        fsync(fd);
    }
    close(fd);
}

static glob_t files(const struct cv_cluster *c, unsigned id, const char *names)
{
    char pattern[128];
    glob_t found = {0};
    snprintf(pattern, sizeof pattern, "/proc/self/fd/%d/n%u/%s", c->dir_fd, id, names);
    (void)glob(pattern, 0, NULL, &found);
    return found;
}

static uint64_t bytes_of(const char *path)
{
    struct stat st;
    return stat(path, &st) == 0 ? (uint64_t)st.st_size : 0;
}

uint64_t cv_snapshot_bytes(const struct cv_cluster *c, unsigned id)
{
    glob_t found = files(c, id, SNAPSHOTS);
    uint64_t most = 0;
    for (size_t i = 0; i < found.gl_pathc; i++) {
        const uint64_t bytes = bytes_of(found.gl_pathv[i]);
        most = bytes > most ? bytes : most;
    }
    globfree(&found);
    return most;
}

uint64_t cv_snapshot_whole_bytes(const struct cv_cluster *c, unsigned id)
{
    glob_t snapshots = files(c, id, SNAPSHOTS);
    uint64_t bytes = 0;
    if (snapshots.gl_pathc != 0) {
        /* The names are sorted, and begin with the index in 20 digits. */
        const char *newest = snapshots.gl_pathv[snapshots.gl_pathc - 1];
        char names[64];
        snprintf(names, sizeof names, RGUARD_PREFIX_LINKED "%llu-*",
                 strtoull(strchr(strrchr(newest, '/'), '-') + 1, NULL, 10));
        glob_t linked = files(c, id, names);
        bytes = bytes_of(newest);
        for (size_t i = 0; i < linked.gl_pathc; i++) {
            bytes += bytes_of(linked.gl_pathv[i]);
        }
        globfree(&linked);
    }
    globfree(&snapshots);
    return bytes;
}

bool cv_damage(const struct cv_supervisor *s, unsigned id, int what, size_t from)
{
    static const char *const logs[] = {
        [CV_RAFTGUARD] = "*.wal", [CV_LIBRAFT] = "[0o]*", [CV_ETCD] = "member/wal/*.wal"};
    if (what == CV_DIRECTORY) {
        char dir[600];
        cv_cluster_data(s->cluster, id, dir, sizeof dir);
        return cv_remove_tree(dir) == 0 && mkdir(dir, 0700) == 0;
    }
    struct target a = {what, s->number, from, what == CV_MANY_RECORDS ? CV_MANY : 1, 0};
    glob_t found = files(s->cluster, id,
                         what == CV_META        ? "meta"
                         : what == CV_SNAPSHOTS ? SNAPSHOTS
                                                : logs[s->cluster->system]);
    for (size_t i = found.gl_pathc; i-- > 0;) {
        hit_file(&a, found.gl_pathv[i]);
    }
    globfree(&found);
    return a.hit >= a.wanted;
}
