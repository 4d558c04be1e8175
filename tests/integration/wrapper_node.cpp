/* SPDX-License-Identifier: Apache-2.0 */
/* This node of raftguard::program has a sum on disk, with views and concurrent queries, for
 * test_cpp_node.py. Its snapshots are files if the variable FILES is set, and otherwise streams. */
#include <raftguard/main.hpp>

#include <sys/socket.h>
#include <unistd.h>

#include <atomic>
#include <filesystem>
#include <fstream>
#include <thread>

namespace fs = std::filesystem;

struct record
{
    rguard_mark mark;
    std::uint64_t sum;
};

static void write_record(const fs::path &file, const record &r)
{
    std::ofstream out;
    out.exceptions(std::ios::failbit | std::ios::badbit);
    out.open(file.string() + ".new");
    out.write(reinterpret_cast<const char *>(&r), sizeof r);
    out.close();
    fs::rename(file.string() + ".new", file);
}

/* A missing file stands for the empty state. */
static record read_record(const fs::path &file)
{
    record r{};
    std::ifstream(file).read(reinterpret_cast<char *>(&r), sizeof r);
    return r;
}

struct stream_view
{
    std::uint64_t sum;
    void write(raftguard::snapshot_writer &out) const
    {
        out.write(std::to_string(sum));
    }
};

struct files_view
{
    std::uint64_t sum;
    void write_files(const fs::path &to) const
    {
        write_record(to / "sum", {{}, sum});
    }
};

/* The ledger can be neither moved nor copied. */
class ledger_base {
   public:
    static constexpr std::uint64_t engine_flags = RGUARD_ENGINE_CONCURRENT_QUERIES;

    std::string apply(std::uint64_t index, std::string_view command)
    {
        if (command == "throw") {
            throw std::runtime_error("a bug in apply\nforged");
        }
        if (command == "abort") {
            std::abort();
        }
        if (command == "corrupt" && fs::create_directory(dir.string() + ".reported")) {
            throw raftguard::corrupt_file("page 7\nforged");
        }
        applies++;
        uncommitted = sum + std::strtoull(std::string(command).c_str(), nullptr, 10);
        return std::to_string(command == "index" ? index : uncommitted);
    }
    void commit(const rguard_mark &mark)
    {
        write_record(dir / "ledger/sum", {mark, uncommitted});
        sum = uncommitted;
    }
    rguard_mark durable()
    {
        fs::create_directories(dir / "ledger");
        if (std::getenv("HAS_CONTENT") != nullptr) {
            throw std::system_error(ENOTEMPTY, std::generic_category(), "an old ledger");
        }
        const record r = read_record(dir / "ledger/sum");
        sum = uncommitted = r.sum;
        return r.mark;
    }
    std::uint64_t digest() const
    {
        return uncommitted;
    }
    void prepare_view()
    {
        prepared++;
    }
    void load(raftguard::snapshot_reader &in)
    {
        sum = uncommitted = sum_of(in);
        write_record(dir / "ledger/sum", {{}, sum});
        loads += sum > 0;
    }
    std::uint64_t digest_snapshot(raftguard::snapshot_reader &in) const
    {
        checked++;
        return sum_of(in);
    }

    fs::path dir;
    std::atomic<std::uint64_t> sum{0};
    /* These count the calls in this process. */
    mutable std::atomic<int> applies{0}, loads{0}, prepared{0}, checked{0}, waiting{0};

   private:
    static std::uint64_t sum_of(raftguard::snapshot_reader &in)
    {
        return in.dir() != nullptr ? read_record(fs::path(in.dir()) / "sum").sum
                                   : std::stoull("0" + in.read(in.left()));
    }

    std::uint64_t uncommitted = 0;
};

template <class View>
struct ledger : ledger_base
{
    View open_view(std::uint64_t) const
    {
        return {sum};
    }
};

/* Answers a read. The question "wait" is answered only when a command has changed the sum. */
static std::string look(const ledger_base &l, const std::string &question)
{
    if (question == "?wait") {
        const std::uint64_t before = l.sum;
        for (l.waiting++; l.sum == before;) {
            usleep(1000);
        }
    } else if (question == "?corrupt" && fs::create_directory(l.dir.string() + ".read")) {
        throw raftguard::corrupt_file("page 8\nforged");
    } else if (question == "?throw") {
        throw std::out_of_range("no such question");
    }
    return std::to_string(l.sum);
}

template <class Engine>
static std::string respond(raftguard::service_ref<Engine> service, const std::string &line)
try {
    if (line[0] == '?') {
        return service.read(line, [&](const Engine &e) { return look(e, line); });
    }
    if (line == "term") {
        return std::to_string(service.leader_term());
    }
    if (line.rfind("propose ", 0) == 0) {
        service.propose(std::stoull(line.substr(8)), "100").get();
        return "proposed";
    }
    return service.submit(line, std::chrono::seconds(30)).get();
} catch (const std::system_error &e) {
    return "error " + std::to_string(e.code().value());
} catch (const std::exception &e) {
    return e.what();
}

/* Each connection has one request. */
template <class Engine>
static void serve(raftguard::service_ref<Engine> service, int listener)
{
    if (rguard_flag_value("fail-serving") != nullptr) {
        throw std::runtime_error("no clients today");
    }
    for (int fd; (fd = accept4(listener, nullptr, nullptr, SOCK_CLOEXEC)) >= 0;) {
        std::thread([service, fd] {
            std::string line;
            for (char c; read(fd, &c, 1) == 1 && c != '\n';) {
                line += c;
            }
            dprintf(fd, "%s\n", respond(service, line).c_str());
            close(fd);
        }).detach();
    }
}

static std::string metrics(const ledger_base &l)
{
    std::string text = "# " + std::string(20000, 'x') + "\n"; /* The first buffer is smaller. */
    for (const auto &[name, count] : {std::pair("applies", &l.applies),
                                      {"loads", &l.loads},
                                      {"prepared", &l.prepared},
                                      {"checked", &l.checked},
                                      {"waiting", &l.waiting}}) {
        text += std::string("ledger_") + name + " " + std::to_string(*count) + "\n";
    }
    return text;
}

template <class Engine>
static int run(int argc, char **argv)
{
    Engine engine;
    raftguard::program<Engine> program(engine);
    program.flags = {{"fail-serving", nullptr, "lets serve() throw", nullptr},
                     {"other-engine", nullptr, "lets configure() change the engine", nullptr}};
    program.configure = [&](rguard_replica_options &options) {
        engine.dir = options.dir;
        options.snapshot_trailing = 1;
        if (rguard_flag_value("other-engine") != nullptr) {
            options.engine = nullptr;
        }
    };
    program.serve = serve<Engine>;
    program.metrics = metrics;
    program.reload = [] {
        if (std::getenv("RELOAD_THROWS") != nullptr) {
            throw std::runtime_error("a bug in a hook\nforged");
        }
        std::fputs("hook reload\n", stderr);
    };
    program.drain = [] { std::fputs("hook drain\n", stderr); };
    program.stop = [] { std::fputs("hook stop\n", stderr); };
    program.command = [](std::uint64_t n) { return std::to_string(n + 1); };
    program.check = [](const Engine &e, std::uint64_t, std::uint64_t count) {
        return e.sum == count * (count + 1) / 2;
    };
    return program.run(argc, argv);
}

int main(int argc, char **argv)
{
    return std::getenv("FILES") != nullptr ? run<ledger<files_view>>(argc, argv)
                                           : run<ledger<stream_view>>(argc, argv);
}
