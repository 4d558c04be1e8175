/* SPDX-License-Identifier: Apache-2.0 */
/* The steps of heap-probe (heap_probe.c) that concern huge pages. */
#include "heap_probe.h"

#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

/* These blocks are linked through their first words. */
static void **list;

/* Allocates @mib of blocks of the present length, and writes to their first @written bytes. */
static void fill(long mib, size_t written)
{
    for (size_t bytes = 0; bytes < (size_t)mib << 20; bytes += length) {
        void **p = memset(malloc(length), 1, written);
        *p = list;
        list = p;
    }
}

/* Frees all blocks but one in each @mib. */
static void thin_out(long mib)
{
    for (size_t i = 0; list != NULL; i++) {
        void **const p = list;
        list = *p;
        free(i % (((size_t)mib << 20) / length) != 0 ? p : NULL);
    }
}

static long huge_mib(void)
{
    char line[256];
    long kib = 0;
    FILE *f = fopen("/proc/self/smaps_rollup", "r");
    REQUIRE(f != NULL);
    while (fgets(line, sizeof line, f) != NULL && sscanf(line, "AnonHugePages: %ld", &kib) != 1) {
    }
    REQUIRE(fclose(f) == 0);
    return kib >> 10;
}

/* Waits for @n more sweeps. The heap looks for huge pages between two of them. */
static void sweeps(long n)
{
    struct rguard__heap_stats before, now;
    heap->stats(&before);
    do {
        heap->begin();
        heap->end();
        usleep(10000);
        heap->stats(&now);
    } while (now.sweeps < before.sweeps + (uint64_t)n);
}

static void await_huge_pages(long mib)
{
    for (int i = 0; huge_mib() < mib; i++) {
        REQUIRE(i < 60);
        sweeps(1);
    }
}

/* The sweep gives the memory of empty slabs back. */
static void await_less_than(long mib)
{
    for (int i = 0; resident_mib() >= mib; i++) {
        REQUIRE(i < 60);
        sweeps(1);
    }
}

/* The child shares all pages until this process has closed the pipe, or ended. */
static void fork_a_child(int ends[2])
{
    char byte;
    REQUIRE(pipe(ends) == 0);
    if (fork() == 0) {
        _exit(close(ends[1]) != 0 || read(ends[0], &byte, 1) != 0);
    }
}

void run_on_pages(const char *name, long n)
{
    static int to_child[2];
    STEP("dense", fill(n, length))
    STEP("sparse", fill(n, length / 2))
    STEP("thin-out", thin_out(n))
    STEP("shrinks", await_less_than(n))
    STEP("sweeps", sweeps(n))
    STEP("huge-pages", await_huge_pages(n))
    STEP("no-huge-pages", REQUIRE(huge_mib() == 0))
    STEP("child", fork_a_child(to_child))
    STEP("child-ends", REQUIRE(close(to_child[1]) == 0))
    run_as_guest(name, n);
}
