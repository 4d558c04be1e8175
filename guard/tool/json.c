/* SPDX-License-Identifier: Apache-2.0 */
/* json-c copies bytes that are not UTF-8 into its output. So strings are escaped by the rule of
 * guard/support/json.h, as the library's events are. */
#include "guard/tool/json.h"

#include <err.h>
#include <inttypes.h>
#include <math.h>
#include <stdlib.h>
#include <sysexits.h>

#include "guard/support/json.h"

static void need_memory(bool got_it)
{
    if (!got_it) {
        errx(EX_OSERR, "out of memory");
    }
}

static json_object *made(json_object *value)
{
    need_memory(value != NULL);
    return value;
}

json_object *json_extend(json_object *object, const struct json_member *members)
{
    for (const struct json_member *m = members; m->key != NULL; m++) {
        need_memory(json_object_object_add(made(object), m->key, m->value) == 0);
    }
    return object;
}

json_object *json_array(void)
{
    return made(json_object_new_array());
}

void json_append(json_object *array, json_object *value)
{
    need_memory(json_object_array_add(array, value) == 0);
}

static void put_bytes(void *buffer, const char *bytes, size_t len)
{
    need_memory(printbuf_memappend(buffer, bytes, (int)len) >= 0);
}

static int put_string(json_object *string, struct printbuf *buffer, int level, int flags)
{
    (void)level, (void)flags;
    rguard__json_string(json_object_get_string(string), SIZE_MAX, put_bytes, buffer);
    return 0;
}

json_object *json_text(const char *text)
{
    if (text == NULL) {
        return NULL;
    }
    json_object *string = made(json_object_new_string(text));
    json_object_set_serializer(string, put_string, NULL, NULL);
    return string;
}

json_object *json_uint(uint64_t value)
{
    return made(json_object_new_uint64(value));
}

json_object *json_int(int64_t value)
{
    return made(json_object_new_int64(value));
}

json_object *json_hex(uint64_t value, int digits)
{
    char text[17];
    snprintf(text, sizeof text, "%0*" PRIx64, digits, value);
    return json_text(text);
}

/* json-c prints the text that comes with a number without looking at it. */
json_object *json_verbatim(const char *json)
{
    return made(json_object_new_double_s(0, json));
}

json_object *json_flag(bool value)
{
    return made(json_object_new_boolean(value));
}

json_object *json_number(double value, int decimals)
{
    char text[400];
    snprintf(text, sizeof text, "%.*f", decimals, value);
    return isfinite(value) ? made(json_object_new_double_s(value, text)) : NULL;
}

const char *json_format(json_object *document, int layout)
{
    const char *text = json_object_to_json_string_ext(document, layout);
    need_memory(text != NULL);
    return text;
}

void json_print(FILE *to, json_object *document, int layout)
{
    fprintf(to, "%s\n", json_format(document, layout));
    json_object_put(document);
}

json_object *json_generate(struct json_generator generator)
{
    json_object *array = json_array();
    struct json_generator *copy = malloc(sizeof *copy);
    need_memory(copy != NULL);
    *copy = generator;
    json_object_set_userdata(array, copy, json_object_free_userdata);
    return array;
}

static void put_spaced(FILE *to, json_object *value, bool rows);

static void put_elements(FILE *to, json_object *array, bool rows)
{
    const struct json_generator *g = json_object_get_userdata(array);
    const size_t n = g != NULL ? g->n : json_object_array_length(array);
    bool any = false;
    fputc('[', to);
    for (size_t i = 0; i < n; i++) {
        json_object *element =
            g != NULL ? g->make(g, i) : json_object_get(json_object_array_get_idx(array, i));
        if (element != NULL || g == NULL) {
            fprintf(to, "%s%s", any ? "," : "", rows ? "\n  " : any ? " " : "");
            put_spaced(to, element, false);
            json_object_put(element);
            any = true;
        }
    }
    fputs(rows && any ? "\n ]" : "]", to);
}

static void put_spaced(FILE *to, json_object *value, bool rows)
{
    if (json_object_is_type(value, json_type_object)) {
        const char *comma = "";
        json_object_iter member;
        fputc('{', to);
        json_object_object_foreachC(value, member)
        {
            fprintf(to, "%s\"%s\": ", comma, member.key);
            put_spaced(to, member.val, rows);
            comma = rows ? ",\n " : ", ";
        }
        fputc('}', to);
    } else if (json_object_is_type(value, json_type_array)) {
        put_elements(to, value, rows);
    } else {
        fputs(json_format(value, JSON_COMPACT), to);
    }
}

void json_print_line(FILE *to, json_object *object)
{
    put_spaced(to, object, false);
    fputc('\n', to);
    json_object_put(object);
}

void json_print_rows(FILE *to, json_object *object)
{
    put_spaced(to, object, true);
    fputc('\n', to);
    json_object_put(object);
}
