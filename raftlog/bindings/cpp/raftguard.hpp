/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RAFTGUARD_HPP
#define RAFTGUARD_HPP

/* raftguard for C++17: a replicated object that any thread can use, on any member (docs/guide/cpp.md).
 * Link it with the guarded heap, so that a memory fault restarts the process in place.
 *
 *     engine.hpp    the members that your class needs
 *     request.hpp   commands and queries
 *     main.hpp      a whole node, with flags, probes and the test tools; a new program begins there
 *
 * This header has the service of a program that keeps a main() of its own. */
#include <raftguard/request.hpp>

namespace raftguard {

/* A service is one member of a cluster, with its engine and a thread that runs both. Its destructor
 * hands leadership over, and makes every future ready. */
template <class Engine>
class service : public service_ref<Engine>
{
  public:
    /* Starts the member, or throws std::system_error. What @options points to must outlive it.
     * Leave size, engine, loop and host zero. */
    explicit service(rguard_replica_options options)
        : service_ref<Engine>(nullptr, nullptr), adapter(engine)
    {
        start_member(options);
    }

    /* Works as the other constructor, and gives its further arguments to that of the engine. */
    template <class First, class... More>
    service(rguard_replica_options options, First &&first, More &&...more)
        : service_ref<Engine>(nullptr, nullptr),
          engine(std::forward<First>(first), std::forward<More>(more)...),
          adapter(engine)
    {
        start_member(options);
    }
    service(const service &) = delete;
    service &operator=(const service &) = delete;

    ~service()
    {
        rguard_service_close(this->handle);
    }

  private:
    void start_member(rguard_replica_options options)
    {
        if (options.engine != nullptr || options.loop != nullptr || options.host != nullptr) {
            throw std::system_error(code(-EINVAL), "a service brings its own engine and loop");
        }
        this->borrowed = &engine; /* It did not exist yet when the base was made. */
        options.size = sizeof options;
        options.engine = adapter.get();
        char why[512] = "";
        if (const int error = rguard_service_open(&options, &this->handle, why, sizeof why)) {
            throw std::system_error(code(error), why);
        }
    }

    Engine engine{};
    engine_adapter<Engine> adapter;
};

} /* namespace raftguard */

#endif
