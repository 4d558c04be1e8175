/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_NODE_H
#define RGUARD_TEST_NODE_H

#include <raftguard/plant.h>
#include <raftguard/raftlog.h>

/* The test library makes a node of any engine. rguard-converge, rguard-sanitize and rguard-chaos
 * can start that node, load it, inject faults into it and check it. The author says how to make the
 * n-th command, and how to check that it has taken effect:
 *
 *     static size_t command(void *user, uint64_t n, void *buf, size_t cap);
 *     static bool check(void *user, uint64_t n, uint64_t count);
 *
 *     int main(int argc, char **argv)
 *     {
 *         const struct rguard_test_node node = {
 *             .size = sizeof node, .engine = &engine, .command = command, .check = check};
 *         return rguard_test_node_main(&node, argc, argv);
 *     }
 *
 * The library adds the command line, the replica, the socket for clients, and the failpoints that
 * commit memory errors after the engine's apply(). It is an archive of its own, which pkg-config
 * knows as raftguard-test-node. It is for tests only: it has no passwords, serves only loopback
 * addresses, and ends the process when memory runs out.
 *
 * This node drives a replica without a service, with options.watch.
 * To test a program as it ships, give command() and check() to
 * rguard_main() instead (raftguard.h). */

#ifdef __cplusplus
extern "C" {
#endif

/* ---- a node ---------------------------------------------------------------------------------- */

struct rguard_test_verb;

/* This struct describes a node. Its callbacks run on the loop's thread, and get engine->user. */
struct rguard_test_node
{
    /* Set this to sizeof(struct rguard_test_node). */
    size_t size;
    /* The engine may have arenas, be durable, and save its snapshots in any way. Without digest()
     * the replicas are compared only by check(), so an engine with verbs needs one. */
    const struct rguard_engine *engine;

    /* Writes command number @n into the @cap bytes at @buf, and returns its length. @cap is 1 MiB.
     * The result must depend on @n alone. The engine gets the commands 0, 1, 2 and so on, one for
     * each write of a client, in this order and without a gap. */
    size_t (*command)(void *user, uint64_t n, void *buf, size_t cap);

    /* Returns true if the state shows command @n as it must after the first @count commands. Read
     * the state as a client's request would. It runs in rguard_replica_read(): at the leader
     * for a client's read, and at SIGTERM on each node that is not recovering, for as many
     * commands as take two seconds. Sometimes the library claims one command more than it has
     * applied, and asks for that one. The answer must then be false, which shows that the check can
     * fail. If the engine cannot read at the moment, set errno to -RGUARD_ENOTNOW and return false. The
     * client then gets that error. */
    bool (*check)(void *user, uint64_t n, uint64_t count);

    /* A first node leaves all further fields zero. */

    /* configure() runs when the flags are in @options, before the replica is opened. It may change
     * @options and the engine; for an engine with arenas, a policy of 0 stands for
     * RGUARD_POLICY_REWIND. open() runs between the replica's opening and its start, when the
     * engine may create files in the node's directory @dir. Both return 0 or a negative error. */
    int (*configure)(void *user, struct rguard_replica_options *options);
    int (*open)(void *user, const char *dir);

    /* The failpoints err on a block from allocate(), which release() frees. Set both or neither.
     * By default the block lies in a quarantined arena of the library's if the engine has arenas,
     * and otherwise comes from malloc(). */
    void *(*allocate)(size_t bytes);
    void (*release)(void *block);

    /* An engine that stores keys and values may serve these verbs, instead of having command() and
     * check(). The tools need SET and GET among them. The library itself answers INFO. */
    const struct rguard_test_verb *verbs;
    size_t n_verbs;
    /* Once all members have engine->version, this text is appended to each command that a verb
     * proposes, without a NUL. So apply() can tell it from those of older logs. It may be NULL. */
    const char *version_suffix;

    /* close() runs before the process ends, if open() has succeeded or is NULL. The replica is closed
     * by then, or was never started. An engine with threads or files of its own ends them here. */
    void (*close)(void *user);
};

/* Runs a node until SIGTERM, and then ends the process with status 0 unless a command fails its
 * check. Call it through rguard_test_node_main(), which supplies @plant. After an error it prints
 * the reason and ends the process: with 64 for a wrong flag, 70 for a wrong @node, 78 for wrong
 * failpoints, and else 1.
 *
 * @plant:  is called after each apply().
 * Thread:  the main thread, which then runs libuv's default loop. */
RGUARD_API int rguard_test_node_run(const struct rguard_test_node *node, void (*plant)(void),
                                    int argc, char **argv);

/* ---- verbs of an engine's own ---------------------------------------------------------------- */

/* A reply to a client is written in RESP, the protocol of Redis. */
typedef struct rguard_test_reply rguard_test_reply;

/* A verb is one kind of request. The engine's command for it is @prefix, if that is not NULL, and
 * then the request's arguments. Each of these is ended by a NUL. */
struct rguard_test_verb
{
    /* A client that gives too few or too many arguments is shown the name and the usage. */
    const char *name, *usage;
    unsigned min_arguments, max_arguments;
    const char *prefix; /* The engine's command begins with this text, unless it is NULL. */
    /* If this is NULL, the command is proposed. Otherwise it is given to this function after a read
     * barrier, which sets *@result as apply() would, and returns 0 or a negative error. */
    int (*read)(void *user, const void *cmd, size_t len, void **result);
    /* Writes the reply for the @result of apply() or read(). */
    void (*answer)(const void *result, rguard_test_reply *out);
};

/* Returns whether the client has closed its connection, or only its sending half. A verb's read()
 * that takes long may call it now and then; elsewhere it returns false. It costs a system call. */
RGUARD_API bool rguard_test_client_gone(void);

/* Appends the status "+OK" to @out if @error is NULL, and otherwise the error "-ERR @error". */
RGUARD_API void rguard_test_reply_status(rguard_test_reply *out, const char *error);

/* Appends an integer to @out. */
RGUARD_API void rguard_test_reply_integer(rguard_test_reply *out, int64_t value);

/* Appends the @len bytes at @data to @out as a string, or nil if @data is NULL. */
RGUARD_API void rguard_test_reply_bytes(rguard_test_reply *out, const void *data, size_t len);

/* Appends the head of an array to @out. The caller appends its @n elements. */
RGUARD_API void rguard_test_reply_array(rguard_test_reply *out, size_t n);

#ifdef __cplusplus
}
#endif

/* ---- what the program's main() calls --------------------------------------------------------- */

#ifndef RGUARD_TEST_NODE_ITSELF_

/* Commits the bugs of plant.h. It is in this header so that it is compiled with the program's
 * flags, and thus shows whether a sanitizer sees the program. */
static __attribute__((unused)) void rguard_test_node_plant_(void)
{
    RGUARD_FP_PLANT();
}

/* Runs @node with the flags in @argv, as rguard_test_node_run() describes. */
static inline int rguard_test_node_main(const struct rguard_test_node *node, int argc, char **argv)
{
    return rguard_test_node_run(node, rguard_test_node_plant_, argc, argv);
}

#endif

#endif
