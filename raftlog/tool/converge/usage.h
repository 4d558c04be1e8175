/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_CONVERGE_USAGE_H
#define RGUARD_CONVERGE_USAGE_H

/* Reports an option that getopt_long() has refused. The harness, the benchmark and the comparison
 * use it, so that their messages are those of the other tools. */

#include <getopt.h>
#include <stdio.h>
#include <sysexits.h>

/* Gives a long option a value above every letter, so that optopt tells long and short apart. */
#define LONG(c) (256 + (c))

/* Prints why getopt_long() returned @c, and returns the exit code for bad usage. opterr must be 0,
 * and the option string must begin with ':'. */
static inline int refuse_option(const char *tool, int c, char *const *argv)
{
    char letter[3] = {'-', (char)optopt, '\0'};
    fprintf(stderr, "%s: %s: %s (see %s --help)\n", tool,
            optopt > 0 && optopt < LONG(0) ? letter : argv[optind - 1],
            c == ':' ? "needs a value" : "no such option", tool);
    return EX_USAGE;
}

#endif
