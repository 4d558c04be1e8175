/* SPDX-License-Identifier: Apache-2.0 */
/* Tests how credentials follow their files. The credentials here are one letter in each of two
 * files, and they are sound if the letters are the same. */
#include "channel_pair.h"
#include "unit.h"

#include <semaphore.h>
#include <signal.h>
#include <stdatomic.h>

static pthread_t loop_thread;
static atomic_bool holds, held, held_the_loop, clock_is_behind, blocks_faults;
static atomic_uint loads, releases;
static sem_t go_on;
static uv_timer_t alive; /* This timer keeps the loop running, which credentials do not. */
static rguard_credentials *k;
static char used[16]; /* These are the letters that have been in use, in order. */

static char letter(const char *path)
{
    char c = 0;
    int fd = open(path, O_RDONLY);
    if (fd >= 0) {
        c = read(fd, &c, 1) == 1 ? c : 0;
        close(fd);
    }
    return c;
}

static int load(const char *const *paths, uint64_t arg, void **loaded, char *errmsg, size_t cap)
{
    const char c = letter(paths[0]);
    const bool sound = c != 0 && c == letter(paths[1]) && !clock_is_behind;
    (void)arg;
    if (atomic_exchange(&holds, false)) {
        sigset_t blocked;
        pthread_sigmask(SIG_SETMASK, NULL, &blocked);
        blocks_faults = sigismember(&blocked, SIGSEGV);
        held_the_loop = pthread_equal(pthread_self(), loop_thread);
        held = true;
        while (!held_the_loop && sem_wait(&go_on) != 0) {
        }
    }
    loads++;
    *loaded = sound ? strdup((const char[]){c, 0}) : NULL;
    return sound ? 0 : rguard__fail(errmsg, cap, -EINVAL, "faulty");
}

static void release(void *loaded)
{
    free(loaded);
    releases++;
}

static int use(void *user, void *loaded, bool asked, char *errmsg, size_t cap)
{
    (void)user, (void)asked, (void)errmsg, (void)cap;
    used[strlen(used)] = *(char *)loaded;
    free(loaded);
    return 0;
}

/* Replaces both files in one step, as Kubernetes does. */
static void swap(char c)
{
    sh_exited(sh_run("(mkdir -p ..%c; echo %c | tee ..%c/one >..%c/two; ln -s ..%c ..new; "
                     "mv -T ..new ..data)",
                     c, c, c, c, c),
              0);
}

static void begin(struct world *w)
{
    const struct rguard_credentials_options o = {.size = sizeof o,
                                                 .paths = {"one", "two"},
                                                 .load = load,
                                                 .release = release,
                                                 .use = use,
                                                 .log = on_log,
                                                 .user = &w->a,
                                                 .every_ms = 1};
    rguard_credentials_close(k);
    loop_thread = pthread_self();
    memset(used, 0, sizeof used);
    held = false;
    releases = 0;
    swap('a');
    sh_run("ln -sf ..data/one ..data/two .");
    assert_int_equal(rguard_credentials_open(&o, &k, NULL, 0), 0);
    rguard_credentials_start(k, &w->loop);
    uv_ref((uv_handle_t *)&alive);
}

static void on_alive(uv_timer_t *timer)
{
    (void)timer;
}

static int set_up(void **state)
{
    int rv = setup_pair(state);
    struct world *w = *state;
    clock_is_behind = false;
    return rv || uv_timer_init(&w->loop, &alive) || uv_timer_start(&alive, on_alive, 1000, 1000);
}

static int end(void **state)
{
    rguard_credentials_close(k);
    k = NULL;
    uv_close((uv_handle_t *)&alive, NULL);
    step(*state);
    return teardown(state);
}

static bool is_stale(void)
{
    struct rguard_credentials_info info = {.size = sizeof info};
    return rguard_credentials_info(k, &info) == 0 && info.stale;
}

TEST_WITH(test_files_are_swapped_or_replaced_in_turn, set_up, end)
{
    struct world *w = *state;
    begin(w);
    swap('b');
    AWAIT(w, strcmp(used, "ab") == 0)
    sh_run("(echo c >new; mv new ..data/one)");
    AWAIT(w, is_stale())
    const unsigned before = loads;
    AWAIT(w, loads > before + 2)
    assert_int_equal(said(&w->a, "faulty; what was read before stays in use"), 1);
    sh_run("(echo c >new; mv new ..data/two)");
    AWAIT(w, strcmp(used, "abc") == 0 && !is_stale())
    sh_run("mv ..data/two away");
    AWAIT(w, is_stale())
    sh_run("mv away ..data/two");
    AWAIT(w, !is_stale())
    assert_string_equal(used, "abc");
}

TEST_WITH(test_refused_files_are_tried_again, set_up, end)
{
    struct world *w = *state;
    begin(w);
    clock_is_behind = true;
    swap('b');
    AWAIT(w, is_stale())
    clock_is_behind = false;
    AWAIT(w, strcmp(used, "ab") == 0)
}

/* Leaves the thread in a load of the letter b. */
static void hold(struct world *w)
{
    begin(w);
    holds = true;
    swap('b');
    AWAIT(w, held)
}

static void assert_ends_with(struct world *w, const char *letters)
{
    sem_post(&go_on);
    AWAIT(w, strlen(used) == strlen(letters))
    assert_string_equal(used, letters);
}

TEST_WITH(test_files_that_change_during_a_load_are_not_used, set_up, end)
{
    hold(*state);
    swap('c');
    assert_ends_with(*state, "ac");
}

TEST_WITH(test_a_slow_load_does_not_undo_a_later_reload, set_up, end)
{
    struct world *w = *state;
    hold(w);
    swap('c');
    assert_int_equal(rguard_credentials_reload(k, NULL, 0), 0);
    swap('b'); /* The thread's last checksum is as if it had been taken before the swap. */
    sem_post(&go_on);
    AWAIT(w, strcmp(used, "acb") == 0)
    assert_int_equal(releases, 1);
}

/* A fault whose signal is blocked ends the process without a handover or a record. */
TEST_WITH(test_a_fault_on_the_thread_reaches_the_handler, set_up, end)
{
    hold(*state);
    assert_false(blocks_faults);
    assert_ends_with(*state, "ab");
}

TEST_WITH(test_the_loop_does_not_wait_for_a_file_system, set_up, end)
{
    struct world *w = *state;
    hold(w);
    assert_false(held_the_loop);
    AWAIT(w, said(&w->a, "does not answer") > 0)
    rguard_credentials_close(k);
    k = NULL;
    uv_unref((uv_handle_t *)&alive);
    assert_int_equal(uv_run(&w->loop, UV_RUN_DEFAULT), 0);
    sem_post(&go_on);
    AWAIT(w, releases == 1)
    assert_string_equal(used, "a");
}

static int make_folder(void **state)
{
    (void)state;
    sh_make_dir(folder, sizeof folder);
    return chdir(folder) || sem_init(&go_on, 0, 0);
}

int main(void)
{
    return run_all_tests(make_folder, remove_credentials);
}
