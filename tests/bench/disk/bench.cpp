/* SPDX-License-Identifier: Apache-2.0 */
/* The linker puts these functions between examples/rocksdb and raftguard, so that the benchmark
 * measures the example's own code. They add some keys, and a mode without a replica:
 *
 *     GET fault...     gets SIGBUS in the body of a query, which costs the database at once
 *     GET fault-wild.. writes through a wild pointer there, which costs it once the node can be spared
 *     GET checkpoint   without a replica, makes a checkpoint as for a snapshot, and keeps two
 *     SET !queue JOB   adds a job, and erases the oldest
 *     SET !cut A B x   erases the range from A to B
 *     NEW_PROGRAM=1    leaves out what the example has for older data, such as the record among its keys
 *     ALONE=1          runs the store without a replica, on RocksDB's own synced log */
#include "examples/rocksdb/store.hpp"

#include <raftguard/service.h>
#include <raftguard/rocksdb.hpp>

#include <sys/mman.h>
#include <condition_variable>
#include <thread>

namespace detail = raftguard::rocks::detail;
namespace fs = std::filesystem;

/* The linker gives these names. */
#define WRAPPED(name)                                               \
    extern "C" decltype(name) real_##name __asm__("__real_" #name); \
    extern "C" decltype(name) wrapped_##name __asm__("__wrap_" #name)
WRAPPED(rguard_service_open);
WRAPPED(rguard_service_call);
WRAPPED(rguard_submit_versioned);
WRAPPED(rguard_submit_versioned_async);
WRAPPED(rguard_query);

/* This is the engine if it runs without a replica. The lock then stands for the loop. */
static detail::Engine *alone;
static std::mutex loop;
/* The writes that wait here share the next sync. */
static std::vector<std::pair<rguard_done_cb, void *>> unsynced;
static std::condition_variable &has_written = *new std::condition_variable;

static void sync_writes()
{
    for (decltype(unsynced) taken;; taken.clear()) {
        std::unique_lock held(loop);
        has_written.wait(held, [] { return !unsynced.empty(); });
        taken.swap(unsynced);
        held.unlock();
        const int rv = detail::catching([] {
            alone->database->write();
            detail::check(alone->database->db->SyncWAL());
        });
        for (const auto &[done, user] : taken) {
            done(user, rv);
        }
    }
}

static int write_alone(const void *cmd, size_t len)
{
    rguard_mark mark = alone->database->record.mark;
    mark.origin = 1;
    mark.index++;
    void *result = nullptr;
    const int rv = alone->callbacks.apply(alone, mark.index, cmd, len, &result);
    return rv != 0 ? rv : alone->callbacks.commit(alone, &mark);
}

/* After one write without the log, RocksDB's reads of what is persisted skip the memtable, as a view needs. */
static void open_alone()
{
    alone->durable();
    detail::check(write_alone("", 0));
    alone->database->write();
    alone->database->writing.disableWAL = false;
    std::thread(sync_writes).detach();
}

static void print_event(void *user, const char *json)
{
    rguard_log_stderr(user, RGUARD_LOG_INFO, json);
}

static void add_commands(raftguard::rocks::Setup &setup)
{
    setup.apply = [example = setup.apply](auto &t, std::string_view command) {
        std::string_view rest = command;
        const std::string_view verb = store::next_word(rest), first = store::next_word(rest);
        if (verb == "!queue") {
            t.put(first, "work");
            t.scan({"job", "joc"}, [&](auto oldest, auto) { return t.erase(oldest), false; });
        } else if (verb == "!cut") {
            t.erase_range(first, store::next_word(rest));
        } else {
            example(t, command);
        }
    };
}

int wrapped_rguard_service_open(const rguard_replica_options *options, rguard_service **out,
                                char *errmsg, size_t errmsg_cap)
{
    detail::Engine &adapter = detail::Engine::of(options->engine->user);
    rguard_replica_options changed = *options;
    if (getenv("NEW_PROGRAM") != nullptr) {
        adapter.setup.content_hash = nullptr;
        adapter.setup.families[0].options = raftguard::rocks::family_options();
        adapter.configure(changed);
    }
    raftguard::rocks::Setup &setup = adapter.completed;
    add_commands(setup);
    /* The file LOG says how much RocksDB has written. */
    setup.options.info_log = nullptr;
    if (getenv("ALONE") != nullptr) {
        alone = &adapter;
        snprintf(errmsg, errmsg_cap, "the database does not open");
        return detail::with_files(open_alone);
    }
    rguard_engine engine = *options->engine;
    engine.flags |= RGUARD_ENGINE_LINK_ALONE;
    changed.engine = &engine;
    changed.event = print_event;
    return real_rguard_service_open(&changed, out, errmsg, errmsg_cap);
}

int wrapped_rguard_service_call(rguard_service *svc, rguard_call_cb call, void *user)
{
    return alone != nullptr ? 0 : real_rguard_service_call(svc, call, user);
}

/* The example's only blocking write is its upgrade, which the sync of the next write covers. */
int wrapped_rguard_submit_versioned(rguard_service *svc, uint64_t version, const void *cmd,
                                    size_t len, uint32_t timeout_ms, rguard_result_cb copy,
                                    void *user)
{
    if (alone == nullptr) {
        return real_rguard_submit_versioned(svc, version, cmd, len, timeout_ms, copy, user);
    }
    const std::lock_guard held(loop);
    return write_alone(cmd, len);
}

int wrapped_rguard_submit_versioned_async(rguard_service *svc, uint64_t version, const void *cmd,
                                          size_t len, uint32_t timeout_ms, rguard_result_cb copy,
                                          rguard_done_cb done, void *user)
{
    if (alone == nullptr) {
        return real_rguard_submit_versioned_async(svc, version, cmd, len, timeout_ms, copy, done,
                                                  user);
    }
    const std::lock_guard held(loop);
    const int rv = write_alone(cmd, len);
    if (rv == 0) {
        unsynced.emplace_back(done, user);
        has_written.notify_one();
    }
    return rv;
}

static fs::path kept(unsigned number)
{
    return alone->folder.parent_path() / ("kept-" + std::to_string(number));
}

static int checkpoint()
{
    static unsigned made;
    loop.lock();
    int rv = alone->callbacks.view_open(alone, 0, nullptr);
    loop.unlock();
    if (rv == 0) {
        fs::create_directory(kept(made));
        rv = alone->callbacks.view_files(alone, nullptr, kept(made).c_str());
        alone->callbacks.view_close(alone, nullptr);
        fs::remove_all(kept(made++ - 2));
    }
    return rv;
}

static int crash(void *, const void *query, size_t len)
{
    static void *volatile nowhere = reinterpret_cast<void *>(0x1234567000);
    /* The mapping lies beyond the end of its file. */
    if (std::string_view(static_cast<const char *>(query), len).substr(0, 10) != "fault-wild") {
        nowhere = mmap(nullptr, 1, PROT_WRITE, MAP_SHARED, memfd_create("empty", 0), 0);
    }
    *static_cast<volatile int *>(nowhere) = 1;
    return 1;
}

int wrapped_rguard_query(rguard_service *svc, const void *query, size_t len, uint32_t timeout_ms,
                         rguard_query_cb body, void *user)
{
    const std::string_view key(static_cast<const char *>(query), len);
    body = key.substr(0, 5) == "fault" ? crash : body;
    if (alone == nullptr) {
        return real_rguard_query(svc, query, len, timeout_ms, body, user);
    }
    if (key == "checkpoint") {
        return checkpoint();
    }
    return body(user, query, len);
}
