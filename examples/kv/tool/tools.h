/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_TOOLS_H
#define KV_TOOLS_H

/* The subcommands of rguard-kv. Each gets its own name as @argv[0], and returns the exit code. */

int kv_tool_keygen(int argc, char **argv);
int kv_tool_user(int argc, char **argv);
int kv_tool_member(int argc, char **argv);

#endif
