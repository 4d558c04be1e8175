/* SPDX-License-Identifier: Apache-2.0 */
/* This file makes an engine of a program's struct raft_fsm. It keeps libraft's contract:
 *
 *     call                  thread   buffers
 *     apply()               loop     are lent for the call, and aligned to 8 bytes
 *     snapshot()            loop     stay in use while entries are applied, as a view
 *     snapshot_async()      worker   may be changed; version 3 only
 *     snapshot_finalize()   loop     go back to the program; without it, to raft_free()
 *     restore()             loop     is the program's after a success, to be given to raft_free()
 *
 * Invariant: no field is read that the struct's version lacks. */
#include "raftlog/node/node.h"
#include "raftlog/node/old_program.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* A view of a struct raft_fsm is the result of its snapshot(). */
struct buffers
{
    struct raft_buffer *each;
    unsigned n;
};

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result);
static int view_open(void *user, uint64_t index, void **view);
static int view_write(void *user, void *view, rguard_stream *out);
static void view_close(void *user, void *view);
static int restore(void *user, const void *data, size_t len);

int rguard_engine_from_fsm(struct raft_fsm *fsm, struct rguard_engine *engine)
{
    if (fsm == NULL || fsm->version < 1 || fsm->version > 3 || fsm->apply == NULL) {
        return -EINVAL;
    }
    /* A snapshot replaces entries of the log, so it must be possible to load it. */
    if (fsm->snapshot != NULL && fsm->restore == NULL) {
        return -EINVAL;
    }
    /* The struct is cleared by its size, which must also cover the fields that are set below. */
    if (engine == NULL || engine->size < RGUARD_ENGINE_BYTES_0_9 || engine->size > 4096) {
        return -EINVAL;
    }
    const size_t size = engine->size;
    memset(engine, 0, size);
    engine->size = size;
    engine->user = fsm;
    engine->apply = apply;
    engine->restore = fsm->restore != NULL ? restore : NULL;
    if (fsm->snapshot != NULL) {
        engine->view_open = view_open;
        engine->view_write = view_write;
        engine->view_close = view_close;
    }
    return 0;
}

/* Translates the program's status. A shortage must stay one, or a snapshot would count as
 * damaged. */
static int from_raft(int status)
{
    switch (status) {
        case 0:
            return 0;
        case RAFT_NOMEM:
            return -ENOMEM;
        case RAFT_NOSPACE:
            return -ENOSPC;
        case RAFT_BUSY:
            return RGUARD_EBUSY;
        case RAFT_IOERR:
            return -EIO;
        default:
            return RGUARD_EPROTO;
    }
}

/* Only a command that another node has proposed can need a copy, so no proposer gets a result that
 * points into one. */
static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    struct raft_fsm *fsm = user;
    (void)index;
    if ((uintptr_t)cmd % 8 == 0) {
        return from_raft(
            fsm->apply(fsm, &(struct raft_buffer){(void *)(uintptr_t)cmd, len}, result));
    }
    void *copy = malloc(len > 0 ? len : 1);
    if (copy == NULL) {
        return -ENOMEM;
    }
    int rv = fsm->apply(fsm, &(struct raft_buffer){memcpy(copy, cmd, len), len}, result);
    free(copy);
    return from_raft(rv);
}

static int view_open(void *user, uint64_t index, void **view)
{
    struct raft_fsm *fsm = user;
    struct buffers *b = calloc(1, sizeof *b);
    (void)index;
    int rv = b != NULL ? from_raft(fsm->snapshot(fsm, &b->each, &b->n)) : -ENOMEM;
    if (rv != 0) {
        free(b);
        return rv;
    }
    *view = b;
    return 0;
}

static int view_write(void *user, void *view, rguard_stream *out)
{
    struct raft_fsm *fsm = user;
    struct buffers *b = view;
    int rv = fsm->version >= 3 && fsm->snapshot_async != NULL
                 ? from_raft(fsm->snapshot_async(fsm, &b->each, &b->n))
                 : 0;
    for (unsigned i = 0; rv == 0 && i < b->n; i++) {
        rv = rguard_stream_write(out, b->each[i].base, b->each[i].len);
    }
    return rv;
}

static void view_close(void *user, void *view)
{
    struct raft_fsm *fsm = user;
    struct buffers *b = view;
    if (fsm->version >= 2 && fsm->snapshot_finalize != NULL) {
        (void)fsm->snapshot_finalize(fsm, &b->each, &b->n);
    } else {
        for (unsigned i = 0; i < b->n; i++) {
            raft_free(b->each[i].base);
        }
        raft_free(b->each);
    }
    free(b);
}

/* The empty state comes as NULL, and a snapshot of no bytes does not. */
static int restore(void *user, const void *data, size_t len)
{
    struct raft_fsm *fsm = user;
    if (data == NULL) {
        return RGUARD_ENOTSUP;
    }
    struct raft_buffer buf = {raft_malloc(len > 0 ? len : 1), len};
    if (buf.base == NULL) {
        return -ENOMEM;
    }
    memcpy(buf.base, data, len);
    int rv = from_raft(fsm->restore(fsm, &buf));
    if (rv != 0) {
        raft_free(buf.base);
    }
    return rv;
}
