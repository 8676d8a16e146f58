package oswatch

import (
	"context"
	"errors"
	"os"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

const (
	gap      = 250 * time.Millisecond // minimum time between two values on Changes
	maxReads = 64                     // limit on the reads that discard queued messages
)

// Network watches the host's links, addresses and routes.
func Network() *Watch {
	var groups uint32
	for _, group := range []int{
		syscall.RTNLGRP_LINK,
		syscall.RTNLGRP_IPV4_IFADDR, syscall.RTNLGRP_IPV4_ROUTE, syscall.RTNLGRP_IPV4_RULE,
		syscall.RTNLGRP_IPV6_IFADDR, syscall.RTNLGRP_IPV6_ROUTE, syscall.RTNLGRP_IPV6_RULE,
	} {
		groups |= 1 << (group - 1)
	}
	fd, err := syscall.Socket(syscall.AF_NETLINK, syscall.SOCK_RAW|syscall.SOCK_CLOEXEC|syscall.SOCK_NONBLOCK, syscall.NETLINK_ROUTE)
	if err != nil {
		return new(Watch)
	}

	// Use the smallest buffer, because every message that the socket accepts wakes Go's poller, even if nothing is
	// reading.
	_ = syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_RCVBUF, 0)
	if err := syscall.Bind(fd, &syscall.SockaddrNetlink{Family: syscall.AF_NETLINK, Groups: groups}); err != nil {
		_ = syscall.Close(fd)
		return new(Watch)
	}
	return start(os.NewFile(uintptr(fd), "netlink"))
}

// Directory watches a directory and its entries for removal, renaming, and changes of mode or owner. It does not see
// mounts, or changes to parent directories.
func Directory(path string) *Watch {
	const events = syscall.IN_DELETE | syscall.IN_MOVE | syscall.IN_ATTRIB | syscall.IN_DELETE_SELF | syscall.IN_MOVE_SELF
	fd, err := syscall.InotifyInit1(syscall.IN_CLOEXEC | syscall.IN_NONBLOCK)
	if err != nil {
		return new(Watch)
	}
	if _, err := syscall.InotifyAddWatch(fd, path, events); err != nil {
		_ = syscall.Close(fd)
		return new(Watch)
	}
	return start(os.NewFile(uintptr(fd), "inotify"))
}

func start(file *os.File) *Watch {
	ctx, stop := context.WithCancel(context.Background())
	w := &Watch{file: file, stop: stop, changes: make(chan struct{}, 1)}
	w.live.Store(true)
	w.reading.Go(func() { w.read(ctx) })
	return w
}

func (w *Watch) read(ctx context.Context) {
	buf := make([]byte, 4<<10)
	for w.IsLive() {
		_, err := w.file.Read(buf)
		if err != nil && !errors.Is(err, syscall.ENOBUFS) { // ENOBUFS only means that there were too many changes
			w.live.Store(false)
		}
		w.discardQueued(buf)
		select {
		case w.changes <- struct{}{}:
		default:
		}
		await.Sleep(ctx, gap) // after Close, the next read fails
	}
}

// discardQueued reads without waiting. It leaves errors to the next read.
func (w *Watch) discardQueued(buf []byte) {
	raw, err := w.file.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		for range maxReads {
			if _, err := syscall.Read(int(fd), buf); err != nil {
				return
			}
		}
	})
}
