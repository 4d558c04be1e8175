/* SPDX-License-Identifier: Apache-2.0 */
/* A program for test_allocators.py, which uses every function and operator that allocates or frees. It
 * knows nothing of raftguard. Its argument names what it does, and it aborts if a promise is broken.
 *
 *     -DREPLACES=1   it has a plain new and delete of its own; 2: aligned ones; 4: those for arrays
 *     -DWRAPS        it has a malloc() of its own, which is built on glibc's __libc_malloc() */
#include <dlfcn.h>
#include <malloc.h>
#include <pthread.h>

#include <cerrno>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <exception>
#include <new>
#include <string_view>

#define REQUIRE(condition) require(condition, __LINE__)

#ifndef REPLACES
#define REPLACES 0
#endif

/* Older versions of clang declare the sized forms only if a flag asks for them. */
#ifndef __cpp_sized_deallocation
void operator delete(void *, size_t) noexcept;
void operator delete[](void *, size_t) noexcept;
void operator delete(void *, size_t, std::align_val_t) noexcept;
void operator delete[](void *, size_t, std::align_val_t) noexcept;
#endif

namespace {

void require(bool holds, int line)
{
    if (!holds) {
        fprintf(stderr, "line %d does not hold\n", line);
        abort();
    }
}

constexpr size_t LEN = 40, HUGE_LEN = size_t{1} << 50, BOUNDARY = 256;
constexpr std::align_val_t ALIGN{BOUNDARY};
using std::nothrow;

/* The program's own functions have been called this often. */
int own_calls;

/* Each form of new stands here with a form of delete that may take its blocks. */
const struct form
{
    bool is_aligned, is_array, throws;
    void *(*make)(size_t len);
    void (*destroy)(void *p);
} forms[] = {
#define FORM(is_aligned, is_array, throws, make, destroy) \
    {is_aligned, is_array, throws, [](size_t n) { return make; }, [](void *p) { destroy; }}
    FORM(false, false, true, operator new(n), operator delete(p)),
    FORM(false, false, true, operator new(n), operator delete(p, nothrow)),
    FORM(false, false, false, operator new(n, nothrow), operator delete(p, LEN)),
    FORM(false, true, true, operator new[](n), operator delete[](p)),
    FORM(false, true, true, operator new[](n), operator delete[](p, nothrow)),
    FORM(false, true, false, operator new[](n, nothrow), operator delete[](p, LEN)),
    FORM(true, false, true, operator new(n, ALIGN), operator delete(p, ALIGN)),
    FORM(true, false, true, operator new(n, ALIGN), operator delete(p, ALIGN, nothrow)),
    FORM(true, false, false, operator new(n, ALIGN, nothrow), operator delete(p, LEN, ALIGN)),
    FORM(true, true, true, operator new[](n, ALIGN), operator delete[](p, ALIGN)),
    FORM(true, true, true, operator new[](n, ALIGN), operator delete[](p, ALIGN, nothrow)),
    FORM(true, true, false, operator new[](n, ALIGN, nothrow), operator delete[](p, LEN, ALIGN)),
};

bool is_replaced(const form &f)
{
    return (REPLACES & (f.is_aligned ? 2 : 1)) != 0 || (f.is_array && (REPLACES & 4) != 0);
}

void use_operators()
{
    for (const form &f : forms) {
        const int before = own_calls;
        void *p = f.make(LEN);
        REQUIRE(reinterpret_cast<uintptr_t>(p) % (f.is_aligned ? BOUNDARY : 8) == 0);
        REQUIRE(is_replaced(f) || malloc_usable_size(p) >= LEN);
        memset(p, 1, LEN);
        f.destroy(p);
#ifdef WRAPS
        REQUIRE(own_calls >= before + 2);
#else
        REQUIRE(own_calls == before + (is_replaced(f) ? 2 : 0));
#endif
        f.destroy(nullptr);
    }
}

/* Returns true if @f refuses a block of @len bytes, in the way that the standard says. */
bool refuses(const form &f, size_t len)
{
    try {
        return f.make(len) == nullptr && !f.throws;
    } catch (const std::bad_alloc &) {
        return f.throws;
    }
}

int handled, alive;

struct refusal : std::bad_alloc
{
    refusal()
    {
        alive++;
    }
    refusal(const refusal &) = delete;
    ~refusal() override
    {
        alive--;
    }
};

void give_up_at_the_third_call()
{
    if (++handled == 3) {
        std::set_new_handler(nullptr);
    }
}

/* It first has another nothrow form fail, and leaves an object for the unwinder to destroy. */
void throw_refusal()
{
    const refusal local;
    if (++handled == 1) {
        REQUIRE(operator new(HUGE_LEN, nothrow) == nullptr);
    }
    throw refusal();
}

void run_out_of_memory()
{
    for (const form &f : forms) {
        REQUIRE(refuses(f, HUGE_LEN));
        handled = 0;
        std::set_new_handler(give_up_at_the_third_call);
        REQUIRE(refuses(f, HUGE_LEN) && handled == 3);
        handled = 0;
        std::set_new_handler(throw_refusal);
        REQUIRE(refuses(f, HUGE_LEN) && handled == 2 && alive == 0);
        REQUIRE(std::uncaught_exceptions() == 0 && std::current_exception() == nullptr);
        std::set_new_handler(nullptr);
    }
}

/* The length must not wrap around when it is rounded up to the alignment. */
void ask_for_everything()
{
    for (const form &f : forms) {
        REQUIRE(refuses(f, SIZE_MAX - 1));
    }
}

void end_a_thread_in_the_handler()
{
    pthread_t thread;
    void *result = nullptr;
    std::set_new_handler([] { pthread_exit(&handled); });
    /* The function is called without its noexcept, which would end the process. */
    const auto body = [](void *) {
        using unchecked = void *(size_t, const std::nothrow_t &);
        unchecked *volatile make = operator new;
        return make(HUGE_LEN, nothrow);
    };
    REQUIRE(pthread_create(&thread, nullptr, body, nullptr) == 0);
    REQUIRE(pthread_join(thread, &result) == 0 && result == &handled);
}

/* Calls the function @name, which the C library may lack. */
template <class Result = void *, class... Arguments>
Result call(const char *name, Arguments... arguments)
{
    void *found = dlsym(RTLD_DEFAULT, name);
    REQUIRE(found != nullptr);
    return reinterpret_cast<Result (*)(Arguments...)>(found)(arguments...);
}

void use_functions()
{
    call<void>("free_sized", malloc(LEN), LEN);
    call<void>("free_aligned_sized", aligned_alloc(BOUNDARY, BOUNDARY), BOUNDARY, BOUNDARY);
    for (const char *name : {"cfree", "__libc_cfree", "__libc_free"}) {
        call<void>(name, malloc(LEN));
    }
    for (const char *name : {"__libc_malloc", "__libc_valloc", "__libc_pvalloc"}) {
        free(call(name, LEN));
    }
    for (const char *name : {"__libc_calloc", "__libc_memalign"}) {
        free(call(name, BOUNDARY, LEN));
    }
    char *p = strndup("kept, and more", 4);
    p = call<char *>("__libc_realloc", p, LEN);
    p = static_cast<char *>(reallocarray(p, LEN, 2));
    p = call<char *>("reallocf", p, 3 * LEN);
    REQUIRE(call<int>("reallocarr", &p, LEN, size_t{4}) == 0);
    REQUIRE(call<int>("reallocarr", &p, HUGE_LEN, HUGE_LEN) == EOVERFLOW);
    REQUIRE(call<int>("reallocarr", &p, HUGE_LEN, size_t{1}) == ENOMEM);
    REQUIRE(call("reallocarray", p, HUGE_LEN, HUGE_LEN) == nullptr && errno == ENOMEM);
    REQUIRE(strcmp(p, "kept") == 0 && malloc_usable_size(p) >= 4 * LEN);
    REQUIRE(call("reallocf", p, HUGE_LEN) == nullptr && errno == ENOMEM);
    REQUIRE(call("reallocf", strdup("gone"), size_t{0}) == nullptr);
    REQUIRE(call<int>("__posix_memalign", &p, BOUNDARY, LEN) == 0);
    free(p);
}

#if REPLACES != 0
/* A block of the program's own lies behind a header, so that no other delete can take it. */
void *own_new(size_t len)
{
    own_calls++;
    for (;;) {
        if (char *p = static_cast<char *>(memalign(BOUNDARY, len + BOUNDARY))) {
            return p + BOUNDARY;
        }
        const std::new_handler handler = std::get_new_handler();
        handler != nullptr ? handler() : throw std::bad_alloc();
    }
}

void own_delete(void *p)
{
    own_calls++;
    free(p != nullptr ? static_cast<char *>(p) - BOUNDARY : p);
}
#endif

} /* namespace */

/* clang-format off */
#if REPLACES & 1
void *operator new(size_t len) { return own_new(len); }
void operator delete(void *p) noexcept { own_delete(p); }
#endif
#if REPLACES & 2
void *operator new(size_t len, std::align_val_t) { return own_new(len); }
void operator delete(void *p, std::align_val_t) noexcept { own_delete(p); }
#endif
#if REPLACES & 4
void *operator new[](size_t len) { return own_new(len); }
void *operator new[](size_t len, std::align_val_t) { return own_new(len); }
void operator delete[](void *p) noexcept { own_delete(p); }
void operator delete[](void *p, std::align_val_t) noexcept { own_delete(p); }
#endif

#ifdef WRAPS
extern "C" {
void *__libc_malloc(size_t), *__libc_calloc(size_t, size_t), *__libc_realloc(void *, size_t);
void *__libc_memalign(size_t, size_t), __libc_free(void *);
void *malloc(size_t len) { return own_calls++, __libc_malloc(len); }
void *calloc(size_t n, size_t each) { return own_calls++, __libc_calloc(n, each); }
void *realloc(void *p, size_t len) { return own_calls++, __libc_realloc(p, len); }
void *aligned_alloc(size_t align, size_t len) { return own_calls++, __libc_memalign(align, len); }
void free(void *p) { own_calls++, __libc_free(p); }
size_t malloc_usable_size(void *) { return LEN; }
}
#endif
/* clang-format on */

int main(int argc, char **argv)
{
    const std::string_view what = argc > 1 ? argv[1] : "";
    if (what == "operators") {
        use_operators();
    } else if (what == "shortage") {
        run_out_of_memory();
    } else if (what == "everything") {
        ask_for_everything();
    } else if (what == "thread") {
        end_a_thread_in_the_handler();
    } else if (what == "functions") {
        use_functions();
    } else {
        /* The first form makes a block, and each further one deletes it. */
        void *p = forms[strtoul(argv[1], nullptr, 10)].make(LEN);
        for (int i = 2; i < argc; i++) {
            forms[strtoul(argv[i], nullptr, 10)].destroy(p);
        }
    }
}
