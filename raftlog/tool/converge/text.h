/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_TEXT_H
#define CV_TEXT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Growing text buffers, and JSON documents in them. Running out of memory exits with code 1: the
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

/* Appends @s with & < > " escaped for HTML. */
void cv_text_html(struct cv_text *t, const char *s);

/* ---- JSON ------------------------------------------------------------------------------------ */

/* Lays out an indented JSON document in @out; guard/support/json.h writes its strings. In all
 * functions @key is NULL for an element of an array, and for the document itself. */
struct cv_json
{
    struct cv_text *out;
    unsigned depth;
    /* True if the open object or array has a member already, so that the next needs a comma. */
    bool comma;
};

/* Opens an object or an array. @bracket is '{' or '['. */
void cv_json_open(struct cv_json *j, const char *key, char bracket);
/* Closes the innermost object or array. @bracket is '}' or ']'. */
void cv_json_close(struct cv_json *j, char bracket);
/* Adds a string, or null if @value is NULL. */
void cv_json_string(struct cv_json *j, const char *key, const char *value);
/* Adds an unsigned integer. */
void cv_json_uint(struct cv_json *j, const char *key, uint64_t value);
/* Adds a number with @decimals decimals, or null if it is not finite. */
void cv_json_number(struct cv_json *j, const char *key, double value, int decimals);
/* Adds true or false. */
void cv_json_bool(struct cv_json *j, const char *key, bool value);

#endif
