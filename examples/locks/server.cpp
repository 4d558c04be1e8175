/* SPDX-License-Identifier: Apache-2.0 */
/* A lock service with compare-and-swap, leases that expire, and watches that can resume. Its requests
 * are in docs/guide/leases.md. After `make install`, these commands build the node and its test node:
 *
 *     c++ -std=c++23 -g -O2 server.cpp $(pkg-config --cflags --libs raftguard-main raftguard-heap) -o locks
 *     c++ -std=c++23 -g -O2 server.cpp $(pkg-config --cflags --libs raftguard-test-node raftguard-heap libmicrohttpd) -o locks-test
 *
 * It has a thread for each client, and neither passwords nor encryption for them. */
#include <raftguard/main.hpp>

#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "expiry.hpp"
#include "feed.hpp"
#include "restore.hpp"

using namespace std::chrono_literals;
using locks::service;
using locks::store;

/* ---- clients --------------------------------------------------------------------------------- */

constexpr std::size_t max_line = 4096;

/* This is never destroyed, because its thread still runs while the process exits. */
static locks::feed &feed = *new locks::feed;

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

/* Sends the lines of @watcher until the client leaves. It throws the error that ends the watch. */
static void watch(int client, const std::shared_ptr<locks::watcher> &watcher)
{
    feed.add(watcher);
    while (send_text(client, watcher->take()) && !has_left(client)) {
    }
}

/* Answers one request. Returns false if the connection is to end, as it does after a watch. */
static bool respond(const service &cluster, int client, std::string_view line)
{
    const locks::words w = locks::split(line);
    const std::string_view verb = w.empty() ? "" : w[0];
    const bool is_watch = (verb == "WATCH" || verb == "FOLLOW") && (w.size() == 2 || w.size() == 3);
    const auto after = is_watch ? locks::number(w[1]) : std::nullopt;
    std::string reply;
    try {
        if (after) {
            locks::refuse_if_restored(cluster);
            const std::string_view prefix = w.size() == 3 ? w[2] : "";
            watch(client, std::make_shared<locks::watcher>(*after, prefix, verb == "FOLLOW"));
            return false;
        }
        if (verb == "GET" && w.size() == 2) {
            reply = cluster.read(line, [&](const store &s) { return s.get(w[1]); });
        } else if (verb == "LIST" && w.size() <= 2) {
            reply = cluster.read(line,
                                 [&](const store &s) { return s.list(w.size() == 2 ? w[1] : ""); });
        } else if (verb == "RAISE" && w.size() == 3) {
            reply = locks::raise(cluster, std::string(w[1]) + " " + std::string(w[2]));
        } else {
            locks::refuse_if_restored(cluster);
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
    std::thread(locks::upgrade, cluster).detach();
    std::thread(&locks::feed::run, &feed, cluster).detach();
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
    return s.leases().contains(id) == (steps < 4) && has("lock") == (steps == 2 || steps == 3) &&
           has("key") == (steps >= 3);
}

int main(int argc, char **argv)
{
    store engine;
    raftguard::program<store> program(engine);
    program.serve = serve;
    program.command = command;
    program.check = check;
    return program.run(argc, argv);
}
