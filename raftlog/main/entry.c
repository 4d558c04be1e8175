/* SPDX-License-Identifier: Apache-2.0 */
/* This is rguard_main_run() of a production build. The test library has another in its place. */
#include "parts.h"

int rguard_main_run(const struct rguard_program *program, void (*plant)(const char *bug), int argc,
                    char **argv)
{
    (void)plant;
    return rguard__main(program, NULL, argc, argv);
}
