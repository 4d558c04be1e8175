/* SPDX-License-Identifier: Apache-2.0 */
/* SET and GET for an engine that knows neither keys nor values.
 *
 *     SET key value   gives the engine its next command, number n, and records (key, value, n)
 *     GET key         finds the key's newest record, and answers with its value only if the
 *                     author's check() finds command n in the engine's state
 *
 * So the tools see a key-value store that loses a write whenever the engine loses its command.
 *
 *     table = end u64 | record | record | ...         @end is the bytes of all records
 *     record = index u64 | bytes u32 | n u32 | key NUL value NUL | zeros up to a multiple of 8
 *
 * The table is part of the replicated state. It comes before the engine's bytes in a snapshot, or
 * is one more of its files. For a durable engine it is a mapped file, which outlives the process.
 *
 * Invariant: the records follow from the committed log alone, and are only appended. After a
 * rollback the table may be ahead of the engine, and the retry of the entry cuts it back. A start cuts
 * it back to the engine's last commit, because the next entry may be rejected instead of applied. */
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <pthread.h>
#include <search.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>
#include <uv.h>

#include "guard/support/testing.h"
#include "guard/violation/ending.h"
#include "parts.h"

/* The table reserves this much address space, which is enough for ten million writes. */
#define TABLE_BYTES     (1u << 30)
#define COMMAND_BYTES   (1u << 20)
#define COMPLAINT_BYTES 120u
#define TABLE_FILE      "test-node.table"
/* The check at SIGTERM stops after this time, because the tools wait only so long for an exit. */
#define LAST_CHECK_NS 2000000000u
/* A GET beside the applies tries so often to fall between two of them. */
#define GET_TRIES 1000u

struct record
{
    uint64_t index;
    uint32_t bytes, n;
    char key[];
};

static struct table
{
    uint64_t end;
    char records[];
} *table;

#define MAX_END (TABLE_BYTES - sizeof *table)

static struct rguard_engine inner;
static struct rguard_test_node author;
/* The table has @count records, and the last is that of entry @last_index. */
static uint64_t count, last_index;
/* This tree of tsearch() has the newest record of each key among the first @searchable bytes. */
static void *keys;
static uint64_t searchable;
/* GETs may run on other threads (RGUARD_ENGINE_CONCURRENT_QUERIES). The lock then guards the table and the variables
 * above, and @serial is odd from the beginning of an apply to the end of its commit. */
static bool is_concurrent;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static _Atomic uint64_t serial;
/* The snapshot that is being made has the records up to @saved_end. Of its table, @saved_bytes have
 * been given to read_frozen(). */
static uint64_t saved_end, saved_bytes;

/* ---- the table ------------------------------------------------------------------------------- */

/* Without other threads no lock is taken, since a fault may leave a read by a jump. */
static void lock_table(bool locks)
{
    if (is_concurrent) {
        (void)(locks ? pthread_mutex_lock(&lock) : pthread_mutex_unlock(&lock));
    }
}

static struct record *record_at(uint64_t offset)
{
    return (struct record *)(void *)(table->records + offset);
}

static void keep_key(void *key)
{
    (void)key;
}

static void forget_keys(void)
{
    tdestroy(keys, keep_key);
    keys = NULL;
    searchable = 0;
}

/* Returns true if both the key and the value of @r end within it. */
static bool has_texts(const struct record *r)
{
    const size_t last = r->bytes - sizeof *r - 1;
    return r->key[last] == '\0' && strlen(r->key) < last;
}

/* Keeps those of the first @end bytes that are records of entries before @index. Returns false if
 * it has met something that is no record. */
static bool keep_records(uint64_t end, uint64_t index)
{
    uint64_t at = 0;
    bool intact = end <= MAX_END;
    for (count = last_index = 0; intact && at < end; at += record_at(at)->bytes, count++) {
        const struct record *r = record_at(at);
        intact = end - at > sizeof *r && r->bytes > sizeof *r && r->bytes <= end - at &&
                 r->bytes % 8 == 0 && r->n == count && has_texts(r);
        if (!intact || r->index >= index) {
            break;
        }
        last_index = r->index;
    }
    __atomic_store_n(&table->end, at, __ATOMIC_RELAXED); /* INFO may read it during a load. */
    if (searchable > at) {
        forget_keys();
    }
    return intact;
}

uint64_t rguard__test_table_bytes(void)
{
    return sizeof *table + __atomic_load_n(&table->end, __ATOMIC_RELAXED);
}

static int by_text(const void *a, const void *b)
{
    return strcmp(a, b);
}

/* Sets *@found to the newest record of @key, or to NULL. Returns 0 or -ENOMEM. */
static int find_record(const char *key, const struct record **found)
{
    for (; searchable < table->end; searchable += record_at(searchable)->bytes) {
        char **place = tsearch(record_at(searchable)->key, &keys, by_text);
        if (place == NULL) {
            return -ENOMEM;
        }
        *place = record_at(searchable)->key;
    }
    char **place = tfind(key, &keys, by_text);
    *found = place != NULL ? (const void *)(*place - offsetof(struct record, key)) : NULL;
    return 0;
}

/* ---- SET and GET ----------------------------------------------------------------------------- */

static bool is_after_restore(const void *cmd, size_t len)
{
    return len > 0 && len == inner.after_restore_len && memcmp(cmd, inner.after_restore, len) == 0;
}

/* Applies a SET, whose key and value are at @cmd. The result is NULL, or the text of an error. */
static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    static alignas(max_align_t) char command[COMMAND_BYTES];
    static char full[] = "the test library's table of writes is full";
    const size_t bytes = sizeof(struct record) + (len + 7) / 8 * 8;
    serial |= is_concurrent;
    if (index <= last_index) {
        lock_table(true);
        (void)keep_records(table->end, index);
        lock_table(false);
    }
    /* These entries are the library's and no tool's writes, so they get neither a number nor a record. */
    if (cmd == NULL || is_after_restore(cmd, len)) {
        return inner.apply(user, index, cmd, len, result);
    }
    *result = bytes > MAX_END - table->end ? full : NULL;
    if (*result != NULL) {
        return 0;
    }
    void *unused = NULL;
    const size_t length = author.command(user, count, command, sizeof command);
    const int rc = length <= sizeof command ? inner.apply(user, index, command, length, &unused)
                                            : RGUARD_ETOOBIG;
    if (rc == 0) {
        lock_table(true);
        struct record *r = memset(record_at(table->end), 0, bytes);
        *r = (struct record){index, (uint32_t)bytes, (uint32_t)count++};
        memcpy(r->key, cmd, len);
        last_index = index;
        __atomic_store_n(&table->end, table->end + bytes, __ATOMIC_RELEASE);
        lock_table(false);
    }
    return rc;
}

static int commit(void *user, const struct rguard_mark *mark)
{
    const int rc = inner.commit(user, mark);
    serial += serial % 2;
    return rc;
}

static int durable(void *user, struct rguard_mark *mark)
{
    const int rc = inner.durable(user, mark);
    if (rc == 0 || rc == RGUARD_EEMPTY) {
        (void)keep_records(table->end, mark->index + 1);
    }
    return rc;
}

static void answer_set(const void *error, rguard_test_reply *out)
{
    rguard_test_reply_status(out, error);
}

/* Sets *@result to the value of @key or to NULL, and writes a @complaint if a check fails. */
static int get_once(void *user, const char *key, void **result, char complaint[COMPLAINT_BYTES])
{
    const struct record *r;
    lock_table(true);
    const int rc = find_record(key, &r);
    const uint64_t commands = count;
    const uint32_t n = rc == 0 && r != NULL ? r->n : 0;
    *result = rc == 0 && r != NULL ? (char *)(uintptr_t)r->key + strlen(r->key) + 1 : NULL;
    lock_table(false);
    complaint[0] = '\0';
    if (rc != 0) {
        return rc;
    }
    errno = 0;
    if (r != NULL && !RGUARD_TEST_OFF("test_node_check") && !author.check(user, n, commands)) {
        /* A check that could not read has found nothing. A client would have got this error too. */
        if (errno == -RGUARD_ENOTNOW) {
            return RGUARD_ENOTNOW;
        }
        snprintf(complaint, COMPLAINT_BYTES, "command %" PRIu32 " fails its check", n);
    } else if (r == NULL && !RGUARD_TEST_OFF("test_node_unapplied") &&
               author.check(user, commands, commands + 1)) {
        snprintf(complaint, COMPLAINT_BYTES,
                 "command %" PRIu64 " passes its check, but was never applied", commands);
    }
    return 0;
}

/* Runs a GET. The result is the value or NULL, unless a check has failed. It is then a complaint,
 * which the tools take for a wrong value. An error would only make them try again. The author's check needs
 * the number of commands, so it counts only if no apply has run beside it. */
static int get(void *user, const void *key, size_t len, void **result)
{
    static __thread char complaint[COMPLAINT_BYTES];
    static atomic_bool logged;
    (void)len;
    for (unsigned tries = 0; tries < GET_TRIES; tries++, usleep(50)) {
        const uint64_t before = serial;
        const int rc = get_once(user, key, result, complaint);
        if (before % 2 != 0 || serial != before) {
            continue;
        }
        if (complaint[0] != '\0' && !atomic_exchange(&logged, true)) {
            rguard_log_stderr(NULL, RGUARD_LOG_ERROR, complaint);
        }
        *result = complaint[0] != '\0' ? complaint : *result;
        return rc;
    }
    return -EAGAIN;
}

static void answer_get(const void *value, rguard_test_reply *out)
{
    rguard_test_reply_bytes(out, value, value != NULL ? strlen(value) : 0);
}

/* ---- the last check -------------------------------------------------------------------------- */

enum { PASSES, FAILS, NOTHING_TO_CHECK };

struct last_check
{
    /* So many commands have @passed, and number @n is being checked. */
    uint64_t applied_index, passed, n;
};

/* Runs as a guarded read, so no worker is loading the table meanwhile. It takes the oldest and the
 * newest commands in turn, because there may be no time for all. */
static int check_one(void *what)
{
    struct last_check *c = what;
    if (c->passed >= count || c->applied_index < last_index) {
        return NOTHING_TO_CHECK;
    }
    c->n = c->passed % 2 == 0 ? c->passed / 2 : count - 1 - c->passed / 2;
    return author.check(inner.user, c->n, count) ? PASSES : FAILS;
}

bool rguard__test_find_wrong_command(rguard_replica *replica, uint64_t *n)
{
    struct rguard_replica_info info = {.size = sizeof info};
    rguard_restart_forgo(EXIT_FAILURE);
    if (rguard_replica_info(replica, &info) != 0 || info.ladder != RGUARD_LADDER_SERVING ||
        RGUARD_TEST_OFF("test_node_last_check")) {
        return false;
    }
    const uint64_t deadline = uv_hrtime() + LAST_CHECK_NS;
    struct last_check c = {.applied_index = info.applied_index};
    int rc;
    while ((rc = rguard_replica_read(replica, check_one, &c)) == PASSES && ++c.passed < count) {
        if (uv_hrtime() >= deadline) {
            char line[120];
            snprintf(line, sizeof line,
                     "the last check had time for only %" PRIu64 " of %" PRIu64 " commands",
                     c.passed, count);
            rguard_log_stderr(NULL, RGUARD_LOG_WARN, line);
            break;
        }
    }
    *n = c.n;
    return rc == FAILS || rc == RGUARD_EVIOLATION;
}

/* ---- saving snapshots ------------------------------------------------------------------------ */

static int snapshot(void *user, void **data, size_t *len)
{
    const size_t ours = sizeof *table + table->end;
    void *theirs = NULL;
    const int rc = inner.snapshot(user, &theirs, len);
    if (rc != 0) {
        return rc;
    }
    char *both = realloc(theirs, ours + *len);
    if (both == NULL) {
        free(theirs);
        return -ENOMEM;
    }
    memmove(both + ours, both, *len);
    memcpy(both, table, ours);
    *data = both;
    *len += ours;
    return 0;
}

static int freeze(void *user, size_t *len)
{
    const int rc = inner.freeze(user, len);
    saved_end = table->end;
    saved_bytes = 0;
    *len += sizeof *table + saved_end;
    return rc;
}

static int read_frozen(void *user, void *buf, size_t len)
{
    char *to = buf;
    for (; len > 0 && saved_bytes < sizeof *table + saved_end; len--, saved_bytes++) {
        *to++ = (saved_bytes < sizeof *table ? (char *)&saved_end : (char *)table)[saved_bytes];
    }
    return len > 0 ? inner.read_frozen(user, to, len) : 0;
}

static int view_open(void *user, uint64_t index, void **view)
{
    saved_end = table->end;
    return inner.view_open(user, index, view);
}

static int view_write(void *user, void *view, rguard_stream *out)
{
    int rc = rguard_stream_write(out, &saved_end, sizeof saved_end);
    rc = rc == 0 ? rguard_stream_write(out, table->records, saved_end) : rc;
    return rc == 0 ? inner.view_write(user, view, out) : rc;
}

static const char *table_path(const char *dir, char path[PATH_MAX])
{
    return snprintf(path, PATH_MAX, "%s/" TABLE_FILE, dir) < PATH_MAX ? path : "";
}

static int view_files(void *user, void *view, const char *dir)
{
    char path[PATH_MAX];
    const int rc = inner.view_files(user, view, dir);
    FILE *file = rc == 0 ? fopen(table_path(dir, path), "wxe") : NULL;
    if (file == NULL) {
        return rc != 0 ? rc : -errno;
    }
    const bool written = fwrite(table->records, 1, saved_end, file) == saved_end;
    return fclose(file) == 0 && written ? 0 : -errno;
}

/* ---- loading snapshots ----------------------------------------------------------------------- */

/* Takes the first @end bytes, which have just been loaded, for the records. */
static int adopt_records(uint64_t end)
{
    serial += serial % 2;
    forget_keys();
    return keep_records(end, UINT64_MAX) ? 0 : RGUARD_ECORRUPT;
}

static bool table_fits(uint64_t end, uint64_t snapshot_bytes)
{
    return snapshot_bytes >= sizeof end && end <= snapshot_bytes - sizeof end && end <= MAX_END;
}

static int restore(void *user, const void *data, size_t len)
{
    uint64_t end = 0;
    if (len > 0) {
        memcpy(&end, data, len >= sizeof end ? sizeof end : 0);
        if (!table_fits(end, len)) {
            return RGUARD_ECORRUPT;
        }
        memcpy(table->records, (const char *)data + sizeof end, end);
        data = (const char *)data + sizeof end + end;
        len -= sizeof end + end;
    }
    const int rc = adopt_records(end);
    return rc == 0 ? inner.restore(user, data, len) : rc;
}

/* Reads the length of the records from a stream, and takes the table's bytes off @what->bytes. */
static int read_end(struct rguard_load *what, uint64_t *end)
{
    const int rc = rguard_stream_read(what->stream, end, sizeof *end);
    if (rc != 0 || !table_fits(*end, what->bytes)) {
        return rc != 0 ? rc : RGUARD_ECORRUPT;
    }
    what->bytes -= sizeof *end + *end;
    return 0;
}

/* Reads the records from their file in @dir, and removes that, so that the engine does not see it. */
static int read_table_file(const char *dir, uint64_t *end)
{
    char path[PATH_MAX];
    FILE *file = fopen(table_path(dir, path), "re");
    if (file == NULL) {
        return -errno;
    }
    *end = fread(table->records, 1, MAX_END, file);
    const bool failed = ferror(file) != 0;
    fclose(file);
    return failed ? -EIO : unlink(path) == 0 ? 0 : -errno;
}

static int load(void *user, const struct rguard_load *given)
{
    struct rguard_load what = *given;
    uint64_t end = 0;
    int rc = 0;
    if (what.dir != NULL) {
        rc = read_table_file(what.dir, &end);
    } else if (what.bytes > 0 && (rc = read_end(&what, &end)) == 0) {
        rc = rguard_stream_read(what.stream, table->records, end);
    }
    rc = rc == 0 ? adopt_records(end) : rc;
    return rc == 0 ? inner.load(user, &what) : rc;
}

/* The engine is not asked to verify the file of the records, which it does not know. */
static int digest_files(void *user, struct rguard_load what, uint64_t *digest)
{
    size_t n = 0, kept = 0;
    while (what.new_files[n] != NULL) {
        n++;
    }
    const char **own = calloc(n + 1, sizeof *own);
    if (own == NULL) {
        return -ENOMEM;
    }
    for (size_t i = 0; i < n; i++) {
        if (strcmp(what.new_files[i], TABLE_FILE) != 0) {
            own[kept++] = what.new_files[i];
        }
    }
    what.new_files = own;
    const int rc = inner.digest_snapshot(user, &what, digest);
    free(own);
    return rc;
}

static int digest_snapshot(void *user, const struct rguard_load *given, uint64_t *digest)
{
    struct rguard_load what = *given;
    uint64_t left = 0;
    if (what.dir != NULL) {
        return digest_files(user, what, digest);
    }
    int rc = read_end(&what, &left);
    for (char skipped[4096]; rc == 0 && left > 0;) {
        const size_t n = left < sizeof skipped ? left : sizeof skipped;
        rc = rguard_stream_read(what.stream, skipped, n);
        left -= n;
    }
    return rc == 0 ? inner.digest_snapshot(user, &what, digest) : rc;
}

/* ---- opening --------------------------------------------------------------------------------- */

int rguard__test_open_numbers(const char *dir)
{
    char path[PATH_MAX];
    if (inner.durable == NULL) {
        return 0;
    }
    const int fd = open(table_path(dir, path), O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (fd < 0) {
        return -errno;
    }
    const bool mapped =
        ftruncate(fd, TABLE_BYTES) == 0 &&
        mmap(table, TABLE_BYTES, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_FIXED, fd, 0) == table;
    const int rc = mapped ? 0 : -errno;
    close(fd);
    /* A process that was killed while it loaded a snapshot leaves a table that is half replaced.
     * That is no error, because the replica then loads a snapshot again. */
    if (mapped) {
        (void)adopt_records(table->end);
    }
    return rc;
}

int rguard__test_add_numbers(struct rguard_engine *engine, struct rguard_test_node *node)
{
    static const struct rguard_test_verb verbs[] = {
        {"SET", "key value", 2, 2, NULL, NULL, answer_set},
        {"GET", "key", 1, 1, NULL, get, answer_get}};
    inner = *engine;
    author = *node;
    node->verbs = verbs;
    node->n_verbs = sizeof verbs / sizeof *verbs;
#define WRAP(callback) engine->callback = inner.callback != NULL ? (callback) : NULL
    is_concurrent = (inner.flags & RGUARD_ENGINE_CONCURRENT_QUERIES) != 0;
    WRAP(apply);
    WRAP(commit);
    WRAP(durable);
    WRAP(snapshot);
    WRAP(restore);
    WRAP(freeze);
    WRAP(read_frozen);
    WRAP(view_open);
    WRAP(view_write);
    WRAP(view_files);
    WRAP(load);
    WRAP(digest_snapshot);
#undef WRAP
    table = mmap(NULL, TABLE_BYTES, PROT_READ | PROT_WRITE,
                 MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    return table != MAP_FAILED ? 0 : -errno;
}
