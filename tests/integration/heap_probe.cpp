/* SPDX-License-Identifier: Apache-2.0 */
/* A C++ program for test_heap.py, which compiles it and runs it on the guarded heap. It knows nothing
 * of raftguard. With -DREPLACES it has a new and a delete of its own. */
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <new>

#ifdef REPLACES
void *operator new(size_t len)
{
    void *p = malloc(len < 1000000 ? len + 16 : len);
    return p != nullptr ? static_cast<char *>(p) + 16 : throw std::bad_alloc();
}

void operator delete(void *p) noexcept
{
    free(p != nullptr ? static_cast<char *>(p) - 16 : p);
}
#endif

namespace engine {
struct alignas(256) Page
{
    char bytes[256];
};

char *make_row(size_t len)
{
    return new char[len];
}
}  // namespace engine

int main(int argc, char **argv)
{
    const char *bug = argc > 1 ? argv[1] : "";
    char *row = engine::make_row(40);
    memset(row, 0, strcmp(bug, "overflow") == 0 ? 43 : 40);  // This is the line of the overflow.
    if (strcmp(bug, "family") == 0) {
        free(row);  // NOLINT
    } else {
        delete[] row;
    }
    delete new int;
    delete new engine::Page;
    delete[] new engine::Page[3];
    std::set_new_handler([] {
        puts("handler");
        std::set_new_handler(nullptr);
    });
    const size_t huge = size_t{1} << 50;
    try {
        delete[] engine::make_row(huge);
    } catch (const std::bad_alloc &) {
        puts("bad_alloc");
    }
    row = new (std::nothrow) char[huge];
    puts(row == nullptr ? "null" : "a block");
    delete[] row;
}
