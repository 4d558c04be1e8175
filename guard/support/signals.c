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

/* The kernel drops a signal that would end process 1 by its default action, unless an instruction
 * has caused it. abort() would then go on to crash by SIGSEGV. This handler stands in for that
 * action, with the exit code that a shell or a container runtime reports for the signal. */
static void exit_for(int sig)
{
    _exit(128 + sig);
}

/* When the handler returns, a faulting instruction runs again, and the process dies right there. A
 * signal that was sent does not repeat, and must be sent again. */
void rguard__default_action(int sig, bool sent)
{
    const bool is_dropped = (sent || sig == SIGABRT) && getpid() == 1;
    struct sigaction act;
    memset(&act, 0, sizeof act);
    act.sa_handler = is_dropped ? exit_for : SIG_DFL;
    act.sa_flags = SA_ONSTACK;
    sigaction(sig, &act, NULL);
    if (sent) {
        syscall(SYS_tgkill, getpid(), gettid(), sig);
    }
}
