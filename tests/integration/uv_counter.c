/* SPDX-License-Identifier: Apache-2.0 */
/* A program on libraft, with one member: it adds up the first bytes of its commands.
 *
 *     uv-counter raft_uv|plain|storage DIR ADDRESS COMMANDS THRESHOLD
 *     uv-counter replica DIR ADDRESS 0 0
 *
 * "plain" is raft_uv without compression. It prints what its storage loads, the sum at the start,
 * and the sum at each acknowledgement. */
#include <raftguard/crc32c.h>
#include <raftguard/raftlog.h>
#include <raftguard/storage.h>

#include <err.h>
#include <raft/uv.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define IN_FLIGHT   8
#define STATE_BYTES 200000 /* the sum, and ballast */
#define OK(call) \
    ((call) == 0 ? (void)0 : (warnx("%s: %s %s", #call, raft.errmsg, io.errmsg), _Exit(1)))

static struct raft raft;
static struct raft_io io, stock;
static raft_io_snapshot_put_cb tell_libraft;
static unsigned long sum, left, in_flight;

static int apply(struct raft_fsm *fsm, const struct raft_buffer *buf, void **result)
{
    *result = fsm;
    sum += *(const uint8_t *)buf->base;
    return 0;
}

static int snapshot(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n)
{
    (void)fsm;
    *n = 1;
    *bufs = raft_malloc(sizeof **bufs);
    **bufs =
        (struct raft_buffer){memcpy(raft_calloc(1, STATE_BYTES), &sum, sizeof sum), STATE_BYTES};
    return 0;
}

static int restore(struct raft_fsm *fsm, struct raft_buffer *buf)
{
    (void)fsm;
    memcpy(&sum, buf->base, buf->len < sizeof sum ? buf->len : sizeof sum);
    raft_free(buf->base);
    return 0;
}

static int load(struct raft_io *from, raft_term *term, raft_id *vote, struct raft_snapshot **s,
                raft_index *first, struct raft_entry *entries[], size_t *n)
{
    OK(stock.load(from, term, vote, s, first, entries, n));
    printf("term %llu vote %llu\n", *term, *vote);
    if (*s != NULL) {
        printf("snapshot %llu %llu %llu %s %x\n", (*s)->index, (*s)->term,
               (*s)->configuration_index, (*s)->configuration.servers[0].address,
               rguard_crc32c(0, (*s)->bufs[0].base, (*s)->bufs[0].len));
    }
    for (size_t i = 0; i < *n; i++) {
        const struct raft_entry *e = &(*entries)[i];
        printf("entry %llu %llu %d %x\n", *first + i, e->term, (int)e->type,
               rguard_crc32c(0, e->buf.base, e->buf.len));
    }
    return 0;
}

/* A close would cancel it, and so waits. */
static void stored(struct raft_io_snapshot_put *req, int status)
{
    in_flight--;
    tell_libraft(req, status);
}

static int store(struct raft_io *to, unsigned trailing, struct raft_io_snapshot_put *req,
                 const struct raft_snapshot *s, raft_io_snapshot_put_cb cb)
{
    in_flight++;
    tell_libraft = cb;
    return stock.snapshot_put(to, trailing, req, s, stored);
}

static void applied(struct raft_apply *req, int status, void *result)
{
    (void)result;
    OK(status);
    free(req);
    in_flight--;
    printf("sum %lu\n", sum);
}

/* Mostly zeros, as the pages of a database are. */
static void propose(void)
{
    const size_t len = 8 * (1 + --left * 37 % 300);
    const struct raft_buffer buf = {memset(raft_calloc(1, len), 1, len / 4), len};
    OK(raft_apply(&raft, calloc(1, sizeof(struct raft_apply)), &buf, 1, applied));
    in_flight++;
}

static void open_storage(const char *kind, const char *dir)
{
    static struct raft_uv_transport transport;
#ifdef RAFT_VERSION_NUMBER
    transport.version = 1;
#endif
    OK(raft_uv_tcp_init(&transport, uv_default_loop()));
    OK((strcmp(kind, "storage") == 0 ? rguard_storage_init : raft_uv_init)(&io, uv_default_loop(),
                                                                           dir, &transport));
    raft_uv_set_segment_size(&io, 64 << 10);
    (void)raft_uv_set_snapshot_compression(&io, strcmp(kind, "plain") != 0);
    stock = io;
    io.load = load;
    io.snapshot_put = store;
}

/* The raft_uv of 0.15 may report its close twice, and libraft would free everything again. */
static void closed(struct raft *r)
{
    (void)r;
    exit(0);
}

static int run_libraft(const char *address, unsigned threshold)
{
    static struct raft_fsm fsm = {
        .version = 1, .apply = apply, .snapshot = snapshot, .restore = restore};
    struct raft_configuration alone;
    OK(raft_init(&raft, &io, &fsm, 1, address));
    raft_configuration_init(&alone);
    OK(raft_configuration_add(&alone, 1, address, RAFT_VOTER));
    (void)raft_bootstrap(&raft, &alone);
    raft_configuration_close(&alone);
    raft_set_snapshot_threshold(&raft, threshold);
    raft_set_snapshot_trailing(&raft, threshold);
#if RAFT_VERSION_NUMBER >= 2200 /* cowsql takes segments this small for a full disk */
    raft_set_capacity_threshold(&raft, 0);
#endif
    OK(raft_start(&raft));
    while (raft_last_applied(&raft) < raft_last_index(&raft)) {
        uv_run(uv_default_loop(), UV_RUN_ONCE);
    }
    printf("sum %lu\n", sum);
    while (left + in_flight > 0) {
        while (left > 0 && in_flight < IN_FLIGHT) {
            propose();
        }
        uv_run(uv_default_loop(), UV_RUN_ONCE);
    }
    raft_close(&raft, closed);
    return uv_run(uv_default_loop(), UV_RUN_DEFAULT);
}

/* ---- the same as an engine ------------------------------------------------------------------- */

static int engine_apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)index;
    return apply(user, &(struct raft_buffer){(void *)(uintptr_t)cmd, len}, result);
}

static int engine_snapshot(void *user, void **data, size_t *len)
{
    (void)user, (void)data, (void)len;
    return RGUARD_EBUSY;
}

static int engine_restore(void *user, const void *data, size_t len)
{
    (void)user;
    sum = len > 0 ? *(const unsigned long *)data : 0;
    return 0;
}

static void engine_read(void *replica, int status)
{
    OK(status);
    printf("sum %lu\n", sum);
    rguard_replica_close(replica, NULL, NULL);
}

static int run_replica(const char *dir, const char *address)
{
    static rguard_replica *replica;
    const struct rguard_engine engine = {.size = sizeof engine,
                                         .apply = engine_apply,
                                         .snapshot = engine_snapshot,
                                         .restore = engine_restore};
    const struct rguard_replica_options options = {.size = sizeof options,
                                                   .raft = &raft,
                                                   .loop = uv_default_loop(),
                                                   .dir = dir,
                                                   .id = 1,
                                                   .address = address,
                                                   .engine = &engine};
    OK(rguard_replica_open(&options, &replica, io.errmsg, sizeof io.errmsg));
    OK(rguard_replica_start(replica, io.errmsg, sizeof io.errmsg));
    OK(rguard_read_barrier(replica, engine_read, replica));
    return uv_run(options.loop, UV_RUN_DEFAULT);
}

int main(int argc, char **argv)
{
    if (argc != 6) {
        errx(64, "usage: KIND DIR ADDRESS COMMANDS THRESHOLD");
    }
    setlinebuf(stdout);
    if (strcmp(argv[1], "replica") == 0) {
        return run_replica(argv[2], argv[3]);
    }
    left = strtoul(argv[4], NULL, 10);
    open_storage(argv[1], argv[2]);
    return run_libraft(argv[3], (unsigned)atoi(argv[5]));
}
