//go:build !race && !msan && !asan && !386 && !parley_plainsyscalls

package nonblock

import (
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"
)

// This file relies on details of the Go runtime, but only for speed. The build tag parley_plainsyscalls replaces it
// with syscall_plain_linux.go.
//
// An ordinary system call after an idle period wakes the runtime's monitor thread (sysmon), which then polls every 20
// µs. That costs a quarter of an isolated round trip: 10 of 40 µs with Go 1.26 on two virtual CPUs. RawSyscall does
// not wake the monitor, and is safe here because the sockets never block.
//
// A sleeping monitor cannot preempt goroutines, but it wakes for the next timer. Raw calls are therefore made only
// while a periodic timer, pulse, is pending. That delays the preemption of a long computation by at most one
// pulsePeriod, as bench/computing measures. The timer stops when there is no traffic.

const pulsePeriod = 10 * time.Millisecond

var pulse struct {
	timer         *time.Timer
	pending, used atomic.Bool
}

func init() {
	pulse.timer = time.AfterFunc(time.Hour, func() {
		if pulse.used.Swap(false) {
			pulse.timer.Reset(pulsePeriod)
		} else {
			pulse.pending.Store(false)
		}
	})
	pulse.timer.Stop()
}

// keepPulse keeps the pulse timer running, and reports whether it was already pending.
func keepPulse() bool {
	if !pulse.pending.Load() {
		if pulse.pending.CompareAndSwap(false, true) {
			pulse.timer.Reset(pulsePeriod)
		}
		return false
	}
	if !pulse.used.Load() {
		pulse.used.Store(true)
	}
	return true
}

// maxRaw limits the size of a raw call, which cannot be preempted.
const maxRaw = 1 << 20

// Use recvfrom and sendto, because they skip the checks that read and write make for files. Unlike writev, they also
// honor MSG_DONTWAIT, so they do not block even if another process that shares the socket changes its mode.

func sysRead(fd int, b []byte) (int, error) {
	return sysCall(syscall.SYS_RECVFROM, fd, unsafe.Pointer(unsafe.SliceData(b)), len(b), len(b))
}

func sysWrite(fd int, b []byte) (int, error) {
	return sysCall(syscall.SYS_SENDTO, fd, unsafe.Pointer(unsafe.SliceData(b)), len(b), len(b))
}

func sysCall(trap uintptr, fd int, p unsafe.Pointer, count, bytes int) (int, error) {
	if bytes > maxRaw || !keepPulse() {
		return result(syscall.Syscall6(trap, uintptr(fd), uintptr(p), uintptr(count), syscall.MSG_DONTWAIT, 0, 0))
	}
	return result(syscall.RawSyscall6(trap, uintptr(fd), uintptr(p), uintptr(count), syscall.MSG_DONTWAIT, 0, 0))
}
