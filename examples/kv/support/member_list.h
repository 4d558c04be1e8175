/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_MEMBER_LIST_H
#define KV_MEMBER_LIST_H

#include "address.h"
#include "resp.h"

#include <raftguard/raftlog.h>

/* The words of MEMBER, for the server and the operator's tool: a change, and the list. */

#define KV_CHANGE_WORDS    3
#define KV_MEMBER_LIST_CAP (16u << 10) /* of the list as text */

struct kv_change
{
    struct rguard_change what; /* its address is the one below */
    char address[KV_ADDRESS_CAP];
    char text[KV_ADDRESS_CAP + 64]; /* "replace 2 4" */
};

struct kv_member
{
    uint64_t id, lag;
    char address[KV_ADDRESS_CAP], announce[KV_ADDRESS_CAP]; /* "-": not known */
    bool votes, leads, alive, learns;
};

struct kv_member_list
{
    struct kv_member all[RGUARD_MAX_MEMBERS];
    unsigned n;
    bool changing;
};

/* NULL, or what is wrong. Of @n words, at least 1, it looks at KV_CHANGE_WORDS at most. */
const char *kv_change_parse(char *const *words, unsigned n, struct kv_change *change);

/* The list is a line for each member, written to a struct resp_out, and perhaps this one. */
#define KV_MEMBER_LIST_CHANGING "changing\n"
void kv_member_list_line(void *out, const struct rguard_member *member);

/* Cuts @text up. */
bool kv_member_list_parse(char *text, struct kv_member_list *list);

const struct kv_member *kv_member_list_find(const struct kv_member_list *list, uint64_t id);

/* Is it as @change wants it? */
bool kv_member_list_shows(const struct kv_member_list *list, const struct rguard_change *change);

#endif
