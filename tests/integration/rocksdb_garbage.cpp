/* SPDX-License-Identifier: Apache-2.0 */
/* This program of test_rocksdb_garbage.py calls the adapter's callbacks itself, so that it decides when a member
 * flushes, compacts and crashes. The first argument names the case. The last line is the outcome. */
#include "../../examples/sessions/sessions.hpp"
#include "rocksdb_lone_engine.hpp"

#include <raftguard/rocksdb_db.hpp>

#include <csignal>
#include <fstream>
#include <random>

namespace {

using std::string;

int64_t clock_ms = 1000;
uint64_t n_members;

struct Member : LoneEngine
{
    rocks::DB db{store};
    std::optional<Sessions> sessions;
    const string dir = "member-" + std::to_string(++n_members);
    /* The garbage function calls this first. */
    std::function<void(std::string_view key)> on_question = [](auto) {};

    explicit Member(bool has_garbage = true)
    {
        rocks::Setup &setup = store.setup;
        setup.families[0].options.disable_auto_compactions = true;
        setup.families.emplace_back("fields", setup.families[0].options);
        setup.options.max_background_jobs = 8;
        setup.has_time = true;
        setup.apply = [this](rocks::Transaction &t, std::string_view line) { run(t, line); };
        if (has_garbage) {
            setup.is_garbage = [this](rocks::Reader &state, auto key, auto, size_t) {
                on_question(key);
                return sessions->is_garbage(string(key), state.time_ms());
            };
        }
        sessions.emplace(Sessions{db, db.family(0), db.family(1)});
    }

    Member &started()
    {
        require(start(dir.c_str()), "a start");
        return *this;
    }

    /* The command is "NAME MS FIELD VALUE", or "NAME" to drop it. Its result is the session before. */
    void run(rocks::Transaction &t, std::string_view line) const
    {
        std::istringstream words{string(line)};
        string name, field, value;
        int64_t ms = 0;
        const bool is_put = bool(words >> name >> ms >> field >> value);
        /* NOLINTBEGIN(bugprone-unchecked-optional-access): it is made before the first command. */
        t.result = sessions->get(name, t.time_ms());
        require(
            is_put
                ? sessions->put(name, field, value, t.time_ms(), t.time_ms() + ms, t.index()).ok()
                : sessions->drop(name).ok(),
            "a write");
        /* NOLINTEND(bugprone-unchecked-optional-access) */
    }

    /* Applies the next entry at the present time. Without a @line it has no command. */
    string apply(const char *line)
    {
        void *result = nullptr;
        mark = {mark.index + 1, 1, 2, 3};
        const size_t len = line != nullptr ? strlen(line) : 0;
        require(patiently([&] {
                    return engine->apply(engine->user, mark.index, line, len, &result);
                }) == 0,
                "apply()");
        require(engine->commit(engine->user, &mark) == 0, "commit()");
        return *static_cast<string *>(result);
    }

    string get(const string &name) const
    {
        string found;
        const auto body = [&](rocks::Reader &r) { found = sessions->get(name, r.time_ms()); };
        require(patiently([&] { return store.read(body); }) == 0, "a query");
        return found;
    }

    int64_t time_ms() const
    {
        int64_t found = 0;
        require(store.read([&](rocks::Reader &r) { found = r.time_ms(); }) == 0, "a query");
        return found;
    }

    /* Counts garbage too. */
    size_t n_pairs(size_t family) const
    {
        size_t count = 0;
        const auto visit = [&](auto, auto) { return ++count != 0; };
        require(store.read([&](rocks::Reader &r) { r.scan({}, visit, family); }) == 0, "a scan");
        return count;
    }

    rocksdb::DB &real() const
    {
        return *inner().database->db;
    }

    rocks::detail::Engine &inner() const
    {
        return rocks::detail::Engine::of(engine->user);
    }

    void flush() const
    {
        inner().database->write();
        require(real().Flush({}, inner().database->present()).ok(), "a flush");
    }

    /* Rewrites the tables of one family. Unlike CompactRange(), this does not flush. */
    void compact(size_t family) const
    {
        rocksdb::ColumnFamilyHandle *handle = inner().database->handles[family];
        std::vector<rocksdb::LiveFileMetaData> all;
        std::vector<string> tables;
        real().GetLiveFilesMetaData(&all);
        for (const auto &table : all) {
            if (handle != nullptr && table.column_family_name == handle->GetName()) {
                tables.push_back(table.name);
            }
        }
        require(tables.empty() || real().CompactFiles({}, handle, tables, 1).ok(), "a compaction");
    }

    void compact_both() const
    {
        compact(0);
        compact(1);
    }

    /* Loses the memtables, as a kill does. */
    void crash()
    {
        require(real().SetDBOptions({{"avoid_flush_during_shutdown", "true"}}).ok(), "an option");
        store.close();
        require(open(), "a restart");
    }
};

/* A store's memory is never freed, and its threads may call the member until the process ends. */
Member &new_member(bool has_garbage = true)
{
    return *new Member(has_garbage);
}

/* ---- a random history ------------------------------------------------------------------------ */

struct Entry
{
    int64_t time_ms;
    string line, result;
    uint64_t digest;
};

void catch_up(Member &member, const std::vector<Entry> &log)
{
    while (member.mark.index < log.size()) {
        const Entry &entry = log[member.mark.index];
        clock_ms = entry.time_ms;
        require(member.apply(entry.line.empty() ? nullptr : entry.line.c_str()) == entry.result,
                "the result of a command");
        require(member.engine->digest(member.engine->user) == entry.digest, "the digest");
    }
}

void history(unsigned seed)
{
    std::minstd_rand draw(seed);
    const auto number = [&](unsigned below) { return std::to_string(draw() % below); };
    Member &keeper = new_member(false).started();
    Member *both[] = {&new_member().started(), &new_member().started()};
    std::vector<Entry> log;
    int64_t highest_ms = 0;
    while (log.size() < 1500) {
        const unsigned long kind = draw() % 100;
        const string name = 's' + number(12), put = ' ' + number(200) + ' ' + number(4) + " same";
        const string line = kind < 10 ? "" : kind < 20 ? name : name + put;
        clock_ms += int64_t(draw() % 30) - 8; /* A new leader's clock may be behind. */
        const string result = keeper.apply(line.empty() ? nullptr : line.c_str());
        log.push_back({clock_ms, line, result, keeper.engine->digest(keeper.engine->user)});
        for (Member *member : both) {
            catch_up(*member, log);
        }
        Member &member = *both[draw() % 2], &other = *both[both[0] == &member];
        if (const unsigned long event = draw() % 200; event < 6) {
            member.flush();
        } else if (event < 24) {
            member.compact(draw() % 2);
        } else if (event < 27) {
            member.crash();
            catch_up(member, log);
        } else if (event < 28) {
            other.send_to(member);
        }
        require(member.get(name) == keeper.get(name), "the result of a query");
        highest_ms = std::max(highest_ms, log.back().time_ms);
        require(member.time_ms() == highest_ms, "the time of a query");
    }
    clock_ms += 1000;
    for (Member *member : both) {
        member->apply(nullptr);
        member->flush();
        member->compact_both();
        require(member->n_pairs(0) + member->n_pairs(1) == 0, "all garbage is dropped");
    }
    require(keeper.n_pairs(1) > 100, "there was garbage");
}

/* ---- the known traps ------------------------------------------------------------------------- */

void expire(Member &member)
{
    clock_ms += 1000;
    member.apply(nullptr);
}

void open_query()
{
    Member &member = new_member().started();
    member.apply("s 100 a 1");
    member.flush();
    const auto body = [&](rocks::Reader &r) {
        std::thread([&] {
            expire(member);
            member.flush();
            member.compact_both();
        }).join();
        require(member.sessions->get("s", r.time_ms()) == " a 1", "what the query can see");
    };
    require(member.store.read(body) == 0, "the query");
    member.compact_both();
    require(member.n_pairs(1) == 0, "garbage goes after the query");
}

/* The head's old version lies in a table of its own, and has expired by the second state. The first state needs it. */
void two_functions()
{
    Member &member = new_member();
    rocksdb::ColumnFamilyHandle *heads = nullptr;
    rocksdb::ColumnFamilyMetaData tree;
    member.store.setup.is_garbage = [&](rocks::Reader &state, auto key, auto value, size_t family) {
        if (family == 0) {
            return std::stoll(string(value)) <= state.time_ms();
        }
        std::thread([&] {
            member.apply("s 5000 b 2");
            expire(member);
            member.flush();
            require(member.real().CompactFiles({}, heads, {tree.levels[0].files[0].name}, 1).ok(),
                    "a compaction");
        }).join();
        return member.sessions->is_garbage(string(key), state.time_ms());
    };
    member.started().apply("s 100 a 1");
    member.flush();
    heads = member.inner().database->handles[0];
    member.real().GetColumnFamilyMetaData(heads, &tree);
    member.compact(1);
    require(member.get("s") == " a 1 b 2", "a live field");
}

void unflushed()
{
    Member &member = new_member().started();
    member.apply("s 100 a 1");
    member.flush();
    member.apply("s");
    require(member.get("s").empty(), "the session has ended");
    member.compact_both();
    member.crash();
    require(member.apply("s") == " a 1", "the replay");
}

/* The function reads the deadline once. Then the session is prolonged, and the old deadline passes. */
void cache()
{
    Member &member = new_member();
    bool has_moved = false;
    member.store.setup.is_garbage = [&, deadline = int64_t{0}](rocks::Reader &state, auto, auto,
                                                               size_t) mutable {
        deadline = deadline != 0 ? deadline : std::stoll(state.get("s").value_or("1"));
        if (!std::exchange(has_moved, true)) {
            std::thread([&] {
                member.apply("s 5000 c 3");
                expire(member);
                member.flush();
            }).join();
        }
        return deadline <= state.time_ms();
    };
    member.started().apply("s 100 a 1");
    member.apply("s 100 b 2");
    member.flush();
    member.compact(1);
    require(has_moved && member.get("s") == " a 1 b 2 c 3", "live fields");
}

/* This listener lets RocksDB's threads queue up for the manifest. */
struct ManifestQueue : rocksdb::EventListener
{
    std::atomic<bool> is_closed = false, is_blocked = false;
    std::atomic<int> n_tables = 0;
    /* This thread has made the last table. */
    std::atomic<pid_t> maker = 0;

    bool ShouldBeNotifiedOnFileIO() override
    {
        return true;
    }

    void OnFileSyncFinish(const rocksdb::FileOperationInfo &info) override
    {
        while (is_closed && info.path.find("MANIFEST") != string::npos) {
            is_blocked = true;
            usleep(1000);
        }
    }

    void OnTableFileCreated(const rocksdb::TableFileCreationInfo &) override
    {
        maker = gettid();
        n_tables++;
    }

    /* Runs @work on a thread, and waits until the maker of its @tables has been asleep for a while. */
    std::thread enter(int tables, const std::function<void()> &work)
    {
        n_tables = 0;
        std::thread thread(work);
        for (int asleep = 0; asleep < 50; usleep(1000)) {
            string stat;
            std::getline(std::ifstream("/proc/self/task/" + std::to_string(maker) + "/stat"), stat);
            const bool sleeps = stat.find(") S ") != string::npos;
            asleep = is_blocked && n_tables >= tables && sleeps ? asleep + 1 : 0;
        }
        return thread;
    }
};

std::atomic<bool> is_starved;

/* A compaction writes the manifest for a flush too. The flush's tables can then be compacted, but reads find them only
 * once its own thread runs again. */
void starved_flush()
{
    Member &member = new_member();
    const auto queue = std::make_shared<ManifestQueue>();
    member.store.setup.options.listeners.push_back(queue);
    member.started().apply("old 100 a 1");
    member.flush();
    member.apply("new 100 a 1");
    queue->is_closed = true;
    std::thread first = queue->enter(1, [&] { member.compact(2); });
    std::thread second = queue->enter(1, [&] { member.compact(0); });
    std::thread flush = queue->enter(3, [&] { member.flush(); });
    std::signal(SIGUSR1, [](int) {
        for (is_starved = true; is_starved;) {
            usleep(1000);
        }
    });
    require(tgkill(getpid(), queue->maker, SIGUSR1) == 0, "a signal");
    while (!is_starved) {
        usleep(1000);
    }
    queue->is_closed = false;
    first.join();
    second.join();
    member.compact(1);
    is_starved = false;
    flush.join();
    require(member.get("new") == " a 1", "a live field");
}

void record()
{
    Member &member = new_member();
    rocks::Setup &setup = member.store.setup;
    setup.content_hash = [](auto key, auto) -> uint64_t { return key.size(); };
    setup.is_garbage = [](auto &, auto, auto, size_t) { return true; };
    setup.apply = [](rocks::Transaction &t, std::string_view line) {
        line == "switch" ? t.digest_history() : t.put(line, "");
    };
    member.started();
    for (const auto &[line, n_left] : {std::pair{"key", 1u}, {"switch", 0u}}) {
        member.apply(line);
        const uint64_t index = member.mark.index;
        const uint64_t digest = member.engine->digest(member.engine->user);
        member.flush();
        member.compact(0);
        member.crash();
        require(member.n_pairs(0) == n_left, "pairs go only with the digest of the history");
        require(member.mark.index == index && member.engine->digest(member.engine->user) == digest,
                "the record");
    }
}

void exception()
{
    Member &member = new_member().started();
    member.apply("s 100 a 1");
    expire(member);
    member.flush();
    member.on_question = [](auto) { throw std::runtime_error("a bug"); };
    member.compact(1);
    require(member.n_pairs(1) == 1, "the pair stays");
    member.on_question = [](auto) {};
    member.compact(1);
    require(member.n_pairs(1) == 0, "the next compaction drops it");
}

/* After the pairs have expired, nobody writes, flushes or compacts. */
void idle(rocksdb::CompactionStyle style)
{
    Member &member = new_member();
    for (auto &family : member.store.setup.families) {
        family.options.disable_auto_compactions = false;
        family.options.compaction_style = style;
        family.options.periodic_compaction_seconds = 1;
    }
    member.started().apply("brief 100 a 1");
    member.apply("lasting 100000 a 1");
    member.flush();
    expire(member);
    const auto n_stored = [&] {
        std::vector<rocksdb::LiveFileMetaData> tables;
        member.real().GetLiveFilesMetaData(&tables);
        uint64_t count = 0;
        for (const auto &table : tables) {
            const bool is_of_program = table.column_family_name != rocks::detail::OWN_FAMILY;
            count += is_of_program ? table.num_entries - table.num_deletions : 0;
        }
        return count;
    };
    patiently([&] { return n_stored() == 2 ? 0 : RGUARD_ENOTNOW; });
    require(member.get("lasting") == " a 1", "a live field");
    member.store.close();
}

}  // namespace

/* The linker gives these names their meaning. */
/* NOLINTBEGIN(bugprone-reserved-identifier) */
extern "C" int64_t __wrap_rguard_command_time_ms()
{
    return clock_ms;
}

extern "C" int __wrap_rguard_engine_background(const void *, void (*body)(void *), void *user)
{
    body(user);
    return 0;
}
/* NOLINTEND(bugprone-reserved-identifier) */

int main(int argc, char **argv)
{
    try {
        const std::map<string, std::function<void()>> cases = {
            {"history", [&] { history(unsigned(std::stoul(argv[argc - 1]))); }},
            {"query", open_query},
            {"functions", two_functions},
            {"unflushed", unflushed},
            {"cache", cache},
            {"starved", starved_flush},
            {"record", record},
            {"idle", [] { idle(rocksdb::kCompactionStyleLevel); }},
            {"idle_universal", [] { idle(rocksdb::kCompactionStyleUniversal); }},
            {"exception", exception}};
        cases.at(argc > 1 ? argv[1] : "")();
        end("works");
    } catch (...) {
        return 1;
    }
}
