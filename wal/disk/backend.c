/* SPDX-License-Identifier: Apache-2.0 */
/* Which back end a directory gets: the one that is asked for, else io_uring, else a thread.
 *
 * Invariant: whoever names a back end gets that one or its error, never another. */
#include "wal/disk/posix.h"

#include <errno.h>
#include <string.h>
#include <unistd.h>

/* Whatever refused io_uring: if it was not the ring but the directory, the thread is refused as
 * well. */
static int open_any(const char *dir, struct rguard_disk **out)
{
    int refused = rguard__disk_uring_open(dir, out);
    if (refused == 0) {
        return 0;
    }
    int rc = rguard__disk_thread_open(dir, out);
    if (rc == 0) {
        (*out)->uring_error = refused;
    }
    return rc;
}

static int open_backend(const char *dir, const char *backend, struct rguard_disk **out)
{
    if (backend == NULL) {
        return open_any(dir, out);
    }
    if (strcmp(backend, "uring") == 0) {
        return rguard__disk_uring_open(dir, out);
    }
    if (strcmp(backend, "thread") == 0) {
        return rguard__disk_thread_open(dir, out);
    }
    return strcmp(backend, "sync") == 0 ? rguard__disk_sync_open(dir, out) : -EINVAL;
}

/* Neither the directory nor a ring or counter gets the number of a standard stream that is
 * closed. */
int rguard__disk_open(const char *dir, const char *backend, struct rguard_disk **out)
{
    int held[3];
    int n = rguard__hold_streams(held);
    int rc = open_backend(dir, backend, out);
    while (n > 0) {
        close(held[--n]);
    }
    return rc;
}
