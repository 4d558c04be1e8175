/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_DEATH_H
#define RGUARD_SIM_DEATH_H

#include <stdint.h>

struct node;

/* Notes that the node's engine applies the entry @index, which has a bug, and whether that
 * @strikes. oracle_death() counts the failures of one entry in a row as one fault. The try that
 * @is_awaited, 30 seconds after an error, comes on top of those at growing pauses. */
void oracle_bug_tried(const struct node *n, uint64_t index, bool strikes, bool is_awaited);

/* Returns true if the cause in n->why ends a process under every policy. */
bool death_is_exit(const struct node *n);

#endif
