/* SPDX-License-Identifier: Apache-2.0 */
/* This file replicates the store of sessions.hpp. Any node takes the lines "PUT name ms field value",
 * "DROP name", "GET name" and "COMPACT". Linked with the test library, it is a node for the test tools.
 *
 *     c++ -std=c++23 -g -O2 server.cpp $(pkg-config --cflags --libs raftguard-main raftguard-heap raftguard-rocksdb) -o server */
#include "sessions.hpp"

#include <raftguard/rocksdb_db.hpp>

#include <sys/socket.h>
#include <unistd.h>
#include <cinttypes>
#include <system_error>
#include <thread>

namespace rocks = raftguard::rocks;

namespace {

const uint32_t TIMEOUT_MS = 10000;
const size_t MAX_LINE = 64 << 10;
const rocks::Store store;

/* The threads of clients and of RocksDB may use this during exit(), so it is never freed. */
const Sessions *sessions;

/* ---- commands, queries and garbage ----------------------------------------------------------- */

void apply(rocks::Transaction &t, std::string_view command)
{
    std::istringstream words{std::string(command)};
    std::string verb, name, field, value;
    int32_t ms = 0;
    const int64_t now = t.time_ms();
    t.result = "OK " + std::to_string(now);
    /* A status may be ignored here, because an error of RocksDB fails the command anyway. */
    if (words >> verb >> name && verb == "DROP" && words.eof()) {
        sessions->drop(name);
    } else if (verb == "PUT" && words >> ms >> field >> value && words.eof()) {
        sessions->put(name, field, value, now, now + ms, t.index());
    } else {
        t.result = "ERR no such command";
    }
}

bool is_garbage(rocks::Reader &state, std::string_view key, std::string_view, size_t)
{
    return sessions->is_garbage(std::string(key), state.time_ms());
}

std::string answer(rguard_service *service, const std::string &line)
{
    if (line == "COMPACT") {
        const rocksdb::Status heads = sessions->db.CompactRange({}, sessions->heads, {}, {});
        const rocksdb::Status fields = sessions->db.CompactRange({}, sessions->fields, {}, {});
        return heads.ok() && fields.ok() ? "OK" : "ERR " + (heads.ok() ? fields : heads).ToString();
    }
    std::string reply;
    const auto get = [&](rocks::Reader &r) {
        reply = "OK " + std::to_string(r.time_ms()) + sessions->get(line.substr(4), r.time_ms());
    };
    const int rv = line.starts_with("GET ") ? store.query(service, line, TIMEOUT_MS, get)
                                            : store.submit(service, line, TIMEOUT_MS, reply);
    return rv == 0 ? reply : std::string("ERR ") + rguard_strerror(rv);
}

/* ---- the clients ----------------------------------------------------------------------------- */

/* Answers each line, until the connection ends or a line is too long. */
void talk(rguard_service *service, int fd)
{
    std::string lines;
    char bytes[4096];
    for (ssize_t n; lines.size() < MAX_LINE && (n = recv(fd, bytes, sizeof bytes, 0)) > 0;) {
        lines.append(bytes, static_cast<size_t>(n));
        for (size_t end; (end = lines.find('\n')) != lines.npos; lines.erase(0, end + 1)) {
            const std::string line = lines.substr(0, lines.find_first_of("\r\n"));
            const std::string reply = answer(service, line) + '\n';
            send(fd, reply.data(), reply.size(), MSG_NOSIGNAL);
        }
    }
    close(fd);
}

bool start_thread(rguard_service *service, int fd)
{
    try {
        std::thread(talk, service, fd).detach();
        return true;
    } catch (const std::system_error &) {
        return false;
    }
}

int serve(void *, rguard_service *service, int listener)
{
    for (int fd;
         (fd = accept4(listener, nullptr, nullptr, SOCK_CLOEXEC)) >= 0 || errno != EINVAL;) {
        if (!rguard_client_fits(fd) || !start_thread(service, fd)) {
            close(fd);
            usleep(10000); /* Descriptors, memory or threads have run out for now. */
        }
    }
    return 0;
}

/* ---- the test -------------------------------------------------------------------------------- */

/* Each command opens a session of its own, for a day. */
size_t command(void *, uint64_t n, void *buf, size_t cap)
{
    return static_cast<size_t>(
        std::snprintf(static_cast<char *>(buf), cap, "PUT s%" PRIu64 " 86400000 n %" PRIu64, n, n));
}

bool check(void *, uint64_t n, uint64_t count)
{
    std::string found, next;
    const int rv = store.read([&](rocks::Reader &r) {
        found = sessions->get("s" + std::to_string(n), r.time_ms());
        next = sessions->get("s" + std::to_string(count), r.time_ms());
    });
    if (rv == RGUARD_ECORRUPT) {
        std::abort(); /* A check cannot return an error. The replica restarts, and rebuilds. */
    }
    return rv == 0 && found == " n " + std::to_string(n) && next.empty();
}

/* ---- the node -------------------------------------------------------------------------------- */

const char *take_options(void *, const char *text)
{
    for (auto &family : store.setup.families) {
        const rocksdb::ColumnFamilyOptions before = family.options;
        if (!GetColumnFamilyOptionsFromString(rocksdb::ConfigOptions(), before, text,
                                              &family.options)
                 .ok()) {
            return "RocksDB has no such options of a family";
        }
    }
    return nullptr;
}

const rguard_flag FLAGS[] = {{"rocksdb", "OPTIONS",
                              "options of both families, such as 'write_buffer_size=8388608'",
                              take_options}};

}  // namespace

int main(int argc, char **argv)
{
    store.setup.families.emplace_back("fields", rocks::family_options());
    store.setup.apply = apply;
    store.setup.has_time = true;
    store.setup.is_garbage = is_garbage;
    rocks::DB &db = *new rocks::DB(store);
    sessions = new Sessions{db, db.family(0), db.family(1)};

    rguard_program program = store.program();
    program.serve = serve;
    program.command = command;
    program.check = check;
    program.flags = FLAGS;
    program.n_flags = std::size(FLAGS);
    return rguard_main(&program, argc, argv);
}
