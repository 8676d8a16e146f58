package await

import "runtime"

// GrowStack enlarges the stack of the calling goroutine to 16 KiB. Call it first in a short-lived goroutine that will
// make deep calls. The runtime would otherwise double the stack several times, and adjust every frame each time.
//
//go:noinline
func GrowStack() {
	var frame [8 << 10]byte
	runtime.KeepAlive(&frame)
}
