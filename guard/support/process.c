/* SPDX-License-Identifier: Apache-2.0 */
/* Initializes the library once per process, draws the random secret, and resets the per-thread
 * state in the child of a fork.
 *
 * Invariant: the secret has a control mapping of its own, read-only from the moment it is
 * filled. */
#include "guard/support/support.h"

#include <errno.h>
#include <pthread.h>
#include <sys/mman.h>
#include <sys/random.h>

const uint64_t *rguard__secret_page;
uint32_t rguard__generation = 1;

static int init_error;

static int fill_secret(void)
{
    uint64_t *page = rguard__control_map(rguard__page);
    if (page == NULL) {
        return -ENOMEM;
    }
    size_t have = 0;
    while (have < sizeof *page) {
        ssize_t n = getrandom((uint8_t *)page + have, sizeof *page - have, 0);
        if (n < 0 && errno != EINTR) {
            return -errno;
        }
        have += n > 0 ? (size_t)n : 0;
    }
    rguard__secret_page = page;
    return mprotect(page, rguard__page, PROT_READ) == 0 ? 0 : -errno;
}

static void after_fork(void)
{
    rguard__generation++;
    rguard__thread.window = NULL;
    rguard__thread.applying = NULL;
    rguard__thread.in_library = 0;
    rguard__thread.tid = 0;
}

static void init(void)
{
    rguard__find_valgrind();
    rguard__check_environment();
    rguard__pkru_init();
    init_error = rguard__kernel_init();
    if (init_error != 0) {
        return;
    }
    init_error = fill_secret();
    pthread_atfork(NULL, NULL, after_fork);
}

int rguard__process_init(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, init);
    return init_error;
}
