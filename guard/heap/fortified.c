/* SPDX-License-Identifier: Apache-2.0 */
/* With _FORTIFY_SOURCE a program calls __sprintf_chk() for sprintf(), and so on, and passes the `room`
 * that the compiler has found at the destination. The C library aborts if that is too little. But the
 * compiler knows nothing of padding, so an overrun that a replica tolerates would abort for ever. These
 * are all such functions that write, but for those in copy.c:
 *
 *     outside the heap                      the C library's check is made, with that room
 *     in it, if the length is known         a write that would leave the block is refused
 *     in it, if the length is only offered  what has been written is checked afterwards, as in io.c
 *
 * The C library's other checks, such as that of %n, are made in each case.
 *
 * Invariant: with good arguments nothing here takes a lock or changes errno. */
#include "guard/heap/heap.h"

#include <limits.h>
#include <poll.h>
#include <stdarg.h>
#include <stdckdint.h>
#include <stdio.h>
#include <sys/socket.h>
#include <wchar.h>

/* A coroutine's stack may be a block, whose bounds would not protect its return addresses. */
size_t rguard__room_for_libc(const void *p, size_t room)
{
    const void *const frame = __builtin_frame_address(0);
    const size_t stack = rguard__room_at(frame);
    const bool is_on_stack = stack != SIZE_MAX && (uintptr_t)p - (uintptr_t)frame < stack;
    return rguard__room_at(p) == SIZE_MAX || is_on_stack ? room : SIZE_MAX;
}

/* Returns the bytes of @n items of @each bytes, or SIZE_MAX if those are too many. */
static size_t times(size_t n, size_t each)
{
    size_t bytes;
    return ckd_mul(&bytes, n, each) ? SIZE_MAX : bytes;
}
#define WIDE(n) times(n, sizeof(wchar_t))

static bool leaves_its_block(const void *p, size_t len)
{
    return RGUARD__UNLIKELY(len > rguard__room_at(p)) && !RGUARD__HEAP_OFF(bounds);
}

static void check(const void *p, size_t len, uint32_t kind, const char *what, uintptr_t caller)
{
    if (leaves_its_block(p, len)) {
        rguard__heap_bad_write(p, len, kind, what, caller);
    }
}

/* Returns true if a call that may write @offered bytes at @p has to be checked afterwards. */
static bool prepare(const void *p, size_t offered)
{
    const bool is_doubtful = leaves_its_block(p, offered);
    if (is_doubtful) {
        rguard__open_guard_at(p);
    }
    return is_doubtful;
}

/* This defines the fortified form of the function @name, which writes @bytes at `p`. */
#define COPIES(type, name, parameters, arguments, bytes)         \
    RGUARD__WRAPPER type __##name##_chk parameters               \
    {                                                            \
        check(p, bytes, RGUARD_V_BOUNDS, #name, RGUARD__CALLER); \
        room = rguard__room_for_libc(p, room);                   \
        return RGUARD__NEXT(__##name##_chk) arguments;           \
    }

/* This defines one that may write up to @offered bytes at `p`, and has @written so many if it has
 * returned `r`. */
#define FILLS(type, name, parameters, arguments, offered, written)                    \
    RGUARD__WRAPPER type __##name##_chk parameters                                    \
    {                                                                                 \
        const size_t most = offered;                                                  \
        const bool is_doubtful = prepare(p, most);                                    \
        room = rguard__room_for_libc(p, room);                                        \
        type r = RGUARD__NEXT(__##name##_chk) arguments;                              \
        if (is_doubtful) {                                                            \
            check(p, rguard__min(written, most), RGUARD_V_IO, #name, RGUARD__CALLER); \
        }                                                                             \
        return r;                                                                     \
    }

/* These are the usual values for `written`: the result counts bytes, or a string is left if the call
 * @succeeded, or the result counts a string's characters, of @each bytes. */
#define COUNT            ((ssize_t)r > 0 ? (size_t)r : 0)
#define TEXT(succeeded)  ((succeeded) ? strnlen(p, most) + 1 : 0)
#define CHARACTERS(each) ((ssize_t)r >= 0 ? times((size_t)r + 1, each) : 0)
/* A conversion writes the terminator only if it has reached it, and then clears *`from`. */
#define CONVERTED(each) ((ssize_t)r >= 0 ? times((size_t)r + (*from == NULL), each) : 0)
/* With MSG_TRUNC the result may count bytes that the kernel has dropped. */
#define RECEIVED ((flags & MSG_TRUNC) == 0 ? COUNT : 0)

/* Returns how many characters strlcat() and wcslcat() leave in a buffer of @n, the terminator included,
 * if it holds @had and they are to add @more. */
static size_t joined(size_t had, size_t more, size_t n)
{
    return had < n ? rguard__min(had + more + 1, n) : 0;
}

/* clang-format off */
#define WIDE_COPY   (wchar_t *p, const wchar_t *from, size_t room), (p, from, room)
#define WIDE_COPY_N (wchar_t *p, const wchar_t *from, size_t n, size_t room), (p, from, n, room)
#define COPY_N      (char *p, const char *from, size_t n, size_t room), (p, from, n, room)
#define BUFFER      (char *p, size_t n, size_t room), (p, n, room)
#define FD_BUFFER   (int fd, char *p, size_t n, size_t room), (fd, p, n, room)
#define READ_AT     (int fd, void *p, size_t n, off64_t at, size_t room), (fd, p, n, at, room)
#define READ_ITEMS  (void *p, size_t room, size_t each, size_t n, FILE *f), (p, room, each, n, f)
#define READ_LINE(c) (c *p, size_t room, int n, FILE *f), (p, room, n, f)
/* This expands the names above before @define counts its arguments. */
#define AS(define, ...) define(__VA_ARGS__)

AS(COPIES, wchar_t *, wmemcpy, WIDE_COPY_N, WIDE(n))
AS(COPIES, wchar_t *, wmemmove, WIDE_COPY_N, WIDE(n))
AS(COPIES, wchar_t *, wmempcpy, WIDE_COPY_N, WIDE(n))
AS(COPIES, wchar_t *, wcscpy, WIDE_COPY, WIDE(wcslen(from) + 1))
AS(COPIES, wchar_t *, wcpcpy, WIDE_COPY, WIDE(wcslen(from) + 1))
AS(COPIES, wchar_t *, wcsncpy, WIDE_COPY_N, WIDE(n))
AS(COPIES, wchar_t *, wcpncpy, WIDE_COPY_N, WIDE(n))
AS(COPIES, wchar_t *, wcscat, WIDE_COPY, WIDE(wcslen(p) + wcslen(from) + 1))
AS(COPIES, wchar_t *, wcsncat, WIDE_COPY_N, WIDE(wcslen(p) + wcsnlen(from, n) + 1))
AS(COPIES, size_t, wcslcpy, WIDE_COPY_N, WIDE(joined(0, wcslen(from), n)))
AS(COPIES, size_t, wcslcat, WIDE_COPY_N, WIDE(joined(wcsnlen(p, n), wcslen(from), n)))
AS(COPIES, size_t, strlcpy, COPY_N, joined(0, strlen(from), n))
AS(COPIES, size_t, strlcat, COPY_N, joined(strnlen(p, n), strlen(from), n))
COPIES(wchar_t *, wmemset, (wchar_t *p, wchar_t c, size_t n, size_t room), (p, c, n, room), WIDE(n))
COPIES(int, poll, (struct pollfd *p, nfds_t n, int ms, size_t room), (p, n, ms, room),
       times(n, sizeof *p))
COPIES(int, ppoll,
       (struct pollfd *p, nfds_t n, const struct timespec *t, const sigset_t *mask, size_t room),
       (p, n, t, mask, room), times(n, sizeof *p))

AS(FILLS, ssize_t, pread, READ_AT, n, COUNT)
AS(FILLS, ssize_t, pread64, READ_AT, n, COUNT)
AS(FILLS, size_t, fread, READ_ITEMS, times(n, each), r * each)
AS(FILLS, size_t, fread_unlocked, READ_ITEMS, times(n, each), r * each)
AS(FILLS, char *, fgets, READ_LINE(char), (size_t)n, TEXT(r != NULL))
AS(FILLS, char *, fgets_unlocked, READ_LINE(char), (size_t)n, TEXT(r != NULL))
AS(FILLS, wchar_t *, fgetws, READ_LINE(wchar_t), WIDE((size_t)n), r ? WIDE(wcslen(p) + 1) : 0)
AS(FILLS, wchar_t *, fgetws_unlocked, READ_LINE(wchar_t), WIDE((size_t)n),
   r ? WIDE(wcslen(p) + 1) : 0)
AS(FILLS, char *, getcwd, BUFFER, n, TEXT(r != NULL))
AS(FILLS, int, getlogin_r, BUFFER, n, TEXT(r == 0))
AS(FILLS, int, gethostname, BUFFER, n, TEXT(r == 0))
AS(FILLS, int, getdomainname, BUFFER, n, TEXT(r == 0))
AS(FILLS, int, ttyname_r, FD_BUFFER, n, TEXT(r == 0))
AS(FILLS, int, ptsname_r, FD_BUFFER, n, TEXT(r == 0))
FILLS(ssize_t, read, (int fd, void *p, size_t n, size_t room), (fd, p, n, room), n, COUNT)
FILLS(ssize_t, recv, (int fd, void *p, size_t n, size_t room, int flags), (fd, p, n, room, flags),
      n, RECEIVED)
FILLS(ssize_t, recvfrom,
      (int fd, void *p, size_t n, size_t room, int flags, struct sockaddr *from, socklen_t *len),
      (fd, p, n, room, flags, from, len), n, RECEIVED)
FILLS(ssize_t, readlink, (const char *path, char *p, size_t n, size_t room), (path, p, n, room),
      n, COUNT)
FILLS(ssize_t, readlinkat, (int fd, const char *path, char *p, size_t n, size_t room),
      (fd, path, p, n, room), n, COUNT)
FILLS(char *, gets, (char *p, size_t room), (p, room), SIZE_MAX, TEXT(r != NULL))
FILLS(char *, getwd, (char *p, size_t room), (p, room), PATH_MAX, TEXT(r != NULL))
FILLS(char *, realpath, (const char *path, char *p, size_t room), (path, p, room),
      PATH_MAX, TEXT(r != NULL))
FILLS(size_t, confstr, (int name, char *p, size_t n, size_t room), (name, p, n, room), n, r)
FILLS(int, getgroups, (int n, gid_t *p, size_t room), (n, p, room),
      times((size_t)n, sizeof *p), COUNT * sizeof *p)
FILLS(const char *, inet_ntop, (int family, const void *from, char *p, socklen_t n, size_t room),
      (family, from, p, n, room), n, TEXT(r != NULL))
FILLS(int, inet_pton, (int family, const char *from, void *p, size_t room), (family, from, p, room),
      family == AF_INET ? 4 : 16, r == 1 ? most : 0)

FILLS(int, wctomb, (char *p, wchar_t c, size_t room), (p, c, room), MB_LEN_MAX, COUNT)
FILLS(size_t, wcrtomb, (char *p, wchar_t c, mbstate_t *s, size_t room), (p, c, s, room),
      MB_LEN_MAX, COUNT)
FILLS(size_t, mbstowcs, (wchar_t *p, const char *from, size_t n, size_t room), (p, from, n, room),
      WIDE(n), CHARACTERS(sizeof *p))
FILLS(size_t, wcstombs, (char *p, const wchar_t *from, size_t n, size_t room), (p, from, n, room),
      n, CHARACTERS(1))
FILLS(size_t, mbsrtowcs, (wchar_t *p, const char **from, size_t n, mbstate_t *s, size_t room),
      (p, from, n, s, room), WIDE(n), CONVERTED(sizeof *p))
FILLS(size_t, wcsrtombs, (char *p, const wchar_t **from, size_t n, mbstate_t *s, size_t room),
      (p, from, n, s, room), n, CONVERTED(1))
FILLS(size_t, mbsnrtowcs,
      (wchar_t *p, const char **from, size_t len, size_t n, mbstate_t *s, size_t room),
      (p, from, len, n, s, room), WIDE(n), CONVERTED(sizeof *p))
FILLS(size_t, wcsnrtombs,
      (char *p, const wchar_t **from, size_t len, size_t n, mbstate_t *s, size_t room),
      (p, from, len, n, s, room), n, CONVERTED(1))
/* clang-format on */

RGUARD__WRAPPER void __explicit_bzero_chk(void *p, size_t n, size_t room)
{
    check(p, n, RGUARD_V_BOUNDS, "explicit_bzero", RGUARD__CALLER);
    RGUARD__NEXT(__explicit_bzero_chk)(p, n, rguard__room_for_libc(p, room));
}

/* ---- formatted output ------------------------------------------------------------------------ */

/* The `level` of each is that of _FORTIFY_SOURCE, less one. */
RGUARD__WRAPPER int __vsprintf_chk(char *p, int level, size_t room, const char *format,
                                   va_list rest);
RGUARD__WRAPPER int __vsnprintf_chk(char *p, size_t n, int level, size_t room, const char *format,
                                    va_list rest);
RGUARD__WRAPPER int __vswprintf_chk(wchar_t *p, size_t n, int level, size_t room,
                                    const wchar_t *format, va_list rest);

/* Works as vsnprintf(), or as vsprintf() if @n is SIZE_MAX. In a block the text is first cut at the
 * end, so that its length is known before anything beyond is written. */
static int print(char *p, size_t n, int level, size_t room, const char *format, va_list rest,
                 const char *what, uintptr_t caller)
{
    room = rguard__room_for_libc(p, room);
    if (room == SIZE_MAX && leaves_its_block(p, n)) {
        const size_t fits = rguard__room_at(p);
        va_list copy;
        va_copy(copy, rest);
        const int len = RGUARD__NEXT(__vsnprintf_chk)(p, fits, level, room, format, copy);
        va_end(copy);
        if (len < 0 || (size_t)len < fits) {
            return len;
        }
        n = rguard__min((size_t)len + 1, n);
        check(p, n, RGUARD_V_BOUNDS, what, caller);
    }
    return n == SIZE_MAX ? RGUARD__NEXT(__vsprintf_chk)(p, level, room, format, rest)
                         : RGUARD__NEXT(__vsnprintf_chk)(p, n, level, room, format, rest);
}

/* Works as vswprintf(), which does not tell how long a text is that it has cut. */
static int print_wide(wchar_t *p, size_t n, int level, size_t room, const wchar_t *format,
                      va_list rest, const char *what, uintptr_t caller)
{
    const bool is_doubtful = prepare(p, WIDE(n));
    const int len =
        RGUARD__NEXT(__vswprintf_chk)(p, n, level, rguard__room_for_libc(p, room), format, rest);
    if (is_doubtful) {
        check(p, WIDE(len >= 0 ? (size_t)len + 1 : wcsnlen(p, n - 1)), RGUARD_V_IO, what, caller);
    }
    return len;
}

/* This defines the fortified form of the function @name, and that of its twin with a va_list. */
#define PRINTS(name, how, limit, ...)                                                    \
    RGUARD__WRAPPER int __v##name##_chk(__VA_ARGS__, va_list rest)                       \
    {                                                                                    \
        return how(p, limit, level, room, format, rest, "v" #name, RGUARD__CALLER);      \
    }                                                                                    \
    RGUARD__WRAPPER int __##name##_chk(__VA_ARGS__, ...)                                 \
    {                                                                                    \
        va_list rest;                                                                    \
        va_start(rest, format);                                                          \
        const int len = how(p, limit, level, room, format, rest, #name, RGUARD__CALLER); \
        va_end(rest);                                                                    \
        return len;                                                                      \
    }

/* clang-format off */
PRINTS(sprintf, print, SIZE_MAX, char *p, int level, size_t room, const char *format)
PRINTS(snprintf, print, n, char *p, size_t n, int level, size_t room, const char *format)
PRINTS(swprintf, print_wide, n, wchar_t *p, size_t n, int level, size_t room, const wchar_t *format)
/* clang-format on */
