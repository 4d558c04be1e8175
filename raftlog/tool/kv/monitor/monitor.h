/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_MONITOR_H
#define KV_MONITOR_H

#include <raftguard/raftlog.h>
#include <uv.h>

/* The interfaces for monitoring (docs/operate/monitoring.md). A process has one of each, so they
 * need no handles. Closing one that was never opened does nothing. */

/* ---- monitor/http.c: /metrics and the probes ------------------------------------------------- */

/* Starts to serve HTTP at @address. Returns NULL, or a text that says what is wrong. */
const char *kv_http_open(uv_loop_t *loop, const char *address);

/* Sets the replica that the pages report on. It is NULL while the node starts or closes. */
void kv_http_show(rguard_replica *replica);
/* Sets the client port whose metrics are added, and the function that writes them and returns their
 * length. The port must last until kv_http_close(). */
struct kv_server;
typedef size_t kv_metrics_fn(const struct kv_server *server, char *buf, size_t cap);
void kv_http_show_server(const struct kv_server *server, kv_metrics_fn *writer);
void kv_http_close(void);

/* ---- monitor/events.c: JSON lines in a file -------------------------------------------------- */

/* Opens the event file for the rest of the process, which @path must outlive. Returns 0 or
 * -errno. */
int kv_events_open(const char *path);

/* Returns whether an event file is open. */
bool kv_events_wanted(void);

/* Appends one event. This is the callback for rguard_replica_options.event. */
void kv_events_write(void *user, const char *json);

/* Returns how many events could not be written. */
uint64_t kv_events_dropped(void);

/* ---- monitor/systemd.c: nothing happens without NOTIFY_SOCKET -------------------------------- */

/* Tells systemd that the node has started, and begins to feed systemd's watchdog. */
void kv_systemd_ready(uv_loop_t *loop);

/* Tells systemd that the node is shutting down. */
void kv_systemd_stopping(void);

#endif
