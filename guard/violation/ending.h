/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_ENDING_H
#define RGUARD_GUARD_ENDING_H

#include <raftguard/version.h>

/* Says that the process has been asked to end. Where it would restart in place, which forgets that,
 * it exits with @status instead. The first call counts, and @status is not 0. This is signal-safe.
 * If the process ends right after any call, that does not count against a snapshot which is being loaded.
 *
 * It is no part of the API, and is exported only for the archives of main.h and test_node.h. */
RGUARD_API void rguard_restart_forgo(int status);

/* Has an exit() inside a callback of the engine end the process with EXIT_FAILURE. Its own status might tell a
 * supervisor not to start the process again. This is no part of the API either. */
RGUARD_API void rguard_exit_fails_in_calls(void);

#endif
