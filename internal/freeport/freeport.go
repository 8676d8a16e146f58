// Package freeport finds a loopback address that a test can listen on later.
package freeport

import (
	"fmt"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"testing"
)

// These ports are below the default ephemeral ranges of Linux, macOS and Windows, so a
// test that listens on port 0 meanwhile cannot get one of them.
const (
	first = 20_000
	count = 10_000
)

// taken is where this process goes on, so that no two of its tests get the same port.
var taken atomic.Uint32

func init() { taken.Store(rand.Uint32N(count)) }

// Addr returns HOST:PORT on the loopback interface, free over TCP and UDP.
func Addr(t testing.TB) string {
	t.Helper()
	for range count {
		addr := fmt.Sprintf("127.0.0.1:%d", first+taken.Add(1)%count)
		l, err := net.Listen("tcp", addr)
		if err != nil {
			continue
		}
		_ = l.Close()
		p, err := net.ListenPacket("udp", addr)
		if err != nil {
			continue
		}
		_ = p.Close()
		return addr
	}
	t.Fatal("no port is free")
	return ""
}

// Port returns the port of an Addr.
func Port(t testing.TB) string {
	t.Helper()
	_, port, _ := net.SplitHostPort(Addr(t))
	return port
}
