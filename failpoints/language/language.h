/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_LANGUAGE_H
#define RGUARD_FP_LANGUAGE_H

/* The language in which faults are asked for: from text to structs and back. The grammar is in
 * failpoint.h. This room knows no site and keeps no state, so it works without failpoints too.
 *
 *     wal/append = @after(100) 3* sleep(5ms) + errno(EIO) [role=leader] -> 1% kill
 *     '-pattern'   '-modifiers--' '--step--'   '--step--' '--filter---'
 *                  '----------------------term------------------------'    'term-'
 *                  '-------------------program: struct fp_spec-------------------'
 *
 * The structs hold no text, only offsets into the text that was parsed. */
#include "failpoints/language/text.h"

#define FP_MAX_TEXT     65536u /* bytes of a program, a config or a protocol line */
#define FP_MAX_TERMS    64u
#define FP_MAX_STEPS    128u
#define FP_MAX_FILTERS  64u
#define FP_MAX_BINDINGS 1024u
#define FP_MAX_ORDERS   64u
#define FP_MAX_NAME     127u
#define FP_MAX_MESSAGE  128u             /* bytes of a text */
#define FP_MAX_SPAN     (1u << 20)       /* bits of a bitflip, bytes of anything else */
#define FP_MAX_SLEEP_NS 86400000000000LL /* a day */
#define FP_PAUSE_NS     60000000000LL    /* of a pause that says nothing else */
#define FP_ALWAYS_PCT   100000000000ull  /* billionths of a percent */
#define FP_DRAWN        UINT32_MAX       /* a length that was not given */

/* ---- words ----------------------------------------------------------------------------------- */

/* What an action takes in its parentheses. */
enum fp_arg {
    FP_ARG_NONE,
    FP_ARG_VALUE, /* an integer or a text */
    FP_ARG_ERRNO,
    FP_ARG_DURATION,
    FP_ARG_TEXT,
    FP_ARG_SPAN, /* bits or bytes that change, from 1 */
    FP_ARG_KEPT, /* bytes that stay, from 0 */
    FP_ARG_INT
};

enum fp_trait {
    FP_BLOCKS = 1,  /* not in a signal handler */
    FP_HARMS = 2,   /* not with RGUARD_FAILPOINTS_ALLOW=safe */
    FP_ENDS = 4,    /* the process */
    FP_DAMAGES = 8, /* the site changes bytes for it; an ending waits until it has */
    FP_DRAWS = 16   /* the site is handed a drawn number, which says where */
};

struct fp_action
{
    const char *name;
    enum fp_arg arg;
    uint32_t traits;
    /* The site itself does it, and needs one of these RGUARD_FP_CAN_*. 0: every site can. */
    uint32_t needs;
    /* Of a step without an argument. */
    uint32_t len;
    int64_t value;
    /* For the error, where the argument may not be left out. */
    const char *wants;
};

#define FP_ROLES  (RGUARD_FP_ROLE_CONTAINED + 1u)
#define FP_EVENTS (RGUARD_FP_EVENT_RELEASED + 1u)

extern const struct fp_action rguard__fp_actions[RGUARD_FP_ACTION_MAX];
extern const char *const rguard__fp_keys[]; /* by enum fp_filter_key */
extern const char *const rguard__fp_roles[FP_ROLES];
extern const char *const rguard__fp_events[FP_EVENTS];

static inline bool fp_action_is(uint32_t action, enum fp_trait trait)
{
    return (rguard__fp_actions[action].traits & trait) != 0;
}

static inline bool fp_site_does(uint32_t action)
{
    return rguard__fp_actions[action].needs != 0;
}

/* ---- a program ------------------------------------------------------------------------------- */

struct fp_step
{
    int64_t value;     /* RETURN: integer, ERRNO: errno, SLEEP to HANG: ns, EXIT, MISDIRECT */
    uint32_t action;   /* enum rguard_fp_action */
    uint32_t len;      /* bits or bytes, FP_DRAWN when not given */
    uint32_t text;     /* RETURN, PRINT, PANIC: where the argument starts in the spec */
    uint32_t text_len; /* without quotes; escapes are still in it */
    uint32_t offset;   /* of the action's word in the spec, for errors of later phases */
    uint32_t length;
    bool given;   /* there was an argument */
    bool integer; /* RETURN: value holds */
    bool quoted;
};

enum fp_filter_key {
    FP_FILTER_NODE, /* up to GROUP as enum rguard_fp_key */
    FP_FILTER_ROLE,
    FP_FILTER_TERM,
    FP_FILTER_INDEX,
    FP_FILTER_GROUP,
    FP_FILTER_PID,
    FP_FILTER_TID,
    FP_FILTER_THREAD,
    FP_FILTER_MAX
};
enum fp_filter_op { FP_EQ, FP_NE, FP_LT, FP_LE, FP_GT, FP_GE };

struct fp_filter
{
    uint64_t value;
    uint32_t key;
    uint32_t op;
    uint32_t text; /* NODE, THREAD: a glob */
    uint32_t text_len;
};

struct fp_term
{
    uint64_t pct;   /* probability, billionths of a percent */
    uint64_t count; /* how often it may fire; 0 is no limit */
    uint64_t after; /* hits that it lets pass first */
    uint64_t every; /* 0: no window of this kind */
    uint64_t from;  /* between; 0: none */
    uint64_t to;
    uint64_t seed;
    int64_t ttl_ns; /* 0: none */
    uint32_t at;    /* at: where the numbers start in the spec */
    uint32_t n_at;
    uint32_t per; /* 1 + enum fp_filter_key; 0: none */
    bool once;    /* count was written as @once */
    bool seeded;
    uint32_t first_step;
    uint32_t n_steps;
    uint32_t first_filter;
    uint32_t n_filters;
};

struct fp_spec
{
    uint32_t nterms;
    uint32_t nsteps;
    uint32_t nfilters;
    struct fp_term terms[FP_MAX_TERMS];
    struct fp_step steps[FP_MAX_STEPS];
    struct fp_filter filters[FP_MAX_FILTERS];
};

/* ---- a config -------------------------------------------------------------------------------- */

/* pattern=program */
struct fp_binding
{
    size_t name; /* offsets and lengths in the config's text */
    size_t name_len;
    size_t text;
    size_t text_len;
    size_t file; /* after "@" */
    size_t file_len;
    uint32_t line; /* 0: any */
    bool prefix;   /* the name ended in "*" */
    bool may_be_absent;
};

/* order before < after */
struct fp_ordering
{
    size_t before;
    size_t before_len;
    size_t after;
    size_t after_len;
    int64_t timeout_ns;
};

struct fp_config
{
    struct fp_binding *bindings;
    size_t n;
    struct fp_ordering *orders;
    size_t n_orders;
};

/* ---- from text and back ---------------------------------------------------------------------- */

/* 0, RGUARD_ESPEC or -ENOMEM. @text_off and @text_len are the program without outer blanks, from
 * which the offsets in @spec count. */
int rguard__fp_parse_program(const char *text, struct fp_spec *spec, size_t *text_off,
                             size_t *text_len, struct rguard_fp_error *err);
/* The same for a program out of a config, which may be on several lines; offsets count from its
 * start. */
int rguard__fp_parse_slice(const char *text, struct fp_spec *spec, struct rguard_fp_error *err);
/* Every program in it has been judged; they are parsed again when they are planned. On success the
 * caller calls rguard__fp_config_free(). */
int rguard__fp_parse_config(const char *text, struct fp_config *config,
                            struct rguard_fp_error *err);
void rguard__fp_config_free(struct fp_config *config);

/* Is all of @text a duration such as 10s, 500ms or 250 (ms)? */
bool rguard__fp_duration(const char *text, int64_t *ns);
/* Undoes the escapes of a quoted text; @out has room for @len + 1. Returns the length. */
size_t rguard__fp_unescape(const char *text, size_t len, char *out);
/* The next number of an @at(...) that was parsed; moves *list behind it. */
uint64_t rguard__fp_next_at(const char **list);

/* The program in its one canonical spelling. @text is what the offsets of @spec count from. */
void rguard__fp_print(struct fp_buf *out, const char *text, const struct fp_spec *spec);

#endif
