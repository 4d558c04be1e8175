# SPDX-License-Identifier: Apache-2.0
# raftguard for FetchContent, with SOURCE_SUBDIR deploy/cmake, and for add_subdirectory(). It gives the targets of an
# installation, but for raftguard::asan. The Makefile has the sources and flags, and builds only what a project links.
# It gets the project's compiler, CMAKE_C_FLAGS, and RAFTGUARD_MAKE_OPTIONS, such as LIBRAFT=FOLDER.
cmake_minimum_required(VERSION 4.4)
project(raftguard C)

set(RAFTGUARD_MAKE_OPTIONS "" CACHE STRING "variables for raftguard's Makefile, as a list")
find_program(RAFTGUARD_MAKE NAMES gmake make REQUIRED)
find_program(RAFTGUARD_FLOCK flock REQUIRED)
cmake_host_system_information(RESULT jobs QUERY NUMBER_OF_LOGICAL_CORES)

# make cannot handle a blank in a path, so it gets one that leaves out the folders above both trees.
file(REAL_PATH "${CMAKE_CURRENT_SOURCE_DIR}/../.." tree)
file(REAL_PATH "${CMAKE_CURRENT_BINARY_DIR}" here)
set(out "${here}/make")
file(RELATIVE_PATH build "${tree}" "${out}")
if(build MATCHES "[ \t:#$%]")
    message(FATAL_ERROR "raftguard: make cannot build into '${build}'; choose a folder with a plainer name")
endif()

# The targets share objects, so the lock lets one make run at a time.
set(make "${CMAKE_COMMAND}" -E env --unset=MAKEFLAGS --unset=MAKELEVEL "${RAFTGUARD_FLOCK}" "${here}/lock"
    "${RAFTGUARD_MAKE}" --no-print-directory -C "${tree}" -j${jobs} "BUILD=${build}" "CC=${CMAKE_C_COMPILER}"
    "AR=${CMAKE_AR}" "CFLAGS=${CMAKE_C_FLAGS}" ${RAFTGUARD_MAKE_OPTIONS})

execute_process(COMMAND ${make} VARIANT= headers "${build}/raftguard-config.cmake" "${build}/raftguard-whole.cmake"
    COMMAND_ERROR_IS_FATAL ANY)
set(_raftguard_unbuilt TRUE)
set(_raftguard_lib "${out}/release")
set(_raftguard_test_lib "${out}")
set(_raftguard_include "${out}/include")
include("${out}/raftguard-config.cmake")
if(NOT TARGET raftguard::raftguard)
    message(STATUS "raftguard: only the parts can be linked; for the whole library, ${_raftguard_lacks}")
endif()

get_directory_property(targets IMPORTED_TARGETS)
set_target_properties(${targets} PROPERTIES IMPORTED_GLOBAL TRUE)

# Has these files of the build made before anything that links raftguard::NAME.
function(raftguard_builds name variant)
    if(TARGET raftguard::${name})
        list(TRANSFORM ARGN PREPEND "${build}/" OUTPUT_VARIABLE goals)
        list(TRANSFORM ARGN PREPEND "${out}/" OUTPUT_VARIABLE files)
        add_custom_target(raftguard_${name} COMMAND ${make} VARIANT=${variant} ${goals} BYPRODUCTS ${files} VERBATIM)
        add_dependencies(raftguard::${name} raftguard_${name})
    endif()
endfunction()

raftguard_builds(guard_archive release release/librguard-guard.a)
raftguard_builds(heap release release/librguard-heap.so)
raftguard_builds(checks release release/librguard-checks.so release/rguard-checks.specs release/rguard-checks.flags)
raftguard_builds(jemalloc release release/librguard-jemalloc.so)
raftguard_builds(wal_archive release release/librguard-wal.a)
raftguard_builds(fp_archive "" librguard-fp.a)
raftguard_builds(raftguard release release/libraftguard.so.0 release/libraftguard-needed.a)
raftguard_builds(static release release/libraftguard.a)
raftguard_builds(main release release/libraftguard-main.a)
raftguard_builds(failpoints "" libraftguard-failpoints.a)
raftguard_builds(test_node "" libraftguard-test-node.a)
