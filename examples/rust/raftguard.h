/* SPDX-License-Identifier: Apache-2.0 */
/* What bindgen reads. */
#include <raftguard/raftlog.h>
#include <stdlib.h>
#include <uv.h>
