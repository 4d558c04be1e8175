/* SPDX-License-Identifier: Apache-2.0 */
/* The examples of the parts and a replica, in one program. usage: beside DIR ADDRESS LOG */
#define main use_guard
#include "guard.c"
#undef main
#define main use_wal
#include "wal.c"
#undef main
#define main use_failpoints
#include "failpoints.c"
#undef main
#define main use_replica
#include "../user.c"
#undef main

int main(int argc, char **argv)
{
    use_failpoints();
    use_guard();
    use_wal(3, (char *[]){"wal", argv[3], "hello"});
    return use_replica(argc, argv);
}
