/* SPDX-License-Identifier: Apache-2.0 */
/* The quick ones of failpoints/chaos against a real cluster, and the proof that such a script fails when its
 * fault cannot fire, when a write is lost, when a refused one took effect, when a term had two leaders.
 *
 * Every script works under a directory of the test's own. Only a failed one may leave files there. */
#include "fp_util.h"
#include "unit.h"

#include <sys/stat.h>

#define CHAOS    "failpoints/chaos/"
#define NEGATIVE "tests/integration/chaos_negative.sh"

static char dir[] = "/tmp/rguard-test-chaos-XXXXXX";

/* Runs @script; asks it to end as soon as it has written @cue (NULL: never). */
static int run(const char *script, const char *negative, const char *cue)
{
    int fds[2];
    size_t n = 0;
    ssize_t got;
    assert_int_equal(pipe2(fds, O_CLOEXEC), 0);
    pid_t child = fork();
    if (child == 0) {
        dup2(fds[1], STDOUT_FILENO);
        dup2(fds[1], STDERR_FILENO);
        setenv("TMPDIR", dir, 1);
        setenv("RGUARD_CHAOS_NEGATIVE", negative, 1);
        execlp("bash", "bash", script, "--seed", "20", (char *)NULL);
        _exit(127);
    }
    close(fds[1]);
    while (n < sizeof out - 1 && (got = read(fds[0], out + n, sizeof out - 1 - n)) > 0) {
        n += (size_t)got;
        out[n] = '\0';
        if (cue != NULL && strstr(out, cue) != NULL) {
            kill(child, SIGTERM);
            cue = NULL;
        }
    }
    out[n] = '\0';
    close(fds[0]);
    return ended(child);
}

static void nothing_is_left(void)
{
    if (rmdir(dir) != 0) {
        fail_msg("%s: %s\n%s", dir, strerror(errno), out);
    }
    assert_int_equal(mkdir(dir, 0700), 0);
}

static void passes(const char *script)
{
    int rc = run(script, "", NULL);
    if (rc != 0 || strstr(out, ": passed: ") == NULL) {
        fail_msg("%s: exit code %d\n%s", script, rc, out);
    }
    nothing_is_left();
}

static void fails(const char *negative, const char *why)
{
    int rc = run(NEGATIVE, negative, NULL);
    if (rc != 1 || strstr(out, why) == NULL || strstr(out, "chaos_negative.sh --seed 20") == NULL) {
        fail_msg("%s: exit code %d, expected 1, \"%s\" and a line to replay it\n%s", negative, rc,
                 why, out);
    }
    assert_int_equal(shell("grep -q leader %s/*/n?.log && rm -r %s/rguard-chaos-*", dir, dir), 0);
    nothing_is_left();
}

TEST(test_follower_rewind)
{
    passes(CHAOS "follower-rewind.sh");
}

TEST(test_handover_storm)
{
    passes(CHAOS "handover-storm.sh");
}

TEST(test_fault_that_cannot_fire)
{
    fails("nofire", "FAILED: raftlog/reelect on node ");
}

TEST(test_content)
{
    fails("lost", "FAILED: acknowledged but lost: k999999");
    fails("refused", "FAILED: refused but there: k");
}

TEST(test_terms)
{
    fails("terms", "FAILED: two leaders in term ");
}

TEST(test_interrupted)
{
    assert_int_equal(run(CHAOS "handover-storm.sh", "", "raftlog/reelect=1*return"), 130);
    assert_null(strstr(out, "passed"));
    nothing_is_left();
    /* bash runs a trap in the midst of `IFS= read`, and with that IFS. */
    assert_int_equal(run(NEGATIVE, "asleep", ": asleep"), 130);
    nothing_is_left();
}

static int make_dir(void **state)
{
    (void)state;
    return mkdtemp(dir) == NULL ? -1 : 0;
}

static int remove_dir(void **state)
{
    (void)state;
    return shell("rm -rf %s", dir);
}

int main(void)
{
    return run_all_tests(make_dir, remove_dir);
}
