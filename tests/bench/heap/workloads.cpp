/* SPDX-License-Identifier: Apache-2.0 */
/* The workloads of `make bench-heap`. They run on whatever malloc() the process has.
 *
 *     heap-workloads map|sqlite|sweep THREADS SCALE
 *     heap-workloads buffer|aligned|threads|barely|locked|applies COUNT BYTES
 *
 * In the first three, each thread has a state of its own, and its share of the operations. On the guarded heap each
 * operation is checked as a replica checks an apply, and the sweep runs. The program prints its
 * seconds and a checksum of the states. */
#include "guard/mitigation/heap.h"

#include <pthread.h>
#include <sqlite3.h>
#include <sys/mman.h>
#include <atomic>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <map>
#include <random>
#include <string>
#include <thread>
#include <vector>

extern "C" const struct rguard__heap *find_heap() __asm__("rguard_heap_interface")
    __attribute__((weak));

namespace {
const struct rguard__heap *heap;
std::atomic<uint64_t> checksum;
std::vector<void *> kept;

/* Runs @operation(key, value) @n times, on 100,000 keys in all and values of 16 to 200 bytes. */
template <typename Operation>
void repeat(long n, long threads, Operation operation)
{
    std::minstd_rand random(1);  // NOLINT: every allocator gets the same operations.
    const std::string letters(200, 'v');
    for (long i = 0; i < n / threads; i++) {
        if (heap != nullptr) {
            heap->begin();
        }
        operation("user:0000000000" + std::to_string(random() % (100000 / threads)),
                  letters.substr(0, 16 + random() % 185));
        if (heap != nullptr) {
            heap->end();
        }
    }
}

void map(long threads, double scale)
{
    std::map<std::string, std::string> state;
    repeat(long(1000000 * scale), threads,
           [&](std::string key, std::string value) { state[std::move(key)] = std::move(value); });
    for (const auto &pair : state) {
        checksum += pair.second.size();
    }
}

void execute(sqlite3 *db, const std::string &sql)
{
    const auto add = [](void *, int, char **row, char **) {
        checksum += strtoul(row[0], nullptr, 10);
        return 0;
    };
    if (sqlite3_exec(db, sql.c_str(), add, nullptr, nullptr) != SQLITE_OK) {
        abort();
    }
}

void sqlite(long threads, double scale)
{
    sqlite3 *db = nullptr;
    sqlite3_open(":memory:", &db);
    execute(db, "CREATE TABLE t (k TEXT PRIMARY KEY, v TEXT)");
    repeat(long(150000 * scale), threads, [&](const std::string &key, const std::string &value) {
        execute(db, "REPLACE INTO t VALUES ('" + key + "', '" + value + "')");
    });
    execute(db, "SELECT sum(length(v)) FROM t");
    sqlite3_close(db);
}

/* Prints the seconds in which the guarded heap verifies a GiB of blocks of 100 bytes. */
void sweep(double scale)
{
    const std::vector<std::string> blocks(size_t(scale * (1 << 30) / 100), std::string(99, 'v'));
    const auto began = std::chrono::steady_clock::now();
    heap->check_all();
    const std::chrono::duration<double> took = std::chrono::steady_clock::now() - began;
    printf("%f %zu\n", took.count() / scale, blocks.size());
}

void *use(void *block, size_t bytes)
{
    asm volatile("" : : "r"(memset(block, 1, bytes)) : "memory");
    return block;
}

/* Each of @n threads allocates and frees blocks of up to @bytes, and then waits for the others. */
void idle_threads(size_t n, size_t bytes)
{
    pthread_barrier_t all;
    pthread_barrier_init(&all, nullptr, unsigned(n));
    std::vector<std::thread> threads;
    for (size_t i = 1; i <= n; i++) {
        threads.emplace_back([&all, bytes, i] {
            std::minstd_rand random(i);
            for (int k = 0; k < 600; k++) {
                const size_t len = (bytes / 2 + random() % (bytes / 2)) >> random() % 12;
                free(use(malloc(len), len));
            }
            pthread_barrier_wait(&all);
        });
    }
    for (std::thread &thread : threads) {
        thread.join();
    }
}

/* Prints the seconds of an apply that does nothing, beside @n live blocks of @bytes. */
void empty_applies(size_t n, size_t bytes)
{
    const std::vector<std::string> blocks(n, std::string(bytes, 'v'));
    const auto began = std::chrono::steady_clock::now();
    for (int i = 0; i < 1000000; i++) {
        heap->begin();
        heap->end();
    }
    const std::chrono::duration<double> took = std::chrono::steady_clock::now() - began;
    printf("%.9f %zu\n", took.count() / 1000000, blocks.size());
}

/* Runs one of the ordinary uses of malloc() that are hard on a guarded heap, and returns false if
 * @name is none of them. The caller measures these from outside. */
bool pattern(const std::string &name, size_t n, size_t bytes)
{
    const bool reuses = name == "buffer" || name == "aligned" || name == "locked";
    if (name == "locked" && mlockall(MCL_CURRENT | MCL_FUTURE) != 0) {
        perror("mlockall");
        exit(1);
    }
    for (size_t i = 0; i < n && reuses; i++) {
        free(use(name == "aligned" ? aligned_alloc(4096, bytes) : malloc(bytes), bytes));
    }
    for (size_t i = 0; i < n && name == "barely"; i++) {
        kept.push_back(use(malloc(bytes), 100));
    }
    if (name == "threads") {
        idle_threads(n, bytes);
    }
    return reuses || name == "barely" || name == "threads";
}
}  // namespace

int main(int argc, char **argv)
{
    if (argc != 4) {
        return 64;
    }
    const size_t count = strtoul(argv[2], nullptr, 10), bytes = strtoul(argv[3], nullptr, 10);
    if (pattern(argv[1], count, bytes)) {
        return 0;
    }
    /* SQLite's statistics would put one lock around every allocation of all threads. */
    sqlite3_config(SQLITE_CONFIG_MEMSTATUS, 0);
    heap = find_heap != nullptr ? find_heap() : nullptr;
    if (heap != nullptr &&
        heap->attach([](rguard_violation *, uintptr_t, bool) { abort(); }) != 0) {
        return 1;
    }
    if (heap != nullptr && argv[1] == std::string("sweep")) {
        sweep(strtod(argv[3], nullptr));
        return 0;
    }
    if (heap != nullptr && argv[1] == std::string("applies")) {
        empty_applies(count, bytes);
        return 0;
    }
    const long n_threads = strtol(argv[2], nullptr, 10);
    const auto began = std::chrono::steady_clock::now();
    std::vector<std::thread> threads;
    for (long i = 0; i < n_threads; i++) {
        threads.emplace_back(argv[1] == std::string("map") ? map : sqlite, n_threads,
                             strtod(argv[3], nullptr));
    }
    for (std::thread &thread : threads) {
        thread.join();
    }
    const std::chrono::duration<double> took = std::chrono::steady_clock::now() - began;
    printf("%f %lu\n", took.count(), checksum.load());
}
