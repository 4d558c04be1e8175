/* SPDX-License-Identifier: Apache-2.0 */
/* The simulator itself: some hundred seeds must stay green, a seed is the same run whatever
 * came before it and whoever has compiled it, a printed schedule is the schedule, what fails is
 * shrunk to what is needed, and every bug that a test build can plant turns the simulator red within
 * a stated number of seeds. `make sim SEEDS=N` is the long form. A brief run has
 * the seeds and the cheap cases, and plants no bug. */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "sim_run.h"

/* Runs a shell command in which $SIM is the simulator; its exit code. */
static int shell(const char *off, const char *command)
{
    return sh_run("export RGUARD_TEST_OFF=%s; SIM=%s/rguard-sim; %s", off, sh_testing_bin(),
                  command);
}

static void green(const char *command)
{
    sh_exited(shell("", command), 0);
}

/* Returns the number in the field @name of the summary that --json has printed. */
static unsigned long counted(const char *name)
{
    char field[32];
    (void)snprintf(field, sizeof field, "\"%s\":", name);
    const char *at = strstr(sh_output, field);
    assert_non_null(at);
    return strtoul(at + strlen(field), NULL, 10);
}

TEST(seeds_of_the_default_path)
{
    char command[96];
    const unsigned long seeds = is_brief() ? 160 : 1000;
    (void)snprintf(command, sizeof command, "$SIM --default-path --seed 1001 --seeds %lu --json",
                   seeds);
    green(command);
    assert_int_equal(counted("default_path"), counted("seeds"));
    assert_true(3 * counted("seeds") >= seeds);
}

TEST(seeds_with_any_options)
{
    green(is_brief() ? "$SIM --seeds 16" : "$SIM --seeds 600");
    green(is_brief() ? "$SIM --profile arenas --seeds 12" : "$SIM --profile arenas --seeds 200");
}

/* Alone, after others, and twice. */
TEST(same_seed_same_trace)
{
    skip_if_brief();
    green("$SIM --seed 500 --seeds 30 --twice");
    green(
        "a=$($SIM --seed 41 | grep ^trace); "
        "b=$($SIM --seed 41 --verbose | grep ^trace); "
        "test -n \"$a\" && test \"$a\" = \"$b\"");
}

TEST(printed_schedule_is_the_schedule)
{
    skip_if_brief();
    green(
        "for seed in $(seq 24); do a=$($SIM --seed $seed | grep ^trace); "
        "b=$($SIM --seed $seed --print | $SIM --schedule - | grep ^trace); "
        "test -n \"$a\" && test \"$a\" = \"$b\" || exit 1; done");
}

TEST(a_run_is_limited_in_events)
{
    sh_exited(shell("", "$SIM --shrink 0 --calm --seed 1 --events 100"), CRASH);
    sh_printed("it does not end within 100 events");
    sh_printed(" --calm --events 100\n");
    green("$SIM --calm --seed 1 --events 1000000");
}

TEST(as_shipped_replaces_only_the_timing)
{
    green(
        "P=\"$SIM --print --schedule tests/sim/schedules/d16.sched\"; "
        "$P --as-shipped | grep -vxF \"$($P)\"");
    assert_string_equal(sh_output, "early_commits\n");
}

TEST(bad_usage)
{
    assert_int_equal(shell("", "$SIM --nodes 0"), 64);
    assert_int_equal(shell("", "$SIM --nodes 8"), 64);
    assert_int_equal(shell("", "$SIM --nodes 2 --profile rot"), 64);
    assert_int_equal(shell("", "$SIM --seed x"), 64);
    assert_int_equal(shell("", "$SIM --help"), 0);
    assert_int_equal(shell("", "echo nonsense | $SIM --schedule -"), 1);
}

/* A flag that would have no effect is refused, with the reason. */
TEST(flags_that_contradict_each_other)
{
    static const char *const lines[][2] = {
        {"--schedule - --nodes 5", "goes without --profile, --nodes and --calm"},
        {"--schedule - --profile rot", "goes without --profile, --nodes and --calm"},
        {"--schedule - --calm", "goes without --profile, --nodes and --calm"},
        {"--as-shipped", "needs --schedule"},
        {"--default-path --seed 3", "picks among several seeds"},
        {"--default-path --nodes 4", "3 or 5 voters"},
        {"--profile rot --calm", "goes without --calm"},
        {"--profile transfer --nodes 7", "a fixed number of nodes"},
        {"--seeds 2 --print", "the schedule of one seed"},
        {"--seed 2 --print --json", "no flag for a run"},
        {"--seeds 2 --verbose", "one run of one seed"},
        {"--seed 2 --verbose --twice", "one run of one seed"},
        {"--seeds 2 --keep-going --save file", "goes without --shrink and --save"},
        {"--seeds 2 --keep-going --shrink 5", "goes without --shrink and --save"},
        {"--jobs 0", "usage: "},
        {"--jobs 65", "usage: "}};
    char command[96];
    for (size_t i = 0; i < sizeof lines / sizeof lines[0]; i++) {
        (void)snprintf(command, sizeof command, "$SIM %s </dev/null", lines[i][0]);
        sh_exited(shell("", command), 64);
        sh_printed(lines[i][1]);
    }
    green("$SIM --seeds 1 --seconds 1000 | grep '^1 seeds'");
}

/* Each line follows the first two of a stored schedule, and is refused with these words. */
TEST(bad_setup)
{
    static const char *const lines[][2] = {{"setup colour 1", "line 3: no such setting: colour"},
                                           {"setup saves 9", "saves needs a number from 0 to 3"},
                                           {"setup saves", "saves needs a number"},
                                           {"setup\\nsetup", "line 4: "},
                                           {"setup link_kb 1", "does not cross such a link"},
                                           {"1.0 flip_value 1 1", "a step for another engine"}};
    char command[160];
    for (size_t i = 0; i < sizeof lines / sizeof lines[0]; i++) {
        (void)snprintf(command, sizeof command,
                       "(head -n 2 tests/sim/schedules/flipped_value.sched; printf '%s\\n') | "
                       "$SIM --schedule -",
                       lines[i][0]);
        sh_exited(shell("", command), 1);
        sh_printed(lines[i][1]);
    }
}

/* Each setting, and each step that needs a setup, occurs in one of the first seeds. */
TEST(every_setting_is_drawn)
{
    skip_if_brief();
    green(
        "drawn=$(seq 400 | xargs -n 1 $SIM --print --seed | grep -o '[a-z_]*' | sort -u); "
        "names=$(sed -n 's/^ *X(\\([a-z_]*\\),.*/\\1/p' tests/sim/general/setup.h; "
        "sed -n '/need a setup/,$s/^ *X([A-Z_]*, \"\\([a-z_]*\\)\".*/\\1/p' "
        "tests/sim/sim_schedule.h); "
        "test $(echo $names | wc -w) -gt 50 && ! echo \"$names\" | grep -vxF \"$drawn\"");
}

/* The README's table has the same excuses, each with the same link to its limit in the manual. */
TEST(every_excuse_is_in_the_manual)
{
    green(
        "a=$($SIM --refuse list | tr -s ' '); "
        "b=$(sed -n 's/^| `\\([a-z_]*\\)` |.*](.*docs\\/\\(.*\\)) |$/\\1 \\2/p' "
        "tests/sim/README.md); "
        "echo \"$a\"; echo \"$b\"; test -n \"$a\" && test \"$a\" = \"$b\"");
    assert_int_equal(shell("", "$SIM --refuse nothing"), 64);
}

/* The README's table has each known failure, with the verdict that it still gets. */
TEST(known_failures_still_fail)
{
    green(
        "for f in tests/sim/known_failures/*.sched; do test -e $f || continue; echo $f; "
        "verdict=$(sed -n \"s/^| .$(basename $f .sched). | \\([^|]*\\) |.*/\\1/p\" "
        "tests/sim/README.md); "
        "test -n \"$verdict\" && $SIM --keep-going --schedule $f | grep \": liveness: .*$verdict\" "
        "|| exit 1; done");
}

/* Two of three voters are lost for good. */
TEST(excuses_are_counted)
{
    skip_if_brief();
#define LOST "$SIM --shrink 0 --schedule tests/sim/schedules/majority_is_lost.sched"
    green(LOST " | grep ' 1 no_majority  *docs/'");
    green(LOST " --json | grep '\"no_majority\":1,'");
    sh_exited(shell("", LOST " --refuse no_majority"), LIVENESS);
    green(LOST " --refuse late_founder");
    green("$SIM --calm --seeds 3 | grep '^0 seeds used an excuse'");
}

/* A cut link and a slow member leave no majority intact, and yet no call is late in a rolling restart. */
TEST(nothing_is_excused_before_it_is_late)
{
    green(
        "$SIM --schedule tests/sim/schedules/lasting_faults_delay_nothing.sched | grep '^0 seeds "
        "used an excuse'");
}

/* In the first run the leader's disk refuses a write. In the second the library takes the engine's space. */
TEST(an_end_needs_a_fault_and_no_excuse)
{
    skip_if_brief();
    green("$SIM --schedule tests/sim/schedules/d1.sched");
    sh_printed(", 1 processes ended by themselves");
    sh_printed("\n0 seeds used an excuse");
    sh_exited(shell("engine_reserve",
                    "$SIM --shrink 0 --schedule tests/sim/schedules/snapshot_starves_engine.sched"),
              LIVENESS);
    sh_printed("ends without a cause");
}

/* Exit code @code, or any verdict where it is 0. */
static void planted(const char *off, const char *arguments, int code)
{
    char command[256];
    (void)snprintf(command, sizeof command, "$SIM --shrink 0 %s", arguments);
    int rc = shell(off, command);
    if (rc < CRASH || rc > SAFETY || (code != 0 && rc != code)) {
        fail_msg("%s: exit code %d\n%s", off, rc, sh_output);
    }
    if (strstr(sh_output, "again: ") == NULL) {
        fail_msg("%s: it does not say how to see it again\n%s", off, sh_output);
    }
    /* The very seed that failed passes without the planted bug. */
    (void)snprintf(command, sizeof command, "$SIM --shrink 0 %s --seed %lu --seeds 1", arguments,
                   sh_failed_seed());
    sh_exited(shell("", command), 0);
}

/* A process that does not learn how often its entry has failed would end for ever. */
TEST(one_fault_ends_few_processes)
{
    skip_if_brief();
    planted("failure_count", "--schedule tests/sim/schedules/ends_twice.sched", LIVENESS);
    sh_exited(
        shell("failure_count", "$SIM --shrink 0 --schedule tests/sim/schedules/ends_twice.sched"),
        LIVENESS);
    sh_printed("ends 6 times for 1 faults");
}

/* What is switched off, within how many seeds that must show, and as what: some times as many as it
 * needs as long as seeds mean what they mean today. */
struct bug
{
    const char *off, *arguments;
    int code;
};

static void planted_bug(void **state)
{
    const struct bug *b = *state;
    if (shows_0_15_only(b->off)) {
        ONLY_WITH_0_15();
    }
    /* A row that gives only a number of seeds means the generator for the engine of rguard-kv. */
    char arguments[160];
    (void)snprintf(arguments, sizeof arguments, "%s%s",
                   strncmp(b->arguments, "--seeds", 7) == 0 ? "--profile arenas " : "",
                   b->arguments);
    planted(b->off, arguments, b->code);
}

/* The shortest schedule is short, is written down, and fails in the same way. */
TEST(shrinks)
{
    skip_if_brief();
    char file[] = "/tmp/rguard-sim-XXXXXX", command[256];
    ONLY_WITH_0_15(); /* by D13 */
    int fd = mkstemp(file);
    assert_true(fd >= 0);
    close(fd);
    (void)snprintf(command, sizeof command,
                   "$SIM --profile leftovers --seed 14 --seeds 100 --shrink 20 --save %s", file);
    assert_int_equal(shell("d13", command), SAFETY);
    const char *shrunk = strstr(sh_output, "shrunk from ");
    unsigned before = 0, after = 0;
    assert_non_null(shrunk);
    assert_int_equal(sscanf(shrunk, "shrunk from %u steps to %u ", &before, &after), 2);
    (void)snprintf(command, sizeof command, "$SIM --shrink 0 --schedule %s", file);
    int with = shell("", command);
    int without = shell("d13", command);
    unlink(file);
    if (after > before || after > 8) {
        fail_msg("shrunk from %u to %u steps", before, after);
    }
    assert_int_equal(with, 0);
    assert_int_equal(without, SAFETY);
}

/* Runs the simulator until it has printed @word, interrupts it alone a little later, and reads on
 * to the end: there is none before the last process that could write has gone. */
static int interrupt(const char *off, const char *word, const char *const *arguments)
{
    char program[256];
    int fds[2], status = 0;
    size_t n = 0;
    ssize_t got;
    (void)snprintf(program, sizeof program, "%s/rguard-sim", sh_testing_bin());
    assert_int_equal(pipe(fds), 0);
    pid_t pid = fork();
    if (pid == 0) {
        (void)setenv("RGUARD_TEST_OFF", off, 1);
        (void)dup2(fds[1], STDOUT_FILENO);
        (void)dup2(fds[1], STDERR_FILENO);
        close(fds[0]);
        close(fds[1]);
        execv(program, (char *const *)(uintptr_t)arguments);
        _exit(1);
    }
    close(fds[1]);
    sh_output[0] = '\0';
    for (bool sent = false; n < sizeof sh_output - 1;) {
        if (!sent && strstr(sh_output, word) != NULL) {
            usleep(300 * 1000);
            assert_int_equal(kill(pid, SIGINT), 0);
            sent = true;
        }
        got = read(fds[0], sh_output + n, sizeof sh_output - 1 - n);
        if (got <= 0) {
            break;
        }
        n += (size_t)got;
        sh_output[n] = '\0';
    }
    close(fds[0]);
    assert_int_equal(waitpid(pid, &status, 0), pid);
    return WIFEXITED(status) ? WEXITSTATUS(status) : 255;
}

/* It ends, tells what it has found so far, and leaves nobody behind. */
TEST(interrupted)
{
    skip_if_brief();
    static const char *const shrinks_long[] = {"rguard-sim", "--profile", "churn", "--seeds",
                                               "100",        "--shrink",  "3000",  NULL};
    static const char *const runs_long[] = {"rguard-sim", "--seeds", "1000000",
                                            "--jobs",     "3",       NULL};
    ONLY_WITH_0_15(); /* by D23 */
    int code = interrupt("d23", ": SAFETY: ", shrinks_long);
    if (code != SAFETY || strstr(sh_output, "; stopped before the end\n") == NULL ||
        strstr(sh_output, "\nrguard-sim schedule\n") == NULL) {
        fail_msg("exit code %d\n%s", code, sh_output);
    }
    code = interrupt("", "", runs_long);
    if (code != 130 || strstr(sh_output, " seeds, 0 failed") == NULL) {
        fail_msg("exit code %d\n%s", code, sh_output);
    }
}

/* Other compilers, other options: the same traces, if they have compiled the same source. */
TEST(same_trace_everywhere)
{
    if (shell("", "test -x ${SIM%/bin/*}/../asan/bin/rguard-sim") != 0) {
        skip();
    }
    int rc = shell("",
                   "OTHER=${SIM%/bin/*}/../asan/bin/rguard-sim; "
                   "v=$($SIM --version); case $v in *dirty*) exit 77;; esac; "
                   "test \"$v\" = \"$($OTHER --version)\" || exit 77; "
                   "a=$($SIM --seeds 12 | grep ^traces); "
                   "b=$($OTHER --seeds 12 | grep ^traces); "
                   "echo $a, $b; test -n \"$a\" && test \"$a\" = \"$b\"");
    if (rc == 77) {
        skip();
    }
    sh_exited(rc, 0);
}

/* A cluster shrinks to one voter, and libraft makes that one the leader of another one's term. */
TEST(lone_voter)
{
    skip_if_brief();
    planted("d16", "--schedule tests/sim/schedules/d16.sched", SAFETY);
}

#define STORED(name) "--schedule tests/sim/schedules/" name ".sched --seeds 12"

static struct bug bugs[] = {
    {"no_sync", "--seeds 60", SAFETY},     /* a sync that does nothing */
    {"early_ack", "--seeds 60", SAFETY},   /* acknowledged before it is written */
    {"keep_vote", "--seeds 60", SAFETY},   /* the vote is forgotten in a restart */
    {"store_vote", "--seeds 60", SAFETY},  /* it never reaches the disk */
    {"read_voters", "--seeds 60", SAFETY}, /* a read that a non-voter has confirmed */
    {"read_index", "--seeds 60", SAFETY},  /* a read without asking a majority */
    {"stamp_clocks", STORED("first_leader_has_clock_ahead"), SAFETY},
    {"clock_waits", STORED("all_clocks_step_ahead"), SAFETY},
    {"clock_goes_on", STORED("time_goes_on_from_followers"), SAFETY},
    {"read_time", STORED("queries_need_recent_time"), SAFETY},
    {"rewind_check", "--seeds 60", SAFETY}, /* the undo log, whatever the violation was */
    {"replay", "--seeds 60", SAFETY},       /* a snapshot, and none of the entries after it */
    {"notice_check", "--seeds 60", SAFETY}, /* a stale notice starts an election */
    {"trunc", "--seeds 60", SAFETY},        /* a truncation that is not written down */
    {"new_salt", "--seeds 60", SAFETY},     /* every segment has the same salt */
    {"ignore_salt", "--seeds 60", SAFETY},  /* nobody looks at it */
    /* A contained replica goes on talking. With libraft 0.22 it may end its process first. */
    {"mute", "--seeds 400", RGUARD_LIBRAFT == 22 ? 0 : SAFETY},
    {"apply_again", "--seeds 60", SAFETY},  /* the entry of a violation is skipped */
    {"apply_status", "--seeds 60", SAFETY}, /* a failed proposal is reported as applied */
    {"unknown", "--seeds 60", SAFETY},      /* what nobody knows is reported as a refusal */
    {"log_match", "--seeds 60", SAFETY},    /* entries are taken whatever they follow */
    {"wal_crc", "--seeds 60", 0},           /* no checksum in the log */
    {"frame_crc", "--seeds 200", 0},        /* none on the wire */
    {"double_free", "--seeds 60", 0},       /* a second free is not noticed */
    {"scrub", "--seeds 60", SAFETY},        /* nor a flipped bit at rest */
    {"once", "--profile submit --seeds 60", SAFETY},        /* a retry is applied again */
    {"other_build", "--profile builds --seeds 20", SAFETY}, /* a fixed member gives up its files */
    {"agreement", "--profile errs --seeds 20", SAFETY},     /* a wrong result is not noticed */
    {"drop_corrupt", "--profile rot --seeds 60", SAFETY},   /* damage taken for a torn tail */
    /* A damaged snapshot is restored. Its recorded digest would show that too. */
    {"snapshot_crc,load_digest", "--profile rot --seeds 60", SAFETY},
    {"kv_value", "--seeds 60", SAFETY}, /* every replica errs in the same way */
    {"cluster_id", "--profile strangers --seeds 60", SAFETY}, /* who belongs together */
    {"records", "--profile strangers --seeds 60", SAFETY},
    {"ask_first,founders", "--profile lost --seeds 60", SAFETY},
    {"learner", "--profile old_term --seeds 60", SAFETY}, /* who has forgotten something */
    {"read_floor", "--profile old_term --seeds 60", SAFETY},
    {"floor_acks", "--profile old_term --seeds 60", SAFETY},
    {"floor_votes", "--profile amnesia --seeds 600", SAFETY},
    {"commit_mark", "--profile old_copy --seeds 20", SAFETY},
    {"whole", "--profile old_term --seeds 60", SAFETY},
    {"d1", "--profile append --seeds 60", 0}, /* the cures */
    {"d2", "--profile follower --seeds 60", SAFETY},
    {"d14", "--profile handover --seeds 60", LIVENESS},
    {"d14,second_vote", "--profile handover --seeds 200", SAFETY},
    {"d8", "--profile failover --seeds 100", 0},
    {"d11", "--profile figure8 --seeds 60", SAFETY},
    {"read_own_term", "--profile figure8 --seeds 100", SAFETY},
    {"read_later_query", "--profile reads --seeds 20", SAFETY},
    {"d13", "--profile leftovers --seed 14 --seeds 100", SAFETY},
    {"d15", "--profile members --seeds 100", 0},
    {"d20", "--profile early --seeds 60", SAFETY},
    /* The oracles of a run with a setup see damage to a state, and a member that does not recover. */
    {"linked_crc", STORED("rot_in_linked_table"), LIVENESS},
    {"linked_damage", STORED("rot_in_linked_table"), LIVENESS},
    {"snapshot_content,load_digest", STORED("flipped_value"), SAFETY},
    {"only_others", "--seed 1 --seeds 60", SAFETY}, /* A member counts itself as a peer. */
    {"from_disk", "--seeds 200", LIVENESS},
    {"fill", "--seeds 200", LIVENESS},
};

int main(void)
{
    for (size_t i = 0; !is_brief() && i < sizeof bugs / sizeof bugs[0]; i++) {
        ADD_TEST(bugs[i].off, planted_bug, NULL, NULL, &bugs[i]);
    }
    return run_all_tests(NULL, NULL);
}
