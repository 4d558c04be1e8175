/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_START_H
#define RGUARD_GUARD_START_H

/* How the process was started, and what has changed since. A restart in place (restart.h) puts back
 * what it can. All functions but rguard__start_note() are signal-safe. */
#include <limits.h>
#include <sched.h>
#include <signal.h>
#include <stdint.h>
#include <sys/types.h>

#pragma GCC visibility push(hidden)

/* At most this many inherited descriptors reach the new image. */
#define RGUARD__MAX_INHERITED 256u

/* An identity is all zero if there is no such file. */
struct rguard__file_id
{
    dev_t device;
    ino_t inode;
};

/* Each thread has these for itself, and the one that calls execve(2) hands its own on. */
struct rguard__priority
{
    int policy, real_time, nice, io;
};

struct rguard__start
{
    pid_t pid;
    char **argv, **envp;
    /* `program` is the file that runs. `command` is the path by which the first image was started,
     * with its symbolic links, and may lead to a newer program by now. */
    char program[PATH_MAX], command[PATH_MAX], directory[PATH_MAX];
    struct rguard__file_id program_id, directory_id, root_id;
    /* These are the effective user, and the real user and group. */
    uid_t user, real_user;
    gid_t real_group;
    /* True if the program has raised privileges (support/environment.h). */
    bool is_privileged;
    uint64_t capabilities;
    sigset_t blocked;
    cpu_set_t processors;
    struct rguard__priority priority;
    long descriptor_limit;
    unsigned n_inherited, n_libraries;
    struct rguard__inherited
    {
        int fd, access;
        /* True for a socket or a pipe, which the program cannot open again. */
        bool is_stream;
        struct rguard__file_id id;
    } inherited[RGUARD__MAX_INHERITED];
    struct rguard__library
    {
        const char *path;
        struct rguard__file_id id;
    } *libraries;
};

/* Notes the present state of the process in a read-only mapping. @command is that of the last
 * image, or "". Returns NULL with errno set if that fails, as without /proc. */
const struct rguard__start *rguard__start_note(const char *command);

/* Returns true if the file at @path or, if that is "", the open file @fd has the identity @id. */
bool rguard__is_file(int fd, const char *path, struct rguard__file_id id);

/* Returns true if the program and one of its libraries have both been replaced since @s. It
 * is never so with raised privileges, because the caller may have named the program by a link that
 * leads elsewhere by now. */
bool rguard__start_is_upgraded(const struct rguard__start *s);

/* Returns a clause that says why the start @s may not be repeatable, or NULL. */
const char *rguard__start_obstacle(const struct rguard__start *s);

/* Gives the calling thread the real user and group of the start @s, if that had raised privileges.
 * Returns false if it cannot. A new image would then take its caller for more than that is. */
bool rguard__start_restore_ids(const struct rguard__start *s);

/* Returns the priority of the calling thread. */
struct rguard__priority rguard__priority(void);

/* Gives the calling thread the priority @p. Returns false if it lacks the privilege for that. */
bool rguard__priority_set(struct rguard__priority p);

#pragma GCC visibility pop

#endif
