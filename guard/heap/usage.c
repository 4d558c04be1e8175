/* SPDX-License-Identifier: Apache-2.0 */
/* How much memory the heap has, and how much of the process's it has not. A program with an
 * allocator of its own runs on the guarded heap without complaint, and is not guarded at all. */
#include "guard/heap/heap.h"
#include "guard/support/output.h"

#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/sysinfo.h>
#include <unistd.h>

/* Fewer bytes than these outside the heap are what any process has. */
#define UNGUARDED_BYTES ((uint64_t)32 << 20)

struct rguard__heap_stats rguard__heap_usage(void)
{
    struct rguard__heap_stats stats = {.bytes = rguard__slabs_bytes()};
    rguard__guarded_stats(&stats);
    return stats;
}

void rguard__read_text(const char *path, char *text, size_t cap)
{
    const int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd >= 0) {
        (void)!read(fd, text, cap - 1);
        close(fd);
    }
}

size_t rguard__read_number(const char *path, unsigned field, size_t otherwise)
{
    char text[128] = "", *at = text;
    size_t n = 0;
    rguard__read_text(path, text, sizeof text);
    for (unsigned i = 0; i <= field; i++) {
        n = strtoul(at, &at, 10);
    }
    return n != 0 ? n : otherwise;
}

/* Returns the lowest limit in the @file of the cgroup @path and of its ancestors, which lie under
 * @mount. A container may see its own cgroup at @mount, and none of the others. */
static size_t lowest_limit(const char *mount, const char *path, const char *file)
{
    char name[PATH_MAX];
    size_t lowest = SIZE_MAX;
    for (size_t len = 0, all = strcspn(path, "\n"); len <= all; len++) {
        if ((len == all || path[len] == '/') &&
            snprintf(name, sizeof name, "%s%.*s/%s", mount, (int)len, path, file) < PATH_MAX) {
            lowest = rguard__min(lowest, rguard__read_number(name, 0, SIZE_MAX));
        }
    }
    return lowest;
}

/* A line of /proc/self/cgroup is "0::PATH" for cgroup v2, and "N:CONTROLLERS:PATH" for v1. */
size_t rguard__memory_limit(void)
{
    struct sysinfo machine;
    size_t limit = sysinfo(&machine) == 0 ? machine.totalram * machine.mem_unit : SIZE_MAX;
    char text[2 * PATH_MAX] = "\n";
    rguard__read_text("/proc/self/cgroup", text + 1, sizeof text - 1);
    const char *v2 = strstr(text, "\n0::"), *v1 = strstr(text, ":memory:");
    v2 = v2 != NULL ? v2 + strlen("\n0::") : "";
    v1 = v1 != NULL ? v1 + strlen(":memory:") : "";
    limit = rguard__min(limit, lowest_limit("/sys/fs/cgroup", v2, "memory.max"));
    return rguard__min(limit, lowest_limit("/sys/fs/cgroup/memory", v1, "memory.limit_in_bytes"));
}

/* The second and third number in statm are the resident pages, and those of them that are shared or
 * belong to files. The heap's bookkeeping takes up to half as much as its slabs. */
uint64_t rguard__heap_unguarded(void)
{
    if (RGUARD__LOAD(rguard__heap_settings.has_arenas)) {
        return 0;
    }
    const uint64_t before = rguard__heap_usage().bytes;
    const uint64_t resident = rguard__read_number("/proc/self/statm", 1, 0) * rguard__page;
    const uint64_t shared = rguard__read_number("/proc/self/statm", 2, 0) * rguard__page;
    const uint64_t after = rguard__heap_usage().bytes;
    const uint64_t own = before > after ? before : after;
    const uint64_t outside = resident > shared + own ? resident - shared - own : 0;
    return outside >= UNGUARDED_BYTES + 2 * own ? outside : 0;
}

void rguard__heap_warn_if_unguarded(void)
{
    static bool warned;
    char line[256];
    const uint64_t outside = RGUARD__LOAD(warned) ? 0 : rguard__heap_unguarded();
    if (outside != 0 && !__atomic_exchange_n(&warned, true, __ATOMIC_RELAXED)) {
        snprintf(line, sizeof line, "raftguard: the guarded heap warns: " RGUARD__UNGUARDED "\n",
                 outside >> 20);
        rguard__output((const char *[]){line}, 1, false);
    }
}
