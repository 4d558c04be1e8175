/* SPDX-License-Identifier: Apache-2.0 */
/* The code of rguard-member lies in status/, because rguard-kv links it too. */
#include "raftlog/tool/status/status.h"

int main(int argc, char **argv)
{
    return rguard_member_main("rguard-", argc, argv);
}
