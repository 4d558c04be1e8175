/* SPDX-License-Identifier: Apache-2.0 */
/* What C++ requires of an operator new that has no memory. The heap does not link the C++ library,
 * so it uses the one that the program has, be that shared or linked statically.
 *
 * @source The Itanium C++ ABI: "Exception Handling", and the layout of a virtual table. */
#include "guard/heap/heap.h"
#include "guard/support/output.h"

#include <dlfcn.h>
#include <stdlib.h>

typedef void new_handler(void);
typedef new_handler *handler_getter(void);
typedef void *operator_new(size_t len);

/* Each of these is NULL unless the program was started with it. */
#define OF_CPP(symbol) __asm__(symbol) __attribute__((weak, visibility("default")))
extern new_handler *get_new_handler(void) OF_CPP("_ZSt15get_new_handlerv");
extern void *allocate_exception(size_t len) OF_CPP("__cxa_allocate_exception");
extern void throw_exception(void *thrown, const void *type, void (*destroy)(void *))
    OF_CPP("__cxa_throw");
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

void rguard__new_failed(uintptr_t caller)
{
    const bool can_throw = allocate_exception != NULL && throw_exception != NULL &&
                           bad_alloc_type != NULL && bad_alloc_table != NULL;
    handler_getter *get = get_new_handler;
    if (get == NULL && !can_throw) {
        get = (handler_getter *)find_later("_ZSt15get_new_handlerv", caller);
    }
    new_handler *handler = get != NULL ? get() : NULL;
    if (handler != NULL) {
        handler();
        return;
    }
    if (can_throw) {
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
