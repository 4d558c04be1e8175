/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_RULES_H
#define RGUARD_SIM_RULES_H

/* These hooks show sim_rules.c what the disks and the links do. sim.h includes this file. */

struct packet;
struct rguard_frame;

/* Notes that @n has opened its log, after a start or a repair. */
void rules_log_opened(struct node *n);
/* Notes an operation of the disk of @n. */
void rules_disk(struct node *n, const struct sim_event *e);
/* Checks the frame of this @type, with the @len bytes at @body, that @n is sending to the node @to. */
void rules_sending(struct node *n, uint64_t to, uint16_t type, const uint8_t *body, size_t len);
/* Notes that @n is about to be given the frame @f, which has left its sender at the time @sent. */
void rules_delivering(struct node *n, const struct rguard_frame *f, vtime sent);
/* Checks the entry @index of its own term, which the leader @n is the first to commit. */
void rules_commit(struct node *n, uint64_t index);
/* Checks the read @op, which is being answered. */
void rules_read(const struct op *op);
/* Checks @n after each event at it. */
void rules_node(struct node *n);

#endif
