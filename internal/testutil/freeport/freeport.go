// Package freeport finds a loopback address that a test can listen on later.
package freeport

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
)

// These ports are below the default ephemeral ranges of Linux, macOS and Windows, so a concurrent test that listens
// on port 0 cannot get one of them.
const (
	first     = 10_000
	blocks    = 40
	blockSize = 500
)

// ownBlock returns this process's block of ports. Each process needs its own, because go test runs several packages
// concurrently.
var ownBlock = sync.OnceValues(claimBlock)

// block is a range of ports that belongs to the process that listens on its first port.
type block struct {
	claim net.Listener
	taken atomic.Uint32
}

func claimBlock() (*block, error) {
	// Package os forks once without holding ForkLock, to test for pidfd support. Trigger that now, before any port is
	// probed.
	if self, err := os.FindProcess(os.Getpid()); err == nil {
		_ = self.Release()
	}
	for _, i := range rand.Perm(blocks) {
		if l, err := net.Listen("tcp", loopback(first+i*blockSize)); err == nil {
			return &block{claim: l}, nil
		}
	}
	return nil, errors.New("freeport: other processes have all blocks of ports")
}

func (b *block) next() (string, error) {
	base := b.claim.Addr().(*net.TCPAddr).Port
	for range blockSize {
		if addr := loopback(base + 1 + int(b.taken.Add(1)%(blockSize-1))); isFree(addr) {
			return addr, nil
		}
	}
	return "", fmt.Errorf("freeport: ports %d to %d are all in use", base, base+blockSize-1)
}

func loopback(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }

func isFree(addr string) bool {
	// Block forks, because a child that is forked during the probe would keep the port open until its exec. On macOS,
	// package net takes ForkLock itself, and a second RLock could deadlock.
	if runtime.GOOS == "linux" {
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
	}
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return false
	}
	defer l.Close()
	p, err := net.ListenPacket("udp", addr)
	return err == nil && p.Close() == nil
}

// Find returns a HOST:PORT on the loopback interface that is free for TCP and UDP. While this process runs, the
// package gives that port to no other process.
func Find() (string, error) {
	b, err := ownBlock()
	if err != nil {
		return "", err
	}
	return b.next()
}

func Addr(t testing.TB) string {
	t.Helper()
	addr, err := Find()
	if err != nil {
		t.Fatal(err)
	}
	return addr
}

func Port(t testing.TB) string {
	t.Helper()
	_, port, _ := net.SplitHostPort(Addr(t))
	return port
}
