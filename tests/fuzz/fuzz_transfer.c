/* SPDX-License-Identifier: Apache-2.0 */
/* What a follower makes of a leader's bytes: a frame of a transfer, and packed files. */
#include "fuzz.h"
#include "raftlog/net/snapshot.h"

#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

static void as_frame(const uint8_t *data, size_t size)
{
    struct rguard_transfer t;
    if (rguard__transfer_decode(data, size, &t) == 0) {
        RGUARD_ASSERT(t.rest + t.len == data + size && t.form.section <= t.bytes);
        /* A range lies in the data, or in the list that follows it. */
        const uint64_t end = t.at < t.bytes ? t.bytes : t.bytes + UINT32_MAX;
        RGUARD_ASSERT(t.at <= end && t.upto <= end);
    }
}

static int read_input(void *file, void *buf, size_t len)
{
    return fread(buf, len, 1, file) == 1 ? 0 : RGUARD_EPROTO;
}

static int all_is_read(void *file, const char *dir)
{
    (void)dir;
    RGUARD_ASSERT(fgetc(file) == EOF);
    return 0;
}

static void as_files(const uint8_t *data, size_t size)
{
    char parent[] = "/tmp/rguard-files-XXXXXX";
    FILE *file = fmemopen((void *)(uintptr_t)data, size, "r");
    rguard_stream in = {.read = read_input, .user = file};
    RGUARD_ASSERT(file != NULL && mkdtemp(parent) != NULL);
    (void)rguard__files_unpack(parent, &in, size, all_is_read, file);
    RGUARD_ASSERT(rmdir(parent) == 0);
    fclose(file);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size > 0) {
        as_frame(data, size);
        as_files(data, size);
    }
    return 0;
}
