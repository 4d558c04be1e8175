/* SPDX-License-Identifier: Apache-2.0 */
/* The guarded heap alone, which has no function to call. It ends this program with a report.
 *
 *     cc -g heap.c $(pkg-config --libs raftguard-heap) -o heap */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

int main(int argc, char **argv)
{
    const char *name = argv[argc - 1];
    char *copy = malloc(strlen(name)); /* The bug: there is no room for the NUL. */
    if (copy != NULL) {
        puts(strcpy(copy, name));
    }
    free(copy);
}
