/* SPDX-License-Identifier: Apache-2.0 */
/* Tests archive.h on a real directory, whose log and snapshots a model writes. */
#include "raftlog/storage/archive_grow.h"
#include "sh.h"
#include "unit.h"
#include "wal/disk/disk.h"
#include "wal/log/commit_mark.h"

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/param.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define MOST_ENTRIES 2048
#define STATE_WORDS  40
#define CLUSTER      0xaUL
#define FOLDER       "archive/cluster-000000000000000a"

/* The model has every entry that was ever written. Each leads back to the one that preceded it then. */
static struct entry
{
    uint64_t index, term, value, rejects; /* A command has a value, and a rejection an index. */
    const struct entry *before;
} entries[MOST_ENTRIES];

static struct
{
    rguard_wal *wal;
    struct rguard_disk *disk;
    const struct entry *last;
    uint64_t term, committed, base, withheld;
    uint64_t snapshots[3]; /* The oldest comes first. */
    size_t n_entries, n_snapshots;
} node;

static char folder[256], said[1 << 14];
static unsigned seed;
static bool fetches; /* True if a run takes only committed entries, as one from a cluster does. */

static unsigned draw(uint64_t below)
{
    return (unsigned)((unsigned)rand_r(&seed) % below);
}

/* ---- the model, and its node ----------------------------------------------------------------- */

static const struct entry *entry_at(const struct entry *last, uint64_t index)
{
    return last->index > index ? entry_at(last->before, index) : last;
}

static uint64_t applied(uint64_t state, uint64_t value)
{
    return state * 1000003 + value;
}

/* Returns the state after @e. Of the later rejections, those in @rejected count. */
static uint64_t state_after(const struct entry *e, bool rejected[MOST_ENTRIES])
{
    if (e->index == 0) {
        return 0;
    }
    rejected[e->rejects] = true;
    const uint64_t state = state_after(e->before, rejected);
    return e->value != 0 && !rejected[e->index] ? applied(state, e->value) : state;
}

static void append(uint64_t value, uint64_t rejects)
{
    uint8_t data[RGUARD_REJECTION_BYTES + RGUARD_ENVELOPE_BYTES] = "RRGRSAYS\6";
    struct entry *e = &entries[node.n_entries++];
    assert_true(node.n_entries < MOST_ENTRIES);
    *e = (struct entry){node.last->index + 1, node.term, value, rejects, node.last};
    struct rguard_wal_record r = {.index = e->index,
                                  .term = e->term,
                                  .type = e->index == 1 ? RAFT_CHANGE : RAFT_BARRIER,
                                  .len = rejects != 0 ? RGUARD_REJECTION_BYTES : 8,
                                  .data = data};
    rguard__put64(data + 16, rejects);
    if (value != 0) {
        rguard__put64(data + RGUARD_ENVELOPE_BYTES, value);
        rguard__envelope_write(data, data + RGUARD_ENVELOPE_BYTES, 8);
        r.type = RAFT_COMMAND;
        r.len = RGUARD_ENVELOPE_BYTES + 8;
    }
    assert_int_equal(rguard_wal_append(node.wal, &r, 1, NULL, NULL), 0);
    assert_int_equal(rguard_wal_flush(node.wal), 0);
    node.last = e;
}

static void commit(uint64_t index)
{
    const struct rguard_commit_mark mark = {.index = index,
                                            .term = entry_at(node.last, index)->term};
    node.committed = index;
    assert_int_equal(rguard__wal_commit_mark_store(node.wal, mark), 0);
}

static void writes(unsigned n)
{
    while (n-- > 0) {
        append(1 + draw(1000000), 0);
    }
}

static void cut_after(uint64_t index)
{
    assert_int_equal(rguard_wal_truncate_suffix(node.wal, index + 1), 0);
    assert_int_equal(rguard_wal_flush(node.wal), 0);
    node.last = entry_at(node.last, index);
}

static void elect(void)
{
    assert_int_equal(rguard_wal_meta_set(node.wal, ++node.term, 0), 0);
    append(0, 0);
}

static void remove_snapshot(size_t i)
{
    char name[64];
    const uint64_t index = node.snapshots[i];
    const struct entry *e = entry_at(node.last, index);
    rguard__snapshot_name(name, index, e->term);
    assert_int_equal(node.disk->ops->unlink(node.disk, name), 0);
    memmove(&node.snapshots[i], &node.snapshots[i + 1], (--node.n_snapshots - i) * sizeof index);
}

/* Commits all entries, and stores their state. The node keeps two snapshots. */
static void snapshot(void)
{
    bool rejected[MOST_ENTRIES] = {false};
    uint64_t state[STATE_WORDS] = {state_after(node.last, rejected)};
    struct raft_buffer data = {.len = sizeof state};
    struct raft_snapshot s = {.index = node.last->index,
                              .term = node.last->term,
                              .configuration_index = 1,
                              .bufs = &data,
                              .n_bufs = 1};
    struct rguard_snapshot_writer w;
    const struct rguard_form plain = {.section = 0};
    commit(s.index);
    raft_configuration_init(&s.configuration);
    assert_int_equal(raft_configuration_add(&s.configuration, 1, "127.0.0.1:7101", RAFT_VOTER), 0);
    assert_int_equal(rguard__writer_begin(&w, node.disk, &s, 0, plain), 0);
    assert_int_equal(rguard__writer_end(&w, rguard__writer_add(&w, state, sizeof state)), 0);
    raft_configuration_close(&s.configuration);
    node.snapshots[node.n_snapshots++] = s.index;
    if (node.n_snapshots > 2) {
        remove_snapshot(0);
    }
}

static void compact(uint64_t index)
{
    node.base = index;
    assert_int_equal(rguard_wal_truncate_prefix(node.wal, index), 0);
}

static void withhold(uint64_t index)
{
    sh_exited(sh_run("rm -f node/withheld-*; [ %" PRIu64 " = 0 ] || touch node/withheld-%" PRIu64,
                     index, index),
              0);
    node.withheld = index;
}

/* Rejects the command @index. The node gives up the snapshots that contain it. Returns true if it had one. */
static bool reject(uint64_t index)
{
    const size_t before = node.n_snapshots;
    append(0, index);
    while (node.n_snapshots > 0 && node.snapshots[node.n_snapshots - 1] >= index) {
        commit(node.last->index);
        remove_snapshot(node.n_snapshots - 1);
    }
    return node.n_snapshots < before;
}

static void close_node(void)
{
    if (node.wal != NULL) {
        assert_int_equal(rguard_wal_close(node.wal), 0);
        node.disk->ops->destroy(node.disk);
    }
    node.wal = NULL;
}

static void found(uint64_t cluster)
{
    const struct rguard_wal_options options = {
        .size = sizeof options, .node_id = 1, .segment_bytes = 65536, .backend = "sync"};
    const struct rguard_wal_member member = {.size = sizeof member, .cluster = cluster};
    close_node();
    sh_exited(sh_run("rm -rf node; mkdir node"), 0);
    memset(&node, 0, sizeof node);
    node.last = &entries[node.n_entries++];
    assert_int_equal(rguard_wal_open("node", &options, &node.wal, NULL), 0);
    assert_int_equal(rguard__disk_folder("node", &node.disk), 0);
    assert_int_equal(rguard_wal_member_set(node.wal, &member), 0);
    elect();
    elect();
    commit(2);
}

static int setup(void **state)
{
    (void)state;
    /* The tests sync thousands of small files, and cut no power. */
    struct statvfs fs;
    if (access("/dev/shm", W_OK) == 0 && statvfs("/dev/shm", &fs) == 0 &&
        fs.f_bavail * fs.f_frsize >= 256u << 20) {
        setenv("TMPDIR", "/dev/shm", 1);
    }
    sh_make_dir(folder, sizeof folder);
    assert_int_equal(chdir(folder), 0);
    found(CLUSTER);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    close_node();
    return chdir("/") | sh_remove_dir(folder);
}

/* ---- running and restoring ------------------------------------------------------------------- */

static void ignore_progress(void *user, const char *verb, uint64_t done, uint64_t total)
{
    (void)user, (void)verb, (void)done, (void)total;
}

static void take_note(void *user, const char *text)
{
    (void)user;
    snprintf(said + strlen(said), sizeof said - strlen(said), "%s\n", text);
}

static int run_as(uint64_t keep, uint64_t cluster)
{
    static const struct rguard_backup_observer observer = {NULL, ignore_progress, take_note};
    const struct rguard_archive_options how = {keep, cluster, &observer};
    struct rguard_backup_info info;
    said[0] = '\0';
    const struct rguard_origin origin = {rguard__source_follow, "node"};
    return fetches ? rguard__archive_fetch(&origin, "archive", how, false, 0, &info)
                   : rguard__archive_add("node", "archive", how, &info);
}

static void has_said(const char *words)
{
    if (strstr(said, words) == NULL) {
        fail_msg("no \"%s\" in: %s", words, said);
    }
}

static void runs(uint64_t keep)
{
    if (run_as(keep, 0) != 0) {
        fail_msg("%s", said);
    }
}

/* Does what a node that starts on the directory "restored" would do, and returns its state. */
static uint64_t restored_state(void)
{
    bool rejected[MOST_ENTRIES] = {false};
    uint64_t state[STATE_WORDS] = {0}, values[MOST_ENTRIES] = {0};
    uint8_t data[256];
    struct rguard_snapshot_reader reader;
    struct rguard_wal_record e;
    struct rguard_disk *disk;
    struct listing l;
    rguard_wal *wal;
    const struct rguard_wal_options options = {
        .size = sizeof options, .read_only = true, .backend = "sync"};
    assert_int_equal(rguard_wal_open("restored", &options, &wal, NULL), 0);
    assert_int_equal(rguard__disk_folder("restored", &disk), 0);
    assert_int_equal(rguard__snapshots_list(disk, &l), 0);
    const uint64_t base = l.n > 0 ? l.files[0].index : 0, last = rguard_wal_last_index(wal);
    if (l.n > 0) {
        assert_int_equal(rguard__reader_open(&reader, disk, base, l.files[0].term), 0);
        assert_int_equal(rguard__reader_read(&reader, state, sizeof state), 0);
        rguard__reader_close(&reader);
    }
    for (uint64_t i = base + 1; i <= last; i++) {
        assert_int_equal(rguard_wal_read(wal, i, &e, data, sizeof data), 0);
        e.data = data;
        rejected[rguard__rejected_by(&e)] = true;
        values[i] = e.type == RAFT_COMMAND ? rguard__get64(data + RGUARD_ENVELOPE_BYTES) : 0;
    }
    for (uint64_t i = base + 1; i <= last; i++) {
        state[0] = values[i] != 0 && !rejected[i] ? applied(state[0], values[i]) : state[0];
    }
    disk->ops->destroy(disk);
    assert_int_equal(rguard_wal_close(wal), 0);
    return state[0];
}

static int restore(const char *from, uint64_t index, struct rguard_backup_info *info)
{
    static const struct rguard_peer self = {1, "127.0.0.1:7101"};
    const struct rguard_restore to = {sizeof to, "restored", 1, &self, 1, 0, index};
    (void)sh_remove_dir("restored");
    info->size = sizeof *info;
    return rguard_backup_restore(from, &to, info, said, sizeof said);
}

/* Requires that @from restores to its end, and to the model's state there. Returns that entry. */
static const struct entry *restores(const char *from)
{
    bool rejected[MOST_ENTRIES] = {false};
    struct rguard_backup_info info;
    if (restore(from, 0, &info) != 0) {
        fail_msg("%s", said);
    }
    const struct entry *e = &entries[node.n_entries - 1];
    while (e->index != info.last_index || e->term != info.last_term) {
        assert_true(e-- > entries);
    }
    assert_int_equal(restored_state(), state_after(e, rejected));
    return e;
}

static int list_rejection(void *rejected, const struct rguard_wal_record *e)
{
    ((bool *)rejected)[rguard__rejected_by(e)] = true;
    return 0;
}

/* Requires the model's state at the entry @index before @end, with all rejections that the archive has. */
static void restores_to(struct rguard_archive *a, const struct entry *end, uint64_t index)
{
    bool rejected[MOST_ENTRIES] = {false};
    const struct rguard_backup_sink sink = {.user = rejected, .entry = list_rejection};
    struct rguard_backup_info info;
    assert_int_equal(rguard__archive_list(a, &sink), 0);
    if (restore("archive", index, &info) != 0) {
        fail_msg("%s", said);
    }
    assert_int_equal(restored_state(), state_after(entry_at(end, index), rejected));
}

/* ---- the property ---------------------------------------------------------------------------- */

#define KEEP 3

/* This is what the earlier runs of a seed have left. */
static struct past
{
    const struct entry *end;
    uint64_t
        committed[KEEP]; /* The last runs that have added committed entries have ended at these. */
    uint64_t
        spoilt; /* A rejection has spoilt snapshots that may lead to the entries up to this one. */
    struct
    {
        char name[RGUARD_ARCHIVE_NAME_BYTES];
        ino_t inode;
        struct timespec written;
    } files[256];
    size_t n_files;
} past;

/* Each of these must have happened in some seed. */
static struct
{
    unsigned kills, full_disks, gaps, deletions, spoilt_snapshots, unconfirmed;
} met;

/* Makes a run in a child that is killed at some point, or whose disk is full. Returns true if it has succeeded. */
static bool run_with_fault(void)
{
    const unsigned fault = draw(4), count = draw(7), bytes = draw(900);
    const pid_t child = fork();
    if (child == 0) {
        const struct rlimit none = {0, 0}, small = {bytes, bytes};
        char program[64];
        snprintf(program, sizeof program, "%u*off->%s", count + 1,
                 fault == 0 ? "kill" : "errno(ENOSPC)");
        (void)setrlimit(RLIMIT_CORE, &none);
        (void)signal(SIGXFSZ, fault == 2 ? SIG_DFL : SIG_IGN);
        if (fault < 2 ? rguard_fp_set("raftlog/backup.name", program, NULL)
                      : setrlimit(RLIMIT_FSIZE, &small)) {
            _exit(2);
        }
        _exit(run_as(KEEP, 0) != 0);
    }
    const int code = sh_wait(child);
    assert_true(code == 0 || code == 1 || code == 128 + SIGKILL || code == 128 + SIGXFSZ);
    met.kills += code > 128;
    met.full_disks += code == 1;
    return code == 0;
}

/* A file that stays is the same. If one goes, two confirmed snapshots are newer. */
static void check_files(const struct rguard_archive *a)
{
    char path[PATH_MAX];
    struct stat st;
    for (size_t i = 0; i < past.n_files; i++) {
        if (stat(rguard__archive_path(a, past.files[i].name, path), &st) == 0) {
            assert_int_equal(st.st_ino, past.files[i].inode);
            assert_memory_equal(&st.st_mtim, &past.files[i].written, sizeof st.st_mtim);
            continue;
        }
        const char *name = past.files[i].name;
        const uint64_t last = strtoull(name + (name[0] == 's' ? 9 : 25), NULL, 10);
        unsigned newer = 0;
        FOR_EACH_FILE (f, a) {
            newer += f->last >= last && !f->is_unconfirmed && rguard__archive_may_begin(a, f);
        }
        assert_true(newer >= 2);
        met.deletions++;
    }
    past.n_files = 0;
    FOR_EACH_FILE (f, a) {
        if (f->last != 0 && f->kind != RGUARD_ARCHIVE_TAIL) {
            assert_int_equal(stat(rguard__archive_path(a, f->name, path), &st), 0);
            strcpy(past.files[past.n_files].name, f->name);
            past.files[past.n_files].inode = st.st_ino;
            past.files[past.n_files++].written = st.st_mtim;
        }
    }
}

static void check_archive(bool has_succeeded)
{
    struct rguard_archive a = {.observer = NULL};
    const int rv = rguard__archive_open(&a, "archive");
    if (rv != 0 && past.end == NULL && !has_succeeded) {
        rguard__archive_close(&a);
        return;
    }
    assert_int_equal(rv | rguard__archive_check(&a), 0);
    const struct entry *end = restores("archive"), *before = past.end != NULL ? past.end : entries;
    assert_true(!has_succeeded || (fetches ? end->index >= node.committed : end == node.last));
    assert_true(end->term > before->term ||
                (end->term == before->term && end->index >= before->index));
    past.end = end;
    assert_true(a.committed.index >= past.committed[0] && a.committed.index <= node.committed);
    if (a.committed.index > past.committed[0]) {
        memmove(past.committed + 1, past.committed, sizeof past.committed - sizeof *past.committed);
        past.committed[0] = a.committed.index;
    }
    if (past.committed[KEEP - 1] > past.spoilt) {
        restores_to(&a, end, past.committed[KEEP - 1]);
    }
    for (uint64_t first = 0, last = 0; rguard__archive_next_span(&a, &first, &last);) {
        restores_to(&a, end, first + draw(last - first + 1));
    }
    check_files(&a);
    rguard__archive_close(&a);
}

static void reject_some_command(void)
{
    /* The node needs a state from before that command. */
    const uint64_t after = node.base == 0 ? 0 : node.snapshots[0];
    const struct entry *e = entry_at(node.last, after + 1 + draw(node.last->index - after + 1));
    if (e->index > after && e->value != 0 && reject(e->index)) {
        met.spoilt_snapshots++;
        past.spoilt = node.last->index;
    }
}

static void change_node(void)
{
    const unsigned what = draw(12);
    writes(draw(6));
    if (what < 4) {
        commit(node.committed + draw(node.last->index - node.committed + 1));
    } else if (what < 8) {
        writes(1);
        snapshot();
        withhold(draw(5) != 0 ? 0 : node.withheld != 0 ? node.withheld : node.last->index);
        if (node.base != 0 || draw(2) == 0) {
            compact(node.snapshots[draw(6) == 0 ? node.n_snapshots - 1 : 0]);
        }
        if (node.snapshots[0] < node.base) {
            remove_snapshot(0);
        }
    } else if (what < 10) {
        const uint64_t kept = node.committed + draw(node.last->index - node.committed + 1);
        if (kept < node.last->index) {
            cut_after(kept);
        }
        elect();
    } else {
        reject_some_command();
    }
}

static void run_seed(unsigned number)
{
    print_message("seed %u\n", number);
    seed = number;
    memset(&past, 0, sizeof past);
    sh_exited(sh_run("rm -rf archive; mkdir -p " FOLDER "; cd archive; "
                     "touch 00000001-2027-01-09T101010Z.backup; cd cluster-*; "
                     "touch log-1-2 snapshot-notes linked-list tail.old"),
              0);
    found(CLUSTER);
    for (unsigned i = 0; i < 40; i++) {
        for (unsigned n = draw(4) + (draw(8) == 0 ? 6 : 0); n > 0; n--) {
            change_node();
        }
        /* The directory's own runs can leave an unconfirmed snapshot, which a later one that fetches has to replace. */
        fetches = number % 2 == 0 && draw(4) != 0;
        if (draw(2) == 0) {
            check_archive(run_with_fault());
            continue;
        }
        const bool has_succeeded = run_as(KEEP, 0) == 0;
        met.gaps += strstr(said, "there is a gap") != NULL;
        met.unconfirmed += !has_succeeded;
        if (!has_succeeded) {
            assert_int_not_equal(node.withheld, 0);
            has_said(strstr(said, "no confirmed") != NULL && fetches ? "snapshot with which"
                                                                     : "no peer has confirmed");
        }
        check_archive(has_succeeded);
    }
    fetches = false;
    sh_exited(sh_run("ls archive/*.backup && cd " FOLDER
                     " && ls log-1-2 snapshot-notes linked-list tail.old"),
              0);
}

/* RGUARD_TEST_SEEDS=N runs more seeds. */
TEST_WITH(test_it_restores_to_the_models_state_after_any_run, setup, teardown)
{
    const char *more = getenv("RGUARD_TEST_SEEDS");
    const unsigned long seeds = more != NULL ? strtoul(more, NULL, 10) : 6;
    for (unsigned number = 1; number <= seeds; number++) {
        run_seed(number);
    }
    assert_true(met.kills > 0 && met.full_disks > 0 && met.gaps > 0 && met.deletions > 0);
    assert_true(met.spoilt_snapshots > 0 && met.unconfirmed > 0);
}

/* The log is read once, through truncations, new segments and reused ones, and no entry counts before it is committed. */
TEST_WITH(test_a_followed_directory_gives_the_committed_entries, setup, teardown)
{
    struct rguard_source from;
    uint64_t at = 2;
    seed = 1;
    assert_int_equal(rguard__source_follow("node", &from), 0);
    while (node.n_entries < 600) {
        /* A follower may begin at any time, as when the next segment is ready and unused. */
        while (rguard_wal_process(node.wal) > 0) {
        }
        if (draw(8) == 0) {
            rguard__source_close(&from);
            assert_int_equal(rguard__source_follow("node", &from), 0);
        }
        change_node();
        assert_int_equal(from.ops->advance(&from, at), 0);
        assert_int_equal(from.committed, node.committed);
        assert_int_equal(from.last, node.last->index);
        for (; at < from.committed; at++) {
            const struct entry *model = entry_at(node.last, at + 1);
            struct rguard_wal_record e;
            assert_int_equal(rguard__source_read(&from, at + 1, &e), 0);
            const uint8_t *data = e.data;
            assert_int_equal(e.term, model->term);
            assert_int_equal(
                e.type == RAFT_COMMAND ? rguard__get64(data + RGUARD_ENVELOPE_BYTES) : 0,
                model->value);
            free((void *)data);
        }
    }
    found(CLUSTER);
    assert_int_equal(from.ops->advance(&from, at), -ESTALE);
    rguard__source_close(&from);
}

/* ---- single situations ----------------------------------------------------------------------- */

/* Makes @n runs, before each of which the log outgrows a snapshot. */
static void rounds(unsigned n, uint64_t keep)
{
    while (n-- > 0) {
        writes(20);
        snapshot();
        compact(node.snapshots[0] < node.last->index ? node.snapshots[0] : 0);
        runs(keep);
    }
}

static void flip(const char *which)
{
    sh_exited(sh_run("printf x | dd of=$(ls " FOLDER "/%s) bs=1 seek=200 conv=notrunc", which), 0);
}

TEST_WITH(test_a_snapshot_is_taken_only_when_the_log_has_outgrown_the_last, setup, teardown)
{
    rounds(1, 0);
    for (unsigned i = 0; i < 2; i++) {
        writes(1);
        snapshot();
        runs(0);
        runs(0);
    }
    assert_int_equal(sh_count_names(FOLDER, "snapshot-"), 1);
    assert_int_equal(sh_count_names(FOLDER, "log-"), 3);
    rounds(1, 0);
    assert_int_equal(sh_count_names(FOLDER, "snapshot-"), 2);
}

TEST_WITH(test_a_damaged_snapshot_covers_nothing_and_is_passed_over, setup, teardown)
{
    struct rguard_archive a = {.observer = NULL};
    rounds(5, 0);
    flip("snapshot-* | tail -n 1");
    assert_ptr_equal(restores("archive"), node.last);
    assert_int_equal(rguard__archive_open(&a, "archive"), 0);
    assert_int_equal(rguard__archive_check(&a), RGUARD_ECHECKSUM);
    rguard__archive_close(&a);
    for (unsigned i = 0; i < 2; i++) {
        assert_int_equal(run_as(2, 0), RGUARD_ECHECKSUM);
        assert_int_equal(sh_count_names(FOLDER, "log-"), 5);
    }
    has_said("has damaged files");
    sh_exited(sh_run("rm " FOLDER "/*.damaged"), 0);
    runs(2);
    assert_int_equal(sh_count_names(FOLDER, "log-"), 2);
    assert_ptr_equal(restores("archive"), node.last);
}

TEST_WITH(test_a_damaged_log_is_refused_until_a_run_has_replaced_it, setup, teardown)
{
    struct rguard_backup_info info;
    rounds(2, 0);
    for (unsigned i = 0; i < 2; i++) {
        writes(5);
        commit(node.last->index - i * 4);
        runs(0);
    }
    for (const char *const *which = (const char *[]){"tail", "log-* | tail -n 1", NULL}; *which;
         which++) {
        flip(*which);
        assert_int_equal(restore("archive", 0, &info), RGUARD_ECHECKSUM);
        has_said("use --to-index");
        assert_int_equal(restore("archive", 47, &info), 0);
        assert_int_equal(run_as(0, 0), RGUARD_ECHECKSUM);
        assert_ptr_equal(restores("archive"), node.last);
    }
}

TEST_WITH(test_a_rejection_reaches_back_over_a_gap, setup, teardown)
{
    bool rejected[MOST_ENTRIES] = {[10] = true};
    struct rguard_backup_info info;
    writes(10);
    commit(12);
    runs(0);
    writes(2);
    commit(14);
    runs(0);
    (void)reject(10);
    commit(15);
    runs(0);
    sh_exited(sh_run("rm " FOLDER "/log-*12-*14"), 0);
    assert_int_equal(restore("archive", 13, &info), -ERANGE);
    assert_int_equal(restore("archive", 11, &info), 0);
    assert_int_equal(restored_state(), state_after(entry_at(node.last, 11), rejected));
}

TEST_WITH(test_a_copy_restores_with_the_tail_of_any_run, setup, teardown)
{
    rounds(1, 0);
    const struct entry *early = node.last;
    sh_exited(sh_run("cp -r " FOLDER " early"), 0);
    rounds(1, 0);
    sh_exited(sh_run("mv early/tail old; cp " FOLDER "/tail early; mv old " FOLDER "/tail"), 0);
    assert_ptr_equal(restores("early"), early);
    assert_ptr_equal(restores("archive"), node.last);
}

TEST_WITH(test_a_tail_whose_entries_were_replaced_is_left_out, setup, teardown)
{
    writes(9);
    runs(0);
    sh_exited(sh_run("cp " FOLDER "/tail old"), 0);
    cut_after(4);
    elect();
    commit(5);
    runs(0);
    sh_exited(sh_run("mv old " FOLDER "/tail"), 0);
    assert_ptr_equal(restores("archive"), node.last);
}

/* The node gets its new snapshot from a peer. Each run is stopped one step later than the one before. */
TEST_WITH(test_a_rejection_that_spoils_all_snapshots_comes_after_a_new_one, setup, teardown)
{
    char program[64];
    writes(50);
    snapshot();
    compact(node.last->index);
    runs(0);
    assert_true(reject(10));
    snapshot();
    int rv = -EIO;
    for (unsigned steps = 1; rv == -EIO; steps++) {
        snprintf(program, sizeof program, "%u*off->errno(EIO)", steps);
        assert_int_equal(rguard_fp_set("raftlog/backup.name", program, NULL), 0);
        rv = run_as(0, 0);
        assert_int_equal(rguard_fp_set("raftlog/backup.name", "off", NULL), 0);
        (void)restores("archive");
    }
    assert_int_equal(rv, 0);
    assert_ptr_equal(restores("archive"), node.last);
}

/* Adds one piece and one snapshot, as a run that follows does at the time @date. */
static void follow_at(uint64_t date)
{
    struct rguard_archive a = {.path = FOLDER};
    struct rguard_source from;
    struct rguard_growing piece = {.stream = NULL};
    const struct rguard_archive_writer w = {
        .archive = &a, .from = &from, .taken_at = date, .follows = true};
    struct rguard_wal_record e;
    writes(1);
    snapshot();
    const struct rguard_round round = {node.last->index - 1, node.last->index, 0, date * 1000,
                                       date};
    const struct rguard_offer offer = {node.last->index, node.term, true};
    assert_int_equal(rguard__source_open(&from, "node", NULL, 0), 0);
    assert_int_equal(rguard__source_read(&from, round.last, &e), 0);
    assert_int_equal(rguard__growing_add(&piece, &w, &round, node.term, &e), 0);
    assert_int_equal(rguard__growing_complete(&piece, &a), 0);
    assert_int_equal(rguard__archive_write_snapshot(&w, &offer), 0);
    assert_int_equal(rguard__archive_prune(&a, 2), 0);
    free((void *)e.data);
    rguard__source_close(&from);
    rguard__archive_close(&a);
}

TEST_WITH(test_what_was_followed_is_kept_by_the_clock, setup, teardown)
{
    const unsigned in_period = 4;
    struct rguard_backup_info info;
    runs(0);
    const uint64_t began =
        ((uint64_t)time(NULL) / RGUARD_ARCHIVE_PERIOD + 1) * RGUARD_ARCHIVE_PERIOD;
    for (unsigned i = 0; i < 5 * in_period; i++) {
        follow_at(began + i * RGUARD_ARCHIVE_PERIOD / in_period);
        assert_int_equal(restore("archive", node.last->index - MIN(i, 2 * in_period) - 1, &info),
                         0);
    }
    assert_int_equal(sh_count_names(FOLDER, "log-"), 3 * in_period);
}

TEST_WITH(test_a_piece_is_no_backup, setup, teardown)
{
    struct rguard_backup_info info;
    rounds(2, 0);
    assert_int_equal(restore(FOLDER "/tail", 0, &info), RGUARD_EFOREIGN);
    has_said("name the folder");
}

TEST_WITH(test_a_shorter_log_does_not_replace_the_tail, setup, teardown)
{
    writes(5);
    runs(0);
    const struct entry *end = node.last;
    cut_after(4);
    assert_int_equal(run_as(0, 0), RGUARD_EREFUSED);
    has_said("is behind");
    assert_ptr_equal(restores("archive"), end);
}

/* The old history keeps all its files, and a run fails until the new one is confirmed. */
static void is_kept_apart(uint64_t cluster, const char *own)
{
    struct rguard_backup_info info;
    sh_exited(sh_run("cksum " FOLDER "/* >before"), 0);
    for (unsigned i = 0; i < 5; i++) {
        writes(20);
        snapshot();
        assert_int_equal(run_as(2, 0), RGUARD_EREFUSED);
        has_said("once with --cluster");
    }
    assert_int_equal(restore("archive", 0, &info), RGUARD_EREFUSED);
    assert_ptr_equal(restores(own), node.last);
    assert_int_equal(run_as(2, 0xc), RGUARD_EREFUSED);
    assert_int_equal(run_as(2, cluster), 0);
    rounds(1, 2);
    assert_ptr_equal(restores("archive"), node.last);
    sh_exited(sh_run("cksum " FOLDER "/* | grep -v superseded | cmp - before"), 0);
}

TEST_WITH(test_another_cluster_is_kept_apart, setup, teardown)
{
    rounds(3, 2);
    found(0xb);
    is_kept_apart(0xb, "archive/cluster-000000000000000b");
    found(CLUSTER);
    assert_int_equal(run_as(2, 0), RGUARD_EREFUSED);
    assert_int_equal(access(FOLDER "/superseded", F_OK), -1);
}

TEST_WITH(test_other_entries_in_the_same_term_are_kept_apart, setup, teardown)
{
    writes(10);
    commit(12);
    runs(2);
    commit(5);
    cut_after(5);
    is_kept_apart(CLUSTER, FOLDER "-2");
}

TEST_WITH(test_a_later_term_before_the_archives_end_is_kept_apart, setup, teardown)
{
    writes(60);
    commit(62);
    runs(2);
    commit(5);
    cut_after(5);
    elect();
    is_kept_apart(CLUSTER, FOLDER "-2");
}

TEST_WITH(test_a_single_backup_says_that_its_snapshot_is_unconfirmed, setup, teardown)
{
    struct rguard_backup b = {.is_bundle = false};
    writes(5);
    snapshot();
    withhold(node.last->index);
    assert_int_equal(rguard_backup_save("node", "whole", NULL, NULL, 0), 0);
    compact(node.last->index);
    assert_int_equal(rguard_backup_save("node", "backup", NULL, NULL, 0), -ENODATA);
    assert_int_equal(rguard__backup_read_file(&b, "backup", NULL, NULL, 0), 0);
    assert_true(b.is_unconfirmed && !b.is_cut_off);
    assert_ptr_equal(restores("backup"), node.last);
}

TEST_WITH(test_one_run_at_a_time, setup, teardown)
{
    runs(0);
    const int fd = open("archive/archive.lock", O_RDWR);
    assert_int_equal(flock(fd, LOCK_EX), 0);
    assert_int_equal(run_as(0, 0), -EWOULDBLOCK);
    close(fd);
}

TEST_WITH(test_a_strangers_folder_is_no_cluster, setup, teardown)
{
    sh_exited(sh_run("mkdir -p archive/cluster-db; touch archive/cluster-1"), 0);
    rounds(1, 0);
    assert_ptr_equal(restores("archive"), node.last);
}

TEST_WITH(test_a_cluster_is_confirmed_only_once_it_restores, setup, teardown)
{
    rounds(1, 0);
    found(0xb);
    snapshot();
    compact(node.last->index);
    remove_snapshot(0);
    assert_int_not_equal(run_as(0, 0xb), 0);
    assert_int_equal(access(FOLDER "/superseded", F_OK), -1);
}

static void tie(uint64_t index)
{
    sh_exited(sh_run("touch node/tied-%" PRIu64, index), 0);
}

TEST_WITH(test_a_tie_leaves_only_the_oldest_snapshot_confirmed, setup, teardown)
{
    struct rguard_backup_info info = {.size = sizeof info};
    rounds(4, 0);
    const size_t pieces = sh_count_names(FOLDER, "log-");
    tie(node.last->index + 1);
    assert_int_equal(run_as(2, 0), RGUARD_EREFUSED);
    has_said("in a tie");
    assert_int_equal(sh_count_names(FOLDER, "log-"), pieces);
    assert_int_equal(rguard_backup_save("node", "backup", &info, NULL, 0), 0);
    assert_int_equal(info.snapshot_index, node.snapshots[0]);
    sh_exited(sh_run("rm -r archive"), 0);
    runs(2);
    assert_int_equal(sh_count_names(FOLDER, "snapshot-"), 1);
}

TEST_WITH(test_a_tie_before_all_snapshots_leaves_none_confirmed, setup, teardown)
{
    snapshot();
    compact(node.last->index);
    tie(node.last->index);
    assert_int_equal(run_as(0, 0), RGUARD_EREFUSED);
    has_said("no peer has confirmed");
    assert_int_equal(rguard_backup_save("node", "backup", NULL, NULL, 0), -ENODATA);
}

/* ---- what a run asks of the kernel ----------------------------------------------------------- */

static bool starts_node;
static unsigned starts, refusals;

/* Each time that a lock has been taken, this may let the node start. */
int flock(int fd, int operation)
{
    const int rv = (int)syscall(SYS_flock, fd, operation), error = errno;
    if (starts_node) {
        struct wal_lock *lock = NULL;
        starts_node = false;
        starts++;
        refusals += rguard__wal_take_lock("node", &lock) != 0;
        rguard__wal_drop_lock(lock);
        starts_node = true;
    }
    errno = error;
    return rv;
}

TEST_WITH(test_a_node_may_start_at_any_moment_of_a_run, setup, teardown)
{
    close_node();
    starts_node = true;
    const int rv = run_as(0, 0), saved = rguard_backup_save("node", "backup", NULL, NULL, 0);
    starts_node = false;
    assert_true(rv == RGUARD_EREFUSED && saved == 0 && starts > 0);
    has_said("does not run");
    assert_int_equal(refusals, 0);
}

TEST_WITH(test_a_node_that_holds_nothing_but_its_flock_runs, setup, teardown)
{
    close_node();
    const int fd = open("node/lock", O_RDWR);
    assert_int_equal(flock(fd, LOCK_EX), 0);
    runs(0);
    close(fd);
}

static struct
{
    const char *folder;
    bool is_synced, is_relied_on;
} watched;

/* Finds out whether the watched folder is synced before the first file of an archive is. */
int fsync(int fd)
{
    struct stat own, other;
    if (watched.folder != NULL && fstat(fd, &own) == 0 && stat(watched.folder, &other) == 0) {
        watched.is_synced |= own.st_ino == other.st_ino && !watched.is_relied_on;
        watched.is_relied_on |= S_ISREG(own.st_mode);
    }
    return (int)syscall(SYS_fsync, fd);
}

/* They may come from a run that was killed, or from mkdir. */
TEST_WITH(test_the_names_that_a_run_finds_are_made_durable, setup, teardown)
{
    runs(0);
    for (const char *const *name = (const char *[]){".", "archive", FOLDER, NULL}; *name; name++) {
        watched = (typeof(watched)){.folder = *name};
        runs(0);
        watched.folder = NULL;
        assert_true(watched.is_synced);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
