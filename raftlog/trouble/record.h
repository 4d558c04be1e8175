/* SPDX-License-Identifier: Apache-2.0 */
/* A record of the history is one line of text, both in a reply to rguard-status and in the file:
 *
 *     SERIAL TIME MEMBER GROUP KIND PHASE CODE TEXT
 *     17 1798942041123 2 0 388 begins disk_full its disk is full
 *
 * The file has RGUARD_RECORDS slots, in no order. A slot begins with the CRC32C of its other bytes, in
 * eight hexadecimal digits and a blank. The line follows, padded with blanks, and a newline.
 *
 * A replica that is no group of a host adds one more slot, which is no part of its history. The time of that record
 * is its last contact with a quorum, by which a backup is dated.
 *
 * Invariant: a damaged slot costs only its own record. */
#ifndef RGUARD_RAFTLOG_TROUBLE_RECORD_H
#define RGUARD_RAFTLOG_TROUBLE_RECORD_H

#include <stdint.h>

#define RGUARD_RECORDS      512u
#define RGUARD_SLOT_BYTES   512u
#define RGUARD_RECORD_KINDS 4096u
/* The text of a record has fewer bytes than this. A longer one is cut. */
#define RGUARD_RECORD_TEXT 440u
/* A contact is recorded once in this many ms. */
#define RGUARD_CONTACT_MS 500u

enum rguard_record_phase {
    RGUARD_RECORD_HAPPENS,
    RGUARD_RECORD_BEGINS,
    RGUARD_RECORD_ENDS,
    RGUARD_RECORD_PHASES
};

struct rguard_trouble_record
{
    uint64_t serial;  /* A member numbers its records from 1. An empty slot has 0. */
    uint64_t time_ms; /* This is Unix time, by the member's clock. */
    uint64_t member, group;
    uint64_t kind; /* Records with the same number displace each other first. */
    enum rguard_record_phase phase;
    char code[32];
    char text[RGUARD_RECORD_TEXT];
};

/* Returns the word for @phase. */
const char *rguard__record_phase_name(enum rguard_record_phase phase);
/* Writes the line of @r, with a NUL, and returns @line. */
const char *rguard__record_format(const struct rguard_trouble_record *r,
                                  char line[RGUARD_SLOT_BYTES]);
/* Parses @line. Returns false if it is no record. */
bool rguard__record_parse(const char *line, struct rguard_trouble_record *out);
/* Writes the slot of @r, which may be empty. */
void rguard__record_to_slot(const struct rguard_trouble_record *r, char slot[RGUARD_SLOT_BYTES]);
/* Parses @slot. Returns false if it is damaged. An empty one leaves @out as it is. */
bool rguard__record_from_slot(const char slot[RGUARD_SLOT_BYTES],
                              struct rguard_trouble_record *out);

/* Opens the history at @path with the @flags of open(2). Returns a descriptor, or -errno, which is
 * -EINVAL for anything but a regular file. */
int rguard__records_open(const char *path, int flags);
/* Reads the file @fd into @records, which must be zeroed. Returns how many slots are damaged or missing. */
unsigned rguard__records_read(int fd, struct rguard_trouble_record records[RGUARD_RECORDS]);

/* Stores the time @ms of a contact in the file @fd. A failure leaves an earlier time, or none. */
void rguard__contact_write(int fd, uint64_t ms);
/* Sets *@ms to the time of the last contact in the history of @dir, or to 0 if that is not known. Returns false if
 * the history has no slot for it. */
bool rguard__contact_read(const char *dir, uint64_t *ms);

#endif
