// SPDX-License-Identifier: Apache-2.0

// A whole node, whose engine is in C and whose clients are served in Go (docs/guide/go.md). A client
// sends a number in a line, which is added, or the line "?", and gets the sum. After `make install`:
//
//	go build
//	go build -tags testnode -o tally-test
//	go build -asan -o tally-asan
package main

/*
#cgo !testnode,!asan pkg-config: raftguard-main raftguard-heap
#cgo testnode,!asan pkg-config: raftguard-test-node raftguard-heap libmicrohttpd
#cgo asan pkg-config: raftguard-asan libmicrohttpd
#include "engine.h"
*/
import "C"

import (
	"bufio"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"
)

// rguard_main() must run on the main thread, and only a lock in init() keeps main() there.
func init() { runtime.LockOSThread() }

func main() {
	// The library keeps the arguments, so they lie in C's memory. A nil pointer ends them.
	n := len(os.Args)
	argv := (**C.char)(C.malloc(C.size_t(n+1) * C.size_t(unsafe.Sizeof((*C.char)(nil)))))
	words := unsafe.Slice(argv, n+1)
	for i, word := range os.Args {
		words[i] = C.CString(word)
	}
	words[n] = nil
	// os.Exit() would skip the exit handlers of C, and with them the search for leaks.
	C.exit(C.tally_main(C.int(n), argv))
}

// serveClients runs on a thread of the library, until the node ends and accept() fails with EINVAL.
//
//export serveClients
func serveClients(_ unsafe.Pointer, service *C.rguard_service, listener C.int) C.int {
	for {
		fd, _, err := syscall.Accept4(int(listener), syscall.SOCK_CLOEXEC|syscall.SOCK_NONBLOCK)
		if err == syscall.EINVAL {
			return 0
		}
		if err == nil && C.rguard_client_fits(C.int(fd)) {
			go talk(service, os.NewFile(uintptr(fd), "client"))
			continue
		}
		if err == nil {
			syscall.Close(fd)
		}
		time.Sleep(10 * time.Millisecond) // Descriptors or memory have run out for now.
	}
}

func talk(service *C.rguard_service, client *os.File) {
	defer client.Close()
	for lines := bufio.NewReader(client); ; {
		line, err := lines.ReadSlice('\n')
		if err == bufio.ErrBufferFull {
			fmt.Fprintln(client, "ERR the line is too long")
		}
		if err != nil {
			return
		}
		fmt.Fprintln(client, respond(service, strings.TrimSpace(string(line))))
	}
}

func respond(service *C.rguard_service, line string) string {
	var sum C.uint64_t
	var status C.int
	if line == "?" {
		status = C.tally_read(service, &sum)
	} else if amount, err := strconv.ParseUint(line, 10, 64); err == nil {
		status = C.tally_add(service, C.uint64_t(amount), &sum)
	} else {
		return "ERR send a number or ?"
	}
	if status != 0 {
		return "ERR " + C.GoString(C.rguard_strerror(status))
	}
	return fmt.Sprint(sum)
}
