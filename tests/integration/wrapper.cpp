/* SPDX-License-Identifier: Apache-2.0 */
/* Checks what raftlog/bindings/cpp/raftguard.hpp promises beyond the example. usage: wrapper ADDRESS ADDRESS */
#include <raftguard/raftguard.hpp>

#include <atomic>
#include <cassert>
#include <cstdio>
#include <ctime>
#include <filesystem>
#include <thread>
#include <vector>

using std::filesystem::create_directory;

/* Each of the two bugs strikes once, and leaves a folder as its mark. */
struct counter
{
    std::unique_ptr<int> apply(std::string_view command)
    {
        if (command == "throw" && create_directory("thrown")) {
            throw std::runtime_error("a bug");
        }
        if (command == "overrun" && create_directory("overrun")) {
            std::vector<char> block(20);
            static_cast<volatile char *>(block.data())[block.size()] = 1;
        }
        return std::make_unique<int>(n += command.empty());
    }
    int query(std::string_view question) const
    {
        return question.empty() ? n : throw std::out_of_range("no such question");
    }
    std::uint64_t digest() const
    {
        return n;
    }
    std::string snapshot() const
    {
        return std::string(n, 'x');
    }
    static counter restore(std::string_view bytes)
    {
        if (failures > 0) {
            failures--;
            fail();
        }
        return refuses ? throw 0 : counter{false, static_cast<int>(bytes.size())};
    }
    /* The wrapper leaves these members alone, although an engine on disk has the same names. */
    void commit()
    {
    }
    void rollback()
    {
        std::abort();
    }
    template <class Archive>
    void load(Archive &)
    {
    }
    bool durable = false;
    static constexpr std::uint64_t engine_version = 1;
    int n = 0;
    static inline bool refuses = false;
    /* So many more calls of restore() throw what fail() does. */
    static inline std::atomic<int> failures;
    static inline void (*fail)();
};

using service = raftguard::service<counter>;

template <class Error, class Body>
static bool throws(Body body)
{
    try {
        body();
    } catch (const Error &) {
        return true;
    }
    return false;
}

static void take_snapshot(service &s)
{
    std::promise<int> taken;
    auto take = [](void *user, rguard_replica *rep) {
        return rguard_replica_snapshot(
            rep,
            [](void *p, int status, auto...) {
                static_cast<std::promise<int> *>(p)->set_value(status);
            },
            user);
    };
    assert(rguard_service_call(s.get(), take, &taken) == 0 && taken.get_future().get() == 0);
}

static int count_until_snapshot(service &&s)
{
    s.submit("throw").get();
    s.submit("overrun").get();
    assert(throws<std::out_of_range>([&] { s.query("?").get(); }));
    assert(throws<std::system_error>([&] { s.submit(std::string(9 << 20, 'x')).get(); }));
    assert(throws<std::system_error>([&] { s.submit_versioned(2, {}).get(); }));
    const auto refuse = [](auto) { throw std::out_of_range("no"); };
    assert(throws<std::out_of_range>([&] { s.call(refuse); }));
    const int n = *s.submit({}).get() + *s.submit_versioned(1, {}).get();
    take_snapshot(s);
    return n;
}

/* Opens both members of a cluster at once, and gives them to @body. */
template <class Body>
static void with_pair(rguard_replica_options options, Body body)
{
    options.snapshot_trailing = 1;
    options.election_ms = 200;
    options.heartbeat_ms = 20;
    rguard_replica_options other = options;
    create_directory(options.dir = "first");
    create_directory(other.dir = "second");
    other.id = 2;
    other.address = options.peers[1].address;
    auto opening = std::async(std::launch::async, [&] { return std::make_unique<service>(other); });
    service first(options);
    body(first, *opening.get());
}

/* All four snapshots of a cluster fail to load once, and its logs no longer begin at the first entry. */
static void outlast_exceptions(const rguard_replica_options &options)
{
    with_pair(options, [](service &first, service &second) {
        for (service *s : {&first, &second, &first, &second}) {
            s->submit({}).get();
            take_snapshot(*s);
        }
    });
    counter::fail = [] { throw raftguard::unsupported_format(); };
    counter::failures = 4;
    with_pair(options, [](service &first, service &) {
        assert(throws<std::system_error>([&] { first.query({}, std::chrono::seconds(1)).get(); }));
    });
    counter::fail = [] { throw std::runtime_error("not now"); };
    counter::failures = 4;
    with_pair(options, [](service &first, service &) {
        assert(first.query({}, std::chrono::seconds(30)).get() == 4);
    });
}

/* This engine counts the entries that have only a time. */
struct timed
{
    static constexpr std::uint64_t engine_flags = RGUARD_ENGINE_TIME, engine_stamp_bytes = 8,
                                   engine_version = 1, engine_stamp_version = 1;
    std::uint64_t ticks = 0;

    std::int64_t apply(std::string_view command)
    {
        ticks += command.data() == nullptr;
        return command.data() == nullptr ? -1 : rguard_command_time_ms();
    }
    std::uint64_t digest() const
    {
        return ticks;
    }
    std::string snapshot() const
    {
        return std::to_string(ticks);
    }
    static timed restore(std::string_view saved)
    {
        return {std::stoull(std::string(saved))};
    }
};

static void tell_the_time(rguard_replica_options options)
{
    timed other;
    assert(raftguard::engine_adapter(other).get()->stamp_bytes == 8);
    create_directory(options.dir = "timed");
    options.election_ms = 200;
    options.heartbeat_ms = 20;
    raftguard::service<timed> s(options);
    const std::int64_t before = std::time(nullptr) - 1;
    assert(s.submit({}).get() / 1000 >= before);
    assert(s.submit_versioned(1, {}).get() / 1000 >= before);
    while (s.read("", [](const timed &t) { return t.ticks; }) == 0) {
        std::this_thread::sleep_for(std::chrono::milliseconds(10));
    }
}

int main(int, char **argv) /* NOLINT(bugprone-exception-escape): an exception fails the test. */
{
    const rguard_peer peers[] = {{1, argv[1]}, {2, argv[2]}};
    rguard_replica_options options{};
    options.id = options.n_peers = 1;
    options.address = argv[1];
    options.peers = peers;
    options.log = rguard_log_stderr;
    create_directory(options.dir = "alone");
    assert(count_until_snapshot(service(options)) == 1 + 2);
    counter::refuses = true;
    /* The member replays its log, which is still whole. */
    assert(service(options).query({}).get() == 2);
    counter::refuses = false;
    assert(service(options).query({}).get() == 2);

    create_directory(options.dir = "constructed");
    assert(service(options, counter{true}).read("", [](const counter &c) { return c.durable; }));
    tell_the_time(options);

    options.n_peers = 2;
    outlast_exceptions(options);
    create_directory(options.dir = "leaderless");
    assert(throws<std::system_error>([&] { service(options).submit({}, {}).get(); }));
    auto orphan = service(options).submit({}, std::chrono::hours(1));
    assert(throws<std::system_error>([&] { orphan.get(); }));
    std::puts("as promised");
}
