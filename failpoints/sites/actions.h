/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_ACTIONS_H
#define RGUARD_FP_ACTIONS_H

/* The actions that every site supports, because they need nothing from the code around the site. */
#include "failpoints/sites/point.h"

/* Carries out action number @i of @program, such as a sleep or a print. For an action that ends the
 * process, it only prints the message, if there is one; the caller then calls rguard__fp_end(). */
void rguard__fp_act(struct fp_point *point, struct fp_program *program, uint32_t i);
/* Ends the process as @action says: panic, abort, kill, or exit with @status. */
void rguard__fp_end(uint32_t action, int status) __attribute__((noreturn, cold));

#endif
