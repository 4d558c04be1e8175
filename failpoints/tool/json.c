/* SPDX-License-Identifier: Apache-2.0 */
/* Parses the control protocol's JSON replies with json-c, from a socket or from a saved file. */
#include "failpoints/tool/tool.h"

#include <stdio.h>
#include <string.h>

json_object *fp_json_parse(const char *name, const char *text)
{
    json_tokener *parser = json_tokener_new();
    if (parser == NULL) {
        fprintf(stderr, "rguard-fp: %s: out of memory\n", name);
        return NULL;
    }
    text += rguard__fp_bom(text);
    json_object *value = json_tokener_parse_ex(parser, text, -1);
    if (value == NULL) {
        const enum json_tokener_error error = json_tokener_get_error(parser);
        fprintf(stderr, "rguard-fp: %s: line %zu: not a JSON object in UTF-8: %s\n", name,
                rguard__fp_position(text, json_tokener_get_parse_end(parser)).line,
                error == json_tokener_success ? "null" : json_tokener_error_desc(error));
    }
    json_tokener_free(parser);
    return value;
}

const char *fp_json_text(const json_object *object, const char *key)
{
    char *text = (char *)(uintptr_t)json_object_get_string(json_object_object_get(object, key));
    for (char *p = text; p != NULL && *p != '\0'; p++) {
        *p = (unsigned char)*p < ' ' ? ' ' : *p;
    }
    return text != NULL ? text : "";
}

json_object *fp_json_at(const json_object *object, const char *key, size_t i)
{
    const json_object *array = json_object_object_get(object, key);
    return json_object_is_type(array, json_type_array) ? json_object_array_get_idx(array, i) : NULL;
}
