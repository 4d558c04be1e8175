/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_TEXT_H
#define CV_TEXT_H

#include <stddef.h>
#include <stdint.h>

#include "guard/tool/json.h"

/* Growing text buffers. Running out of memory exits with code 1: the
 * harness could do nothing useful then, and no caller has to check. */

struct cv_text
{
    /* The text is NUL-terminated, or NULL while nothing has been added. */
    char *data;
    size_t len, cap;
};

/* Reallocates @p as realloc() does, but exits instead of returning NULL. */
void *cv_grow(void *p, size_t bytes);

/* Makes space for one more element of @size bytes in the array @p, which has @n elements and the
 * capacity *@cap. Returns the array, which may have moved. */
void *cv_reserve(void *p, size_t n, size_t *cap, size_t size);

/* Appends to @t as printf() would print. */
void cv_text_add(struct cv_text *t, const char *fmt, ...) __attribute__((format(printf, 2, 3)));
/* Frees the text and leaves @t empty. */
void cv_text_free(struct cv_text *t);

/* Saves the text to "@path.tmp" and renames that to @path, so that no reader sees half of it.
 * Returns 0 or -errno. */
int cv_text_save(const struct cv_text *t, const char *path);

/* Appends @s with & < > " escaped for HTML or XML, and a blank for a control character. */
void cv_text_html(struct cv_text *t, const char *s);

/* Appends @document in @layout and a newline, and releases the document. */
void cv_text_json(struct cv_text *t, json_object *document, int layout);

#endif
