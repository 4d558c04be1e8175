/* SPDX-License-Identifier: Apache-2.0 */
/* rguard_storage_init() on a real directory. The test stands in for libraft and the network.
 * The switches "floor_votes" and "floor_stands" each turn a case red. */
#include <stdint.h>

#include "raftlog/uv_storage/uv_storage.h"
#include "sh.h"
#include "unit.h"
#include "wal/log/log.h"

#include <raftguard/failpoint.h>

#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#define OK(call) assert_int_equal(call, 0)

static struct
{
    char dir[256];
    uv_loop_t loop;
    struct raft_uv_transport transport;
    struct raft_io io;
    bool open;
    struct raft_configuration alone, both;

    raft_io_tick_cb tick; /* of the adapter */
    raft_io_recv_cb recv;
    bool passed; /* on to libraft */
    struct raft_message message;
    int pending, status;

    raft_term term; /* as loaded */
    raft_index snapshot, first, last;
} t;

/* ---- above and below the adapter ------------------------------------------------------------- */

static int network_start(struct raft_io *io, unsigned ms, raft_io_tick_cb tick,
                         raft_io_recv_cb recv)
{
    (void)io, (void)ms;
    t.tick = tick;
    t.recv = recv;
    return 0;
}

static int network_send(struct raft_io *io, struct raft_io_send *req, const struct raft_message *m,
                        raft_io_send_cb cb)
{
    (void)io, (void)req, (void)cb;
    t.message = *m;
    return 0;
}

static int network_init(struct raft_io *io, uv_loop_t *loop, const char *dir,
                        struct raft_uv_transport *transport)
{
    int rv = raft_uv_init(io, loop, dir, transport);
    io->start = network_start;
    io->send = network_send;
    return rv;
}

static void on_tick(struct raft_io *io)
{
    (void)io;
    t.passed = true;
}

static void on_message(struct raft_io *io, struct raft_message *m)
{
    t.message = *m;
    on_tick(io);
}

static void on_append(struct raft_io_append *req, int status)
{
    t.status |= status;
    free(req);
    t.pending--;
}

static void on_put(struct raft_io_snapshot_put *req, int status)
{
    (void)req;
    t.status |= status;
    t.pending--;
}

/* ---- steps ---- */

static void stop(void)
{
    if (t.open) {
        t.io.close(&t.io, NULL);
        OK(uv_run(&t.loop, UV_RUN_DEFAULT));
        raft_uv_close(&t.io);
        raft_uv_tcp_close(&t.transport);
    }
    t.open = false;
}

static int init(bool ours)
{
    stop();
    memcpy(&t.transport, &(int){1}, sizeof(int)); /* its version, where it has one */
    OK(raft_uv_tcp_init(&t.transport, &t.loop));
    OK(ours ? rguard__uv_storage_init(network_init, &t.io, &t.loop, t.dir, &t.transport)
            : raft_uv_init(&t.io, &t.loop, t.dir, &t.transport));
    if (ours) {
        rguard__uv_storage_of(&t.io)->node.opt.wal_segment_bytes = 128 << 10; /* made sooner */
    }
    t.open = true;
    return t.io.init(&t.io, 1, "127.0.0.1:1");
}

static int restart(void)
{
    struct raft_snapshot *s;
    struct raft_entry *entries;
    raft_id vote;
    size_t n;
    OK(init(true));
    int rv = t.io.load(&t.io, &t.term, &vote, &s, &t.first, &entries, &n);
    if (rv != 0) {
        return rv;
    }
    t.last = t.first + n - 1;
    t.snapshot = s != NULL ? s->index : 0;
    if (s != NULL) {
        assert_string_equal(s->bufs[0].base, "state");
        raft_free(s->bufs[0].base);
        rguard__snapshot_free(s);
    }
    if (n > 0) {
        raft_free(entries[0].batch);
        raft_free(entries);
    }
    return t.io.start(&t.io, 100, on_tick, on_message);
}

static void settle(void)
{
    while (t.pending > 0) {
        uv_run(&t.loop, UV_RUN_ONCE);
    }
}

static void submit(struct raft_entry e)
{
    t.pending++;
    OK(t.io.append(&t.io, malloc(sizeof(struct raft_io_append)), &e, 1, on_append));
}

static struct raft_entry command(raft_term term, const char *text)
{
    return (struct raft_entry){
        .term = term, .type = RAFT_COMMAND, .buf = {(void *)(uintptr_t)text, strlen(text)}};
}

static void append(raft_term term, const char *text)
{
    submit(command(term, text));
    settle();
}

static void begin_snapshot(raft_index index, unsigned trailing)
{
    static char state[] = "state";
    static struct raft_buffer halves[] = {{state, 2}, {state + 2, 4}};
    static struct raft_io_snapshot_put req;
    static struct raft_snapshot s = {.term = 1, .bufs = halves, .n_bufs = 2};
    s.index = index;
    s.configuration = t.both;
    t.pending++;
    OK(t.io.snapshot_put(&t.io, trailing, &req, &s, on_put));
}

static int snapshot(raft_index index, unsigned trailing)
{
    begin_snapshot(index, trailing);
    settle();
    return t.status;
}

static void four_entries(const struct raft_configuration *members)
{
    OK(init(true));
    OK(t.io.bootstrap(&t.io, members));
    OK(restart());
    append(1, "second");
    append(1, "third");
    append(1, "fourth");
}

static void damage(const char *text, const char *files)
{
    stop();
    OK(sh_run("LC_ALL=C sed -i s/%s/X%s/ %s/%s", text, text + 1, t.dir, files));
}

static bool votes_for(raft_term last_term, raft_index last)
{
    t.passed = false;
    t.recv(&t.io, &(struct raft_message){.type = RAFT_IO_REQUEST_VOTE,
                                         .request_vote = {.term = 9,
                                                          .candidate_id = 2,
                                                          .last_log_term = last_term,
                                                          .last_log_index = last}});
    return t.passed;
}

static bool stands(void)
{
    t.passed = false;
    t.tick(&t.io);
    t.recv(&t.io, &(struct raft_message){.type = RAFT_IO_TIMEOUT_NOW});
    return t.passed;
}

/* ---- cases ---- */

static int set_up(void **state)
{
    (void)state;
    memset(&t, 0, sizeof t);
    sh_make_dir(t.dir, sizeof t.dir);
    return uv_loop_init(&t.loop) || sh_run("touch %s/open-files.yaml", t.dir) ||
           raft_configuration_add(&t.alone, 1, "one", RAFT_VOTER) ||
           rguard__conf_copy(&t.alone, &t.both) ||
           raft_configuration_add(&t.both, 2, "two", RAFT_VOTER);
}

static int tear_down(void **state)
{
    (void)state;
    stop();
    raft_configuration_close(&t.alone);
    raft_configuration_close(&t.both);
    return uv_loop_close(&t.loop) || sh_count_names(t.dir, "open-files") != 1 ||
           sh_remove_dir(t.dir);
}

TEST_WITH(test_raft_uvs_directory_is_refused, set_up, tear_down)
{
    OK(init(false));
    OK(t.io.bootstrap(&t.io, &t.both));
    assert_int_equal(restart(), RAFT_IOERR);
    assert_non_null(strstr(t.io.errmsg, "rguard-wal import"));
    OK(sh_run("rm %s/metadata*", t.dir));
    assert_int_equal(t.io.bootstrap(&t.io, &t.both), RAFT_IOERR);
    assert_int_equal(sh_count_names(t.dir, "meta"), 0);
}

TEST_WITH(test_raft_uv_refuses_ours, set_up, tear_down)
{
    four_entries(&t.both);
    assert_int_not_equal(init(false), 0);
    OK(restart());
    assert_int_equal(t.last, 4);
}

TEST_WITH(test_it_votes_as_if_it_had_lost_nothing, set_up, tear_down)
{
    four_entries(&t.both);
    damage("third", "*1.wal");
    OK(restart());
    assert_true(t.last == 2 && t.term == 2);
    append(1, "third");
    damage("second", "*1.wal"); /* a second loss does not make the first smaller */
    OK(restart());
    append(1, "second");
    append(1, "third");
    OK(restart());
    assert_false(stands() || votes_for(1, 3));
    assert_true(votes_for(1, 4) && votes_for(2, 3) && t.message.request_vote.disrupt_leader);
    OK(t.io.send(&t.io, NULL, &(struct raft_message){.type = RAFT_IO_REQUEST_VOTE_RESULT}, NULL));
    assert_int_equal(t.message.request_vote_result.term, t.term);
    append(1, "fourth");
    assert_true(stands());
    OK(restart());
    assert_true(stands());
}

static void has_floor_at_end_of_term(void)
{
    OK(restart());
    OK(restart());
    assert_false(stands() || votes_for(1, 1000));
    append(2, "of a later leader");
    assert_true(stands());
}

TEST_WITH(test_a_lost_end, set_up, tear_down)
{
    four_entries(&t.both);
    stop();
    OK(
        sh_run("cd %s && at=$(grep -abo third *1.wal | cut -d: -f1) && "
               "dd if=/dev/zero of=$(ls *1.wal) bs=4096 seek=$((at / 4096)) count=16 conv=notrunc",
               t.dir));
    has_floor_at_end_of_term();
}

/* The directory is left as a crash would leave it, and @harm is done to the newest segment $f. */
static void loses_its_end_in_a_crash(const char *harm)
{
    four_entries(&t.both);
    const rguard_wal *w = rguard__uv_storage_of(&t.io)->node.wal;
    while (w->last.segment == 1) {
        append(1, "one more");
    }
    append(1, "the last");
    while (w->high_water.durable < w->high_water.wanted) {
        uv_run(&t.loop, UV_RUN_ONCE);
    }
    OK(sh_run("cd %s && mkdir crashed && cp meta *.wal crashed", t.dir));
    stop();
    OK(sh_run("cd %s && mv crashed/* . && rmdir crashed && f=$(ls *2.wal) && %s", t.dir, harm));
    has_floor_at_end_of_term();
}

TEST_WITH(test_a_crash_and_a_missing_segment, set_up, tear_down)
{
    loses_its_end_in_a_crash("rm $f");
}

TEST_WITH(test_a_crash_and_a_short_segment, set_up, tear_down)
{
    loses_its_end_in_a_crash("truncate -s 8192 $f");
}

TEST_WITH(test_a_crash_and_a_zeroed_end, set_up, tear_down)
{
    loses_its_end_in_a_crash("dd if=/dev/zero of=$f bs=4096 seek=2 count=16 conv=notrunc");
}

TEST_WITH(test_a_cut_by_hand, set_up, tear_down)
{
    four_entries(&t.both);
    damage("third", "*1.wal");
    OK(rguard_wal_drop_tail(t.dir, true, false, NULL));
    has_floor_at_end_of_term();
}

TEST_WITH(test_a_founder_is_not_alone_again, set_up, tear_down)
{
    struct raft_entry joined = {.term = 1, .type = RAFT_CHANGE};
    four_entries(&t.alone);
    OK(rguard__conf_entry(&t.both, &joined.buf));
    submit(joined);
    damage("third", "*1.wal");
    raft_free(joined.buf.base);
    OK(restart());
    assert_int_equal(t.last, 0);
    assert_int_equal(t.io.bootstrap(&t.io, &t.alone), RAFT_CANTBOOTSTRAP);
    assert_false(stands() || votes_for(1, 4));
    stop();
    OK(sh_run("rm %s/0*.wal", t.dir)); /* as a crash may leave it */
    OK(restart());
    assert_false(stands() || votes_for(1, 4));
}

TEST_WITH(test_the_only_copy_is_given_up_only_by_hand, set_up, tear_down)
{
    four_entries(&t.alone);
    damage("third", "*1.wal");
    assert_int_equal(restart(), RAFT_CORRUPT);
    assert_int_equal(sh_count_names(t.dir, "quarantine"), 0);
    OK(rguard_wal_drop_tail(t.dir, true, false, NULL));
    assert_int_equal(restart(), RAFT_CORRUPT);
    OK(t.io.recover(&t.io, &t.alone));
    OK(rguard_wal_drop_tail(t.dir, false, false, NULL)); /* it is not locked */
    OK(restart());
    assert_true(t.last == 3 && stands());
}

TEST_WITH(test_one_vote_a_term, set_up, tear_down)
{
    four_entries(&t.both);
    OK(t.io.set_term(&t.io, 9));
    OK(t.io.set_vote(&t.io, 3));
    OK(restart());
    assert_false(votes_for(1, 4));
    stop();
    OK(sh_run("shred -n 1 %s/meta", t.dir));
    assert_int_equal(restart(), RAFT_CORRUPT);
}

TEST_WITH(test_damaged_snapshots, set_up, tear_down)
{
    four_entries(&t.both);
    OK(snapshot(1, 0) || snapshot(2, 0) || snapshot(3, 0));
    assert_int_equal(sh_count_names(t.dir, "snapshot"), 2);
    damage("state", "snapshot-*3-*");
    OK(restart());
    assert_true(t.snapshot == 2 && t.first == 3 && t.last == 4 && stands());
    damage("state", "snapshot-*2-*");
    OK(sh_run("touch %s/snapshot-policy.yaml", t.dir)); /* the program's */
    OK(restart());
    OK(sh_run("test -e %s/snapshot-policy.yaml", t.dir));
    assert_false(t.last != 0 || stands() || votes_for(1, 3));
    OK(snapshot(4, 0));
    assert_true(stands());
}

TEST_WITH(test_changes_wait_for_a_leaders_snapshot_also_in_a_close, set_up, tear_down)
{
    four_entries(&t.both);
    submit(command(1, "void"));
    begin_snapshot(50, 0);
    submit(command(1, "stays"));
    submit(command(1, "goes"));
    OK(t.io.truncate(&t.io, 52));
    OK(restart());
    assert_true(t.pending == 0 && t.status == 0 && t.snapshot == 50 && t.first == 51 &&
                t.last == 51);
}

/* On libraft 0.18 a leader may apply what only its followers have stored. */
TEST_WITH(test_its_own_snapshot_may_be_ahead_of_the_disk, set_up, tear_down)
{
    four_entries(&t.both);
    submit(command(1, "fifth"));
    submit(command(1, "sixth"));
    OK(snapshot(5, 0));
    OK(restart());
    assert_true(t.snapshot == 5 && t.last == 6);
}

TEST_WITH(test_a_full_disk_does_not_cost_the_whole_log, set_up, tear_down)
{
    four_entries(&t.both);
    damage("third", "*1.wal");
    OK(rguard_fp_set("wal/quarantine", "errno(ENOSPC)", NULL));
    const int rv = restart();
    OK(rguard_fp_set("wal/quarantine", "off", NULL));
    assert_int_equal(rv, RAFT_NOSPACE);
    OK(restart());
    assert_true(t.last == 2 && votes_for(1, 4) && !votes_for(1, 3));
}

TEST_WITH(test_the_old_log_is_not_deleted_for_space, set_up, tear_down)
{
    four_entries(&t.both);
    OK(snapshot(50, 0));
    damage("state", "snapshot-*");
    /* A hole, for which the disk has no space a second time. */
    OK(sh_run("cd %s && truncate -s $(($(stat -f -c %%a*%%S .))) snapshot-%020u-%020u", t.dir, 0u,
              0u));
    OK(restart());
    OK(sh_run("cd %s && grep -q Xtate quarantine-snapshot-*50-* && ls quarantine-*.wal", t.dir));
}

TEST_WITH(test_a_log_that_is_gone_is_no_new_one, set_up, tear_down)
{
    four_entries(&t.both);
    stop();
    OK(sh_run("cd %s && rm meta *.wal", t.dir));
    assert_int_not_equal(restart(), 0);
    assert_int_not_equal(t.io.bootstrap(&t.io, &t.alone), 0);
}

TEST_WITH(test_what_is_large, set_up, tear_down)
{
    enum { BYTES = 9 << 20 }; /* more than a segment */
    char *large = memset(calloc(1, BYTES + 1), 'x', BYTES);
    four_entries(&t.both);
    append(1, large);
    OK(raft_configuration_add(&t.both, 3, large + BYTES - 300, RAFT_SPARE));
    free(large);
    assert_int_equal(snapshot(4, 1), RAFT_TOOBIG);
    OK(restart());
    assert_true(t.snapshot == 0 && t.last == 5);
}

TEST_WITH(test_a_failed_write_ends_the_process, set_up, tear_down)
{
    int status;
    const pid_t child = fork();
    if (child == 0) {
        OK(uv_loop_fork(&t.loop));
        four_entries(&t.both);
        OK(rguard_fp_set("wal/write", "errno(EIO)", NULL));
        append(1, "fifth");
        _exit(0);
    }
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_true(WIFSIGNALED(status) && WTERMSIG(status) == SIGABRT);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
