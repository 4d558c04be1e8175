/* SPDX-License-Identifier: Apache-2.0 */
/* A line for a terminal is not dropped because another process is writing there. The switches are
 * read when a program is loaded, so this one starts itself as the writer of the line. */
#include "test_guard_util.h"

#include "guard/support/output.h"
#include "unit.h"

#include <errno.h>
#include <pty.h>
#include <sched.h>
#include <termios.h>

/* Waits until the process @pid sleeps or has ended. */
static void await_rest(pid_t pid)
{
    char path[64], state = 'R';
    snprintf(path, sizeof path, "/proc/%d/stat", pid);
    while (state != 'S' && state != 'Z') {
        FILE *file = fopen(path, "r");
        assert_int_equal(fscanf(file, "%*d (%*[^)]) %c", &state), 1);
        fclose(file);
        sched_yield();
    }
}

static void need_terminal(void)
{
    int master, terminal;
    if (openpty(&master, &terminal, NULL, NULL, NULL) != 0) {
        print_message("# this machine offers no pseudo-terminal: %s\n", strerror(errno));
        skip();
    }
    close(terminal);
    close(master);
}

/* The other process holds the terminal's lock for as long as output is suspended. */
static bool line_arrives(void)
{
    int status, master, terminal;
    assert_int_equal(openpty(&master, &terminal, NULL, NULL, NULL), 0);
    assert_int_equal(tcflow(terminal, TCOOFF), 0);
    const pid_t other = fork();
    if (other == 0) {
        _exit(write(terminal, "x", 1) != 1);
    }
    await_rest(other);
    const pid_t writer = fork();
    if (writer == 0) {
        dup2(terminal, STDERR_FILENO);
        execl("/proc/self/exe", "test_output", "write", NULL);
        _exit(2);
    }
    await_rest(writer);
    assert_int_equal(tcflow(terminal, TCOON), 0);
    assert_int_equal(waitpid(other, &status, 0), other);
    assert_int_equal(waitpid(writer, &status, 0), writer);
    close(terminal);
    close(master);
    return status == 0;
}

/* On a busy machine the lock may be held for too long, so the test counts many tries. */
TEST(test_a_line_outlasts_another_writer)
{
    unsigned arrived = 0;
    need_terminal();
    for (unsigned i = 0; i < 500 && arrived < 5; i++) {
        arrived += line_arrives();
    }
    assert_int_equal(arrived, 5);
}

int main(int argc, char **argv)
{
    if (argc > 1 && strcmp(argv[1], "write") == 0) {
        rguard__output((const char *[]){"a line\n"}, 1, false);
        _exit(rguard__output_dropped() != 0);
    }
    return run_all_tests(NULL, NULL);
}
