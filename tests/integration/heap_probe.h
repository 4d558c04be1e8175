/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TESTS_HEAP_PROBE_H
#define RGUARD_TESTS_HEAP_PROBE_H

/* This is what the files of heap-probe share. */
#include "guard/mitigation/heap.h"

#include <err.h>
#include <string.h>

#define REQUIRE(test) ((test) ? (void)0 : errx(1, "line %d: %s", __LINE__, #test))
/* This runs the statements, and returns, if the variable `name` is the @word. */
#define STEP(word, ...)            \
    if (strcmp(name, word) == 0) { \
        __VA_ARGS__;               \
        return;                    \
    }

extern const struct rguard__heap *heap;
/* These are volatile, so that the compiler neither removes a bug nor warns of it. */
extern char *volatile block;
extern void *volatile sink;
extern volatile size_t length;
/* These are the program's arguments, from the step after the present one on. */
extern char **later_steps;

long resident_mib(void);
/* These run the command-line step "@name=@n" that heap_probe_pages.c or heap_probe_guest.c defines. The first passes
 * other steps on to the second, where an unknown one ends the program. */
void run_on_pages(const char *name, long n);
void run_as_guest(const char *name, long n);

#endif
