/* SPDX-License-Identifier: Apache-2.0 */
/* What C++ requires of an operator new that has no memory: it calls the new handler, and throws
 * std::bad_alloc, or in a nothrow form catches that. The heap does not link the C++ library, so it uses
 * the one that the program has, be that shared or linked statically.
 *
 * @source The Itanium C++ ABI: "Exception Handling", and the layout of a virtual table. */
#include "guard/heap/heap.h"
#include "guard/support/output.h"
#include "guard/support/thread.h"

#include <dlfcn.h>
#include <setjmp.h>
#include <stdlib.h>
#include <unwind.h>

typedef void new_handler(void);
typedef new_handler *handler_getter(void);
typedef void *operator_new(size_t len);
typedef void *catch_beginner(void *thrown);
typedef void catch_ender(void);

/* Each of these is NULL unless the program was started with it. */
#define OF_CPP(symbol) __asm__(symbol) __attribute__((weak, visibility("default")))
extern new_handler *get_new_handler(void) OF_CPP("_ZSt15get_new_handlerv");
extern void *allocate_exception(size_t len) OF_CPP("__cxa_allocate_exception");
extern void throw_exception(void *thrown, const void *type, void (*destroy)(void *))
    OF_CPP("__cxa_throw");
extern void *begin_catch(void *thrown) OF_CPP("__cxa_begin_catch");
extern void end_catch(void) OF_CPP("__cxa_end_catch");
extern const char bad_alloc_type[] OF_CPP("_ZTISt9bad_alloc");
extern const void *const bad_alloc_table[] OF_CPP("_ZTVSt9bad_alloc");

/* Returns the address of @symbol in a C++ library that was loaded after the start: one that the
 * code at @caller uses, or else the system's. */
static uintptr_t find_later(const char *symbol, uintptr_t caller)
{
    Dl_info user, found, own;
    void *library =
        dladdr((void *)caller, &user) != 0 ? dlopen(user.dli_fname, RTLD_LAZY | RTLD_NOLOAD) : NULL;
    void *p = library != NULL ? dlsym(library, symbol) : NULL;
    if (p == NULL || dladdr(p, &found) == 0 || dladdr(rguard__sites, &own) == 0 ||
        found.dli_fbase == own.dli_fbase) {
        library = dlopen("libstdc++.so.6", RTLD_LAZY);
        p = library != NULL ? dlsym(library, symbol) : NULL;
    }
    return (uintptr_t)p;
}

static bool can_throw(void)
{
    return allocate_exception != NULL && throw_exception != NULL && bad_alloc_type != NULL &&
           bad_alloc_table != NULL;
}

/* Returns the new handler of the C++ library that @caller uses, or NULL. */
static new_handler *handler_of(uintptr_t caller)
{
    handler_getter *get = get_new_handler;
    if (get == NULL && !can_throw()) {
        get = (handler_getter *)find_later("_ZSt15get_new_handlerv", caller);
    }
    return get != NULL ? get() : NULL;
}

void rguard__new_failed(uintptr_t caller)
{
    new_handler *handler = handler_of(caller);
    if (handler != NULL) {
        handler();
        return;
    }
    if (can_throw()) {
        const void *const **thrown = allocate_exception(sizeof *thrown);
        *thrown = &bad_alloc_table[2];
        throw_exception(thrown, bad_alloc_type, NULL);
    }
    operator_new *theirs = (operator_new *)find_later("_Znwm", caller);
    if (theirs != NULL) {
        (void)theirs(SIZE_MAX); /* No malloc() has that much, so this throws. */
    }
    rguard__output((const char *[]){"raftguard: operator new has no memory, and cannot throw\n"}, 1,
                   true);
    abort();
}

/* ---- catching -------------------------------------------------------------------------------- */

/* C has no catch (...). But the unwinder asks the "personality routine" of each frame whether that
 * frame catches an exception, and calls it again once the frames below are cleaned up. The routine of
 * call_in_frame() says yes, and then jumps back to completes(). */

/* This is a call whose exceptions are caught. It is one of @handler, or else of @make. */
struct attempt
{
    new_handler *handler;
    rguard__operator_new *make;
    size_t len, align;
    void *block;
    struct _Unwind_Exception *thrown;
    /* A handler or a replaced operator may use a nothrow form itself, so attempts nest. */
    struct attempt *outer;
    sigjmp_buf back;
};

static RGUARD__PER_THREAD struct attempt *innermost;

__attribute__((used)) static _Unwind_Reason_Code catch_all(int version, _Unwind_Action actions,
                                                           _Unwind_Exception_Class language,
                                                           struct _Unwind_Exception *thrown,
                                                           struct _Unwind_Context *context)
{
    (void)version, (void)language, (void)context;
    if ((actions & _UA_SEARCH_PHASE) != 0) {
        return _URC_HANDLER_FOUND;
    }
    struct attempt *a = innermost;
    innermost = a->outer;
    /* pthread_exit() and cancellation unwind without a search, and must not be stopped. */
    if ((actions & _UA_HANDLER_FRAME) == 0) {
        return _URC_CONTINUE_UNWIND;
    }
    a->thrown = thrown;
    siglongjmp(a->back, 1);
}

__attribute__((noinline)) static void call_in_frame(struct attempt *a)
{
    __asm__ volatile(".cfi_personality 0x1b, catch_all"); /* 0x1b: relative, 32 bits */
    a->outer = innermost;
    innermost = a;
    if (a->handler != NULL) {
        a->handler();
    } else {
        a->block = a->make(a->len, a->align);
    }
    innermost = a->outer;
}

/* Destroys the exception @thrown, as an empty catch clause in the code at @caller would. */
static void discard(struct _Unwind_Exception *thrown, uintptr_t caller)
{
    catch_beginner *begin = begin_catch;
    catch_ender *end = end_catch;
    if (begin == NULL || end == NULL) {
        begin = (catch_beginner *)find_later("__cxa_begin_catch", caller);
        end = (catch_ender *)find_later("__cxa_end_catch", caller);
    }
    if (begin != NULL && end != NULL) {
        (void)begin(thrown);
        end();
    } else if (thrown->exception_cleanup != NULL) {
        thrown->exception_cleanup(_URC_FOREIGN_EXCEPTION_CAUGHT, thrown);
    }
}

/* Makes the call @a, and returns false if it has thrown. */
static bool completes(struct attempt *a, uintptr_t caller)
{
    if (sigsetjmp(a->back, 0) != 0) {
        discard(a->thrown, caller);
        return false;
    }
    call_in_frame(a);
    return true;
}

bool rguard__new_may_retry(uintptr_t caller)
{
    struct attempt a = {.handler = handler_of(caller)};
    return a.handler != NULL && completes(&a, caller);
}

void *rguard__new_or_null(rguard__operator_new *make, size_t len, size_t align, uintptr_t caller)
{
    struct attempt a = {.make = make, .len = len, .align = align};
    return completes(&a, caller) ? a.block : NULL;
}
