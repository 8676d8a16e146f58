//go:build unix

package runner

import (
	"context"
	"time"

	"golang.org/x/sys/unix"

	"github.com/parley-mesh/parley/internal/await"
)

// awaitEmpty polls because there is no event for an empty pipe.
func (in *input) awaitEmpty(ctx context.Context) bool {
	pause := await.Backoff{Min: time.Millisecond, Max: 50 * time.Millisecond}
	for pause.Sleep(ctx) {
		if in.isEmpty() {
			return true
		}
	}
	return in.isEmpty() // a worker may read and exit between two polls
}

func (in *input) isEmpty() (empty bool) {
	conn, err := in.readEnd.SyscallConn()
	if err != nil {
		return false
	}
	_ = conn.Control(func(fd uintptr) {
		readable, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		empty = err == nil && readable == 0
	})
	return empty
}
