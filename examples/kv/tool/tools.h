/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_TOOLS_H
#define KV_TOOLS_H

/* The subcommands. @argv[0] is their name; they return the exit code. */

int kv_tool_keygen(int argc, char **argv);
int kv_tool_user(int argc, char **argv);
int kv_tool_member(int argc, char **argv);

#endif
