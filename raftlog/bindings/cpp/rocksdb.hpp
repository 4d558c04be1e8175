/* SPDX-License-Identifier: Apache-2.0 */
/* This adapter replicates a RocksDB database (docs/guide/rocksdb.md). A program gives its options, its
 * column families and apply(). The adapter keeps the applied position and the digest, makes, verifies and
 * loads snapshots, and reports corruption.
 *
 *     raftguard::rocks::Store store;
 *
 *     store.setup.apply = [](raftguard::rocks::Transaction &t, std::string_view command) {
 *         t.put("last", command);
 *     };
 *     rguard_program program = store.program();
 *     program.serve = serve;
 *     return rguard_main(&program, argc, argv);
 *
 * It is C++17 source, because RocksDB has no stable ABI. Its package is raftguard-rocksdb.
 *
 *     rocksdb_setup.hpp         Setup, and the options that are set or refused
 *     rocksdb_transaction.hpp   Reader and Transaction
 *     rocksdb_db.hpp            a rocksdb::DB for existing code; include it yourself
 *
 * The namespace "detail" is no part of the interface. */
#pragma once

#include <raftguard/raftguard.h>
#include <raftguard/rocksdb_engine.hpp>

namespace raftguard::rocks {

/* A store is one replicated database. Its memory is never freed, because the replica's threads may use
 * it during exit(). */
class Store
{
    friend class DB;
    detail::Engine &inner = *new detail::Engine;

  public:
    /* Fill this in before configure() runs. */
    Setup &setup = inner.setup;

    /* Returns a program for rguard_main() that has the engine, configure() and close(). Programs of 0.9
     * give @defaults, which rguard_main() checks. */
    rguard_program program(uint64_t defaults = 0) const
    {
        rguard_program made = {};
        made.size = sizeof made;
        made.defaults = defaults;
        made.engine = &inner.callbacks;
        made.configure = [](void *user, rguard_replica_options *options) {
            return detail::Engine::of(user).configure(*options);
        };
        made.close = [](void *user) { detail::Engine::of(user).close(); };
        return made;
    }

    /* Checks the setup, and gives @options the engine. Call it last in a configure() of your own.
     *
     * Errors:  -EINVAL for a setup that cannot be replicated; the log names the option. */
    int configure(rguard_replica_options *options) const
    {
        return inner.configure(*options);
    }

    /* Closes the database. Call it in a close() of your own. */
    void close() const
    {
        inner.close();
    }

    /* Works as rguard_submit_versioned(). If that succeeds, @result is the command's Transaction::result. */
    static int submit(rguard_service *service, std::string_view command, uint32_t timeout_ms,
                      std::string &result, uint64_t version = 0)
    {
        std::string taken;
        const auto take = [](void *to, void *from) {
            static_cast<std::string *>(to)->swap(*static_cast<std::string *>(from));
        };
        const int rv = rguard_submit_versioned(service, version, command.data(), command.size(),
                                               timeout_ms, take, &taken);
        if (rv == 0) {
            result.swap(taken);
        }
        return rv;
    }

    /* Makes a linearizable read by rguard_query(): calls @body with a Reader, on this thread. @body may
     * run again, and must then replace its first answer. If it crashes, all members refuse the bytes of
     * @request for a while. */
    template <typename Body>
    int query(rguard_service *service, std::string_view request, uint32_t timeout_ms,
              Body body) const
    {
        auto run = [&] { return read(std::ref(body)); };
        const auto call = [](void *user, const void *, size_t) {
            return (*static_cast<decltype(run) *>(user))();
        };
        return rguard_query(service, request.data(), request.size(), timeout_ms, call, &run);
    }

    /* Calls @body with a Reader of this member's state. Use it only where the library lets a program
     * read: in check(), in metrics(), or in the callback of a query, which must return the result. */
    template <typename Body>
    int read(Body body) const
    {
        static_assert(std::is_void_v<decltype(body(std::declval<Reader &>()))>,
                      "the body of a read returns nothing");
        return inner.read(body);
    }

    /* Begins a full compaction of this member's database, which frees the space of all erased data, and
     * returns at once. Any thread may call it. Transaction::compact() does the same on all members.
     *
     * Errors:  RGUARD_ESTATE while no database is open; -EAGAIN without a thread. */
    int compact() const
    {
        return inner.compactor->compact_all();
    }

    /* Tells which digest this member has at the moment. Any thread may ask. */
    Digest digest_kind() const
    {
        return inner.digest_kind;
    }
};

}  // namespace raftguard::rocks
