# SPDX-License-Identifier: Apache-2.0
# A user's project that takes parts of raftguard: from the sources in TREE if that is set, else from an installation.
# It has an example from EXAMPLES for each of PARTS. With WHOLE, it links all parts before and after each of those targets.
cmake_minimum_required(VERSION 4.4)
project(parts C)

if(TREE)
    include(FetchContent)
    FetchContent_Declare(raftguard SOURCE_DIR "${TREE}" SOURCE_SUBDIR deploy/cmake)
    FetchContent_MakeAvailable(raftguard)
else()
    find_package(raftguard 0.9 REQUIRED COMPONENTS ${PARTS})
endif()

foreach(part IN LISTS PARTS)
    string(REPLACE fp failpoints example ${part})
    add_executable(${example} ${EXAMPLES}/${example}.c)
    target_link_libraries(${example} raftguard::${part})
endforeach()

if(heap IN_LIST PARTS)
    add_executable(checks checked.c)
    target_link_libraries(checks raftguard::checks)
endif()

set(parts raftguard::guard raftguard::wal raftguard::fp)
foreach(whole IN LISTS WHOLE)
    add_executable(${whole}-first beside.c)
    target_link_libraries(${whole}-first raftguard::${whole} ${parts})
    add_executable(${whole}-last beside.c)
    target_link_libraries(${whole}-last ${parts} raftguard::${whole})
    target_include_directories(${whole}-first PRIVATE ${EXAMPLES})
    target_include_directories(${whole}-last PRIVATE ${EXAMPLES})
endforeach()
