/* SPDX-License-Identifier: Apache-2.0 */
/* A user's program that was written for jemalloc, and overruns a block. */
#include <stddef.h>

void *mallocx(size_t size, int flags);
void dallocx(void *ptr, int flags);

int main(void)
{
    char *block = mallocx(5, 0);
    block[5] = 'x';
    dallocx(block, 0);
    return 0;
}
