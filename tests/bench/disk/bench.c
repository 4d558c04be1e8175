/* SPDX-License-Identifier: Apache-2.0 */
/* The linker puts these functions between examples/rocksdb and its libraries, so that the benchmark
 * measures the example's own code. They add two keys, and a mode without a replica:
 *
 *     GET fault        reads through a null pointer, on the client's thread
 *     GET checkpoint   without a replica, makes a checkpoint as for a snapshot, and keeps two
 *     ALONE=1          runs the store without a replica, on RocksDB's own synced log */
#include "examples/rocksdb/store.h"

#include <ftw.h>
#include <pthread.h>
#include <rocksdb/c.h>
#include <sys/stat.h>

#define WRAPPED(name) __typeof__(name) __real_##name, __wrap_##name
WRAPPED(rguard_service_open);
WRAPPED(rguard_submit);
WRAPPED(rguard_query);
WRAPPED(rocksdb_writeoptions_disable_WAL);

static bool is_alone;
/* Without a replica, this lock stands for its loop. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

static void print_event(void *user, const char *json)
{
    rguard_log_stderr(user, RGUARD_LOG_INFO, json);
}

int __wrap_rguard_service_open(const struct rguard_replica_options *options, rguard_service **out,
                               char *errmsg, size_t errmsg_cap)
{
    is_alone = getenv("ALONE") != NULL;
    if (is_alone) {
        snprintf(errmsg, errmsg_cap, "the database does not open");
        return store_engine.durable(NULL, &(struct rguard_mark){0});
    }
    struct rguard_engine engine = store_engine;
    struct rguard_replica_options changed = *options;
    engine.flags |= RGUARD_ENGINE_LINK_ALONE;
    changed.engine = &engine;
    changed.event = print_event;
    return __real_rguard_service_open(&changed, out, errmsg, errmsg_cap);
}

void __wrap_rocksdb_writeoptions_disable_WAL(rocksdb_writeoptions_t *options, int disables)
{
    __real_rocksdb_writeoptions_disable_WAL(options, disables && !is_alone);
    rocksdb_writeoptions_set_sync(options, is_alone);
}

int __wrap_rguard_submit(rguard_service *svc, const void *cmd, size_t len, uint32_t timeout_ms,
                         rguard_result_cb copy, void *user)
{
    if (!is_alone) {
        return __real_rguard_submit(svc, cmd, len, timeout_ms, copy, user);
    }
    pthread_mutex_lock(&lock);
    int rv = store_engine.apply(NULL, 0, cmd, len, &(void *){NULL});
    rv = rv == 0 ? store_engine.commit(NULL, &(struct rguard_mark){0}) : rv;
    pthread_mutex_unlock(&lock);
    return rv;
}

static int remove_file(const char *path, const struct stat *st, int type, struct FTW *at)
{
    return remove(path);
}

static int checkpoint(void)
{
    static unsigned made;
    char dir[4096];
    snprintf(dir, sizeof dir, "%s/kept-%u", store_dir, made);
    store_engine.view_prepare(NULL);
    pthread_mutex_lock(&lock);
    int rv = store_engine.view_open(NULL, 0, NULL);
    pthread_mutex_unlock(&lock);
    rv = rv != 0 ? rv : mkdir(dir, 0700) != 0 ? -errno : store_engine.view_files(NULL, NULL, dir);
    store_engine.view_close(NULL, NULL);
    snprintf(dir, sizeof dir, "%s/kept-%u", store_dir, made++ - 2);
    nftw(dir, remove_file, 4, FTW_DEPTH | FTW_PHYS);
    return rv;
}

int __wrap_rguard_query(rguard_service *svc, const void *query, size_t len, uint32_t timeout_ms,
                        rguard_query_cb body, void *user)
{
    static const int *volatile nowhere;
    if (strcmp(query, "fault") == 0) {
        /* cppcheck-suppress nullPointer ; this is the fault that is measured */
        return *nowhere;
    }
    if (!is_alone) {
        return __real_rguard_query(svc, query, len, timeout_ms, body, user);
    }
    if (strcmp(query, "checkpoint") == 0) {
        return checkpoint();
    }
    pthread_mutex_lock(&lock);
    const int rv = body(user, query, len);
    pthread_mutex_unlock(&lock);
    return rv;
}
