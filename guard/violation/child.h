/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_CHILD_H
#define RGUARD_GUARD_CHILD_H

/* Child processes for a process whose memory may be damaged. All functions here are signal-safe.
 *
 * A child shares its parent's memory, so starting it costs the same whatever the size of the heap.
 * A fault in it ends the child alone. The program sees no SIGCHLD, and none of its signal handlers
 * or fork handlers runs. Under Valgrind the child gets a copy of the memory instead. */
#include "guard/support/syscall.h"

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

/* Waits for the end of the child @pid. */
void rguard__child_wait(long pid);

/* Starts @child and waits for its end. Returns false if it could not be started. */
bool rguard__child_run(const struct rguard__child *child);

/* Starts @child on the stack that ends at @stack_top, and lets it outlive the program's image. Only
 * a child may call this. @child must stay valid. Returns false if it could not be started. */
bool rguard__child_detach(struct rguard__child *child, void *stack_top);

/* Closes all descriptors but the standard three. Only a child may call this. */
void rguard__child_close_above_stderr(void);

#pragma GCC visibility pop

#endif
