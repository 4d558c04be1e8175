/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_LANGUAGE_H
#define RGUARD_FP_LANGUAGE_H

/* The failpoint language: this module parses its text into structs, and prints it back. The grammar
 * is in failpoint.h. The module knows no sites and keeps no state, so it also works in builds
 * without failpoints.
 *
 *     wal/append = @after(100) 3* sleep(5ms) + errno(EIO) [role=leader] -> 1% kill
 *     '-pattern'   '-modifiers--' '--step--'   '--step--' '--filter---'
 *                  '----------------------term------------------------'    'term-'
 *                  '-------------------program: struct fp_spec-------------------'
 *
 * The structs hold no text, only offsets into the text that was parsed. */
#include "failpoints/language/text.h"

/* A program, a config or a line of the control protocol has at most this many bytes. */
#define FP_MAX_TEXT     65536u
#define FP_MAX_TERMS    64u
#define FP_MAX_STEPS    128u
#define FP_MAX_FILTERS  64u
#define FP_MAX_BINDINGS 1024u
#define FP_MAX_ORDERS   64u
#define FP_MAX_NAME     127u
/* The text argument of an action has at most this many bytes. */
#define FP_MAX_MESSAGE 128u
/* An action damages at most this many bytes, or bits in the case of bitflip. */
#define FP_MAX_SPAN (1u << 20)
/* No duration is longer than this many ns: one day. */
#define FP_MAX_SLEEP_NS 86400000000000LL
/* This is the default timeout of pause, hang and "order A < B" lines: one minute, in ns. */
#define FP_PAUSE_NS 60000000000LL
/* This is a probability of 100 %. Probabilities are in billionths of a percent. */
#define FP_ALWAYS_PCT 100000000000ull
/* As the length of torn, truncate, short, zero or garbage, this value means that the program gave
 * none. It is then drawn at random or, for the last two, covers the whole buffer. */
#define FP_DRAWN UINT32_MAX

/* ---- keywords -------------------------------------------------------------------------------- */

/* These are the kinds of argument that an action can take in its parentheses. */
enum fp_arg {
    FP_ARG_NONE,
    /* The argument is an integer or a text. */
    FP_ARG_VALUE,
    FP_ARG_ERRNO,
    FP_ARG_DURATION,
    FP_ARG_TEXT,
    /* The argument is the number of bits or bytes to change, at least 1. */
    FP_ARG_SPAN,
    /* The argument is the number of bytes to keep, which may be 0. */
    FP_ARG_KEPT,
    FP_ARG_INT
};

/* These flags describe the properties of an action. */
enum fp_trait {
    /* The action may block or is otherwise unsafe in a signal handler, so sites with
     * RGUARD_FP_ASYNC refuse it. */
    FP_BLOCKS = 1,
    /* The action is destructive, so RGUARD_FAILPOINTS_ALLOW=safe refuses it. */
    FP_HARMS = 2,
    /* The action ends the process. */
    FP_ENDS = 4,
    /* The code at the site damages data for this action. In a program such as torn+kill, the
     * process is ended only after that. */
    FP_DAMAGES = 8,
    /* The site is given a random number, which decides where the damage goes. */
    FP_DRAWS = 16
};

/* This is one row of the table of actions. */
struct fp_action
{
    const char *name;
    enum fp_arg arg;
    uint32_t traits;
    /* If the site itself carries out the action, it needs one of these RGUARD_FP_CAN_* flags. 0
     * means that every site supports the action. */
    uint32_t needs;
    /* These are the defaults of fp_step.len and fp_step.value, for when the action is written
     * without an argument. */
    uint32_t len;
    int64_t value;
    /* If the argument is required, this describes it for the error message. Otherwise it is
     * NULL. */
    const char *wants;
};

#define FP_ROLES  (RGUARD_FP_ROLE_CONTAINED + 1u)
#define FP_EVENTS (RGUARD_FP_EVENT_RELEASED + 1u)

extern const struct fp_action rguard__fp_actions[RGUARD_FP_ACTION_MAX];

/* These are the names of the filter keys, indexed by enum fp_filter_key. */
extern const char *const rguard__fp_keys[];
extern const char *const rguard__fp_roles[FP_ROLES];
extern const char *const rguard__fp_events[FP_EVENTS];

/* Returns true if @action has @trait. */
static inline bool fp_action_is(uint32_t action, enum fp_trait trait)
{
    return (rguard__fp_actions[action].traits & trait) != 0;
}

/* Returns true if the site's own code, and not the library, carries out @action. */
static inline bool fp_site_does(uint32_t action)
{
    return rguard__fp_actions[action].needs != 0;
}

/* ---- a program ------------------------------------------------------------------------------- */

/* A step is one action with its argument. */
struct fp_step
{
    /* This is the argument: the integer of return, the errno, a duration in ns, the status of exit,
     * or the distance of misdirect. */
    int64_t value;
    /* This is the step's enum rguard_fp_action. */
    uint32_t action;
    /* This is the number of bits or bytes to damage or keep, as in bitflip(3) or torn(512), or
     * FP_DRAWN if that is left to the default. */
    uint32_t len;
    /* For return, print and panic, this is the byte offset of the action's argument in the
     * program's text, after any opening quote. */
    uint32_t text;
    /* This is the length in bytes of the argument of return, print or panic as it is written in the
     * program's text: without its quotes, and with escapes such as \n unresolved. */
    uint32_t text_len;
    /* These are the byte offset and the length of the action's name, such as "sleep", in the
     * program's text, for errors that are found when arming. */
    uint32_t offset;
    uint32_t length;
    /* True if the step was written with an argument. */
    bool has_argument;
    /* True if the argument of return is an integer, which is then in `value`. */
    bool integer;
    bool quoted;
};

/* These are the keys that a filter can test. Up to GROUP they equal those of enum rguard_fp_key. */
enum fp_filter_key {
    FP_FILTER_NODE,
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

/* A filter is one comparison that restricts when an action fires, such as role=leader in
 * kill[role=leader]. */
struct fp_filter
{
    uint64_t value;
    uint32_t key;
    uint32_t op;
    /* For the keys node and thread, these are the byte offset and the length of the glob pattern in
     * the program's text. */
    uint32_t text;
    uint32_t text_len;
};

/* A term is one of the alternatives that "->" separates in a failpoint's program: its conditions,
 * and the actions (steps) that it then runs. It is not a Raft term. */
struct fp_term
{
    /* This is the probability of firing, in billionths of a percent. */
    uint64_t pct;
    /* The term fires at most this many times. 0 means no limit. */
    uint64_t count;
    /* With @after(N), the term lets this many hits of the site pass before it may fire. */
    uint64_t after;
    /* With @every(N), the term may fire only at every N-th hit, counted from the end of `after`. 0
     * means at any hit. */
    uint64_t every;
    /* With @between, the term may fire only from hit `from` to hit `to`, both included and counted
     * from 1. Otherwise `from` is 0. */
    uint64_t from;
    uint64_t to;
    uint64_t seed;
    /* With @ttl, the term expires this many ns after it was armed. 0 means never. */
    int64_t ttl_ns;
    /* With @at(...), these are the byte offset of its list of hit numbers in the program's text,
     * and how many numbers the list has. */
    uint32_t at;
    uint32_t n_at;
    /* With @per(key), this is 1 + the enum fp_filter_key. Otherwise it is 0. */
    uint32_t per;
    /* True if the count was written as @once. */
    bool once;
    bool seeded;
    uint32_t first_step;
    uint32_t n_steps;
    uint32_t first_filter;
    uint32_t n_filters;
};

/* A spec is a parsed failpoint program, such as 1%errno(EIO)->sleep(5ms). */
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

/* A binding is one line "pattern=program". Its offsets and lengths refer to the config's text. */
struct fp_binding
{
    size_t name;
    size_t name_len;
    size_t text;
    size_t text_len;
    /* These are the offset and the length of the file name in name@file:line. The length is 0 if
     * there is none. */
    size_t file;
    size_t file_len;
    /* This is the line number after the file name, or 0 for any line. */
    uint32_t line;
    /* True if the name ended in "*". */
    bool prefix;
    /* True if the pattern began with "?", so that no site of that name has to exist yet. */
    bool may_be_absent;
};

/* An ordering is one line "order before < after". Its offsets refer to the config's text. */
struct fp_ordering
{
    size_t before;
    size_t before_len;
    size_t after;
    size_t after_len;
    int64_t timeout_ns;
};

/* This is a parsed config. */
struct fp_config
{
    struct fp_binding *bindings;
    size_t n;
    struct fp_ordering *orders;
    size_t n_orders;
};

/* ---- from text and back ---------------------------------------------------------------------- */

/* Parses one program into @spec. @text_off and @text_len get its byte offset and length in @text,
 * without the white space around it, and the offsets in @spec count from there. Returns 0 or
 * RGUARD_ESPEC. */
int rguard__fp_parse_program(const char *text, struct fp_spec *spec, size_t *text_off,
                             size_t *text_len, struct rguard_fp_error *err);
/* Parses a program that was cut out of a config, and so may span lines and contain comments. The
 * offsets in @spec count from the start of @text. Returns 0 or RGUARD_ESPEC. */
int rguard__fp_parse_slice(const char *text, struct fp_spec *spec, struct rguard_fp_error *err);
/* Parses a config. Its programs are checked but not kept, and are parsed again when they are armed.
 * Returns 0, RGUARD_ESPEC or -ENOMEM. After success, call rguard__fp_config_free(). */
int rguard__fp_parse_config(const char *text, struct fp_config *config,
                            struct rguard_fp_error *err);

/* Frees the arrays of @config. */
void rguard__fp_config_free(struct fp_config *config);
/* Returns true if @text has only comments and blanks. */
bool rguard__fp_config_is_empty(const char *text);

/* Parses all of @text as a duration, such as 10s, 500ms or 250 (ms). Returns false if it is
 * none. */
bool rguard__fp_duration(const char *text, int64_t *ns);
/* Copies a quoted text to @out with its escapes resolved, and returns the new length. @out must
 * have room for @len + 1 bytes. */
size_t rguard__fp_unescape(const char *text, size_t len, char *out);
/* Returns the next number of an @at(...) list that was parsed before, and advances *list past
 * it. */
uint64_t rguard__fp_next_at(const char **list);

/* Appends the program's canonical spelling to @out. The offsets of @spec count from @text. */
void rguard__fp_print(struct fp_buf *out, const char *text, const struct fp_spec *spec);

#endif
