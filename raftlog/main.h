/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_MAIN_H
#define RGUARD_MAIN_H

/* main: the parts of rguard_main() (raftguard.h), for a program that has its own main(). */

#include <raftguard/raftguard.h>
#include <raftguard/service.h>

#ifdef __cplusplus
extern "C" {
#endif

/* ---- the parts, for a main() of the program's own -------------------------------------------- */

/* Sets all of @options, whose size must be set, from the flags in @argv, with
 * options.watch and a log on standard error. It opens nothing: the flags --listen, --metrics,
 * --events, --trace and --when-removed are only checked, and left to rguard_flag_value(). Of @program
 * it calls only the flags' take(), and the engine may be NULL.
 *
 * Returns: -1 if the node is to run. Otherwise it has printed the help, the version or an error, and
 *          returns the status for exit().
 * Thread:  the main thread. It uses getopt_long(). */
RGUARD_API int rguard_flags_parse(const struct rguard_program *program, int argc, char **argv,
                                  struct rguard_replica_options *options);

/* Serves /metrics, /health, /ready, /stoppable and /live at the "host:port" @address, on @loop. The pages
 * say "not running" until rguard_port_show() is called.
 *
 * @metrics: may be NULL; it gets @user. @loop goes on while it runs.
 * Errors:  -EINVAL for an address that cannot be resolved; -EBUSY if the port is open; those of
 *          bind(). @errmsg explains them.
 * Thread:  that of @loop. */
RGUARD_API int rguard_port_open(struct uv_loop_s *loop, const char *address,
                                rguard_metrics_cb metrics, void *user, char *errmsg,
                                size_t errmsg_cap);

/* Lets the HTTP pages report on @svc, or on @rep, which must run on the port's loop. The other one is
 * NULL. Before either is closed, close the port, or call this with both NULL.
 *
 * Thread:  that of the port's loop. */
RGUARD_API void rguard_port_show(rguard_service *svc, rguard_replica *rep);

/* Closes the HTTP port, if it is open. The loop must run once more before it is closed or used for
 * another port.
 *
 * Thread:  that of the port's loop. */
RGUARD_API void rguard_port_close(void);

/* Takes SIGTERM, SIGINT and SIGHUP, tells systemd that the node is ready, and feeds systemd's watchdog
 * while @loop and that of @svc turn, or an apply or a load goes on. SIGHUP has the keys of @svc read again. Each
 * signal is then passed to @cb, with @user, on @loop. After SIGTERM or SIGINT, @cb should call
 * rguard_signals_close() and close the service. The process has 30 s for that, and then ends at once, as it does
 * at a second signal. A fault that would restart it in place ends it with status 1.
 *
 * @svc:    may be NULL.
 * Errors:  -EBUSY if it has been called before; -EINVAL; those of libuv and of timer_create().
 * Thread:  that of @loop. */
RGUARD_API int rguard_signals_open(struct uv_loop_s *loop, rguard_service *svc,
                                   void (*cb)(void *user, int signum), void *user);

/* Tells systemd that the node is stopping, and leaves the loop and the service alone from now on.
 * SIGHUP is then ignored. It does nothing unless the signals are open.
 *
 * Thread:  that of their loop. */
RGUARD_API void rguard_signals_close(void);

#ifdef __cplusplus
}
#endif
#endif
