/* SPDX-License-Identifier: Apache-2.0 */
/* This file parses the records that import reads: binary frames, or JSON objects in any layout.
 *
 * json-c gets the text in pieces that end at a comma, a brace or a newline. That limits memory to
 * one record and gives each error its line. It also reveals two mistakes that json-c accepts: a
 * duplicate key, which shows as too many commas, and a number beyond 64 bits, which sets errno. */
#include "guard/support/testing.h"
#include "raftlog/tool/wal/tool.h"

#include <raftguard/crc32c.h>

#include <ctype.h>
#include <errno.h>
#include <inttypes.h>
#include <json-c/json.h>
#include <stdarg.h>
#include <string.h>

/* A record in JSON has this many keys. */
#define KEYS 6
/* json-c gets at most this many bytes at a time. */
#define PIECE 4096
/* The JSON text of one record may be at most this long. */
#define LONGEST (2 * WAL_RECORD_MAX + PIECE)
#define CHANGED "not as export wrote it"

bool tool_input_refuse(struct tool_input *in, const char *fmt, ...)
{
    va_list ap;
    const int at =
        snprintf(in->why, sizeof in->why, "%s %" PRIu64 ": ", in->line != 0 ? "line" : "frame",
                 in->line != 0 ? in->line : in->records);
    RGUARD_ASSERT(at > 0 && (size_t)at < sizeof in->why);
    va_start(ap, fmt);
    (void)vsnprintf(in->why + at, sizeof in->why - (size_t)at, fmt, ap);
    va_end(ap);
    return false;
}

static bool allocate(struct tool_input *in, size_t len, uint8_t **data)
{
    *data = malloc(len + 1);
    return *data != NULL || tool_input_refuse(in, "out of memory");
}

/* ---- JSON ------------------------------------------------------------------------------------ */

/* Reads up to and including the next comma, closing brace or newline, but at most PIECE bytes.
 * Returns the length, which is 0 at the end of the input. */
static int get_piece(FILE *from, char piece[PIECE])
{
    int len = 0, c = 0;
    while (len < PIECE && c != ',' && c != '}' && c != '\n' && (c = getc_unlocked(from)) != EOF) {
        piece[len++] = (char)c;
    }
    return len;
}

/* Feeds @parser until it has one whole object. Returns false after refusing the input. */
static bool parse(struct tool_input *in, json_tokener *parser, json_object **object)
{
    char piece[PIECE];
    int commas = 0;
    for (uint64_t bytes = 0; *object == NULL;) {
        const int len = get_piece(in->file, piece);
        if (len == 0) {
            return tool_input_refuse(in, "the input ends inside this record");
        }
        errno = 0;
        *object = json_tokener_parse_ex(parser, piece, len);
        const enum json_tokener_error error = json_tokener_get_error(parser);
        const bool too_large = errno == ERANGE;
        if (too_large || (*object == NULL && error != json_tokener_continue)) {
            const uint64_t line = in->newlines + 1;
            const char *why =
                too_large ? "a number has more than 64 bits" : json_tokener_error_desc(error);
            return line == in->line
                       ? tool_input_refuse(in, "bad JSON: %s", why)
                       : tool_input_refuse(in, "bad JSON, seen in line %" PRIu64 ": %s", line, why);
        }
        in->newlines += piece[len - 1] == '\n';
        commas += piece[len - 1] == ',';
        bytes += (uint64_t)len;
        if (commas >= KEYS) {
            return tool_input_refuse(in,
                                     "too many keys or commas: a record has index, term, type, "
                                     "len, crc and data, once each");
        }
        if (bytes > LONGEST) {
            return tool_input_refuse(in, "longer than any record");
        }
    }
    return true;
}

static bool get_number(struct tool_input *in, const json_object *object, const char *key,
                       uint64_t most, uint64_t *out)
{
    const json_object *value = json_object_object_get(object, key);
    *out = json_object_is_type(value, json_type_int) ? json_object_get_uint64(value) : 0;
    if (value == NULL) {
        return tool_input_refuse(in, "\"%s\" is missing", key);
    }
    if (!json_object_is_type(value, json_type_int) || json_object_get_int64(value) < 0 ||
        *out > most) {
        return tool_input_refuse(in, "\"%s\" is not an integer from 0 to %" PRIu64, key, most);
    }
    return true;
}

static int nibble(char digit)
{
    return digit <= '9' ? digit - '0' : tolower(digit) - 'a' + 10;
}

static bool get_hex(struct tool_input *in, json_object *value, size_t len, uint8_t **data)
{
    if (!json_object_is_type(value, json_type_string)) {
        return tool_input_refuse(in, "\"data\" is missing, or not a string");
    }
    const char *hex = json_object_get_string(value);
    if ((size_t)json_object_get_string_len(value) != 2 * len ||
        strspn(hex, "0123456789abcdefABCDEF") != 2 * len) {
        return tool_input_refuse(in, "\"data\" is not %zu bytes in hex: " CHANGED, len);
    }
    if (!allocate(in, len, data)) {
        return false;
    }
    for (size_t i = 0; i < len; i++) {
        (*data)[i] = (uint8_t)(nibble(hex[2 * i]) << 4 | nibble(hex[2 * i + 1]));
    }
    return true;
}

static bool get_json(struct tool_input *in, struct rguard_wal_record *r, uint8_t **data)
{
    json_tokener *parser = json_tokener_new();
    json_object *object = NULL;
    uint64_t type = 0, len = 0, crc = 0;
    if (parser == NULL) {
        return tool_input_refuse(in, "out of memory");
    }
    json_tokener_set_flags(parser, JSON_TOKENER_STRICT);
    bool good = parse(in, parser, &object);
    json_tokener_free(parser);
    good = good && get_number(in, object, "index", UINT64_MAX, &r->index) &&
           get_number(in, object, "term", UINT64_MAX, &r->term) &&
           get_number(in, object, "type", UINT16_MAX, &type) &&
           get_number(in, object, "len", WAL_RECORD_MAX, &len) &&
           get_number(in, object, "crc", UINT32_MAX, &crc) &&
           get_hex(in, json_object_object_get(object, "data"), len, data);
    r->type = (uint32_t)type;
    r->len = (uint32_t)len;
    r->crc = (uint32_t)crc;
    json_object_put(object);
    return good;
}

/* ---- binary frames, and the choice between the two forms ------------------------------------- */

static bool get_frame(struct tool_input *in, struct rguard_wal_record *r, uint8_t **data)
{
    struct tool_frame f = {.len = 0};
    const size_t got = fread(&f, 1, sizeof f, in->file);
    const uint32_t crc = f.header_crc;
    if (memcmp(f.magic, "RGRX", sizeof f.magic) != 0) {
        return tool_input_refuse(in, "%s",
                                 f.magic[0] == '['
                                     ? "an array; jq '.[]' makes records of it"
                                     : "neither a JSON object in UTF-8 nor a binary record");
    }
    in->line = 0;
    f.header_crc = 0;
    if (got != sizeof f || rguard_crc32c(0, &f, sizeof f) != crc || f.len > WAL_RECORD_MAX) {
        return tool_input_refuse(in, "the header is " CHANGED);
    }
    *r = (struct rguard_wal_record){
        .index = f.index, .term = f.term, .type = f.type, .len = f.len, .crc = f.crc};
    return allocate(in, f.len, data) &&
           (fread(*data, 1, f.len, in->file) == f.len ||
            tool_input_refuse(in, "the input ends inside this record"));
}

/* Skips white space and byte-order marks, and returns the next byte without consuming it. A mark
 * may begin any line, because people join files with cat. */
static int peek(struct tool_input *in)
{
    int c;
    while ((c = getc(in->file)) > 0 && strchr(" \t\r\n\f\v\xef\xbb\xbf", c) != NULL) {
        in->newlines += c == '\n';
    }
    return ungetc(c, in->file);
}

uint8_t *tool_input_next(struct tool_input *in, struct rguard_wal_record *r)
{
    uint8_t *data = NULL;
    const int c = peek(in);
    const bool binary = in->records++ > 0 && in->line == 0 && c != '{';
    in->line = binary ? 0 : in->newlines + 1;
    *r = (struct rguard_wal_record){.data = NULL};
    if (c != EOF && (c == '{' ? get_json : get_frame)(in, r, &data)) {
        if (rguard_crc32c(0, data, r->len) == r->crc) {
            return data;
        }
        (void)tool_input_refuse(in, "the data does not match its crc: " CHANGED);
    }
    if (ferror(in->file)) {
        (void)snprintf(in->why, sizeof in->why, "%s", strerror(errno));
    }
    free(data);
    return NULL;
}
