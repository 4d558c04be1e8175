/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_RAFTLOG_RESP_H
#define RGUARD_RAFTLOG_RESP_H

#include <stddef.h>
#include <stdint.h>

/* The codec for RESP, the protocol of Redis. rguard-kv, its member command, the test library and
 * rguard-converge share it. It uses no sockets. */

#define RESP_MAX_ARGS    65535       /* A request has at most this many words, with its name. */
#define RESP_MAX_INLINE  (64u << 10) /* An inline request has at most this many bytes. */
#define RESP_MAX_REQUEST (8u << 20)  /* A request has at most this many bytes, with its framing. */

struct resp_arg
{
    const char *data; /* This points into the parser's buffer, and has no terminating NUL. */
    size_t len;
    size_t offset; /* This is the offset of data from the start of the request. */
};

struct resp_parser
{
    char *buf; /* The bytes from start to len are not consumed yet. */
    size_t start, len, cap;
    size_t pos; /* The request is parsed up to this offset from start. */
    /* This many bytes from pos on are known to have no line end, so a slow line is searched only
     * once. */
    size_t scan;
    /* This many arguments of the request are still to come. It is 0 between requests. */
    unsigned want;
    int64_t bulk; /* This is the length of the argument at pos, or -1 before its header is read. */
    struct resp_arg *args;
    unsigned argc, args_cap;
    bool skips;          /* True while a request that is too big is dropped as it arrives. */
    const char *error;   /* This describes the first protocol error, and is never cleared. */
    char error_text[24]; /* An error that quotes the input is kept here. */
};

struct resp_request
{
    unsigned argc;               /* A request has at least one word. */
    const struct resp_arg *argv; /* The words are valid until the next call with this parser. */
};

void resp_init(struct resp_parser *p);
void resp_free(struct resp_parser *p);

/* Sets *@where and *@room to space for at least one more byte of input. Returns 0 or -ENOMEM. The
 * buffer grows with what has arrived, never with what a length announces, and never beyond 2 *
 * RESP_MAX_REQUEST. */
int resp_reserve(struct resp_parser *p, char **where, size_t *room);

/* Tells the parser that @n bytes were stored in the space from resp_reserve(). */
void resp_received(struct resp_parser *p, size_t n);

enum resp_status {
    RESP_ERROR = -1,  /* p->error says why. The connection must be closed. */
    RESP_MORE = 0,    /* No request is complete yet. */
    RESP_REQUEST = 1, /* @out holds the next request. */
    RESP_TOO_BIG = 2, /* A request was too big and was skipped. More may follow. */
    RESP_NOMEM = -2
};

/* Parses the next request into @out, and returns an enum resp_status. */
int resp_next(struct resp_parser *p, struct resp_request *out);

/* Returns how many bytes have arrived and are not consumed. */
size_t resp_pending(const struct resp_parser *p);

/* ---- replies --------------------------------------------------------------------------------- */

/* A growing buffer of replies. All zero is an empty one. */
struct resp_out
{
    char *data;
    size_t len, cap;
    /* Nonzero once memory has run out. data is then incomplete, and the connection must be
     * closed. */
    int failed;
    bool fixed; /* True if data belongs to the caller, and never grows. */
};

void resp_out_free(struct resp_out *o);

/* Appends @len bytes as they are. */
void resp_raw(struct resp_out *o, const void *data, size_t len);

/* Appends the simple string "+text". */
void resp_simple(struct resp_out *o, const char *text);

/* Appends the error "-text", with control characters replaced by blanks. */
void resp_error(struct resp_out *o, const char *fmt, ...) __attribute__((format(printf, 2, 3)));

/* Appends the integer ":value". */
void resp_integer(struct resp_out *o, int64_t value);

/* Appends a bulk string. */
void resp_bulk(struct resp_out *o, const void *data, size_t len);

/* Appends RESP2's nil, "$-1". */
void resp_null(struct resp_out *o);

/* Appends the header of an array. The caller appends its @n elements. */
void resp_array(struct resp_out *o, size_t n);

/* Appends @text as a bulk string. */
void resp_string(struct resp_out *o, const char *text);

/* Appends up to 1 KiB of formatted text, without framing. */
void resp_print(struct resp_out *o, const char *fmt, ...) __attribute__((format(printf, 2, 3)));

/* These two append @len bytes for the caller to fill, unframed or as a bulk string. They return the
 * bytes, or NULL. */
char *resp_room(struct resp_out *o, size_t len);
char *resp_bulk_room(struct resp_out *o, size_t len);

/* Appends nil. In RESP2 that is "$-1" or "*-1", as @type says. */
void resp_nothing(struct resp_out *o, bool resp3, char type);

/* Appends the header of a map, which in RESP2 is an array. The caller appends @n fields. */
void resp_map(struct resp_out *o, bool resp3, size_t n);

/* Appends @text as a verbatim string, which in RESP2 is a bulk string, and frees @text. */
void resp_text(struct resp_out *o, bool resp3, struct resp_out *text);

/* These two append one field of a map. */
void resp_field(struct resp_out *o, const char *name, const char *value);
void resp_number_field(struct resp_out *o, const char *name, int64_t value);

/* ---- the client's side ----------------------------------------------------------------------- */

/* Appends the request whose words are in @words, which ends with NULL. */
void resp_command(struct resp_out *o, const char *const *words);

struct resp_reply
{
    /* The type is the reply's first byte: '+', '-', ':' or '$'. */
    char type;
    /* True if the reply is the nil bulk string, "$-1". */
    bool nil;
    /* The text points into the buffer that was parsed, and is not terminated. */
    const char *text;
    size_t len;
};

/* Parses one reply at the start of @data. Returns its length in bytes, 0 if it is incomplete, or -1
 * if it is malformed, of another type, or a bulk string of more than 16 MiB. */
long resp_parse_reply(const char *data, size_t len, struct resp_reply *out);

/* Returns true if @reply begins with @word, such as "MOVED". */
bool resp_reply_starts(const struct resp_reply *reply, const char *word);

#endif
