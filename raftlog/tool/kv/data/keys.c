/* SPDX-License-Identifier: Apache-2.0 */

/* The commands that do not interpret values (DEL, EXISTS, RENAME, COPY), and those on all keys. */

#include "run.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#define MAX_PATTERN (2 * KV_MAX_KEY)
#define MAX_COUNT   16384 /* One SCAN looks at no more than about this many keys. */
#define SLICE_KEYS  4096  /* One slice of KEYS looks at about this many. */
/* One SCAN, or one slice of KEYS, compares, or has LMDB check, about this many bytes at most. */
#define MAX_WORK (16u << 20)

void kv_del(struct kv_run *r)
{
    int64_t n = 0;
    for (unsigned i = 1; i < r->argc; i++) {
        struct kv_lookup at;
        n += kv_find(r, r->argv[i], &at);
        kv_remove(r, &at);
    }
    resp_integer(&r->out, n);
}

/* Adds to *@n how many of the command's keys exist. Returns false at a limit. */
static bool count(struct kv_run *r, int64_t *n)
{
    for (unsigned i = 1; i < r->argc; i++) {
        *n += kv_find(r, r->argv[i], &(struct kv_lookup){0});
        if (!kv_may_go_on(r)) {
            return false;
        }
    }
    return true;
}

void kv_exists(struct kv_run *r)
{
    int64_t n = 0;
    if (count(r, &n)) {
        resp_integer(&r->out, n);
    }
}

/* Runs the internal step "REAP key ...". Looking the keys up is what removes the expired ones. */
void kv_reap(struct kv_run *r)
{
    if (count(r, &(int64_t){0})) {
        kv_reply_done(r);
    }
}

void kv_type(struct kv_run *r)
{
    struct kv_lookup at;
    resp_simple(&r->out, kv_find(r, r->argv[1], &at) ? "string" : "none");
}

void kv_rename(struct kv_run *r)
{
    const struct kv_slice from = r->argv[1], to = r->argv[2];
    struct kv_lookup at;
    const bool taken = kv_find(r, to, &at);
    if (!kv_find(r, from, &at)) {
        resp_error(&r->out, "ERR no such key");
    } else if (taken && r->command->variant == KV_IF_NEW) {
        resp_integer(&r->out, 0);
    } else if (taken || kv_has_space(r, 0, to.len - MIN(to.len, from.len))) {
        const struct kv_pair p = {to, kv_value(r, &at), at.pair.deadline};
        kv_remove(r, &at);
        (void)kv_find(r, to, &at);
        (void)kv_try_put(r, &at, p.value, p.deadline);
        kv_reply_done(r);
    }
}

/* Checks the options of COPY, and sets *@replaces. */
static bool take_copy_options(struct kv_run *r, bool *replaces)
{
    for (unsigned i = 3; i < r->argc; i++) {
        int64_t db = 0;
        if (kv_is_word(r->argv[i], "REPLACE")) {
            *replaces = true;
        } else if (!r->revised || !kv_is_word(r->argv[i], "DB") || ++i == r->argc) {
            return kv_refuse(r, KV_SYNTAX);
        } else if (!kv_take_integer(r, r->argv[i], &db)) {
            return false;
        } else if (db != 0) {
            return kv_refuse(r, "ERR DB index is out of range");
        }
    }
    return true;
}

void kv_copy(struct kv_run *r)
{
    const struct kv_slice from = r->argv[1], to = r->argv[2];
    struct kv_lookup at;
    bool replaces = false;
    if (!take_copy_options(r, &replaces)) {
        return;
    }
    if (from.len == to.len && memcmp(from.data, to.data, to.len) == 0) {
        resp_error(&r->out, "ERR source and destination objects are the same");
        return;
    }
    const bool exists = kv_find(r, from, &at);
    const struct kv_pair p = {to, kv_value(r, &at), at.pair.deadline};
    if (!exists || (kv_find(r, to, &at) && !replaces)) {
        resp_integer(&r->out, 0);
    } else if (kv_put(r, &at, p.value, p.deadline)) {
        resp_integer(&r->out, 1);
    }
}

/* ---- all keys -------------------------------------------------------------------------------- */

void kv_dbsize(struct kv_run *r)
{
    resp_integer(&r->out, (int64_t)kv_stats(r).keys);
}

void kv_flush(struct kv_run *r)
{
    if (r->argc > 2 ||
        (r->argc == 2 && !kv_is_word(r->argv[1], "SYNC") && !kv_is_word(r->argv[1], "ASYNC"))) {
        resp_error(&r->out, KV_SYNTAX);
        return;
    }
    kv_clear(r);
    kv_reply_done(r);
}

/* The state of a running KEYS or SCAN. */
struct listing
{
    struct kv_run *run;
    struct kv_slice pattern;
    /* True if TYPE asks for something other than strings, so that no key matches. */
    bool other_type;
    int64_t left; /* This many more keys are to be looked at. */
    uint64_t work;
    size_t listed;
    uint64_t cursor;
};

static bool list_key(void *user, const struct kv_pair *p)
{
    struct listing *l = user;
    struct kv_run *r = l->run;
    kv_spend(r, p->key.len + KV_PAIR_BYTES);
    if (r->out.len > KV_MAX_REPLY || r->workspace->expired.n == KV_MAX_EXPIRED) {
        l->left = 0; /* This reply will not be sent. */
    } else if (!l->other_type && kv_glob(l->pattern, p->key)) {
        if (kv_is_expired(r, p)) {
            kv_note_expired(r, p->key, p->deadline);
        } else {
            resp_bulk(&r->out, p->key.data, p->key.len);
            l->listed++;
        }
    }
    l->work += l->pattern.len * p->key.len + p->value.len;
    return --l->left > 0 && l->work < MAX_WORK;
}

static bool list_more(struct kv_run *r, struct listing *l)
{
    if (l->pattern.len > MAX_PATTERN) {
        return kv_refuse(r, "ERR pattern is longer than 1024 bytes");
    }
    kv_inject_in_read(r);
    l->work = 0;
    r->rc = r->store->scan(r->store->engine.user, &l->cursor, list_key, l);
    return r->rc == 0 && kv_reply_fits(r);
}

/* Inserts the array header, and the cursor, before the listed keys. They are known only
 * afterwards. */
static void put_head(struct kv_run *r, const struct listing *l, bool with_cursor)
{
    char bytes[64], cursor[24], *keys = r->out.data + r->reply_start;
    struct resp_out head = {.data = bytes, .cap = sizeof bytes, .fixed = true};
    if (with_cursor) {
        snprintf(cursor, sizeof cursor, "%" PRIu64, l->cursor);
        resp_array(&head, 2);
        resp_string(&head, cursor);
    }
    resp_array(&head, l->listed);
    memmove(keys + head.len, keys, r->out.len - r->reply_start);
    memcpy(keys, head.data, head.len);
    r->out.len += head.len;
}

void kv_keys(struct kv_run *r)
{
    struct kv_progress *p = &r->workspace->progress;
    struct listing l = {.run = r, .pattern = r->argv[1]};
    if (r->resumes) {
        l.cursor = p->cursor;
        l.listed = p->listed;
    }
    do {
        l.left = SLICE_KEYS;
        if (!list_more(r, &l)) {
            return;
        }
        if (l.cursor == 0 || r->workspace->expired.n == KV_MAX_EXPIRED) {
            put_head(r, &l, false);
            return;
        }
    } while (!r->sliced);
    r->pauses = true;
    p->cursor = l.cursor;
    p->listed = l.listed;
}

static bool take_scan_option(struct kv_run *r, const struct kv_slice *words, struct listing *l)
{
    if (kv_is_word(words[0], "COUNT")) {
        return kv_take_integer(r, words[1], &l->left) && (l->left > 0 || kv_refuse(r, KV_SYNTAX));
    }
    if (kv_is_word(words[0], "MATCH")) {
        l->pattern = words[1];
        return true;
    }
    l->other_type = !kv_is_word(words[1], "STRING");
    return kv_is_word(words[0], "TYPE") || kv_refuse(r, KV_SYNTAX);
}

void kv_scan(struct kv_run *r)
{
    struct listing l = {.run = r, .pattern = {"*", 1}, .left = 10};
    int64_t cursor = 0;
    bool good = kv_integer(r->argv[1], &cursor) || kv_refuse(r, "ERR invalid cursor");
    for (unsigned i = 2; i < r->argc && good; i += 2) {
        good = i + 1 < r->argc ? take_scan_option(r, r->argv + i, &l) : kv_refuse(r, KV_SYNTAX);
    }
    l.cursor = (uint64_t)cursor;
    l.left = MIN(l.left, MAX_COUNT);
    if (good && list_more(r, &l)) {
        put_head(r, &l, true);
    }
}
