/* SPDX-License-Identifier: Apache-2.0 */
/* Reads and writes the record of kills (kills.h). Nothing here allocates, because the apply that is
 * being recorded may hold the allocator's lock. */
#include "guard/fault/kills.h"

#include <raftguard/crc32c.h>

#include <fcntl.h>
#include <unistd.h>

struct file
{
    struct rguard__kills kills;
    uint64_t crc;
};
_Static_assert(sizeof(struct file) == 32, "the file has no padding");

struct rguard__kills rguard__kills_load(const char *path)
{
    struct file f = {.crc = 0};
    const int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd >= 0) {
        (void)!read(fd, &f, sizeof f);
        close(fd);
    }
    return f.crc == rguard_crc32c(0, &f.kills, sizeof f.kills) ? f.kills
                                                               : (struct rguard__kills){0};
}

void rguard__kills_store(const char *path, struct rguard__kills kills)
{
    const struct file f = {kills, rguard_crc32c(0, &kills, sizeof kills)};
    const int fd = kills.applying != 0 || kills.index != 0
                       ? open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600)
                       : -1;
    /* An outdated record would blame an entry that has been applied. */
    if (fd < 0 || write(fd, &f, sizeof f) != (ssize_t)sizeof f) {
        (void)unlink(path);
    }
    if (fd >= 0) {
        close(fd);
    }
}
