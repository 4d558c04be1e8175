/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_DISK_SIM_H
#define RGUARD_DISK_SIM_H

#include <stddef.h>
#include <stdint.h>

#include "wal/disk/interface.h"

/* The simulated disk lives in memory and fails on purpose. It implements wal/disk/interface.h like the real
 * back ends, so the code under test cannot tell the difference. It uses no thread, clock or file:
 * the seed and the calls decide everything.
 *
 *     struct sim_disk      the device, one directory; it survives crashes, and the test owns it
 *     struct rguard_disk   a mount of it for one process; the code under test owns it
 *
 * A crash keeps everything that was promised: a write whose completion was reported, zeros and
 * sizes before a sync(), and names before a sync_dir(). Of everything else it keeps any subset,
 * down to single 512-byte sectors and single directory operations. A rename is atomic. This
 * includes what a real file system does, and is harsher: a name can be lost although its file was
 * synced, and a later unlink can survive an earlier one.
 *
 * Readers see a write from the moment it is started. */

struct sim_disk;

/* Creates an empty disk, whose random choices follow from @seed. */
struct sim_disk *sim_disk_new(uint64_t seed);
/* Frees the disk, or NULL. Every mount must have been destroyed. */
void sim_disk_free(struct sim_disk *s);

/* Copies files, names and pending changes, but not mounts, observers, plans or bad sectors. */
struct sim_disk *sim_disk_clone(const struct sim_disk *s, uint64_t seed);

/* Mounts the disk. The code under test ends the mount with ops->destroy(). Several mounts may read
 * at the same time. */
int sim_disk_mount(struct sim_disk *s, struct rguard_disk **out);

/* Delays the completion of each write_start() by a random number of process() calls, at most
 * @calls. With 0 the next call completes it, as a waiting call always does. */
void sim_disk_latency(struct sim_disk *s, unsigned calls);

/* ---- what the library does with system calls, past its disk interface ---- */

/* A name with a slash is a file in a subfolder. A mount does not list it, and its sync_dir() makes the
 * names in all folders durable. */

/* Gives the file @from the second name @to, like link(). */
int sim_disk_link(struct sim_disk *s, const char *from, const char *to);

/* Appends @len bytes, of any alignment, to the open file @f. They are durable after a sync. */
int sim_disk_append(struct sim_disk *s, struct rguard_file *f, const void *buf, size_t len);

/* Returns the inode number of the open file @f. */
uint64_t sim_disk_inode(struct rguard_file *f);

/* Returns how many names the file with the number @inode has. */
unsigned sim_disk_names(const struct sim_disk *s, uint64_t inode);

/* ---- power failure ---- */

enum sim_crash {
    SIM_CRASH_NOTHING, /* Only what was promised survives. */
    SIM_CRASH_ALL,     /* Everything that was started survives. */
    /* Operations survive up to some point, the last with only its first sectors. */
    SIM_CRASH_ORDERED,
    SIM_CRASH_RANDOM /* Any subset survives. */
};

/* Cuts the power. From now on every operation of the existing mounts returns -EIO. */
void sim_disk_crash(struct sim_disk *s, enum sim_crash how);

/* Kills the process while the machine runs on. The mounts are dead, and everything that was started
 * stays visible, but no more of it is durable than before. */
void sim_disk_kill(struct sim_disk *s);

/* ---- observing ---- */

enum sim_op {
    SIM_CREATE,
    SIM_READ,
    SIM_WRITE, /* This covers write() and write_start(). */
    SIM_ZERO,
    SIM_SYNC,
    SIM_RENAME,
    SIM_UNLINK,
    SIM_SYNC_DIR
};

struct sim_event
{
    enum sim_op op;
    /* SIM_WRITE, SIM_SYNC and SIM_SYNC_DIR are reported twice: first with done false, when nothing
     * is promised yet. The others are reported once, done. SIM_READ is not reported. */
    bool done;
    const char *file; /* This is the file's name, the new one for SIM_RENAME, or "". */
    uint64_t offset;
    size_t len;
    const void *buf; /* For SIM_WRITE, this is the data. */
    int status;      /* Once done, this is the result. */
};

/* An observer is called at every point where a crash would leave something else than at the point
 * before. It may clone the disk, but must not change it. Passing NULL removes it. */
typedef void (*sim_watch)(void *user, const struct sim_event *event);
/* Sets the disk's one observer. */
void sim_disk_watch(struct sim_disk *s, sim_watch fn, void *user);

/* ---- faults of operations ---- */

enum sim_fault_kind {
    SIM_EIO,         /* The call returns -EIO, but some sectors of a write arrive all the same. */
    SIM_ENOSPC,      /* The call returns -ENOSPC, and changes nothing. */
    SIM_SHORT,       /* Only the first sectors arrive. A write returns -EIO, zero() -ENOSPC. */
    SIM_LOST,        /* A write, sync or sync_dir returns 0, but does nothing. */
    SIM_TORN,        /* A write returns 0, but only some of its sectors arrive. */
    SIM_MISDIRECTED, /* A write returns 0, but lands at another place. */
};

/* Makes the operation @op fail as @kind after @skip more of them have passed. At most 8 plans can
 * wait at a time. */
void sim_disk_plan(struct sim_disk *s, enum sim_op op, enum sim_fault_kind kind, uint64_t skip);
/* Cancels all planned faults. */
void sim_disk_unplan(struct sim_disk *s);

/* Limits the total size of all files to @bytes, beyond which calls get -ENOSPC. 0 means no
 * limit. */
void sim_disk_capacity(struct sim_disk *s, uint64_t bytes);

/* Reads of the sectors in this range answer -EIO until they are written. */
void sim_disk_bad_sectors(struct sim_disk *s, const char *file, uint64_t offset, uint64_t len);

/* ---- bytes at rest ---- */

/* Returns the @i-th file name in order of creation, or NULL. */
const char *sim_file_name(const struct sim_disk *s, size_t i);
/* Returns a file's bytes, to read or to damage, or NULL if there is no such file. They are valid
 * until the next operation on the file. */
uint8_t *sim_file(const struct sim_disk *s, const char *file, size_t *size);
/* Creates or replaces a file, durably. If @data is NULL, the file holds zeros. */
void sim_file_put(struct sim_disk *s, const char *file, const void *data, size_t size);
/* Gives the file @from the second name @to, durably. */
void sim_file_link(struct sim_disk *s, const char *from, const char *to);

/* Returns the inode number of a file, or 0 if there is no such file. */
uint64_t sim_file_inode(const struct sim_disk *s, const char *file);

/* Returns how many bytes the files take, each once however many names it has. */
uint64_t sim_disk_used(const struct sim_disk *s);

/* Returns the free space in bytes, or UINT64_MAX if the disk has no limit. */
uint64_t sim_disk_room(const struct sim_disk *s);

/* Truncates a file or extends it with zeros, durably. */
void sim_file_resize(struct sim_disk *s, const char *file, size_t size);
/* Removes a file, durably. */
void sim_file_remove(struct sim_disk *s, const char *file);

/* Returns a checksum of every name and byte that a reader can see. */
uint64_t sim_disk_sum(const struct sim_disk *s);

#endif
