/* SPDX-License-Identifier: Apache-2.0 */
/* A replicated std::map on the guarded heap, with a thread for each client. After `make install`:
 *
 *     c++ -std=c++23 -g -O2 map.cpp $(pkg-config --cflags --libs raftguard raftguard-heap) -o map
 *     for i in 1 2 3; do ./map data$i $i 720$i 127.0.0.1:710{1,2,3} & done
 *     echo 'SET colour green' | nc -N 127.0.0.1 7202
 *
 * Any node takes the lines "SET key text", "APPEND key text" and "GET key". */
#include <raftguard/raftguard.hpp>

#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/stat.h>
#include <unistd.h>

#include <charconv>
#include <cstdio>
#include <filesystem>
#include <map>
#include <thread>
#include <vector>

/* Removes and returns the part of @text before the first @separator. */
static std::string_view take(std::string_view &text, char separator)
{
    const std::string_view head = text.substr(0, text.find(separator));
    text.remove_prefix(std::min(head.size() + 1, text.size()));
    return head;
}

/* ---- the engine ------------------------------------------------------------------------------ */

class map
{
  public:
    std::string apply(std::string_view command)
    {
        const std::string_view verb = take(command, ' '), key = take(command, ' ');
        if ((verb != "SET" && verb != "APPEND") || key.empty()) {
            return "ERR usage: SET key text, APPEND key text, GET key";
        }
        const auto [pair, is_new] = pairs.try_emplace(std::string(key));
        std::string &value = pair->second;
        sum -= is_new ? 0 : hash(key, value);
        value.erase(verb == "SET" ? 0 : value.size()).append(command);
        sum += hash(key, value);
        return "OK " + std::to_string(value.size());
    }

    std::string query(std::string_view key) const
    {
        const auto pair = pairs.find(key);
        return pair != pairs.end() ? "OK " + pair->second : "NONE";
    }

    std::uint64_t digest() const
    {
        return sum;
    }

    /* A snapshot is the commands that make the map. */
    std::string snapshot() const
    {
        std::string lines;
        for (const auto &[key, value] : pairs) {
            lines.append("SET ").append(key).append(" ").append(value).append("\n");
        }
        return lines;
    }

    static map restore(std::string_view lines)
    {
        map restored;
        while (!lines.empty()) {
            if (!restored.apply(take(lines, '\n')).starts_with("OK")) {
                throw std::invalid_argument("not a snapshot of a map");
            }
        }
        return restored;
    }

  private:
    /* This is FNV-1a. std::hash may differ between two builds, and so between replicas. */
    static std::uint64_t hash(std::string_view key, std::string_view value)
    {
        std::uint64_t h = 0xcbf29ce484222325;
        for (const std::string_view part : {key, std::string_view(" "), value}) {
            for (const unsigned char byte : part) {
                h = (h ^ byte) * 0x100000001b3;
            }
        }
        return h;
    }

    std::map<std::string, std::string, std::less<>> pairs;
    std::uint64_t sum = 0;
};

/* ---- the server ------------------------------------------------------------------------------ */

constexpr std::size_t max_line = 1 << 20;

static std::string respond(raftguard::service<map> &service, std::string_view line)
{
    try {
        return (line.starts_with("GET ") ? service.query(line.substr(4)) : service.submit(line))
            .get();
    } catch (const raftguard::outcome_unknown &) {
        return "UNKNOWN whether it was applied";
    } catch (const std::system_error &e) {
        return std::string("ERR ") + e.what();
    }
}

static bool send_line(int client, std::string line)
{
    line += '\n';
    return send(client, line.data(), line.size(), MSG_NOSIGNAL) ==
           static_cast<ssize_t>(line.size());
}

static void serve(raftguard::service<map> &service, int client)
{
    std::string input;
    char bytes[16384];
    for (bool open = true; open;) {
        if (const std::size_t end = input.find('\n'); end < max_line) {
            const bool crlf = end > 0 && input[end - 1] == '\r';
            open = send_line(client, respond(service, {input.data(), end - crlf}));
            input.erase(0, end + 1);
        } else if (const ssize_t n =
                       input.size() < max_line ? read(client, bytes, sizeof bytes) : 0;
                   n > 0) {
            input.append(bytes, n);
        } else {
            open = false;
        }
    }
    if (!input.empty()) {
        send_line(client, "ERR a line must end within 1 MiB");
    }
    close(client);
}

/* There are no passwords, so only this machine's clients are served. */
static int listen_at(std::uint16_t port)
{
    const sockaddr_in at{AF_INET, htons(port), {htonl(INADDR_LOOPBACK)}, {}};
    const int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0), on = 1;
    if (fd < 0 || setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on) != 0 ||
        setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) != 0 ||
        bind(fd, reinterpret_cast<const sockaddr *>(&at), sizeof at) != 0 ||
        listen(fd, SOMAXCONN) != 0) {
        throw std::system_error(errno, std::generic_category(), "the port for clients");
    }
    return fd;
}

[[noreturn]] static void accept_clients(raftguard::service<map> &service, int listener)
{
    for (;;) {
        const int client = accept4(listener, nullptr, nullptr, SOCK_CLOEXEC);
        try {
            if (client < 0) {
                throw std::system_error(errno, std::generic_category());
            }
            std::thread(serve, std::ref(service), client).detach();
        } catch (const std::exception &e) {
            std::fprintf(stderr, "map: a client cannot be served: %s\n", e.what());
            close(client);
            std::this_thread::sleep_for(std::chrono::milliseconds(100));
        }
    }
}

/* Returns 0 if @text is no number of 16 bits. */
static std::uint16_t number(std::string_view text)
{
    std::uint16_t n = 0;
    const char *begin = text.data(), *end = begin + text.size();
    return std::from_chars(begin, end, n).ptr == end ? n : 0;
}

int main(int argc, char **argv)
try {
    std::vector<rguard_peer> peers;
    for (int i = 4; i < argc; i++) {
        peers.push_back({peers.size() + 1, argv[i]});
    }
    const std::size_t id = argc > 4 ? number(argv[2]) : 0;
    if (id == 0 || id > peers.size() || number(argv[3]) == 0) {
        std::fputs("usage: map DIR ID CLIENT_PORT ADDRESS_OF_1 [ADDRESS_OF_2 ...]\n", stderr);
        return 64;
    }
    rguard_replica_options options{};
    options.dir = argv[1];
    options.id = id;
    options.address = peers[id - 1].address;
    options.peers = peers.data();
    options.n_peers = peers.size();
    options.log = rguard_log_stderr;
    options.watch = true; /* A leader then hands over even when a signal ends it. */
    const int listener = listen_at(number(argv[3]));
    umask(077); /* The data is for this user alone. */
    std::filesystem::create_directories(options.dir);
    raftguard::service<map> service(options);
    accept_clients(service, listener);
} catch (const std::exception &e) {
    std::fprintf(stderr, "map: %s\n", e.what());
    return 1;
}
