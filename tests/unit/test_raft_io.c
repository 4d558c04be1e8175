/* SPDX-License-Identifier: Apache-2.0 */
/* raft_io on a real log and a channel that keeps what it is given: what leaves a node and when,
 * what reaches libraft, and that a write that failed is the last thing that this node says. */
#include <errno.h>
#include <setjmp.h>

#include "shell.h"
#include "tests/lib/wal/borrow.h"
#include "unit.h"

#include <raftguard/failpoint.h>

#define TERM 5u

struct node
{
    struct shell s;
    char dir[128];
    struct raft_io_send reqs[8]; /* outlive a test that does not wait for them */
    unsigned n_reqs;
    unsigned sent_calls, append_calls;
    int sent_status, append_status;
};

/* ---- life ------------------------------------------------------------------------------------ */

static int setup(void **state)
{
    struct node *n = calloc(1, sizeof *n);
    *state = n;
    sh_make_dir(n->dir, sizeof n->dir);
    shell_init(&n->s, 1, 3);
    rguard__io_init(&n->s.rep);
    n->s.rep.libraft.io.data = &n->s;
    shell_open(&n->s, n->dir, NULL);
    if (rguard__hook_violations(&n->s.rep) != 0) {
        return -1;
    }
    shell_follow(&n->s, 2, TERM);
    return 0;
}

static int teardown(void **state)
{
    struct node *n = *state;
    struct rguard_replica *rep = &n->s.rep;
    switch_on();
    rguard_fp_off_all();
    for (unsigned i = 0; i < n->s.n_got; i++) {
        rguard__rpc_discard(&n->s.got[i]);
    }
    fake_channel_drain(&n->s.net, -ECANCELED);
    rguard__sends_failed(rep);
    shell_fini(&n->s);
    int rv = sh_remove_dir(n->dir);
    free(n);
    return rv;
}

static void on_sent(struct raft_io_send *req, int status)
{
    struct node *n = req->data;
    n->sent_calls++;
    n->sent_status = status;
}

static void on_appended(struct raft_io_append *req, int status)
{
    struct node *n = req->data;
    n->append_calls++;
    n->append_status = status;
}

/* ---- term and vote --------------------------------------------------------------------------- */

static struct raft_message vote_for(struct node *n, uint64_t to)
{
    return (struct raft_message){.type = RAFT_IO_REQUEST_VOTE,
                                 .server_id = to,
                                 .server_address = n->s.addresses[to - 1],
                                 .request_vote = {.term = TERM + 1, .candidate_id = 1}};
}

/* Unlike a request for a vote, this message must wait for the disk. */
static struct raft_message grant_to(struct node *n, uint64_t to)
{
    return (struct raft_message){.type = RAFT_IO_REQUEST_VOTE_RESULT,
                                 .server_id = to,
                                 .server_address = n->s.addresses[to - 1],
                                 .request_vote_result = {.term = TERM + 1, .vote_granted = true}};
}

static void send_message(struct node *n, const struct raft_message *m)
{
    struct raft_io_send *req = &n->reqs[n->n_reqs++];
    *req = (struct raft_io_send){.data = n};
    assert_int_equal(n->s.rep.libraft.io.send(&n->s.rep.libraft.io, req, m, on_sent), 0);
}

static void assert_on_disk(struct node *n, uint64_t term, uint64_t vote)
{
    uint64_t t, v;
    rguard_wal_meta_get(n->s.rep.node.wal, &t, &v);
    assert_int_equal(t, term);
    assert_int_equal(v, vote);
}

TEST_WITH(test_one_vote_a_term, setup, teardown)
{
    struct node *n = *state;
    struct raft_io *io = &n->s.rep.libraft.io;
    assert_int_equal(io->set_term(io, TERM), 0);
    assert_int_equal(io->set_vote(io, 2), 0);
    assert_int_equal(io->set_vote(io, 2), 0); /* the same again is the same vote */
    assert_int_equal(io->set_vote(io, 3), RAFT_INVALID);
    assert_int_equal(io->set_term(io, TERM), 0); /* no new term, no new vote */
    assert_int_equal(io->set_vote(io, 3), RAFT_INVALID);
    assert_int_equal(io->set_term(io, TERM - 1), RAFT_INVALID);
    assert_int_equal(io->set_term(io, TERM + 1), 0);
    assert_int_equal(io->set_vote(io, 3), 0);
    assert_int_equal(rguard__store_vote(&n->s.rep), 0);
    assert_on_disk(n, TERM + 1, 3);
}

/* Both in one durable write, and before the message that speaks of them. */
TEST_WITH(test_nothing_overtakes_the_vote, setup, teardown)
{
    struct node *n = *state;
    struct raft_io *io = &n->s.rep.libraft.io;
    struct raft_message m = grant_to(n, 2);
    io->set_term(io, TERM + 1);
    io->set_vote(io, 2);
    assert_on_disk(n, 0, 0);
    send_message(n, &m);
    assert_on_disk(n, TERM + 1, 2);
    assert_int_equal(n->s.net.n_frames, 1);
}

TEST_WITH(test_vote_that_cannot_be_written, setup, teardown)
{
    struct node *n = *state;
    struct raft_io *io = &n->s.rep.libraft.io;
    struct raft_message m = grant_to(n, 2);
    assert_int_equal(rguard_fp_set("wal/meta", "errno(EIO)", NULL), 0);
    io->set_term(io, TERM + 1);
    io->set_vote(io, 2);
    send_message(n, &m);
    assert_int_equal(n->s.net.n_frames, 0); /* nothing leaves */
    assert_true(!rguard__may(&n->s.rep.node, RGUARD_MAY_STORE));
    assert_true(rguard__is_muted(&n->s.rep.node));
    assert_int_equal(n->s.rep.node.state.recovery, RGUARD_LADDER_CONTAINED);
    rguard_fp_off_all();
    send_message(n, &m);
    assert_int_equal(n->s.net.n_frames, 0); /* nor later */
    assert_non_null(strstr(n->s.log, "term and vote"));
}

/* ---- messages out ---------------------------------------------------------------------------- */

TEST_WITH(test_callback_from_the_loop, setup, teardown)
{
    struct node *n = *state;
    struct raft_message m = vote_for(n, 3), in;
    send_message(n, &m);
    assert_int_equal(n->sent_calls, 0);
    const struct fake_frame *f = &n->s.net.frames[0];
    assert_int_equal(f->to, 3);
    assert_int_equal(rguard__rpc_decode(f->type, f->body, f->len, &in), 0);
    assert_int_equal(in.request_vote.term, TERM + 1);
    fake_channel_drain(&n->s.net, 0);
    assert_int_equal(n->sent_calls, 1);
    assert_int_equal(n->sent_status, 0);
    send_message(n, &m);
    fake_channel_drain(&n->s.net, -ECONNRESET);
    assert_int_equal(n->sent_calls, 2);
    assert_int_equal(n->sent_status, RAFT_NOCONNECTION);
}

/* libraft 0.15 frees an AppendEntries twice when its answer fails at once: it never does. */
TEST_WITH(test_failure_is_reported_later, setup, teardown)
{
    struct node *n = *state;
    struct raft_message m = vote_for(n, 2);
    m.server_id = 9; /* not connected */
    send_message(n, &m);
    assert_int_equal(n->sent_calls, 0);
    assert_true(n->s.net.armed[RGUARD_TIMER_SOON]);
    rguard__sends_failed(&n->s.rep);
    assert_int_equal(n->sent_calls, 1);
    assert_int_equal(n->sent_status, RAFT_NOCONNECTION);
    assert_int_equal(n->s.rep.pending.send_dropped, 1);
    rguard__sends_failed(&n->s.rep);
    assert_int_equal(n->sent_calls, 1);
}

TEST_WITH(test_what_never_leaves, setup, teardown)
{
    struct node *n = *state;
    struct raft_message timeout_now = {
        .type = RAFT_IO_TIMEOUT_NOW, .server_id = 2, .server_address = n->s.addresses[1]};
    struct raft_message vote = vote_for(n, 2);
    send_message(n, &timeout_now); /* D14 */
    n->s.rep.node.state.recovery = RGUARD_LADDER_CONTAINED;
    send_message(n, &vote);
    assert_int_equal(n->s.net.n_frames, 0);
    rguard__sends_failed(&n->s.rep);
    assert_int_equal(n->sent_calls, 2);
    assert_int_equal(n->sent_status, RAFT_NOCONNECTION);
}

/* D13 on its way out. */
TEST_WITH(test_results_are_clamped, setup, teardown)
{
    struct node *n = *state;
    struct raft_message m = {.type = RAFT_IO_APPEND_ENTRIES_RESULT,
                             .server_id = 2,
                             .server_address = n->s.addresses[1],
                             .append_entries_result = {.term = TERM, 0, 9}},
                        in;
    n->s.rep.libraft.matched_term = TERM;
    n->s.rep.libraft.matched_index = 4;
    send_message(n, &m);
    const struct fake_frame *f = &n->s.net.frames[0];
    assert_true(rguard__message_decode(&n->s.rep.peers, 2, f->type, f->body, f->len, &in));
    assert_int_equal(in.append_entries_result.last_log_index, 4);
}

/* Five entries of 400 KiB: two fit a frame, each frame continues where the one before ended. */
TEST_WITH(test_long_append_is_split, setup, teardown)
{
    struct node *n = *state;
    size_t len = 400u << 10;
    uint8_t *data = calloc(1, len);
    struct raft_entry entries[5];
    for (unsigned i = 0; i < 5; i++) {
        entries[i] = (struct raft_entry){.term = 2 + i, .type = RAFT_BARRIER, .buf = {data, len}};
    }
    struct raft_message m = {.type = RAFT_IO_APPEND_ENTRIES,
                             .server_id = 2,
                             .server_address = n->s.addresses[1],
                             .append_entries = {.term = TERM, 10, 1, 9, entries, 5}};
    send_message(n, &m);
    assert_int_equal(n->s.net.n_frames, 3);
    unsigned at = 0;
    for (unsigned i = 0; i < 3; i++) {
        const struct fake_frame *f = &n->s.net.frames[i];
        struct raft_message in;
        assert_true(f->len <= RGUARD_FRAME_CHUNK + 1024);
        assert_int_equal(rguard__rpc_decode(f->type, f->body, f->len, &in), 0);
        assert_int_equal(in.append_entries.prev_log_index, 10 + at);
        assert_int_equal(in.append_entries.prev_log_term, at == 0 ? 1 : 1 + at);
        at += in.append_entries.n_entries;
        rguard__rpc_discard(&in);
    }
    assert_int_equal(at, 5);
    struct fake_frame frames[3];
    memcpy(frames, n->s.net.frames, sizeof frames);
    n->s.net.n_frames = 0;
    for (unsigned i = 0; i < 3; i++) {
        assert_int_equal(n->sent_calls, 0); /* once, after the last */
        frames[i].sent(frames[i].user, i == 1 ? -EPIPE : 0);
        free(frames[i].body);
    }
    assert_int_equal(n->sent_calls, 1);
    assert_int_equal(n->sent_status, RAFT_NOCONNECTION);
    free(data);
}

/* One that is larger than a frame should be goes alone; a heartbeat is one frame too. */
TEST_WITH(test_shortest_and_longest, setup, teardown)
{
    struct node *n = *state;
    size_t len = 3u << 20;
    struct raft_entry entry = {.term = 2, .type = RAFT_BARRIER, .buf = {calloc(1, len), len}};
    struct raft_message m = {.type = RAFT_IO_APPEND_ENTRIES,
                             .server_id = 2,
                             .server_address = n->s.addresses[1],
                             .append_entries = {.term = TERM, 10, 1, 9, &entry, 1}};
    send_message(n, &m);
    m.append_entries.n_entries = 0;
    m.append_entries.entries = NULL;
    send_message(n, &m);
    assert_int_equal(n->s.net.n_frames, 2);
    assert_true(n->s.net.frames[0].len > len);
    assert_int_equal(n->s.net.frames[1].len, 36);
    free(entry.buf.base);
}

/* A new connection begins with a handshake. */
static unsigned votes_asked(const struct node *n)
{
    unsigned asked = 0;
    for (unsigned i = 0; i < n->s.net.n_frames; i++) {
        asked += n->s.net.frames[i].type == RAFT_IO_REQUEST_VOTE;
    }
    return asked;
}

/* A candidate asks again on a fresh connection, in the words of its present candidacy only. */
TEST_WITH(test_request_vote_is_repeated_on_a_new_connection, setup, teardown)
{
    struct node *n = *state;
    struct raft_message m = vote_for(n, 2);
    rguard__on_connection(&n->s.rep, 3, true);
    n->s.raft.state = RAFT_CANDIDATE;
    rguard__on_connection(&n->s.rep, 3, true); /* has not asked anybody */
    assert_int_equal(votes_asked(n), 0);
    send_message(n, &m);
    n->s.raft.current_term = TERM + 1;
    n->s.raft.candidate_state.in_pre_vote = false;
    rguard__on_connection(&n->s.rep, 3, false);
    assert_int_equal(votes_asked(n), 1);
    rguard__on_connection(&n->s.rep, 3, true);
    assert_int_equal(votes_asked(n), 2);
    assert_int_equal(n->s.net.frames[n->s.net.n_frames - 1].to, 3);
    n->s.raft.current_term = TERM; /* a pre-vote names the term that would come */
    rguard__on_connection(&n->s.rep, 3, true);
    assert_int_equal(votes_asked(n), 2);
    n->s.raft.candidate_state.in_pre_vote = true;
    rguard__on_connection(&n->s.rep, 3, true);
    assert_int_equal(votes_asked(n), 3);
    n->s.rep.node.state.recovery = RGUARD_LADDER_PROBATION;
    rguard__on_connection(&n->s.rep, 3, true);
    n->s.rep.node.state.recovery = RGUARD_LADDER_SERVING;
    n->s.raft.state = RAFT_FOLLOWER;
    rguard__on_connection(&n->s.rep, 3, true);
    assert_int_equal(votes_asked(n), 3);
}

/* ---- appends --------------------------------------------------------------------------------- */

#define COMMAND "a command"
#define BYTES   (RGUARD_ENVELOPE_BYTES + sizeof COMMAND)

static void fill(uint8_t bytes[BYTES])
{
    memcpy(bytes + RGUARD_ENVELOPE_BYTES, COMMAND, sizeof COMMAND);
    rguard__envelope_write(bytes, bytes + RGUARD_ENVELOPE_BYTES, sizeof COMMAND);
}

static int append(struct node *n, uint8_t *bytes, struct raft_io_append *req)
{
    struct raft_entry entry = {.term = TERM, .type = RAFT_COMMAND, .buf = {bytes, BYTES}};
    *req = (struct raft_io_append){.data = n};
    RGUARD_RAFT_LOG(&n->s.raft)->offset =
        rguard_wal_last_index(n->s.rep.node.wal) + 1; /* libraft has it already */
    return n->s.rep.libraft.io.append(&n->s.rep.libraft.io, req, &entry, 1, on_appended);
}

TEST_WITH(test_append, setup, teardown)
{
    struct node *n = *state;
    struct rguard_replica *rep = &n->s.rep;
    struct raft_io_append first, second;
    uint8_t bytes[BYTES];
    fill(bytes);
    rep->libraft.io.set_term(&rep->libraft.io, TERM);
    assert_int_equal(append(n, bytes, &first), 0);
    assert_on_disk(n, TERM, 0); /* the term is older than its entries */
    assert_int_equal(append(n, bytes, &second), 0);
    assert_int_equal(n->append_calls, 0);
    assert_int_equal(rep->storage.appends_in_flight, 2);
    assert_int_equal(rguard_wal_flush(rep->node.wal), 0);
    assert_int_equal(n->append_calls, 2);
    assert_int_equal(n->append_status, 0);
    assert_int_equal(rep->storage.appends_in_flight, 0);
    assert_int_equal(rguard_wal_last_index(rep->node.wal), 2);
    assert_int_equal(rep->libraft.io.truncate(&rep->libraft.io, 2), 0);
    assert_int_equal(rguard_wal_last_index(rep->node.wal), 1);
}

/* D1, D2: nobody is told of a failed write but the followers, by a handover message. The process
 * then ends. */
static jmp_buf died;

static void on_death(void *user)
{
    (void)user;
    longjmp(died, 1);
}

/* 0: it goes on; 1: it starts over. */
static int truncate_configuration(struct node *n)
{
    struct rguard_replica *rep = &n->s.rep;
    rep->node.env.die = on_death;
    RGUARD_RAFT_CONF_INDEX(&n->s.raft) = 2;
    if (setjmp(died) != 0) {
        return 1;
    }
    assert_int_equal(rep->libraft.io.truncate(&rep->libraft.io, 2), 0);
    return 0;
}

/* libraft would keep the configuration of an entry that is gone (D15). */
TEST_WITH(test_truncated_configuration, setup, teardown)
{
    struct node *n = *state;
    struct rguard_wal_record recs[2] = {{.index = 1, .term = 1, .type = RAFT_CHANGE},
                                        {.index = 2, .term = 1, .type = RAFT_CHANGE}};
    assert_int_equal(rguard_wal_append(n->s.rep.node.wal, recs, 2, NULL, NULL), 0);
    assert_int_equal(rguard_wal_flush(n->s.rep.node.wal), 0);
    switch_off("d15");
    assert_int_equal(truncate_configuration(n), 0);
    switch_on();
    assert_int_equal(rguard_wal_append(n->s.rep.node.wal, &recs[1], 1, NULL, NULL), 0);
    assert_int_equal(truncate_configuration(n), 1);
    struct rguard_wal_stats stats = {.size = sizeof stats};
    assert_int_equal(rguard_wal_stats(n->s.rep.node.wal, &stats), 0);
    assert_int_equal(stats.in_flight_records, 0); /* durable before the end */
    rguard_wal_close(n->s.rep.node.wal);
    shell_open(&n->s, n->dir, NULL);
    assert_int_equal(rguard_wal_last_index(n->s.rep.node.wal), 1);
}

/* A leader has entry 3 replaced. 0: libraft may go on, 1: the process starts over. */
static int overrule_third(struct node *n, raft_index committed_configuration)
{
    struct raft_entry entry = {.term = TERM, .type = RAFT_COMMAND};
    struct raft_message m = {.type = RAFT_IO_APPEND_ENTRIES,
                             .server_id = 2,
                             .append_entries = {.term = TERM,
                                                .prev_log_index = 2,
                                                .prev_log_term = 2,
                                                .entries = &entry,
                                                .n_entries = 1}};
    n->s.rep.node.env.die = on_death;
    RGUARD_RAFT_CONF_INDEX(&n->s.raft) = committed_configuration;
    n->s.raft.configuration_uncommitted_index = 3;
    if (setjmp(died) != 0) {
        return 1;
    }
    rguard__before_receiving(&n->s.rep, &m);
    return 0;
}

/* Entries 2 and 3 both change the members, and this node has not heard yet that 2 is committed:
 * libraft would go back to the configuration of entry 1 (D15). */
TEST_WITH(test_truncated_configuration_after_another, setup, teardown)
{
    struct node *n = *state;
    struct rguard_wal_record recs[3];
    for (unsigned i = 0; i < 3; i++) {
        recs[i] =
            (struct rguard_wal_record){.index = i + 1, .term = 1 + (i > 0), .type = RAFT_CHANGE};
        shell_append(&n->s, recs[i].term, true);
        n->s.entries[i].type = RAFT_CHANGE;
    }
    assert_int_equal(rguard_wal_append(n->s.rep.node.wal, recs, 3, NULL, NULL), 0);
    assert_int_equal(overrule_third(n, 2), 0);
    assert_int_equal(rguard_wal_last_index(n->s.rep.node.wal), 3); /* libraft's to truncate */
    assert_int_equal(overrule_third(n, 1), 1);
    assert_int_equal(rguard_wal_last_index(n->s.rep.node.wal), 2);
}

/* 0: libraft gets the message, 1: the process starts over. */
static int send_snapshot(struct node *n, raft_index last, raft_term last_term)
{
    struct raft_message m = {
        .type = RAFT_IO_INSTALL_SNAPSHOT,
        .server_id = 2,
        .install_snapshot = {.term = TERM, .last_index = last, .last_term = last_term}};
    n->s.rep.node.env.die = on_death;
    if (setjmp(died) != 0) {
        return 1;
    }
    rguard__before_receiving(&n->s.rep, &m);
    return 0;
}

/* Entries 2 and 3 are leftovers of term 3; the snapshot ends at an entry of term 2. libraft would
 * answer that it has everything (D26). */
TEST_WITH(test_snapshot_behind_leftovers, setup, teardown)
{
    struct node *n = *state;
    struct rguard_wal_record recs[3];
    for (unsigned i = 0; i < 3; i++) {
        recs[i] = (struct rguard_wal_record){
            .index = i + 1, .term = i == 0 ? 1 : 3, .type = RAFT_BARRIER};
        shell_append(&n->s, recs[i].term, true);
    }
    assert_int_equal(rguard_wal_append(n->s.rep.node.wal, recs, 3, NULL, NULL), 0);
    assert_int_equal(send_snapshot(n, 3, 3), 0); /* it is there */
    assert_int_equal(send_snapshot(n, 3, 4), 0); /* libraft installs it */
    assert_int_equal(send_snapshot(n, 9, 2), 0);
    switch_off("d26");
    assert_int_equal(send_snapshot(n, 2, 2), 0);
    switch_on();
    assert_int_equal(rguard_wal_last_index(n->s.rep.node.wal), 3);
    assert_int_equal(send_snapshot(n, 2, 2), 1);
    assert_int_equal(rguard_wal_last_index(n->s.rep.node.wal), 1);
}

TEST_WITH(test_nothing_is_sent_after_a_failed_write, setup, teardown)
{
    struct node *n = *state;
    struct rguard_replica *rep = &n->s.rep;
    struct raft_io_append first, second;
    struct raft_message vote = vote_for(n, 2);
    uint8_t bytes[BYTES], datagram[512];
    fill(bytes);
    shell_lead(&n->s, TERM);
    rguard__handover_lead(&rep->peers);
    assert_int_equal(rguard_fp_set("wal/write", "errno(EIO)", NULL), 0);
    assert_int_equal(append(n, bytes, &first), 0);
    rguard_wal_flush(rep->node.wal);
    rguard_fp_off_all();
    assert_int_equal(n->append_calls, 0); /* a leader that reports it lets replicas diverge */
    assert_int_equal(n->s.n_got, 0);
    assert_true(!rguard__may(&rep->node, RGUARD_MAY_STORE));
    assert_true(rguard__is_muted(&rep->node));
    assert_int_equal(rep->node.state.recovery, RGUARD_LADDER_CONTAINED);
    assert_true(fake_channel_datagram(&n->s.net, 2, datagram, sizeof datagram) > 0);
    assert_true(fake_channel_datagram(&n->s.net, 3, datagram, sizeof datagram) > 0);
    assert_int_equal(append(n, bytes, &second), RAFT_IOERR);
    assert_int_equal(rep->libraft.io.truncate(&rep->libraft.io, 1), RAFT_IOERR);
    send_message(n, &vote);
    assert_int_equal(n->s.net.n_frames, 0);
}

TEST_WITH(test_muted_appends_nothing, setup, teardown)
{
    struct node *n = *state;
    struct raft_io_append req;
    uint8_t bytes[BYTES];
    fill(bytes);
    n->s.rep.node.state.recovery = RGUARD_LADDER_CONTAINED;
    assert_int_equal(append(n, bytes, &req), RAFT_IOERR);
    assert_int_equal(rguard_wal_last_index(n->s.rep.node.wal), 0);
    assert_int_equal(n->append_calls, 0);
}

struct damaged
{
    struct node *n;
    const char *off;
};

static void append_damaged(void *user)
{
    struct damaged *d = user;
    struct raft_io_append req;
    uint8_t bytes[BYTES];
    fill(bytes);
    bytes[RGUARD_ENVELOPE_BYTES + 3] ^= 4;
    if (d->off != NULL) {
        switch_off(d->off);
    }
    borrow_log(d->n->s.rep.node.wal);
    _exit(append(d->n, bytes, &req) == 0 ? 0 : 1);
}

/* D12: a command that was intact when it was proposed: this node's memory is bad. */
TEST_WITH(test_damage_before_the_append, setup, teardown)
{
    struct damaged d = {*state, NULL};
    char text[1024];
    assert_true(died_of(forked(append_damaged, &d, text, sizeof text), SIGABRT));
    assert_non_null(strstr(text, "damaged in memory before it was appended"));
    d.off = "envelope";
    int status = forked(append_damaged, &d, text, sizeof text);
    assert_true(WIFEXITED(status) && WEXITSTATUS(status) == 0);
}

struct apart
{
    struct node *n;
    int shift;
};

static void append_apart(void *user)
{
    struct apart *a = user;
    struct node *n = a->n;
    struct raft_io_append req = {.data = n};
    uint8_t bytes[BYTES];
    fill(bytes);
    struct raft_entry entry = {.term = TERM, .type = RAFT_COMMAND, .buf = {bytes, BYTES}};
    borrow_log(n->s.rep.node.wal);
    RGUARD_RAFT_LOG(&n->s.raft)->offset =
        rguard_wal_last_index(n->s.rep.node.wal) + 1 + (uint64_t)a->shift;
    _exit(n->s.rep.libraft.io.append(&n->s.rep.libraft.io, &req, &entry, 1, on_appended) == 0 ? 0
                                                                                              : 1);
}

/* An entry goes to the index that libraft gave it, or nowhere: shifted by one it would still match
 * after a restart. */
TEST_WITH(test_logs_that_have_come_apart, setup, teardown)
{
    struct apart a = {*state, 0};
    char text[1024];
    assert_int_equal(forked(append_apart, &a, text, sizeof text), 0);
    for (a.shift = -1; a.shift <= 1; a.shift += 2) {
        assert_true(died_of(forked(append_apart, &a, text, sizeof text), SIGABRT));
        assert_non_null(strstr(text, "have come apart"));
    }
}

/* ---- messages in ----------------------------------------------------------------------------- */

/* An AppendEntries with one command, as node 2 would send it; @flip damages the command. */
static void receive(struct node *n, uint64_t peer, bool flip)
{
    struct rguard_rpc_out out = {0};
    uint8_t bytes[BYTES];
    fill(bytes);
    struct raft_entry entry = {.term = TERM, .type = RAFT_COMMAND, .buf = {bytes, BYTES}};
    struct raft_message m = {.type = RAFT_IO_APPEND_ENTRIES,
                             .append_entries = {.term = TERM, 0, 0, 0, &entry, 1}};
    assert_int_equal(rguard__rpc_encode(&out, &m, 0, 1), 0);
    out.bytes[out.len - 1] ^= flip ? 1 : 0;
    rguard__on_frame(&n->s.rep, peer, RAFT_IO_APPEND_ENTRIES, out.bytes, out.len);
    free(out.bytes);
}

TEST_WITH(test_delivery, setup, teardown)
{
    struct node *n = *state;
    receive(n, 2, false);
    assert_int_equal(n->s.n_got, 1);
    assert_int_equal(n->s.got[0].type, RAFT_IO_APPEND_ENTRIES);
    assert_int_equal(n->s.got[0].server_id, 2);
    assert_string_equal(n->s.got[0].server_address, "127.0.0.1:9002");
    assert_int_equal(n->s.got[0].append_entries.n_entries, 1);
    assert_int_equal(n->s.rep.libraft.matched_index, 1); /* the workarounds have seen it */
}

/* D12, at the follower: dropped and counted before libraft sees it. */
TEST_WITH(test_damage_on_arrival, setup, teardown)
{
    struct node *n = *state;
    receive(n, 2, true);
    assert_int_equal(n->s.n_got, 0);
    assert_int_equal(n->s.rep.peers.bad_envelopes, 1);
    assert_int_equal(n->s.rep.libraft.matched_index, 0); /* and nothing was matched */
    switch_off("envelope");
    receive(n, 2, true);
    assert_int_equal(n->s.n_got, 1);
}

/* Muted, dead, not started, closing, from a stranger, malformed. */
TEST_WITH(test_what_is_not_delivered, setup, teardown)
{
    struct node *n = *state;
    struct rguard_replica *rep = &n->s.rep;
    rep->node.state.recovery = RGUARD_LADDER_CONTAINED;
    receive(n, 2, false);
    rep->node.state.recovery = RGUARD_LADDER_SERVING;
    rep->node.state.storage = RGUARD_STORAGE_FAILED;
    receive(n, 2, false);
    rep->node.state.storage = RGUARD_STORAGE_OK;
    rep->node.state.phase = RGUARD_PHASE_OPENED;
    receive(n, 2, false);
    rep->node.state.phase = RGUARD_PHASE_RUNNING;
    receive(n, 77, false);
    for (unsigned type = 0; type < 20; type++) {
        rguard__on_frame(rep, 2, (uint16_t)type, (const uint8_t *)"garbage", 7);
    }
    assert_int_equal(n->s.n_got, 0);
    receive(n, 2, false);
    assert_int_equal(n->s.n_got, 1);
}

/* A candidate that was rolled back does not lead by votes that it had asked for; refusals end the
 * candidacy. */
TEST_WITH(test_votes_for_a_replica_on_probation, setup, teardown)
{
    struct node *n = *state;
    struct raft_message m = {.type = RAFT_IO_REQUEST_VOTE_RESULT,
                             .request_vote_result = {.term = TERM, .vote_granted = true}};
    n->s.rep.node.state.recovery = RGUARD_LADDER_PROBATION;
    rguard__deliver(&n->s.rep, &m);
    assert_int_equal(n->s.n_got, 0);
    m.request_vote_result.vote_granted = false;
    rguard__deliver(&n->s.rep, &m);
    assert_int_equal(n->s.n_got, 1);
    n->s.rep.node.state.recovery = RGUARD_LADDER_SERVING;
    m.request_vote_result.vote_granted = true;
    rguard__deliver(&n->s.rep, &m);
    assert_int_equal(n->s.n_got, 2);
}

/* ---- load ------------------------------------------------------------------------------------ */

struct loaded
{
    int rv;
    raft_term term;
    raft_id vote;
    raft_index start;
    size_t n;
    unsigned short type;
};

static struct loaded load(struct node *n)
{
    struct loaded l;
    struct raft_snapshot *snapshot = NULL;
    struct raft_entry *entries = NULL;
    struct raft_io *io = &n->s.rep.libraft.io;
    l.rv = io->load(io, &l.term, &l.vote, &snapshot, &l.start, &entries, &l.n);
    if (l.rv == 0) {
        l.type = l.n > 0 ? (unsigned short)entries[0].type : 0;
        for (size_t i = 0; i < l.n; i++) {
            raft_free(entries[i].batch);
        }
        raft_free(entries);
        assert_null(snapshot);
    }
    return l;
}

TEST_WITH(test_bootstrap_once, setup, teardown)
{
    struct node *n = *state;
    struct raft_io *io = &n->s.rep.libraft.io;
    assert_int_equal(io->bootstrap(io, &n->s.raft.configuration), 0);
    assert_int_equal(io->bootstrap(io, &n->s.raft.configuration), RAFT_CANTBOOTSTRAP);
    struct loaded l = load(n);
    assert_int_equal(l.rv, 0);
    assert_int_equal(l.term, 1);
    assert_int_equal(l.vote, 0);
    assert_int_equal(l.start, 1);
    assert_int_equal(l.n, 1);
    assert_int_equal(l.type, RAFT_CHANGE);
    io->set_term(io, 1);
    io->set_vote(io, 3);
    assert_int_equal(rguard__store_vote(&n->s.rep), 0);
    rguard_wal_close(n->s.rep.node.wal);
    shell_open(&n->s, n->dir, NULL);
    n->s.rep.storage.vote = 0;
    l = load(n);
    assert_int_equal(l.vote, 3);
    assert_int_equal(n->s.rep.storage.vote, 3); /* remembered over the restart */
    assert_int_equal(io->set_vote(io, 2), RAFT_INVALID);
}

static int bootstrap_after(struct node *n, uint64_t term, uint64_t vote)
{
    assert_int_equal(rguard_wal_meta_set(n->s.rep.node.wal, term, vote), 0);
    return n->s.rep.libraft.io.bootstrap(&n->s.rep.libraft.io, &n->s.raft.configuration);
}

/* Killed between term 1 and the first entry: no vote, no entry, nobody was told anything. */
TEST_WITH(test_bootstrap_cut_short, setup, teardown)
{
    struct node *n = *state;
    assert_int_equal(bootstrap_after(n, 1, 0), 0);
    struct loaded l = load(n);
    assert_int_equal(l.term, 1);
    assert_int_equal(l.n, 1);
    assert_int_equal(l.type, RAFT_CHANGE);
}

/* An empty log is one thing, what this node has promised another. */
TEST_WITH(test_bootstrap_of_a_node_that_voted, setup, teardown)
{
    struct node *n = *state;
    assert_int_equal(bootstrap_after(n, 1, 2), RAFT_CANTBOOTSTRAP);
    assert_int_equal(rguard_wal_last_index(n->s.rep.node.wal), 0);
}

TEST_WITH(test_bootstrap_of_a_later_term, setup, teardown)
{
    struct node *n = *state;
    assert_int_equal(bootstrap_after(n, 2, 0), RAFT_CANTBOOTSTRAP);
    assert_int_equal(rguard_wal_last_index(n->s.rep.node.wal), 0);
}

/* Damaged before it was written, so that the log's own checksum is right. */
TEST_WITH(test_damaged_command_in_the_log, setup, teardown)
{
    struct node *n = *state;
    uint8_t bytes[BYTES];
    fill(bytes);
    bytes[BYTES - 1] ^= 1;
    struct rguard_wal_record rec = {
        .index = 1, .term = 1, .type = RAFT_COMMAND, .len = BYTES, .data = bytes};
    assert_int_equal(rguard_wal_append(n->s.rep.node.wal, &rec, 1, NULL, NULL), 0);
    assert_int_equal(rguard_wal_flush(n->s.rep.node.wal), 0);
    assert_int_equal(load(n).rv, RAFT_CORRUPT);
    switch_off("envelope");
    assert_int_equal(load(n).rv, 0);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
