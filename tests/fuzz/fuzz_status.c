/* SPDX-License-Identifier: Apache-2.0 */
/* The replies of several nodes to rguard-status, separated by the byte 0xff; the same as a request, and as a list of addresses. */
#include "fuzz.h"

#include "raftlog/net/stand_in.h"
#include "raftlog/tool/status/status.h"

#include <stdlib.h>
#include <string.h>

static void as_request(const uint8_t *data, size_t size)
{
    struct rguard_status_request request, again;
    uint8_t bytes[RGUARD_STATUS_REQUEST_BYTES];
    if (rguard__status_request_decode(data, size, &request)) {
        rguard__status_request_encode(&request, bytes);
        RGUARD_ASSERT(rguard__status_request_decode(bytes, sizeof bytes, &again));
        RGUARD_ASSERT(again.index == request.index && again.force == request.force);
        RGUARD_ASSERT(again.by == request.by && strcmp(again.address, request.address) == 0);
    }
}

static void as_addresses(const uint8_t *data, size_t size)
{
    struct st_addresses all = {.n = 0};
    char *list = strndup((const char *)data, size);
    RGUARD_ASSERT(st_addresses_add(&all, list) != NULL || all.n > 0);
    for (unsigned i = 0; i < all.n; i++) {
        RGUARD_ASSERT(strstr(list, all.each[i]) != NULL);
    }
    free(list);
}

/* Node i listens at "a:i". If its part is no reply, the part's length selects another outcome. */
static void fill(struct st_survey *survey, const uint8_t *at, const uint8_t *end)
{
    for (survey->n = 0; at < end && survey->n < 6; at++) {
        const uint8_t *stop = memchr(at, 0xff, (size_t)(end - at));
        const size_t len = (size_t)((stop != NULL ? stop : end) - at);
        struct st_node *node = &survey->nodes[survey->n++];
        *node = (struct st_node){.id = survey->n % 5, .nonce = len, .is_given = len % 2};
        snprintf(node->address, sizeof node->address, "a:%u", survey->n);
        node->outcome = st_reply_parse(at, len, &node->reply) ? ST_ANSWERED : 1 + len % ST_REFUSED;
        at += len;
    }
}

static void print(void (*how)(FILE *, const struct st_options *, const struct st_diagnosis *),
                  const struct st_diagnosis *d)
{
    const struct st_options options = {.name = "fuzz", .prefix = "rguard-"};
    char *text;
    size_t len;
    FILE *to = open_memstream(&text, &len);
    how(to, &options, d);
    fclose(to);
    for (size_t i = 0; i < len; i++) {
        RGUARD_ASSERT((unsigned char)text[i] >= ' ' ? text[i] != 0x7f : text[i] == '\n');
    }
    free(text);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct st_survey survey;
    static struct st_diagnosis d;
    if (size == 0) {
        return 0;
    }
    as_request(data, size);
    as_addresses(data, size);
    (void)rguard__asks_for_stand_in(data, size);
    fill(&survey, data, data + size);
    if (st_diagnose(&survey, &d)) {
        RGUARD_ASSERT(d.survives == 0 || 2 * (d.working - d.survives) > d.voters);
        print(st_print_table, &d);
        print(st_print_list, &d);
    }
    print(st_print_json, &d);
    return 0;
}
