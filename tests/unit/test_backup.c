/* SPDX-License-Identifier: Apache-2.0 */
/* Tests backup.h on small directories. tests/system/hosts/offline.py does so with running nodes. */
#include "raftlog/storage/backup_file.h"
#include "sh.h"
#include "unit.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static char folder[256];
static const struct rguard_peer self = {1, "127.0.0.1:7101"};
static const struct rguard_restore to = {sizeof to, "node", 1, &self, 1, 0, 0};

static int read_state(void *user, void *buf, size_t len)
{
    (void)user;
    memcpy(buf, "state", len);
    return 0;
}

/* The backup has a snapshot at entry 7, and one command. */
static int setup(void **state)
{
    uint8_t command[RGUARD_ENVELOPE_BYTES + 3] = {0};
    const struct rguard_wal_record entry = {
        .term = 3, .type = RAFT_COMMAND, .len = sizeof command, .data = command};
    (void)state;
    sh_make_dir(folder, sizeof folder);
    assert_int_equal(chdir(folder), 0);
    struct rguard_backup b = {.file = fopen("backup", "w"),
                              .info = {.snapshot_index = 7,
                                       .snapshot_term = 2,
                                       .snapshot_bytes = 5,
                                       .last_index = 8,
                                       .last_term = 3}};
    rguard__envelope_write(command, command + RGUARD_ENVELOPE_BYTES, 3);
    assert_int_equal(rguard__backup_put_head(&b, &(rguard_stream){.read = read_state}), 0);
    assert_int_equal(rguard__backup_put_entry(&b, &entry), 0);
    return fclose(b.file);
}

static int teardown(void **state)
{
    (void)state;
    unsetenv("RGUARD_TEST_OFF");
    return chdir("/") | sh_remove_dir(folder);
}

TEST_WITH(test_what_is_restored_can_be_saved, setup, teardown)
{
    struct rguard_backup_info made = {.size = sizeof made}, saved = made;
    assert_int_equal(rguard_backup_restore("backup", &to, &made, NULL, 0), 0);
    assert_int_equal(rguard_readdress("node", &(struct rguard_peer){1, "[::1]:1"}, 1, NULL, 0), 0);
    assert_int_equal(rguard_backup_save("node", "again", &saved, NULL, 0), 0);
    made.taken_at = saved.taken_at;
    made.last_index++; /* The mark of the restore follows the restored entries. */
    assert_memory_equal(&made, &saved, sizeof made);
    sh_exited(sh_run("rm again node/snapshot-*"), 0);
    assert_int_equal(rguard_backup_save("node", "again", NULL, NULL, 0), RGUARD_ECORRUPT);
}

/* Restores a backup whose command 8 is rejected by entry 10, saves the new node, restores that, and
 * returns the index that its entry 10 rejects. Entry 9 is a control entry of the old cluster. */
static uint64_t rejected_after_two_restores(void)
{
    uint8_t command[RGUARD_ENVELOPE_BYTES], control[32] = "RRGRSAYS\1", read[32];
    struct rguard_wal_record e = {
        .term = 3, .type = RAFT_COMMAND, .len = sizeof command, .data = command};
    struct rguard_backup b = {
        .file = fopen("backup", "w"),
        .info = {.snapshot_index = 7, .snapshot_term = 2, .last_index = 10, .last_term = 3}};
    rguard_wal *wal;
    rguard__envelope_write(command, "", 0);
    rguard__put64(rguard__put64(control + 16, 8), 3);
    assert_int_equal(rguard__backup_put_head(&b, NULL) | rguard__backup_put_entry(&b, &e), 0);
    e = (struct rguard_wal_record){.term = 3, .type = RAFT_BARRIER, .len = 32, .data = control};
    assert_int_equal(rguard__backup_put_entry(&b, &e), 0);
    control[8] = 6;
    assert_int_equal(rguard__backup_put_entry(&b, &e) | fclose(b.file), 0);

    sh_exited(sh_run("rm -rf node again"), 0);
    assert_int_equal(rguard_backup_restore("backup", &to, NULL, NULL, 0), 0);
    assert_int_equal(rguard_backup_save("node", "again", NULL, NULL, 0), 0);
    sh_exited(sh_run("rm -rf node"), 0);
    assert_int_equal(rguard_backup_restore("again", &to, NULL, NULL, 0), 0);

    assert_int_equal(rguard_wal_open("node", NULL, &wal, NULL), 0);
    assert_int_equal(rguard_wal_read(wal, 8, &e, read, sizeof read), 0);
    assert_true(e.type == RAFT_COMMAND && e.term == 3);
    assert_int_equal(rguard_wal_read(wal, 9, &e, read, sizeof read), 0);
    assert_int_equal(e.len, 8);
    assert_int_equal(rguard_wal_read(wal, 10, &e, read, sizeof read) | rguard_wal_close(wal), 0);
    return e.len == 32 && memcmp(read, control, 32) == 0 ? rguard__get64(read + 16) : 0;
}

TEST_WITH(test_a_rejection_outlives_a_restore, setup, teardown)
{
    assert_int_equal(rejected_after_two_restores(), 8);
}

/* Lets a new entry of a restored node reject the entry @index, and returns the result of saving that node. */
static int save_after_rejecting(uint64_t index)
{
    uint8_t control[32] = "RRGRSAYS\6";
    rguard_wal *wal;
    rguard__put64(control + 16, index);
    sh_exited(sh_run("rm -rf node again"), 0);
    assert_int_equal(rguard_backup_restore("backup", &to, NULL, NULL, 0), 0);
    assert_int_equal(rguard_wal_open("node", NULL, &wal, NULL), 0);
    struct rguard_wal_record e;
    assert_int_equal(rguard_wal_stat(wal, rguard_wal_last_index(wal), &e), 0);
    e = (struct rguard_wal_record){
        .index = e.index + 1, .term = e.term, .type = RAFT_BARRIER, .len = 32, .data = control};
    assert_int_equal(rguard_wal_append(wal, &e, 1, NULL, NULL), 0);
    assert_int_equal(rguard_wal_flush(wal), 0);
    assert_int_equal(rguard_wal_close(wal), 0);
    return rguard_backup_save("node", "again", NULL, NULL, 0);
}

TEST_WITH(test_a_snapshot_with_a_rejected_entry_is_not_saved, setup, teardown)
{
    assert_int_equal(save_after_rejecting(6), RGUARD_EREFUSED);
    assert_int_equal(save_after_rejecting(7), RGUARD_EREFUSED);
    assert_int_equal(save_after_rejecting(8), 0);
}

TEST_WITH(test_a_restore_cannot_end_before_its_snapshot, setup, teardown)
{
    struct rguard_backup_info made = {.size = sizeof made};
    struct rguard_restore early = to;
    early.last_index = 6;
    assert_int_equal(rguard_backup_restore("backup", &early, &made, NULL, 0), -ERANGE);
    assert_int_equal(rguard_backup_restore("backup", &to, &made, NULL, 0), 0);
    assert_int_equal(made.last_index, 8);
    assert_int_equal(rguard_backup_save_oldest("node", "again", &made, NULL, 0), 0);
    assert_int_equal(made.snapshot_index, 7);
}

static unsigned unnoticed_flips(int fd)
{
    unsigned n = 0;
    uint8_t byte;
    for (off_t bit = 0; pread(fd, &byte, 1, bit / 8) == 1; bit++) {
        assert_int_equal(pwrite(fd, &(uint8_t){(uint8_t)(byte ^ 1u << bit % 8)}, 1, bit / 8), 1);
        n += rguard_backup_check("backup", NULL, NULL, 0) == 0;
        assert_int_equal(pwrite(fd, &byte, 1, bit / 8), 1);
    }
    return n;
}

TEST_WITH(test_every_flip_and_cut_is_found, setup, teardown)
{
    const int fd = open("backup", O_RDWR);
    const off_t whole = lseek(fd, 0, SEEK_END);
    assert_int_equal(unnoticed_flips(fd), 0);
    setenv("RGUARD_TEST_OFF", "backup_crc", 1);
    assert_int_not_equal(unnoticed_flips(fd), 0);
    for (off_t size = whole + 1; size >= 0; size--) {
        assert_int_equal(ftruncate(fd, size), 0);
        assert_int_equal(rguard_backup_check("backup", NULL, NULL, 0) == 0, size == whole);
    }
    close(fd);
}

TEST_WITH(test_half_a_restore_does_not_open, setup, teardown)
{
    struct rguard_wal_report report = {.size = sizeof report};
    rguard_wal *wal;
    assert_int_equal(rguard_fp_set("wal/file.rename", "1*errno(EIO)", NULL), 0);
    assert_int_equal(rguard_backup_restore("backup", &to, NULL, NULL, 0), -EIO);
    assert_int_equal(rguard__real_log(NULL, "node", NULL, &wal, &report), RGUARD_EREFUSED);
}

static void append(rguard_wal *wal, unsigned n)
{
    while (n-- > 0) {
        const struct rguard_wal_record r = {
            .index = rguard_wal_last_index(wal) + 1, .term = 1, .len = 4, .data = "data"};
        assert_int_equal(rguard_wal_append(wal, &r, 1, NULL, NULL), 0);
        assert_int_equal(rguard_wal_flush(wal), 0);
    }
}

static unsigned lost_to_a_slow_reader(void)
{
    const struct rguard_wal_options small = {.size = sizeof small, .segment_bytes = 16384};
    struct rguard_wal_record r;
    struct rguard_disk *disk;
    rguard_wal *writer, *reader;
    char data[4];
    unsigned lost = 0;
    sh_exited(sh_run("rm -rf log; mkdir log"), 0);
    assert_int_equal(rguard_wal_open("log", &small, &writer, NULL), 0);
    append(writer, 20);
    assert_int_equal(rguard__wal_open_live("log", "snapshot-", &reader, &disk, NULL), 0);
    for (uint64_t i = 1; i <= 20; i++) {
        assert_int_equal(rguard_wal_truncate_prefix(writer, i), 0);
        append(writer, 1);
    }
    assert_int_equal(rguard_wal_close(writer), 0);
    for (uint64_t i = 1; i <= 20; i++) {
        lost += rguard_wal_read(reader, i, &r, data, sizeof data) != 0;
    }
    assert_int_equal(rguard_wal_close(reader), 0);
    return lost;
}

TEST_WITH(test_segments_that_are_read_are_not_recycled, setup, teardown)
{
    assert_int_equal(lost_to_a_slow_reader(), 0);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
