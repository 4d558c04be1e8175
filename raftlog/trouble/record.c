/* SPDX-License-Identifier: Apache-2.0 */
/* Encodes and parses the records of the history (record.h). Nothing here allocates. */
#include "raftlog/trouble/record.h"

#include "wal/disk/data_dir.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

/* In a slot, the line begins at this offset, and has at most so many bytes. */
#define LINE_AT    9u
#define LINE_BYTES (RGUARD_SLOT_BYTES - LINE_AT - 1)
/* No serial or time reaches this number, which is the year 10000 in ms. */
#define TOO_LARGE UINT64_C(253402300800000)
/* The file is read in pieces of this many slots. */
#define PIECE 16u
/* The slot of the contact lies at this offset. */
#define CONTACT_AT ((off_t)RGUARD_RECORDS * RGUARD_SLOT_BYTES)

const char *rguard__record_phase_name(enum rguard_record_phase phase)
{
    static const char *const names[RGUARD_RECORD_PHASES] = {"happens", "begins", "ends"};
    return names[phase];
}

const char *rguard__record_format(const struct rguard_trouble_record *r,
                                  char line[RGUARD_SLOT_BYTES])
{
    const int head = snprintf(line, RGUARD_SLOT_BYTES,
                              "%" PRIu64 " %" PRIu64 " %" PRIu64 " %" PRIu64 " %" PRIu64 " %s %s ",
                              r->serial, r->time_ms, r->member, r->group, r->kind,
                              rguard__record_phase_name(r->phase), r->code);
    const size_t len = strlen(r->text), room = LINE_BYTES - (size_t)head;
    *(char *)mempcpy(line + head, r->text, len < room ? len : room) = '\0';
    return line;
}

/* These two take a field and the blank behind it off *@at. */
static bool take_number(const char **at, uint64_t *out)
{
    char *end;
    errno = 0;
    const uint64_t value = strtoull(*at, &end, 10);
    if (**at < '0' || **at > '9' || *end != ' ' || errno != 0) {
        return false;
    }
    *at = end + 1;
    *out = value;
    return true;
}

static bool take_word(const char **at, char *out, size_t cap)
{
    const size_t len = strspn(*at, "abcdefghijklmnopqrstuvwxyz0123456789_");
    if (len == 0 || len >= cap || (*at)[len] != ' ') {
        return false;
    }
    *(char *)mempcpy(out, *at, len) = '\0';
    *at += len + 1;
    return true;
}

bool rguard__record_parse(const char *line, struct rguard_trouble_record *out)
{
    struct rguard_trouble_record r = {.serial = 0};
    char phase[16];
    if (!take_number(&line, &r.serial) || !take_number(&line, &r.time_ms) ||
        !take_number(&line, &r.member) || !take_number(&line, &r.group) ||
        !take_number(&line, &r.kind) || !take_word(&line, phase, sizeof phase) ||
        !take_word(&line, r.code, sizeof r.code) || r.serial == 0 || r.serial >= TOO_LARGE ||
        r.time_ms >= TOO_LARGE || r.kind >= RGUARD_RECORD_KINDS) {
        return false;
    }
    /* A phase of a later release is read as the first. */
    for (enum rguard_record_phase p = 0; p < RGUARD_RECORD_PHASES; p++) {
        r.phase = strcmp(phase, rguard__record_phase_name(p)) == 0 ? p : r.phase;
    }
    size_t len = strnlen(line, sizeof r.text - 1);
    while (len > 0 && line[len - 1] == ' ') {
        len--;
    }
    memcpy(r.text, line, len);
    *out = r;
    return true;
}

static const char *checksum(const char *slot, char text[LINE_AT + 1])
{
    snprintf(text, LINE_AT + 1, "%08" PRIx32 " ",
             rguard_crc32c(0, slot + LINE_AT, RGUARD_SLOT_BYTES - LINE_AT));
    return text;
}

void rguard__record_to_slot(const struct rguard_trouble_record *r, char slot[RGUARD_SLOT_BYTES])
{
    char text[RGUARD_SLOT_BYTES];
    memset(slot, ' ', RGUARD_SLOT_BYTES - 1);
    slot[RGUARD_SLOT_BYTES - 1] = '\n';
    if (r->serial != 0) {
        const size_t len = strlen(rguard__record_format(r, text));
        memcpy(slot + LINE_AT, text, len);
    }
    memcpy(slot, checksum(slot, text), LINE_AT);
}

bool rguard__record_from_slot(const char slot[RGUARD_SLOT_BYTES], struct rguard_trouble_record *out)
{
    char text[RGUARD_SLOT_BYTES];
    if (memcmp(slot, checksum(slot, text), LINE_AT) != 0) {
        return false;
    }
    *(char *)mempcpy(text, slot + LINE_AT, LINE_BYTES) = '\0';
    return text[0] == ' ' || rguard__record_parse(text, out);
}

int rguard__records_open(const char *path, int flags)
{
    struct stat file;
    const int fd = open(path, flags | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY, 0600);
    if (fd < 0) {
        return -errno;
    }
    if (fstat(fd, &file) != 0 || !S_ISREG(file.st_mode)) {
        close(fd);
        return -EINVAL;
    }
    return fd;
}

unsigned rguard__records_read(int fd, struct rguard_trouble_record records[RGUARD_RECORDS])
{
    char slots[PIECE][RGUARD_SLOT_BYTES];
    unsigned intact = 0;
    for (unsigned first = 0; first < RGUARD_RECORDS; first += PIECE) {
        const ssize_t bytes = pread(fd, slots, sizeof slots, (off_t)first * RGUARD_SLOT_BYTES);
        for (ssize_t i = 0; i < bytes / (ssize_t)RGUARD_SLOT_BYTES; i++) {
            intact += rguard__record_from_slot(slots[i], &records[first + i]);
        }
    }
    return RGUARD_RECORDS - intact;
}

void rguard__contact_write(int fd, uint64_t ms)
{
    const struct rguard_trouble_record r = {.serial = 1, .time_ms = ms, .code = "contact"};
    char slot[RGUARD_SLOT_BYTES];
    rguard__record_to_slot(&r, slot);
    [[maybe_unused]] const ssize_t written = pwrite(fd, slot, sizeof slot, CONTACT_AT);
}

bool rguard__contact_read(const char *dir, uint64_t *ms)
{
    struct rguard_trouble_record r = {.time_ms = 0};
    char path[PATH_MAX], slot[RGUARD_SLOT_BYTES] = "";
    const int len = snprintf(path, sizeof path, "%s/" RGUARD_FILE_HISTORY, dir);
    const int fd = len < (int)sizeof path ? rguard__records_open(path, O_RDONLY) : -ENAMETOOLONG;
    const ssize_t bytes = fd >= 0 ? pread(fd, slot, sizeof slot, CONTACT_AT) : 0;
    if (fd >= 0) {
        close(fd);
    }
    *ms = rguard__record_from_slot(slot, &r) ? r.time_ms : 0;
    return bytes != 0;
}
