/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TESTS_ENGINES_SOLO_H
#define RGUARD_TESTS_ENGINES_SOLO_H

/* This is a replica of the engine of engine.h, and its cluster's only voter. Its entries are the
 * numbers 0, 1, 2 and so on. Any error or fault ends the process. */
#include <raftguard/raftlog.h>

/* Prints a line on standard output without touching the heap. */
void say(const char *line);
/* Ends the process with a message about @what unless @rv is 0. */
void must(int rv, const char *what);

/* Prints the name of the file that has malloc(), since a failed preload is only a warning. Then it
 * starts the replica in the current directory. A snapshot is taken after @snapshot_after entries. */
rguard_replica *solo_open(const char *address, void (*apply)(unsigned entry, uint64_t index),
                          unsigned snapshot_after);
/* Proposes the entries before number @end and waits for them. Each answer prints @line, if any. */
void solo_propose_up_to(unsigned end, const char *line);
void solo_await_snapshot(void);
void solo_close(void);

#endif
