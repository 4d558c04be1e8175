/* SPDX-License-Identifier: Apache-2.0 */
/* The linker puts these functions between examples/rocksdb and raftguard, so that the benchmark
 * measures the example's own code. They add two keys, and a mode without a replica:
 *
 *     GET fault...     reads through a null pointer in the body of a query, which costs the database
 *     GET checkpoint   without a replica, makes a checkpoint as for a snapshot, and keeps two
 *     ALONE=1          runs the store without a replica, on RocksDB's own synced log */
// NOLINTNEXTLINE(bugprone-suspicious-include): the mode without a replica changes the store's options.
#include "examples/rocksdb/store.cpp"

#include <raftguard/service.h>

#include <atomic>
#include <mutex>

/* The linker gives these names. */
#define WRAPPED(name)                                               \
    extern "C" decltype(name) real_##name __asm__("__real_" #name); \
    extern "C" decltype(name) wrapped_##name __asm__("__wrap_" #name)
WRAPPED(rguard_service_open);
WRAPPED(rguard_service_call);
WRAPPED(rguard_submit);
WRAPPED(rguard_query);

static bool is_alone;
/* Without a replica, the first lock stands for its loop. Writes that wait for the second share one sync. */
static std::mutex loop, syncing;
static std::atomic<uint64_t> written;
static uint64_t synced;

static void print_event(void *user, const char *json)
{
    rguard_log_stderr(user, RGUARD_LOG_INFO, json);
}

int wrapped_rguard_service_open(const rguard_replica_options *options, rguard_service **out,
                                char *errmsg, size_t errmsg_cap)
{
    is_alone = getenv("ALONE") != nullptr;
    if (is_alone) {
        rguard_mark mark = {};
        state.writing.disableWAL = false;
        snprintf(errmsg, errmsg_cap, "the database does not open");
        return durable(nullptr, &mark);
    }
    rguard_engine engine = *store::engine();
    rguard_replica_options changed = *options;
    engine.flags |= RGUARD_ENGINE_LINK_ALONE;
    changed.engine = &engine;
    changed.event = print_event;
    return real_rguard_service_open(&changed, out, errmsg, errmsg_cap);
}

int wrapped_rguard_service_call(rguard_service *svc, rguard_call_cb call, void *user)
{
    return is_alone ? 0 : real_rguard_service_call(svc, call, user);
}

int wrapped_rguard_submit(rguard_service *svc, const void *cmd, size_t len, uint32_t timeout_ms,
                          rguard_result_cb copy, void *user)
{
    if (!is_alone) {
        return real_rguard_submit(svc, cmd, len, timeout_ms, copy, user);
    }
    const rguard_mark mark = {};
    loop.lock();
    int rv = apply(nullptr, 0, cmd, len, nullptr);
    rv = rv == 0 ? commit(nullptr, &mark) : rv;
    const uint64_t own = ++written;
    loop.unlock();
    const std::lock_guard held(syncing);
    if (rv == 0 && synced < own) {
        synced = written;
        rv = error_of(state.db->SyncWAL());
    }
    return rv;
}

static fs::path kept(unsigned number)
{
    return state.folder.parent_path() / ("kept-" + std::to_string(number));
}

static int checkpoint()
{
    static unsigned made;
    view_prepare(nullptr);
    loop.lock();
    int rv = view_open(nullptr, 0, nullptr);
    loop.unlock();
    if (rv == 0) {
        fs::create_directory(kept(made));
        rv = view_files(nullptr, nullptr, kept(made).c_str());
        view_close(nullptr, nullptr);
        fs::remove_all(kept(made++ - 2));
    }
    return rv;
}

static int crash(void *, const void *, size_t)
{
    static const int *volatile nowhere;
    return *nowhere;
}

int wrapped_rguard_query(rguard_service *svc, const void *query, size_t len, uint32_t timeout_ms,
                         rguard_query_cb body, void *user)
{
    const std::string_view key(static_cast<const char *>(query), len);
    body = key.substr(0, 5) == "fault" ? crash : body;
    if (!is_alone) {
        return real_rguard_query(svc, query, len, timeout_ms, body, user);
    }
    if (key == "checkpoint") {
        return checkpoint();
    }
    return body(user, query, len);
}
