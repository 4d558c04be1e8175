/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_STACK_H
#define RGUARD_GUARD_STACK_H

/* Stacks for a person to read: taking them, naming their frames, and printing them. All functions
 * here are signal-safe. */
#include <raftguard/guard.h>

#pragma GCC visibility push(hidden)

#define RGUARD__STACK_FRAMES 32u
/* A report has at most this many stacks: where it happened, and who allocated and freed. */
#define RGUARD__STACKS 3u

struct rguard__stack
{
    /* This line is printed first. A stack without a title is printed without frame numbers. */
    char title[96];
    /* Each of the `n` addresses lies inside its instruction, so it is not a return address. */
    uint32_t n;
    uint64_t at[RGUARD__STACK_FRAMES];
};

/* ---- symbols.c ------------------------------------------------------------------------------- */

/* Fills the frames of @out from @n return addresses. If @exact, the first one is the address of the
 * instruction itself. */
void rguard__stack_from(struct rguard__stack *out, const uint64_t *frames, uint32_t n, bool exact);

/* Replaces the frames of @out with the calling thread's stack from the address @pc on, as far as it
 * is intact. Changes nothing unless the caller of @pc is found. It needs no frame pointers. */
void rguard__stack_unwind(struct rguard__stack *out, uint64_t pc);

/* An object is the program or one of its shared libraries. */
struct rguard__object
{
    /* The path is "" for the program. An address in the file is one in memory less the bias. */
    const char *path;
    uint64_t bias;
    /* The file is mapped here, unless it could not be read. */
    const void *file;
    size_t len;
};

/* Finds the object that contains @address and maps its file. Returns false if there is none. */
bool rguard__object_open(uint64_t address, struct rguard__object *out);
void rguard__object_close(const struct rguard__object *object);

/* ---- stack.c --------------------------------------------------------------------------------- */

/* Writes @head and then @n stacks to standard error, with function names, files and lines.
 *
 * @wait: if false, another process writes the stacks after the caller's execve(2). */
void rguard__print_stacks(const char *head, const struct rguard__stack *stacks, size_t n,
                          bool wait);

/* A source is one function in the output of `addr2line -afi`. The strings do not end with NUL. */
struct rguard__source
{
    const char *function, *line;
    /* These are the lengths of a stack frame's function name and of its "file:number". The second
     * is 0 if the source line is unknown. */
    int function_len, line_len;
};

/* Parses the function at *@text into @out and advances *@text. Returns false at the line with the
 * next address, and at the end of the string. */
bool rguard__next_source(const char **text, struct rguard__source *out);

#pragma GCC visibility pop

#endif
