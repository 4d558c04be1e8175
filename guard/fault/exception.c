/* SPDX-License-Identifier: Apache-2.0 */
/* Turns a C++ exception that leaves an apply into a fatal violation.
 *
 * Before the unwinder unwinds anything, it asks the "personality routine" of each frame whether
 * that frame catches the exception. RGUARD__STOP_EXCEPTIONS() gives a frame the routine below. So
 * a catch around the event loop never gets the exception, which would have left libraft and this
 * library in the middle of a call.
 *
 * @source Itanium C++ ABI: Exception Handling, 1.6 and 2.5. */
#include "guard/fault/fault.h"

#include <unwind.h>

/* These come from the C++ runtime, if the program has one. The last is typeid(std::exception). */
extern void *__cxa_begin_catch(void *exception) __attribute__((weak, visibility("default")));
extern const struct type_info *__cxa_current_exception_type(void)
    __attribute__((weak, visibility("default")));
extern const struct type_info _ZTISt9exception __attribute__((weak, visibility("default")));

/* This is std::type_info, with the virtual function by which libstdc++ and libc++abi both test
 * whether a type catches another. */
struct type_info
{
    const struct
    {
        void (*others[4])(void);
        bool (*catches)(const struct type_info *self, const struct type_info *thrown, void **object,
                        unsigned outer);
    } *methods;
    const char *name;
};

/* This is std::exception. */
struct exception
{
    const struct
    {
        void (*destructors[2])(void);
        const char *(*what)(const struct exception *self);
    } *methods;
};

/* This is the exception that has left an apply on this thread. */
static RGUARD__PER_THREAD struct _Unwind_Exception *escaped;

/* Prints the mangled type and the message of that exception, as far as they can be found. */
static void explain(void)
{
    /* The class ends with "C++" and a 0, or with a 1 if the object lies elsewhere. */
    const uint32_t language = (uint32_t)escaped->exception_class;
    const struct type_info *type = NULL, *base = &_ZTISt9exception;
    void *object = escaped + 1;
    const char *what = "";
    if (language >> 8 == ('C' << 16 | '+' << 8 | '+') && __cxa_begin_catch != NULL &&
        __cxa_current_exception_type != NULL) {
        (void)__cxa_begin_catch(escaped);
        type = __cxa_current_exception_type();
    }
    if (type != NULL && (uint8_t)language == 0 && base != NULL &&
        base->methods->catches(base, type, &object, 1)) {
        const struct exception *e = object;
        what = e->methods->what(e);
    }
    const char *const words[] = {"the exception is of type ", type != NULL ? type->name : "unknown",
                                 what[0] != '\0' ? ": " : "", what};
    rguard__say_on_stderr(words, sizeof words / sizeof words[0]);
}

_Unwind_Reason_Code rguard__personality(int version, _Unwind_Action actions,
                                        _Unwind_Exception_Class language,
                                        struct _Unwind_Exception *thrown,
                                        struct _Unwind_Context *context);

__attribute__((used)) _Unwind_Reason_Code rguard__personality(int version, _Unwind_Action actions,
                                                              _Unwind_Exception_Class language,
                                                              struct _Unwind_Exception *thrown,
                                                              struct _Unwind_Context *context)
{
    (void)version, (void)language, (void)context;
    /* pthread_exit() and cancellation unwind without a search. */
    if ((actions & _UA_SEARCH_PHASE) == 0 || RGUARD_TEST_OFF("apply_exception")) {
        return _URC_CONTINUE_UNWIND;
    }
    struct rguard_violation v = {.kind = RGUARD_V_EXCEPTION,
                                 .pc = (uintptr_t)__builtin_return_address(0)};
    rguard__violation_now(&v);
    escaped = thrown;
    rguard__thread.explain = explain;
    rguard__die_at(&v, *(const uintptr_t *)__builtin_frame_address(0));
}
