/* SPDX-License-Identifier: Apache-2.0 */
/* test_exit.py runs this member, which ends while its replica is open and busy. Its engine is a
 * static std::map. It prints "BAD" if that is used after its destructor has begun.
 *
 *     exiting "WORDS" ID ADDRESS...       the words are explained where has() asks for them */
#include <raftguard/host.h>
#include <raftguard/service.h>

#include <err.h>
#include <sys/wait.h>
#include <unistd.h>
#include <uv.h>
#include <atomic>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <future>
#include <map>
#include <string>
#include <thread>

namespace {

constexpr int STATUS = 42;
/* exit() waits this long for a replica that does not come to rest. */
constexpr std::chrono::seconds WAIT(2);
std::chrono::steady_clock::time_point began;
const char *words = "";
rguard_service *service;
rguard_replica *replica;
std::atomic<bool> is_dead, is_due, exit_is_called, is_in_call;
/* This is true once a view was opened or written after the engine had begun to die. */
std::atomic<bool> has_dead_view;
std::atomic<long> acknowledged;
/* With the first, a worker is slow to write a view. It then sets the second. */
std::atomic<bool> is_view_slow, is_in_view;

bool has(const char *word)
{
    const char *at = std::strstr(words, word);
    return at != nullptr && (at == words || at[-1] == ' ') && at[std::strlen(word)] <= ' ';
}

void say(const char *line)
{
    dprintf(STDOUT_FILENO, "%s\n", line);
}

/* An object of this type is destroyed after all that are made later. */
struct last_words
{
    void (*run)();
    ~last_words()
    {
        if (run != nullptr) {
            run();
        }
    }
} after_the_engine;

/* ---- the engine ------------------------------------------------------------------------------ */

/* Its destructor is slow, so that a replica that goes on would surely meet it. */
struct state
{
    std::map<std::string, long> counts;
    ~state()
    {
        counts.clear();
        is_dead = true;
        usleep(300000);
    }
} global;

state &engine_state()
{
    if (!has("local")) {
        return global;
    }
    static state made_on_first_use;
    return made_on_first_use;
}

/* Calls exit() in the callback @name, if that is one of the words, or hangs or faults there. */
state &enter(const char *name)
{
    if (is_dead) {
        say("BAD: a dying engine is used");
    }
    if (is_due && has(name) && !exit_is_called.exchange(true)) {
        if (!has("stuck") && !has("late") && !has("faults")) {
            std::exit(STATUS);
        }
        is_in_call = true;
        while (has("stuck") || !is_dead) {
            usleep(1000);
        }
        if (has("faults")) {
            std::abort();
        }
    }
    return engine_state();
}

int apply(void *, uint64_t index, const void *cmd, size_t len, void **)
{
    const std::string key(static_cast<const char *>(cmd), len);
    enter("apply").counts[key == "goodbye" ? key : std::to_string(index % 100)]++;
    return 0;
}

int view_open(void *, uint64_t, void **view)
{
    *view = new long(enter("view_open").counts["goodbye"]);
    has_dead_view = is_dead.load();
    return 0;
}

int view_write(void *, void *view, rguard_stream *out)
{
    const int rv = rguard_stream_write(out, view, sizeof(long));
    if (is_view_slow) {
        is_in_view = true;
        usleep(200000);
    }
    enter("worker");
    has_dead_view = is_dead.load();
    return rv;
}

void view_close(void *, void *view)
{
    delete static_cast<long *>(view);
}

int load(void *, const rguard_load *what)
{
    long &count = enter("load").counts["goodbye"] = 0;
    return what->bytes == 0 ? 0 : rguard_stream_read(what->stream, &count, sizeof count);
}

/* A snapshot that was complete before exit() may be announced later, when a destructor closes. */
void on_event(void *, const char *json)
{
    if (has_dead_view && std::strstr(json, "\"taken\"") != nullptr) {
        say("BAD: a snapshot of a dying engine is kept");
    }
}

/* ---- a service ------------------------------------------------------------------------------- */

void count(int status)
{
    acknowledged += status == 0;
}

void copy(void *, void *)
{
    enter("copy");
}

void keep_submitting()
{
    for (int rv = 0; rv != RGUARD_ECANCELED; count(rv)) {
        rv = rguard_submit(service, "a", 1, 0, copy, nullptr);
    }
    /* Many programs take every error for fatal. */
    if (has("gives_up")) {
        std::exit(1);
    }
    if (has("throws")) {
        throw RGUARD_ECANCELED;
    }
}

void submit_goodbye()
{
    const int rv = rguard_submit(service, "goodbye", 7, 0, nullptr, nullptr);
    std::promise<int> later;
    const auto done = [](void *promise, int status) {
        static_cast<std::promise<int> *>(promise)->set_value(status);
    };
    if (const int error = rguard_submit_async(service, "goodbye", 7, 0, nullptr, done, &later)) {
        done(&later, error);
    }
    const int async = later.get_future().get();
    say(rv == 0 && async == 0 ? "goodbye: applied" : "goodbye: not applied");
}

/* Waits for a writer that has no deadline, and prints how many of its commands were stored. */
void drain()
{
    int stored = 0;
    std::thread([&] {
        for (int i = 0; i < 20; i++) {
            stored += rguard_submit(service, "goodbye", 7, 0, nullptr, nullptr) == 0;
        }
    }).join();
    dprintf(STDOUT_FILENO, "stored: %d\n", stored);
}

/* Spins until another thread's request, which has no deadline, has its outcome. */
void spin()
{
    std::atomic<int> rv{1};
    std::thread writer([&] { rv = rguard_submit(service, "goodbye", 7, 0, nullptr, nullptr); });
    while (rv == 1) {
    }
    writer.join();
    say(rv == RGUARD_ECANCELED ? "answered" : "BAD: the outcome");
}

/* Has another thread fill the queue, and may then add a command of its own. */
void flood()
{
    std::thread([] {
        const auto done = [](void *, int) {
            if (is_dead) {
                say("BAD: a callback runs after the destructors have begun");
            }
        };
        while (rguard_submit_async(service, "a", 1, 0, nullptr, done, nullptr) == 0) {
        }
    }).join();
    if (has("adds")) {
        const auto done = [](void *, int status) { say(status == 0 ? "added" : "not added"); };
        if (const int rv = rguard_submit_async(service, "goodbye", 7, 0, nullptr, done, nullptr)) {
            done(nullptr, rv);
        }
    }
}

/* Submits enough for several ordinary snapshots, but stops as soon as a worker writes one. */
void make_snapshot_due()
{
    is_view_slow = true;
    for (int i = 0; i < 100 && !is_in_view; i++) {
        count(rguard_submit(service, "a", 1, 0, nullptr, nullptr));
    }
}

void save()
{
    std::promise<int> saved;
    const auto ask = [](void *user, rguard_replica *rep) {
        const auto done = [](void *promise, int status, uint64_t) {
            static_cast<std::promise<int> *>(promise)->set_value(status);
        };
        return rguard_replica_snapshot(rep, done, user);
    };
    submit_goodbye();
    const int rv = rguard_service_call(service, ask, &saved);
    dprintf(STDOUT_FILENO, "saved: %s\n", rguard_strerror(rv != 0 ? rv : saved.get_future().get()));
}

std::thread *clients[2], *loop_thread;

void join_clients()
{
    for (std::thread *client : clients) {
        if (client != nullptr) {
            client->join();
        }
    }
}

/* This runs after all atexit() functions, also after those of a static libraftguard. */
__attribute__((destructor)) void finish()
{
    if (has("fini")) {
        join_clients();
    }
}

void close_service()
{
    rguard_service_stop(service);
    join_clients();
    rguard_service_close(service);
    say("closed");
}

int show_goodbyes(void *, const void *, size_t)
{
    return dprintf(STDOUT_FILENO, "goodbyes: %ld\n", enter("query").counts["goodbye"]) < 0;
}

/* ---- a replica on a thread of the program ---------------------------------------------------- */

uv_loop_t loop;
uv_timer_t timer;
uv_async_t stop;
rguard_host *host;

/* The program goes on calling its replica, also when exit() has closed that. */
void on_timer(uv_timer_t *)
{
    struct rguard_replica_info info = {};
    char why[64];
    info.size = sizeof info;
    (void)rguard_replica_info(replica, &info);
    (void)rguard_replica_not_ready(replica);
    (void)rguard_replica_time_ms(replica);
    (void)rguard_replica_metrics(replica, nullptr, 0);
    (void)rguard_replica_scrub(replica, 0);
    (void)rguard_reject(replica, 1, false, why, sizeof why);
    (void)rguard_members(replica, [](void *, const rguard_member *) {}, nullptr);
    if (has("idle") && is_due) {
        return;
    }
    (void)rguard_replica_read(replica, [](void *) { return enter("read"), 0; }, nullptr);
    (void)rguard_propose(
        replica, "a", 1, [](void *, int status, void *, uint64_t) { count(status); }, nullptr);
}

void on_stop(uv_async_t *)
{
    uv_timer_stop(&timer);
    if (has("joined")) {
        uv_stop(&loop);
        return;
    }
    rguard_replica_close(replica, [](void *) { uv_stop(&loop); }, nullptr);
}

void close_replica()
{
    uv_async_send(&stop);
    loop_thread->join();
    say("closed");
}

void open_replica(rguard_replica_options o)
{
    char why[512] = "";
    uv_loop_init(&loop);
    o.loop = &loop;
    if (has("host")) {
        rguard_host_options h{};
        h.size = sizeof h;
        h.loop = &loop;
        h.dir = o.dir;
        h.id = o.id;
        h.address = o.address;
        h.election_ms = o.election_ms;
        h.heartbeat_ms = o.heartbeat_ms;
        if (rguard_host_open(&h, &host, why, sizeof why) != 0) {
            errx(1, "%s", why);
        }
        o.host = host;
        o.group = 1;
        o.loop = nullptr;
        o.dir = o.address = nullptr;
        o.id = o.election_ms = o.heartbeat_ms = 0;
    }
    if (has("shared") ? rguard_service_open(&o, &service, why, sizeof why) != 0
                      : rguard_replica_open(&o, &replica, why, sizeof why) != 0 ||
                            rguard_replica_start(replica, why, sizeof why) != 0) {
        errx(1, "%s", why);
    }
    uv_async_init(&loop, &stop, on_stop);
    uv_timer_init(&loop, &timer);
    if (replica != nullptr) {
        uv_timer_start(&timer, on_timer, 2, 2);
    }
    uv_run(&loop, UV_RUN_DEFAULT);
}

/* ---- the end --------------------------------------------------------------------------------- */

void fork_and_exit()
{
    int status = 0;
    const pid_t child = fork();
    if (child == 0) {
        clients[0] = clients[1] = nullptr;
        std::exit(7);
    }
    say(waitpid(child, &status, 0) == child && status == 7 << 8 ? "child: 7" : "BAD: the child");
    for (const long before = acknowledged; acknowledged < before + 10;) {
        usleep(1000);
    }
}

int end()
{
    while (acknowledged < 50 && !has("alone")) {
        usleep(1000);
    }
    if (has("fork")) {
        fork_and_exit();
    }
    is_due = true;
    if (has("idle")) {
        sleep(1); /* A host's group comes to be quiesced. */
    }
    while ((has("stuck") || has("late") || has("faults")) && !is_in_call) {
        usleep(1000);
    }
    if (has("thread")) {
        std::thread([] { std::exit(STATUS); }).join();
    }
    if (has("overtaken")) {
        std::thread([] { std::exit(STATUS); }).detach();
        clients[0]->join();
        return 1;
    }
    if (has("joined")) {
        uv_async_send(&stop);
        loop_thread->join();
        began = std::chrono::steady_clock::now();
        std::atexit(
            [] { say(std::chrono::steady_clock::now() - began < WAIT ? "at once" : "late"); });
    }
    if (has("signal")) {
        signal(SIGALRM, [](int) { std::exit(STATUS); });
        alarm(1);
        keep_submitting();
    }
    while (has("wait")) {
        pause();
    }
    return STATUS;
}

} /* namespace */

// NOLINTNEXTLINE(bugprone-exception-escape): an exception is to end the process as in any program.
int main(int argc, char **argv)
{
    static rguard_peer peers[3];
    static rguard_engine engine{};
    rguard_replica_options o{};
    char why[512] = "";
    words = argv[1];
    say("main begins");
    std::printf("flushed\n");
    for (int i = 3; i < argc; i++) {
        peers[o.n_peers] = {o.n_peers + 1, argv[i]};
        o.n_peers++;
    }
    engine.size = sizeof engine;
    engine.apply = apply;
    engine.view_open = view_open;
    engine.view_write = view_write;
    engine.view_close = view_close;
    engine.load = load;
    o.size = sizeof o;
    o.engine = &engine;
    o.dir = argv[2];
    o.id = std::strtoull(argv[2], nullptr, 10);
    o.peers = peers;
    o.address = peers[o.id - 1].address;
    o.election_ms = o.n_peers > 1 ? 500 : 200;
    o.heartbeat_ms = 20;
    o.snapshot_threshold = has("rarely") ? 1000000 : 20;
    o.key_file = has("key") ? "key" : nullptr;
    o.watch = has("watch");
    o.policy = has("restart") ? RGUARD_POLICY_RESTART : RGUARD_POLICY_ABORT;
    o.log = rguard_log_stderr;
    o.event = on_event;

    if (has("close")) {
        after_the_engine.run = has("replica") ? close_replica : close_service;
    }
    if (has("pool")) {
        after_the_engine.run = join_clients;
    }
    if (has("replica") || has("shared")) {
        loop_thread = new std::thread(open_replica, o);
    } else if (rguard_service_open(&o, &service, why, sizeof why) != 0) {
        errx(1, "%s", why);
    }
    if (has("goodbye")) {
        std::atexit(submit_goodbye);
    }
    /* These handlers run in the opposite order. */
    const std::pair<const char *, void (*)()> handlers[] = {{"drains", drain},
                                                            {"spins", spin},
                                                            {"floods", flood},
                                                            {"saves", save},
                                                            {"due", make_snapshot_due}};
    for (const auto &handler : handlers) {
        if (has(handler.first)) {
            std::atexit(handler.second);
        }
    }
    if (has("show")) {
        return rguard_query(service, nullptr, 0, 0, show_goodbyes, nullptr);
    }
    while (has("shared") && __atomic_load_n(&service, __ATOMIC_SEQ_CST) == nullptr) {
        usleep(1000);
    }
    for (std::thread *&client : clients) {
        client = has("replica") ? nullptr : new std::thread(keep_submitting);
    }
    return end();
}
