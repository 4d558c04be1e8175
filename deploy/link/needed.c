/* SPDX-License-Identifier: Apache-2.0 */
/* The files for pkg-config and CMake link this object before the shared library. It has no code, and
 * only asks for a symbol of that library, which no part has.
 *
 * Under --as-needed, GNU ld passes over a shared library that only objects of -flto ask for, until it
 * has compiled those. Meanwhile it would take the guard and the log from the archives that follow,
 * and order.c would refuse the program. A flag such as --push-state cannot replace this object, since
 * cgo rejects a package whose flags it does not know. */
#include <raftguard/raftlog.h>

__attribute__((used)) static typeof(rguard_replica_open) *const needed = rguard_replica_open;
