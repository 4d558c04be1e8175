/* SPDX-License-Identifier: Apache-2.0 */
/* The part of buggy_engine.c that needs C++. */
#include <cstdio>
#include <cstring>
#include <stdexcept>
#include <vector>

#include <uv.h>

extern "C" void throw_exception()
{
    throw std::out_of_range("no such key");
}

namespace store {
static void pack(size_t len)
{
    std::vector<char> bytes(len);
    std::memset(bytes.data(), 'x', len + 1);
}
}  // namespace store

extern "C" void overrun_vector(size_t len)
{
    store::pack(len);
}

extern "C" int run_catching(uv_loop_t *loop)
{
    try {
        return uv_run(loop, UV_RUN_DEFAULT);
    } catch (const std::exception &e) {
        std::fprintf(stderr, "main() has caught: %s\n", e.what());
        return 4;
    }
}
