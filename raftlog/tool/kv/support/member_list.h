/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_MEMBER_LIST_H
#define KV_MEMBER_LIST_H

#include "raftlog/main/address.h"
#include "raftlog/resp/resp.h"

#include <raftguard/raftlog.h>

/* The text forms of a membership change and of the member list, which the MEMBER command and
 * rguard-kv member share. */

#define KV_CHANGE_WORDS    3
#define KV_MEMBER_LIST_CAP (16u << 10) /* The list has at most this many bytes as text. */

struct kv_change
{
    struct rguard_change what; /* what.address points to the field below. */
    char address[ADDRESS_CAP];
    char text[ADDRESS_CAP + 64]; /* This is the change in words, such as "replace 2 4". */
};

struct kv_member
{
    uint64_t id, lag;
    /* An address that is not known is "-". */
    char address[ADDRESS_CAP], announce[ADDRESS_CAP];
    bool votes, leads, alive, learns; /* learns is true for a recovering member. */
    char state[16];                   /* This is the member's reply to MEMBER STATE, or is empty. */
};

struct kv_member_list
{
    struct kv_member all[RGUARD_MAX_MEMBERS];
    unsigned n;
    bool changing; /* True while a change is under way. */
};

/* Parses a change from @n words (@n >= 1), of which it reads at most KV_CHANGE_WORDS. Returns NULL,
 * or a text that says what is wrong. */
const char *kv_change_parse(char *const *words, unsigned n, struct kv_change *change);

/* This line ends the list while a change is under way. */
#define KV_MEMBER_LIST_CHANGING "changing\n"

/* Appends the line for @member to @out, a struct resp_out. It is a callback for
 * rguard_members(). */
void kv_member_list_line(void *out, const struct rguard_member *member);

/* Parses @text, which it overwrites. Returns false if that is no member list. */
bool kv_member_list_parse(char *text, struct kv_member_list *list);

/* Returns whether the list shows the result of @change. */
bool kv_member_list_shows(const struct kv_member_list *list, const struct rguard_change *change);

#endif
