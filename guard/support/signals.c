/* SPDX-License-Identifier: Apache-2.0 */
/* The signals by which a fault arrives, and how the process dies of one. */
#include "guard/support/support.h"

#include <sys/syscall.h>
#include <unistd.h>

#if defined(__aarch64__) /* __builtin_trap() is a breakpoint there, which repeats as a fault does */
const int rguard__signals[] = {SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGABRT, SIGTRAP};
#else
const int rguard__signals[] = {SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGABRT};
#endif

/* A fault that is blocked ends the process at once, and nobody is called. abort() sees to
 * SIGABRT. */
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

/* Faults repeat by themselves on return and die at the true instruction; a signal that was sent
 * must be sent again. */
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
