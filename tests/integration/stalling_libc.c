/* SPDX-License-Identifier: Apache-2.0 */
/* With this library preloaded, statvfs() of a directory waits while that has a file "stall". It then
 * makes the directory "stalled" there. */
#define _GNU_SOURCE 1
#include <dlfcn.h>
#include <limits.h>
#include <stdio.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

static int stall(const char *dir, void *out, const char *function)
{
    char cause[PATH_MAX], sign[PATH_MAX];
    snprintf(cause, sizeof cause, "%s/stall", dir);
    snprintf(sign, sizeof sign, "%s/stalled", dir);
    while (access(cause, F_OK) == 0) {
        mkdir(sign, 0700);
        usleep(10000);
    }
    return ((int (*)(const char *, void *))dlsym(RTLD_NEXT, function))(dir, out);
}

int statvfs(const char *dir, struct statvfs *out)
{
    return stall(dir, out, "statvfs");
}

int statvfs64(const char *dir, struct statvfs64 *out)
{
    return stall(dir, out, "statvfs64");
}
