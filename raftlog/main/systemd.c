/* SPDX-License-Identifier: Apache-2.0 */

/* Supports systemd's Type=notify and WatchdogSec. It sends the datagrams of sd_notify(3), and never
 * waits.
 *
 * READY means that the directory is recovered and the ports are open. It does not wait for a
 * leader: the nodes that could elect one may be waiting for this start to end. The watchdog is fed
 * by a timer of the loop, which first waits for the service's loop, so it starves when either hangs. */

#include "parts.h"
#include "raftlog/main/log_lines.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/un.h>
#include <unistd.h>

#define RETRY_MS       100u
#define FEEDS_A_PERIOD 4u

static struct
{
    bool open;
    int fd; /* The socket stays open, because clients may use up all other descriptors. */
    struct sockaddr_un address;
    socklen_t address_len;
    uv_timer_t timer;
    rguard_service *svc;
} manager;

static bool notify(const char *text)
{
    return sendto(manager.fd, text, strlen(text), MSG_DONTWAIT | MSG_NOSIGNAL,
                  (const struct sockaddr *)&manager.address, manager.address_len) >= 0;
}

/* Returns the timeout of systemd's watchdog, or 0 if there is none for this process. */
static uint64_t watchdog_ms(void)
{
    const char *us = getenv("WATCHDOG_USEC"), *pid = getenv("WATCHDOG_PID");
    bool ours = us != NULL && (pid == NULL || strtol(pid, NULL, 10) == getpid());
    return ours ? strtoull(us, NULL, 10) / 1000 : 0;
}

static int answer(void *user, rguard_replica *rep)
{
    (void)user, (void)rep;
    return 0;
}

static void feed(uv_timer_t *timer)
{
    (void)timer;
    if (manager.svc != NULL) {
        (void)rguard_service_call(manager.svc, answer, NULL);
    }
    (void)notify("WATCHDOG=1");
}

static void say_ready(uv_timer_t *timer)
{
    if (notify("READY=1")) {
        if (watchdog_ms() > 0) {
            uv_timer_start(timer, feed, 0, watchdog_ms() / FEEDS_A_PERIOD + 1);
        }
    } else if (errno == EAGAIN) {
        uv_timer_start(timer, say_ready, RETRY_MS, 0);
    } else {
        log_say(RGUARD_LOG_WARN, "NOTIFY_SOCKET: %s", strerror(errno));
    }
}

void rguard__systemd_ready(uv_loop_t *loop, rguard_service *svc)
{
    const char *name = getenv("NOTIFY_SOCKET");
    if (name == NULL) {
        return;
    }
    const size_t len = strlen(name);
    if ((name[0] != '/' && name[0] != '@') || len >= sizeof manager.address.sun_path) {
        log_say(RGUARD_LOG_WARN, "NOTIFY_SOCKET: not the name of a Unix socket");
        return;
    }
    manager.address.sun_family = AF_UNIX;
    memcpy(manager.address.sun_path, name, len);
    if (name[0] == '@') {
        manager.address.sun_path[0] = '\0'; /* The name is in the abstract namespace. */
    }
    manager.address_len = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + len);
    manager.fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (manager.fd < 0) {
        log_say(RGUARD_LOG_WARN, "NOTIFY_SOCKET: %s", strerror(errno));
        return;
    }
    manager.open = true;
    manager.svc = svc;
    uv_timer_init(loop, &manager.timer);
    say_ready(&manager.timer);
}

void rguard__systemd_stopping(void)
{
    if (manager.open) {
        manager.open = false;
        (void)notify("STOPPING=1");
        close(manager.fd);
        uv_close((uv_handle_t *)&manager.timer, NULL);
    }
}
