/* SPDX-License-Identifier: Apache-2.0 */
/* Text for other programs to read: pieces put into a buffer, JSON strings, events. */
#include "raftlog/util/support.h"

#include <raftguard/testing.h>

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <time.h>

#define EVENT_HEAD 160u

__attribute__((format(printf, 2, 0))) static void add(struct rguard_text *t, const char *fmt,
                                                      va_list args)
{
    size_t room = t->len < t->cap ? t->cap - t->len : 0;
    int n = vsnprintf(room > 0 ? t->buf + t->len : NULL, room, fmt, args);
    t->len += n > 0 ? (size_t)n : 0;
}

void rguard__text_add(struct rguard_text *t, const char *fmt, ...)
{
    va_list args;
    va_start(args, fmt);
    add(t, fmt, args);
    va_end(args);
}

void rguard__text_quote(struct rguard_text *t, const char *s)
{
    rguard__text_add(t, "\"");
    for (const unsigned char *p = (const unsigned char *)s; *p != '\0'; p++) {
        bool plain = *p >= ' ' && *p <= '~' && *p != '"' && *p != '\\';
        rguard__text_add(t, plain || RGUARD_TEST_OFF("escape") ? "%c" : "\\u%04x", *p);
    }
    rguard__text_add(t, "\"");
}

void rguard__event(const struct rguard_node *node, const char *name, const char *fmt, ...)
{
    if (node->opt.event == NULL) {
        return;
    }
    char json[EVENT_HEAD + RGUARD_EVENT_BYTES], date[32];
    struct rguard_text t = {json, sizeof json, 0};
    struct timespec now;
    struct tm tm;
    clock_gettime(CLOCK_REALTIME, &now);
    strftime(date, sizeof date, "%Y-%m-%dT%H:%M:%S", gmtime_r(&now.tv_sec, &tm));
    rguard__text_add(&t, "{\"time\":\"%s.%06ldZ\",\"node\":%" PRIu64 ",\"event\":\"%s\",", date,
                     now.tv_nsec / 1000, node->opt.id, name);

    const size_t head = t.len;
    va_list args;
    va_start(args, fmt);
    add(&t, fmt, args);
    va_end(args);
    if (t.len - head >= RGUARD_EVENT_BYTES) {
        t.len = head;
        rguard__text_add(&t, "\"truncated\":true");
    }
    rguard__text_add(&t, "}");
    node->opt.event(node->opt.log_user, json);
}
