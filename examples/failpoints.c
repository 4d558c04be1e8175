/* SPDX-License-Identifier: Apache-2.0 */
/* Failpoints alone. The environment decides which of three saves fail.
 *
 *     cc failpoints.c $(pkg-config --cflags --libs raftguard-fp) -o failpoints
 *     RGUARD_FAILPOINTS='demo/save=@at(2)errno(EIO)' ./failpoints */
#include <err.h>
#include <raftguard/failpoint.h>
#include <stdio.h>

static int save(void)
{
    return RGUARD_FP_NEGERR("demo/save", "before the file is written");
}

int main(void)
{
    struct rguard_fp_error error;
    if (rguard_fp_init_from_env(&error) != 0) {
        errx(78, "%s", error.message);
    }
    for (int i = 0; i < 3; i++) {
        puts(rguard_strerror(save()));
    }
}
