/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_STORED_SHELL_H
#define RGUARD_TEST_STORED_SHELL_H

/* This is one shell (shell.h) with a data directory, for tests of what a process leaves to the next.
 * It is node 1, and follows node 2 unless it is alone. Its log has ENTRIES committed entries of TERM.
 * Its peers are connected, and have sent their handshakes. */
#include "raftlog/storage/repair.h"
#include "shell.h"
#include "unit.h"

enum { TERM = 2, ENTRIES = 9 };

#define FOR_EACH_ROW(item, array) \
    for (typeof(&(array)[0]) item = (array); item < (array) + sizeof(array) / sizeof *item; item++)

static struct shell s;
static rguard_replica *const rep = &s.rep;

static struct
{
    char dir[128];
    unsigned voters, runs;
    bool may_end;
    jmp_buf end;
} stored;

static inline void end_process(void *user)
{
    (void)user;
    assert_true(stored.may_end);
    longjmp(stored.end, 1);
}

/* Calls @act, and returns true if the replica has ended its process in it. */
static inline bool ends_process(void (*act)(rguard_replica *rep))
{
    stored.may_end = true;
    if (setjmp(stored.end) != 0) {
        stored.may_end = false;
        return true;
    }
    act(rep);
    stored.may_end = false;
    return false;
}

/* Connects @peer anew. */
static inline void meet(uint64_t peer)
{
    shell_meet(&s, peer, 2 * peer)->boot.nonce = 2 * peer;
}

static inline void disconnect(uint64_t peer)
{
    s.net.peers[peer - 2].nonce = 0;
}

/* Lets so many election timeouts pass. */
static inline void wait_timeouts(unsigned n)
{
    s.net.now_ms += (uint64_t)n * SHELL_ELECTION;
}

static inline void stored_open(void)
{
    shell_init(&s, 1, stored.voters);
    rep->node.nonce = 1000 + 2 * ++stored.runs;
    rep->node.env.die = end_process;
    rep->node.opt.dir = stored.dir;
    rep->node.opt.on_repeat = RGUARD__REPEAT_REJECT_DEADLY;
    shell_open(&s, stored.dir, "sync");
    assert_int_equal(rguard__markers_load(&rep->node), 0);
    for (unsigned id = 2; id <= stored.voters; id++) {
        meet(id);
    }
    for (unsigned i = 0; i < ENTRIES; i++) {
        shell_append(&s, TERM, true);
    }
    s.raft.commit_index = s.raft.last_applied = ENTRIES;
    shell_follow(&s, stored.voters > 1 ? 2 : 1, TERM);
    wait_timeouts(1);
}

static inline void stored_close(void)
{
    rguard__rejections_free(&rep->node.rejections);
    rguard__requests_free(rep);
    shell_fini(&s);
}

/* Begins another run on the same directory. Nothing in memory is kept. */
static inline void restart(void)
{
    stored_close();
    stored_open();
}

/* Removes the shell and its directory, if there is one. It is the teardown of each case. */
static inline int remove_shell(void **state)
{
    (void)state;
    if (stored.voters == 0) {
        return 0;
    }
    stored_close();
    stored.voters = 0;
    return sh_remove_dir(stored.dir);
}

#define TEST_SHELL(name) TEST_WITH(name, NULL, remove_shell)

/* Replaces the shell with a new one in a cluster of so many @voters. The directory lies in memory if
 * it can, because tables of cases make thousands of durable writes. */
static inline void new_shell(unsigned voters)
{
    assert_int_equal(remove_shell(NULL), 0);
    if (access("/dev/shm", W_OK) == 0) {
        setenv("TMPDIR", "/dev/shm", 0);
    }
    sh_make_dir(stored.dir, sizeof stored.dir);
    stored.voters = voters;
    stored_open();
    for (uint64_t index = 1; index <= ENTRIES; index++) {
        const struct rguard_wal_record r = {.index = index, .term = TERM, .type = RAFT_COMMAND};
        assert_int_equal(rguard_wal_append(rep->node.wal, &r, 1, NULL, NULL), 0);
    }
    assert_int_equal(rguard_wal_flush(rep->node.wal), 0);
    const struct rguard_notes notes = {.members = s.raft.configuration};
    assert_int_equal(rguard__notes_store(&rep->node, &notes), 0);
}

/* Makes the shell the leader of TERM. It stages what it is proposed, so libraft is never called. */
static inline void lead(void)
{
    static struct raft_progress progress[SHELL_SERVERS];
    static struct raft_entry_ref references[SHELL_ENTRIES];
    shell_lead(&s, TERM);
    s.raft.leader_state.progress = progress;
    RGUARD_RAFT_LOG(&s.raft)->refs = references;
    RGUARD_RAFT_LOG(&s.raft)->refs_size = SHELL_ENTRIES;
    rep->node.env.always_stages = true;
    rep->node.opt.max_entry_bytes = rep->node.opt.max_inflight_bytes = 4096;
}

/* Takes the one staged proposal as libraft would, or returns NULL. The test must call its callback. */
static inline struct rguard_apply_req *take_proposal(void)
{
    struct rguard_apply_req *request = rep->libraft.staged.first;
    rep->libraft.staged = (struct rguard_staged){0};
    raft_free(request != NULL ? request->buf.base : NULL);
    return request;
}

/* Returns the last frame of this @type that the shell has sent to @peer, or NULL. */
static inline const struct fake_frame *last_frame(uint64_t peer, uint16_t type)
{
    for (unsigned i = s.net.n_frames; i-- > 0;) {
        if (s.net.frames[i].to == peer && s.net.frames[i].type == type) {
            return &s.net.frames[i];
        }
    }
    return NULL;
}

/* Delivers the word of @peer that it is ready, in reply to the question with this @round. */
static inline void hear_ready(uint64_t peer, uint64_t round)
{
    uint8_t body[16];
    rguard__put64(rguard__put64(body, 1), round);
    rguard__quorum_check_frame(rep, peer, body, true);
}

/* Has @peer say that it is ready, if the shell has asked it. Returns false if that has not. */
static inline bool reply_ready(uint64_t peer)
{
    const struct fake_frame *asked = last_frame(peer, RGUARD_FRAME_READY);
    if (asked != NULL) {
        hear_ready(peer, rguard__get64(asked->body + 8));
    }
    return asked != NULL;
}

/* Takes the lowest digit to the @base off *@n. A loop over n thus tries all combinations of inputs. */
static inline unsigned digit(unsigned *n, unsigned base)
{
    const unsigned lowest = *n % base;
    *n /= base;
    return lowest;
}

/* Fails the test, and names the case with this @number, unless the two values are equal. */
#define assert_case(number, got, expected)                                                   \
    do {                                                                                     \
        const long long is = (long long)(got), should = (long long)(expected);               \
        if (is != should) {                                                                  \
            fail_msg("case %u: %s is %lld, not %lld", (unsigned)(number), #got, is, should); \
        }                                                                                    \
    } while (0)

#endif
