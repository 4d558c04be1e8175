/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_NODE_PARTS_H
#define RGUARD_TEST_NODE_PARTS_H

/* The parts of the test library (test_node.h). Two of them wrap the engine's callbacks:
 *
 *     client -> server.c -> replica -> numbered.c -> faults.c -> the author's engine
 *
 * main.c reads the flags and puts them together. A node with verbs of its own has no numbered.c.
 * A process has one node, so each part keeps its state in static variables. */

#define RGUARD_TEST_NODE_ITSELF_
#include <raftguard/test_node.h>

/* Serves INFO and the verbs of @node at @address, on the default loop. @guard is the word that
 * INFO shows for it. Returns NULL, or a text that says why it cannot. */
const char *rguard__test_listen(const char *address, rguard_replica *replica,
                                const struct rguard_test_node *node, const char *guard);

/* Wraps @engine so that the failpoints kv/apply and kv/stray, and @plant, follow each apply() of a
 * command that contains the text @guilty, which may be empty. Returns 0 or a negative error. */
int rguard__test_add_faults(struct rguard_engine *engine, const struct rguard_test_node *node,
                            void (*plant)(void), const char *guilty);

/* Wraps @engine so that it gets the numbered commands of @node, and gives @node the verbs SET and
 * GET. Returns 0 or a negative error. */
int rguard__test_add_numbers(struct rguard_engine *engine, struct rguard_test_node *node);

/* Keeps the numbers of a durable engine's commands in a file in @dir. Call it between the opening of
 * the replica and its start. Returns 0 or a negative error. */
int rguard__test_open_numbers(const char *dir);

/* Runs the author's check on the commands that this replica has applied, unless it is recovering.
 * Returns true if one fails or faults, and sets *@n to its number. Clients read only at the leader,
 * so nothing else checks the state of a follower. */
bool rguard__test_find_wrong_command(rguard_replica *replica, uint64_t *n);

#endif
