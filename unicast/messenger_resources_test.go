package unicast_test

import (
	"os"
	"runtime"
)

// resources returns the number of goroutines and, on systems with /proc, of open file descriptors.
func resources() (goroutines, fds int) {
	entries, _ := os.ReadDir("/proc/self/fd")
	return runtime.NumGoroutine(), len(entries)
}
