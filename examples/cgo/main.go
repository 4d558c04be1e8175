// SPDX-License-Identifier: Apache-2.0

// A Go program with the trap installed: a C fault inside a window is recovered, a nil dereference in
// Go still panics the Go way. After `make install`:
//
//	go build && ./cgo
//
// Three things let the two runtimes work together. The trap passes faults outside running windows on
// to Go's handler. LockOSThread keeps the goroutine on the thread that owns the window. The window's
// body is C from end to end, because the jump out of a fault must not cross Go frames. Arenas and
// windows are C memory, so the collector neither moves nor frees them.
package main

/*
#cgo pkg-config: raftguard
#include <raftguard/guard.h>
#include <string.h>

static rguard_arena *arena;
static rguard_window *window;
static void *object;

static int open_guard(void) {
	struct rguard_guard_options g = {.size = sizeof g};
	struct rguard_arena_options a = {.size = sizeof a, .name = "cgo", .bytes = 1 << 20,
	                                 .slots = RGUARD_SLOTS_GUARDED};
	struct rguard_window_options w = {.size = sizeof w, .arenas = &arena, .n_arenas = 1};
	int rv = rguard_guard_init(&g);
	rv = rv == 0 ? rguard_arena_create(&a, &arena) : rv;
	rv = rv == 0 ? rguard_window_create(&w, &window) : rv;
	rv = rv == 0 ? rguard_alloc(arena, 64, &object) : rv;
	if (rv == 0) {
		memset(object, 1, 64);
	}
	return rv;
}

static int overrun_body(void *user) {
	volatile char *p = user;
	rguard_touch(user, 64);
	p[0] = 2;
	p[64] = 3;
	return 0;
}

// Returns 0 if the overrun was trapped as a precise violation and rolled back.
static int overrun(void) {
	struct rguard_violation v;
	memset(&v, 0, sizeof v);
	int rv = rguard_window_run(window, 1, 1, overrun_body, object, &v);
	if (rv != RGUARD_EVIOLATION) {
		return rv == 0 ? -1 : rv;
	}
	return v.class_ == RGUARD_CLASS_PRECISE && *(char *)object == 1 ? 0 : -2;
}

static int records_left(void) {
	struct rguard_violation v;
	int n = 0;
	while (rguard_violation_next(&v, NULL) == 1) {
		n += v.class_ != RGUARD_CLASS_PRECISE;
	}
	return n;
}
*/
import "C"

import (
	"fmt"
	"os"
	"runtime"
	"strings"
)

func die(format string, args ...any) {
	fmt.Fprintf(os.Stderr, "cgo: "+format+"\n", args...)
	os.Exit(1)
}

// nilDereference returns the text of the panic that dereferencing p causes.
func nilDereference(p *int) (text string) {
	defer func() { text = fmt.Sprint(recover()) }()
	return fmt.Sprint(*p)
}

func main() {
	runtime.LockOSThread()
	if rv := C.open_guard(); rv != 0 {
		die("guard: %s", C.GoString(C.rguard_strerror(rv)))
	}
	done := make(chan bool)
	go func() { // Keep the collector and its signals busy meanwhile.
		for i := 0; i < 200; i++ {
			_ = make([]byte, 1<<20)
			runtime.GC()
		}
		close(done)
	}()
	for i := 0; i < 1000; i++ {
		if rv := C.overrun(); rv != 0 {
			die("overrun %d: %d", i, rv)
		}
		if i%100 == 0 {
			if text := nilDereference(nil); !strings.Contains(text, "nil pointer dereference") {
				die("nil dereference: %q", text)
			}
		}
	}
	<-done
	if n := C.records_left(); n != 0 {
		die("%d faults of Go were taken for ours", n)
	}
	fmt.Println("1000 C faults recovered, 10 nil dereferences panicked the Go way")
}
