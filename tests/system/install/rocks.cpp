/* SPDX-License-Identifier: Apache-2.0 */
/* This program needs all that the adapter's CMake target gives. */
#include <raftguard/rocksdb.hpp>

int main()
{
    return raftguard::rocks::family_options().table_factory == nullptr;
}
