/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_NODE_PARTS_H
#define RGUARD_TEST_NODE_PARTS_H

/* The parts of the test library (test_node.h). Three of them wrap the engine's callbacks:
 *
 *     client -> server.c -> replica or service -> callbacks.c -> numbered.c -> faults.c -> the author's engine
 *
 * main.c puts them together for rguard_test_node_main(), and service.c for rguard_main(). A node with
 * verbs of its own has no numbered.c. A process has one node, so each part keeps its state in static
 * variables. */

#define RGUARD_TEST_NODE_ITSELF_
#include <raftguard/service.h>
#include <raftguard/test_node.h>
#include <uv.h>

/* This initialises the struct rguard_flag that only a test node has. */
#define RGUARD__TEST_GUILTY_FLAG \
    {"guilty", "TEXT", "only commands that contain TEXT reach the engine's failpoints", NULL}

/* This struct describes the front end. It has either a replica on its loop, or a service. */
struct rguard__test_front
{
    uv_loop_t *loop;
    /* It accepts clients on the socket @listener, or at @address if that is -1. */
    const char *address;
    int listener;
    rguard_replica *replica;
    rguard_service *service;
    bool
        shares_loop; /* True if the service runs on @loop. It is then freed without a wait for other threads. */
    uint32_t deadline_ms; /* A request to the service has this long. */
    const struct rguard_test_node *node;
    const char *guard; /* INFO shows this word. */
};

/* Returns NULL if a test node may serve at @address, and otherwise a text that says why not. */
const char *rguard__test_check_address(const char *address);

/* Serves INFO and the verbs of @front->node. Returns 0 or a negative error. */
int rguard__test_listen(const struct rguard__test_front *front);

/* Closes all connections, and makes no further request to the service, so that their loop can end. */
void rguard__test_leave_loop(void);

/* Copies a struct that begins with its size. Fields that its caller does not know are left alone.
 * Returns false if that size is wrong. */
bool rguard__test_copy_sized(void *to, size_t size, const void *from);

/* Calls @node->configure with @user, and puts a wrapped copy of the engine into @o and @node. Returns
 * that copy. After an error it prints the reason and ends the process. */
struct rguard_engine *rguard__test_wrap(struct rguard_test_node *node, void *user,
                                        struct rguard_replica_options *o, void (*plant)(void));

/* Returns the word for what guards the blocks on which the failpoints err. "heap" also promises
 * that the process restarts in place. */
const char *rguard__test_guard_of(const struct rguard_replica_options *o);

/* Wraps @engine so that the failpoints kv/apply and kv/stray, and @plant, follow each apply() of a
 * command that contains the text @guilty, which may be empty. Returns 0 or a negative error. */
int rguard__test_add_faults(struct rguard_engine *engine, const struct rguard_test_node *node,
                            void (*plant)(void), const char *guilty);

/* Wraps @engine so that each of its callbacks passes the failpoint raftlog/engine/NAME. Under
 * `rguard-chaos matrix` it also shortens @o->apply_timeout_ms. After an error it ends the process. */
void rguard__test_add_callback_faults(struct rguard_engine *engine,
                                      struct rguard_replica_options *o);

/* Calls @verb->read with the other arguments, and passes the failpoint raftlog/engine/query. Returns what the query
 * is to return. */
int rguard__test_failing_query(const struct rguard_test_verb *verb, void *user, const void *cmd,
                               size_t len, void **result);

/* Has the callback of that name fail in the @way. Returns 0 or the callback's error, if the way returns at all. A
 * way that does not exist ends the process. */
int rguard__test_fail(const char *callback, const char *way);

/* The way "slow" takes so long. */
extern uint64_t rguard__test_slow_ms;

/* Wraps @engine so that it gets the numbered commands of @node, and gives @node the verbs SET and
 * GET. Returns 0 or a negative error. */
int rguard__test_add_numbers(struct rguard_engine *engine, struct rguard_test_node *node);

/* Keeps the numbers of a durable engine's commands in a file in @dir. Call it between the opening of
 * the replica and its start. Returns 0 or a negative error. */
int rguard__test_open_numbers(const char *dir);

/* Returns how many bytes the table of writes adds to each snapshot of the engine. */
uint64_t rguard__test_table_bytes(void);

/* Runs the author's check on the commands that this replica has applied, unless it is recovering.
 * Returns true if one fails or faults, and sets *@n to its number. Clients read only at the leader,
 * so nothing else checks the state of a follower. */
bool rguard__test_find_wrong_command(rguard_replica *replica, uint64_t *n);

#endif
