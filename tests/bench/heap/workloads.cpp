/* SPDX-License-Identifier: Apache-2.0 */
/* The workloads of `make bench-heap`. They run on whatever malloc() the process has.
 *
 *     heap-workloads map|sqlite|buffer|aligned THREADS
 *     heap-workloads threads|barely|locked|applies COUNT BYTES
 *     heap-workloads sweep 1 SCALE
 *
 * The first four take turns with other processes. For each byte of standard input they work for about 20 ms, and print
 * the CPU seconds of that and a checksum of their states. Each thread has a state of its own, and its share of the
 * operations. On the guarded heap each operation is checked as a replica checks an apply. The sweep runs, but its time
 * is not counted, because it goes on between the turns. */
#include "guard/mitigation/heap.h"

#include <dlfcn.h>
#include <pthread.h>
#include <sqlite3.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>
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

/* All threads meet here before and after each turn. */
pthread_barrier_t turn;
std::atomic<uint64_t> turn_ns;
/* The process has waited this long for its turns. */
std::atomic<uint64_t> waited_ns;
thread_local bool takes_turns;
int (*next_clock_gettime)(clockid_t, timespec *);

uint64_t clock_ns(clockid_t clock)
{
    timespec now = {};
    /* The heap asks for the time before main() has begun. */
    if (next_clock_gettime != nullptr) {
        next_clock_gettime(clock, &now);
    } else {
        syscall(SYS_clock_gettime, clock, &now);
    }
    return now.tv_sec * UINT64_C(1000000000) + now.tv_nsec;
}

void *use(void *block, size_t bytes)
{
    asm volatile("" : : "r"(memset(block, 1, bytes)) : "memory");
    return block;
}

/* Runs @operation @n times in each turn, until the process ends. Its results go into the checksum. */
template <typename Operation>
[[noreturn]] void repeat(long n, Operation operation)
{
    takes_turns = true;
    for (;;) {
        pthread_barrier_wait(&turn);
        const uint64_t began = clock_ns(CLOCK_THREAD_CPUTIME_ID);
        uint64_t sum = 0;
        for (long i = 0; i < n; i++) {
            if (heap != nullptr) {
                heap->begin();
            }
            sum += operation();
            if (heap != nullptr) {
                heap->end();
            }
        }
        turn_ns += clock_ns(CLOCK_THREAD_CPUTIME_ID) - began;
        checksum += sum;
        pthread_barrier_wait(&turn);
    }
}

/* Repeats @put(key, value), on 100,000 keys in all and values of 16 to 200 bytes. */
template <typename Put>
[[noreturn]] void repeat_puts(long n, long threads, Put put)
{
    std::minstd_rand random(1);  // NOLINT: every allocator gets the same operations.
    const std::string letters(200, 'v');
    repeat(n / threads, [&] {
        std::string key = "user:0000000000" + std::to_string(random() % (100000 / threads));
        return put(std::move(key), letters.substr(0, 16 + random() % 185));
    });
}

void map(long threads)
{
    std::map<std::string, std::string> state;
    repeat_puts(25000, threads, [&](std::string key, std::string value) {
        std::string &stored = state[std::move(key)];
        const size_t old_size = stored.size();
        stored = std::move(value);
        return old_size;
    });
}

void execute(sqlite3 *db, const std::string &sql)
{
    if (sqlite3_exec(db, sql.c_str(), nullptr, nullptr, nullptr) != SQLITE_OK) {
        abort();
    }
}

void sqlite(long threads)
{
    sqlite3 *db = nullptr;
    sqlite3_open(":memory:", &db);
    execute(db, "CREATE TABLE t (k TEXT PRIMARY KEY, v TEXT)");
    repeat_puts(3000, threads, [&](const std::string &key, const std::string &value) {
        execute(db, "REPLACE INTO t VALUES ('" + key + "', '" + value + "')");
        return sqlite3_last_insert_rowid(db);
    });
}

void buffer(long threads)
{
    repeat(2000 / threads, [] { return free(use(malloc(131072), 131072)), 0; });
}

void aligned(long threads)
{
    repeat(40000 / threads, [] { return free(use(aligned_alloc(4096, 4096), 4096)), 0; });
}

/* Gives @n threads of @workload a turn for each byte of standard input. */
[[noreturn]] void serve_turns(void (*workload)(long threads), long n)
{
    /* After one large block, glibc stops trimming its heap after each transaction, as in a node. */
    free(use(malloc(8 << 20), 1));
    pthread_barrier_init(&turn, nullptr, unsigned(n + 1));
    for (long i = 0; i < n; i++) {
        std::thread(workload, n).detach();
    }
    for (;;) {
        const uint64_t began = clock_ns(CLOCK_MONOTONIC);
        char line[64];
        if (read(STDIN_FILENO, line, 1) != 1) {
            _exit(0);
        }
        waited_ns += clock_ns(CLOCK_MONOTONIC) - began;
        pthread_barrier_wait(&turn);
        pthread_barrier_wait(&turn);
        /* dprintf() would allocate, on a call path that is new to the heap. */
        const int len = snprintf(line, sizeof line, "%.9f %lu\n", double(turn_ns.exchange(0)) / 1e9,
                                 checksum.load());
        if (write(STDOUT_FILENO, line, len) != len) {
            _exit(1);
        }
    }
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
    if (name == "locked" && mlockall(MCL_CURRENT | MCL_FUTURE) != 0) {
        perror("mlockall");
        exit(1);
    }
    for (size_t i = 0; i < n && name == "locked"; i++) {
        free(use(malloc(bytes), bytes));
    }
    for (size_t i = 0; i < n && name == "barely"; i++) {
        kept.push_back(use(malloc(bytes), 100));
    }
    if (name == "threads") {
        idle_threads(n, bytes);
    }
    return name == "locked" || name == "barely" || name == "threads";
}
}  // namespace

/* The heap budgets its sample by the clock. A working thread's clock stands still between the turns,
 * or each operation would be sampled more than in a process that runs alone. */
extern "C" int clock_gettime(clockid_t clock, timespec *out) noexcept
{
    const bool stands_still =
        takes_turns && (clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE);
    const uint64_t now = clock_ns(clock) - (stands_still ? waited_ns.load() : 0);
    *out = {time_t(now / 1000000000), long(now % 1000000000)};
    return 0;
}

int main(int argc, char **argv)
{
    next_clock_gettime =
        reinterpret_cast<decltype(next_clock_gettime)>(dlsym(RTLD_NEXT, "clock_gettime"));
    if (argc != 3 && argc != 4) {
        return 64;
    }
    const size_t count = strtoul(argv[2], nullptr, 10);
    const size_t bytes = argc == 4 ? strtoul(argv[3], nullptr, 10) : 0;
    if (bytes != 0 && pattern(argv[1], count, bytes)) {
        return 0;
    }
    /* SQLite's statistics would put one lock around every allocation of all threads. */
    sqlite3_config(SQLITE_CONFIG_MEMSTATUS, 0);
    heap = find_heap != nullptr ? find_heap() : nullptr;
    if (heap != nullptr &&
        heap->attach([](rguard_violation *, uintptr_t, bool) { abort(); }) != 0) {
        return 1;
    }
    if (heap != nullptr && argc == 4 && argv[1] == std::string("sweep")) {
        sweep(strtod(argv[3], nullptr));
        return 0;
    }
    if (heap != nullptr && argv[1] == std::string("applies")) {
        empty_applies(count, bytes);
        return 0;
    }
    const std::map<std::string, void (*)(long)> workloads = {
        {"map", map}, {"sqlite", sqlite}, {"buffer", buffer}, {"aligned", aligned}};
    const auto workload = workloads.find(argv[1]);
    if (workload == workloads.end() || count == 0) {
        return 64;
    }
    serve_turns(workload->second, long(count));
}
