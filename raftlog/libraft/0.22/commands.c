/* SPDX-License-Identifier: Apache-2.0 */
/* Appends many commands with one call of libraft 0.22, whose raft_apply() takes a single one, and
 * copies it.
 *
 * raft_apply() is given an empty command. The core decides whether this leader may append, and the
 * legacy layer puts the command into its log and asks raft_io to store it. At that point the real
 * commands take its place: in the core's trail, in the log, and in the request to store.
 *
 * Invariant: libraft has all of the commands or none. Nothing is allocated after the first has been
 * put into the log.
 *
 * @source cowsql/raft 0.22.1 legacy.c, for the order of fields of legacyPersistEntries.
 * Tests: tests/unit/test_group_commit.c. */
#include "guard/support/testing.h"
#include "raftlog/libraft/0.22/adapter.h"

/* This repeats the legacy layer's private request to store @n entries from @index on. It holds a
 * reference to each of them until they are stored, and then frees the array @entries. */
struct legacy_append
{
    struct raft_io_append append;
    struct raft *r;
    raft_index index;
    struct raft_entry *entries;
    unsigned n;
};

int rguard__adapter_apply(struct rguard_libraft *lr, struct raft_apply *req,
                          const struct raft_buffer *bufs, unsigned n)
{
    struct raft *r = lr->raft;
    struct rguard_adapter *a = &lr->adapter;
    struct raft_entry *entries = raft_malloc(n * sizeof *entries);
    const struct raft_buffer empty = {raft_malloc(1), 0};
    int rv = RAFT_NOMEM;
    if (entries != NULL && empty.base != NULL) {
        for (unsigned i = 0; i < n; i++) {
            entries[i] =
                (struct raft_entry){.term = r->current_term, .type = RAFT_COMMAND, .buf = bufs[i]};
        }
        a->commands = entries;
        a->n_commands = n;
        rv = raft_apply(r, req, &empty, 1, req->cb);
        RGUARD_ASSERT((rv == 0) == (a->commands == NULL));
        a->commands = NULL;
    }
    if (rv == 0) {
        return 0;
    }
    if (raft_last_index(r) != rguard__log_last(r)) {
        rguard__node_end(lr->node, RGUARD_END_NO_MEMORY); /* Only the core has the empty command. */
    }
    raft_free(empty.base);
    raft_free(entries);
    return rv;
}

/* Adds @e to the end of the log @l as entry @index, with one reference for the log and one for the
 * request that stores it. rguard__stage() has made sure that both tables have room. */
static void add(struct raft_log *l, raft_index index, const struct raft_entry *e)
{
    struct raft_entry_ref *ref = rguard__log_bucket(l, index);
    RGUARD_ASSERT(ref->count == 0);
    *ref = (struct raft_entry_ref){.term = e->term, .index = index, .count = 2};
    l->entries[l->back] = *e;
    l->back = l->back + 1 < l->size ? l->back + 1 : 0;
    RGUARD_ASSERT(l->back != l->front);
}

void rguard__substitute_commands(struct rguard_libraft *lr, struct raft_io_append *req,
                                 const struct raft_entry **entries, unsigned *n)
{
    struct raft *r = lr->raft;
    struct rguard_adapter *a = &lr->adapter;
    struct legacy_append *store = req->data;
    struct raft_trail *t = &r->trail;
    if (a->commands == NULL) {
        return;
    }
    RGUARD_ASSERT(store->r == r && store->index == rguard__log_last(r) &&
                  store->entries == *entries && store->n == 1);
    struct raft_entry *first = (void *)(uintptr_t)rguard__log_entry(r, store->index);
    raft_free(first->buf.base);
    first->buf = a->commands[0].buf;
    for (unsigned i = 1; i < a->n_commands; i++) {
        add(RGUARD_RAFT_LOG(r), store->index + i, &a->commands[i]);
    }
    t->records[(t->back + t->size - 1) % t->size].index = rguard__log_last(r);
    raft_free(store->entries);
    *entries = store->entries = a->commands;
    *n = store->n = a->n_commands;
    a->commands = NULL;
}
