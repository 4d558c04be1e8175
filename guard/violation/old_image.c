/* SPDX-License-Identifier: Apache-2.0 */
/* Releases the address space that a restart has left behind. A mapping keeps its file open, and so
 * keeps the file's lock. The new image therefore waits until the files are unmapped. It does not
 * wait for the memory, which the kernel frees faster than a program can fill it.
 *
 *     the program   execve(2) --+-- is loaded, waits --+-- main()
 *     the child     waits ------+-- unmaps the files --+-- unmaps the memory, prints the report
 *
 * Invariant: nothing is unmapped while a thread of the program can still run in it. */
#include "guard/violation/old_image.h"

#include "guard/support/proc.h"
#include "guard/support/syscall.h"

#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

/* Unlike the file "maps", this folder leaves out the many anonymous mappings of guard pages. */
#define MAPPED_FILES "/proc/self/map_files"
/* This is a multiple of every page size. */
#define GRAIN ((uintptr_t)64 << 10)
/* A thread's own variables lie within this many bytes of its errno. */
#define THREAD_BYTES ((uintptr_t)1 << 20)

/* The first stack, which begins here, lies above all other mappings. */
extern void *__libc_stack_end;
/* This is NULL unless the program has a sanitizer, whose strlen() and the like need its memory. */
extern size_t __sanitizer_get_allocated_size(const volatile void *p)
    __attribute__((weak, visibility("default")));

int rguard__old_image_fd = -1;

/* Opens a pipe whose ends are no standard descriptors. A daemon may have closed those, and still
 * write to them. */
static bool open_pipe(int ends[2])
{
    if (RGUARD__SYSCALL(SYS_pipe2, ends, O_CLOEXEC) != 0) {
        return false;
    }
    for (int i = 0; i < 2; i++) {
        const int fd = ends[i];
        if (fd <= STDERR_FILENO) {
            ends[i] = (int)RGUARD__SYSCALL(SYS_fcntl, fd, F_DUPFD_CLOEXEC, STDERR_FILENO + 1);
            RGUARD__SYSCALL(SYS_close, fd);
        }
    }
    return ends[0] >= 0 && ends[1] >= 0;
}

bool rguard__old_image_open(struct rguard__old_image *image)
{
    if (RGUARD__SYSCALL(SYS_faccessat, AT_FDCWD, MAPPED_FILES, R_OK) == 0 &&
        open_pipe(image->left) && open_pipe(image->unmapped)) {
        return true;
    }
    const int opened[] = {image->left[0], image->left[1], image->unmapped[0], image->unmapped[1]};
    for (int i = 0; i < 4 && opened[i] > 0; i++) {
        RGUARD__SYSCALL(SYS_close, opened[i]);
    }
    return false;
}

void rguard__old_image_leave(const struct rguard__old_image *image)
{
    RGUARD__SYSCALL(SYS_close, image->left[0]);
    RGUARD__SYSCALL(SYS_close, image->unmapped[1]);
    rguard__old_image_fd = image->unmapped[0];
}

void rguard__old_image_take(const struct rguard__old_image *image)
{
    RGUARD__SYSCALL(SYS_dup3, image->left[0], STDIN_FILENO);
    RGUARD__SYSCALL(SYS_dup3, image->unmapped[1], STDOUT_FILENO);
}

static void add(struct rguard__address_ranges *list, uintptr_t from, uintptr_t to)
{
    if (list->n < RGUARD__MAX_RANGES) {
        list->at[list->n++] = (struct rguard__address_range){from, to};
    }
}

void rguard__old_image_keep(struct rguard__old_image *image, const void *p, size_t len)
{
    add(&image->kept, (uintptr_t)p & -GRAIN, ((uintptr_t)p + len + GRAIN - 1) & -GRAIN);
}

/* Returns true for shared memory that has no name, which may be large. */
static bool is_memory_file(int folder, const char *name)
{
    char target[16] = "";
    RGUARD__SYSCALL(SYS_readlinkat, folder, name, target, sizeof target);
    return memcmp(target, "/memfd:", 7) == 0 || memcmp(target, "/dev/zero ", 10) == 0;
}

/* Adds the mapping whose @name is "from-to" to its list. A module's segment need not fill its first
 * or its last page, and its zeroed variables lie behind its file. */
static void classify(void *old_image, int folder, const char *name)
{
    struct rguard__old_image *image = old_image;
    struct dl_find_object module;
    const char *text = name;
    const uintptr_t from = rguard__proc_number(&text, 16);
    text++;
    const uintptr_t to = rguard__proc_number(&text, 16);
    if (_dl_find_object((void *)(to - 1), &module) == 0 ||
        _dl_find_object((void *)from, &module) == 0) {
        rguard__old_image_keep(image, (void *)from, (uintptr_t)module.dlfo_map_end - from);
    } else if (!is_memory_file(folder, name)) {
        add(&image->files, from, to);
    }
}

void rguard__old_image_unmap_files(struct rguard__old_image *image)
{
    char byte;
    while (RGUARD__SYSCALL(SYS_read, STDIN_FILENO, &byte, 1) != 0) {
    }
    /* The kernel would skip entries of the folder if others vanished while it is read. */
    do {
        image->kept.n = image->files.n = 0;
        rguard__proc_list(MAPPED_FILES, classify, image);
        for (const struct rguard__address_range *r = image->files.at;
             r < image->files.at + image->files.n; r++) {
            RGUARD__SYSCALL(SYS_munmap, r->from, r->to - r->from);
        }
    } while (image->files.n == RGUARD__MAX_RANGES);
    RGUARD__SYSCALL(SYS_close, STDIN_FILENO);
    RGUARD__SYSCALL(SYS_close, STDOUT_FILENO);
}

void rguard__old_image_unmap_memory(struct rguard__old_image *image)
{
    if (__sanitizer_get_allocated_size != NULL) {
        return;
    }
    const uintptr_t top = (uintptr_t)__libc_stack_end & -GRAIN;
    rguard__old_image_keep(image, (void *)((uintptr_t)&errno - THREAD_BYTES), 2 * THREAD_BYTES);
    /* A full list may lack a range that the child needs, so nothing is unmapped then. */
    for (uintptr_t at = 0; at < top && image->kept.n < RGUARD__MAX_RANGES;) {
        struct rguard__address_range next = {top, top};
        for (size_t i = 0; i < image->kept.n; i++) {
            if (image->kept.at[i].to > at && image->kept.at[i].from < next.from) {
                next = image->kept.at[i];
            }
        }
        if (next.from > at) {
            RGUARD__SYSCALL(SYS_munmap, at, next.from - at);
        }
        at = next.to;
    }
}
