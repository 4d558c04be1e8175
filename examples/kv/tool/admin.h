/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_TOOL_ADMIN_H
#define KV_TOOL_ADMIN_H

#include "connection.h"

/* What the operator wants, carried to whichever node leads. The functions return an exit code, and
 * have explained any but 0 on standard error. */

enum { EXIT_REFUSED = 2, EXIT_UNDONE = 3, EXIT_TIMEOUT = 4, EXIT_UNKNOWN = 5 };

#define KV_MAX_NODES (4 * RGUARD_MAX_MEMBERS)

struct kv_admin
{
    struct kv_conn conn;
    char nodes[KV_MAX_NODES][KV_ADDRESS_CAP]; /* client ports: given, listed or redirected to */
    unsigned n_nodes;
    unsigned at;                           /* the one that is asked */
    unsigned turn;                         /* the one that was last tried without a hint */
    char last_error[KV_ADDRESS_CAP + 512]; /* the last one */
    struct kv_member_list members;
};

/* Its place among the nodes; -1: no address, or too many. */
int kv_admin_add_node(struct kv_admin *e, const char *address);

/* Fills the roster: the leader's, or if @local that of the first node that answers. */
int kv_admin_list(struct kv_admin *e, bool local);

int kv_admin_change(struct kv_admin *e, const struct kv_change *change);

#endif
