/* SPDX-License-Identifier: Apache-2.0 */
/* This is librguard-storage.so, for LD_PRELOAD. Its raft_uv_init() does what
 * rguard_storage_init() does. It has its own copy of the library, and exports nothing else. */
#include "raftlog/uv_storage/uv_storage.h"

#include <raftguard/data_dir.h>

#include <dlfcn.h>
#include <link.h>
#include <stdio.h>
#include <string.h>

static int count_libraft(struct dl_phdr_info *object, size_t size, void *count)
{
    (void)size;
    *(unsigned *)count += strstr(object->dlpi_name, "libraft.so") != NULL;
    return 0;
}

/* Tells whether only one libraft is loaded. This library brings its own along, and the program's
 * calls might go there instead of to the one that it was built for. */
static bool has_one_libraft(void)
{
    unsigned count = 0;
    dl_iterate_phdr(count_libraft, &count);
    return count == 1;
}

RGUARD_API int raft_uv_init(struct raft_io *io, struct uv_loop_s *loop, const char *dir,
                            struct raft_uv_transport *transport)
{
    rguard_uv_init *stock = (rguard_uv_init *)(uintptr_t)dlsym(RTLD_NEXT, "raft_uv_init");
    const char *last = strrchr(dir, '/');
    if (stock == NULL || !has_one_libraft()) {
        fputs("raftguard: librguard-storage.so is built for another libraft than this program\n",
              stderr);
        return RAFT_INVALID;
    }
    if (last != NULL && strcmp(last + 1, RGUARD_FOLDER_TMP_FILES) == 0) {
        return stock(io, loop, dir, transport); /* The caller is rguard_storage_init() itself. */
    }
    return rguard__uv_storage_init(stock, io, loop, dir, transport);
}
