/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_RAFTLOG_PEER_LIST_H
#define RGUARD_RAFTLOG_PEER_LIST_H

/* The syntax of a list of peers, which a node's --peers and all tools share:
 *
 *     list = [ item ] { "," [ item ] }
 *     item = [ id "=" ] address
 *
 * Blanks around an id or an address do not matter. Whether an id is needed, and whether an address
 * will do, is up to the caller. The parser is inline because the archive of rguard_main() cannot call
 * the private functions of the shared library. */
#include "guard/support/words.h"

#include <string.h>

/* This is one item of a list. Its address points into the list, and may be empty. */
struct rguard__listed_peer
{
    enum { RGUARD__ID_ABSENT, RGUARD__ID_GIVEN, RGUARD__ID_MALFORMED } id_is;
    uint64_t id; /* This is 0 unless an id is given. */
    struct rguard__word address;
};

/* Takes the next item from *@list, and advances *@list beyond its comma. Returns false if there is
 * none left. */
static inline bool rguard__next_peer(const char **list, struct rguard__listed_peer *out)
{
    struct rguard__word item;
    if (!rguard__next_item(list, ",", &item)) {
        return false;
    }
    *out = (struct rguard__listed_peer){.id_is = RGUARD__ID_ABSENT, .address = item};
    const char *equals = memchr(item.text, '=', item.len);
    if (equals != NULL) {
        const size_t id_len = (size_t)(equals - item.text);
        const bool is_number =
            rguard__word_number(rguard__trimmed(item.text, id_len), UINT64_MAX, &out->id);
        out->id_is = is_number ? RGUARD__ID_GIVEN : RGUARD__ID_MALFORMED;
        out->address = rguard__trimmed(equals + 1, item.len - id_len - 1);
    }
    return true;
}

/* Copies the address of @peer into the @cap bytes at @out. Returns false if it does not fit. */
static inline bool rguard__peer_address(const struct rguard__listed_peer *peer, char *out,
                                        size_t cap)
{
    if (peer->address.len >= cap) {
        return false;
    }
    memcpy(out, peer->address.text, peer->address.len);
    out[peer->address.len] = '\0';
    return true;
}

#endif
