package openfiles

import (
	"errors"
	"net"
	"syscall"
	"testing"
)

func TestCheckFailsBeforeTheDescriptorsRunOut(t *testing.T) {
	var before syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &before); err != nil {
		t.Fatal(err)
	}
	const limit = 64
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: limit, Max: before.Max}); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = syscall.Setrlimit(syscall.RLIMIT_NOFILE, &before) }()
	for opened := range limit {
		conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
		if err != nil {
			t.Fatalf("no warning before socket %d failed: %v", opened, err)
		}
		defer conn.Close()
		if full, ok := errors.AsType[*LimitError](Check(conn)); ok {
			if full.Limit != limit || opened < limit/2 {
				t.Errorf("after %d sockets: got %v, want the limit of 64 after at least 32", opened, full)
			}
			return
		}
	}
}
