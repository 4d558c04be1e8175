/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TOOL_JSON_H
#define RGUARD_TOOL_JSON_H

/* Builds the tools' JSON with json-c. NULL is JSON's null. An object or an array owns what is put
 * into it. A tool exits when memory runs out, so no caller has to check. */
#include <json-c/json.h>
#include <stdint.h>
#include <stdio.h>

/* A document is printed without blanks, or with a line for each member and element. */
#define JSON_COMPACT  JSON_C_TO_STRING_PLAIN
#define JSON_INDENTED (JSON_C_TO_STRING_PRETTY | JSON_C_TO_STRING_SPACED)

struct json_member
{
    const char *key;
    json_object *value;
};

/* These two make an object of members such as {"id", json_uint(1)}, or add them to @object. */
#define JSON_OBJECT(...)         JSON_EXTEND(json_object_new_object(), __VA_ARGS__)
#define JSON_EXTEND(object, ...) json_extend(object, (const struct json_member[]){__VA_ARGS__, {0}})

/* Adds @members, which end with a NULL key, to @object. Returns @object. */
json_object *json_extend(json_object *object, const struct json_member *members);
/* Returns an empty array. */
json_object *json_array(void);
/* Adds @value at the end of @array. */
void json_append(json_object *array, json_object *value);

/* Returns a string, or null if @text is NULL. It is valid JSON even if @text is not UTF-8. */
json_object *json_text(const char *text);
/* Returns an unsigned integer. */
json_object *json_uint(uint64_t value);
/* Returns a signed integer. */
json_object *json_int(int64_t value);
/* Returns a string with @value in hexadecimal, padded with zeros to @digits (at most 16). */
json_object *json_hex(uint64_t value, int digits);
/* Returns a value that is printed as @json, which must be valid JSON already. */
json_object *json_verbatim(const char *json);
/* Returns true or false. */
json_object *json_flag(bool value);
/* Returns a number with @decimals decimals, or null if it is not finite. */
json_object *json_number(double value, int decimals);

/* Returns the text of @document in @layout, which is valid until the document is released. */
const char *json_format(json_object *document, int layout);
/* Prints @document and a newline, and releases it. Errors are left in ferror(). */
void json_print(FILE *to, json_object *document, int layout);

/* These two are like json_print(), with a blank after each colon and comma and nowhere else, a
 * layout that json-c lacks. The first prints one line. The second starts a line for each member of
 * @object, and for each element of a member that is an array. Keys must need no escapes. */
void json_print_line(FILE *to, json_object *object);
void json_print_rows(FILE *to, json_object *object);

/* This describes an array whose elements are made one at a time while it is printed. json-c needs
 * about 1 KiB for an object, which is too much to hold for every record of a log. */
struct json_generator
{
    size_t n;
    /* Returns the JSON value at position @i of the array, or NULL to leave that out. */
    json_object *(*make)(const struct json_generator *generator, size_t i);
    /* These are for make(), and must stay valid until the array is printed. */
    const void *items, *context;
};

/* Returns the array of @generator. Only json_print_line() and json_print_rows() can print it. */
json_object *json_generate(struct json_generator generator);

#endif
