/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_CRASH_H
#define RGUARD_GUARD_CRASH_H

/* Function names for backtraces, and crash files. */
#include "guard/violation/diagnosis.h"

#include <raftguard/guard.h>

/* A line of function names has at most this many bytes, with its NUL. */
#define RGUARD__SYMBOLS_BYTES 400u
/* This is the line if no function has a name. */
#define RGUARD__NO_SYMBOLS "code without symbols"

/* Writes the function names of the innermost @frames to @out, as in "store < apply < ...". Frames
 * without a symbol are skipped. This is signal-safe. */
void rguard__symbolize(const uint64_t *frames, uint32_t n, char out[RGUARD__SYMBOLS_BYTES]);
/* Writes the function names for @v, a fault that this thread is handling now. For a fault inside a
 * shared library it unwinds the stack, since such code may lack frame pointers. */
void rguard__symbolize_fault(const struct rguard_violation *v, char out[RGUARD__SYMBOLS_BYTES]);
/* Returns the name of the function at the address @offset in the ELF file of @len bytes at @file,
 * or NULL. The string points into @file. */
const char *rguard__elf_function(const void *file, size_t len, uint64_t offset);

/* ---- crash files ----------------------------------------------------------------------------- */

/* The path of a crash file has at most this many bytes, with its NUL. */
#define RGUARD__CRASH_PATH_MAX 4096u
/* A crash file starts with this number, which reads "RGCRASH1". */
#define RGUARD__CRASH_MAGIC   0x3148534152434752u
#define RGUARD__CRASH_VERSION 3u

enum rguard__crash_flag {
    /* The process ended by a fault, and neither on purpose nor by a signal from outside. So any of
     * its memory may have been damaged. */
    RGUARD__CRASH_FAULT = 1,
    /* The fault was in the apply of the violation's entry, by the owner of this crash file. */
    RGUARD__CRASH_IN_ENTRY = 2,
    /* That entry had never been applied by the owner of this crash file. */
    RGUARD__CRASH_NEVER_APPLIED = 4,
    /* That entry had made a memory error on another member before. */
    RGUARD__CRASH_ERRED_ELSEWHERE = 8,
    /* The fault was on another thread, while the owner of this crash file applied the violation's entry.
     * That thread may have worked for the entry, or for nobody. */
    RGUARD__CRASH_BESIDE_ENTRY = 16,
    /* The fault came while the owner's engine was asked what its state on disk has. */
    RGUARD__CRASH_OPENING = 32,
    /* The process before that one had ended in the same call. */
    RGUARD__CRASH_OPENING_AGAIN = 64,
    /* The fault was in a callback of an engine, while the owner's loaded a snapshot. In the file, the violation has
     * that snapshot's index, and its sender in place of a term. */
    RGUARD__CRASH_LOADING = 128,
    /* A load had ended an earlier process too, and none had succeeded since. */
    RGUARD__CRASH_LOADING_AGAIN = 256,
    /* The fault was on a thread in no callback of an engine, and was no evidence of corruption (evidence.h).
     * The guarded heap was then verified, and showed none either. */
    RGUARD__CRASH_OUTSIDE = 512,
    /* The fault shows a bug in the program for certain (rguard__proves_bug()). */
    RGUARD__CRASH_PROVES_BUG = 1024,
    /* The fault in the violation's entry came while the engine was shown a later command. */
    RGUARD__CRASH_PREFETCHING = 2048,
    /* This is as RGUARD__CRASH_OUTSIDE, but for a fault or a timeout inside a callback. */
    RGUARD__CRASH_INTACT = 4096,
    /* This stands in place of those two if the fault may have been a wild write. */
    RGUARD__CRASH_WILD_WRITE = 8192
};

/* A crash file starts with the first RGUARD__CRASH_BYTES of this record. */
struct rguard__crash
{
    uint64_t magic;
    uint32_t version;
    uint32_t size;
    struct rguard_violation v;
    /* This is the CRC32C of all the bytes before it. */
    uint32_t crc;
    /* These are enum rguard__crash_flag values. A file from before 0.3 has 0. */
    uint32_t flags;

    /* rguard__crash_load() takes these from the rest of the file, and zeroes what is not there.
     * The diagnosis's site, and v.alloc_frames as `allocated`, are addresses in the reader's process. */
    struct rguard__diagnosis diagnosis;
    char names[RGUARD__SYMBOLS_BYTES];
    uint64_t allocated[RGUARD_SLOT_FRAMES];
    /* With RGUARD__CRASH_LOADING, these are the fields of struct rguard__entry that have the same names. */
    uint64_t snapshot, sender;
    /* The process has ended in this call of the owner's engine (struct rguard__call). The file has the callback in the
     * top byte of the flags, and a subject that is no entry and no load in place of the term. */
    uint64_t callback, subject;
    /* The file was written at this Unix time. */
    uint64_t written_ns;
    /* True if the file was empty, so that nothing is known of the fault. */
    bool is_lost;
};
#define RGUARD__CRASH_BYTES offsetof(struct rguard__crash, diagnosis)

/* Has @diagnose, which must be signal-safe, explain each later fatal violation for the crash
 * files. */
typedef void rguard__diagnoser(const struct rguard_violation *v, struct rguard__diagnosis *out);
void rguard__crash_diagnose_with(rguard__diagnoser *diagnose);

/* Has @blame look for the cause of each later fatal fault, as rguard__heap.blame_overrun() does. */
typedef bool rguard__blamer(struct rguard_violation *v, bool everywhere);
void rguard__fatal_blames_with(rguard__blamer *blame);

/* Has @check verify the whole heap after each later fault that is no evidence of corruption, as
 * rguard__heap.is_intact() does. Without it no crash file gets RGUARD__CRASH_OUTSIDE. */
void rguard__fatal_checks_with(bool (*check)(void));

/* Sets the path of the program's own crash file; "" means none. The path is copied. */
void rguard__crash_path(const char *path);

/* Returns the absolute path of the crash file in the directory @dir, from malloc(), or NULL with
 * errno set. */
char *rguard__crash_file_in(const char *dir);
/* Has every fatal violation of this process, but none of its children, written to @path too, with
 * the names of the functions. The space for that is allocated now. Returns 0 or -errno. */
struct rguard__crash_file;
int rguard__crash_file_add(const char *path, struct rguard__crash_file **out);
/* Has the records in @file say what its owner was doing when another thread faults. The owner applies
 * @entry while *@serial is odd. Both must stay valid until @file is removed. */
struct rguard__entry;
void rguard__crash_file_watch(struct rguard__crash_file *file, const struct rguard__entry *entry,
                              const uint64_t *serial);
/* Undoes rguard__crash_file_add(). NULL is allowed. */
void rguard__crash_file_remove(struct rguard__crash_file *file);

/* Reads the record in the crash file at @path. Errors: -ENODATA if the file is empty, and otherwise those of
 * rguard_crash_read(). */
int rguard__crash_load(const char *path, struct rguard__crash *out);
/* Removes the record in the crash file at @path. */
void rguard__crash_forget(const char *path);

/* Has @hook run after a fatal fault is reported. It may end the process in a way of its own. */
void rguard__fatal_ends_with(rguard_violation_hook hook, void *user);

/* The rest of this header is signal-safe. */

/* Returns the flags for a fault in the apply of the entry @e. */
uint32_t rguard__crash_flags_in(const struct rguard__entry *e);
/* Returns the RGUARD__CRASH_* flags that record a crash in the load of a snapshot. @e tells whether
 * that load has crashed before. */
uint32_t rguard__crash_flags_loading(const struct rguard__entry *e);
/* Writes the fatal violation @v to all crash files. @is_fault stands for RGUARD__CRASH_FAULT. */
void rguard__crash_write(const struct rguard_violation *v, bool is_fault);
/* Writes the fault @v, which the process may survive, to all crash files but the program's. */
void rguard__crash_note(const struct rguard_violation *v);
/* Returns true if a replica of this process would keep its database after a crash that has left the heap intact. */
bool rguard__crash_asks_if_intact(void);
/* Adds @flag to the crash file of each replica that would keep its database. */
void rguard__crash_mark_intact(enum rguard__crash_flag flag);
/* Returns true if there is a crash file to which rguard__crash_append() would add anything. */
bool rguard__crash_takes_names(void);
/* Adds the function @names and the diagnosis @d of @v to all crash files but the program's. */
void rguard__crash_append(const struct rguard_violation *v, const char *names,
                          const struct rguard__diagnosis *d);
/* Fills @out with the diagnosis of @v, if the crash files take one. */
void rguard__crash_diagnose(const struct rguard_violation *v, struct rguard__diagnosis *out);

/* Returns true if a check has found @v some time after the access, whose stack is thus unknown. */
static inline bool rguard__was_found_later(const struct rguard_violation *v)
{
    /* A signal comes at the access itself. */
    if (v->signo != 0) {
        return false;
    }
    /* The violation names the call or the access that was checked, and has its stack. */
    if (v->what[0] != '\0') {
        return false;
    }
    /* These two are found at the call that has made the mistake. */
    return v->kind != RGUARD_V_IO && v->kind != RGUARD_V_DOUBLE_FREE;
}
/* Returns true if the damage in @v does not begin at the edge of its block, which is then only the nearest. */
static inline bool rguard__may_blame_neighbour(const struct rguard_violation *v)
{
    return v->kind == RGUARD_V_CANARY && (v->slot_offset > 0 || v->offset < -1);
}
/* Returns true if the heap's finding @v of this thread, with the diagnosis @d, is enough for a mitigation,
 * so that the bug need not strike twice. */
bool rguard__proves_bug(const struct rguard_violation *v, const struct rguard__diagnosis *d);

/* Returns the diagnosis of the fatal violation for which this thread is running the hooks. */
struct rguard__diagnosis rguard__fatal_diagnosis(void);

/* Sets whether a fatal fault is also reported on standard error. */
void rguard__crash_to_stderr(bool on);
/* Aborts the process for a reason that the caller has logged, and that is no fault: nothing is
 * reported, and the process does not restart. */
__attribute__((noreturn)) void rguard__abort_on_purpose(void);

#endif
