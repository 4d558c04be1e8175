/* SPDX-License-Identifier: Apache-2.0 */
/* A lock service with compare-and-swap, leases that expire, and watches that can resume. Its requests
 * are in docs/guide/leases.md. After `make install`, these commands build the node and its test node:
 *
 *     c++ -std=c++17 -g -O2 server.cpp $(pkg-config --cflags --libs raftguard-main raftguard-heap) -o locks
 *     c++ -std=c++17 -g -O2 server.cpp $(pkg-config --cflags --libs raftguard-test-node raftguard-heap libmicrohttpd) -o locks-test
 *
 * It has a thread for each client, and neither passwords nor encryption for them. */
#include <raftguard/main.hpp>

#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "expiry.hpp"
#include "store.hpp"

using namespace std::chrono_literals;
using locks::service;
using locks::store;

/* ---- clients --------------------------------------------------------------------------------- */

constexpr std::size_t max_line = 4096;

static bool send_text(int client, const std::string &text)
{
    return send(client, text.data(), text.size(), MSG_NOSIGNAL) ==
           static_cast<ssize_t>(text.size());
}

/* A watch ends when its client closes the connection, or its own half of it. */
static bool has_left(int client)
{
    pollfd p{client, POLLRDHUP, 0};
    return poll(&p, 1, 0) > 0;
}

/* Sends the changes after the revision @after whose keys have this @prefix. Each comes from a
 * linearizable read, so none can be undone. Loading a snapshot wakes nobody, so the wait has a limit. */
static void watch(const service &cluster, int client, std::uint64_t after, std::string_view prefix)
{
    std::uint64_t seen = locks::watchers().wait(0, 0ms);
    do {
        std::string lines;
        const auto body = [after](const store &s) { return s.changes_after(after); };
        for (const std::string &change : cluster.read("WATCH " + std::to_string(after), body)) {
            after++;
            if (locks::split(change).at(2).rfind(prefix, 0) == 0) {
                lines += change + "\n";
            }
        }
        if (!send_text(client, lines)) {
            return;
        }
        seen = locks::watchers().wait(seen, 1s);
    } while (!has_left(client));
}

/* Answers one request. Returns false if the connection is to end, as it does after a watch. */
static bool respond(const service &cluster, int client, std::string_view line)
{
    const locks::words w = locks::split(line);
    const std::string_view verb = w.empty() ? "" : w[0];
    const auto after =
        verb == "WATCH" && (w.size() == 2 || w.size() == 3) ? locks::number(w[1]) : std::nullopt;
    std::string reply;
    try {
        if (after) {
            watch(cluster, client, *after, w.size() == 3 ? w[2] : "");
            return false;
        }
        if (verb == "GET" && w.size() == 2) {
            reply = cluster.read(line, [&](const store &s) { return s.get(w[1]); });
        } else if (verb == "LIST" && w.size() <= 2) {
            reply = cluster.read(line,
                                 [&](const store &s) { return s.list(w.size() == 2 ? w[1] : ""); });
        } else {
            reply = cluster.submit(line).get();
        }
    } catch (const raftguard::outcome_unknown &) {
        reply = "UNKNOWN whether it was applied";
    } catch (const std::exception &e) {
        reply = std::string("ERR ") + e.what();
    }
    return send_text(client, reply + "\n") && !after;
}

static void talk(service cluster, int client)
{
    const int on = 1;
    setsockopt(client, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    std::string input;
    char bytes[max_line];
    for (bool open = true; open;) {
        if (const std::size_t end = input.find('\n'); end < max_line) {
            open = respond(cluster, client, {input.data(), end});
            input.erase(0, end + 1);
        } else if (const ssize_t n =
                       input.size() < max_line ? read(client, bytes, sizeof bytes) : 0;
                   n > 0) {
            input.append(bytes, n);
        } else {
            open = false;
            send_text(client, input.empty() ? "" : "ERR a line must end within 4 KiB\n");
        }
    }
    close(client);
}

static bool start_talk(const service &cluster, int client)
try {
    std::thread(talk, cluster, client).detach();
    return true;
} catch (const std::system_error &) {
    return false;
}

static void serve(service cluster, int listener)
{
    std::thread(locks::expiry::run, cluster).detach();
    for (int fd;
         (fd = accept4(listener, nullptr, nullptr, SOCK_CLOEXEC)) >= 0 || errno != EINVAL;) {
        if (fd < 0 || !rguard_client_fits(fd) || !start_talk(cluster, fd)) {
            close(fd);
            std::this_thread::sleep_for(10ms); /* Descriptors or memory have run out for now. */
        }
    }
}

/* ---- the test tools -------------------------------------------------------------------------- */

/* Four commands in a row take a lease, take a lock with it, write a key, and revoke the lease. */
static std::string command(std::uint64_t n)
{
    const std::string id = std::to_string(n / 4 + 1);
    const std::string steps[] = {"GRANT 1000", "CAS lock" + id + " 0 " + id + " held",
                                 "CAS key" + id + " 0 0 written", "REVOKE " + id};
    return steps[n % 4];
}

static bool check(const store &s, std::uint64_t n, std::uint64_t count)
{
    const std::uint64_t id = n / 4 + 1, steps = count - n / 4 * 4;
    const auto has = [&](const char *name) { return s.get(name + std::to_string(id)) != "NONE"; };
    return (s.leases().count(id) > 0) == (steps < 4) && has("lock") == (steps == 2 || steps == 3) &&
           has("key") == (steps >= 3);
}

int main(int argc, char **argv)
{
    store engine;
    raftguard::program<store> program(engine, RGUARD_DEFAULTS_0_9);
    program.serve = serve;
    program.command = command;
    program.check = check;
    return program.run(argc, argv);
}
