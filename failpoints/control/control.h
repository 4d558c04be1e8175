/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_CONTROL_H
#define RGUARD_FP_CONTROL_H

/* How faults are asked for from outside the process: by the environment when it starts, and over
 * a Unix socket while it runs. The ways in are rguard_fp_init_from_env() and rguard_fp_listen().
 *
 *     env.c -> server.c: the thread -> client.c: one connection -> commands.c: one line
 *                 '-> socket.c: the file */
#include "failpoints/sites/sites.h"

#include <sys/types.h>
#include <sys/un.h>

/* ---- server.c -------------------------------------------------------------------------------- */

void rguard__fp_unlisten(void);

/* ---- socket.c -------------------------------------------------------------------------------- */

struct fp_socket
{
    int fd;
    struct sockaddr_un addr;
    dev_t dev;
    ino_t ino;
};

/* Listens at @path, which fits addr. 0, -EADDRINUSE, -EEXIST or -errno. */
int rguard__fp_socket_open(struct fp_socket *s, const char *path, int backlog);
/* Removes the file, if it is still ours. The descriptor stays open. */
void rguard__fp_socket_unlink(const struct fp_socket *s);

/* ---- commands.c ------------------------------------------------------------------------------ */

struct fp_answer
{
    struct fp_buf reply;
    /* To be published once the reply has been sent, because the program may end the process. */
    struct fp_plan *plan;
    /* There is no reply yet: it comes when the waiting ends. */
    bool waits;
    int64_t wait_until_ms;
    struct fp_waiting waiting;
};

/* Carries out one line of the protocol (without its LF; NUL-terminated at @len). */
void rguard__fp_command(char *line, size_t len, struct fp_answer *answer);
/* For an answer that waits: puts the reply if it has happened, was disarmed or is late. */
void rguard__fp_poll_wait(struct fp_answer *answer);
void rguard__fp_refuse(struct fp_buf *reply, int code, const char *why);

/* ---- client.c -------------------------------------------------------------------------------- */

struct fp_client
{
    int fd;
    struct fp_buf in;
    struct fp_answer answer; /* to its last line */
    size_t sent;             /* bytes of the reply */
    bool discarding;         /* inside a line that was too long */
    bool eof;
    bool more; /* whole lines are left for the next turn */
    int64_t active_ms;
};

void rguard__fp_client_open(struct fp_client *c, int fd);
/* What to poll() for. Shortens *timeout_ms (-1: none) if it cannot wait so long. */
short rguard__fp_client_events(const struct fp_client *c, int *timeout_ms);
/* Does what can be done without waiting. false when the client is done or gone. */
bool rguard__fp_client_serve(struct fp_client *c, short revents);
void rguard__fp_client_close(struct fp_client *c);

static inline int64_t fp_now_ms(void)
{
    return rguard__fp_now_ns() / 1000000;
}

#endif
