/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_CHILD_H
#define RGUARD_GUARD_CHILD_H

/* Child processes for a process whose memory may be damaged. All functions here are signal-safe.
 *
 * A child shares its parent's memory, so starting it costs the same whatever the size of the heap.
 * A fault in it ends the child alone. The program sees no SIGCHLD, and none of its signal handlers
 * or fork handlers runs. Under Valgrind the child gets a copy of the memory instead. */
#include <stdbool.h>
#include <stddef.h>

#pragma GCC visibility push(hidden)

/* A child calls fn(arg), and is ended after this many seconds. */
struct rguard__child
{
    void (*fn)(void *arg);
    void *arg;
    long seconds;
};

/* Starts @child on the caller's own stack, and suspends the caller until the child has ended or
 * called execve(2). Returns its process id, or -errno. */
long rguard__child_start(const struct rguard__child *child);

/* Waits for the end of the child @pid. Returns false if it faulted or ran out of time before any
 * execve(2). */
bool rguard__child_wait(long pid);

/* Starts @child and waits for its end. Returns false if it could not be started. */
bool rguard__child_run(const struct rguard__child *child);

/* Starts @child on the stack that ends at @stack_top, and lets it outlive the program's image. Only
 * a child may call this. @child must stay valid. Returns false if it could not be started. */
bool rguard__child_detach(struct rguard__child *child, void *stack_top);

/* Closes all descriptors but standard error. Only a child may call this. */
void rguard__child_close_all(void);

/* Makes a system call, and returns its result or -errno. A child shares errno and any sanitizer's
 * state with the thread that started it, so it must not use the C library's wrappers. */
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

#pragma GCC visibility pop

#endif
