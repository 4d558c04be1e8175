/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_CONTROL_H
#define RGUARD_FP_CONTROL_H

/* The control module arms failpoints from outside the process: from the environment when it starts,
 * and over a Unix socket while it runs. Its entry points are rguard_fp_init_from_env() and
 * rguard_fp_listen().
 *
 *     env.c -> server.c: the thread -> client.c: one connection -> commands.c: one line
 *                 '-> socket.c: the file */
#include "failpoints/sites/sites.h"

#include <sys/types.h>
#include <sys/un.h>

/* ---- server.c -------------------------------------------------------------------------------- */

/* Stops the control thread, if it is running, and removes its socket. */
void rguard__fp_unlisten(void);

/* ---- socket.c -------------------------------------------------------------------------------- */

/* This is the listening socket, with the device and inode that identify its file. */
struct fp_socket
{
    int fd;
    struct sockaddr_un addr;
    dev_t dev;
    ino_t ino;
};

/* Listens at @path, which must fit a sockaddr_un. Returns 0, -EADDRINUSE if another process listens
 * there, -EEXIST if the path is not a socket, or -errno. */
int rguard__fp_socket_open(struct fp_socket *s, const char *path, int backlog);
/* Removes the socket's file, unless another has replaced it. The descriptor stays open. */
void rguard__fp_socket_unlink(const struct fp_socket *s);

/* ---- commands.c ------------------------------------------------------------------------------ */

/* An answer is the outcome of one request. */
struct fp_answer
{
    struct fp_buf reply;
    /* This is what the request arms, or NULL. It is armed only after the reply has been sent,
     * because it may end the process. */
    struct fp_plan *plan;
    /* True while a wait command is pending. Its reply is made when the wait ends. */
    bool waits;
    int64_t wait_until_ms;
    struct fp_waiting waiting;
};

/* Carries out one request, and fills @answer. @line has no newline, and a NUL at @len. */
void rguard__fp_command(char *line, size_t len, struct fp_answer *answer);
/* Checks a pending wait command, and makes its reply if the event has happened, the failpoint was
 * disarmed, or the time is up. */
void rguard__fp_poll_wait(struct fp_answer *answer);

/* Appends an error reply with the name of @code and the message @why. */
void rguard__fp_refuse(struct fp_buf *reply, int code, const char *why);

/* ---- client.c -------------------------------------------------------------------------------- */

/* This is the state of one connection to the control socket. */
struct fp_client
{
    int fd;
    struct fp_buf in;
    /* This is the answer to the client's last request. */
    struct fp_answer answer;
    /* This many bytes of the reply have been sent. */
    size_t sent;
    /* True while the rest of a line that was too long is being skipped. */
    bool discarding;
    bool eof;
    /* True if the client has had as many requests answered as one round of poll() allows, and must
     * be served again without waiting. */
    bool more;
    int64_t active_ms;
};

/* Sets up @c for the accepted socket @fd. A process of another user, except root, is refused. */
void rguard__fp_client_open(struct fp_client *c, int fd);
/* Returns the events to poll() for. Shortens *timeout_ms (-1 for none) if the client needs
 * attention sooner. */
short rguard__fp_client_events(const struct fp_client *c, int *timeout_ms);
/* Does all that can be done for @c without blocking. Returns false if the client is done or
 * gone. */
bool rguard__fp_client_serve(struct fp_client *c, short revents);

/* Closes the connection, and drops its pending wait command and whatever its last request has not
 * armed yet. */
void rguard__fp_client_close(struct fp_client *c);

/* Returns the time of CLOCK_MONOTONIC in milliseconds. */
static inline int64_t fp_now_ms(void)
{
    return rguard__fp_now_ns() / 1000000;
}

#endif
