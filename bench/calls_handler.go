package main

import (
	"context"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// The byte at waitIndex of a request specifies how long its handler waits. Any other value than these means no wait.
const (
	waitIndex = 1

	noWait    byte = 0
	shortWait byte = 's'
	longWait  byte = 'l'
)

const (
	shortWaitTime = 300 * time.Microsecond
	longWaitTime  = 25 * time.Millisecond
)

func newRequest(size int, wait byte) []byte {
	body := make([]byte, size)
	body[waitIndex] = wait
	return body
}

// work is the handler of every peer in the tests of calls.
func (t task) work(ctx context.Context, wait byte) {
	if t.kind == productionWait {
		defer context.AfterFunc(ctx, func() {})() // a database client pays for watching its context
	}
	switch wait {
	case shortWait:
		waitInPoller(shortWaitTime)
	case longWait:
		waitInPoller(longWaitTime)
	}
}

// A pollerTimer is a timerfd that is registered with the runtime's network poller.
type pollerTimer struct {
	fd          int
	file        *os.File
	expirations [8]byte
}

var idleTimers = make(chan *pollerTimer, callers)

// waitInPoller waits as a database client waits for its socket. In an idle process, time.Sleep would round d up to a
// millisecond.
func waitInPoller(d time.Duration) {
	var timer *pollerTimer
	select {
	case timer = <-idleTimers:
	default:
		fd := rig.Must(unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC))
		timer = &pollerTimer{fd: fd, file: os.NewFile(uintptr(fd), "timer")}
	}
	rig.Check(unix.TimerfdSettime(timer.fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(d.Nanoseconds())}, nil))
	rig.Must(timer.file.Read(timer.expirations[:]))
	select {
	case idleTimers <- timer:
	default:
		rig.Check(timer.file.Close())
	}
}
