/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FAILPOINT_INTERNAL_H
#define RGUARD_FAILPOINT_INTERNAL_H

/* What the files of this room share. The way of a program:
 *
 *     text --parse.c--> fp_spec --registry.c: names, capabilities--> fp_plan --publish--> eval.c
 *
 * Everything that can fail happens before publish; publish cannot fail. */

#include "failpoints/language/language.h"

/* ---- program.c, eval.c, wait.c, registry.c, plan.c: see registry_internal.h ------------------ */

struct fp_plan;

/* Parses, resolves and checks @text: a program for @name, or a config when @name is NULL. */
int rguard__fp_plan(const char *name, const char *text, struct fp_plan **plan,
                    struct rguard_fp_error *err);
void rguard__fp_plan_publish(struct fp_plan *plan); /* arms all of it and frees it */
void rguard__fp_plan_drop(struct fp_plan *plan);

/* What programs that are planned from now on draw from. */
void rguard__fp_set_seed(uint64_t seed, const char *node);
uint64_t rguard__fp_seed(char node[FP_MAX_NODE + 1]);

/* "a","b": whose hits a hit of @name waits for. */
void rguard__fp_put_order(struct fp_buf *out, const char *name);

/* What may be armed from now on. */
enum fp_allow { FP_ALLOW_ALL, FP_ALLOW_SAFE, FP_ALLOW_NONE };
void rguard__fp_set_allow(enum fp_allow allow);

/* One line on stderr while anything is armed: who armed it. */
void rguard__fp_banner(const char *source);

/* Sites that this thread reaches do nothing from now on. */
void rguard__fp_mask_thread(void);
/* What the calling thread sees. */
uint64_t rguard__fp_context_value(uint32_t key);
bool rguard__fp_glob(const char *glob, size_t len, const char *text);

/* A wait that is under way, for whoever cannot sleep in it. */
struct fp_waiting
{
    char name[FP_MAX_NAME + 1];
    enum rguard_fp_event event;
    uint64_t n;
    uint64_t arming;    /* the one that is waited in */
    int64_t expires_ns; /* CLOCK_MONOTONIC: when it dies of its ttl; INT64_MAX: never */
};
/* Fills @w and counts it among the point's waiters: 0 when it has happened already, 1 when it may
 * still (rguard__fp_wait_end() must follow), RGUARD_EUNKNOWN, RGUARD_ECANCELED, -ENOMEM. */
int rguard__fp_wait_begin(struct fp_waiting *w, const char *name, enum rguard_fp_event event,
                          uint64_t n);
int rguard__fp_wait_state(struct fp_waiting *w); /* 0, 1 or RGUARD_ECANCELED */
void rguard__fp_wait_end(struct fp_waiting *w);

/* ---- journal.c ------------------------------------------------------------------------------- */

#define FP_JOURNAL_MAGIC    0x314e524a50464752ULL /* "RGFPJRN1" */
#define FP_JOURNAL_VERSION  2u
#define FP_JOURNAL_CAPACITY 4096u
#define FP_JOURNAL_HEADER   4096u

struct fp_journal_header
{
    uint64_t magic;
    uint32_t version;
    uint32_t record_size; /* 256 */
    uint64_t capacity;
    uint64_t head; /* records ever written; atomic */
    uint64_t seed; /* of the last process that opened it */
    char node[FP_MAX_NODE + 1];
};

/* One step of one firing. Valid if and only if seq == n + 1 for the slot's n: written last, as in
 * the trace ring. */
struct fp_journal_record
{
    uint64_t ns; /* CLOCK_MONOTONIC */
    uint64_t hash;
    uint64_t ordinal; /* which hit since the program was armed; 1 is the first */
    int64_t value;
    uint64_t seed; /* what the term drew from */
    uint32_t action;
    uint32_t len;
    uint32_t term; /* which one of the chain fired; 0 is the first */
    uint32_t step; /* which one of its steps */
    uint32_t pid;
    uint32_t tid;
    uint32_t arming; /* how often the name had been armed in this process; 1 is the first */
    uint32_t flags;
    char name[64];  /* cut when longer; hash is of the whole name */
    char text[112]; /* of return, print and panic; cut when longer */
    uint64_t seq;
};
#define FP_JOURNAL_GIVEN 1u /* the step had an argument */
#define FP_JOURNAL_TEXT  2u /* and it was a text */

int rguard__fp_journal_open(const char *path, uint64_t seed, const char *node);
bool rguard__fp_journal_is_open(void);
/* Any thread, async-signal-safe; does nothing when no journal is open. Fills pid, tid and seq. */
void rguard__fp_journal_write(struct fp_journal_record *record, const char *name);
void rguard__fp_journal_close(void);
void rguard__fp_journal_forked(void);

/* ---- control.c ------------------------------------------------------------------------------- */

void rguard__fp_unlisten(void);
/* Makes the control thread look at who waits. Any thread, async-signal-safe. */
void rguard__fp_control_wake(void);
void rguard__fp_control_lock(void);
void rguard__fp_control_unlock(void);
void rguard__fp_control_forked(void);

/* ---- commands.c ------------------------------------------------------------------------------ */

/* Carries out one line of the protocol (without its LF; NUL-terminated at @len) and appends one
 * line of JSON to @reply. For something to arm it leaves the plan: the caller publishes it once the
 * reply has been sent, because the program may end the process. For `wait` that has to wait it
 * appends nothing and sets @waits. */
struct fp_answer
{
    struct fp_buf reply;
    struct fp_plan *plan;
    bool waits;
    int64_t timeout_ms;
    struct fp_waiting waiting;
};
void rguard__fp_command(char *line, size_t len, struct fp_answer *answer);
/* What a wait ended with: 0, RGUARD_ECANCELED or -ETIMEDOUT. */
void rguard__fp_wait_reply(struct fp_buf *reply, const struct fp_waiting *w, int rv);
void rguard__fp_refuse(struct fp_buf *reply, int code, const char *why);

#endif
