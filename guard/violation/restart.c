/* SPDX-License-Identifier: Apache-2.0 */
/* Replaces the process in place.
 *
 *     when the library is loaded   a constructor notes how the process was started
 *     after a fault                rguard__restart() puts that back, and calls execve(2)
 *     in the new image             the constructor reads the history, and puts back the rest
 *
 * The program may since have changed its directory, overwritten its arguments, opened descriptors
 * without FD_CLOEXEC, or had its file replaced by a new release. None of that reaches the new
 * image. The history travels in a memory file, so the environment stays as it was, a full disk does
 * not matter, and a start by an operator has none.
 *
 * Invariant: rguard__restart() allocates nothing and takes no lock. What it executes lies in a
 * read-only mapping, out of reach of a wild store. */
#include "guard/violation/restart.h"

#include "guard/support/output.h"
#include "guard/support/support.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/close_range.h>
#include <sched.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

#define HISTORY_FILE "raftguard-history"
/* At most this many inherited descriptors, beside the standard three, reach the new image. */
#define MAX_INHERITED 256u
#define MAX_CHILDREN  64u

/* The second restart in a row waits this long, and each further one twice as long as the last. */
#define FIRST_PAUSE_MS   100u
#define LONGEST_PAUSE_MS 10000u
/* An image that has lived this long counts as healthy, and its restart is immediate again. */
#define HEALTHY_NS (UINT64_C(60) * 1000000000u)

struct file_id
{
    dev_t device;
    ino_t inode;
};

/* This is how the process was started. The vectors and their strings follow it. */
struct start
{
    char **argv, **envp;
    char program[PATH_MAX], directory[PATH_MAX];
    struct file_id program_id, directory_id;
    sigset_t blocked;
    cpu_set_t processors;
    long descriptor_limit;
    unsigned n_inherited;
    struct
    {
        int fd;
        struct file_id id;
    } inherited[MAX_INHERITED];
};

/* This is the content of the memory file. */
struct history_file
{
    char version[16];
    pid_t pid;
    struct rguard__history history;
    /* The first image began with this name, these signals ignored, and this PR_SET_PDEATHSIG. */
    char name[16];
    sigset_t ignored;
    int parent_death_signal;
    pid_t children[MAX_CHILDREN];
    /* The first image was loaded at this Unix time, in seconds. */
    uint64_t started_s;
};

uint32_t rguard__restarting;

static const struct start *start;
static int start_error = -ENOENT;
static struct rguard__history history;
static struct history_file next;
static uint64_t loaded_ns;
/* The process with this id has enabled restarts this many times. */
static pid_t enabled_by;
static unsigned enabled;
static int spare_fd = -1;

/* ---- while the program runs ------------------------------------------------------------------ */

const struct rguard__history *rguard__history(void)
{
    return &history;
}

uint64_t rguard__started_s(void)
{
    return next.started_s;
}

void rguard__history_add(const struct rguard_violation *v)
{
    struct rguard__history *h = &next.history;
    __atomic_add_fetch(&h->violations[v->kind % RGUARD__MAX_KINDS], 1, __ATOMIC_RELAXED);
    if (v->kind == RGUARD_V_TIMEOUT && rguard__self()->applying != NULL) {
        h->doublings += v->index <= h->slow_index || h->doublings == 0;
        h->slow_index = v->index > h->slow_index ? v->index : h->slow_index;
    }
}

/* Returns the place of @site in @h. A new site takes the place with the lowest count. */
static struct rguard__site_count *count_of(struct rguard__history *h,
                                           struct rguard__code_location site)
{
    struct rguard__site_count *least = h->by_chance;
    for (struct rguard__site_count *c = h->by_chance; c < h->by_chance + RGUARD__COUNTED_SITES;
         c++) {
        if (c->site.module == site.module && c->site.offset == site.offset) {
            return c;
        }
        least = c->count < least->count ? c : least;
    }
    *least = (struct rguard__site_count){site, 0};
    return least;
}

void rguard__history_add_site(const struct rguard__diagnosis *d)
{
    if (d->by_chance) {
        count_of(&next.history, rguard__locate_by_path(d->site))->count++;
    }
}

uint32_t rguard__history_of_site(const struct rguard__diagnosis *d)
{
    struct rguard__history copy = history;
    return d->by_chance ? count_of(&copy, rguard__locate_by_path(d->site))->count : 0;
}

int rguard__restart_enable(void)
{
    if (start == NULL) {
        return start_error;
    }
    if (__atomic_exchange_n(&enabled_by, getpid(), __ATOMIC_ACQ_REL) != getpid()) {
        __atomic_store_n(&enabled, 0, __ATOMIC_RELEASE); /* The count was the parent's. */
    }
    if (__atomic_fetch_add(&enabled, 1, __ATOMIC_ACQ_REL) == 0) {
        __atomic_store_n(&spare_fd, open("/", O_PATH | O_CLOEXEC), __ATOMIC_RELEASE);
    }
    return 0;
}

void rguard__restart_disable(void)
{
    if (__atomic_sub_fetch(&enabled, 1, __ATOMIC_ACQ_REL) == 0) {
        rguard__restart_free_descriptor();
    }
}

unsigned rguard__restart_pause_ms(void)
{
    static bool paused;
    if (__atomic_exchange_n(&paused, true, __ATOMIC_RELAXED) || history.backoff < 2) {
        return 0;
    }
    const unsigned doublings = (unsigned)rguard__min(history.backoff - 2, 16);
    return (unsigned)rguard__min(FIRST_PAUSE_MS << doublings, LONGEST_PAUSE_MS);
}

void rguard__restart_reaps(pid_t pid, bool reaps)
{
    for (unsigned i = 0; i < MAX_CHILDREN; i++) {
        pid_t was = reaps ? 0 : pid;
        if (__atomic_compare_exchange_n(&next.children[i], &was, reaps ? pid : 0, false,
                                        __ATOMIC_ACQ_REL, __ATOMIC_RELAXED)) {
            return;
        }
    }
}

/* ---- after a fault --------------------------------------------------------------------------- */

bool rguard__restarts(void)
{
    const struct rguard__entry *applying = rguard__thread.applying;
    return __atomic_load_n(&enabled, __ATOMIC_ACQUIRE) > 0 &&
           __atomic_load_n(&enabled_by, __ATOMIC_ACQUIRE) == getpid() &&
           (applying == NULL || applying->restarts);
}

void rguard__restart_claim(void)
{
    uint32_t first = 0;
    const uint32_t self = (uint32_t)gettid();
    if (__atomic_compare_exchange_n(&rguard__restarting, &first, self, false, __ATOMIC_ACQ_REL,
                                    __ATOMIC_ACQUIRE)) {
        return;
    }
    while (first != self) {
        pause();
    }
}

void rguard__restart_free_descriptor(void)
{
    const int fd = __atomic_exchange_n(&spare_fd, -1, __ATOMIC_ACQ_REL);
    if (fd >= 0) {
        close(fd);
    }
}

/* Returns the identity of the file at @path or, if that is "", of the open file @fd. It is all zero
 * if there is no such file. */
static struct file_id id_of(int fd, const char *path)
{
    struct stat st;
    return fstatat(fd, path, &st, AT_EMPTY_PATH) == 0 ? (struct file_id){st.st_dev, st.st_ino}
                                                      : (struct file_id){0, 0};
}

static bool is_file(int fd, const char *path, struct file_id id)
{
    const struct file_id now = id_of(fd, path);
    return now.device == id.device && now.inode == id.inode && id.inode != 0;
}

/* Leaves the new image only the descriptors that the first one began with. Any other may hold a
 * port or a lock. */
static void restore_descriptors(void)
{
    if (syscall(SYS_close_range, 3, UINT_MAX, CLOSE_RANGE_CLOEXEC) != 0) {
        for (int fd = 3; fd < start->descriptor_limit; fd++) {
            fcntl(fd, F_SETFD, FD_CLOEXEC);
        }
    }
    for (unsigned i = 0; i < start->n_inherited; i++) {
        if (is_file(start->inherited[i].fd, "", start->inherited[i].id)) {
            fcntl(start->inherited[i].fd, F_SETFD, 0);
        }
    }
}

/* Relative paths in the arguments must mean what they meant, so without the first directory there
 * is no restart. */
static bool restore_directory(void)
{
    return is_file(AT_FDCWD, "", start->directory_id) ||
           (is_file(AT_FDCWD, start->directory, start->directory_id) &&
            chdir(start->directory) == 0);
}

/* Writes the history into a memory file that the new image inherits. */
static bool leave_history(void)
{
    const bool healthy = rguard__clock_ns(CLOCK_MONOTONIC) - loaded_ns >= HEALTHY_NS;
    next.pid = getpid();
    next.history.restarts = history.restarts + 1;
    const struct rguard__entry *entry = rguard__self()->applying;
    const bool bounded = entry != NULL && entry->is_bounded && entry->never_applied;
    next.history.in_a_row = healthy || bounded ? 1 : history.in_a_row + 1;
    /* No replay repeats a read, so a longer pause would only let one client keep the node down. */
    const bool in_read = entry == NULL && rguard__self()->reading;
    next.history.backoff = next.history.in_a_row == 1 ? 1 : in_read ? 2 : history.backoff + 1;
    next.history.query = in_read ? rguard__self()->query : 0;
    const int fd = memfd_create(HISTORY_FILE, 0);
    return fd >= 0 && write(fd, &next, sizeof next) == (ssize_t)sizeof next;
}

/* Interval timers outlive an execve(2), and their signals would end the new image. The signal mask
 * and the processors are those of the calling thread, which may be any. */
static void restore_thread(void)
{
    static const struct itimerval never;
    for (int timer = ITIMER_REAL; timer <= ITIMER_PROF; timer++) {
        syscall(SYS_setitimer, timer, &never, NULL);
    }
    syscall(SYS_sched_setaffinity, 0, sizeof start->processors, &start->processors);
    pthread_sigmask(SIG_SETMASK, &start->blocked, NULL);
}

void rguard__restart(void)
{
    const char *const failed = "raftguard: the process cannot be restarted in place\n";
    RGUARD_ASSERT(start != NULL);
    rguard__restart_claim();
    rguard__restart_free_descriptor();
    restore_descriptors();
    if (restore_directory() && leave_history()) {
        restore_thread();
        if (is_file(AT_FDCWD, start->program, start->program_id)) {
            execve(start->program, start->argv, start->envp);
        }
        execve("/proc/thread-self/exe", start->argv, start->envp);
    }
    rguard__output(&failed, 1, true);
}

/* ---- when the library is loaded -------------------------------------------------------------- */

/* Notes what only the first image can know. */
static void begin_history(void)
{
    struct sigaction act;
    memset(&next, 0, sizeof next);
    strncpy(next.version, RGUARD_VERSION_STRING, sizeof next.version - 1);
    prctl(PR_GET_NAME, next.name);
    prctl(PR_GET_PDEATHSIG, &next.parent_death_signal);
    for (int sig = 1; sig < NSIG; sig++) {
        if (sigaction(sig, NULL, &act) == 0 && act.sa_handler == SIG_IGN) {
            sigaddset(&next.ignored, sig);
        }
    }
}

/* Puts back what the last image could not. It had to go on ignoring SIGPIPE, for one, as long as
 * its other threads ran. */
static void continue_history(void)
{
    struct sigaction act;
    history = next.history;
    prctl(PR_SET_NAME, next.name);
    if (next.parent_death_signal != 0) {
        prctl(PR_SET_PDEATHSIG, next.parent_death_signal);
    }
    for (int sig = 1; sig < NSIG; sig++) {
        if (sigaction(sig, NULL, &act) == 0 &&
            (act.sa_handler == SIG_IGN || act.sa_handler == SIG_DFL)) {
            signal(sig, sigismember(&next.ignored, sig) == 1 ? SIG_IGN : SIG_DFL);
        }
    }
    for (unsigned i = 0; i < MAX_CHILDREN; i++) {
        const pid_t child = next.children[i];
        next.children[i] = 0;
        if (child > 0 && waitpid(child, NULL, __WALL | WNOHANG) == 0) {
            kill(child, SIGKILL);
            (void)TEMP_FAILURE_RETRY(waitpid(child, NULL, __WALL));
        }
    }
}

/* Returns true if the descriptor that is called @name in the folder @fds is a memory file with a
 * history. */
static bool is_history(DIR *fds, const char *name)
{
    static const char expected[] = "/memfd:" HISTORY_FILE " ";
    char target[sizeof expected - 1];
    return readlinkat(dirfd(fds), name, target, sizeof target) == (ssize_t)sizeof target &&
           memcmp(target, expected, sizeof target) == 0;
}

/* Notes the inherited descriptors in @s. Returns true if one of them had this process's history,
 * which is then in `next`. */
static bool read_descriptors(DIR *fds, struct start *s)
{
    bool restarted = false;
    for (const struct dirent *e; (e = readdir(fds)) != NULL;) {
        const int fd = atoi(e->d_name);
        if (e->d_name[0] == '.' || fcntl(fd, F_GETFD) != 0) {
            continue;
        }
        if (is_history(fds, e->d_name)) {
            restarted = restarted || (pread(fd, &next, sizeof next, 0) == (ssize_t)sizeof next &&
                                      strncmp(next.version, RGUARD_VERSION_STRING,
                                              sizeof next.version - 1) == 0 &&
                                      next.pid == getpid());
            close(fd);
        } else if (s->n_inherited < MAX_INHERITED) {
            s->inherited[s->n_inherited].fd = fd;
            s->inherited[s->n_inherited++].id = id_of(fd, "");
        }
    }
    return restarted;
}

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

/* Maps a struct start with copies of the @len bytes of @arguments and of the environment. Its size
 * goes to *@bytes. */
static struct start *map_start(const char *arguments, size_t len, size_t *bytes)
{
    size_t argc = 0, envc = 0, text_bytes = len;
    for (size_t i = 0; i < len; i++) {
        argc += arguments[i] == '\0';
    }
    for (; environ != NULL && environ[envc] != NULL; envc++) {
        text_bytes += strlen(environ[envc]) + 1;
    }
    *bytes = sizeof(struct start) + (argc + envc + 2) * sizeof(char *) + text_bytes;
    struct start *s =
        mmap(NULL, *bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (s == MAP_FAILED) {
        return NULL;
    }
    s->argv = (char **)(void *)(s + 1);
    s->envp = s->argv + argc + 1;
    char *text = memcpy(s->envp + envc + 1, arguments, len);
    for (size_t i = 0; i < argc; i++, text += strlen(text) + 1) {
        s->argv[i] = text;
    }
    for (size_t i = 0; i < envc; i++) {
        s->envp[i] = text;
        text = stpcpy(text, environ[i]) + 1;
    }
    return s;
}

/* This runs before the program's own constructors, which may open files or change the
 * environment. */
__attribute__((constructor(101))) static void note_start(void)
{
    const int saved_errno = errno;
    size_t len, bytes;
    char *arguments = read_arguments(&len);
    DIR *fds = arguments != NULL ? opendir("/proc/self/fd") : NULL;
    struct start *s = fds != NULL ? map_start(arguments, len, &bytes) : NULL;
    if (s != NULL) {
        (void)!readlink("/proc/self/exe", s->program, sizeof s->program - 1);
        (void)!getcwd(s->directory, sizeof s->directory);
        s->program_id = id_of(AT_FDCWD, "/proc/self/exe");
        s->directory_id = id_of(AT_FDCWD, "");
        s->descriptor_limit = sysconf(_SC_OPEN_MAX);
        pthread_sigmask(SIG_SETMASK, NULL, &s->blocked);
        sched_getaffinity(0, sizeof s->processors, &s->processors);
        if (read_descriptors(fds, s)) {
            continue_history();
        } else {
            begin_history();
        }
        mprotect(s, bytes, PROT_READ);
        start = s;
    } else if (errno != 0) {
        start_error = -errno;
    }
    if (fds != NULL) {
        closedir(fds);
    }
    free(arguments);
    loaded_ns = rguard__clock_ns(CLOCK_MONOTONIC);
    if (next.started_s == 0) {
        next.started_s = rguard__clock_ns(CLOCK_REALTIME) / 1000000000u;
    }
    errno = saved_errno;
}
