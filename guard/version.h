/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_VERSION_H
#define RGUARD_VERSION_H

/* These macros give the semantic version of the headers. A program that follows the last
 * release's manual keeps working, with or without recompiling. The shared object is libraftguard.so.0. */
#define RGUARD_VERSION_MAJOR  0
#define RGUARD_VERSION_MINOR  10
#define RGUARD_VERSION_PATCH  0
#define RGUARD_VERSION_STRING "0.10.0"

/* RGUARD_API marks a symbol as exported from the shared library. All other symbols are hidden. */
#define RGUARD_API __attribute__((visibility("default")))

#ifdef __cplusplus
extern "C" {
#endif

/* Returns the version of the linked library, which may differ from that of the headers the program
 * was compiled with. The string is static. Any thread may call this at any time. */
RGUARD_API const char *rguard_version(void);

#ifdef __cplusplus
}
#endif
#endif
