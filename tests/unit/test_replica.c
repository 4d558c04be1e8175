/* SPDX-License-Identifier: Apache-2.0 */
/* Who may serve: every state in which a replica must refuse before libraft is entered; and whose
 * structs are understood: those of programs that were compiled for a later release. What the
 * replica does otherwise is tested on real ones, in tests/integration. */
#include <errno.h>

#include "shell.h"

#include "common.h"
#include "unit.h"

static void on_applied(void *user, int status, void *result, uint64_t index)
{
    unsigned *calls = user;
    (void)status;
    (void)result;
    (void)index;
    ++*calls;
}

static void on_read(void *user, int status)
{
    unsigned *calls = user;
    (void)status;
    ++*calls;
}

/* Refuses everything with @error, and does not call back. */
static void assert_refused(struct shell *s, int error)
{
    unsigned calls = 0;
    assert_int_equal(rguard_propose(&s->rep, "x", 1, on_applied, &calls), error);
    assert_int_equal(rguard_read_barrier(&s->rep, on_read, &calls), error);
    assert_int_equal(rguard_handover(&s->rep), error);
    assert_int_equal(calls, 0);
    assert_int_equal(s->rep.requests.inflight_bytes, 0);
    assert_int_equal(s->rep.reads.n, 0);
}

static void start(struct shell *s)
{
    static char freed_with_the_role; /* any but NULL will do */
    shell_init(s, 1, 3);
    shell_lead(s, 5);
    s->raft.leader_state.progress = (struct raft_progress *)(void *)&freed_with_the_role;
    s->rep.node.opt.max_entry_bytes = 4096;
    s->rep.node.opt.max_inflight_bytes = 8192;
}

TEST(test_no_leader)
{
    struct shell s;
    start(&s);
    shell_follow(&s, 2, 5);
    assert_refused(&s, RGUARD_ENOTLEADER);
    s.raft.state = RAFT_CANDIDATE;
    assert_refused(&s, RGUARD_ENOTLEADER);
    shell_fini(&s);
}

/* libraft 0.15 steps down: it fails its requests, still calling itself the leader, of the next term
 * even; a callback that proposes then would meet what is freed. */
TEST(test_leader_that_steps_down)
{
    struct shell s;
    start(&s);
    s.raft.leader_state.progress = NULL;
    assert_refused(&s, RGUARD_ENOTLEADER);
    s.raft.current_term++;
    assert_refused(&s, RGUARD_ENOTLEADER);
    shell_fini(&s);
}

TEST(test_a_muted_or_closing_leader_refuses)
{
    struct shell s;
    start(&s);
    s.rep.node.state.recovery = RGUARD_LADDER_CONTAINED;
    assert_refused(&s, RGUARD_ESTATE);
    s.rep.node.state.recovery = RGUARD_LADDER_SERVING;
    s.rep.node.state.phase = RGUARD_PHASE_CLOSING;
    assert_refused(&s, RGUARD_ESTATE);
    s.rep.node.state.phase = RGUARD_PHASE_RUNNING;
    s.rep.node.state.phase = RGUARD_PHASE_OPENED;
    assert_refused(&s, RGUARD_ESTATE);
    shell_fini(&s);
}

/* The same leader with none of that: a read waits for its barrier. */
TEST(test_leader_serves)
{
    struct shell s;
    unsigned calls = 0;
    start(&s);
    assert_int_equal(rguard_read_barrier(&s.rep, on_read, &calls), 0);
    assert_int_equal(s.rep.reads.n_running, 1);
    assert_int_equal(calls, 0);
    free(s.rep.reads.running[0].reads);
    shell_fini(&s);
}

TEST(test_bounds)
{
    static uint8_t bytes[8192];
    struct shell s;
    unsigned calls = 0;
    start(&s);
    size_t most = 4096 - RGUARD_ENVELOPE_BYTES;
    assert_int_equal(rguard_propose(&s.rep, bytes, most + 1, on_applied, &calls), RGUARD_ETOOBIG);
    s.rep.requests.inflight_bytes = 4097;
    assert_int_equal(rguard_propose(&s.rep, bytes, most, on_applied, &calls), RGUARD_EBUSY);
    assert_int_equal(s.rep.requests.inflight_bytes, 4097);
    assert_int_equal(calls, 0);
    shell_fini(&s);
}

/* Only a voter forgets a leader by itself, when it campaigns. */
TEST(test_silent_leader_is_not_named)
{
    struct shell s;
    struct rguard_replica_info info = {.size = sizeof info};
    struct raft_message m = {.type = RAFT_IO_APPEND_ENTRIES, .server_id = 2};
    start(&s);
    shell_follow(&s, 2, 5);
    m.append_entries.term = 5;
    s.net.now_ms += 10 * SHELL_ELECTION;
    rguard__before_receiving(&s.rep, &m);
    s.net.now_ms += 2 * SHELL_ELECTION - 1;
    assert_int_equal(rguard_replica_info(&s.rep, &info), 0);
    assert_int_equal(info.leader_id, 2);
    s.net.now_ms += 1;
    assert_int_equal(rguard_replica_info(&s.rep, &info), 0);
    assert_int_equal(info.leader_id, 0);
    assert_null(info.leader_announce);
    shell_lead(&s, 6); /* who leads hears nobody */
    assert_int_equal(rguard_replica_info(&s.rep, &info), 0);
    assert_int_equal(info.leader_id, 1);
    shell_fini(&s);
}

/* ---- structs of a later release -------------------------------------------------------------- */

/* As a later release may have them. */
struct later_options
{
    struct rguard_replica_options now;
    uint64_t later;
};

struct later_engine
{
    struct rguard_engine now;
    uint64_t later;
};

static int nonce(void *user, uint64_t *out)
{
    (void)user;
    *out = 2;
    return 0;
}

/* Who has come as far as this has understood what it was given. */
static int no_log(void *user, const char *dir, const struct rguard_wal_options *options,
                  rguard_wal **out, struct rguard_wal_report *report)
{
    (void)user;
    (void)dir;
    (void)options;
    (void)out;
    (void)report;
    return -ENOSPC;
}

/* Opens with structs that say that they have @options and @engine bytes, and hold @later behind
 * those of this release. */
static int open_with(size_t options, size_t engine, uint64_t later, char *why, size_t cap)
{
    static struct raft raft;
    const struct rguard_env env = {.open_log = no_log, .nonce = nonce};
    const struct rguard_peer self = {1, "127.0.0.1:9001"};
    rguard_replica *rep = NULL;
    struct later_engine e = {{.size = engine, .apply = no_apply}, later};
    struct later_options o = {{.size = options,
                               .raft = &raft,
                               .dir = "/nowhere",
                               .id = 1,
                               .address = self.address,
                               .peers = &self,
                               .n_peers = 1,
                               .engine = &e.now,
                               .keep_signals = true,
                               .keep_sigpipe = true},
                              later};
    int rv = rguard__replica_open(&o.now, &env, &rep, why, cap);
    assert_null(rep);
    return rv;
}

TEST(test_options_of_a_later_release)
{
    const size_t options = sizeof(struct rguard_replica_options);
    const size_t engine = sizeof(struct rguard_engine);
    char why[256];
    assert_int_equal(open_with(options, engine, 1, why, sizeof why), -ENOSPC);
    assert_int_equal(open_with(options + 8, engine + 8, 0, why, sizeof why), -ENOSPC);
    assert_int_equal(open_with(options + 8, engine, 1, why, sizeof why), RGUARD_EUNSUPPORTED);
    assert_string_equal(why, "options: a field is set that this release does not have");
    assert_int_equal(open_with(options, engine + 8, 1, why, sizeof why), RGUARD_EUNSUPPORTED);
    assert_string_equal(why, "options.engine: a field is set that this release does not have");
}

TEST(test_options_of_no_release)
{
    static const size_t sizes[] = {0, 8, 1u << 20, SIZE_MAX};
    char why[256];
    for (size_t i = 0; i < sizeof sizes / sizeof sizes[0]; i++) {
        assert_int_equal(open_with(sizes[i], sizeof(struct rguard_engine), 0, why, sizeof why),
                         -EINVAL);
        assert_non_null(strstr(why, "options: size is not that of the struct"));
        assert_int_equal(
            open_with(sizeof(struct rguard_replica_options), sizes[i], 0, why, sizeof why),
            -EINVAL);
        assert_non_null(strstr(why, "options.engine: size is not that of the struct"));
    }
}

/* Whatever the caller has behind its struct is the caller's. */
TEST(test_info_of_a_later_release)
{
    static const size_t sizes[] = {sizeof(struct rguard_replica_info),
                                   sizeof(struct rguard_replica_info) + 8};
    union
    {
        struct rguard_replica_info info;
        uint8_t bytes[sizeof(struct rguard_replica_info) + 64];
    } out;
    struct shell s;
    start(&s);
    s.rep.peers.refusals = 7;
    for (size_t i = 0; i < sizeof sizes / sizeof sizes[0]; i++) {
        memset(&out, 0xa5, sizeof out);
        out.info.size = sizes[i];
        assert_int_equal(rguard_replica_info(&s.rep, &out.info), 0);
        assert_int_equal(out.info.size, sizeof out.info);
        assert_int_equal(out.info.leader_id, 1);
        assert_int_equal(out.info.peers_connected, 2);
        assert_int_equal(out.info.strangers, 7);
        for (size_t at = sizeof out.info; at < sizeof out; at++) {
            assert_int_equal(out.bytes[at], 0xa5);
        }
    }
    memset(&out, 0xa5, sizeof out);
    out.info.size = sizeof out.info - 1;
    assert_int_equal(rguard_replica_info(&s.rep, &out.info), -EINVAL);
    assert_int_equal(out.bytes[sizeof out.info.size], 0xa5);
    shell_fini(&s);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
