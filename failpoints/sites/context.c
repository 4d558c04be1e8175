/* SPDX-License-Identifier: Apache-2.0 */
/* A thread's context, and the filters and @per(key) counts that depend on it. rguard_fp_context()
 * sets node, role, term, index and group; pid, tid and the thread's name come from the kernel. A
 * filter compares these values, and @per(key) keeps a count for each value of one of them. Nothing
 * here locks or allocates. */
#include "failpoints/sites/context.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

char rguard__fp_node[FP_MAX_NODE + 1];

/* These are this thread's context values, and a bit for each key that it has set. */
static thread_local uint64_t own_value[RGUARD_FP_KEY_MAX]
    __attribute__((tls_model("initial-exec")));
static thread_local uint32_t own_set __attribute__((tls_model("initial-exec")));
/* These atomic words hold the value that any thread set last for each key. */
static uint64_t last_value[RGUARD_FP_KEY_MAX];

uint64_t rguard__fp_context_value(uint32_t key)
{
    return own_set & (1u << key) ? own_value[key]
                                 : __atomic_load_n(&last_value[key], __ATOMIC_RELAXED);
}

uint64_t rguard_fp_context(enum rguard_fp_key key, uint64_t value)
{
    if (key >= RGUARD_FP_KEY_MAX) {
        return 0;
    }
    uint64_t before = rguard__fp_context_value(key);
    own_value[key] = value;
    own_set |= 1u << key;
    __atomic_store_n(&last_value[key], value, __ATOMIC_RELAXED);
    return before;
}

static void node_name(char out[FP_MAX_NODE + 24])
{
    uint64_t number = rguard__fp_context_value(RGUARD_FP_KEY_NODE);
    if (number == 0) {
        memcpy(out, rguard__fp_node, sizeof rguard__fp_node);
    } else {
        snprintf(out, FP_MAX_NODE + 24, "%llu", (unsigned long long)number);
    }
}

static uint64_t key_value(uint32_t key)
{
    char name[FP_MAX_NODE + 24];
    switch (key) {
        case FP_FILTER_PID:
            return (uint64_t)getpid();
        case FP_FILTER_TID:
        case FP_FILTER_THREAD:
            return (uint64_t)syscall(SYS_gettid);
        case FP_FILTER_NODE:
            node_name(name);
            return rguard__fp_hash(name, strlen(name));
        default:
            return rguard__fp_context_value(key);
    }
}

/* ---- [filters] ------------------------------------------------------------------------------- */

/* Returns true if @text matches @glob, in which "*" stands for any bytes and "?" for one. */
static bool matches(const char *glob, size_t len, const char *text)
{
    size_t star = SIZE_MAX;
    const char *back = NULL;
    for (size_t i = 0;;) {
        if (i < len && glob[i] == '*') {
            star = ++i;
            back = text;
        } else if (*text != '\0' && i < len && (glob[i] == '?' || glob[i] == *text)) {
            i++;
            text++;
        } else if (*text == '\0' && i == len) {
            return true;
        } else if (star != SIZE_MAX && *back != '\0') {
            text = ++back;
            i = star;
        } else {
            return false;
        }
    }
}

/* Tests a thread or node filter. A node matches by its number or by its name. */
static bool matches_text(const struct fp_program *program, const struct fp_filter *f)
{
    const char *glob = program->source + f->text;
    char text[FP_MAX_NODE + 24] = "";
    if (f->key == FP_FILTER_THREAD) {
        prctl(PR_GET_NAME, text);
        return matches(glob, f->text_len, text);
    }
    node_name(text);
    return matches(glob, f->text_len, text) || matches(glob, f->text_len, rguard__fp_node);
}

static bool compare(uint64_t have, uint32_t op, uint64_t want)
{
    switch (op) {
        case FP_EQ:
            return have == want;
        case FP_NE:
            return have != want;
        case FP_LT:
            return have < want;
        case FP_LE:
            return have <= want;
        case FP_GT:
            return have > want;
        default:
            return have >= want;
    }
}

bool rguard__fp_passes_filters(const struct fp_program *program, const struct fp_term *t)
{
    for (uint32_t i = 0; i < t->n_filters; i++) {
        const struct fp_filter *f = &program->filters[t->first_filter + i];
        bool text = f->key == FP_FILTER_NODE || f->key == FP_FILTER_THREAD;
        bool pass = text ? matches_text(program, f) == (f->op == FP_EQ)
                         : compare(key_value(f->key), f->op, f->value);
        if (!pass) {
            return false;
        }
    }
    return true;
}

/* ---- @per(key) ------------------------------------------------------------------------------- */

#define PER_COUNT_BITS 24
#define PER_COUNT_MASK ((1u << PER_COUNT_BITS) - 1)

/* The counts are in a four-way set-associative cache. A fifth value evicts one of a set, whose
 * count would start anew. That does little harm, because the usual keys (term, index, role) move on
 * from their old values. */
bool rguard__fp_claim_per(struct fp_armed_term *a, uint64_t ordinal)
{
    RGUARD_TEST_ASSERT(a->per != NULL && a->term.per != 0);
    uint64_t hash = rguard__mix64(key_value(a->term.per - 1) + 1);
    uint64_t tag = hash >> PER_COUNT_BITS << PER_COUNT_BITS;
    uint64_t *set = &a->per[hash % (FP_PER_SLOTS / 4) * 4];
    uint64_t limit =
        a->term.count == 0 || a->term.count > PER_COUNT_MASK ? PER_COUNT_MASK : a->term.count;
    for (;;) {
        size_t way = 0;
        uint64_t word = 0;
        while (way < 4) {
            word = __atomic_load_n(&set[way], __ATOMIC_RELAXED);
            if (word == 0 || (word & ~(uint64_t)PER_COUNT_MASK) == tag) {
                break;
            }
            way++;
        }
        if (way == 4) {
            way = ordinal % 4;
            word = __atomic_load_n(&set[way], __ATOMIC_RELAXED);
        }
        bool ours = word != 0 && (word & ~(uint64_t)PER_COUNT_MASK) == tag;
        uint64_t used = ours ? word & PER_COUNT_MASK : 0;
        if (used >= limit) {
            return false;
        }
        if (__atomic_compare_exchange_n(&set[way], &word, tag | (used + 1), true, __ATOMIC_RELAXED,
                                        __ATOMIC_RELAXED)) {
            return true;
        }
    }
}

#endif
