/* SPDX-License-Identifier: Apache-2.0 */
/* This is the lock service of examples/locks with a bug. A command with the word "deadly" makes its
 * change and wakes the watchers. It then gives them time to read, and crashes. */
#include <raftguard/main.hpp>

#include <thread>

#include "../../examples/locks/store.hpp"

namespace locks {

struct crashing_store : store
{
    /* NOLINTNEXTLINE(bugprone-derived-method-shadowing-base-method): a template calls it. */
    std::string apply(std::string_view command)
    {
        std::string reply = store::apply(command);
        if (command.find("deadly") != command.npos) {
            std::this_thread::sleep_for(std::chrono::milliseconds(50));
            throw std::logic_error("the planted bug");
        }
        return reply;
    }

    static crashing_store restore(std::string_view lines)
    {
        return {store::restore(lines)};
    }
};

} /* namespace locks */

#define store crashing_store
/* NOLINTNEXTLINE(bugprone-suspicious-include): the server must be compiled with this store. */
#include "../../examples/locks/server.cpp"
