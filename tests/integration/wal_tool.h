/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_WAL_TOOL_H
#define RGUARD_TEST_WAL_TOOL_H

/* The tests of rguard-wal share this. They run it as a user does, and look at its exit code, its output and the files. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <dirent.h>
#include <fcntl.h>
#include <raftguard/crc32c.h>
#include <raftguard/wal.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "sh.h"

#define SEGMENT "00000000000000000001.wal"

static char tool[512];
static char root[128]; /* one temporary directory for everything */
static char output[1 << 20];

/* Runs a shell command with $W the tool and $D the directory; stdout and stderr go to `output`. */
__attribute__((format(printf, 1, 2))) static inline int run(const char *format, ...)
{
    char command[2048], line[4096];
    va_list args;
    va_start(args, format);
    (void)vsnprintf(command, sizeof command, format, args);
    va_end(args);
    (void)snprintf(line, sizeof line, "{ %s; } > %s/output 2>&1", command, root);
    int status = system(line);
    (void)snprintf(line, sizeof line, "%s/output", root);
    int fd = open(line, O_RDONLY);
    ssize_t n = read(fd, output, sizeof output - 1);
    close(fd);
    output[n > 0 ? n : 0] = '\0';
    return WIFEXITED(status) ? WEXITSTATUS(status) : 255;
}

static inline void expect(int code, int got)
{
    if (got != code) {
        fail_msg("exit %d instead of %d: %s", got, code, output);
    }
}

static inline int setup(void **state)
{
    (void)state;
    char dir[256];
    (void)snprintf(dir, sizeof dir, "%s/d", root);
    setenv("D", dir, 1);
    return run("rm -rf $D $D.2");
}

static inline void flip(uint64_t offset, unsigned bit)
{
    char path[512];
    uint8_t byte;
    (void)snprintf(path, sizeof path, "%s/d/" SEGMENT, root);
    int fd = open(path, O_RDWR);
    assert_int_equal(pread(fd, &byte, 1, (off_t)offset), 1);
    byte ^= (uint8_t)(1u << bit);
    assert_int_equal(pwrite(fd, &byte, 1, (off_t)offset), 1);
    close(fd);
}

static inline void zero_sector(uint64_t offset)
{
    expect(0, run("dd if=/dev/zero of=$D/" SEGMENT " bs=512 seek=%u count=1 conv=notrunc",
                  (unsigned)(offset / 512)));
}

/* Value of the first `"key": N` behind @from. */
static inline uint64_t value(const char *from, const char *key)
{
    char pattern[64];
    (void)snprintf(pattern, sizeof pattern, "\"%s\": ", key);
    const char *at = strstr(from, pattern);
    if (at == NULL) {
        fail_msg("no %s in %.200s", key, from);
    }
    return strtoull(at + strlen(pattern), NULL, 10);
}

static inline int count(const char *needle)
{
    int n = 0;
    for (const char *p = output; (p = strstr(p, needle)) != NULL; p++) {
        n++;
    }
    return n;
}

static inline void remember(void)
{
    expect(0, run("cd $D && ls -A > ../names && cksum * > ../sums"));
}

static inline void expect_untouched(void)
{
    expect(0, run("cd $D && ls -A | diff - ../names && cksum * | diff - ../sums"));
}

/* Damages the data of record @index, whose place an undamaged dump says. */
static inline void damage(uint64_t index)
{
    char pattern[64];
    expect(0, run("$W dump $D --json 2>/dev/null || true"));
    (void)snprintf(pattern, sizeof pattern, "{\"index\": %llu,", (unsigned long long)index);
    const char *record = strstr(output, pattern);
    assert_non_null(record);
    flip(value(record, "offset") + 100, 5);
}

static inline int group_setup(void **state)
{
    (void)state;
    const char *bin = getenv("RGUARD_BIN");
    const char *tmp = getenv("TMPDIR");
    (void)snprintf(tool, sizeof tool, "%s/rguard-wal", bin != NULL ? bin : "build/bin");
    setenv("W", tool, 1);
    (void)snprintf(root, sizeof root, "%s/rguard-wal-tool-XXXXXX", tmp != NULL ? tmp : "/tmp");
    return mkdtemp(root) == NULL || access(tool, X_OK) != 0;
}

static inline int group_teardown(void **state)
{
    (void)state;
    return sh_remove_dir(root);
}

#endif
