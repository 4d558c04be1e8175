/* SPDX-License-Identifier: Apache-2.0 */
/* The test switches of testing.h. Only test builds have any of this. Four variables steer it:
 *
 *   RGUARD_TEST_OFF      lists the switches that are off. Tests change it while they run.
 *   RGUARD_TEST_MUTANT   names one more switch, which stays off whatever a test puts in the list.
 *   RGUARD_TEST_REACHED  names a file with a byte for each switch, set when the switch is read.
 *   RGUARD_TEST_TAP      names a file of TAP lines that the test runner adds to its count.
 *
 * The second and third are for `make mutants`, and are read once, when the process starts. */

#include "guard/support/testing.h"
#include "guard/support/environment.h"
#include "guard/support/words.h"

#ifdef RGUARD_TESTING
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/uio.h>
#include <sysexits.h>
#include <unistd.h>

/* These are the names of all switches, which the Makefile passes in the order of strcmp(). */
static const char *const names[] = {RGUARD_SWITCH_NAMES};
#define N_NAMES (sizeof names / sizeof names[0])

static const char *mutant;
static unsigned char *reached;

static size_t find(const char *name, size_t len);
static void check_list(void);

int rguard__test_off(const char *name)
{
    if (reached != NULL) {
        __atomic_store_n(&reached[find(name, strlen(name))], 1, __ATOMIC_RELAXED);
    }
    const int is_mutant = mutant != NULL && strcmp(name, mutant) == 0;
    if (rguard__getenv("RGUARD_TEST_OFF") == NULL) {
        return is_mutant;
    }
    check_list();
    return is_mutant || rguard__lists(rguard__getenv("RGUARD_TEST_OFF"), name);
}

/* Reports an unknown switch and ends the process. A test that expects its child to fail would take
 * that for success, so the runner is told as well. */
__attribute__((noreturn)) static void refuse(const char *name, size_t len)
{
    char failed[] = "not ok - ", words[] = "raftguard: there is no test switch named '";
    char end[] = "'\n";
    const struct iovec line[] = {{failed, sizeof failed - 1},
                                 {words, sizeof words - 1},
                                 {(char *)name, len},
                                 {end, sizeof end - 1}};
    const char *path = rguard__getenv("RGUARD_TEST_TAP");
    const int tap = path != NULL ? open(path, O_WRONLY | O_APPEND | O_CLOEXEC) : -1;
    ssize_t ignored = writev(STDERR_FILENO, line + 1, 3);
    ignored = tap >= 0 ? writev(tap, line, 4) : 0;
    (void)ignored;
    _exit(EX_USAGE);
}

/* Returns the position in names[] of the @len bytes at @name, or ends the process. */
static size_t find(const char *name, size_t len)
{
    for (size_t low = 0, high = N_NAMES; low < high;) {
        const size_t middle = low + (high - low) / 2;
        const int order = strncmp(names[middle], name, len);
        if (order == 0 && names[middle][len] == '\0') {
            return middle;
        }
        if (order < 0) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    refuse(name, len);
}

static void check_list(void)
{
    const char *list = rguard__getenv("RGUARD_TEST_OFF");
    for (struct rguard__word name; rguard__next_item(&list, RGUARD__COMMA_OR_BLANK, &name);) {
        (void)find(name.text, name.len);
    }
}

/* Reads the variables at start-up. The priority runs this before the other constructors, some of
 * which read switches. */
__attribute__((constructor(101))) static void read_environment(void)
{
    const char *name = rguard__getenv("RGUARD_TEST_MUTANT"),
               *path = rguard__getenv("RGUARD_TEST_REACHED");
    check_list();
    mutant = name != NULL && *name != '\0' ? names[find(name, strlen(name))] : NULL;
    const int fd = path != NULL ? open(path, O_RDWR | O_CLOEXEC) : -1;
    if (fd >= 0) {
        void *map = mmap(NULL, N_NAMES, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
        reached = map != MAP_FAILED ? map : NULL;
        close(fd);
    }
}
#endif
