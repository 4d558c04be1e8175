/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_ENV_H
#define RGUARD_FP_ENV_H

/* These functions read the RGUARD_FAILPOINTS* variables in every build, with or without failpoints.
 * They see to it that no variable is ignored in silence. */
#include <raftguard/failpoint.h>

/* Returns the variable @name, or NULL if it is unset or empty, or if the process is setuid. */
const char *rguard__fp_env(const char *name);

/* Reads the config in RGUARD_FAILPOINTS_FILE into *@text, which the caller frees. *@text is NULL if
 * there is no such variable, or if the file has only comments and blanks.
 * Errors: RGUARD_ESPEC (a NUL byte), -errno. */
int rguard__fp_env_file(char **text, struct rguard_fp_error *err);

/* Notes that rguard_fp_init_from_env() has acted on the variables. */
void rguard__fp_env_used(void);

/* Checks that the variables have had an effect. A replica and a log call it when they are opened,
 * because the program may never call rguard_fp_init_from_env(), or may ignore its result. Faults
 * that this build cannot inject are an error. Any other variable without an effect is named on
 * standard error, once for each process.
 * Errors: RGUARD_ENOTSUP. */
int rguard__fp_env_check(struct rguard_fp_error *err);

#endif
