/* SPDX-License-Identifier: Apache-2.0 */
/* These texts are part of several remedies, in table.c and in tool/status/remedies.c. */
#ifndef RGUARD_RAFTLOG_TROUBLE_ADVICE_H
#define RGUARD_RAFTLOG_TROUBLE_ADVICE_H

#define TWO_CLUSTERS                                                                               \
    "Delete nothing: each of the two clusters may have writes that exist nowhere else, as when "   \
    "lost members return after rguard-recover. Decide which one goes on, as a rule the recovered " \
    "one. Stop the nodes of the other, and keep their directories. They may then join on new "     \
    "directories, with --address and --join in place of --peers."
#define NEW_CLUSTER                                                                           \
    "stop all nodes, and look at every directory that is left:\n  rguard-recover DIR\n"       \
    "Make a new cluster of the one with the highest last term, and then index. That cluster " \
    "lacks "                                                                                  \
    "the writes that only others had, so keep their directories:\n"                           \
    "  rguard-recover DIR --new-cluster --accept-data-loss\n"                                 \
    "Start it. Start the others on new directories, with --address and --join in place of "   \
    "--peers, and ask again."
#define FREE_SPACE                                                                             \
    "Free some space on the disk of {dir}, or enlarge it. Delete no file that the member has " \
    "made "                                                                                    \
    "there."

#define FIX_OR_REJECT                                                                          \
    "Fix the engine and restart the members, or have the cluster apply the entry as nothing. " \
    "That "                                                                                    \
    "takes --force while a member is down or has lost its data, and after a crash on another " \
    "thread. It can then undo a write that a client has seen:\n"                               \
    "  {reject} --index {index} {address}"

#define AFTER_A_BUG                                                                                \
    "\nIf the bug may have spoilt stored data, save a backup at once, and follow \"After a bug\" " \
    "in the manual:\n  rguard-backup save {dir} FILE --oldest"

#define START_IT                                                                                   \
    "Start it, or open its port. If it does not stay up, read its output, and give its directory " \
    "to the option --history."

#endif
