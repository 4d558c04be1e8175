/* SPDX-License-Identifier: Apache-2.0 */
/* The same bytes as a users file, as the words of a change, and as a reply to MEMBER LIST. */
#include "fuzz.h"
#include "raftlog/tool/kv/tool/connection.h"

#include <stdlib.h>
#include <string.h>

static void as_users(const uint8_t *data, size_t size)
{
    static struct kv_users users;
    unsigned line = 0;
    FILE *file = fmemopen((void *)data, size, "r");
    if (kv_users_read(file, &users, &line) == NULL) {
        RGUARD_ASSERT(kv_users_same(&users, &users.all[users.n - 1]) == &users.all[users.n - 1]);
    }
    fclose(file);
}

static void as_change(const uint8_t *data, size_t size)
{
    struct kv_change change;
    char *text = strndup((const char *)data, size), *words[KV_CHANGE_WORDS];
    unsigned n = 0;
    for (char *rest = text; rest != NULL && n < KV_CHANGE_WORDS; n++) {
        words[n] = strsep(&rest, " ");
    }
    if (n > 0 && kv_change_parse(words, n, &change) == NULL) {
        RGUARD_ASSERT(strpbrk(change.text, "\r\n\"'\\") == NULL);
    }
    free(text);
}

static void as_reply(const uint8_t *data, size_t size)
{
    static struct kv_conn link;
    static struct kv_member_list roster;
    link.bio = BIO_new_mem_buf(data, (int)size);
    if (kv_conn_receive(&link) == KV_REPLY_OK && kv_member_list_parse(link.text, &roster)) {
        for (unsigned i = 0; i < roster.n; i++) {
            RGUARD_ASSERT(strpbrk(roster.all[i].announce, "\r\n\"\\") == NULL);
        }
    }
    kv_conn_close(&link);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size > 0) {
        as_users(data, size);
        as_change(data, size);
        as_reply(data, size);
    }
    return 0;
}
