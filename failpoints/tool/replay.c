/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-fp journal and rguard-fp replay. They print a journal as a list, or as a config that makes
 * the same faults happen at the same hits.
 *
 * Invariant: what replay prints is a pure function of what fired (names, ordinals, steps, seeds),
 * not of when or in which process: two runs with one seed that fired alike print the same bytes. */
#include "failpoints/sites/journal.h"
#include "failpoints/tool/tool.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

struct journal
{
    char *bytes;
    const struct fp_journal_header *header;
    /* These are the journal's complete records, oldest first. */
    struct fp_journal_record *records;
    size_t n;
};

static bool load(const char *path, struct journal *j)
{
    size_t len = 0;
    *j = (struct journal){.bytes = fp_tool_read_file(path, FP_JOURNAL_BYTES, &len)};
    if (j->bytes == NULL) {
        return false;
    }
    j->header = (const void *)j->bytes;
    if (len != FP_JOURNAL_BYTES || !fp_journal_is_ours(j->header)) {
        fprintf(stderr, "rguard-fp: %s: not a journal of failpoints of this version\n", path);
        return false;
    }
    j->records = calloc(FP_JOURNAL_CAPACITY, sizeof *j->records);
    if (j->records == NULL) {
        return false;
    }
    uint64_t head = j->header->head;
    uint64_t n = head > FP_JOURNAL_CAPACITY ? head - FP_JOURNAL_CAPACITY : 0;
    for (; n < head; n++) {
        const char *slot = j->bytes + FP_JOURNAL_HEADER +
                           n % FP_JOURNAL_CAPACITY * sizeof(struct fp_journal_record);
        memcpy(&j->records[j->n], slot, sizeof *j->records);
        j->records[j->n].name[sizeof j->records->name - 1] = '\0';
        j->records[j->n].text[sizeof j->records->text - 1] = '\0';
        j->n += j->records[j->n].seq == n + 1 && j->records[j->n].action < RGUARD_FP_ACTION_MAX;
    }
    return true;
}

static void unload(struct journal *j)
{
    free(j->bytes);
    free(j->records);
}

/* ---- one step as text ------------------------------------------------------------------------ */

static void put_text(struct fp_buf *out, const char *text)
{
    rguard__fp_put(out, "(\"");
    for (; *text != '\0'; text++) {
        const char *escaped = *text == '"'    ? "\\\""
                              : *text == '\\' ? "\\\\"
                              : *text == '\n' ? "\\n"
                              : *text == '\t' ? "\\t"
                                              : NULL;
        if (escaped != NULL) {
            rguard__fp_put(out, "%s", escaped);
        } else {
            rguard__fp_put_bytes(out, text, 1);
        }
    }
    rguard__fp_put(out, "\")");
}

static void put_step(struct fp_buf *out, const struct fp_journal_record *r)
{
    rguard__fp_put(out, "%s", rguard__fp_actions[r->action].name);
    if (!(r->flags & FP_JOURNAL_HAS_ARGUMENT)) {
        return;
    }
    if (r->flags & FP_JOURNAL_TEXT) {
        put_text(out, r->text);
        return;
    }
    switch (rguard__fp_actions[r->action].arg) {
        case FP_ARG_VALUE:
        case FP_ARG_ERRNO:
        case FP_ARG_INT:
            rguard__fp_put(out, "(%" PRId64 ")", r->value);
            return;
        case FP_ARG_DURATION:
            rguard__fp_put(out, "(%" PRId64 "us)", r->value / 1000);
            return;
        default:
            rguard__fp_put(out, "(%u)", r->len);
            return;
    }
}

int fp_tool_journal(const struct options *o, int argc, char **argv)
{
    struct journal j;
    int rv = CODE_FAILED;
    (void)argc;
    if (!load(argv[1], &j)) {
        goto out;
    }
    for (size_t i = 0; i < j.n; i++) {
        const struct fp_journal_record *r = &j.records[i];
        struct fp_buf step = {0};
        put_step(&step, r);
        rguard__fp_put_bytes(&step, "", 1);
        if (step.failed) {
            goto out;
        }
        if (o->json) {
            json_object *line =
                JSON_OBJECT({"ns", json_uint(r->ns)}, {"pid", json_uint(r->pid)},
                            {"tid", json_uint(r->tid)}, {"name", json_text(r->name)},
                            {"arming", json_uint(r->arming)}, {"ordinal", json_uint(r->ordinal)},
                            {"term", json_uint(r->term)}, {"step", json_text(step.data)});
            json_print(stdout, line, JSON_COMPACT);
        } else {
            printf("%" PRIu64 ".%09" PRIu64 " %u/%u %s arming %u hit %" PRIu64 " term %u %s\n",
                   r->ns / 1000000000, r->ns % 1000000000, r->pid, r->tid, r->name, r->arming,
                   r->ordinal, r->term, step.data);
        }
        free(step.data);
    }
    rv = CODE_OK;
out:
    unload(&j);
    return rv;
}

/* ---- a schedule ------------------------------------------------------------------------------ */

static int by_what_fired(const void *a, const void *b)
{
    const struct fp_journal_record *x = a;
    const struct fp_journal_record *y = b;
    int d = strcmp(x->name, y->name);
    d = d != 0 ? d : (x->arming > y->arming) - (x->arming < y->arming);
    d = d != 0 ? d : (x->ordinal > y->ordinal) - (x->ordinal < y->ordinal);
    return d != 0 ? d : (x->step > y->step) - (x->step < y->step);
}

struct firing
{
    /* This is the text of the firing's steps, with the seed if they use random draws. */
    char *what;
    uint64_t ordinal;
};

/* Returns true if the damage that @action does depends on the seed. */
static bool needs_seed(uint32_t action)
{
    return action == RGUARD_FP_BITFLIP ||
           (action >= RGUARD_FP_TORN && action != RGUARD_FP_LOST && action != RGUARD_FP_MISDIRECT);
}

/* Returns the text of the firing whose steps are the @n records at @r. The caller frees it. */
static char *what_fired(const struct fp_journal_record *r, size_t n)
{
    struct fp_buf out = {0};
    for (size_t i = 0; i < n; i++) {
        if (needs_seed(r[i].action)) {
            rguard__fp_put(&out, "@seed(%" PRIu64 ")", r[i].seed);
        }
    }
    for (size_t i = 0; i < n; i++) {
        rguard__fp_put(&out, "%s", i > 0 ? "+" : "");
        put_step(&out, &r[i]);
    }
    rguard__fp_put_bytes(&out, "", 1);
    return out.failed ? NULL : out.data;
}

/* Appends the program for one arming of one name. Each distinct firing becomes a term with an @at
 * list of its hits. Returns false if that makes too many terms. */
static bool put_program(struct fp_buf *out, const struct firing *f, size_t n)
{
    unsigned terms = 0;
    for (size_t i = 0; i < n; i++) {
        bool seen = false;
        for (size_t k = 0; k < i && !seen; k++) {
            seen = strcmp(f[k].what, f[i].what) == 0;
        }
        if (seen) {
            continue;
        }
        rguard__fp_put(out, "%s@at(", terms++ > 0 ? "->" : "");
        for (size_t k = i; k < n; k++) {
            if (strcmp(f[k].what, f[i].what) == 0) {
                rguard__fp_put(out, "%s%" PRIu64, k > i ? "," : "", f[k].ordinal);
            }
        }
        rguard__fp_put(out, ")%s", f[i].what);
    }
    return terms <= FP_MAX_TERMS;
}

static int put_name(struct fp_buf *out, const struct fp_journal_record *r, size_t n)
{
    struct firing *f = calloc(n, sizeof *f);
    if (f == NULL) {
        return CODE_FAILED;
    }
    size_t count = 0;
    bool fits = true;
    for (size_t i = 0; fits && i < n;) {
        size_t k = i + 1;
        while (k < n && r[k].ordinal == r[i].ordinal) {
            k++;
        }
        f[count] = (struct firing){what_fired(&r[i], k - i), r[i].ordinal};
        fits = f[count++].what != NULL;
        i = k;
    }
    if (fits) {
        /* A config has only one program for a name, so later armings are printed as comments. */
        if (r->arming > 1) {
            rguard__fp_put(out, "# arming %u: ", r->arming);
        }
        rguard__fp_put(out, "%s=", r->name);
        fits = put_program(out, f, count);
        rguard__fp_put(out, "\n");
    }
    for (size_t i = 0; i < count; i++) {
        free(f[i].what);
    }
    free(f);
    return fits ? CODE_OK : CODE_FAILED;
}

/* Returns the end of the run that starts at @from. A run is consecutive records of one process. */
static size_t run_end(const struct journal *j, size_t from)
{
    size_t i = from;
    while (i < j->n && j->records[i].pid == j->records[from].pid) {
        i++;
    }
    return i;
}

static int put_run(struct fp_buf *out, const struct journal *j, uint64_t wanted)
{
    size_t from = 0;
    size_t end = run_end(j, 0);
    uint64_t run = 1;
    while (end < j->n && (wanted == 0 || run < wanted)) {
        from = end;
        end = run_end(j, from);
        run++;
    }
    if (wanted > run) {
        fprintf(stderr, "rguard-fp: replay: the journal has %" PRIu64 " runs\n", run);
        return CODE_USAGE;
    }
    rguard__fp_put(out, "# rguard-fp replay 1: run %" PRIu64 ", RGUARD_FAILPOINTS_NODE=%.*s\n", run,
                   (int)sizeof j->header->node, j->header->node);
    qsort(j->records + from, end - from, sizeof *j->records, by_what_fired);
    int rv = CODE_OK;
    for (size_t i = from; rv == CODE_OK && i < end;) {
        size_t k = i + 1;
        const struct fp_journal_record *r = &j->records[i];
        while (k < end && strcmp(j->records[k].name, r->name) == 0 &&
               j->records[k].arming == r->arming) {
            k++;
        }
        rv = put_name(out, r, k - i);
        i = k;
    }
    if (rv != CODE_OK || out->failed) {
        fprintf(stderr, "rguard-fp: replay: more than %u different firings of one name\n",
                FP_MAX_TERMS);
        return CODE_FAILED;
    }
    return CODE_OK;
}

int fp_tool_replay(const struct options *o, int argc, char **argv)
{
    struct journal j;
    struct fp_buf out = {0};
    uint64_t run = 0;
    if (argc != 2 && (argc != 4 || strcmp(argv[2], "--run") != 0 ||
                      !fp_tool_number("--run", argv[3], UINT32_MAX, &run) || run == 0)) {
        fprintf(stderr, "rguard-fp: expected replay JOURNAL [--run N]\n");
        return CODE_USAGE;
    }
    int rv = load(argv[1], &j) ? put_run(&out, &j, run) : CODE_FAILED;
    if (rv == CODE_OK && o->json) {
        rguard__fp_put_bytes(&out, "", 1);
        json_print(stdout, JSON_OBJECT({"config", json_text(out.data)}), JSON_COMPACT);
    } else if (rv == CODE_OK) {
        fwrite(out.data, 1, out.len, stdout);
    }
    free(out.data);
    unload(&j);
    return rv;
}
