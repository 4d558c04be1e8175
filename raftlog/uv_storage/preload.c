/* SPDX-License-Identifier: Apache-2.0 */
/* This is librguard-storage.so, for LD_PRELOAD. Its raft_uv_init() does what
 * rguard_storage_init() does. It has its own copy of the library, and exports nothing else. */
#include "raftlog/uv_storage/uv_storage.h"
#include "wal/disk/data_dir.h"

#include <dlfcn.h>
#include <errno.h>
#include <link.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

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

/* ---- the warning that nothing calls raft_uv_init() ------------------------------------------- */

/* Returns true if the string table of a loaded @object names both libraft and raft_uv_init(). */
static bool imports_raft_uv(const struct link_map *object)
{
    static const char library[] = "libraft.so", function[] = "raft_uv_init";
    uintptr_t strings = 0;
    size_t len = 0;
    for (const ElfW(Dyn) *entry = object->l_ld; entry != NULL && entry->d_tag != DT_NULL; entry++) {
        strings = entry->d_tag == DT_STRTAB ? entry->d_un.d_ptr : strings;
        len = entry->d_tag == DT_STRSZ ? entry->d_un.d_val : len;
    }
    /* The dynamic linker cannot relocate a read-only section, such as that of the vDSO. */
    const char *table =
        (const char *)(strings < object->l_addr ? strings + object->l_addr : strings);
    return len > 0 && memmem(table, len, library, strlen(library)) != NULL &&
           memmem(table, len, function, sizeof function) != NULL;
}

static bool has_a_caller(void)
{
    for (const struct link_map *o = _r_debug.r_map; o != NULL; o = o->l_next) {
        if (o->l_ld != _DYNAMIC && strstr(o->l_name, "libraft.so") == NULL && imports_raft_uv(o)) {
            return true;
        }
    }
    return false;
}

/* Returns true if the parent process has this library too. */
static bool is_inherited(void)
{
    char path[32], *line = NULL;
    size_t cap = 0;
    bool found = false;
    (void)snprintf(path, sizeof path, "/proc/%d/maps", (int)getppid());
    FILE *maps = fopen(path, "re");
    if (maps == NULL) {
        return false;
    }
    while (!found && getline(&line, &cap, maps) > 0) {
        found = strstr(line, "/librguard-storage.so") != NULL;
    }
    free(line);
    (void)fclose(maps);
    return found;
}

/* A server never exits, so the warning comes at the start. The commands that a server runs inherit
 * LD_PRELOAD, and their output must stay as it is, unless they are dqlite themselves. */
__attribute__((constructor)) static void warn_if_unattached(void)
{
    const int saved = errno;
    if (!has_a_caller() && (dlsym(RTLD_DEFAULT, "dqlite_node_create") != NULL || !is_inherited())) {
        (void)fprintf(
            stderr,
            "raftguard: librguard-storage.so has attached to nothing in %s, which does not "
            "take raft_uv_init() from a shared libraft. Do not convert its directory. "
            "cowsql and dqlite 1.11 work; dqlite 1.18 and later have their own Raft.\n",
            program_invocation_short_name);
    }
    errno = saved;
}
