/* SPDX-License-Identifier: Apache-2.0 */
/* The replay of a fault in a snapshot ends with all the callbacks that save one. They run on the calling
 * thread, and in no child, so that a debugger sees them. The bytes go to a file without a name. */
#include "raftlog/replay/replay.h"

#include "raftlog/storage/bundle.h"

#include <errno.h>
#include <stdlib.h>

static int put(void *file, const void *data, size_t len)
{
    if (len > 0 && fwrite(data, len, 1, file) != 1) {
        rguard__replay_end(NULL, RGUARD_REPLAY_IMPOSSIBLE, "the snapshot cannot be written: %s",
                           rguard_strerror(-errno));
    }
    return 0;
}

static int get(void *file, void *buf, size_t len)
{
    return len == 0 || fread(buf, len, 1, file) == 1 ? 0 : RGUARD_EPROTO;
}

static int write_state(struct rguard_apply *ap, FILE *file)
{
    struct raft_buffer state = {.base = NULL};
    struct rguard_violation v;
    int rv = rguard__serialise(ap, 0, &state);
    if (state.base != NULL) {
        rv = put(file, state.base, state.len);
        free(state.base);
    }
    if (ap->view.open) {
        rv = rguard__view_write(ap, &(rguard_stream){.write = put, .user = file});
    }
    for (bool is_last; rv == 0 && ap->frozen.held;) {
        rv = rguard__frozen_next(ap, &is_last, &v);
        rv = rv != 0 ? rv : put(file, ap->frozen.slice.base, ap->frozen.slice.len);
    }
    return rv;
}

int rguard__replay_save(struct rguard_apply *ap, uint64_t index)
{
    FILE *file = tmpfile();
    if (file == NULL || (ap->engine.snapshot == NULL && ap->engine.view_open == NULL)) {
        rguard__replay_end(NULL, RGUARD_REPLAY_IMPOSSIBLE, "no snapshot can be saved: %s",
                           file == NULL ? rguard_strerror(-errno) : "the engine makes none");
    }
    ap->node->engine_waits_at = index + 1; /* libraft has applied nothing. */
    ap->engine.flags &= ~(uint64_t)RGUARD_ENGINE_FORK;
    if (ap->engine.view_prepare != NULL) {
        RGUARD__CALL(&ap->guard, VIEW_PREPARE, 0, ap->engine.view_prepare(ap->engine.user));
    }
    rguard__check_begin(ap, index);
    int rv = write_state(ap, file);
    if (rv == 0 && ap->engine.view_files == NULL) {
        rguard_stream in = {.read = get, .user = file};
        const struct rguard_load what = {.bytes = (uint64_t)ftello(file), .stream = &in};
        rewind(file);
        rv = rguard__check_content(ap, what);
    }
    rguard__frozen_end(ap);
    fclose(file);
    return rv;
}
