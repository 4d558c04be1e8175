/* SPDX-License-Identifier: Apache-2.0 */
/* Chooses the back end for a directory: the one that is asked for, else io_uring, else a thread.
 *
 * Invariant: a caller who names a back end gets that one or its error, never another. */
#include "guard/support/words.h"
#include "wal/disk/posix.h"

#include <errno.h>
#include <unistd.h>

/* Falls back to the thread back end whatever the error of io_uring was. If the directory itself is
 * the cause, the fallback fails as well. */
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
    switch (rguard__choice(backend, "uring, thread or sync")) {
        case 0:
            return rguard__disk_uring_open(dir, out);
        case 1:
            return rguard__disk_thread_open(dir, out);
        case 2:
            return rguard__disk_sync_open(dir, out);
        default:
            return -EINVAL;
    }
}

/* Closed standard streams are occupied during the open, so that neither the directory, the ring nor
 * an eventfd gets the descriptor 0, 1 or 2. */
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
