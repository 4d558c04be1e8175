/* SPDX-License-Identifier: Apache-2.0 */
/* Growing text, and files that appear atomically. */
#include "text.h"

#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

void *cv_grow(void *p, size_t bytes)
{
    void *q = realloc(p, bytes);
    if (q == NULL) {
        fputs("rguard-converge: memory: none left\n", stderr);
        exit(1);
    }
    return q;
}

void *cv_reserve(void *p, size_t n, size_t *cap, size_t size)
{
    if (n < *cap) {
        return p;
    }
    *cap = *cap == 0 ? 64 : *cap * 2;
    return cv_grow(p, *cap * size);
}

void cv_text_add(struct cv_text *t, const char *fmt, ...)
{
    va_list ap, again;
    va_start(ap, fmt);
    va_copy(again, ap);
    int n = vsnprintf(NULL, 0, fmt, ap);
    va_end(ap);
    if (n > 0) {
        if (t->len + (size_t)n + 1 > t->cap) {
            t->cap = (t->len + (size_t)n + 1) * 2;
            t->data = cv_grow(t->data, t->cap);
        }
        vsnprintf(t->data + t->len, (size_t)n + 1, fmt, again);
        t->len += (size_t)n;
    }
    va_end(again);
}

void cv_text_free(struct cv_text *t)
{
    free(t->data);
    *t = (struct cv_text){0};
}

int cv_text_save(const struct cv_text *t, const char *path)
{
    char tmp[4200];
    if ((size_t)snprintf(tmp, sizeof tmp, "%s.tmp", path) >= sizeof tmp) {
        return -ENAMETOOLONG;
    }
    int fd = open(tmp, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0644);
    if (fd < 0) {
        return -errno;
    }
    int rv = 0;
    for (size_t done = 0; done < t->len;) {
        ssize_t n = write(fd, t->data + done, t->len - done);
        if (n < 0) {
            rv = -errno;
            break;
        }
        done += (size_t)n;
    }
    if (close(fd) != 0 && rv == 0) {
        rv = -errno;
    }
    if (rv == 0 && rename(tmp, path) != 0) {
        rv = -errno;
    }
    if (rv != 0) {
        unlink(tmp);
    }
    return rv;
}

void cv_text_html(struct cv_text *t, const char *s)
{
    static const char special[] = "&<>\"", *const names[] = {"amp", "lt", "gt", "quot"};
    for (; *s != '\0'; s++) {
        const char *at = strchr(special, *s);
        if (at != NULL) {
            cv_text_add(t, "&%s;", names[at - special]);
        } else {
            cv_text_add(t, "%c", (unsigned char)*s < ' ' && *s != '\n' ? ' ' : *s);
        }
    }
}

void cv_text_json(struct cv_text *t, json_object *document, int layout)
{
    cv_text_add(t, "%s\n", json_format(document, layout));
    json_object_put(document);
}
