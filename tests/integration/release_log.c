/* SPDX-License-Identifier: Apache-2.0 */
/* This program uses the log alone. test_release.py compiles it against the headers of the last
 * release, and runs it with today's library. release_log DIR appends three records, and prints all
 * that are there. */
#include <raftguard/version.h>
#include <raftguard/wal.h>
#include <stdio.h>
#include <string.h>

/* A later library may have longer structs, and must not write past the sizes that it is given. */
struct room
{
    struct rguard_wal_report report;
    unsigned char after_report[256];
    struct rguard_wal_stats stats;
    unsigned char after_stats[256];
};

static int durable;

static void appended(void *user, int status)
{
    *(int *)user += status == 0;
}

static int untouched(const unsigned char *p, size_t n)
{
    while (n > 0 && p[n - 1] == 0xa5) {
        n--;
    }
    return n == 0;
}

static int add_and_list(rguard_wal *log)
{
    static const char *const words[] = {"one", "two", "three"};
    struct rguard_wal_record records[3], found;
    char data[16] = "";
    uint64_t last = rguard_wal_last_index(log);
    memset(records, 0, sizeof records);
    for (size_t i = 0; i < 3; i++) {
        records[i].index = last + i + 1;
        records[i].term = 1 + last;
        records[i].type = 1;
        records[i].len = (uint32_t)strlen(words[i]);
        records[i].data = words[i];
    }
    int rc = rguard_wal_append(log, records, 3, appended, &durable);
    if (rc != 0) {
        return rc;
    }
    rc = rguard_wal_flush(log);
    for (uint64_t i = 1; rc == 0 && i <= rguard_wal_last_index(log); i++) {
        rc = rguard_wal_read(log, i, &found, data, sizeof data);
        printf(" %d:%d:%.*s", (int)found.index, (int)found.term, (int)found.len, data);
    }
    return rc;
}

int main(int argc, char **argv)
{
    struct room room;
    struct rguard_wal_options options = {.size = sizeof options, .segment_bytes = 65536};
    rguard_wal *log = NULL;
    memset(&room, 0xa5, sizeof room);
    room.report.size = sizeof room.report;
    room.stats.size = sizeof room.stats;
    int rc = argc == 2 ? rguard_wal_open(argv[1], &options, &log, &room.report) : -1;
    if (rc != 0) {
        printf("%s\n", rguard_strerror(rc));
        return 1;
    }
    printf("%s %s", rguard_version(), rguard_wal_verdict_name(room.report.verdict));
    rc = add_and_list(log);
    if (rc == 0) {
        rc = rguard_wal_stats(log, &room.stats);
    }
    int closed = rguard_wal_close(log);
    int whole = untouched(room.after_report, sizeof room.after_report) &&
                untouched(room.after_stats, sizeof room.after_stats);
    printf(" durable %d, records %d, %s, %s\n", durable, (int)room.stats.records,
           rguard_strerror(rc != 0 ? rc : closed), whole ? "whole" : "OVERWRITTEN");
    return rc != 0 || closed != 0 || !whole;
}
