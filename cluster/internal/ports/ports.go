// Package ports tracks which of a node's ports can be reached through its gossip port.
package ports

import (
	"net"
	"sync"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

// Table holds the shared ports. The zero value is ready for concurrent use.
type Table struct {
	mu        sync.Mutex
	listeners map[uint16]*underlay.Shared
	foreign   map[uint16]int // reference counts of the ports that other processes serve
}

func (t *Table) Find(port uint16) (l *underlay.Shared, foreign bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.listeners[port], t.foreign[port] > 0
}

// ShareForeign shares the port of another process until stop is called.
func (t *Table) ShareForeign(port uint16) (stop func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.foreign == nil {
		t.foreign = make(map[uint16]int)
	}
	t.foreign[port]++
	return sync.OnceFunc(func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.foreign[port]--; t.foreign[port] == 0 {
			delete(t.foreign, port)
		}
	})
}

// Share shares ln's port until the returned listener is closed.
func (t *Table) Share(ln net.Listener) (l *underlay.Shared) {
	port := uint16(ln.Addr().(*net.TCPAddr).Port)
	t.mu.Lock()
	defer t.mu.Unlock()
	l = underlay.Share(ln, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.listeners[port] == l {
			delete(t.listeners, port)
		}
	})
	if t.listeners == nil {
		t.listeners = make(map[uint16]*underlay.Shared)
	}
	t.listeners[port] = l
	return l
}
