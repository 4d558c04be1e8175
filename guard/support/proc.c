/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the program's file, and lists folders of /proc without malloc(). */
#include "guard/support/proc.h"

#include "guard/support/syscall.h"

#include <dirent.h>
#include <elf.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdlib.h>
#include <sys/auxv.h>
#include <sys/syscall.h>

static const char *program_file;

/* A program that asks for a loader, for which the kernel has mapped none, was started through it.
 * The loader has then put the program's name into the auxiliary vector. */
__attribute__((constructor(101))) static void find_program(void)
{
    static char path[PATH_MAX];
    const int saved_errno = errno;
    const Elf64_Phdr *segments = (const Elf64_Phdr *)getauxval(AT_PHDR);
    for (size_t i = 0; getauxval(AT_BASE) == 0 && i < getauxval(AT_PHNUM); i++) {
        if (segments[i].p_type == PT_INTERP) {
            program_file = realpath((const char *)getauxval(AT_EXECFN), path);
        }
    }
    errno = saved_errno;
}

const char *rguard__program_file(void)
{
    return program_file != NULL ? program_file : "/proc/self/exe";
}

void rguard__proc_list(const char *path, void (*fn)(void *arg, int folder, const char *name),
                       void *arg)
{
    alignas(struct dirent64) char entries[4096] = "";
    const long fd = RGUARD__SYSCALL(SYS_openat, AT_FDCWD, path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return;
    }
    /* The last entry, too, lies in the buffer as a whole struct. */
    const size_t room = sizeof entries - sizeof(struct dirent64);
    for (long n; (n = RGUARD__SYSCALL(SYS_getdents64, fd, entries, room)) > 0;) {
        for (long at = 0; at < n;) {
            const struct dirent64 *e = (const void *)(entries + at);
            if (e->d_name[0] != '.') {
                fn(arg, (int)fd, e->d_name);
            }
            at += e->d_reclen;
        }
    }
    RGUARD__SYSCALL(SYS_close, fd);
}

uint64_t rguard__proc_number(const char **text, unsigned base)
{
    uint64_t number = 0;
    for (; **text >= '0'; (*text)++) {
        number = number * base + (uint64_t)(**text >= 'a' ? **text - 'a' + 10 : **text - '0');
    }
    return number;
}
