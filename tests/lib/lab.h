/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_LAB_H
#define RGUARD_TEST_LAB_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

#include "sh.h"

/* The lab runs three rguard-kv processes on loopback and in a temporary directory, arms their
 * failpoints, and acts as a client. It needs RGUARD_BIN, and RGUARD_TESTING_BIN where detectors are
 * switched off; `make test` sets both. An action that fails or times out fails the running test. */

#define LAB_NODES     3
#define LAB_TIMEOUT_S 20
#define LAB_VALUE_MAX 4096u

struct lab_node
{
    pid_t pid; /* This is 0 while the node does not run. */
    int port;  /* Clients speak RESP on this port. */
    /* The following fields override the settings of lab_start() for this node, unless NULL. */
    const char *release;  /* The node runs bin/rguard-kv of this folder. */
    const char *peers;    /* This is the argument of --peers. */
    const char *election; /* This is the argument of --election, by default 150 ms. */
};

struct lab
{
    const char *mode; /* This is the argument of --raft. */
    const char *off;  /* This lists the detectors to switch off in a test build, or is NULL. */
    char dir[64];
    char peers[128];
    struct lab_node nodes[LAB_NODES];
};

/* The running test's lab is global, so that teardown finds it after a failure. */
extern struct lab lab;

/* Fails the running test, and shows what the nodes of the global lab have logged. */
void lab_fail(const char *fmt, ...) __attribute__((format(printf, 1, 2)));

#define REQUIRE(condition)                                 \
    do {                                                   \
        if (!(condition)) {                                \
            lab_fail("line %d: %s", __LINE__, #condition); \
        }                                                  \
    } while (0)

double lab_now(void);                 /* Returns the monotonic time in seconds. */
void lab_nap(void);                   /* Sleeps for 5 ms. */
void lab_ports(int *ports, size_t n); /* Finds @n different free ports. */

/* Starts @program with its stderr in the file @log. @env lists names and values of environment
 * variables in turn, up to a NULL. */
pid_t lab_spawn(const char *program, char *const argv[], const char *log, const char *const env[]);
/* Waits for a process. Returns its exit code, 128 + the signal, or -1 if it still runs after
 * LAB_TIMEOUT_S. */
int lab_wait(pid_t pid);
/* Returns the path of the tool @name in the folder that the environment variable @build names. It
 * is valid until the next call. */
const char *lab_tool(const char *build, const char *name);

/* This cmocka group setup checks that RGUARD_BIN is set, and ignores SIGPIPE. */
int lab_set_up(void **state);
/* Calls lab_make() and lab_start_all(), with the detectors @off (or NULL) switched off. Returns the
 * leader. */
int lab_begin(struct lab *l, const char *mode, const char *off);
/* Prepares the ports and the directory of a cluster with --raft @mode, and starts no node. */
void lab_make(struct lab *l, const char *mode);
/* This cmocka teardown kills the nodes of the global lab, and removes its directory. */
int lab_tear_down(void **state);
/* Returns true if RGUARD_TEST_ENGINE makes the nodes use the LMDB engine. */
bool lab_on_lmdb(const struct lab *l);
/* Starts node @i, whose id is @i + 1. It does not wait for the node to listen. */
void lab_start(struct lab *l, int i);
/* Calls lab_start() for every node. */
void lab_start_all(struct lab *l);
/* Kills node @i with SIGKILL, and waits for it. */
void lab_kill(struct lab *l, int i);
void lab_stop(struct lab *l, int i); /* Stops node @i with SIGTERM, and requires the exit code 0. */
/* Requires that node @i exits by itself with @code. */
void lab_await_exit(struct lab *l, int i, int code);
/* Returns true if the process of node @i has not ended. */
bool lab_is_running(const struct lab *l, int i);
/* Returns how many lines in the log of node @i contain both @one and @other. */
int lab_count_in_log(const struct lab *l, int i, const char *one, const char *other);
/* Waits until node @i has logged a line that contains both @one and @other. */
void lab_await_log(const struct lab *l, int i, const char *one, const char *other);

/* Runs a shell command in the folder of the data directories 1, 2 and 3. Our tools are in its PATH,
 * and $TREE names the source tree. Returns its exit code; its output is in sh_output. */
int lab_run(const struct lab *l, const char *fmt, ...) __attribute__((format(printf, 2, 3)));
/* Requires that @command exits with @code, and prints @text. */
void lab_expect(const struct lab *l, int code, const char *text, const char *command);
/* Skips the test unless all of @tools, with blanks between them, are installed. */
void lab_need(const char *tools);

/* These return the folders of release 0.1 and release 0.2. Each skips the test if that is not
 * built. */
const char *lab_first_release(void);
const char *lab_second_release(void);
/* Makes all nodes run @release from their next start on. NULL means this build. */
void lab_use_release(struct lab *l, const char *release);

/* Imitates a full disk: no file of node @i can grow beyond @bytes from now on. The test has to
 * ignore SIGXFSZ before it starts nodes, so that a write fails instead of ending the process. */
void lab_limit_files(const struct lab *l, int i, size_t bytes);

/* Arms a failpoint of node @i with rguard-fp, and returns its exit code. lab_arm() requires 0. */
int lab_try_arm(const struct lab *l, int i, const char *site, const char *program);
void lab_arm(const struct lab *l, int i, const char *site, const char *program);

/* Connects to @port on loopback. Returns a socket whose calls time out after 3 s, or -1. */
int lab_dial(int port);
/* Sends @len bytes, shuts the sending side, and reads until the server closes. Returns the length
 * of the reply. */
size_t lab_converse(int port, const char *data, size_t len, char *out, size_t cap);
/* Sends one inline command to node @i. Returns the reply without its last line end, or "" if there
 * was none. It is valid until the next call. */
const char *lab_ask(const struct lab *l, int i, const char *fmt, ...)
    __attribute__((format(printf, 3, 4)));
/* Copies the INFO field @name of node @i into @value. Returns false if the reply lacks it. */
bool lab_info(const struct lab *l, int i, const char *name, char *value, size_t cap);
/* Waits until the INFO field @name of node @i has @value. */
void lab_await(const struct lab *l, int i, const char *name, const char *value);
/* Waits for a node that leads and answers reads, and returns it. The role alone is not enough,
 * because a leader may have lost its followers. */
int lab_leader(const struct lab *l);
/* Requires that, for ten election timeouts, no node leads or accepts a write. */
void lab_require_no_leader(const struct lab *l);

/* Writes v<key> to k<key> at the current leader, until the write is acknowledged. */
void lab_must_set(const struct lab *l, int *leader, int key);
/* Calls lab_must_set() for the keys @from to @to - 1. */
void lab_must_set_keys(const struct lab *l, int from, int to);
/* Requires that the keys 0 to @keys - 1 have the values of lab_must_set(). */
void lab_require_all(const struct lab *l, int keys);

/* Puts a SET of @bytes times @fill into @out, which must have 64 bytes more. Returns its length. */
size_t lab_large_set(char *out, const char *key, char fill, size_t bytes);

/* A lab_bytes function gives the size of each key's value, at most LAB_VALUE_MAX. The value of
 * k<key> is "<key>:", padded to that size. */
typedef size_t (*lab_bytes)(unsigned key);
/* Sends SETs of @n keys in one pipeline, and sets acked[key] to 1 for each +OK. Returns how many
 * were acknowledged, or -1 if the connection broke. Any thread may call this. */
int lab_set_many(int fd, unsigned first, unsigned n, lab_bytes bytes, uint8_t *acked);
/* Writes the keys @from to @to - 1 at the current leader, until each is acknowledged. Both bounds
 * are multiples of 50. */
void lab_must_set_many(const struct lab *l, unsigned from, unsigned to, lab_bytes bytes,
                       uint8_t *acked);
/* Requires that the leader has every key k < @n for which acked[k] is set. */
void lab_require_acked(const struct lab *l, const uint8_t *acked, unsigned n, lab_bytes bytes);

/* Waits until all running nodes have the same applied index and the same digest. */
void lab_require_equal(const struct lab *l);

#endif
