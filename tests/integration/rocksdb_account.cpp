/* SPDX-License-Identifier: Apache-2.0 */
/* This store keeps the account of account.h in RocksDB. */
#include "account.h"

#include <raftguard/rocksdb.hpp>

#include <cstring>

namespace {

namespace rocks = raftguard::rocks;

constexpr unsigned TIMEOUT_MS = 10000;
const rocks::Store store;

account fetch(rocks::Reader &reader)
{
    account a{};
    if (const auto bytes = reader.get("account")) {
        std::memcpy(&a, bytes->data(), sizeof a);
    }
    return a;
}

void apply(rocks::Transaction &t, std::string_view command)
{
    account a = fetch(t);
    account_apply(&a, command.data(), command.size());
    t.put("account", {reinterpret_cast<const char *>(&a), sizeof a});
    t.result = std::to_string(a.balance);
}

}  // namespace

int account_ask(rguard_service *service, const char *line, int64_t *balance)
{
    std::string result;
    const auto look = [&](rocks::Reader &reader) {
        const account a = fetch(reader);
        account_read(&a, "query");
        result = std::to_string(a.balance);
    };
    const int rv = line[0] == '?' ? store.query(service, line, TIMEOUT_MS, look)
                                  : store.submit(service, line, TIMEOUT_MS, result);
    *balance = std::strtoll(result.c_str(), nullptr, 10);
    return rv;
}

int main(int argc, char **argv)
{
    store.setup.apply = apply;
    rguard_program program = store.program();
    program.serve = account_serve;
    return rguard_main(&program, argc, argv);
}
