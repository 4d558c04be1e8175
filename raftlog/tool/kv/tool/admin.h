/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_TOOL_ADMIN_H
#define KV_TOOL_ADMIN_H

#include "connection.h"

/* Lists and changes the members for rguard-kv member, at whichever node leads. The list and change
 * functions return an exit code, and have explained any but 0 on standard error. */

enum { EXIT_REFUSED = 2, EXIT_UNDONE = 3, EXIT_TIMEOUT = 4, EXIT_UNKNOWN = 5 };

#define KV_MAX_NODES (4 * RGUARD_MAX_MEMBERS)

struct kv_admin
{
    struct kv_conn conn;
    /* These are the known client addresses: from --at, from a member list, or from a
     * redirection. */
    char nodes[KV_MAX_NODES][ADDRESS_CAP];
    unsigned n_nodes;
    unsigned at;   /* The node with this index is being asked. */
    unsigned turn; /* This counter picks the next node when no redirection names one. */
    /* This is the last reason to retry, which is shown after a timeout. */
    char last_error[ADDRESS_CAP + 512];
    struct kv_member_list members;
    /* If this is not NULL, it is called once when a list has been awaited for two seconds. */
    void (*on_delay)(struct kv_admin *e);
};

/* Adds @address to the known nodes unless it is there, and returns its index. Returns -1 if it is
 * malformed or the list is full. */
int kv_admin_add_node(struct kv_admin *e, const char *address);

/* Fetches the member list into e->members: from the leader, or with @local from the first node that
 * answers. */
int kv_admin_list(struct kv_admin *e, bool local);

/* Fetches into e->members the list of the first node that answers within a second, leader or not.
 * Returns false, and says nothing, if none does. */
bool kv_admin_glance(struct kv_admin *e);

/* Asks all members in e->members at once for their own states, for a second at most. */
void kv_admin_ask_states(struct kv_admin *e);

/* Has the leader make @change. If the leader is lost meanwhile, it finds out from the next one
 * whether the change was made. */
int kv_admin_change(struct kv_admin *e, const struct kv_change *change);

#endif
