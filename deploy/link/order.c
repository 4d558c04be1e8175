/* SPDX-License-Identifier: Apache-2.0 */
/* Only the shared library has this file. It keeps a program from getting two copies of the guard or
 * of the log, as it would if it named librguard-guard.a or librguard-wal.a before -lraftguard.
 *
 * The code in each archive defines one of these symbols, but not as thread-local. A linker that has
 * taken that code refuses the pair, and prints the name. */
#include <raftguard/version.h>

RGUARD_API _Thread_local char name_libraftguard_before_librguard_guard;
RGUARD_API _Thread_local char name_libraftguard_before_librguard_wal;
