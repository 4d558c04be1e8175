/* SPDX-License-Identifier: Apache-2.0 */
/* The write-ahead log alone. Each run appends a line to the log in DIR, and prints all lines.
 *
 *     cc wal.c $(pkg-config --cflags --libs raftguard-wal) -o wal
 *     mkdir log && ./wal log hello */
#include <err.h>
#include <raftguard/wal.h>
#include <stdio.h>
#include <string.h>

static void check(int rv)
{
    if (rv != 0) {
        errx(1, "%s", rguard_strerror(rv));
    }
}

int main(int argc, char **argv)
{
    char line[4096];
    struct rguard_wal_options options = {.size = sizeof options, .max_record_bytes = sizeof line};
    rguard_wal *log;
    if (argc != 3) {
        errx(64, "usage: wal DIR LINE");
    }
    check(rguard_wal_open(argv[1], &options, &log, NULL)); /* This refuses a damaged log. */
    struct rguard_wal_record r = {.index = rguard_wal_last_index(log) + 1, .term = 1};
    r.data = argv[2];
    r.len = (uint32_t)strlen(argv[2]);
    check(rguard_wal_append(log, &r, 1, NULL, NULL));
    check(rguard_wal_flush(log)); /* Now the record is durable. */
    for (uint64_t i = rguard_wal_first_index(log); i <= rguard_wal_last_index(log); i++) {
        check(rguard_wal_read(log, i, &r, line, sizeof line)); /* This verifies its checksum. */
        printf("%.*s\n", (int)r.len, line);
    }
    check(rguard_wal_close(log));
}
