/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_DISK_SIM_INTERNAL_H
#define RGUARD_DISK_SIM_INTERNAL_H

/* disk_sim.c (the device) and disk_sim_mount.c (its operations) share these declarations. */
#include "disk_sim.h"
#include "random.h"

#include "guard/support/testing.h"

#include <raftguard/crc32c.h>

#define SIM_SECTOR 512u
#define SIM_NAME   128u
#define SIM_PLANS  8u

struct pending
{
    struct pending *newer;
    uint64_t number; /* This orders the write among all operations of the disk. */
    uint64_t offset;
    size_t len;
    uint8_t *old; /* These are the old contents; NULL stands for zeros. */
    bool in_flight;
};

struct inode
{
    unsigned refs;
    uint64_t id;
    uint8_t *data;
    size_t size, capacity;
    size_t stable_size;
    struct pending *oldest;
    uint64_t bad_from, bad_until; /* The sectors in this range cannot be read. */
    unsigned opened;              /* This counts the references of the current process. */
    unsigned orphaned; /* This counts the references of dead processes, which hold no space. */
};

struct entry
{
    char name[SIM_NAME];
    struct inode *inode;
};

struct names
{
    struct entry *v;
    size_t n, capacity;
};

/* A name change is a create, rename or unlink: `gone` disappears, and `made` names the inode. */
struct name_change
{
    struct name_change *newer;
    uint64_t number;
    char gone[SIM_NAME], made[SIM_NAME];
    struct inode *inode; /* The name `made` points to this inode. */
};

struct plan
{
    bool armed;
    enum sim_op op;
    enum sim_fault_kind kind;
    uint64_t skip;
};

struct sim_disk
{
    uint64_t random;
    uint64_t number; /* This is the number of the last operation. */
    uint64_t next_inode;
    uint64_t epoch; /* This counts crashes and kills. Mounts of an older epoch are dead. */
    unsigned latency;
    uint64_t capacity, used;
    struct names visible, stable;
    struct name_change *changes;       /* The pending name changes are listed oldest first. */
    struct name_change *newest_change; /* This is the last of them, if there is any. */
    struct plan plans[SIM_PLANS];
    sim_watch watch;
    void *watch_user;
};

struct file
{
    struct inode *inode;
    bool writable;
};

struct mount
{
    struct rguard_disk base; /* The base struct must come first. */
    struct sim_disk *disk;
    uint64_t epoch;
    /* The following fields describe the write in flight. */
    bool flying;
    unsigned calls; /* The write takes this many more calls of process(). */
    struct inode *inode;
    struct pending *pending; /* This is NULL if nothing of the write has reached the disk. */
    int status;              /* The callback will get this status. */
    const void *buf;
    size_t len;
    uint64_t offset;
    rguard_disk_write_cb cb;
    void *user;
    /* The following fields describe the background job that waits to run. */
    int (*work)(void *user);
    void (*work_done)(void *user, int status);
    void *work_user;
};

/* Allocates zeroed memory, and aborts if there is none. */
void *sim__calloc(size_t n, size_t size);
/* Drops a reference to @in, which may be NULL. The last one frees the inode. */
void sim__put(struct sim_disk *s, struct inode *in);
/* Takes a reference to @in, which may be NULL, and returns it. */
struct inode *sim__get(struct inode *in);
/* Sets the visible size of a file, and fills any new part with zeros. */
void sim__resize(struct sim_disk *s, struct inode *in, size_t size);
/* Returns true if the disk has the free space for @in to grow up to @end. */
bool sim__has_space(const struct sim_disk *s, const struct inode *in, uint64_t end);
/* Adds a pending write that saves the old contents of the range, and extends the file. */
struct pending *sim__remember(struct sim_disk *s, struct inode *in, uint64_t offset, size_t len);
/* Makes the pending write @p durable, and frees it. */
void sim__persist_write(struct inode *in, struct pending *p);
/* Makes all pending writes of a file durable, except those in flight. */
void sim__persist_inode(struct inode *in);
/* Returns the entry for @name, or NULL. */
struct entry *sim__find(const struct names *names, const char *name);
/* Returns the visible name of @in, or "". */
const char *sim__name_of(const struct sim_disk *s, const struct inode *in);
/* Removes @name from @names. */
void sim__unset(struct sim_disk *s, struct names *names, const char *name);
/* Makes @name in @names point to @in. */
void sim__set(struct sim_disk *s, struct names *names, const char *name, struct inode *in);
/* Makes a change to the visible names, and records it as pending. */
void sim__change_names(struct sim_disk *s, const char *gone, const char *made, struct inode *in);
/* Replaces the names in @to by those in @from. */
void sim__names_copy(struct sim_disk *s, struct names *to, const struct names *from);
/* Forgets all pending name changes. */
void sim__changes_clear(struct sim_disk *s);
/* Returns true, and sets @kind, if a planned fault hits this operation. */
bool sim__strikes(struct sim_disk *s, enum sim_op op, enum sim_fault_kind *kind);
/* Passes @event to the observer, if there is one. */
void sim__tell(struct sim_disk *s, const struct sim_event *event);

#endif
