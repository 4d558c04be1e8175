/* SPDX-License-Identifier: Apache-2.0 */
/* This program of test_rocksdb_adapter.py has three families: a plain one, one with a comparator of its
 * own, and one with blob files. A line is "W" for a command or "R" for a query, and then any steps of four
 * words. The answer is "OK" and what the steps have found. "-" stands for no bound, or no value.
 *
 *     get F KEY -      scan F FIRST END     back F FIRST END     two F FIRST END (stops after two pairs)
 *     put F KEY VALUE  erase F KEY -        cut F FIRST END      add F KEY NUMBER
 *     grow F FIRST END (writes during a scan)    spoil F KEY - (changes the value in RocksDB's memory)
 *     mangle F KEY - (changes the key there, whose value must be short)
 *     shuffle F KEY KEY (members differ in the order of writes)  slip F KEY ID (that member errs once)
 *     fill F FIRST COUNT (numbered keys with 1,000 random bytes)  clear F FIRST END (erases each key)
 *     count F FIRST END    skips F FIRST END (the tombstones before the first pair)
 *     pop F FIRST END (erases the first pair)    compact 0 - - (in a query, only on that member)
 *     time 0 - -       issue F - VALUE (puts it under the command's index, which it answers)
 *
 * A line with "V" is a command that needs the program's version.
 *
 * These variables change it:
 *
 *     OPTIONS, DB_OPTIONS   RocksDB's options for the first family, and for the database
 *     FAMILIES              how many families it has; with one, none of its code runs inside a write
 *     FOLDER                where the database lies
 *     TIME_VERSION          the program's version, with which commands begin to have a time
 *     AFTER_RESTORE         the steps of the command after a restore
 *     DEADLY_GARBAGE        if it is set, the program has a garbage function that crashes */
#include "rocksdb_families.hpp"

#include <raftguard/rocksdb.hpp>

#include <sys/socket.h>
#include <random>
#include <sstream>
#include <thread>

namespace {

namespace rocks = raftguard::rocks;
using std::string;
using std::string_view;

const rocks::Store store;

struct Step
{
    string verb, a, b;
    size_t family = 0;

    bool read_from(std::istream &words)
    {
        return bool(words >> verb >> family >> a >> b);
    }

    rocks::Range range() const
    {
        const auto bound = [](string_view word) {
            return word == "-" ? std::nullopt : std::optional(word);
        };
        return {bound(a), bound(b), verb == "back"};
    }
};

void look(rocks::Reader &reader, const Step &s, string &found)
{
    if (s.verb == "get") {
        found += " " + reader.get(s.a, s.family).value_or("-");
        return;
    }
    if (s.verb == "compact") {
        found += " " + std::to_string(store.compact());
        return;
    }
    if (s.verb == "time") {
        found += " " + std::to_string(reader.time_ms());
        return;
    }
    int count = 0;
    if (s.verb == "count" || s.verb == "skips") {
        const uint64_t &skipped = rocksdb::get_perf_context()->internal_delete_skipped_count;
        const uint64_t before = skipped;
        reader.scan(
            s.range(), [&](string_view, string_view) { return ++count > 0 && s.verb == "count"; },
            s.family);
        found +=
            " " + (s.verb == "count" ? std::to_string(count) : std::to_string(skipped - before));
        return;
    }
    const auto visit = [&](string_view key, string_view value) {
        if (s.verb == "spoil" || s.verb == "mangle") {
            /* In a memtable, the key is followed by 8 bytes of sequence and type, and the value's length. */
            *const_cast<char *>(value.data() - (s.verb == "mangle" ? 10 : 0)) ^= 1;
            return false;
        }
        found.append(" ").append(key).append("=").append(value);
        return s.verb != "two" || ++count < 2;
    };
    reader.scan(s.range(), visit, s.family);
}

void fill(rocks::Transaction &t, const Step &s)
{
    const unsigned long first = stoul(s.a);
    std::minstd_rand draw(first + 1);
    for (unsigned long n = first; n < first + stoul(s.b); n++) {
        string value(1000, ' ');
        std::generate(value.begin(), value.end(), [&] { return char('0' + draw() % 64); });
        t.put(std::to_string(1000000 + n), value, s.family);
    }
}

void take_step(rocks::Transaction &t, const Step &s)
{
    const string id = rguard_flag_value("id");
    if (s.verb == "put") {
        t.put(s.a, s.b, s.family);
    } else if (s.verb == "erase") {
        t.erase(s.a, s.family);
    } else if (s.verb == "cut") {
        t.erase_range(s.a, s.b, s.family);
    } else if (s.verb == "add") {
        const string sum = std::to_string(stol(t.get(s.a, s.family).value_or("0")) + stol(s.b));
        t.put(s.a, sum, s.family);
        t.result += " " + sum;
    } else if (s.verb == "issue") {
        t.put(std::to_string(t.index()), s.b, s.family);
        t.result += " " + std::to_string(t.index());
    } else if (s.verb == "grow") {
        const auto visit = [&](string_view key, string_view value) {
            t.put(string(key.substr(0, 2)) + "b", value, s.family);
            return true;
        };
        t.scan(s.range(), visit, s.family);
    } else if (s.verb == "fill") {
        fill(t, s);
    } else if (s.verb == "clear" || s.verb == "pop") {
        const auto visit = [&](string_view key, string_view) {
            t.erase(key, s.family);
            return s.verb == "clear";
        };
        t.scan(s.range(), visit, s.family);
    } else if (s.verb == "compact") {
        t.compact();
    } else if (s.verb == "shuffle") {
        t.put(id == "1" ? s.a : s.b, "1", s.family);
        t.put(id == "1" ? s.b : s.a, "1", s.family);
    } else if (s.verb == "slip") {
        t.put(s.a, id == s.b && std::filesystem::create_directory("slipped") ? "wrong" : "right",
              s.family);
    } else {
        look(t, s, t.result);
    }
}

void talk(rguard_service *service, int fd)
{
    string line, found;
    for (char byte; read(fd, &byte, 1) == 1 && byte != '\n';) {
        line += byte;
    }
    const string steps = line.substr(!line.empty());
    const auto body = [&](rocks::Reader &reader) {
        std::istringstream words(steps);
        found.clear();
        for (Step s; s.read_from(words);) {
            look(reader, s, found);
        }
    };
    const uint64_t version = line[0] == 'V' ? store.setup.version : 0;
    const int rv = line[0] == 'W' || line[0] == 'V'
                       ? store.submit(service, steps, 10000, found, version)
                       : store.query(service, steps, 10000, body);
    found = (rv == 0 ? "OK" + found : string("ERR ") + rguard_strerror(rv)) + '\n';
    send(fd, found.data(), found.size(), MSG_NOSIGNAL);
    close(fd);
}

int serve(void *, rguard_service *service, int listener)
{
    for (int fd; (fd = accept4(listener, nullptr, nullptr, SOCK_CLOEXEC)) >= 0;) {
        std::thread(talk, service, fd).detach();
    }
    return 0;
}

size_t command(void *, uint64_t n, void *buf, size_t cap)
{
    const string key = std::to_string(n);
    const string cut = n % 16 == 0 ? " cut 1 0 " + key : "";
    return ("add 0 count 1 put 1 " + key + " 1 put 2 " + key + " " + key + cut)
        .copy(static_cast<char *>(buf), cap);
}

bool check(void *, uint64_t n, uint64_t count)
{
    const string key = std::to_string(n);
    bool holds = false;
    const int rv = store.read([&](rocks::Reader &r) {
        holds = r.get("count") == std::to_string(count) && r.get(key, 2) == key &&
                r.get(key, 1).has_value() == (n / 16 == (count - 1) / 16);
    });
    return rv == 0 && holds;
}

}  // namespace

int main(int argc, char **argv)
{
    rocks::Setup &setup = store.setup;
    const auto journal =
        getenv("FOLDS") != nullptr ? rocksdb::ColumnFamilyOptions() : rocks::family_options();
    setup.families.emplace_back("journal", journal).options.comparator = new ByLength;
    setup.families.emplace_back("blobs", rocks::family_options()).options.enable_blob_files = true;
    setup.families.resize(strtoul(variable("FAMILIES", "3"), nullptr, 10));
    setup.folder = variable("FOLDER", "db");
    setup.version = setup.time_version = strtoul(variable("TIME_VERSION", "0"), nullptr, 10);
    setup.has_time = setup.version != 0;
    setup.after_restore = variable("AFTER_RESTORE", "");
    if (getenv("DEADLY_GARBAGE") != nullptr) {
        setup.is_garbage = [](auto &, auto, auto, size_t) -> bool { std::abort(); };
    }
    const rocksdb::ConfigOptions parsing;
    must(GetColumnFamilyOptionsFromString(parsing, rocks::family_options(), variable("OPTIONS", ""),
                                          &setup.families[0].options));
    must(GetDBOptionsFromString(parsing, {}, variable("DB_OPTIONS", ""), &setup.options));
    setup.apply = [](rocks::Transaction &t, string_view steps) {
        std::istringstream words{string(steps)};
        for (Step s; s.read_from(words);) {
            take_step(t, s);
        }
    };
    rguard_program program = store.program();
    program.serve = serve;
    program.command = command;
    program.check = check;
    program.configure = [](void *, rguard_replica_options *options) {
        options->policy = RGUARD_POLICY_RESTART; /* A sanitizer replaces the guarded heap. */
        return store.configure(options);
    };
    return rguard_main(&program, argc, argv);
}
