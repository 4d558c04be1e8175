/* SPDX-License-Identifier: Apache-2.0 */
/* Crash files: a dying process writes its fatal violation there, and the next one reads it. The
 * program may name one, and each replica has one in its directory.
 *
 *     crash file = [record]                                                the program's own
 *                  [record][names of the functions]                        a replica's
 *                  [record][names, padded with spaces][diagnosis]          the same, for a heap or slot error
 *
 * A full disk takes no new file. So a replica's crash file has a spare, whose space is allocated in advance. That has
 * only zeros, unless it holds the record. It has another name, because any crash file is taken for a
 * fault.
 *
 * Invariant: a record is accepted only if it is complete and its checksum matches. */
#include "guard/violation/crash.h"
#include "guard/violation/modules.h"
#include "guard/violation/restart.h"
#include "guard/violation/violation.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

/* The list of crash files lies outside the heap, which may be damaged when it is needed. An item is
 * reused but never unmapped, so a signal handler can follow the list at any time. */
struct rguard__crash_file
{
    struct rguard__crash_file *next;
    /* The process with this id writes the file. It is FREE or TAKEN while none does. */
    pid_t pid;
    /* These are the arguments of rguard__crash_file_watch(), or NULL. */
    const struct rguard__entry *entry;
    const uint64_t *serial;
    char path[RGUARD__CRASH_PATH_MAX - 4 * sizeof(void *)];
};
enum { FREE = 0, TAKEN = -1 };

/* In a file, the callback's number begins at this bit of the flags. */
#define CALLBACK_SHIFT 24
/* With one of these flags, the violation's index is the subject of the call. */
#define HAS_INDEX (RGUARD__CRASH_IN_ENTRY | RGUARD__CRASH_LOADING)

/* This follows the record in a crash file that has a diagnosis. */
struct appendix
{
    char names[RGUARD__SYMBOLS_BYTES];
    struct rguard__diagnosis diagnosis;
    /* This is the diagnosis's site, with the module named by its path. */
    struct rguard__code_location site;
    /* This is the CRC32C of the two fields before it. */
    uint64_t crc;
    /* This stack allocated the block. It is only used for names, and a file from 0.3 lacks it. */
    struct rguard__code_location allocated[RGUARD_SLOT_FRAMES];
};

/* A spare has room for the longest record. Its name is that of the crash file, after this prefix. */
#define SPARE_BYTES    (RGUARD__CRASH_BYTES + sizeof(struct appendix))
#define SPARE_PREFIX   "kept-"
#define SPARE_PATH_MAX (RGUARD__CRASH_PATH_MAX + sizeof SPARE_PREFIX)

static rguard__diagnoser *diagnoser;
static char own_path[RGUARD__CRASH_PATH_MAX];
static struct rguard__crash_file *files;

/* ---- the spare ------------------------------------------------------------------------------- */

/* Makes the path of the spare of the crash file at @path. Returns false if that is too long. */
static bool spare_of(const char *path, char spare[SPARE_PATH_MAX])
{
    const size_t len = strlen(path);
    size_t dir = len;
    if (len >= RGUARD__CRASH_PATH_MAX) {
        return false;
    }
    while (dir > 0 && path[dir - 1] != '/') {
        dir--;
    }
    memcpy(spare, path, dir);
    memcpy(spare + dir, SPARE_PREFIX, sizeof SPARE_PREFIX - 1);
    memcpy(spare + dir + sizeof SPARE_PREFIX - 1, path + dir, len - dir + 1);
    return true;
}

/* Opens that spare, as open() does. */
static int open_spare(const char *path, int flags)
{
    char spare[SPARE_PATH_MAX];
    return spare_of(path, spare) ? open(spare, flags | O_CLOEXEC, 0600) : -1;
}

/* If the disk is full already, the next start tries again. */
static void allocate_spare(const char *path)
{
    const int fd = open_spare(path, O_RDWR | O_CREAT);
    if (fd >= 0) {
        (void)posix_fallocate(fd, 0, SPARE_BYTES);
        close(fd);
    }
}

/* Returns true if the file @fd, which may be -1, is not empty and does not begin with zeros. */
static bool is_written(int fd)
{
    uint64_t magic = 0;
    return fd >= 0 && pread(fd, &magic, sizeof magic, 0) > 0 && magic != 0;
}

/* Replaces what the spare of @path holds by the @len bytes of a record. */
static void put_spare(const char *path, const void *record, size_t len)
{
    char bytes[SPARE_BYTES] = {0};
    const int fd = open_spare(path, O_WRONLY);
    memcpy(bytes, record, len);
    if (fd >= 0) {
        (void)!write(fd, bytes, sizeof bytes);
        close(fd);
    }
}

/* Opens the crash file at @path, or its spare if only that has a record. Returns the descriptor, or -errno. */
static int open_record(const char *path, int flags, bool *is_spare)
{
    const int fd = open(path, flags | O_CLOEXEC);
    const int result = fd >= 0 ? fd : -errno;
    const int spare = is_written(fd) ? -1 : open_spare(path, flags);
    *is_spare = is_written(spare);
    const int unused = *is_spare ? fd : spare;
    if (unused >= 0) {
        close(unused);
    }
    return *is_spare ? spare : result;
}

void rguard__crash_forget(const char *path)
{
    const uint64_t no_magic = 0;
    const int fd = open_spare(path, O_RDWR);
    /* A full disk that copies on write may refuse that. It then does without a spare until the next start. */
    if (is_written(fd) && (pwrite(fd, &no_magic, sizeof no_magic, 0) <= 0 || fdatasync(fd) != 0)) {
        char spare[SPARE_PATH_MAX];
        (void)(spare_of(path, spare) && unlink(spare) == 0);
    }
    if (fd >= 0) {
        close(fd);
    }
    (void)unlink(path);
}

/* ---- which files there are ------------------------------------------------------------------- */

void rguard__crash_path(const char *path)
{
    memcpy(own_path, path, strlen(path) + 1);
}

char *rguard__crash_file_in(const char *dir)
{
    char *absolute = realpath(dir, NULL), *path = NULL;
    if (absolute != NULL && asprintf(&path, "%s/crash", absolute) < 0) {
        path = NULL;
    }
    free(absolute);
    return path;
}

static struct rguard__crash_file *first_file(void)
{
    return __atomic_load_n(&files, __ATOMIC_ACQUIRE);
}

static struct rguard__crash_file *take_item(void)
{
    struct rguard__crash_file *f;
    for (f = first_file(); f != NULL; f = f->next) {
        pid_t unused = FREE;
        if (__atomic_compare_exchange_n(&f->pid, &unused, TAKEN, false, __ATOMIC_ACQ_REL,
                                        __ATOMIC_RELAXED)) {
            return f;
        }
    }
    f = mmap(NULL, sizeof *f, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (f == MAP_FAILED) {
        return NULL;
    }
    f->pid = TAKEN;
    while (!__atomic_compare_exchange_n(&files, &f->next, f, false, __ATOMIC_ACQ_REL,
                                        __ATOMIC_ACQUIRE)) {
    }
    return f;
}

int rguard__crash_file_add(const char *path, struct rguard__crash_file **out)
{
    if (strlen(path) >= sizeof files->path) {
        return -ENAMETOOLONG;
    }
    struct rguard__crash_file *f = take_item();
    if (f == NULL) {
        return -ENOMEM;
    }
    allocate_spare(path);
    memcpy(f->path, path, strlen(path) + 1);
    f->entry = NULL;
    __atomic_store_n(&f->pid, getpid(), __ATOMIC_RELEASE);
    *out = f;
    return 0;
}

void rguard__crash_file_watch(struct rguard__crash_file *file, const struct rguard__entry *entry,
                              const uint64_t *serial)
{
    file->serial = serial;
    __atomic_store_n(&file->entry, entry, __ATOMIC_RELEASE);
}

void rguard__crash_file_remove(struct rguard__crash_file *file)
{
    if (file != NULL) {
        __atomic_store_n(&file->pid, FREE, __ATOMIC_RELEASE);
    }
}

/* ---- writing --------------------------------------------------------------------------------- */

/* Returns the crash file of the apply that this thread is in, or NULL. */
static const char *entry_file(void)
{
    const struct rguard__entry *e = rguard__thread.applying;
    return e != NULL ? e->crash_file : NULL;
}

/* Returns true if this process writes @f. A forked child inherits the list, but must not write its parent's files. */
static bool is_of_this_process(const struct rguard__crash_file *f)
{
    return __atomic_load_n(&f->pid, __ATOMIC_ACQUIRE) == getpid();
}

/* Returns @f, or the next item after it, that this process writes and that is not entry_file(). */
static const struct rguard__crash_file *other_file(const struct rguard__crash_file *f)
{
    const char *taken = entry_file();
    for (; f != NULL; f = f->next) {
        if (!is_of_this_process(f)) {
            continue;
        }
        if (taken == NULL || strcmp(f->path, taken) != 0) {
            return f;
        }
    }
    return NULL;
}

/* Makes @len bytes the content of the file at @path. Returns false on failure. */
static bool put(const char *path, const void *bytes, size_t len)
{
    const int fd = open(path, O_WRONLY | O_CLOEXEC | O_CREAT | O_TRUNC, 0600);
    if (fd < 0) {
        return false;
    }
    const bool complete = write(fd, bytes, len) == (ssize_t)len;
    close(fd);
    return complete;
}

static void put_call(const char *path, const struct rguard_violation *v, uint32_t flags,
                     struct rguard__call call)
{
    struct rguard__crash crash;
    memset(&crash, 0, sizeof crash);
    crash.magic = RGUARD__CRASH_MAGIC;
    crash.version = RGUARD__CRASH_VERSION;
    crash.size = RGUARD__CRASH_BYTES;
    crash.v = *v;
    /* The record has no field for the subject of a call. Unless that is the index, it takes the term's place. */
    if (call.callback != RGUARD__CALLBACK_NONE && (flags & HAS_INDEX) == 0) {
        crash.v.term = call.subject;
    }
    crash.crc = rguard_crc32c(0, &crash, offsetof(struct rguard__crash, crc));
    crash.flags = flags | (uint32_t)call.callback << CALLBACK_SHIFT |
                  (flags != 0 && rguard__self()->proves_bug ? RGUARD__CRASH_PROVES_BUG : 0u);
    /* Only a replica's crash file has a spare. */
    if (!put(path, &crash, RGUARD__CRASH_BYTES) && path != own_path) {
        put_spare(path, &crash, RGUARD__CRASH_BYTES);
        /* An empty file stands for a fault, in case the spare has failed too. */
        if (flags == 0) {
            unlink(path);
        }
    }
}

static void put_record(const char *path, const struct rguard_violation *v, uint32_t flags)
{
    put_call(path, v, flags, (struct rguard__call){0});
}

uint32_t rguard__crash_flags_in(const struct rguard__entry *e)
{
    uint32_t flags = RGUARD__CRASH_FAULT | RGUARD__CRASH_IN_ENTRY;
    if (e->never_applied) {
        flags |= RGUARD__CRASH_NEVER_APPLIED;
    }
    if (e->erred_elsewhere) {
        flags |= RGUARD__CRASH_ERRED_ELSEWHERE;
    }
    if (rguard__self()->callback == RGUARD__CALLBACK_PREFETCH) {
        flags |= RGUARD__CRASH_PREFETCHING;
    }
    return flags;
}

uint32_t rguard__crash_flags_loading(const struct rguard__entry *e)
{
    return RGUARD__CRASH_FAULT | RGUARD__CRASH_LOADING |
           (e->load_has_crashed ? RGUARD__CRASH_LOADING_AGAIN : 0u);
}

/* Returns true if this thread, which is in the call @here, takes part in a load of a snapshot by the engine of @e. */
static bool is_in_load(const struct rguard__entry *e, struct rguard__call here)
{
    /* A fault outside this engine's callbacks says nothing about its snapshot. */
    if (rguard__self()->calling != e) {
        return false;
    }
    /* A callback that saves a snapshot is no part of a load. */
    if (rguard__callback_task(here.callback) == RGUARD__TASK_SAVE) {
        return false;
    }
    return __atomic_load_n(&e->snapshot, __ATOMIC_ACQUIRE) != 0;
}

/* Writes the fault @v of this thread to @f, whose owner may be busy on another. The record is there before
 * the owner's memory is read, which the fault may have damaged. */
static void put_beside(const struct rguard__crash_file *f, const struct rguard_violation *v)
{
    put_record(f->path, v, RGUARD__CRASH_FAULT);
    const struct rguard__entry *e = __atomic_load_n(&f->entry, __ATOMIC_ACQUIRE);
    const struct rguard__thread *t = rguard__self();
    const struct rguard__call here = rguard__call_here();
    struct rguard_violation moved = *v;
    if (e == NULL) {
        return;
    }
    /* A query may run without `calling`, which would name its engine, so it counts for every owner. */
    const bool is_own = t->calling == e || here.callback == RGUARD__CALLBACK_QUERY;
    const struct rguard__call call = is_own ? here : (struct rguard__call){0};
    /* A call that has only taken too long says nothing about what it was given. Background work says
     * nothing about an opening or a load that runs meanwhile. */
    const bool may_blame =
        v->kind != RGUARD_V_TIMEOUT && here.callback != RGUARD__CALLBACK_BACKGROUND;
    if (e->opening != 0 && may_blame) {
        put_call(f->path, v,
                 RGUARD__CRASH_FAULT | RGUARD__CRASH_OPENING |
                     (e->opening > 1 ? RGUARD__CRASH_OPENING_AGAIN : 0u),
                 call);
    } else if (here.callback == RGUARD__CALLBACK_NONE &&
               __atomic_load_n(f->serial, __ATOMIC_ACQUIRE) % 2 != 0) {
        /* The owner is applying an entry, and a thread that is in no callback may have worked for that. */
        moved.index = __atomic_load_n(&e->index, __ATOMIC_RELAXED);
        moved.term = __atomic_load_n(&e->term, __ATOMIC_RELAXED);
        put_record(f->path, &moved, RGUARD__CRASH_FAULT | RGUARD__CRASH_BESIDE_ENTRY);
    } else if (may_blame && is_in_load(e, here)) {
        moved.index = e->snapshot;
        moved.term = e->sender;
        put_call(f->path, &moved, rguard__crash_flags_loading(e), call);
    } else if (is_own) {
        put_call(f->path, v, RGUARD__CRASH_FAULT, call);
    }
}

/* A supervisor's abort may reach any thread, and is meant for what holds the loop. */
static void put_records(const struct rguard_violation *v, bool is_fault)
{
    if (entry_file() != NULL && is_fault) {
        put_call(entry_file(), v, rguard__crash_flags_in(rguard__self()->applying),
                 rguard__call_here());
    } else if (entry_file() != NULL) {
        put_record(entry_file(), v, 0);
    }
    for (const struct rguard__crash_file *f = other_file(first_file()); f != NULL;
         f = other_file(f->next)) {
        const struct rguard__entry *e = __atomic_load_n(&f->entry, __ATOMIC_ACQUIRE);
        if (is_fault) {
            put_beside(f, v);
        } else {
            put_call(f->path, v, 0,
                     e != NULL ? rguard__call_on_loop(&e->calls) : (struct rguard__call){0});
        }
    }
}

void rguard__crash_write(const struct rguard_violation *v, bool is_fault)
{
    if (own_path[0] != '\0') {
        put_record(own_path, v, 0);
    }
    put_records(v, is_fault);
}

void rguard__crash_note(const struct rguard_violation *v)
{
    put_records(v, true);
}

/* Returns @f, or the next item after it, whose owner keeps its engine's files. */
static const struct rguard__crash_file *keeper(const struct rguard__crash_file *f)
{
    for (; f != NULL; f = f->next) {
        const struct rguard__entry *e = __atomic_load_n(&f->entry, __ATOMIC_ACQUIRE);
        if (is_of_this_process(f) && e != NULL && e->keeps_files) {
            return f;
        }
    }
    return NULL;
}

bool rguard__crash_asks_if_intact(void)
{
    return keeper(first_file()) != NULL;
}

void rguard__crash_mark_intact(enum rguard__crash_flag flag)
{
    const off_t at = offsetof(struct rguard__crash, flags);
    for (const struct rguard__crash_file *f = keeper(first_file()); f != NULL;
         f = keeper(f->next)) {
        bool is_spare;
        const int fd = open_record(f->path, O_RDWR, &is_spare);
        uint32_t flags;
        if (fd >= 0 && pread(fd, &flags, sizeof flags, at) == (ssize_t)sizeof flags) {
            flags |= flag;
            (void)!pwrite(fd, &flags, sizeof flags, at);
        }
        if (fd >= 0) {
            close(fd);
        }
    }
}

bool rguard__crash_takes_names(void)
{
    return entry_file() != NULL || other_file(first_file()) != NULL;
}

void rguard__crash_diagnose_with(rguard__diagnoser *diagnose)
{
    __atomic_store_n(&diagnoser, diagnose, __ATOMIC_RELEASE);
}

void rguard__crash_diagnose(const struct rguard_violation *v, struct rguard__diagnosis *out)
{
    rguard__diagnoser *diagnose = __atomic_load_n(&diagnoser, __ATOMIC_ACQUIRE);
    if (diagnose != NULL && rguard__crash_takes_names()) {
        diagnose(v, out);
    }
}

static uint32_t crc_of(const struct appendix *a)
{
    const size_t from = offsetof(struct appendix, diagnosis);
    return rguard_crc32c(0, (const char *)a + from, offsetof(struct appendix, crc) - from);
}

static void put_appendix(const char *path, const struct appendix *a, size_t len)
{
    bool is_spare;
    const int fd = open_record(path, O_RDWR, &is_spare);
    if (fd >= 0) {
        (void)!pwrite(fd, a, len, RGUARD__CRASH_BYTES);
        close(fd);
    }
}

void rguard__crash_append(const struct rguard_violation *v, const char *names,
                          const struct rguard__diagnosis *d)
{
    struct appendix a = {.diagnosis = *d, .site = rguard__locate_by_path(d->site)};
    const size_t len = d->error != RGUARD__NO_DIAGNOSIS ? sizeof a : strlen(names);
    RGUARD_ASSERT(strlen(names) < sizeof a.names);
    memset(a.names, ' ', sizeof a.names);
    memcpy(a.names, names, strlen(names));
    a.crc = crc_of(&a);
    for (uint32_t i = 0; i < v->n_alloc_frames; i++) {
        a.allocated[i] = rguard__locate_by_path(v->alloc_frames[i]);
    }
    if (entry_file() != NULL) {
        put_appendix(entry_file(), &a, len);
    }
    for (const struct rguard__crash_file *f = other_file(first_file()); f != NULL;
         f = other_file(f->next)) {
        put_appendix(f->path, &a, len);
    }
}

/* ---- reading --------------------------------------------------------------------------------- */

/* Reads what follows the record in the crash file @fd into @crash. */
static void read_appendix(int fd, struct rguard__crash *crash)
{
    struct appendix a;
    const ssize_t n = pread(fd, &a, sizeof a, RGUARD__CRASH_BYTES);
    size_t len = n > 0 ? strnlen(a.names, rguard__min((size_t)n, sizeof a.names - 1)) : 0;
    while (len > 0 && a.names[len - 1] == ' ') {
        len--;
    }
    for (size_t i = 0; i < len; i++) {
        crash->names[i] = a.names[i] < ' ' || a.names[i] > '~' ? '?' : a.names[i];
    }
    /* A file without a diagnosis ends after the names, and one of release 0.3 ends before `allocated`. */
    if (n >= (ssize_t)offsetof(struct appendix, allocated) && a.crc == crc_of(&a) &&
        a.diagnosis.error < RGUARD__ERRORS) {
        crash->diagnosis = a.diagnosis;
        crash->diagnosis.site = rguard__code_address(a.site, RGUARD__BY_PATH);
    }
    for (size_t i = 0; n == (ssize_t)sizeof a && i < RGUARD_SLOT_FRAMES; i++) {
        crash->allocated[i] = rguard__code_address(a.allocated[i], RGUARD__BY_PATH);
    }
}

int rguard__crash_load(const char *path, struct rguard__crash *out)
{
    bool is_spare;
    const int fd = open_record(path, O_RDONLY, &is_spare);
    if (fd < 0) {
        return fd;
    }
    struct rguard__crash crash = {.magic = 0};
    struct stat file;
    ssize_t n = read(fd, &crash, RGUARD__CRASH_BYTES);
    int rv = n < 0 || fstat(fd, &file) != 0 ? -errno : 0;
    read_appendix(fd, &crash);
    close(fd);
    if (rv != 0) {
        return rv;
    }
    if (crash.magic == 0) {
        return -ENODATA;
    }
    if (n != (ssize_t)RGUARD__CRASH_BYTES || crash.magic != RGUARD__CRASH_MAGIC ||
        crash.version != RGUARD__CRASH_VERSION || crash.size != RGUARD__CRASH_BYTES ||
        crash.crc != rguard_crc32c(0, &crash, offsetof(struct rguard__crash, crc))) {
        return RGUARD_ECHECKSUM;
    }
    crash.written_ns = (uint64_t)file.st_mtim.tv_sec * 1000000000u + (uint64_t)file.st_mtim.tv_nsec;
    crash.callback = crash.flags >> CALLBACK_SHIFT;
    crash.flags &= (1u << CALLBACK_SHIFT) - 1;
    /* put_call() has left the subject of the call in the index, or put it in the term's place. */
    if ((crash.flags & HAS_INDEX) != 0) {
        crash.subject = crash.v.index;
    } else if (crash.callback != RGUARD__CALLBACK_NONE) {
        crash.subject = crash.v.term;
        crash.v.term = 0;
    }
    /* A release before 0.9 may have left the spare unread, and applied the entry since. */
    if (is_spare && rguard__history()->restarts == 0) {
        crash.flags &= ~(uint32_t)(RGUARD__CRASH_NEVER_APPLIED | RGUARD__CRASH_IN_ENTRY);
    }
    if ((crash.flags & RGUARD__CRASH_LOADING) != 0) {
        crash.snapshot = crash.v.index;
        crash.sender = crash.v.term;
        crash.v.index = crash.v.term = 0;
    }
    *out = crash;
    return 0;
}

int rguard_crash_read(const char *path, struct rguard_violation *out)
{
    struct rguard__crash crash;
    const int rv = path != NULL && out != NULL ? rguard__crash_load(path, &crash) : -EINVAL;
    if (rv == 0) {
        *out = crash.v;
    }
    return rv == -ENODATA ? RGUARD_ECHECKSUM : rv;
}
