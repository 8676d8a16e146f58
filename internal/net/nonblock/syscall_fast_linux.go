//go:build !race && !msan && !asan && !386 && !parley_plainsyscalls

package nonblock

import (
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"
)

// This file relies on how Go's runtime works, for speed only. The build tag
// parley_plainsyscalls replaces it with syscall_plain_linux.go.
//
// An ordinary system call after an idle moment wakes the runtime's monitor (sysmon), which then
// polls every 20 µs. That is a quarter of a lone round trip: 10 of 40 µs with Go 1.26 on two
// virtual CPUs. RawSyscall does not wake it. It suits these calls because the sockets never
// block.
//
// A sleeping monitor preempts no goroutine, but it wakes for the next timer. So raw calls are
// made only while a timer, the pulse, is pending. A long computation is then preempted at most
// one pulsePeriod later than usual; bench/computing measures that. The pulse stops with the traffic.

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

// keepPulse starts or prolongs the pulse, and reports whether it was pending already.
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

// maxRaw bounds the bytes of a raw call. Like a copy of that size, it cannot be preempted.
const maxRaw = 1 << 20

// recvfrom and sendto skip the checks that read and write make for files. With MSG_DONTWAIT, which writev ignores,
// they do not block even if another process that has the socket changes its mode.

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
