package notice

import (
	"errors"
	"os"
	"syscall"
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
	if err := syscall.Bind(fd, &syscall.SockaddrNetlink{Family: syscall.AF_NETLINK, Groups: groups}); err != nil {
		_ = syscall.Close(fd)
		return new(Watch)
	}
	return start(os.NewFile(uintptr(fd), "netlink"))
}

// Directory watches a directory and its entries for removal, renaming, and new modes or owners. It does not see
// mounts, or what happens to the directories above.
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
	w := &Watch{file: file, changes: make(chan struct{}, 1)}
	w.live.Store(true)
	w.reading.Go(w.read)
	return w
}

// read discards the kernel's messages until the file fails or is closed.
func (w *Watch) read() {
	buf := make([]byte, 4<<10)
	for w.IsLive() {
		_, err := w.file.Read(buf)
		if err != nil && !errors.Is(err, syscall.ENOBUFS) { // that one says that there were too many changes
			w.live.Store(false)
		}
		select {
		case w.changes <- struct{}{}:
		default:
		}
	}
}
