# SPDX-License-Identifier: Apache-2.0
# A user's project: C and C++, each on the shared and on the static library.
cmake_minimum_required(VERSION 3.16)
project(user C CXX)

find_package(raftguard 99 QUIET)
if(raftguard_FOUND)
    message(FATAL_ERROR "raftguard ${raftguard_VERSION} passes for 99")
endif()
find_package(raftguard 0.2 REQUIRED)

foreach(language c cpp)
    add_executable(${language}-shared user.${language})
    target_link_libraries(${language}-shared raftguard::raftguard)
    add_executable(${language}-static user.${language})
    target_link_libraries(${language}-static raftguard::static)
endforeach()
add_executable(failpoints-static user.c)
target_link_libraries(failpoints-static raftguard::failpoints)
add_executable(heap-shared user.c)
target_link_libraries(heap-shared raftguard::raftguard raftguard::heap)
add_executable(allocx allocx.c)
# The heap comes first, although the project names another library with a malloc().
target_link_libraries(allocx raftguard::jemalloc -lc)
add_executable(tally tally.c)
target_link_libraries(tally raftguard::main)
add_executable(tally-test tally.c)
target_link_libraries(tally-test raftguard::test_node)

find_package(PkgConfig REQUIRED)
pkg_check_modules(node REQUIRED IMPORTED_TARGET raftguard-main)
add_executable(tally-pc tally.c)
target_link_libraries(tally-pc PkgConfig::node)
