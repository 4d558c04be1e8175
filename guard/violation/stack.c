/* SPDX-License-Identifier: Apache-2.0 */
/* Prints stacks. addr2line(1) runs once for each object, and gives demangled names, inlined
 * functions, files and lines. Where it is missing or knows no line, the symbol table is used.
 *
 *     #0 Store::put(int) at /src/store.cc:41
 *     #1 sqlite3_step (libsqlite3.so.0+0xf2a67)
 *
 * Invariant: nothing here takes a lock or calls malloc(), and the work is done in a child (child.h)
 * that holds no descriptor of the program but standard error. */
#include "guard/violation/stack.h"

#include "guard/support/environment.h"
#include "guard/support/output.h"
#include "guard/support/proc.h"
#include "guard/support/support.h"
#include "guard/violation/child.h"
#include "guard/violation/crash.h"
#include "guard/violation/old_image.h"
#include "guard/violation/text.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

#define MAX_FRAMES (RGUARD__STACKS * RGUARD__STACK_FRAMES)
/* A name or a path is cut after this many bytes. Names of C++ templates can be much longer. */
#define MAX_NAME       1000
#define TEXT_BYTES     ((size_t)512 << 10)
#define TOOL_SECONDS   10
#define REPORT_SECONDS 60
#define DEFAULT_PATH   "/usr/bin:/bin"

struct frame
{
    uint64_t at;
    /* This is NULL if the address lies in no object. */
    const struct rguard__object *object;
    /* This points to what addr2line has printed for the frame, or is NULL. */
    const char *sources;
};

/* A job is one mapping with all that the children need, so that the caller's stack may be small. */
struct job
{
    alignas(16) char detached_stack[128 << 10];
    struct rguard__child detached;
    struct rguard__old_image image;
    const char *head;
    bool wait, in_child;
    size_t n_stacks, n_frames, n_objects;
    struct rguard__stack stacks[RGUARD__STACKS];
    struct frame frames[MAX_FRAMES];
    struct rguard__object objects[MAX_FRAMES];
    /* These are copies of the objects' paths, and the folders to search for addr2line. */
    char paths[MAX_FRAMES][PATH_MAX], folders[4 * PATH_MAX];
    /* These are the arguments of the next addr2line. */
    const char *argv[MAX_FRAMES + 4];
    char offsets[MAX_FRAMES][20], path[PATH_MAX];
    /* addr2line writes to this pipe, and all its output is collected in `sources`. */
    int pipe[2];
    size_t sources_len;
    char sources[TEXT_BYTES], output[TEXT_BYTES];
};

static void begin_job(void *job);
static void gather(struct job *j);
static void finish_job(struct job *j);
static void write_text(const char *text);

void rguard__print_stacks(const char *head, const struct rguard__stack *stacks, size_t n, bool wait)
{
    const long mapped = RGUARD__SYSCALL(SYS_mmap, NULL, sizeof(struct job), PROT_READ | PROT_WRITE,
                                        MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1);
    if (mapped < 0) {
        write_text(head);
        return;
    }
    struct job *j = (struct job *)mapped;
    j->head = head;
    j->wait = wait || !rguard__old_image_open(&j->image);
    j->in_child = true;
    j->n_stacks = rguard__min(n, RGUARD__STACKS);
    memcpy(j->stacks, stacks, j->n_stacks * sizeof *stacks);
    /* If no child can be started, the caller prints the stacks itself, from the symbol tables alone. */
    if (!rguard__child_run(&(struct rguard__child){begin_job, j, REPORT_SECONDS})) {
        j->in_child = false;
        write_text(head);
        gather(j);
        finish_job(j);
    }
    if (!j->wait) {
        rguard__old_image_leave(&j->image);
    }
    if (j->detached.fn == NULL) { /* A detached child needs the job until the image ends. */
        RGUARD__SYSCALL(SYS_munmap, j, sizeof *j);
    }
}

static void write_text(const char *text)
{
    rguard__output(&text, 1, true);
}

/* ---- addr2line ------------------------------------------------------------------------------- */

static const char *next_line(const char *text)
{
    text += strcspn(text, "\n");
    return text + (*text == '\n');
}

static bool is_address(const char *line)
{
    return line[0] == '0' && line[1] == 'x';
}

bool rguard__next_source(const char **text, struct rguard__source *out)
{
    const char *function = *text, *line = next_line(function);
    if (is_address(function) || *line == '\0') {
        return false;
    }
    /* A line that is known ends with a number above 0, and perhaps " (discriminator 2)". */
    size_t known = 0;
    for (size_t i = 0; line[i] != '\0' && line[i] != '\n'; i++) {
        if (line[i] == ':' && line[i + 1] >= '1' && line[i + 1] <= '9') {
            known = i + 1 + strspn(line + i + 1, "0123456789");
        }
    }
    *out =
        (struct rguard__source){function, line, (int)rguard__min(strcspn(function, "\n"), MAX_NAME),
                                (int)rguard__min(known, MAX_NAME)};
    *text = next_line(line);
    return true;
}

/* This runs in a child of its own, because the environment lies at the top of the main thread's
 * stack, and may be smashed with it. */
RGUARD__RAW static void copy_search_path(void *job)
{
    struct job *j = job;
    const char *folders = rguard__getenv("PATH");
    if (folders != NULL) {
        rguard__put(&(struct rguard__text){j->folders, sizeof j->folders, 0}, "%s:", folders);
    }
}

/* Replaces this child with addr2line, which gets no environment, and so no LD_PRELOAD. Its standard
 * input is the program's file, which may have been replaced or removed since it was started. */
RGUARD__RAW static void exec_tool(void *job)
{
    struct job *j = job;
    const char *const no_environment[] = {NULL};
    RGUARD__SYSCALL(SYS_dup3, j->pipe[1], STDOUT_FILENO);
    RGUARD__SYSCALL(SYS_close, STDIN_FILENO);
    RGUARD__SYSCALL(SYS_openat, AT_FDCWD, rguard__program_file(), O_RDONLY);
    RGUARD__SYSCALL(SYS_dup3, STDIN_FILENO, STDERR_FILENO); /* Its warnings are of no use. */
    for (const char *f = j->folders[0] != '\0' ? j->folders : DEFAULT_PATH; *f != '\0';
         f += *f == ':') {
        const size_t len = strcspn(f, ":");
        rguard__put(&(struct rguard__text){j->path, sizeof j->path, 0}, "%.*s/addr2line", (int)len,
                    f);
        /* A relative folder is skipped, so that nothing is run from the working directory. */
        if (*f == '/') {
            RGUARD__SYSCALL(SYS_execve, j->path, j->argv, no_environment);
        }
        f += len;
    }
}

/* Runs addr2line and appends its output to the job's sources. */
static void run_tool(struct job *j)
{
    if (RGUARD__SYSCALL(SYS_pipe2, j->pipe) != 0) {
        return;
    }
    const long pid = rguard__child_start(&(struct rguard__child){exec_tool, j, TOOL_SECONDS});
    RGUARD__SYSCALL(SYS_close, j->pipe[1]);
    for (long n = 1; n > 0; j->sources_len += n > 0 ? (size_t)n : 0) {
        n = RGUARD__SYSCALL(SYS_read, j->pipe[0], j->sources + j->sources_len,
                            sizeof j->sources - 1 - j->sources_len);
    }
    RGUARD__SYSCALL(SYS_close, j->pipe[0]);
    if (pid > 0) {
        rguard__child_wait(pid);
    }
}

/* Gives all frames in @object their sources. */
static void find_sources(struct job *j, const struct rguard__object *object)
{
    size_t argc = 0;
    j->argv[argc++] = "addr2line";
    j->argv[argc++] = "-aCfie";
    j->argv[argc++] = object->path[0] != '\0' ? object->path : "/proc/self/fd/0";
    for (size_t i = 0; i < j->n_frames; i++) {
        if (j->frames[i].object == object) {
            rguard__put(&(struct rguard__text){j->offsets[i], sizeof j->offsets[i], 0}, "0x%lx",
                        j->frames[i].at - object->bias);
            j->argv[argc++] = j->offsets[i];
        }
    }
    j->argv[argc] = NULL;

    const char *text = j->sources + j->sources_len;
    run_tool(j);
    j->sources_len += j->sources_len < sizeof j->sources - 1; /* The NUL stays. */
    for (size_t i = 0; i < j->n_frames; i++) {
        if (j->frames[i].object == object) {
            while (*text != '\0' && !is_address(text)) {
                text = next_line(text);
            }
            j->frames[i].sources = text = next_line(text);
        }
    }
}

/* ---- the job --------------------------------------------------------------------------------- */

static const struct rguard__object *object_of(struct job *j, uint64_t address)
{
    struct rguard__object *object = &j->objects[j->n_objects];
    if (!rguard__object_open(address, object)) {
        return NULL;
    }
    for (size_t i = 0; i < j->n_objects; i++) {
        if (strcmp(j->objects[i].path, object->path) == 0) {
            rguard__object_close(object);
            return &j->objects[i];
        }
    }
    rguard__put(&(struct rguard__text){j->paths[j->n_objects], PATH_MAX, 0}, "%s", object->path);
    object->path = j->paths[j->n_objects++];
    return object;
}

static const char *object_name(struct job *j, const struct rguard__object *object)
{
    const char *path = object->path;
    if (path[0] == '\0') {
        const long len = RGUARD__SYSCALL(SYS_readlinkat, AT_FDCWD, rguard__program_file(), j->path,
                                         sizeof j->path - 1);
        j->path[len > 0 ? len : 0] = '\0';
        path = len > 0 ? j->path : rguard__program_file();
    }
    const char *slash = strrchr(path, '/');
    return slash != NULL ? slash + 1 : path;
}

static void begin_line(struct rguard__text *t, unsigned long *number)
{
    rguard__put(t, "    ");
    if (number != NULL) {
        rguard__put(t, "#%lu ", (*number)++);
    }
}

/* Prints a line for the function of @f, and before it one for each function that is inlined there.
 * Without debug information addr2line names the nearest symbol, however far away. Its name is then
 * used only if a symbol does cover the address. */
static void put_frame(struct job *j, struct rguard__text *t, const struct frame *f,
                      unsigned long *number)
{
    const struct rguard__object *o = f->object;
    const char *text = f->sources != NULL ? f->sources : "";
    struct rguard__source s = {0};
    bool has_line = false;
    while (rguard__next_source(&text, &s)) {
        if (s.line_len > 0) {
            has_line = true;
            begin_line(t, number);
            rguard__put(t, "%.*s at %.*s\n", s.function_len, s.function, s.line_len, s.line);
        }
    }
    if (has_line) {
        return;
    }
    begin_line(t, number);
    if (o == NULL) {
        rguard__put(t, "0x%lx, which is in no program or library\n", f->at);
        return;
    }
    const char *name = rguard__elf_function(o->file, o->len, f->at - o->bias);
    if (name != NULL && s.function != NULL && s.function[0] != '?') {
        rguard__put(t, "%.*s ", s.function_len, s.function);
    } else if (name != NULL) {
        rguard__put(t, "%.*s ", MAX_NAME, name);
    }
    rguard__put(t, "(%s+0x%lx)\n", object_name(j, o), f->at - o->bias);
}

/* Copies into the job all that it needs of the program's memory. */
static void gather(struct job *j)
{
    for (const struct rguard__stack *s = j->stacks; s < j->stacks + j->n_stacks; s++) {
        for (uint32_t i = 0; i < s->n; i++) {
            j->frames[j->n_frames++] = (struct frame){s->at[i], object_of(j, s->at[i]), NULL};
        }
    }
    if (rguard__valgrind && j->in_child) { /* A further child would write to a copy of the job. */
        copy_search_path(j);
    } else {
        (void)rguard__child_run(&(struct rguard__child){copy_search_path, j, TOOL_SECONDS});
    }
}

/* The stacks go out in one write, so that the next image's log lines do not come between them. */
static void finish_job(struct job *j)
{
    struct rguard__text t = {j->output, sizeof j->output, 0};
    for (size_t i = 0; i < j->n_objects; i++) {
        if (j->in_child && j->objects[i].file != NULL) {
            find_sources(j, &j->objects[i]);
        }
    }
    const struct frame *f = j->frames;
    for (const struct rguard__stack *s = j->stacks; s < j->stacks + j->n_stacks; s++) {
        unsigned long number = 0;
        rguard__put(&t, "%s", s->title);
        for (uint32_t i = 0; i < s->n; i++) {
            put_frame(j, &t, f++, s->title[0] != '\0' ? &number : NULL);
        }
    }
    write_text(j->output);
    for (size_t i = 0; i < j->n_objects; i++) {
        rguard__object_close(&j->objects[i]);
    }
}

/* addr2line can take seconds, for which the old image must hold neither locks nor memory. */
static void finish_detached(void *job)
{
    struct job *j = job;
    rguard__old_image_unmap_files(&j->image);
    gather(j);
    rguard__old_image_keep(&j->image, j, sizeof *j);
    for (size_t i = 0; i < j->n_objects; i++) {
        rguard__old_image_keep(&j->image, j->objects[i].file, j->objects[i].len);
    }
    rguard__old_image_unmap_memory(&j->image);
    finish_job(j);
}

/* The descriptors are closed while the caller still waits, so that its next image finds its lock
 * and its ports free. Even the head is written here, where a SIGPIPE does no harm. */
static void begin_job(void *job)
{
    struct job *j = job;
    write_text(j->head);
    if (!j->wait) {
        rguard__old_image_take(&j->image);
    }
    rguard__child_close_above_stderr();
    RGUARD__SYSCALL(SYS_prctl, PR_SET_NAME, "rguard-report");
    j->detached = (struct rguard__child){finish_detached, j, REPORT_SECONDS};
    if (j->wait ||
        !rguard__child_detach(&j->detached, j->detached_stack + sizeof j->detached_stack)) {
        j->detached.fn = NULL;
        RGUARD__SYSCALL(SYS_close, STDIN_FILENO);
        RGUARD__SYSCALL(SYS_close, STDOUT_FILENO);
        gather(j);
        finish_job(j);
    }
}
