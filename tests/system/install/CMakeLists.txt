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
