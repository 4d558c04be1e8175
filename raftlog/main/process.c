/* SPDX-License-Identifier: Apache-2.0 */
/* The steps that a node's process takes before it opens a replica. */
#include "parts.h"
#include "raftlog/main/log_lines.h"

#include <errno.h>
#include <fcntl.h>
#include <raftguard/trace.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define TRACE_RECORDS (1u << 18)

/* Fills any standard stream that was closed at the start. Otherwise a data file could get its
 * descriptor, and whatever is printed would go into that file. */
static void open_streams(void)
{
    int fd;
    do {
        fd = open("/dev/null", O_RDWR);
        fd = fd >= 0 ? fd : open("/", O_RDONLY); /* A chroot may have no /dev/null. */
    } while (fd >= 0 && fd <= STDERR_FILENO);
    if (fd >= 0) {
        close(fd);
    }
}

static void exit_for(int signum)
{
    _exit(128 + signum);
}

void rguard__process_prepare(void)
{
    /* The kernel drops these signals for process 1, as in a container without an init, unless they
     * have a handler. */
    static const int ending[] = {SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGABRT};
    struct sigaction now;
    open_streams();
    signal(SIGPIPE, SIG_IGN);
    for (size_t i = 0; getpid() == 1 && i < sizeof ending / sizeof ending[0]; i++) {
        if (sigaction(ending[i], NULL, &now) == 0 && now.sa_handler == SIG_DFL) {
            sigaction(ending[i], &(struct sigaction){.sa_handler = exit_for}, NULL);
        }
    }
}

int rguard__process_failpoints(void)
{
    struct rguard_fp_error error = {0};
    const int rc = rguard_fp_init_from_env(&error);
    if (rc == RGUARD_ENOTSUP && error.length > 0) {
        return log_complain(EXIT_SPEC, "failpoints", error.message);
    }
    /* A socket or a journal that this build lacks stops no start. The library has named it. */
    if (rc == 0 || rc == RGUARD_ENOTSUP) {
        return -1;
    }
    if (rc != RGUARD_ESPEC && rc != RGUARD_EUNKNOWN && rc != RGUARD_EREFUSED) {
        return log_complain(EXIT_FAILURE, "failpoints", error.message);
    }
    log_plain("RGUARD_FAILPOINTS: offset %zu: %s", error.offset, error.message);
    return EXIT_SPEC;
}

int rguard__process_trace(void)
{
    const char *path = rguard__flag_is_own("trace") ? NULL : rguard_flag_value("trace");
    const int rc = path != NULL ? rguard_trace_open(path, TRACE_RECORDS) : 0;
    return rc == 0 ? -1 : log_complain(EXIT_FAILURE, path, rguard_strerror(rc));
}

int rguard__process_directory(const char *dir)
{
    struct stat st;
    if (mkdir(dir, 0700) != 0 && errno != EEXIST) {
        return -errno;
    }
    if (stat(dir, &st) != 0) {
        return -errno;
    }
    return S_ISDIR(st.st_mode) ? 0 : -ENOTDIR;
}

int rguard__process_keygen(int argc, char **argv)
{
    char errmsg[512] = "";
    if (argc != 2 || argv[1][0] == '-') {
        const bool asked =
            argc == 2 && (strcmp(argv[1], "-h") == 0 || strcmp(argv[1], "--help") == 0);
        fprintf(asked ? stdout : stderr,
                "usage: %s keygen FILE\nMakes a new file with a key for --key-file.\n",
                log_program());
        return asked ? EXIT_SUCCESS : EXIT_USAGE;
    }
    if (rguard_keygen(argv[1], errmsg, sizeof errmsg) != 0) {
        return log_complain(EXIT_FAILURE, "keygen", errmsg);
    }
    return EXIT_SUCCESS;
}
