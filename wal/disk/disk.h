/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_INJECT_INTERNAL_H
#define RGUARD_WAL_INJECT_INTERNAL_H

/* What a failpoint does to a durable write. The macro stands where the write is; everything here is
 * reached only when it fired. */
#include <raftguard/disk.h>
#include <raftguard/failpoint.h>

/* A transfer of whole blocks: it is torn at sectors. */
#define INJECT_IO(buf_, len_, offset_)                            \
    (struct rguard_fp_io)                                         \
    {                                                             \
        (buf_), (len_), (offset_), 512, (len_), RGUARD_FP_NONE, 0 \
    }

/* The bytes go on being used by their owner, or are checked again: they are damaged in a copy.
 * @return @io with a copy of its buffer, NULL when memory is short. */
struct rguard_fp_io *rguard__inject_copy(struct rguard_fp_io *io);

/* Makes the write what the fault says: what does not get there is replaced by what is there now, a
 * misdirected one stays inside @file_bytes and on blocks. @return 0 and in *status what the write
 * answers when it succeeds (-EIO for a short one), or the error of looking. */
int rguard__inject_settle(struct rguard_disk *d, struct rguard_file *f, struct rguard_fp_io *io,
                          int action, uint64_t file_bytes, int *status);

/* A synchronous durable write of @io, whose site answered @action (0: nothing fired). Frees the copy
 * of @own, if there is one. */
int rguard__inject_write(struct rguard_disk *d, struct rguard_file *f, struct rguard_fp_io *io,
                         const void *own, int action);

#endif
