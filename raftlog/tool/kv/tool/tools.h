/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_TOOLS_H
#define KV_TOOLS_H

/* The subcommands of rguard-kv. Each gets its own name as @argv[0], and returns the exit code. */

int kv_tool_user(int argc, char **argv);
int kv_tool_member(int argc, char **argv);

/* rguard-kv is linked with the code of rguard-status, rguard-member and rguard-reject
 * (raftlog/tool/status/), because it may be the only file in a container. */
int rguard_status_main(const char *prefix, int argc, char **argv);
int rguard_member_main(const char *prefix, int argc, char **argv);
int rguard_reject_main(const char *prefix, int argc, char **argv);

static inline int kv_tool_status(int argc, char **argv)
{
    return rguard_status_main("rguard-kv ", argc, argv);
}

static inline int kv_tool_reject(int argc, char **argv)
{
    return rguard_reject_main("rguard-kv ", argc, argv);
}

#endif
