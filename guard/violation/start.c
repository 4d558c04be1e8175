/* SPDX-License-Identifier: Apache-2.0 */
/* Notes how the process was started, in one mapping:
 *
 *     [struct rguard__start][libraries][argv][envp][their strings]
 *
 * Invariant: the mapping is read-only once it is filled, and so out of reach of a wild store. */
#include "guard/violation/start.h"

#include "guard/support/proc.h"
#include "guard/support/syscall.h"

#include <fcntl.h>
#include <link.h>
#include <linux/capability.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

/* This is IOPRIO_WHO_PROCESS, which older headers lack. */
#define IO_OF_THREAD 1

/* ---- what has changed ------------------------------------------------------------------------ */

static struct rguard__file_id id_of(int fd, const char *path)
{
    struct stat st;
    return fstatat(fd, path, &st, AT_EMPTY_PATH) == 0
               ? (struct rguard__file_id){st.st_dev, st.st_ino}
               : (struct rguard__file_id){0, 0};
}

bool rguard__is_file(int fd, const char *path, struct rguard__file_id id)
{
    const struct rguard__file_id now = id_of(fd, path);
    return now.device == id.device && now.inode == id.inode && id.inode != 0;
}

static bool exists(const char *path)
{
    return id_of(AT_FDCWD, path).inode != 0;
}

static uint64_t capabilities(void)
{
    struct __user_cap_header_struct header = {_LINUX_CAPABILITY_VERSION_3, 0};
    struct __user_cap_data_struct sets[2] = {{0, 0, 0}, {0, 0, 0}};
    RGUARD__SYSCALL(SYS_capget, &header, sets);
    return (uint64_t)sets[1].permitted << 32 | sets[0].permitted;
}

bool rguard__start_is_upgraded(const struct rguard__start *s)
{
    if (s->is_privileged || rguard__is_file(AT_FDCWD, s->command, s->program_id) ||
        !exists(s->command)) {
        return false;
    }
    for (unsigned i = 0; i < s->n_libraries; i++) {
        if (!rguard__is_file(AT_FDCWD, s->libraries[i].path, s->libraries[i].id)) {
            return true;
        }
    }
    return false;
}

const char *rguard__start_obstacle(const struct rguard__start *s)
{
    if (!rguard__is_file(AT_FDCWD, "/", s->root_id)) {
        return "the process has changed its root directory";
    }
    if (RGUARD__SYSCALL(SYS_geteuid) != s->user || (s->capabilities & ~capabilities()) != 0) {
        return "the process has dropped privileges";
    }
    for (unsigned i = 0; i < s->n_libraries; i++) {
        /* After an upgrade the restart runs the new program, which need not use the old libraries. */
        if (!exists(s->libraries[i].path) && !rguard__start_is_upgraded(s)) {
            return "a library of the program has been removed";
        }
    }
    return NULL;
}

bool rguard__start_restore_ids(const struct rguard__start *s)
{
    if (!s->is_privileged) {
        return true;
    }
    if (RGUARD__SYSCALL(SYS_getgid) != s->real_group &&
        RGUARD__SYSCALL(SYS_setresgid, s->real_group, -1, -1) != 0) {
        return false;
    }
    return RGUARD__SYSCALL(SYS_getuid) == s->real_user ||
           RGUARD__SYSCALL(SYS_setresuid, s->real_user, -1, -1) == 0;
}

struct rguard__priority rguard__priority(void)
{
    struct rguard__priority p = {.policy = (int)RGUARD__SYSCALL(SYS_sched_getscheduler),
                                 .nice = 20 - (int)RGUARD__SYSCALL(SYS_getpriority, PRIO_PROCESS),
                                 .io = (int)RGUARD__SYSCALL(SYS_ioprio_get, IO_OF_THREAD)};
    RGUARD__SYSCALL(SYS_sched_getparam, 0, &p.real_time);
    return p;
}

/* Only what differs is set, because a seccomp filter may forbid calls that the program never
 * makes. */
bool rguard__priority_set(struct rguard__priority p)
{
    const struct rguard__priority now = rguard__priority();
    bool done =
        now.nice == p.nice || RGUARD__SYSCALL(SYS_setpriority, PRIO_PROCESS, 0, p.nice) == 0;
    if (now.policy != p.policy || now.real_time != p.real_time) {
        done &= RGUARD__SYSCALL(SYS_sched_setscheduler, 0, p.policy, &p.real_time) == 0;
    }
    if (now.io != p.io) {
        done &= RGUARD__SYSCALL(SYS_ioprio_set, IO_OF_THREAD, 0, p.io) == 0;
    }
    return done;
}

/* ---- noting it ------------------------------------------------------------------------------- */

/* Reads the arguments, each ended by a NUL, into memory from malloc(). The kernel's copy is used
 * because the loader, if it was run as a command, has taken its own arguments out of argv. */
static char *read_arguments(size_t *len)
{
    char *text = NULL;
    const int fd = open("/proc/self/cmdline", O_RDONLY | O_CLOEXEC);
    ssize_t n = fd < 0 ? -1 : 1;
    for (*len = 0; n > 0; *len += n > 0 ? (size_t)n : 0) {
        char *grown = realloc(text, *len + PATH_MAX);
        text = grown != NULL ? grown : text;
        n = grown != NULL ? read(fd, text + *len, PATH_MAX) : -1;
    }
    if (fd >= 0) {
        close(fd);
    }
    if (n < 0 || *len == 0 || text[*len - 1] != '\0') {
        free(text);
        return NULL;
    }
    return text;
}

/* Writes @path to @out so that it does not depend on the working directory. Returns false if that
 * is too long. */
static bool make_absolute(const struct rguard__start *s, const char *path, char *out)
{
    const bool is_absolute = path[0] == '/';
    const char *directory = is_absolute ? "" : s->directory;
    return snprintf(out, PATH_MAX, "%s%s%s", directory, is_absolute ? "" : "/", path) < PATH_MAX;
}

/* The mapping `s` has room for this many libraries, and its next string goes to `text`. */
struct filling
{
    struct rguard__start *s;
    unsigned room;
    char *text;
};

/* Notes a library, or only counts it while there is no mapping. The names of the program and of the vDSO have no
 * slash. */
static int note_library(struct dl_phdr_info *module, size_t size, void *filling)
{
    struct filling *f = filling;
    (void)size;
    if (f->s == NULL) {
        f->room++;
    } else if (f->s->n_libraries < f->room && strchr(module->dlpi_name, '/') != NULL &&
               make_absolute(f->s, module->dlpi_name, f->text)) {
        f->s->libraries[f->s->n_libraries++] =
            (struct rguard__library){f->text, id_of(AT_FDCWD, f->text)};
        f->text += strlen(f->text) + 1;
    }
    return 0;
}

/* Maps a start with copies of the @len bytes of @arguments, of the environment, and of the paths of
 * the working directory and the libraries. Its size goes to *@bytes. */
static struct rguard__start *map_start(const char *arguments, size_t len, size_t *bytes)
{
    struct filling f = {NULL, 0, NULL};
    size_t argc = 0, envc = 0, text_bytes = len;
    for (size_t i = 0; i < len; i++) {
        argc += arguments[i] == '\0';
    }
    for (; environ != NULL && environ[envc] != NULL; envc++) {
        text_bytes += strlen(environ[envc]) + 1;
    }
    dl_iterate_phdr(note_library, &f);
    *bytes = sizeof *f.s + f.room * (sizeof *f.s->libraries + PATH_MAX) +
             (argc + envc + 2) * sizeof(char *) + text_bytes;
    struct rguard__start *s =
        mmap(NULL, *bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (s == MAP_FAILED) {
        return NULL;
    }
    s->libraries = (void *)(s + 1);
    s->argv = (void *)(s->libraries + f.room);
    s->envp = s->argv + argc + 1;
    char *text = memcpy(s->envp + envc + 1, arguments, len);
    for (size_t i = 0; i < argc; i++, text += strlen(text) + 1) {
        s->argv[i] = text;
    }
    for (size_t i = 0; i < envc; i++) {
        s->envp[i] = text;
        text = stpcpy(text, environ[i]) + 1;
    }
    (void)!getcwd(s->directory, sizeof s->directory);
    dl_iterate_phdr(note_library, &(struct filling){s, f.room, text});
    return s;
}

static void note_descriptor(void *start, int folder, const char *name)
{
    struct rguard__start *s = start;
    struct stat st;
    const int fd = atoi(name);
    /* The listing itself has opened this one. */
    if (fd == folder) {
        return;
    }
    /* execve(2) closes a descriptor with FD_CLOEXEC, so such a one was not inherited. */
    if (fcntl(fd, F_GETFD) != 0) {
        return;
    }
    if (fstat(fd, &st) == 0 && s->n_inherited < RGUARD__MAX_INHERITED) {
        s->inherited[s->n_inherited++] =
            (struct rguard__inherited){fd,
                                       fcntl(fd, F_GETFL) & O_ACCMODE,
                                       S_ISSOCK(st.st_mode) || S_ISFIFO(st.st_mode),
                                       {st.st_dev, st.st_ino}};
    }
}

static void set_command(struct rguard__start *s, const char *path)
{
    memset(s->command, 0, sizeof s->command);
    memcpy(s->command, path, strnlen(path, sizeof s->command - 1));
}

static void note_program(struct rguard__start *s, const char *command)
{
    const char *given = (const char *)getauxval(AT_EXECFN);
    (void)!readlink("/proc/self/exe", s->program, sizeof s->program - 1);
    s->program_id = id_of(AT_FDCWD, "/proc/self/exe");
    /* A restart may have run the program by another path, so the command of the first image stays. */
    if (command[0] != '\0') {
        set_command(s, command);
        return;
    }
    if (given == NULL || !make_absolute(s, given, s->command)) {
        set_command(s, s->program);
        return;
    }
    /* The name that execve(2) was given is not the program's if that is the interpreter of a script. */
    if (!rguard__is_file(AT_FDCWD, s->command, s->program_id)) {
        set_command(s, s->program);
    }
}

const struct rguard__start *rguard__start_note(const char *command)
{
    size_t len, bytes;
    char *arguments = read_arguments(&len);
    struct rguard__start *s = arguments != NULL ? map_start(arguments, len, &bytes) : NULL;
    free(arguments);
    if (s == NULL) {
        return NULL;
    }
    note_program(s, command);
    s->pid = getpid();
    s->directory_id = id_of(AT_FDCWD, "");
    s->root_id = id_of(AT_FDCWD, "/");
    s->user = (uid_t)RGUARD__SYSCALL(SYS_geteuid);
    s->real_user = getuid();
    s->real_group = getgid();
    s->is_privileged = getauxval(AT_SECURE) != 0;
    s->capabilities = capabilities();
    s->priority = rguard__priority();
    s->descriptor_limit = sysconf(_SC_OPEN_MAX);
    pthread_sigmask(SIG_SETMASK, NULL, &s->blocked);
    sched_getaffinity(0, sizeof s->processors, &s->processors);
    rguard__proc_list("/proc/self/fd", note_descriptor, s);
    mprotect(s, bytes, PROT_READ);
    return s;
}
