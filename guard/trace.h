/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TRACE_H
#define RGUARD_TRACE_H

#include <raftguard/version.h>
#include <stddef.h>
#include <stdint.h>

/* The trace ring is a memory-mapped file of 64-byte event records. A replica writes a record with a
 * few stores and no system call but clock_gettime. The records survive SIGKILL, because the pages
 * belong to the file. rguard-converge gives each process a ring and computes all its durations from
 * them.
 *
 *     offset 0      struct rguard_trace_header (4096 bytes)
 *     offset 4096   capacity x struct rguard_trace_record; record n is at slot n % capacity
 *
 * A record is valid if and only if record.seq == n + 1 for the slot's n (seq is stored last, with
 * release order). Times are CLOCK_MONOTONIC, comparable between processes of one machine. */

/* A trace file starts with this number, which reads "RGTRACE1". */
#define RGUARD_TRACE_MAGIC 0x3145434152544752ULL

/* This table lists the events, and what a record's fields a and b hold for each. T0 to T9 are the
 * stages of a recovery as rguard-converge reports them. A "notice" is a handover message. */
#define RGUARD_TRACE_EVENTS(X)                                                                  \
    /* The replica has opened; a = node id, b = an enum rguard_trace_saves. */                  \
    X(RGUARD_TRACE_START, 1, "start")                                                           \
    /* T0: A failpoint has fired; a = hash of its name, b = action. */                          \
    X(RGUARD_TRACE_FAULT, 2, "fault")                                                           \
    /* T1: A violation was detected; a = its kind, b = its class. */                            \
    X(RGUARD_TRACE_DETECTED, 3, "detected")                                                     \
    /* T2: The node is isolated: from here on it sends and acknowledges nothing. */             \
    X(RGUARD_TRACE_CONTAINED, 4, "contained")                                                   \
    /* T3: The leader has sent its handover message; a = peers reached. */                      \
    X(RGUARD_TRACE_NOTICE_SENT, 5, "notice_sent")                                               \
    /* T3': A handover message has arrived; a = leader id, b = own rank as successor. */        \
    X(RGUARD_TRACE_NOTICE_RECV, 6, "notice_recv")                                               \
    /* T4: The write-ahead log was verified; a = verdict, b = last index. */                    \
    X(RGUARD_TRACE_WAL_VERIFIED, 7, "wal_verified")                                             \
    /* T5: The state was rolled back; a = digest, b = 1 by the undo log, 2 or 3 by a reload. */ \
    X(RGUARD_TRACE_ROLLED_BACK, 8, "rolled_back")                                               \
    /* T6: The node campaigns; a = 1 after a handover message, 0 after a timeout. */            \
    X(RGUARD_TRACE_CANDIDATE, 9, "candidate")                                                   \
    /* T7: The node has become leader. */                                                       \
    X(RGUARD_TRACE_LEADER, 10, "leader")                                                        \
    /* The node has become a follower; a = leader id, 0 when not known. */                      \
    X(RGUARD_TRACE_FOLLOWER, 11, "follower")                                                    \
    /* The recovery state has changed; a = state left, b = state entered. */                    \
    X(RGUARD_TRACE_LADDER, 12, "ladder")                                                        \
    /* Peers have confirmed the state's digest; a = digest, b = index agreed on. */             \
    X(RGUARD_TRACE_PROBATION_END, 13, "probation_end")                                          \
    /* T9: The node serves again. */                                                            \
    X(RGUARD_TRACE_SERVING, 14, "serving")                                                      \
    /* The process is dying of a fatal violation; a = signal. */                                \
    X(RGUARD_TRACE_DIED, 15, "died")                                                            \
    /* The replica has closed cleanly. */                                                       \
    X(RGUARD_TRACE_STOP, 16, "stop")                                                            \
    /* A client was answered; a = commands so far. */                                           \
    X(RGUARD_TRACE_ACK, 17, "ack")                                                              \
    /* A command was applied; a = digest of the state after it. */                              \
    X(RGUARD_TRACE_APPLIED, 18, "applied")                                                      \
    /* The snapshot that a failpoint has asked for is stored; or a = minus its error. */        \
    X(RGUARD_TRACE_SNAPSHOT, 19, "snapshot")                                                    \
    /* Index, a and b hold the next 24 bytes of the text on the options: see below. */          \
    X(RGUARD_TRACE_OPTIONS, 20, "options")                                                      \
    /* The load of the snapshot at the index has begun (a = 1) or ended (a = 0). */             \
    X(RGUARD_TRACE_LOAD, 21, "load")

enum rguard_trace_event {
#define RGUARD_TRACE_ENUM(name, value, text) name = value,
    RGUARD_TRACE_EVENTS(RGUARD_TRACE_ENUM)
#undef RGUARD_TRACE_ENUM
};

/* The records RGUARD_TRACE_OPTIONS that follow a RGUARD_TRACE_START spell a line of text, if their
 * NULs are dropped. It has a word NAME=VALUE for the timeouts, and for each option
 * that is set, such as "election_ms=1000 watch=1". The word "service=1" stands for a service, and
 * "engine.digest=NULL" for an engine without digest(). */

/* RGUARD_TRACE_START says whether the engine saves snapshots. */
enum rguard_trace_saves {
    RGUARD_TRACE_SAVES_UNKNOWN = 0,
    RGUARD_TRACE_SAVES_NO = 1,
    RGUARD_TRACE_SAVES_YES = 2
};

/* This header is at offset 0 of a trace file. */
struct rguard_trace_header
{
    uint64_t magic;
    /* The format version is 1. */
    uint32_t version;
    /* The size of a record is 64 bytes. */
    uint32_t record_size;
    /* The ring has room for this many records. */
    uint64_t capacity;
    /* This atomic counter is the number of records ever written. */
    uint64_t head;
};

/* A record describes one event (enum rguard_trace_event) at the time ns, on CLOCK_MONOTONIC. */
struct rguard_trace_record
{
    uint64_t ns;
    uint32_t event;
    uint32_t pid;
    uint64_t term;
    uint64_t index;
    uint64_t a;
    uint64_t b;
    uint64_t reserved;
    /* The sequence number is 1 + the number of this record, or 0 if the record is not written. */
    uint64_t seq;
};

#ifdef __cplusplus
extern "C" {
#endif

/* Maps the file at @path as this process's trace ring, and closes any earlier one. Do not call it
 * from a signal handler.
 *
 * @capacity: the number of records, if the file has to be created; 0 for 262,144, which take 16 MiB.
 * Errors:    -errno; RGUARD_EUNSUPPORTED when the file is not a ring. */
RGUARD_API int rguard_trace_open(const char *path, uint64_t capacity);

/* Writes one record, if a ring is open. Any thread may call it, and it is async-signal-safe.
 *
 * Cost: ~40 ns. */
RGUARD_API void rguard_trace(uint32_t event, uint64_t term, uint64_t index, uint64_t a, uint64_t b);

/* Unmaps the ring; the file stays. */
RGUARD_API void rguard_trace_close(void);

/* Returns the name of an event, such as "notice_sent" for RGUARD_TRACE_NOTICE_SENT, or "?". */
RGUARD_API const char *rguard_trace_event_name(uint32_t event);

#ifdef __cplusplus
}
#endif
#endif
