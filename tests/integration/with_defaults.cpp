/* SPDX-License-Identifier: Apache-2.0 */
/* This node uses the constructors of 0.9. The variable DEFAULTS replaces their number. */
#include <raftguard/main.hpp>

#include <cstdlib>
#include <string>

struct nothing
{
    int apply(std::string_view)
    {
        return 0;
    }
    std::uint64_t digest() const
    {
        return 0;
    }
    std::string snapshot() const
    {
        return {};
    }
    static nothing restore(std::string_view)
    {
        return {};
    }
};

int main(int argc,
         char **argv) /* NOLINT(bugprone-exception-escape): an exception fails the test. */
{
    const char *given = std::getenv("DEFAULTS");
    const std::uint64_t defaults = given != nullptr ? std::stoull(given) : RGUARD_DEFAULTS_0_9;
    nothing engine;
    const raftguard::engine_adapter adapter(engine, defaults);
    raftguard::program<nothing> program(engine, defaults);
    program.serve = [](raftguard::service_ref<nothing>, int) {
        throw std::runtime_error("it has served");
    };
    return program.run(argc, argv);
}
