/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_MONITOR_H
#define KV_MONITOR_H

#include <raftguard/raftlog.h>
#include <uv.h>

/* How the process is seen from outside (docs/operate/monitoring.md). Like its log, it has one of
 * each. What was not opened may be closed all the same. */

/* ---- monitor/http.c: /metrics, /health, /ready ----------------------------------------------- */

/* NULL, or what is wrong. */
const char *kv_http_open(uv_loop_t *loop, const char *address);
/* Whom the pages are about. NULL: nobody, the node is starting or closing. */
void kv_http_show(rguard_replica *replica);
void kv_http_close(void);

/* ---- monitor/events.c: JSON lines in a file -------------------------------------------------- */

/* For the rest of the process; @path must live as long. 0 or -errno. */
int kv_events_open(const char *path);
bool kv_events_wanted(void);
/* An options.event. */
void kv_events_write(void *user, const char *json);
uint64_t kv_events_dropped(void);

/* ---- monitor/systemd.c: nothing happens without NOTIFY_SOCKET -------------------------------- */

void kv_systemd_ready(uv_loop_t *loop);
void kv_systemd_stopping(void);

#endif
