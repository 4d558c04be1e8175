/* SPDX-License-Identifier: Apache-2.0 */
/* This file converts the data of a snapshot, a piece at a time. raft_uv takes the data for
 * compressed if it begins with LZ4's magic number. Only compressed data can have a checksum. */
#include "guard/support/testing.h"
#include "raftlog/tool/wal/raft_uv.h"

#include <lz4frame.h>
#include <string.h>

#define PIECE (64u << 10)

static uint8_t in[PIECE], out[3 * PIECE];

static bool begins_with_magic(size_t len)
{
    return len >= 4 && rguard__get32(in) == RUV_LZ4_MAGIC;
}

/* ---- import ---------------------------------------------------------------------------------- */

/* An unpacking is the state of the import of one snapshot file. */
struct unpacking
{
    struct migration *m;
    const char *name;
    struct rguard_snapshot_writer *to;
    LZ4F_dctx *lz4;
    /* @packed says that the file is an LZ4 frame, and @ended that the end of the frame has been
     * read. */
    bool packed, ended;
};

static int damaged(const struct unpacking *u, const char *why)
{
    return report_refusal(u->m, CODE_CORRUPT, "%s: damaged: %s", u->name, why);
}

/* Decides from the first @len bytes whether the file is LZ4. A valid frame header with a nearly
 * right magic number is refused: one flipped bit there would pass the frame off as the state
 * itself. */
static int recognise(struct unpacking *u, size_t len)
{
    uint8_t head[LZ4F_HEADER_SIZE_MAX] = {0};
    size_t head_len = sizeof head;
    LZ4F_frameInfo_t frame = LZ4F_INIT_FRAMEINFO;
    memcpy(head, in, len < sizeof head ? len : sizeof head);
    const int wrong_bits = __builtin_popcount(rguard__get32(head) ^ RUV_LZ4_MAGIC);
    rguard__put32(head, RUV_LZ4_MAGIC);
    const bool is_frame = !LZ4F_isError(LZ4F_getFrameInfo(u->lz4, &frame, head, &head_len));
    LZ4F_resetDecompressionContext(u->lz4);
    u->packed = begins_with_magic(len);
    if (len == 0) {
        return damaged(u, "it is empty");
    }
    if (!u->packed && is_frame && wrong_bits <= 8) {
        return damaged(u, "LZ4 with a wrong magic number");
    }
    if (!u->packed || frame.contentChecksumFlag == LZ4F_noContentChecksum) {
        report_add(&u->m->unchecked, "the data of %s, which has no checksum", u->name);
    }
    return CODE_CLEAN;
}

static int unpack(struct unpacking *u, size_t len)
{
    int code = CODE_CLEAN;
    RGUARD_ASSERT(u->packed && len <= sizeof in);
    for (size_t at = 0; code == CODE_CLEAN && at < len;) {
        size_t taken = len - at, made = sizeof out;
        if (u->ended) {
            return damaged(u, "something follows the LZ4 frame");
        }
        const size_t rv = LZ4F_decompress(u->lz4, out, &made, in + at, &taken, NULL);
        if (LZ4F_isError(rv)) {
            return damaged(u, LZ4F_getErrorName(rv));
        }
        u->ended = rv == 0;
        at += taken;
        code = report_step(u->m, rguard__writer_add(u->to, out, made));
    }
    return code;
}

static int read_state(struct unpacking *u, FILE *from)
{
    size_t len = fread(in, 1, PIECE, from);
    int code = ferror(from) ? CODE_CLEAN : recognise(u, len);
    for (; code == CODE_CLEAN && len > 0 && !ferror(from); len = fread(in, 1, PIECE, from)) {
        code = u->packed ? unpack(u, len) : report_step(u->m, rguard__writer_add(u->to, in, len));
    }
    if (ferror(from)) {
        return report_unreadable(u->m, u->name);
    }
    return code == CODE_CLEAN && u->packed && !u->ended ? damaged(u, "it is cut short") : code;
}

int uv_snapshot_import(struct migration *m, const char *name, struct rguard_snapshot_writer *to)
{
    struct unpacking u = {.m = m, .name = name, .to = to};
    FILE *from;
    if (LZ4F_isError(LZ4F_createDecompressionContext(&u.lz4, LZ4F_VERSION))) {
        return report_step(m, -ENOMEM);
    }
    int code = file_open(m, name, &from);
    if (code == CODE_CLEAN) {
        code = read_state(&u, from);
        fclose(from);
    }
    LZ4F_freeDecompressionContext(u.lz4);
    return code;
}

/* ---- export ---------------------------------------------------------------------------------- */

static int next_piece(struct migration *m, struct rguard_snapshot_reader *r, size_t *len)
{
    RGUARD_ASSERT(r->at <= r->head.bytes);
    *len = r->head.bytes - r->at < PIECE ? r->head.bytes - r->at : PIECE;
    const int rv = rguard__reader_read(r, in, *len);
    return rv != 0 ? report_refusal(m, CODE_IO, "the snapshot: %s", rguard_strerror(rv))
                   : CODE_CLEAN;
}

static int put_packed(struct migration *m, FILE *to, size_t made)
{
    return LZ4F_isError(made) ? tool_complain(m->to, LZ4F_getErrorName(made), CODE_IO)
                              : file_add(m, to, out, made);
}

/* Writes the snapshot as one LZ4 frame. Its first @len bytes are already in the buffer `in`. */
static int pack(struct migration *m, struct rguard_snapshot_reader *from, size_t len, FILE *to)
{
    const LZ4F_preferences_t how = {
        .frameInfo = {.contentChecksumFlag = LZ4F_contentChecksumEnabled,
                      .contentSize = from->head.bytes}};
    LZ4F_cctx *lz4;
    if (LZ4F_isError(LZ4F_createCompressionContext(&lz4, LZ4F_VERSION))) {
        return report_step(m, -ENOMEM);
    }
    int code = put_packed(m, to, LZ4F_compressBegin(lz4, out, sizeof out, &how));
    while (code == CODE_CLEAN && len > 0) {
        code = put_packed(m, to, LZ4F_compressUpdate(lz4, out, sizeof out, in, len, NULL));
        code = code != CODE_CLEAN ? code : next_piece(m, from, &len);
    }
    if (code == CODE_CLEAN) {
        code = put_packed(m, to, LZ4F_compressEnd(lz4, out, sizeof out, NULL));
    }
    LZ4F_freeCompressionContext(lz4);
    return code;
}

int uv_snapshot_export(struct migration *m, struct rguard_snapshot_reader *from, FILE *to)
{
    size_t len;
    int code = next_piece(m, from, &len);
    if (code == CODE_CLEAN && (len == 0 || begins_with_magic(len))) {
        return pack(m, from, len, to);
    }
    while (code == CODE_CLEAN && len > 0) {
        code = file_add(m, to, in, len);
        code = code != CODE_CLEAN ? code : next_piece(m, from, &len);
    }
    return code;
}
