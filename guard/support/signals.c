/* SPDX-License-Identifier: Apache-2.0 */
/* The signals that report faults, and how to let one of them end the process. */
#include "guard/support/support.h"

#include <sys/syscall.h>
#include <unistd.h>

/* On arm64, __builtin_trap() raises SIGTRAP, which repeats like a fault. */
#if defined(__aarch64__)
const int rguard__signals[] = {SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGABRT, SIGTRAP};
#else
const int rguard__signals[] = {SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGABRT};
#endif

/* A fault whose signal is blocked ends the process at once, without calling any handler. SIGABRT is
 * left alone, because abort() unblocks it. */
void rguard__unblock_faults(void)
{
    sigset_t faults;
    sigemptyset(&faults);
    for (unsigned i = 0; i < RGUARD__SIGNALS; i++) {
        if (rguard__signals[i] != SIGABRT) {
            sigaddset(&faults, rguard__signals[i]);
        }
    }
    pthread_sigmask(SIG_UNBLOCK, &faults, NULL);
}

/* When the handler returns, a faulting instruction runs again, and the process dies right there. A
 * signal that was sent does not repeat, and must be sent again. */
void rguard__default_action(int sig, bool sent)
{
    struct sigaction act;
    memset(&act, 0, sizeof act);
    act.sa_handler = SIG_DFL;
    sigaction(sig, &act, NULL);
    if (sent) {
        syscall(SYS_tgkill, getpid(), gettid(), sig);
    }
}
