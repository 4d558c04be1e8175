/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_CONVERGE_USAGE_H
#define RGUARD_CONVERGE_USAGE_H

/* What the harness, the benchmark and the comparison say about an option that getopt_long() refused:
 * the words of the installed tools. */

#include <getopt.h>
#include <stdio.h>
#include <sysexits.h>

/* The value of a long option. No letter is one: what getopt refuses can be told from what it took. */
#define LONG(c) (256 + (c))

/* @c is what getopt_long() returned, opterr being 0 and the options beginning with ':'. The exit
 * code. */
static inline int refuse_option(const char *tool, int c, char *const *argv)
{
    char letter[3] = {'-', (char)optopt, '\0'};
    fprintf(stderr, "%s: %s: %s (see %s --help)\n", tool,
            optopt > 0 && optopt < LONG(0) ? letter : argv[optind - 1],
            c == ':' ? "needs a value" : "no such option", tool);
    return EX_USAGE;
}

#endif
