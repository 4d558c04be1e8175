/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-fp against processes that wait, and what makes a run repeatable: plans, seeds, journals and
 * replays. */
#include "fp_util.h"
#include "unit.h"

static char dir[] = "/tmp/rguard-fp-drive-XXXXXX";
static char self[4096];
static char fp[4096];

/* ---- the process that is controlled ---------------------------------------------------------- */

static uint64_t hit_all(void)
{
    unsigned char bytes[64] = {0};
    RGUARD_FP_POINT("drive/point", "in every round");
    uint64_t fired = (uint64_t)RGUARD_FP_IF("drive/if", "in every round");
    int err = RGUARD_FP_NEGERR("drive/errno", "in every round");
    fired += (uint64_t)(err != 0);
    uint32_t act = RGUARD_FP_DAMAGE("drive/bytes", "in every round", 0, bytes, sizeof bytes);
    fired += (uint64_t)(act != 0);
    for (size_t i = 0; i < sizeof bytes; i++) {
        fired = fired * 31 + bytes[i];
    }
    return fired;
}

static void *rounds(void *arg)
{
    for (int i = 0; i < 1000; i++) {
        *(uint64_t *)arg = *(uint64_t *)arg * 31 + hit_all();
    }
    return NULL;
}

/* "serve": rounds of a millisecond until drive/if fires. "run": 1000 rounds, prints a digest of what
 * they saw. "threads": four threads of 1000 rounds. */
static int target(const char *mode)
{
    struct rguard_fp_error err;
    uint64_t sum[4] = {0};
    if (rguard_fp_init_from_env(&err) != 0) {
        fprintf(stderr, "target: %s\n", err.message);
        return 78;
    }
    if (getenv("DRIVE_LEADS") != NULL) {
        (void)rguard_fp_context(RGUARD_FP_KEY_ROLE, RGUARD_FP_ROLE_LEADER);
    }
    if (strcmp(mode, "serve") == 0) {
        printf("ready\n");
        fflush(stdout);
        while (!RGUARD_FP_IF("drive/end", "ends the loop")) {
            (void)hit_all();
            nanosleep(&(struct timespec){0, 1000000}, NULL);
        }
    } else if (strcmp(mode, "run") == 0) {
        rounds(&sum[0]);
        printf("%llx\n", (unsigned long long)sum[0]);
    } else {
        pthread_t t[4];
        for (int i = 0; i < 4; i++) {
            (void)pthread_create(&t[i], NULL, rounds, &sum[i]);
        }
        for (int i = 0; i < 4; i++) {
            (void)pthread_join(t[i], NULL);
        }
    }
    rguard_fp_fini();
    return 0;
}

/* ---- running things -------------------------------------------------------------------------- */

/* In a command $F, $D and $S are the tool, the directory and this program. */
static void expect(int code, const char *command, const char *part)
{
    int got = shell("%s", command);
    if (got != code || strstr(out, part) == NULL) {
        fail_msg("%s: exit %d, expected %d with %s: %s", command, got, code, part, out);
    }
}

static pid_t serve(const char *node)
{
    char sock[80];
    int fds[2];
    char line[16] = "";
    assert_int_equal(pipe(fds), 0);
    snprintf(sock, sizeof sock, "%s/%s.sock", dir, node);
    pid_t pid = fork();
    if (pid == 0) {
        dup2(fds[1], STDOUT_FILENO);
        setenv("RGUARD_FAILPOINTS_SOCK", sock, 1);
        setenv("RGUARD_FAILPOINTS_NODE", node, 1);
        execl(self, self, "serve", (char *)NULL);
        _exit(127);
    }
    close(fds[1]);
    assert_int_equal(read(fds[0], line, sizeof line), 6);
    close(fds[0]);
    return pid;
}

/* ---- waiting --------------------------------------------------------------------------------- */

TEST(the_tool_waits)
{
    pid_t pid = serve("n1");

    expect(0, "$F -d $D -n n1 pause drive/point", "");
    expect(0, "$F -d $D -n n1 wait drive/point --paused 1 --timeout 10s", "");
    expect(0, "$F -d $D -n n1 stat drive/point", "paused_now 1");
    expect(0, "$F -d $D -n n1 release drive/point", "released 1");
    expect(0, "$F -d $D -n n1 wait drive/point --released 1", "");
    expect(0, "$F -d $D -n n1 wait drive/point --paused 2", "");
    expect(4, "$F -d $D -n n1 wait drive/point --fired 99999 --timeout 50ms",
           "not happened in time");
    expect(3, "$F -d $D -n n1 wait drive/pint --fired 1", "no failpoint site");
    expect(8, "$F -d $D -n n1 wait drive/errno --fired 1", "drive/errno: is not armed");
    expect(64, "$F -d $D -n n1 wait drive/errno --fried 1", "no such option");
    /* Disarmed while it waits, and the process gone while it waits. */
    expect(8,
           "$F -d $D -n n1 wait drive/point --fired 99999 --timeout 20s & w=$!; "
           "until $F --json -d $D -n n1 stat drive/point >/dev/null; do :; done; sleep 0.1; "
           "$F -d $D -n n1 off drive/point; wait $w",
           "disarmed");
    expect(0, "$F -d $D -n n1 set drive/errno '@after(1000000)errno(5)'", "");
    char command[512];
    snprintf(
        command, sizeof command,
        "$F -d $D -n n1 wait drive/errno --fired 1 --timeout 20s & w=$!; sleep 0.1; kill -9 %d; "
        "wait $w",
        (int)pid);
    expect(5, command, "closed the socket");
    assert_int_equal(ended(pid), -SIGKILL);
}

TEST(nodes_are_chosen)
{
    pid_t a = serve("n1");
    pid_t b = serve("n2");
    expect(
        0,
        "$F -d $D -n all configure 'drive/errno=errno(5) # a comment\n  -> off\norder drive/if < "
        "drive/end timeout 1s'",
        "");
    expect(0, "$F --json -d $D -n n2 list", "\"node\":\"n2\"");
    expect(0, "$F --json -d $D -n n2 stat drive/errno", "\"program\":\"errno(EIO)->off\"");
    expect(0, "$F -d $D -n all stat drive/end", "n2: drive/end  off");
    expect(0, "$F -d $D -n n1 stat drive/end", "waits for drive/if");
    expect(8, "$F -d $D -n n1,n2 wait drive/point", "rguard-fp: n2: drive/point: ");
    expect(0, "$F stat --help", "usage: rguard-fp");
    expect(0, "$F -d $D -n n1,n2 off-all", "");
    expect(5, "$F -d $D -n leader list", "no node is \"leader\"");
    expect(5, "$F -d $D -n n3 list", "no node is \"n3\"");
    expect(64, "$F -d $D list", "give -s SOCK");
    expect(2, "$F -d $D -n n1 configure 'drive/if=retrun'", "did you mean");
    expect(6, "$F -d $D -n n1 configure 'drive/if=return;drive/point=return'", "cannot do");
    expect(0, "$F --json -d $D -n n1 list", "\"armed\":0");
    expect(0, "$F -d $D -n n1 seed 42; $F -d $D -n n1 seed", "42\n42\n");
    expect(0, "$F -d $D -n all set drive/end return", "");
    assert_int_equal(ended(a), 0);
    assert_int_equal(ended(b), 0);
}

/* An old leader that was paused, and the one that took over. */
TEST(two_leaders_are_named)
{
    setenv("DRIVE_LEADS", "1", 1);
    pid_t a = serve("n1");
    pid_t b = serve("n2");
    unsetenv("DRIVE_LEADS");
    expect(0, "$F -d $D -n leader release drive/point", "n1: released 0\nn2: released 0\n");
    expect(0, "$F -d $D -n leader set drive/end return", "");
    assert_int_equal(ended(a), 0);
    assert_int_equal(ended(b), 0);
}

/* ---- plans ----------------------------------------------------------------------------------- */

TEST(plans_are_functions_of_their_seed)
{
    static char first[sizeof out];
    for (int seed = 1; seed <= 20; seed++) {
        assert_int_equal(shell("$F plan --seed %d --nodes 5 --steps 60", seed), 0);
        strcpy(first, out);
        assert_int_equal(shell("$F plan --seed %d --nodes 5 --steps 60", seed), 0);
        assert_string_equal(out, first);
        /* Budget: two of five nodes wounded at most, at any time; one damaged log at most. */
        int wounded[6] = {0};
        bool damaged[6] = {false};
        for (char *line = strtok(out, "\n"); line != NULL; line = strtok(NULL, "\n")) {
            int step, node, sum = 0, logs = 0;
            if (sscanf(line, "heal node %d", &node) == 1) {
                wounded[node] = 0;
                damaged[node] = false;
            } else if (sscanf(line, "step %d node %d", &step, &node) == 2 &&
                       strstr(line, "sleep") == NULL && strstr(line, "raftlog/send") == NULL &&
                       strstr(line, "raftlog/reelect") == NULL) {
                wounded[node] = 1;
                damaged[node] = strstr(line, "wal/batch") != NULL;
            }
            for (int i = 1; i <= 5; i++) {
                sum += wounded[i];
                logs += damaged[i];
            }
            if (sum > 2 || logs > 1) {
                fail_msg("seed %d: %d wounded, %d damaged at %s", seed, sum, logs, line);
            }
        }
    }
    assert_int_equal(
        shell("$F plan --seed 7 --steps 9 >$D/all; $F plan --seed 7 --steps 9 --only 4-6 "
              ">$D/some; grep -c '^step' $D/some; grep -vxFf $D/all $D/some | wc -l"),
        0);
    assert_string_equal(out, "3\n0\n"); /* the same three steps, cut out */
    expect(0, "$F plan --seed 1 --nodes 1 --steps 5 | grep -c 'heal' || true", "0");
    expect(64, "$F plan --steps 5", "give --seed");
    expect(64, "$F plan --seed x", "not a number");
}

/* ---- seeds, journals, replays ---------------------------------------------------------------- */

#define CONFIG                                                                          \
    "drive/point=1%%sleep(1us)->1%%print(\"a \\\"b\\\"\")+yield;drive/if=3%%return(7);" \
    "drive/errno=@every(10)5%%errno(EIO)->@at(3,77)errno(28);drive/"                    \
    "bytes=2%%bitflip(3)->1%%garbage"

TEST(runs_repeat_and_replay)
{
    expect(
        0,
        "export RGUARD_FAILPOINTS_SEED=42 RGUARD_FAILPOINTS_NODE=n1; "
        "RGUARD_FAILPOINTS='" CONFIG
        "'; export RGUARD_FAILPOINTS; "
        "RGUARD_FAILPOINTS=$(echo \"$RGUARD_FAILPOINTS\" | sed 's/%%/%/g'); "
        "RGUARD_FAILPOINTS_JOURNAL=$D/j1 $S run 2>/dev/null >$D/d1 && "
        "RGUARD_FAILPOINTS_JOURNAL=$D/j2 $S run 2>/dev/null >$D/d2 && "
        "$F replay $D/j1 >$D/r1 && $F replay $D/j2 >$D/r2 && cmp $D/d1 $D/d2 && cmp $D/r1 $D/r2 && "
        "unset RGUARD_FAILPOINTS RGUARD_FAILPOINTS_SEED && "
        "RGUARD_FAILPOINTS_FILE=$D/r1 RGUARD_FAILPOINTS_JOURNAL=$D/j3 $S run 2>/dev/null >$D/d3 && "
        "cmp $D/d1 $D/d3 && $F replay $D/j3 >$D/r3 && wc -l <$D/r1",
        "5\n");
    /* What the replay fired is what was fired, but for the seeds that it had to write down. */
    expect(0,
           "$F journal $D/j1 | cut -d' ' -f3,4,5,6,7,10- | sort >$D/a; "
           "$F journal $D/j3 | cut -d' ' -f3,4,5,6,7,10- | sort >$D/b; cmp $D/a $D/b; wc -l <$D/a",
           "");
    assert_true(atoi(out) > 50);
    expect(
        0,
        "RGUARD_FAILPOINTS_NODE=n1 RGUARD_FAILPOINTS_SEED=43 RGUARD_FAILPOINTS='drive/if=3%return' "
        "RGUARD_FAILPOINTS_JOURNAL=$D/j4 $S run >/dev/null 2>&1; $F replay $D/j4 --run 1 | "
        "cmp -s - $D/r1 || echo differs",
        "differs");
    expect(64, "$F replay $D/j4 --run 9", "has 1 runs");
    expect(1, "$F replay $S", "too long");
    expect(1, "$F journal $D/a", "not a journal");
}

/* Whichever thread it was: the sorted journals of two runs are equal. */
TEST(threads_fire_at_the_same_ordinals)
{
    for (int i = 1; i <= 2; i++) {
        assert_int_equal(
            shell("RGUARD_FAILPOINTS_SEED=7 RGUARD_FAILPOINTS_JOURNAL=$D/t%d "
                  "RGUARD_FAILPOINTS='drive/if=5%%return;drive/errno=1%%20*errno(5);drive/"
                  "bytes=1%%bitflip' "
                  "$S threads >/dev/null 2>&1; $F journal $D/t%d | cut -d' ' -f3- | sort >$D/s%d",
                  i, i, i),
            0);
    }
    expect(0, "cmp $D/s1 $D/s2 && wc -l <$D/s1", "");
    assert_true(atoi(out) > 150);
}

TEST(the_environment_is_validated)
{
    expect(78, "RGUARD_FAILPOINTS_FILE=$D/none $S run", "RGUARD_FAILPOINTS_FILE");
    expect(
        78,
        "printf 'drive/if=return\\ndrive/errno=5*' >$D/bad; RGUARD_FAILPOINTS_FILE=$D/bad $S run",
        "expected an action");
    expect(78, "RGUARD_FAILPOINTS_ALLOW=safe RGUARD_FAILPOINTS='drive/point=kill' $S run",
           "ALLOW=safe");
    expect(78, "RGUARD_FAILPOINTS_ALLOW=none RGUARD_FAILPOINTS='drive/if=return' $S run",
           "ALLOW=none");
    expect(78, "RGUARD_FAILPOINTS_ALLOW=some $S run", "expected destructive");
    expect(0, "RGUARD_FAILPOINTS_ALLOW=safe RGUARD_FAILPOINTS='drive/if=1*return' $S run",
           "failpoints: 1 armed (environment)");
    expect(0, "RGUARD_FAILPOINTS_ALLOW=none RGUARD_FAILPOINTS='drive/if=off' $S run", "");
}

static int make_dir(void **state)
{
    (void)state;
    return mkdtemp(dir) == NULL || setenv("D", dir, 1) != 0 || setenv("F", fp, 1) != 0 ||
                   setenv("S", self, 1) != 0
               ? -1
               : 0;
}

static int remove_dir(void **state)
{
    (void)state;
    return shell("rm -r $D");
}

int main(int argc, char **argv)
{
    if (argc == 2) {
        return target(argv[1]);
    }
    const char *bin = getenv("RGUARD_BIN");
    snprintf(fp, sizeof fp, "%s/rguard-fp", bin != NULL ? bin : "build/bin");
    ssize_t n = readlink("/proc/self/exe", self, sizeof self - 1);
    return n <= 0 ? 1 : run_all_tests(make_dir, remove_dir);
}
