/* SPDX-License-Identifier: Apache-2.0 */
/* The register of each run, for a linearizability checker that is not ours: Jepsen's notation, as
 * porcupine's key-value test reads it. Lines stand in the order of time.
 *
 *     {:process 7, :type :invoke, :f :put, :key "reg:1", :value "7"}
 *     {:process 7, :type :ok, :f :put, :key "reg:1", :value "7"}
 *
 * Each operation is a process of its own, and each value is written once. A write of unknown outcome
 * returns after everything else. If no read has seen it, it can always be taken to happen there, and
 * is left out: each of them would double the checker's work. Refused writes are left out even if
 * they were seen, so that the checker objects. */
#include <stdlib.h>

#include "converge.h"

struct line
{
    uint64_t ns;
    bool returns;
    const struct cv_op *op;
};

static int by_time(const void *a, const void *b)
{
    const struct line *x = a, *y = b;
    if (x->ns != y->ns) {
        return x->ns > y->ns ? 1 : -1;
    }
    return x->returns != y->returns ? x->returns - y->returns
                                    : (x->op->seq > y->op->seq) - (x->op->seq < y->op->seq);
}

static void print(const struct line *l, unsigned run, struct cv_text *out)
{
    bool get = l->op->kind == CV_GET_REGISTER;
    long long value = get ? l->op->value : l->op->seq;
    cv_text_add(out, "{:process %u, :type :%s, :f :%s, :key \"reg:%u\", :value ", l->op->seq,
                l->returns ? "ok" : "invoke", get ? "get" : "put", run);
    cv_text_add(out,
                get && !l->returns ? "nil}\n"
                : value == -1      ? "\"\"}\n"
                                   : "\"%lld\"}\n",
                value);
}

void cv_history_text(const struct cv_trial *t, unsigned run, struct cv_text *out)
{
    const struct cv_op final = {.invoke = t->final_read_ns,
                                .reply = t->final_read_ns + 1,
                                .seq = (uint32_t)t->ops.n,
                                .kind = CV_GET_REGISTER,
                                .outcome = t->state_read ? CV_OK : CV_DOWN,
                                .value = t->final_register};
    struct line *lines = cv_grow(NULL, 2 * (t->ops.n + 1) * sizeof *lines);
    struct cv_bits seen = {0};
    size_t n = 0;
    for (size_t i = 0; i <= t->ops.n; i++) {
        const struct cv_op *op = i < t->ops.n ? &t->ops.v[i] : &final;
        if (op->kind == CV_GET_REGISTER && op->outcome == CV_OK && (size_t)op->value < t->ops.n) {
            cv_bits_set(&seen, (size_t)op->value);
        }
    }
    for (size_t i = 0; i <= t->ops.n; i++) {
        const struct cv_op *op = i < t->ops.n ? &t->ops.v[i] : &final;
        bool ok = op->outcome == CV_OK, refused = op->outcome == CV_MOVED || op->outcome == CV_DOWN;
        if (op->kind != CV_SET && (ok || (!refused && cv_bits_get(&seen, i)))) {
            lines[n++] = (struct line){op->invoke, false, op};
            lines[n++] = (struct line){ok ? op->reply : UINT64_MAX, true, op};
        }
    }
    qsort(lines, n, sizeof *lines, by_time);
    for (size_t i = 0; i < n; i++) {
        print(&lines[i], run, out);
    }
    free(seen.words);
    free(lines);
}
