/* SPDX-License-Identifier: Apache-2.0 */
/* A replicated RocksDB. Any node takes the lines "SET key value [key value ...]" and "GET key".
 *
 *     c++ -std=c++17 -g -O2 server.cpp store.cpp $(pkg-config --cflags --libs raftguard raftguard-heap) -lrocksdb -o server */
#include "store.hpp"

#include <raftguard/service.h>

#include <err.h>
#include <netinet/in.h>
#include <unistd.h>
#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <system_error>
#include <thread>

namespace {

const uint32_t TIMEOUT_MS = 10000;
rguard_service *service;

/* ---- the clients ----------------------------------------------------------------------------- */

int get(void *value, const void *key, size_t len)
{
    return store::get({static_cast<const char *>(key), len},
                      *static_cast<std::optional<std::string> *>(value));
}

std::string answer(std::string_view line)
{
    const std::string_view verb = line.substr(0, 4), rest = line.substr(verb.size());
    std::optional<std::string> value;
    int rv = -EINVAL;
    if (verb == "SET " && store::words_of(rest).size() % 2 == 0) {
        rv = rguard_submit(service, rest.data(), rest.size(), TIMEOUT_MS, nullptr, nullptr);
    } else if (verb == "GET " && rest.find(' ') == rest.npos) {
        rv = rguard_query(service, rest.data(), rest.size(), TIMEOUT_MS, get, &value);
    }
    if (rv != 0) {
        return std::string("ERR ") + rguard_strerror(rv);
    }
    return value ? "OK " + *value : "OK";
}

/* A thread serves each client. A line that the end of the connection has cut short is dropped. */
void serve(FILE *client)
{
    char *line = nullptr;
    size_t capacity = 0;
    while (getline(&line, &capacity, client) > 0 && std::strchr(line, '\n') != nullptr) {
        const std::string reply = answer({line, std::strcspn(line, "\r\n")}) + '\n';
        if (send(fileno(client), reply.data(), reply.size(), MSG_NOSIGNAL) < 0) {
            break;
        }
    }
    std::free(line);
    std::fclose(client);
}

void accept_client(int listener)
{
    const int fd = accept4(listener, nullptr, nullptr, SOCK_CLOEXEC);
    if (fd < 0) {
        return;
    }
    FILE *client = fdopen(fd, "r");
    if (client == nullptr) {
        close(fd);
        return;
    }
    try {
        std::thread(serve, client).detach();
    } catch (const std::system_error &) {
        std::fclose(client);
    }
}

/* ---- the start ------------------------------------------------------------------------------- */

int listen_on(uint16_t port)
{
    const sockaddr_in address = {AF_INET, htons(port), {htonl(INADDR_LOOPBACK)}, {}};
    const int on = 1;
    const int listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    if (bind(listener, reinterpret_cast<const sockaddr *>(&address), sizeof address) != 0 ||
        listen(listener, 128) != 0) {
        err(1, "port %d", port);
    }
    return listener;
}

void open_service(const char *directory, uint64_t id, const std::vector<rguard_peer> &peers)
{
    store::set_directory(directory);
    rguard_replica_options options = {};
    options.size = sizeof options;
    options.defaults = RGUARD_DEFAULTS_0_6;
    options.dir = directory;
    options.id = id;
    options.address = peers[id - 1].address;
    options.peers = peers.data();
    options.n_peers = peers.size();
    options.engine = store::engine();
    options.watch = true;
    char why[512];
    if (rguard_service_open(&options, &service, why, sizeof why) != 0) {
        errx(1, "%s", why);
    }
}

}  // namespace

int main(int argc, char **argv)
{
    std::vector<rguard_peer> peers;
    for (int i = 4; i < argc; i++) {
        peers.push_back({peers.size() + 1, argv[i]});
    }
    const uint64_t id = peers.empty() ? 0 : std::strtoull(argv[2], nullptr, 10);
    const long port = peers.empty() ? 0 : std::strtol(argv[3], nullptr, 10);
    if (id == 0 || id > peers.size() || port < 1 || port > 65535) {
        errx(64, "usage: server DIR ID CLIENT_PORT ADDRESS_OF_1 [ADDRESS_OF_2 ...]");
    }
    const int listener = listen_on(static_cast<uint16_t>(port));
    open_service(argv[1], id, peers);
    for (;;) {
        accept_client(listener);
    }
}
