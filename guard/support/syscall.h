/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_SYSCALL_H
#define RGUARD_GUARD_SYSCALL_H

/* System calls without the C library. A child (violation/child.h) shares errno and any sanitizer's
 * state with the thread that started it, so it must not use the C library's wrappers. */

/* Makes a system call, and returns its result or -errno. It leaves errno alone. */
__attribute__((always_inline)) static inline long rguard__syscall(long number, long a, long b,
                                                                  long c, long d, long e, long f)
{
#if defined(__x86_64__)
    register long r10 __asm__("r10") = d, r8 __asm__("r8") = e, r9 __asm__("r9") = f;
    __asm__ volatile("syscall"
                     : "+a"(number)
                     : "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8), "r"(r9)
                     : "rcx", "r11", "memory");
    return number;
#elif defined(__aarch64__)
    register long x8 __asm__("x8") = number, x0 __asm__("x0") = a, x1 __asm__("x1") = b;
    register long x2 __asm__("x2") = c, x3 __asm__("x3") = d, x4 __asm__("x4") = e;
    register long x5 __asm__("x5") = f;
    __asm__ volatile("svc 0"
                     : "+r"(x0)
                     : "r"(x8), "r"(x1), "r"(x2), "r"(x3), "r"(x4), "r"(x5)
                     : "memory");
    return x0;
#else
#error "system calls are known for x86-64 and arm64"
#endif
}

/* RGUARD__SYSCALL(SYS_name, ...) takes up to six arguments, which may be integers or pointers. */
#define RGUARD__SYSCALL(...) RGUARD__SYSCALL_(__VA_ARGS__, 0, 0, 0, 0, 0, 0, 0)
#define RGUARD__SYSCALL_(n, a, b, c, d, e, f, ...) \
    rguard__syscall(n, (long)(a), (long)(b), (long)(c), (long)(d), (long)(e), (long)(f))

#endif
