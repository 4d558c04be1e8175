/* SPDX-License-Identifier: Apache-2.0 */

/* Appends events to a file, each with one write, so that the last one before a crash is there.
 *
 * A file that was renamed or removed is created again, so log rotation needs no signal. What a full
 * disk or pipe does not take is dropped and counted. */

#include "parts.h"
#include "raftlog/main/log_lines.h"

#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

static struct
{
    const char *path;
    int fd;
    bool failing; /* True while writes fail, which has been logged once. */
    bool torn;    /* True if the last line was written without its newline. */
    uint64_t dropped;
} events;

int rguard__events_open(const char *path)
{
    int fd = open(path, O_WRONLY | O_CREAT | O_APPEND | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0640);
    if (fd < 0) {
        return -errno;
    }
    if (events.path != NULL) {
        close(events.fd);
    }
    events.path = path;
    events.fd = fd;
    events.torn = false;
    return 0;
}

static bool rotated(void)
{
    struct stat named, held;
    return stat(events.path, &named) != 0 || fstat(events.fd, &held) != 0 ||
           named.st_ino != held.st_ino || named.st_dev != held.st_dev;
}

void rguard__events_write(void *user, const char *json)
{
    (void)user;
    if (rotated()) {
        (void)rguard__events_open(events.path); /* On failure the old file stays in use. */
    }
    const size_t lead = events.torn ? 1 : 0, len = strlen(json);
    const struct iovec line[] = {{"\n", lead}, {(void *)json, len}, {"\n", 1}};
    ssize_t n = writev(events.fd, line, 3);
    bool failed = n != (ssize_t)(lead + len + 1);
    if (failed && !events.failing) {
        log_say(RGUARD_LOG_WARN, "%s: events are dropped: %s", events.path,
                strerror(n < 0 ? errno : ENOSPC));
    }
    if (n > 0) {
        events.torn = failed && (size_t)n > lead;
    }
    events.failing = failed;
    events.dropped += failed;
}

uint64_t rguard__events_dropped(void)
{
    return events.dropped;
}
