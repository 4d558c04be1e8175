// SPDX-License-Identifier: Apache-2.0

// A Go program with cgo, for test_heap_programs.py. Its goroutines allocate in C and free each other's blocks, a
// thread of C allocates too, a nil pointer panics the Go way, and a child process runs.
package main

/*
#include <pthread.h>
#include <stdlib.h>
#include <string.h>

static void *copy(void *text) { return strdup(text); }

static char *copy_on_a_thread(char *text)
{
    pthread_t thread;
    void *result = NULL;
    if (pthread_create(&thread, NULL, copy, text) != 0 || pthread_join(thread, &result) != 0) {
        abort();
    }
    return result;
}
*/
import "C"

import (
	"fmt"
	"hash/crc32"
	"os/exec"
	"strings"
	"unsafe"
)

const workers, each = 8, 500

func dereference(p *int) (failure interface{}) {
	defer func() { failure = recover() }()
	return *p
}

func main() {
	blocks := make(chan *C.char, 64)
	for w := 0; w < workers; w++ {
		go func(w int) {
			for i := 0; i < each; i++ {
				text := C.CString(strings.Repeat(fmt.Sprint(w, i), i))
				if i%100 == 0 {
					blocks <- C.copy_on_a_thread(text)
					C.free(unsafe.Pointer(text))
				} else {
					blocks <- (*C.char)(C.realloc(unsafe.Pointer(text), C.strlen(text)+C.size_t(1+i)))
				}
			}
		}(w)
	}
	var sum uint32
	for i := 0; i < workers*each; i++ {
		text := <-blocks
		sum += crc32.ChecksumIEEE([]byte(C.GoString(text)))
		C.free(unsafe.Pointer(text))
	}
	child, err := exec.Command("echo", "a child").Output()
	fmt.Println(sum, dereference(nil), string(child), err)
}
