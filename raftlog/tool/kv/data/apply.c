/* SPDX-License-Identifier: Apache-2.0 */

/* Runs an entry, or a read, on any store. All of it happens inside a window: no malloc, no lock, no
 * I/O (guard.h).
 *
 * Invariant: what an entry changes and answers follows from its bytes and the pairs alone. Later
 * releases replay old logs, so the effect and the reply of an existing kind of entry must never
 * change. */

#include "run.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>

#define MAX_COUNT 9999999999999999 /* The result of a short INCR can hold numbers up to this. */

/* Reserves address space. This takes no lock in the process, so a window may do it. */
static void *reserve(size_t len)
{
    void *p =
        mmap(NULL, len, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (p == MAP_FAILED) {
        return NULL;
    }
    (void)madvise(p, len, MADV_NOHUGEPAGE);
    return p;
}

struct kv_workspace *kv_workspace_new(void)
{
    return reserve(sizeof(struct kv_workspace));
}

void kv_workspace_free(struct kv_workspace *workspace)
{
    if (workspace != NULL && workspace->wbuf != NULL) {
        (void)munmap(workspace->wbuf, sizeof *workspace->wbuf);
    }
    if (workspace != NULL) {
        (void)munmap(workspace, sizeof *workspace);
    }
}

/* A retried ONCE gets the first attempt's result, which may be of either kind. So the pointer
 * itself must tell: an answer is aligned to 8, and a packed result is either NULL or not
 * aligned. */
const struct kv_answer *kv_result_answer(const void *result)
{
    return (uintptr_t)result % 8 == 0 ? result : NULL;
}

/* ---- short commands -------------------------------------------------------------------------- */

static uintptr_t short_incr(struct kv_run *r, struct kv_lookup *at)
{
    char text[24];
    int64_t n = 0;
    if (at->exists && (!kv_integer(kv_value(r, at), &n) || n < -MAX_COUNT || n >= MAX_COUNT)) {
        return KV_NO_NUMBER;
    }
    const size_t len = (size_t)snprintf(text, sizeof text, "%" PRId64, ++n);
    const enum kv_result_code code =
        kv_try_put(r, at, (struct kv_slice){text, len}, at->pair.deadline);
    return code == KV_OK ? (uintptr_t)n << 8 | KV_COUNT : code;
}

/* Runs a short command with @n arguments, and returns its packed result. */
static uintptr_t run_short(struct kv_run *r, enum kv_op op, const void *cmd, unsigned n)
{
    size_t cursor = KV_COMMAND_HEADER;
    struct kv_lookup at;
    if (op == KV_OP_FLUSH) {
        kv_clear(r);
        return KV_OK;
    }
    if (op == KV_OP_DEL) {
        uintptr_t removed = 0;
        for (unsigned i = 0; i < n; i++) {
            removed += kv_find(r, kv_command_next(cmd, &cursor), &at);
            kv_remove(r, &at);
        }
        return removed << 8 | KV_COUNT;
    }
    r->narrow = op == KV_OP_SET;
    (void)kv_find(r, kv_command_next(cmd, &cursor), &at);
    return op == KV_OP_INCR ? short_incr(r, &at)
                            : kv_try_put(r, &at, kv_command_next(cmd, &cursor), 0);
}

/* ---- transactions ---------------------------------------------------------------------------- */

/* Returns whether the command is known and allowed here. A read must not write. An entry must not
 * list all keys, because their order differs from replica to replica. */
static bool may_run(const struct kv_run *r)
{
    const unsigned forbidden = r->logged ? KV_READS | KV_ALL_KEYS : KV_WRITES;
    return r->command != NULL && (r->command->traits & forbidden) != forbidden;
}

static void run_step(struct kv_run *r)
{
    r->reply_start = r->out.len;
    r->command = kv_command_find(r->argv[0]);
    if (!may_run(r)) {
        kv_reply_result((void *)(uintptr_t)KV_MALFORMED, &r->out);
    } else if (kv_work_fits(r) && kv_reply_fits(r) &&
               kv_command_takes(r->command, r->argv, r->argc, &r->out)) {
        r->command->run(r);
    }
}

/* Replaces the whole reply by one error, which quotes that of the last command. */
static void reply_discarded(struct kv_run *r)
{
    char reason[KV_MAX_ERROR];
    const int len = (int)(r->out.len - r->reply_start - strlen("-\r\n"));
    snprintf(reason, sizeof reason, "%.*s", len, r->out.data + r->reply_start + 1);
    r->out.len = 0;
    resp_error(&r->out, "EXECABORT Transaction discarded because of: %s", reason);
}

static void begin_write_buffer(struct kv_run *r)
{
    if (r->workspace->wbuf == NULL && (r->workspace->wbuf = reserve(sizeof *r->wbuf)) == NULL) {
        r->rc = -ENOMEM;
        return;
    }
    r->wbuf = r->workspace->wbuf;
    kv_wbuf_begin(r->wbuf, r->store);
}

/* Commits the write buffer, unless a limit was met or the run is a read. */
static void end_write_buffer(struct kv_run *r)
{
    if (r->rc == 0 && r->limited) {
        reply_discarded(r);
    } else if (r->rc == 0 && r->logged) {
        r->rc = kv_wbuf_commit(r->wbuf, KV_GUARDED_VALUES);
    }
    kv_wbuf_end(r->wbuf);
}

/* Notes that the KEYS in step number @step has paused. */
static void pause_at(const struct kv_run *r, unsigned step)
{
    struct kv_progress *p = &r->workspace->progress;
    p->step = step;
    p->reply_start = r->reply_start;
    p->reply_len = r->out.len;
    p->effort = r->effort;
    p->work = r->wbuf != NULL ? r->wbuf->work : 0;
}

/* Goes on with the KEYS that has paused. */
static void resume(struct kv_run *r)
{
    const struct kv_progress *p = &r->workspace->progress;
    r->reply_start = p->reply_start;
    r->out.len = p->reply_len;
    r->effort = p->effort;
    if (r->wbuf != NULL) {
        r->wbuf->work = p->work;
    }
    kv_keys(r);
    r->resumes = false;
}

/* Runs the steps of a transaction. */
static void run_transaction(struct kv_run *r, const char *bytes)
{
    struct kv_transaction head;
    const char *step = bytes + sizeof head;
    memcpy(&head, bytes, sizeof head);
    r->now = head.now;
    r->resp3 = (head.flags & KV_RESP3) != 0;
    r->out = (struct resp_out){
        .data = r->workspace->reply, .cap = sizeof r->workspace->reply, .fixed = true};
    r->argv = r->workspace->argv;
    r->atomic = (head.flags & KV_ATOMIC) != 0;
    r->revised = (head.flags & KV_REVISED) != 0;
    if (r->rc == 0 && r->atomic) {
        begin_write_buffer(r);
    }
    if (head.flags & KV_EXEC) {
        resp_array(&r->out, head.steps);
    }
    for (unsigned i = 0; i < head.steps && r->rc == 0 && !(r->limited && r->wbuf != NULL); i++) {
        r->argc = kv_step_read(&step, r->workspace->argv);
        if (!r->resumes) {
            run_step(r);
        } else if (i == r->workspace->progress.step) {
            resume(r);
        }
        if (r->pauses) {
            pause_at(r, i);
            break;
        }
    }
    if (r->wbuf != NULL) {
        end_write_buffer(r);
    }
    r->workspace->answer = (struct kv_answer){.len = (uint32_t)r->out.len};
}

static int run_read(struct kv_store *store, struct kv_workspace *workspace, const void *transaction,
                    bool sliced)
{
    struct kv_run r = {.store = store,
                       .workspace = workspace,
                       .sliced = sliced,
                       .resumes = sliced && workspace->progress.paused,
                       .rc = store->check(store->engine.user)};
    workspace->progress.paused = false; /* After a fault in this slice, the read starts over. */
    if (!r.resumes) {
        workspace->expired.n = 0;
        workspace->soonest = INT64_MAX;
        workspace->found = false;
    }
    run_transaction(&r, transaction);
    workspace->progress.paused = r.pauses;
    return r.rc;
}

int kv_read(struct kv_store *store, struct kv_workspace *workspace, const void *transaction)
{
    return run_read(store, workspace, transaction, false);
}

int kv_read_slice(struct kv_store *store, struct kv_workspace *workspace, const void *transaction)
{
    return run_read(store, workspace, transaction, true);
}

int kv_apply(struct kv_store *store, const void *cmd, size_t len, void **result)
{
    struct kv_run r = {.store = store,
                       .workspace = store->workspace,
                       .logged = true,
                       .rc = store->check(store->engine.user)};
    struct kv_answer *answer = &r.workspace->answer;
    enum kv_op op;
    unsigned n;
    if (r.rc != 0) {
        return r.rc;
    }
    store->entries++;
    if (kv_command_check(cmd, len, &op, &n) == 0) {
        *result = (void *)run_short(&r, op, cmd, n);
    } else if (kv_transaction_is_valid(cmd, len)) {
        run_transaction(&r, cmd);
        store->stamp = r.now > store->stamp ? r.now : store->stamp;
        memcpy(answer->bytes, r.out.data, answer->len <= sizeof answer->bytes ? answer->len : 0);
        *result = answer;
    } else {
        *result = (void *)(uintptr_t)KV_MALFORMED; /* Every replica agrees, so none diverges. */
        if (store->free_garbage != NULL && len == KV_COMMAND_HEADER) {
            r.rc = store->free_garbage(store->engine.user); /* This is for the DEL without keys. */
        }
    }
    return r.rc;
}
