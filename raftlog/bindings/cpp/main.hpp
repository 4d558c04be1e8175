/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RAFTGUARD_MAIN_HPP
#define RAFTGUARD_MAIN_HPP

/* This header runs a class as a whole node of rguard_main() (docs/guide/cpp.md):
 *
 *     int main(int argc, char **argv)
 *     {
 *         counter engine;
 *         raftguard::program<counter> program(engine);
 *         program.serve = [](raftguard::service_ref<counter> service, int listener) { ... };
 *         return program.run(argc, argv);
 *     }
 *
 * engine.hpp lists the members that the class needs. Link the packages raftguard-main and raftguard-heap. */
#include <raftguard/raftguard.h>
#include <raftguard/request.hpp>

#include <functional>
#include <stdexcept>
#include <vector>

namespace raftguard {

/* The public fields of a program are optional, and work as those of struct rguard_program (raftguard.h).
 * An exception from configure() or serve() is logged, and ends the node with status 1. One from any
 * other field is a crash. */
template <class Engine>
class program
{
  public:
    /* serve() runs on a thread of its own. That and the threads that it starts may outlive main(), so
     * they must not use its variables unless stop() waits for them. The service_ref stays valid,
     * unless configure() has set options.loop: then it must not be used after stop(). */
    std::function<void(service_ref<Engine> service, int listener)> serve;

    /* These two make the program a node for the test tools, when it is linked with their library. */
    std::function<std::string(std::uint64_t n)> command;
    std::function<bool(const Engine &engine, std::uint64_t n, std::uint64_t count)> check;

    const char *usage = nullptr;
    /* rguard_flag_value() returns the values of these flags. */
    std::vector<rguard_flag> flags;

    /* configure() may change any option but engine. It is where an engine on disk learns options.dir. */
    std::function<void(rguard_replica_options &options)> configure;
    std::function<void()> drain, stop, reload;
    /* metrics() returns Prometheus text, with which /metrics begins. */
    std::function<std::string(const Engine &engine)> metrics;

    /* The program borrows @engine. */
    explicit program(Engine &engine) : state(engine)
    {
    }

    /* Programs of 0.9 use this form. run() checks @defaults as rguard_main() does. */
    program(Engine &engine, std::uint64_t defaults) : state(engine), given_defaults(defaults)
    {
    }

    /* Runs the node until it ends, and returns the status for exit(). The engine gets no call after
     * that, so its destructor may close its database. Call this once, on the main thread. */
    int run(int argc, char **argv) const
    {
        running = new program(*this);
        adapter = new engine_adapter<Engine>(state);
        rguard_program c = {};
        c.size = sizeof c;
        c.engine = adapter->get();
        c.defaults = given_defaults;
        c.usage = usage;
        c.flags = running->flags.data();
        c.n_flags = flags.size();
        c.serve = serve ? on_serve : nullptr;
        c.command = command ? on_command : nullptr;
        c.check = check ? on_check : nullptr;
        c.configure = configure ? on_configure : nullptr;
        c.drain = drain ? on_hook<&program::drain> : nullptr;
        c.stop = stop ? on_hook<&program::stop> : nullptr;
        c.reload = reload ? on_hook<&program::reload> : nullptr;
        c.metrics = metrics ? on_metrics : nullptr;
        return rguard_main(&c, argc, argv);
    }

  private:
    static int on_serve(void *, rguard_service *svc, int listener) noexcept
    {
        return wrapper_detail::status_of(
            "serve", [&] { running->serve(service_ref<Engine>(svc, &running->state), listener); });
    }

    static int on_configure(void *, rguard_replica_options *options) noexcept
    {
        return wrapper_detail::status_of("configure", [&] {
            const rguard_engine *const engine = options->engine;
            running->configure(*options);
            if (options->engine != engine) {
                throw std::invalid_argument("a program's constructor sets the engine");
            }
        });
    }

    static std::size_t on_command(void *, std::uint64_t n, void *buf, std::size_t cap) noexcept
    {
        return copy(running->command(n), buf, cap);
    }

    static bool on_check(void *, std::uint64_t n, std::uint64_t count) noexcept
    {
        return running->check(running->state, n, count);
    }

    static std::size_t on_metrics(void *, char *buf, std::size_t cap) noexcept
    {
        return copy(running->metrics(running->state), buf, cap);
    }

    template <std::function<void()> program::*Hook>
    static void on_hook(void *) noexcept
    {
        (running->*Hook)();
    }

    /* Copies what fits of @bytes, and returns their whole length. */
    static std::size_t copy(const std::string &bytes, void *buf, std::size_t cap) noexcept
    {
        std::copy_n(bytes.data(), std::min(bytes.size(), cap), static_cast<char *>(buf));
        return bytes.size();
    }

    Engine &state;
    std::uint64_t given_defaults = 0;
    /* These are never freed, because serve() may still run while the process exits. */
    static inline const program *running;
    static inline engine_adapter<Engine> *adapter;
};

} /* namespace raftguard */

#endif
