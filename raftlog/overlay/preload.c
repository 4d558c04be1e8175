/* SPDX-License-Identifier: Apache-2.0 */
/* librguard-storage.so, for LD_PRELOAD: raft_uv_init() does what rguard_storage_init() does. It has
 * its own copy of the library, and exports nothing else. */
#include "raftlog/overlay/overlay.h"

#include <dlfcn.h>
#include <string.h>

RGUARD_API int raft_uv_init(struct raft_io *io, struct uv_loop_s *loop, const char *dir,
                            struct raft_uv_transport *transport)
{
    rguard_uv_init *stock = (rguard_uv_init *)(uintptr_t)dlsym(RTLD_NEXT, "raft_uv_init");
    const char *last = strrchr(dir, '/');
    if (stock == NULL) {
        return rguard__fail(io->errmsg, sizeof io->errmsg, RAFT_INVALID,
                            "librguard-storage.so must be loaded before libraft");
    }
    if (last != NULL && strcmp(last + 1, RGUARD_BUNDLE_FOLDER) == 0) {
        return stock(io, loop, dir, transport); /* the caller is rguard_storage_init() itself */
    }
    return rguard__overlay_init(stock, io, loop, dir, transport);
}
