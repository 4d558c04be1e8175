/* SPDX-License-Identifier: Apache-2.0 */
/* test_heap.py compiles this program with _FORTIFY_SOURCE, and runs it on the guarded heap.
 *
 *     fortified FUNCTION PLACE
 *
 * The function writes a few bytes beyond the first 32 of a buffer. The buffer is a "block" of 32
 * bytes, a "padded" one of which the compiler knows only so many, an array of 32 on the "stack", or a
 * "wide" array. With -DSIZE=size the compiler does not know the number, which only level 3 checks. */
#include <arpa/inet.h>
#include <fcntl.h>
#include <locale.h>
#include <poll.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <ucontext.h>
#include <unistd.h>
#include <wchar.h>

#ifndef SIZE
#define SIZE 32
#endif

char *fortified_gets(char *to, size_t room) __asm__("__gets_chk");

/* The compiler cannot see through these. The texts have 40 bytes each. */
static volatile size_t n = 40, wide_n = 10, padding;
static const char *volatile text = "123456789012345678901234567890123456789";
static const wchar_t *volatile wide = L"123456789";
static volatile long sink;
static char **arguments;
static int file, sockets[2];

static void *allocate(size_t len)
{
    return calloc(1, len + padding);
}
static void *(*volatile allocate_unseen)(size_t) = allocate;

__attribute__((noinline, alloc_size(1))) static void *block_of(size_t len)
{
    return allocate_unseen(len);
}

static int terminal(void)
{
    const int fd = posix_openpt(O_RDWR | O_NOCTTY);
    return fd >= 0 && unlockpt(fd) == 0 ? fd : -1;
}

/* Each line is one function. Those whose result has no fixed length write at the last byte. */
#define CALL(function, ...)                         \
    if (strcmp(arguments[1], #function) == 0) {     \
        sink = (long)function(__VA_ARGS__);         \
        __asm__ volatile("" : : "r"(p) : "memory"); \
        exit(0);                                    \
    }

__attribute__((always_inline)) static inline void copy(void *p, va_list rest)
{
    const char *from = text;
    const wchar_t *wide_from = wide;
    mbstate_t state = {0};
    CALL(memcpy, p, text, n)
    CALL(memmove, p, text, n)
    CALL(mempcpy, p, text, n)
    CALL(memset, p, 1, n)
    CALL(strcpy, p, text)
    CALL(stpcpy, p, text)
    CALL(strncpy, p, text, n)
    CALL(stpncpy, p, text, n)
    CALL(strcat, p, text)
    CALL(strncat, p, text, n)
    CALL(sprintf, p, "%s!", text)
    CALL(snprintf, p, n, "%s!", text)
    CALL(vsprintf, p, "%s!", rest)
    CALL(vsnprintf, p, n, "%s!", rest)
    CALL(swprintf, p, wide_n, L"%ls", wide)
    CALL(vswprintf, p, wide_n, L"%.9s", rest)
    CALL(wmemcpy, p, wide, wide_n)
    CALL(wmemmove, p, wide, wide_n)
    CALL(wmempcpy, p, wide, wide_n)
    CALL(wmemset, p, 1, wide_n)
    CALL(wcscpy, p, wide)
    CALL(wcpcpy, p, wide)
    CALL(wcsncpy, p, wide, wide_n)
    CALL(wcpncpy, p, wide, wide_n)
    CALL(wcscat, p, wide)
    CALL(wcsncat, p, wide, wide_n)
    CALL(mbstowcs, p, text, wide_n)
    CALL(mbsrtowcs, p, &from, wide_n, &state)
    CALL(mbsnrtowcs, p, &from, n, wide_n, &state)
    CALL(wcstombs, (char *)p + 31, wide, n)
    CALL(wcsrtombs, (char *)p + 31, &wide_from, n, &state)
    CALL(wcsnrtombs, (char *)p + 31, &wide_from, n, n, &state)
    CALL(wctomb, (char *)p + 31, 0x20ac)
    CALL(wcrtomb, (char *)p + 31, 0x20ac, &state)
#if __GLIBC_PREREQ(2, 38)
    CALL(strlcpy, p, text, n)
    CALL(strlcat, p, text, n)
    CALL(wcslcpy, p, wide, wide_n)
    CALL(wcslcat, p, wide, wide_n)
#endif
}

__attribute__((always_inline)) static inline void fill(void *p)
{
    char *const last = (char *)p + 31;
    CALL(read, file, p, n)
    CALL(pread, file, p, n, 0)
    CALL(pread64, file, p, n, 0)
    CALL(recv, sockets[0], p, n, 0)
    CALL(recvfrom, sockets[0], p, n, 0, NULL, NULL)
    CALL(poll, p, n / 8, 0)
    CALL(ppoll, p, n / 8, &(struct timespec){0, 0}, NULL)
    CALL(fread, p, 1, n, stdin)
    CALL(fread_unlocked, p, 1, n, stdin)
    CALL(fgets, p, (int)n, stdin)
    CALL(fgets_unlocked, p, (int)n, stdin)
    CALL(fgetws, p, (int)wide_n, stdin)
    CALL(fgetws_unlocked, p, (int)wide_n, stdin)
    CALL(readlink, "/proc/self/exe", last, n)
    CALL(readlinkat, AT_FDCWD, "/proc/self/exe", last, n)
    CALL(getcwd, last, n)
    CALL(getwd, last)
    CALL(realpath, ".", last)
    CALL(confstr, _CS_PATH, last, n)
    CALL(ttyname_r, terminal(), last, n)
    CALL(ptsname_r, terminal(), last, n)
    CALL(gethostname, last, 2 * n)
    CALL(getdomainname, last, 2 * n)
#define gets(to) fortified_gets(to, __builtin_dynamic_object_size(to, 0))
    CALL(gets, p)
#define explicit_bzero(...) (explicit_bzero(__VA_ARGS__), 0)
    CALL(explicit_bzero, p, n)
    /* These are no overruns: an offer that is not used, and a format that could be an attack. */
#define offer(...) snprintf(__VA_ARGS__)
    CALL(offer, p, n, "%.3s", text)
#define percent_n(...) sprintf(__VA_ARGS__)
    CALL(percent_n, p, strdup("%n"), &file)
}

static void run(const char *place, ...)
{
    alignas(16) char narrow[32] = "", broad[8192] = "";
    volatile size_t size = 32;
    va_list rest;
    va_start(rest, place);
    if (strcmp(place, "wide") == 0) {
        copy(broad, rest), fill(broad);
    } else if (strcmp(place, "block") == 0 || strcmp(place, "padded") == 0) {
        padding = strcmp(place, "padded") == 0 ? size * 4 : 0;
        void *const block = block_of(SIZE);
        copy(block, rest), fill(block);
    } else {
        copy(narrow, rest), fill(narrow);
    }
    va_end(rest);
    exit(64);
}

static void start(void)
{
    run(arguments[2], text);
}

/* The place "coroutine" is the array of 32 on a stack that is a block. */
int main(int argc, char **argv)
{
    ucontext_t coroutine;
    arguments = argv;
    file = fileno(tmpfile());
    if (argc != 3 || setlocale(LC_ALL, "C.UTF-8") == NULL || chdir("/") != 0 ||
        pwrite(file, text, n - 1, 0) < 0 || pwrite(file, "\n", 1, (off_t)n - 1) < 0 ||
        dup2(file, STDIN_FILENO) < 0 || socketpair(AF_UNIX, SOCK_STREAM, 0, sockets) != 0 ||
        write(sockets[1], text, n) < 0 || getcontext(&coroutine) != 0) {
        return 64;
    }
    if (strcmp(argv[2], "coroutine") == 0) {
        coroutine.uc_stack = (stack_t){.ss_sp = malloc(100000), .ss_size = 100000};
        makecontext(&coroutine, start, 0);
        setcontext(&coroutine);
    }
    start();
}
