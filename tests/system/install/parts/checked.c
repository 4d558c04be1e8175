/* SPDX-License-Identifier: Apache-2.0 */
/* A user's program with a bad read that only compiled-in checks can see. */
#include <stdlib.h>

int main(int argc, char **argv)
{
    const volatile char *block = calloc(1, 2);
    (void)argv;
    return block[argc + 1] == 0;
}
