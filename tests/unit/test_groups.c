/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the quiescence, the handovers and the repairs of multi-Raft hosts. */
#include "groups.h"
#include "raftlog/net/transport.h"
#include "unit.h"
#include "wal/log/log.h"
#include "wal/log/read.h"

#include <fcntl.h>
#include <sys/resource.h>

TEST_WITH(test_a_memory_fault_steps_down_one_group, set_up, tear_down)
{
    uint64_t terms[GROUPS + 1];
    found(GROUPS);
    struct test_node *m = leader(1);
    for (uint64_t g = 1; g <= GROUPS; g++) {
        terms[g] = info(m, g).term;
    }
    shard_of(m, 1)->overruns = true;
    UNTIL(try_to_set(1, 7));
    UNTIL(all_quiesced());
    assert_int_equal(info(m, 1).rewinds, 1);
    assert_int_equal(info(m, 1).digest, 7);
    assert_true(info(beside(m, 1), 1).notices_received + info(beside(m, 2), 1).notices_received);
    for (uint64_t g = 1; g <= GROUPS; g++) {
        assert_int_equal(info(m, g).term > terms[g], g == 1);
    }
}

TEST_WITH(test_one_datagram_hands_over_all_groups, set_up, tear_down)
{
    found(GROUPS);
    struct test_node *m = leader(1);
    m->stands_still = true;
    setenv("RGUARD_TEST_OFF", "host_wakes", 1); /* Only the datagram can wake the groups then. */
    run_beats(beside(m, 1), 25);
    assert_null(leader(1));
    rguard__host_handover_send(m->host);
    for (uint64_t g = 1; g <= GROUPS; g++) {
        UNTIL(try_to_set(g, 1));
    }
    assert_true(info(beside(m, 1), 1).elections_by_notice +
                info(beside(m, 2), 1).elections_by_notice);
}

TEST_WITH(test_the_groups_of_a_killed_host_elect_early, set_up, tear_down)
{
    found(GROUPS);
    struct test_node *m = leader(1);
    const struct transport *c = transport_of(m->host->node.channel);
    uv_os_fd_t fd;
    m->stands_still = true;
    setenv("RGUARD_TEST_OFF", "host_wakes", 1); /* Only the refusal can wake the groups then. */
    assert_int_equal(uv_fileno((const uv_handle_t *)&c->listener, &fd), 0);
    assert_int_equal(shutdown(fd, SHUT_RDWR), 0);
    for (const struct connection *conn = c->connections; conn != NULL; conn = conn->next) {
        if (uv_fileno((const uv_handle_t *)&conn->tcp, &fd) == 0) {
            (void)shutdown(fd, SHUT_RDWR);
        }
    }
    for (uint64_t g = 1; g <= GROUPS; g++) {
        UNTIL(try_to_set(g, 1));
    }
    assert_true(info(beside(m, 1), 1).notices_received + info(beside(m, 2), 1).notices_received);
}

static bool stays_quiesced_over_a_probe(const rguard_host *h)
{
    const struct probe *probe = &transport_of(h->node.channel)->peers[0].probe;
    UNTIL(all_quiesced());
    const uint64_t since_ms = TAILQ_FIRST(&h->groups)->quiesced_since_ms;
    const int64_t replied_ms = probe->replied_ms;
    UNTIL(probe->replied_ms != replied_ms);
    return probe->udp_known && TAILQ_FIRST(&h->groups)->quiesced_since_ms == since_ms;
}

TEST_WITH(test_the_host_probes_for_groups_that_stay_quiesced, set_up, tear_down)
{
    static char page[1 << 15];
    found(2);
    UNTIL(stays_quiesced_over_a_probe(machines[0].host));
    for (uint64_t g = 1; g <= 2; g++) {
        rguard_replica_metrics(machines[0].groups[g].rep, page, sizeof page);
        assert_non_null(strstr(page, "member_udp_ok{member=\"2\"} 1"));
    }
}

static void on_read(void *user, int status)
{
    *(int *)user = status;
}

static bool try_to_read(const struct test_node *m, uint64_t g)
{
    static int status;
    status = 1;
    if (rguard_follower_read_barrier(m->groups[g].rep, on_read, &status) == 0) {
        UNTIL(status != 1);
    }
    return status == 0;
}

TEST_WITH(test_each_member_of_a_quiesced_group_serves_reads, set_up, tear_down)
{
    found(1);
    UNTIL(try_to_set(1, 5));
    for (const struct test_node *m = machines; m < machines + FOUNDERS; m++) {
        UNTIL(all_quiesced());
        UNTIL(try_to_read(m, 1));
        assert_int_equal(info(m, 1).digest, 5);
    }
    UNTIL(all_quiesced());
}

TEST_WITH(test_silence_wakes_followers_and_leaders, set_up, tear_down)
{
    /* The switch is "host_wakes". */
    found(1);
    struct test_node *m = leader(1);
    m->stands_still = true;
    UNTIL(try_to_set(1, 5));
    m->stands_still = false;
    UNTIL(all_quiesced() && info(m, 1).digest == 5);
    m = leader(1);
    beside(m, 1)->stands_still = beside(m, 2)->stands_still = true;
    UNTIL(leader(1) == NULL);
}

/* Its MESSAGE_QUIESCE has not left yet, and the queues take nothing after it. */
TEST_WITH(test_followers_wake_if_the_leaders_close_is_lost, set_up, tear_down)
{
    found(2); /* the other one keeps the connections */
    struct test_node *m = leader(1);
    struct group *g = rguard__group_log_owner(m->host->shared, 1);
    rguard__post_to(g, g->peers, MESSAGE_QUIESCE, NULL, 0);
    FOR_EACH_NEIGHBOUR (n, m->host) {
        n->queued += 1u << 30;
    }
    close_group(m, 1);
    FOR_EACH_NEIGHBOUR (n, m->host) {
        n->queued -= 1u << 30;
    }
    UNTIL(try_to_set(1, 5));
}

/* Does anybody hear of a new term that no disk has? */
static bool a_vote_overtakes_its_write(void)
{
    UNTIL(all_quiesced());
    const struct test_node *m = leader(1);
    const uint64_t term = info(m, 1).term;
    for (int i = 0; i < FOUNDERS; i++) {
        rguard_wal *trunk = machines[i].host->node.wal;
        rguard__shared_flush(machines[i].host->shared);
        rguard_wal_hold(trunk, rguard_wal_last_index(trunk) + 1);
    }
    assert_int_equal(rguard_handover(m->groups[1].rep), 0);
    UNTIL(info(beside(m, 1), 1).term > term || info(beside(m, 2), 1).term > term);
    run_beats(m, 5);
    for (int i = 0; i < FOUNDERS; i++) {
        rguard_wal_hold(machines[i].host->node.wal, 0);
    }
    return info(m, 1).term > term;
}

TEST_WITH(test_no_message_leaves_before_the_vote_is_durable, set_up, tear_down)
{
    found(1);
    assert_false(a_vote_overtakes_its_write());
}

TEST_WITH(test_a_group_is_closed_deleted_and_sent_a_snapshot, set_up, tear_down)
{
    struct test_node *m = &machines[1];
    cluster.snapshot_bytes = 3 << 20; /* more than a batch takes */
    found(2);
    for (uint64_t value = 1; value <= 20; value++) {
        UNTIL(try_to_set(2, value));
    }
    UNTIL(all_quiesced());
    close_group(m, 2);
    open_group(m, 2);
    UNTIL(info(m, 2).digest == 20);
    assert_int_equal(rguard_host_delete_group(m->host, 2), RGUARD_EBUSY);
    close_group(m, 2);
    assert_int_equal(rguard_host_delete_group(m->host, 2), 0);
    assert_int_equal(rguard_host_delete_group(m->host, 2), -ENOENT);
    sh_run("ls %s/groups", m->dir);
    assert_string_equal(sh_output, "1\n");
    open_group(m, 2);
    assert_int_equal(info(m, 2).standing, RGUARD_STANDING_ASKING);
    UNTIL(info(m, 2).digest == 20 && info(m, 2).standing == RGUARD_STANDING_MEMBER);
}

/* Starts the group @g with @m as its only member, and without a founding in the environment. */
static void open_alone(struct test_node *m, uint64_t g)
{
    unsetenv("RGUARD_FOUNDING");
    open_replica(m, (struct rguard_replica_options){.group = g, .peers = founders, .n_peers = 1});
    setenv("RGUARD_FOUNDING", "all-empty", 1);
}

TEST_WITH(test_a_host_is_founded_once, set_up, tear_down)
{
    struct test_node *m = &machines[0];
    open_alone(m, 1);
    open_alone(m, 2);
    run_beats(m, 3);
    assert_int_equal(info(m, 1).standing, RGUARD_STANDING_ASKING);
    assert_int_equal(rguard_replica_found(m->groups[1].rep, NULL, 0), 0);
    UNTIL(try_to_set(1, 5) && try_to_set(2, 5));
    assert_int_equal(rguard_replica_found(m->groups[1].rep, NULL, 0), -EEXIST);

    /* A host of 0.9 has only its groups' entries to show. */
    const struct rguard_wal_member as_in_0_9 = {.size = sizeof as_in_0_9};
    assert_int_equal(rguard_wal_member_set(m->host->node.wal, &as_in_0_9), 0);
    close_host(m);
    open_host(m);
    assert_int_equal(rguard_host_delete_group(m->host, 1), 0);
    assert_int_equal(rguard_host_delete_group(m->host, 2), 0);

    close_host(m);
    open_host(m);
    open_alone(m, 1);
    assert_int_equal(info(m, 1).role, RGUARD_ROLE_LEADER);
}

TEST_WITH(test_a_group_catches_up_from_the_shared_log, set_up, tear_down)
{
    struct rguard_wal_record record;
    struct rguard_wal_place place;
    uint8_t data[256];
    found(2);
    close_group(&machines[2], 2);
    machines[0].groups[2].rep->node.env.log_memory = 1;
    machines[1].groups[2].rep->node.env.log_memory = 1;
    for (uint64_t value = 1; value <= 4; value++) {
        UNTIL(try_to_set(1, value) && try_to_set(2, value));
    }
    UNTIL(info(machines, 2).digest == 4);
    const struct test_replica *s = &machines[0].groups[2];
    const rguard_wal *log = s->rep->node.wal;
    raft_index last = rguard__applied(&s->raft);
    while (rguard__log_entry(&s->raft, last)->type != RAFT_COMMAND) {
        last--;
    }
    UNTIL(s->rep->libraft.resident.after >= last);
    assert_int_equal(rguard__wal_locate(log, last, &record, &place), 0);
    assert_int_equal(rguard__wal_read_places(rguard__wal_files(log), &place, 1, data), 1);
    open_group(&machines[2], 2);
    UNTIL(info(&machines[2], 2).digest == 4);
}

TEST_WITH(test_without_repair_a_group_that_lacks_its_snapshots_does_not_start, set_up, tear_down)
{
    const struct rguard_replica_options o = {.host = machines->host,
                                             .group = 1,
                                             .peers = founders,
                                             .n_peers = FOUNDERS,
                                             .repair = RGUARD_REPAIR_OFF};
    found(1);
    const struct group *g = rguard__group_log_owner(o.host->shared, 1);
    UNTIL(try_to_set(1, 7) && rguard_wal_first_index(g->log) > 1);
    close_group(machines, 1);
    sh_exited(sh_run("rm %s/groups/1/snapshot-*", machines->dir), 0);
    assert_int_equal(
        cluster_try_start(machines, &machines->groups[1], with_shard(shard_of(machines, 1), o)),
        RGUARD_ECORRUPT);
    close_group(machines, 1);
    assert_int_equal(rguard_host_delete_group(o.host, 1), 0);
    open_group(machines, 1);
    UNTIL(info(machines, 1).digest == 7);
}

TEST_WITH(test_without_repair_a_log_that_has_lost_its_end_must_be_cut, set_up, tear_down)
{
    static const char *const harms[] = {
        "rm $f", "truncate -s 8192 $f",
        "dd if=/dev/zero of=$f bs=4096 seek=2 count=60 conv=notrunc"};
    struct test_node *m = machines;
    struct rguard_host_options o = host_options(m);
    const rguard_wal *trunk = m->host->node.wal;
    char log[sizeof m->dir + 8];
    o.repair = RGUARD_REPAIR_OFF;
    found(1);
    UNTIL(try_to_set(1, 7) && trunk->last.segment == 2 &&
          trunk->last.prev_lsn > trunk->segments.v[trunk->segments.n - 1].first_lsn + 8192);
    UNTIL(all_quiesced() && trunk->high_water.durable >= trunk->high_water.wanted);
    sh_exited(sh_run("cp -r %s/log %s/crashed", m->dir, cluster.dir), 0);
    close_host(m);
    snprintf(log, sizeof log, "%s/log", m->dir);
    for (size_t i = 0; i < sizeof harms / sizeof harms[0]; i++) {
        sh_exited(sh_run("cd %s && rm * && cp %s/crashed/* . && f=$(ls *2.wal) && %s", log,
                         cluster.dir, harms[i]),
                  0);
        assert_int_equal(rguard_host_open(&o, &m->host, cluster.why, sizeof cluster.why),
                         RGUARD_ECORRUPT);
    }
    assert_int_equal(rguard_wal_drop_tail(log, true, false, NULL), 0);
    open_host(m);
    open_group(m, 1);
    assert_int_not_equal(info(m, 1).standing, RGUARD_STANDING_MEMBER);
    UNTIL(try_to_set(1, 8));
    UNTIL(info(m, 1).digest == 8 && info(m, 1).standing == RGUARD_STANDING_MEMBER);
}

static bool has_file(const struct test_node *m, const char *name)
{
    char path[400];
    snprintf(path, sizeof path, "%s/%s", m->dir, name);
    return access(path, F_OK) == 0;
}

static uint64_t last_segment(const struct test_node *m)
{
    return m->host->node.wal->last.segment;
}

/* Group 2 is idle, so all its entries lie in the segment that is deleted. */
TEST_WITH(test_a_deleted_segment_is_made_good_by_the_scrub_and_at_the_start, set_up, tear_down)
{
    found(2);
    UNTIL(try_to_set(2, 9));
    /* The two keep in step. One that ran ahead would free its first segment by itself. */
    for (uint64_t value = 1; last_segment(&machines[0]) < 2 || last_segment(&machines[1]) < 2;
         value++) {
        UNTIL(try_to_set(1, value));
        UNTIL(info(&machines[0], 1).digest == value && info(&machines[1], 1).digest == value);
    }
    UNTIL(all_quiesced());
    sh_exited(sh_run("rm %s/log/*01.wal", machines[0].dir), 0);
    UNTIL(machines[0].host->node.wal->segments.v[0].sequence > 1);
    close_host(&machines[0]);
    close_host(&machines[1]);
    sh_exited(sh_run("rm %s/log/*01.wal", machines[1].dir), 0);
    for (struct test_node *m = machines; m < machines + 2; m++) {
        open_host(m);
        assert_int_equal(has_file(m, "quarantine-1"), m != machines);
        open_group(m, 1);
        open_group(m, 2);
    }
    UNTIL(all_quiesced());
    assert_true(info(&machines[0], 2).digest == 9 && info(&machines[1], 2).digest == 9);
}

TEST_WITH(test_a_deletion_that_was_cut_short_is_finished, set_up, tear_down)
{
    open_group(machines, 1);
    open_group(machines, 2);
    close_host(machines);
    sh_exited(sh_run("cd %s/groups && mv 1 1.deleted", machines->dir), 0);
    open_host(machines);
    assert_int_equal(rguard_host_next_group(machines->host, 0), 2);
    assert_int_equal(rguard_host_next_group(machines->host, 2), 0);
}

/* The log that has the DELETE record is cut back to before it. */
TEST_WITH(test_a_salvage_does_not_bring_a_deleted_group_back, set_up, tear_down)
{
    struct test_node *m = machines;
    open_group(m, 1);
    open_group(m, 2);
    close_group(m, 2);
    sh_exited(sh_run("cp %s/log/*01.wal %s", m->dir, cluster.dir), 0);
    assert_int_equal(rguard_host_delete_group(m->host, 2), 0);
    close_host(m);
    sh_exited(sh_run("cp %s/*01.wal %s/log", cluster.dir, m->dir), 0);
    open_host(m);
    assert_int_equal(rguard_host_next_group(m->host, 0), 1);
    assert_int_equal(rguard_host_next_group(m->host, 1), 0);
}

static void lose_the_logs_of_all_founders(void)
{
    for (struct test_node *m = machines; m < machines + FOUNDERS; m++) {
        close_host(m);
        sh_exited(sh_run("rm -r %s/log", m->dir), 0);
    }
    for (struct test_node *m = machines; m < machines + FOUNDERS; m++) {
        open_host(m);
        open_group(m, 1);
    }
}

/* Group 2 is new, and shows that there has been time to found a cluster. */
TEST_WITH(test_groups_in_doubt_found_no_empty_cluster, set_up, tear_down)
{
    found(1);
    lose_the_logs_of_all_founders();
    for (struct test_node *m = machines; m < machines + FOUNDERS; m++) {
        open_group(m, 2);
    }
    UNTIL(try_to_set(2, 1));
    for (struct test_node *m = machines; m < machines + FOUNDERS; m++) {
        const struct group *g = rguard__group_log_owner(m->host->shared, 1);
        assert_int_equal(rguard_wal_last_index(g->log), 0);
    }
}

static bool try_to_add(const struct test_node *m)
{
    const uint64_t id = (uint64_t)(m - machines) + 1;
    const struct rguard_change add = {sizeof add, RGUARD_CHANGE_ADD, id, .address = m->address};
    const struct rguard_change promote = {sizeof promote, RGUARD_CHANGE_PROMOTE, .id = id};
    rguard_replica *rep = machines->groups[1].rep;
    (void)rguard_members_change(rep, &add, NULL, NULL, NULL, 0);
    return rguard_members_change(rep, &promote, NULL, NULL, NULL, 0) == -EEXIST;
}

/* Flips a bit of @value in the first segment of the closed host @m. */
static void rot(const struct test_node *m, uint64_t value)
{
    static char bytes[256 << 10];
    char path[400];
    snprintf(path, sizeof path, "%s/log/%020d.wal", m->dir, 1);
    const int fd = open(path, O_RDWR);
    assert_int_equal(read(fd, bytes, sizeof bytes), sizeof bytes);
    char *found = memmem(bytes, sizeof bytes, &value, sizeof value);
    assert_non_null(found);
    *found ^= 1;
    assert_int_equal(pwrite(fd, found, 1, found - bytes), 1);
    close(fd);
}

static bool has_dropped(const struct test_node *m, uint64_t index)
{
    return rguard_wal_first_index(m->groups[1].rep->node.wal) > index;
}

/* The re-sync leaves the founder with a log in which it is the only member. The others stand still
 * from then on, so that it is opened again in that state. */
TEST_WITH(test_a_resync_may_cut_the_log_back_to_a_lone_founder, set_up, tear_down)
{
    const uint64_t value = 0x1122334455667788;
    struct test_node *m = machines;
    struct rguard_replica_options o = {.group = 1, .peers = founders, .n_peers = 1};
    open_replica(m, o);
    UNTIL(try_to_set(1, value));
    const uint64_t rotten = info(m, 1).applied_index;
    for (struct test_node *other = m + 1; other < machines + FOUNDERS; other++) {
        open_replica(other, (struct rguard_replica_options){.group = 1, .join = m->address});
        UNTIL(try_to_add(other));
    }
    UNTIL(all_quiesced());
    close_host(m);
    rot(m, value);
    /* A peer that still had the entry would repair it, and there would be no re-sync. */
    UNTIL(try_to_set(1, 40) && has_dropped(&m[1], rotten) && has_dropped(&m[2], rotten));
    open_host(m);
    open_replica(m, o);
    UNTIL(has_file(m, "groups/1/quarantine-1"));
    m[1].stands_still = m[2].stands_still = true;
    close_group(m, 1);
    open_replica(m, o);
    run_beats(m, 2);
    assert_null(leader(1));
    m[1].stands_still = m[2].stands_still = false;
    UNTIL(info(m, 1).digest == 40 && info(m, 1).standing == RGUARD_STANDING_MEMBER);
}

static bool try_to_replace(uint64_t g)
{
    const struct rguard_change c = {sizeof c, RGUARD_CHANGE_REPLACE, .id = 1, .by = HOSTS};
    if (leader(g) != NULL) {
        (void)rguard_members_change(leader(g)->groups[g].rep, &c, NULL, NULL, NULL, 0);
    }
    return info(machines, g).standing == RGUARD_STANDING_REMOVED;
}

TEST_WITH(test_groups_move_to_a_new_host, set_up, tear_down)
{
    struct test_node *m = &machines[FOUNDERS];
    found(3);
    open_group(m, 1);
    open_group(m, 2);
    UNTIL(try_to_replace(1) + try_to_replace(2) == 2);
    for (uint64_t g = 1; g <= 2; g++) {
        close_group(machines, g);
        UNTIL(try_to_set(g, g));
        UNTIL(info(m, g).digest == g);
    }
    UNTIL(try_to_set(3, 3));
    UNTIL(all_quiesced());
    assert_int_equal(info(machines, 3).digest, 3);
}

static bool has_metric(const char *line)
{
    static char page[32 << 10];
    return rguard_replica_metrics(machines[0].groups[1].rep, page, sizeof page) > 0 &&
           strstr(page, line) != NULL;
}

TEST_WITH(test_a_host_follows_its_key_file, set_up, tear_down)
{
    found(1);
    assert_true(has_metric("\nraftguard_credentials_stale 0"));
    assert_int_equal(truncate(key, 10), 0);
    UNTIL(has_metric("\nraftguard_credentials_stale 1"));
    UNTIL(try_to_set(1, 7));
}

TEST_WITH(test_what_is_refused, set_up, tear_down)
{
    struct rguard_host_options h = host_options(machines);
    struct rguard_replica_options o = {.size = sizeof o, .host = machines->host};
    rguard_replica *rep;
    rguard_host *host;
    assert_int_equal(rguard_host_open(&h, &host, cluster.why, sizeof cluster.why), RGUARD_ELOCKED);
    h.dir = cluster.dir;
    assert_int_equal(rguard_host_open(&h, &host, cluster.why, sizeof cluster.why), RGUARD_EFOREIGN);
    h.id = 0;
    assert_int_equal(rguard_host_open(&h, &host, cluster.why, sizeof cluster.why), -EINVAL);
    assert_int_equal(rguard_replica_open(&o, &rep, cluster.why, sizeof cluster.why), -EINVAL);
    assert_non_null(strstr(cluster.why, "group"));
    o.group = 1;
    assert_int_equal(rguard_replica_open(&o, &rep, cluster.why, sizeof cluster.why), -EINVAL);
    assert_int_equal(rguard_host_next_group(o.host, 0), 0);
    open_group(machines, 1);
    assert_int_equal(rguard_replica_open(&o, &rep, cluster.why, sizeof cluster.why),
                     RGUARD_ELOCKED);
    assert_int_equal(rguard_host_close(o.host, NULL, NULL), RGUARD_EBUSY);
}

/* They do not scrub: on a busy disk, each loop step would wait for a hundred reads. */
TEST_WITH(test_a_hundred_replicas_without_a_host, set_up, tear_down)
{
    static struct test_replica lone[100];
    static struct shard engines[100];
    static char dirs[100][300], addresses[100][32];
    struct rlimit files;
    getrlimit(RLIMIT_NOFILE, &files);
    files.rlim_cur = files.rlim_max;
    if (files.rlim_max < 4096 || setrlimit(RLIMIT_NOFILE, &files) != 0) {
        skip();
    }
    for (unsigned i = 0; i < 100; i++) {
        const struct rguard_peer self = {1, addresses[i]};
        snprintf(dirs[i], sizeof dirs[i], "%s/lone-%u", cluster.dir, i);
        mkdir(dirs[i], 0700);
        snprintf(addresses[i], sizeof addresses[i], "127.0.0.1:%u", free_port());
        const struct rguard_replica_options o = {.loop = &machines->loop,
                                                 .dir = dirs[i],
                                                 .id = 1,
                                                 .address = self.address,
                                                 .peers = &self,
                                                 .n_peers = 1,
                                                 .scrub_bytes_per_second = UINT64_MAX,
                                                 .wal_segment_bytes = 64 << 10};
        cluster_start(machines, &lone[i], with_shard(&engines[i], o));
    }
    for (unsigned i = 0; i < 100; i++) {
        cluster_stop(&cluster, &lone[i]);
        close_shard(&engines[i]);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
