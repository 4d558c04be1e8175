/* SPDX-License-Identifier: Apache-2.0 */
/* This file implements sh.h. A command prints into a file and not into a pipe, so a process that it
 * leaves running does not block the test. */
#include "sh.h"

#include <dirent.h>
#include <fcntl.h>
#include <ftw.h>
#include <limits.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

char sh_output[1 << 16];

/* This holds the output that did not fit into sh_output, or is NULL. A failure shows it too. */
static char *overflow;

/* This takes the place of cmocka's function, which cuts the message of fail_msg() at 1 KiB. */
void print_error(const char *const format, ...)
{
    va_list ap;
    va_start(ap, format);
    vfprintf(stderr, format, ap);
    va_end(ap);
}

static void take_output(int fd)
{
    ssize_t n = 0;
    free(overflow);
    overflow = NULL;
    if (fd >= 0) {
        n = pread(fd, sh_output, sizeof sh_output - 1, 0);
        const off_t more = n == sizeof sh_output - 1 ? lseek(fd, 0, SEEK_END) - n : 0;
        overflow = more > 0 ? calloc(1, (size_t)more + 1) : NULL;
        assert_true(overflow == NULL || pread(fd, overflow, (size_t)more, n) >= 0);
        close(fd);
    }
    sh_output[n > 0 ? n : 0] = '\0';
}

int sh_run(const char *fmt, ...)
{
    char line[4096];
    va_list ap;
    va_start(ap, fmt);
    int len = vsnprintf(line, sizeof line, fmt, ap);
    va_end(ap);
    int status = 0, fd = memfd_create("output", MFD_CLOEXEC);
    assert_true((size_t)len < sizeof line && fd >= 0 && fcntl(fd, F_SETFL, O_APPEND) == 0);
    pid_t pid = fork();
    if (pid == 0) {
        dup2(fd, STDOUT_FILENO);
        dup2(fd, STDERR_FILENO);
        execl("/bin/sh", "sh", "-c", line, (char *)NULL);
        _exit(127);
    }
    assert_true(pid > 0 && waitpid(pid, &status, 0) == pid);
    take_output(fd);
    return WIFEXITED(status) ? WEXITSTATUS(status) : 255;
}

int sh_wait(pid_t pid)
{
    int status;
    for (int naps = 0; naps < SH_PATIENCE_S * 200; naps++, usleep(5000)) {
        if (waitpid(pid, &status, WNOHANG) == pid) {
            return WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
        }
    }
    return -1;
}

const char *sh_read(const char *dir, const char *name)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", dir, name);
    take_output(open(path, O_RDONLY | O_CLOEXEC));
    return sh_output;
}

/* This bypasses cmocka, whose newer versions cut a long message off. */
static void show_output(void)
{
    fflush(stdout);
    fprintf(stderr, "%s%s\n", sh_output, overflow != NULL ? overflow : "");
}

void sh_printed(const char *words)
{
    if (strstr(sh_output, words) == NULL) {
        show_output();
        fail_msg("'%s' is not in the output above", words);
    }
}

void sh_exited(int got, int expected)
{
    if (got != expected) {
        show_output();
        fail_msg("exit code %d instead of %d, after the output above", got, expected);
    }
}

unsigned long sh_share_of(unsigned long n)
{
    const char *brief = getenv("RGUARD_TEST_BRIEF");
    return brief != NULL && brief[0] != '\0' ? (n + 3) / 4 : n;
}

bool sh_is_out_of_focus(const char *off)
{
    const char *focus = getenv("RGUARD_TEST_FOCUS");
    return focus != NULL && strstr(off != NULL ? off : "", focus) == NULL;
}

unsigned long sh_failed_seed(void)
{
    unsigned long seed = 0;
    for (const char *at = sh_output; (at = strstr(at, "seed ")) != NULL; at++) {
        char colon = 0;
        if (sscanf(at, "seed %lu%c", &seed, &colon) == 2 && colon == ':') {
            return seed;
        }
    }
    fail_msg("no seed has failed:\n%s", sh_output);
    return 0;
}

const char *sh_testing_bin(void)
{
    const char *bin = getenv("RGUARD_TESTING_BIN");
    return bin != NULL ? bin : "build/testing/bin";
}

/* The paths of sockets below it have to be short. */
void sh_make_dir(char *dir, size_t cap)
{
    const char *base = getenv("TMPDIR");
    snprintf(dir, cap, "%s/rguardXXXXXX", base != NULL && strlen(base) <= 40 ? base : "/tmp");
    assert_non_null(mkdtemp(dir));
}

static int remove_one(const char *path, const struct stat *st, int flag, struct FTW *ftw)
{
    (void)st;
    (void)flag;
    (void)ftw;
    return remove(path);
}

int sh_remove_dir(const char *dir)
{
    return nftw(dir, remove_one, 16, FTW_DEPTH | FTW_PHYS);
}

unsigned sh_count_names(const char *dir, const char *prefix)
{
    unsigned n = 0;
    DIR *d = opendir(dir);
    if (d == NULL) {
        return 0;
    }
    for (const struct dirent *e; (e = readdir(d)) != NULL;) {
        n += strncmp(e->d_name, prefix, strlen(prefix)) == 0;
    }
    closedir(d);
    return n;
}
