/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_ACTIONS_H
#define RGUARD_FP_ACTIONS_H

/* The actions that every site can, because they ask nothing of the code around it. */
#include "failpoints/sites/point.h"

/* Does step @i of the program. Of one that ends the process it does only the message. */
void rguard__fp_act(struct fp_point *point, struct fp_program *program, uint32_t i);
/* panic, abort, kill or exit. */
void rguard__fp_end(uint32_t action, int status) __attribute__((noreturn, cold));

#endif
