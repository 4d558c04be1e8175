/* SPDX-License-Identifier: Apache-2.0 */
/* A tiny replicated map in C++: on one node, then on three in one process.
 *
 *     make && cd examples/cpp
 *     g++ -std=c++17 -I../../build/include map.cpp -o map \
 *         -L../../build -Wl,-rpath,$PWD/../../build -lraftguard -luv
 *     ./map DIR 9001 9002 9003                 ports of 127.0.0.1; DIR keeps the map for the next time
 * The top of raftguard.hpp explains what differs from C. */
#include "raftguard.hpp"

#include <array>
#include <cstdio>
#include <deque>
#include <filesystem>
#include <vector>

/* The state machine. It lies in guarded memory, so it has no pointers and no std::string. */
struct map
{
    struct entry
    {
        char key[16], value[48]; /* Both end with a zero byte. */
    } entries[64];

    /* Returns the entry of @key, or else the first free one, or else nullptr. */
    constexpr const entry *find(std::string_view key) const noexcept
    {
        for (const entry &e : entries) {
            if (e.key[0] == '\0' || key == e.key) {
                return &e;
            }
        }
        return nullptr;
    }

    /* Applies "key=value". Returns the entry, or nullptr if the pair does not fit. */
    constexpr entry *apply(std::string_view command) noexcept
    {
        std::size_t equals = command.find('=');
        const entry *found = find(command.substr(0, equals));
        if (found == nullptr || equals == 0 || equals >= sizeof entry::key ||
            command.size() - equals > sizeof entry::value) {
            return nullptr;
        }
        entry &e = raftguard::touch(entries[found - entries]) = {};
        for (std::size_t i = 0; i < command.size(); i++) {
            if (i != equals) {
                (i < equals ? e.key[i] : e.value[i - equals - 1]) = command[i];
            }
        }
        return &e;
    }
};

/* Shows a window without a replica. The write past the end is stopped, and the writes before it
 * are undone. */
void overrun()
{
    raftguard::trap trap;
    raftguard::arena memory("text", 1 << 16);
    raftguard::window window(memory);
    auto &text = *memory.make<std::array<char, 16>>();
    try {
        window.run(1, 1, [&text]() noexcept {
            raftguard::touch(text).fill('x');
            *static_cast<volatile char *>(text.end()) = 'x';
            return true;
        });
    } catch (const raftguard::violation &v) {
        std::printf("%s\nundone: %s\n", v.what(), text[0] == '\0' ? "yes" : "no");
    }
}

struct node
{
    explicit node(const rguard_replica_options &options) : replica(options, state.get())
    {
        replica.start();
    }
    raftguard::engine<map> state{"map"};
    raftguard::replica replica;
};

/* Asks one node after the other until one says yes, which only a leader does. A command whose
 * leader was lost may be carried out twice: that makes no difference to this map. */
template <class Question>
void ask(std::deque<node> &nodes, Question question)
{
    enum { no, awaited, yes } answer = no;
    auto done = [&answer](std::error_code status, auto...) noexcept { answer = status ? no : yes; };
    for (; answer != yes; uv_run(uv_default_loop(), UV_RUN_ONCE)) {
        for (node &n : nodes) {
            if (answer == no) {
                answer = awaited;
                answer = question(n.replica, done) ? no : answer;
            }
        }
    }
}

void play(const std::string &dir, const std::vector<std::string> &addresses)
{
    std::vector<rguard_peer> peers;
    for (const std::string &address : addresses) {
        peers.push_back({peers.size() + 1, address.c_str()});
    }
    auto options = raftguard::sized<rguard_replica_options>();
    options.loop = uv_default_loop();
    options.peers = peers.data();
    options.n_peers = peers.size();
    options.policy = RGUARD_POLICY_REWIND;
    std::deque<std::string> dirs; /* nothing in a deque moves when it grows */
    std::deque<node> nodes;
    for (const rguard_peer &self : peers) {
        options.id = self.id;
        options.address = self.address;
        options.dir = dirs.emplace_back(dir + "/" + std::to_string(self.id)).c_str();
        std::filesystem::create_directories(options.dir);
        nodes.emplace_back(options);
    }
    for (const char *command : {"colour=blue", "size=small", "colour=green"}) {
        ask(nodes, [&](auto &leader, auto done) { return leader.propose(command, done); });
    }
    ask(nodes, [](auto &leader, auto done) { return leader.read(done); });
    for (std::size_t i = 0; i < nodes.size(); i++) {
        const auto &state = nodes[i].state;
        while (state->find("colour")->value != std::string_view("green")) { /* Followers lag. */
            uv_run(options.loop, UV_RUN_ONCE);
        }
        std::printf("node %zu of %zu: colour %s, size %s\n", i + 1, nodes.size(),
                    state->find("colour")->value, state->find("size")->value);
    }
}

int main(int argc, char **argv)
{
    if (argc != 5) {
        return std::fputs("usage: map DIR PORT PORT PORT\n", stderr), 64;
    }
    std::vector<std::string> addresses;
    for (int i = 2; i < argc; i++) {
        addresses.push_back(std::string("127.0.0.1:") + argv[i]);
    }
    try {
        overrun();
        play(argv[1] + std::string("/one"), {addresses[0]});
        play(argv[1] + std::string("/three"), addresses);
    } catch (const std::exception &e) {
        std::fprintf(stderr, "map: %s\n", e.what());
        return 1;
    }
}
