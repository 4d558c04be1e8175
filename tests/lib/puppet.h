/* SPDX-License-Identifier: Apache-2.0 */
/* The puppet is one real libraft, server 1, whose peers, disk and clock the test plays step by
 * step. It runs in a process of its own, and frees nothing.
 *
 * Entries are written as text: "2" is a command of term 2, "+" a configuration of term 2 that adds
 * server 4, and "-" one that removes server 1. Entry 1, of term 1, has the first members. */
#ifndef RGUARD_TEST_PUPPET_H
#define RGUARD_TEST_PUPPET_H

#include "raftlog/libraft/libraft.h"

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* Exits with 77 if a precondition fails, so that the scenario cannot reach its real check. */
#define GIVEN(condition) ((condition) ? (void)0 : _exit(77))

static struct raft raft;
static struct
{
    /* libraft runs behind its version's adapter, but without the workarounds that all versions
     * share. */
    bool adapted;
    struct rguard_libraft lr;
    raft_time now;
    unsigned voters;
    const char *loaded;
    struct raft_message sent[64];
    struct raft_io_append *appends[16];
    unsigned n_sent, n_appends, n_stored, n_answered;
    struct raft_io_snapshot_put *put;
    struct raft_snapshot snapshot; /* This is the last snapshot that libraft has stored. */
    char applied;                  /* This is the first byte of the last applied command. */
} pup;

/* Returns a configuration of the voters @first to @last. */
static inline struct raft_configuration servers(raft_id first, raft_id last)
{
    struct raft_configuration conf = {0};
    for (raft_id id = first; id <= last; id++) {
        GIVEN(raft_configuration_add(&conf, id, (char[]){(char)('0' + id), 0}, RAFT_VOTER) == 0);
    }
    return conf;
}

/* Builds the entries that @text describes, one for each character. "=" stands for entry 1. */
static inline struct raft_entry *entries_of(const char *text)
{
    const size_t n = strlen(text), stride = 128;
    struct raft_entry *entries = n > 0 ? raft_calloc(n, sizeof *entries) : NULL;
    char *batch = raft_calloc(n + 1, stride);
    for (size_t i = 0; i < n; i++) {
        struct raft_entry *e = &entries[i];
        const char c = batch[i * stride] = text[i];
        *e =
            (struct raft_entry){(raft_term)(c - '0'), RAFT_COMMAND, {batch + i * stride, 8}, batch};
        if (strchr("=+-", c) != NULL) {
            const struct raft_configuration conf =
                servers(1u + (c == '-'), pup.voters + (c == '+'));
            GIVEN(raft_configuration_encode(&conf, &e->buf) == 0);
            e->buf.base = memcpy(batch + i * stride, e->buf.base, e->buf.len);
            e->type = RAFT_CHANGE;
            e->term = c == '=' ? 1 : 2;
        }
    }
    return entries;
}

/* ---- what libraft calls ---------------------------------------------------------------------- */

#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wunused-parameter"

static inline int pup_init(struct raft_io *io, raft_id id, const char *address)
{
    return 0;
}

static inline int pup_load(struct raft_io *io, raft_term *term, raft_id *vote,
                           struct raft_snapshot **s, raft_index *first, struct raft_entry **entries,
                           size_t *n)
{
    *entries = entries_of(pup.loaded);
    *n = strlen(pup.loaded);
    *term = 2;
    *vote = 0;
    *s = NULL;
    *first = 1;
    return 0;
}

static inline int pup_start(struct raft_io *io, unsigned ms, raft_io_tick_cb tick,
                            raft_io_recv_cb recv)
{
    pup.lr.tick_cb = tick;
    pup.lr.recv_cb = recv;
    return 0;
}

static inline int pup_note(struct raft_io *io, unsigned long long number)
{
    return 0;
}

static inline int pup_send(struct raft_io *io, struct raft_io_send *req,
                           const struct raft_message *m, raft_io_send_cb cb)
{
    GIVEN(pup.n_sent < 64);
    pup.sent[pup.n_sent++] = *m;
    return 0;
}

static inline int pup_append(struct raft_io *io, struct raft_io_append *req,
                             const struct raft_entry *entries, unsigned n, raft_io_append_cb cb)
{
    GIVEN(pup.n_appends < 16);
    req->cb = cb;
    pup.appends[pup.n_appends++] = req;
    return 0;
}

static inline int pup_put(struct raft_io *io, unsigned trailing, struct raft_io_snapshot_put *req,
                          const struct raft_snapshot *s, raft_io_snapshot_put_cb cb)
{
    req->cb = cb;
    pup.put = req;
    pup.snapshot = *s;
    return 0;
}

static inline int pup_get(struct raft_io *io, struct raft_io_snapshot_get *req,
                          raft_io_snapshot_get_cb cb)
{
    struct raft_snapshot *s = raft_malloc(sizeof *s);
    *s = pup.snapshot;
    s->configuration = servers(1, pup.voters);
    s->bufs = raft_calloc(1, sizeof *s->bufs);
    cb(req, s, 0);
    return 0;
}

static inline raft_time pup_time(struct raft_io *io)
{
    return pup.now;
}

static inline uint64_t pup_now(struct rguard_channel *channel)
{
    return pup.now;
}

static inline int pup_random(struct raft_io *io, int min, int max)
{
    return max;
}

static inline int pup_apply(struct raft_fsm *fsm, const struct raft_buffer *buf, void **result)
{
    pup.applied = *(char *)buf->base;
    return 0;
}

static inline int pup_state(struct raft_fsm *fsm, struct raft_buffer **bufs, unsigned *n)
{
    *bufs = raft_calloc(1, sizeof **bufs);
    *n = 1;
    return 0;
}

static inline int pup_restore(struct raft_fsm *fsm, struct raft_buffer *buf)
{
    return 0;
}

static inline void pup_answered(struct raft_apply *req, int status, void *result)
{
    pup.n_answered++;
}

#pragma GCC diagnostic pop

/* ---- what the test does ---------------------------------------------------------------------- */

/* Starts libraft with @log in term 2, an election timeout of 1000 ms and a heartbeat of 100 ms. */
static inline void boot_with(unsigned voters, const char *log)
{
    static struct raft_fsm fsm = {2, NULL, pup_apply, pup_state, pup_restore, pup_state, NULL};
    static const struct rguard_channel_ops clock = {.now_ms = pup_now};
    static struct rguard_node node = {
        .net = &clock, .opt = {.id = 1, .address = "1", .election_ms = 1000, .heartbeat_ms = 100}};
    pup.now = 10000;
    pup.voters = voters;
    pup.loaded = log;
    pup.lr.node = &node;
    pup.lr.raft = &raft;
    pup.lr.io = (struct raft_io){.version = 1,
                                 .init = pup_init,
                                 .load = pup_load,
                                 .start = pup_start,
                                 .set_term = pup_note,
                                 .set_vote = pup_note,
                                 .truncate = pup_note,
                                 .send = pup_send,
                                 .append = pup_append,
                                 .snapshot_put = pup_put,
                                 .snapshot_get = pup_get,
                                 .time = pup_time,
                                 .random = pup_random};
#if RGUARD_LIBRAFT >= 22
    pup.lr.io.capacity = UINT16_MAX;
#endif
    GIVEN((pup.adapted ? rguard__libraft_init(&pup.lr, &fsm)
                       : raft_init(&raft, &pup.lr.io, &fsm, 1, "1")) == 0);
    raft_set_pre_vote(&raft, true);
    raft_set_snapshot_threshold(&raft, 1000);
    GIVEN((pup.adapted ? rguard__libraft_start(&pup.lr) : raft_start(&raft)) == 0);
}

/* Starts libraft as one of three voters, with only entry 1 in its log. */
static inline void boot(void)
{
    boot_with(3, "=");
}

/* Advances the clock by @ms, and runs libraft's tick. */
static inline void tick_after(unsigned ms)
{
    pup.now += ms;
    pup.lr.tick_cb(&pup.lr.io);
}

/* Completes the oldest pending append with @status. */
static inline void end_append(int status)
{
    GIVEN(pup.n_stored < pup.n_appends);
    struct raft_io_append *req = pup.appends[pup.n_stored++];
    req->cb(req, status);
}

/* Completes all pending appends successfully. */
static inline void store_all(void)
{
    while (pup.n_stored < pup.n_appends) {
        end_append(0);
    }
}

/* Completes the pending write of a snapshot successfully. */
static inline void store_snapshot(void)
{
    GIVEN(pup.put != NULL);
    pup.put->cb(pup.put, 0);
}

static inline const struct raft_message *last_sent(void)
{
    GIVEN(pup.n_sent > 0);
    return &pup.sent[pup.n_sent - 1];
}

/* Delivers the message @m from the server @from. */
static inline void hear(raft_id from, struct raft_message m)
{
    m.server_id = from;
    m.server_address = "peer";
    pup.lr.recv_cb(&pup.lr.io, &m);
}

/* Delivers entries from the leader of @term. They follow entry 1, or an entry of term 2. */
static inline void hear_entries(raft_term term, raft_index after, const char *text,
                                raft_index commit)
{
    hear(2 + term % 2,
         (struct raft_message){RAFT_IO_APPEND_ENTRIES, .append_entries = {.term = term,
                                                                          after,
                                                                          after < 2 ? after : 2,
                                                                          commit,
                                                                          entries_of(text),
                                                                          (unsigned)strlen(text)}});
}

/* Delivers a snapshot from the leader of @term, whose @last entry is of term 2. */
static inline void hear_snapshot(raft_term term, raft_index last)
{
    hear(2 + term % 2,
         (struct raft_message){
             RAFT_IO_INSTALL_SNAPSHOT,
             .install_snapshot = {.term = term, last, 2, servers(1, 3), 1, {raft_malloc(8), 8}}});
}

/* Delivers an AppendEntries result from a server whose log ends at @has. */
static inline void hear_result(raft_id from, raft_index rejected, raft_index has)
{
    hear(from, (struct raft_message){
                   RAFT_IO_APPEND_ENTRIES_RESULT,
                   .append_entries_result = {.term = raft.current_term, rejected, has}});
}

/* Delivers a granted vote or pre-vote for term 3, from server 2. */
static inline void hear_vote(bool pre_vote)
{
    struct raft_message m = {RAFT_IO_REQUEST_VOTE_RESULT, .request_vote_result = {.term = 3, true}};
    rguard__set_vote_kind(&m.request_vote_result, pre_vote ? 1 : 2);
    hear(2, m);
}

enum asking { POLITELY, DISRUPTING, PRE_VOTE };

/* Delivers a vote request from a candidate with a long log, and returns libraft's answer. */
static inline struct raft_request_vote_result ask_vote(raft_id from, raft_term term,
                                                       enum asking how)
{
    hear(from, (struct raft_message){
                   RAFT_IO_REQUEST_VOTE,
                   .request_vote = {
                       .term = term, from, 99, term - 1, how == DISRUPTING, how == PRE_VOTE}});
    GIVEN(last_sent()->type == RAFT_IO_REQUEST_VOTE_RESULT && last_sent()->server_id == from);
    return last_sent()->request_vote_result;
}

/* Lets the election timeout pass, and makes libraft win the pre-vote and the vote. */
static inline void elect(void)
{
    tick_after(2000);
    hear_vote(true);
    hear_vote(false);
    GIVEN(raft.state == RAFT_LEADER);
}

/* Starts libraft and makes it the leader of term 3, with all its entries stored on server 2. */
static inline void lead(void)
{
    boot();
    elect();
    store_all();
    hear_result(2, 0, raft_last_index(&raft));
}

/* Proposes a command, and returns its index. */
static inline raft_index propose(void)
{
    const struct raft_buffer buf = {raft_calloc(1, 8), 8};
    GIVEN(raft_apply(&raft, raft_calloc(1, sizeof(struct raft_apply)), &buf, 1, pup_answered) == 0);
    return raft_last_index(&raft);
}

#endif
