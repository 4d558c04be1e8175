/* SPDX-License-Identifier: Apache-2.0 */
/* The recorder of the history, on a real directory. */
#include <errno.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

#include "raftlog/history/history.h"
#include "raftlog/trouble/recorder.h"
#include "raftlog/trouble/writers.h"
#include "sh.h"
#include "unit.h"

static char dir[256];
static struct rguard_recorder *h;

static int set_up(void **state)
{
    (void)state;
    snprintf(dir, sizeof dir, "%s/recorder-XXXXXX",
             getenv("TMPDIR") != NULL ? getenv("TMPDIR") : "/tmp");
    h = mkdtemp(dir) != NULL ? rguard__recorder_open(dir) : NULL;
    return h == NULL;
}

static int tear_down(void **state)
{
    (void)state;
    rguard__recorder_close(h);
    return sh_run("rm -r %s", dir);
}

static void reopen(void)
{
    rguard__recorder_close(h);
    h = rguard__recorder_open(dir);
}

static void add(const char *code, const char *topic, unsigned number)
{
    struct rguard_trouble_record r = {.member = 1};
    snprintf(r.code, sizeof r.code, "%s", code);
    snprintf(r.text, sizeof r.text, "%s %u", topic, number);
    rguard__recorder_add(h, &r, topic);
}

static unsigned count(const char *text)
{
    unsigned n = 0;
    for (struct rguard_trouble_record r = {.serial = 0}; rguard__recorder_next(h, r.serial, &r);) {
        n += strstr(r.text, text) != NULL;
    }
    return n;
}

TEST_WITH(test_a_storm_displaces_only_its_own_kind_over_restarts, set_up, tear_down)
{
    add("crash", "rare", 0);
    add("log", "rare", 1);
    for (unsigned i = 1; i <= 2000; i++) {
        rguard__recorder_start(h);
        add("log", "storm", i);
        if (i % 500 == 0) {
            reopen();
        }
    }
    assert_true(rguard__recorder_was_intact(h));
    assert_int_equal(count("rare"), 2);
    assert_int_equal(count("storm"), RGUARD_RECORDS - 2);
    assert_int_equal(count("storm 2000"), 1);
    assert_int_equal(count("storm 1490"), 0);
    sh_exited(sh_run("test $(cat %s/* | wc -c) = 262144", dir), 0);
}

TEST_WITH(test_the_start_of_this_process_never_gives_way, set_up, tear_down)
{
    add("started", "start", 0);
    for (unsigned i = 0; i < 4 * RGUARD_RECORDS; i++) {
        add("starte", "dstart", i); /* This record is of the same kind. */
    }
    assert_int_equal(rguard__recorder_newest(h, "started"), 1);
}

TEST_WITH(test_only_a_logged_line_is_not_repeated, set_up, tear_down)
{
    for (unsigned i = 0; i < 3; i++) {
        add("log", "line", 0);
        add("crash", "incident", 0);
    }
    assert_int_equal(count("line"), 1);
    assert_int_equal(count("incident"), 3);
}

TEST_WITH(test_nothing_is_written_before_the_start, set_up, tear_down)
{
    add("crash", "incident", 0);
    reopen();
    sh_exited(sh_run("test -z \"$(ls -A %s)\"", dir), 0);
}

/* ---- several recorders in one process -------------------------------------------------------- */

/* Opens and starts a further recorder, in the folder with this @number inside the directory. */
static struct rguard_recorder *open_beside(unsigned number)
{
    char path[300];
    snprintf(path, sizeof path, "%s/%u", dir, number);
    (void)mkdir(path, 0700);
    struct rguard_recorder *other = rguard__recorder_open(path);
    rguard__recorder_start(other);
    return other;
}

static void add_to(struct rguard_recorder *to)
{
    rguard__recorder_add(to, &(struct rguard_trouble_record){.code = "crash"}, "");
}

/* Opens and closes a further recorder, and returns the newest serial in its file. */
static uint64_t stored_beside(unsigned number)
{
    struct rguard_recorder *other = open_beside(number);
    const uint64_t serial =
        rguard__recorder_was_intact(other) ? rguard__recorder_newest(other, "crash") : 0;
    rguard__recorder_close(other);
    return serial;
}

/* Ticks @r until @condition holds, for 30 s at most. */
#define TICK_UNTIL(r, condition)                   \
    for (unsigned ms = 0; !(condition); ms += 5) { \
        assert_true(ms < 30000);                   \
        rguard__recorder_tick(r);                  \
        usleep(5000);                              \
    }

/* This chore stands for a write to a stalled disk. */
struct stall
{
    struct rguard_chore chore;
    sem_t begun, may_end;
};

static void hang(void *stall)
{
    sem_post(&((struct stall *)stall)->begun);
    sem_wait(&((struct stall *)stall)->may_end);
}

static void begin_stall(struct stall *s)
{
    s->chore = (struct rguard_chore){.run = hang, .user = s};
    sem_init(&s->begun, 0, 0);
    sem_init(&s->may_end, 0, 0);
    assert_true(rguard__writers_join(&s->chore));
    rguard__writers_ask(&s->chore);
    TICK_UNTIL(h, sem_trywait(&s->begun) == 0)
}

TEST_WITH(test_stalled_writers_hold_up_no_other_recorder, set_up, tear_down)
{
    static struct stall stalls[3];
    for (unsigned i = 0; i < 3; i++) {
        begin_stall(&stalls[i]);
        struct rguard_recorder *other = open_beside(1);
        add_to(other);
        rguard__recorder_close(other);
        assert_int_equal(stored_beside(1), i + 1);
    }
    for (unsigned i = 0; i < 3; i++) {
        sem_post(&stalls[i].may_end);
        assert_true(rguard__writers_leave(&stalls[i].chore, 30000));
    }
}

TEST_WITH(test_a_recorder_opens_after_the_last_one_has_left_a_stalled_writer, set_up, tear_down)
{
    static struct stall stall;
    begin_stall(&stall);
    rguard__recorder_close(h);
    assert_false(rguard__writers_leave(&stall.chore, 10));
    h = rguard__recorder_open(dir);
    rguard__recorder_start(h);
    add("crash", "later", 0);
    reopen();
    assert_int_equal(count("later"), 1);
    sem_post(&stall.may_end);
}

TEST_WITH(test_all_recorders_write_when_descriptors_have_run_out, set_up, tear_down)
{
    struct rguard_recorder *others[] = {open_beside(0), open_beside(1), open_beside(2)};
    struct rlimit before;
    int taken[64], n = 0;
    getrlimit(RLIMIT_NOFILE, &before);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &(struct rlimit){64, before.rlim_max}), 0);
    while ((taken[n] = dup(STDERR_FILENO)) >= 0) {
        n++;
    }
    for (unsigned i = 0; i < 3; i++) {
        char path[300];
        struct stat file;
        snprintf(path, sizeof path, "%s/%u/kept-history", dir, i);
        add_to(others[i]);
        TICK_UNTIL(others[i], stat(path, &file) == 0 && file.st_size == 262144)
    }
    while (n > 0) {
        close(taken[--n]);
    }
    setrlimit(RLIMIT_NOFILE, &before);
    for (unsigned i = 0; i < 3; i++) {
        rguard__recorder_close(others[i]);
        assert_int_equal(stored_beside(i), 1);
    }
}

/* Returns a further recorder whose file has one record. */
static struct rguard_recorder *written_beside(unsigned number)
{
    struct rguard_recorder *other = open_beside(number);
    add_to(other);
    TICK_UNTIL(other, stored_beside(number) == 1)
    /* It has closed its file when the process has none open there. */
    TICK_UNTIL(other, sh_run("ls -l /proc/%d/fd 2>&1 | grep -q %s", getpid(), dir) != 0)
    return other;
}

TEST_WITH(test_a_deleted_file_is_written_whole, set_up, tear_down)
{
    struct rguard_recorder *other = written_beside(1);
    sh_exited(sh_run("rm %s/1/kept-history", dir), 0);
    add_to(other);
    rguard__recorder_close(other);
    assert_int_equal(stored_beside(1), 2);
}

TEST_WITH(test_another_directory_at_the_same_path_is_left_alone, set_up, tear_down)
{
    struct rguard_recorder *other = written_beside(1);
    sh_exited(sh_run("cd %s && mv 1 2 && mkdir 1", dir), 0);
    add_to(other);
    TICK_UNTIL(other, rguard__recorder_error(other) == -ESTALE)
    rguard__recorder_close(other);
    sh_exited(sh_run("rmdir %s/1", dir), 0);
}

static void *come_and_go(void *number)
{
    for (unsigned i = 0; i < 30; i++) {
        struct rguard_recorder *other = open_beside((unsigned)(uintptr_t)number);
        add_to(other);
        rguard__recorder_tick(other);
        rguard__recorder_close(other);
    }
    return NULL;
}

TEST_WITH(test_recorders_come_and_go_on_several_threads, set_up, tear_down)
{
    pthread_t threads[3];
    rguard__recorder_close(h);
    h = NULL;
    for (uintptr_t i = 0; i < 3; i++) {
        assert_int_equal(pthread_create(&threads[i], NULL, come_and_go, (void *)i), 0);
    }
    for (unsigned i = 0; i < 3; i++) {
        pthread_join(threads[i], NULL);
        assert_int_equal(stored_beside(i), 30);
    }
}

/* Returns the contact that is recorded when a new process first hears that 100 entries are committed. */
static uint64_t first_contact(uint64_t stored)
{
    static struct rguard_trouble_watch watch;
    const struct rguard_node node = {.owns_recorder = true, .env.recorder = h};
    uint64_t ms;
    memset(&watch, 0, sizeof watch);
    rguard__recorder_start(h);
    rguard__contact_watch(&watch, &node, false, stored, 0);
    rguard__contact_watch(&watch, &node, true, stored, 100);
    reopen();
    assert_true(rguard__contact_read(dir, &ms));
    return ms;
}

TEST_WITH(test_a_node_that_returns_has_no_contact_until_it_has_caught_up, set_up, tear_down)
{
    assert_int_equal(first_contact(10), 0);
    assert_int_not_equal(first_contact(100), 0);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
