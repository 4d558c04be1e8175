/* SPDX-License-Identifier: Apache-2.0 */
/* A program that test_checked.py compiles with checks or without, and also as a library.
 *
 *     checked_probe STEP...     runs each step on one block, and prints the step before it
 *
 * A step is a word of run_step(), with "=N" if it takes a length or an offset. */
#include <dlfcn.h>
#include <malloc.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#define NAMED __attribute__((noinline))

typedef char vector16 __attribute__((vector_size(16), may_alias));
typedef char vector32 __attribute__((vector_size(32), may_alias));

static char *volatile block;
static volatile long sink;

__attribute__((visibility("default"))) void load_byte(const char *p);
NAMED void load_byte(const char *p)
{
    sink = *p;
}

NAMED static void store_byte(char *p)
{
    *p = 1;
}

/* The compiler checks this only as a load. */
NAMED static void count_down(char *p)
{
    (*p)--;
}

NAMED static void load_wide(const char *p, long width)
{
    static volatile vector16 narrow;
    static volatile vector32 wide;
    p -= (uintptr_t)p % (uintptr_t)width;
    if (width == 32) {
        wide = *(const vector32 *)(const void *)p;
    } else if (width == 16) {
        narrow = *(const vector16 *)(const void *)p;
    } else {
        sink = *(const long *)(const void *)p;
    }
    (void)narrow, (void)wide;
}

NAMED static void copy_out(size_t len)
{
    static char to[256];
    sink = *(char *)memcpy(to, block, len);
}

/* Uses every byte of blocks of many lengths, as they are allocated, resized and freed. */
static void *churn(void *seed)
{
    unsigned random = (unsigned)(uintptr_t)seed;
    char *blocks[64] = {0};
    for (int i = 0; i < 4000; i++) {
        char **p = &blocks[rand_r(&random) % 64];
        const size_t most = (size_t)2 << rand_r(&random) % (i % 40 == 0 ? 21 : 12);
        const size_t len = 1 + (size_t)rand_r(&random) % most;
        if (i % 3 != 0) {
            free(*p);
            *p = i % 3 == 1 ? malloc(len) : memalign((size_t)16 << i % 10, len);
        } else {
            /* cppcheck-suppress memleakOnRealloc */
            *p = realloc(*p, len);
        }
        for (size_t at = 0; at < len; at++) {
            count_down(*p + at);
        }
        if (i % 1000 == 0) {
            malloc_trim(0);
        }
    }
    return NULL;
}

static void churn_in_threads(void (*meanwhile)(void))
{
    pthread_t threads[3];
    for (uintptr_t i = 0; i < 3; i++) {
        pthread_create(&threads[i], NULL, churn, (void *)i);
    }
    meanwhile();
    for (int i = 0; i < 3; i++) {
        pthread_join(threads[i], NULL);
    }
}

static void (*load_in_library)(const char *p);

static void open_library(void)
{
    void *library = dlopen(getenv("LIBRARY"), RTLD_NOW);
    *(void **)&load_in_library = library != NULL ? dlsym(library, "load_byte") : NULL;
}

static void do_nothing(void)
{
}

/* The child goes on with the steps, and the parent ends with its status. */
static void go_on_in_child(void)
{
    int status;
    if (fork() != 0) {
        wait(&status);
        _exit(WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status));
    }
}

/* Fills @mib with small blocks, and frees them again. */
static void come_and_go(long mib)
{
    void **list = NULL;
    for (long i = 0; i < mib << 12; i++) {
        void **p = malloc(248);
        *p = list;
        list = p;
    }
    for (void **next; list != NULL; list = next) {
        next = *list;
        free(list);
    }
    malloc_trim(0);
}

static void show(const char *path)
{
    char line[256];
    for (FILE *f = fopen(path, "r"); f != NULL && fgets(line, sizeof line, f) != NULL;) {
        fputs(line, stdout);
    }
}

static bool is(const char *step, const char *word)
{
    return strcspn(step, "=") == strlen(word) && strncmp(step, word, strlen(word)) == 0;
}

static void run_step(const char *step, long n)
{
    /* clang-format off */
    if (is(step, "malloc")) { block = malloc((size_t)n); }
    /* cppcheck-suppress memleakOnRealloc */
    else if (is(step, "realloc")) { block = realloc(block, (size_t)n); }
    else if (is(step, "free")) { free(block); }
    else if (is(step, "load")) { load_byte(block + n); }
    else if (is(step, "store")) { store_byte(block + n); }
    else if (is(step, "update")) { count_down(block + n); }
    else if (is(step, "load8")) { load_wide(block + n, 8); }
    else if (is(step, "load16")) { load_wide(block + n, 16); }
    else if (is(step, "load32")) { load_wide(block + n, 32); }
    else if (is(step, "copy")) { copy_out((size_t)n); }
    else if (is(step, "churn")) { churn_in_threads(do_nothing); }
    else if (is(step, "churn-and-open")) { churn_in_threads(open_library); }
    else if (is(step, "load-in-library")) { load_in_library(block + n); }
    else if (is(step, "fork")) { go_on_in_child(); }
    else if (is(step, "come-and-go")) { come_and_go(n); }
    else if (is(step, "lock")) { printf("mlockall: %d\n", mlockall(MCL_CURRENT | MCL_FUTURE)); }
    else if (is(step, "status")) { show("/proc/self/status"); }
    else if (is(step, "maps")) { show("/proc/self/smaps"); }
    else { _exit(2); }
    /* clang-format on */
}

int main(int argc, char **argv)
{
    setvbuf(stdout, NULL, _IONBF, 0);
    for (int i = 1; i < argc; i++) {
        const char *value = strchr(argv[i], '=');
        puts(argv[i]);
        run_step(argv[i], value != NULL ? atol(value + 1) : 0);
    }
    return 0;
}
