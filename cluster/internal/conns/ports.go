package conns

import (
	"net"
	"sync"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

// Ports holds the ports that can be reached through the node's gossip port. The zero value is ready for concurrent use.
type Ports struct {
	mu        sync.Mutex
	listeners map[uint16]*underlay.Shared
	foreign   map[uint16]int // reference counts of the ports that other processes serve
}

// Find returns the listener of a port, or else whether another process serves it.
func (t *Ports) Find(port uint16) (l *underlay.Shared, foreign bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.listeners[port], t.foreign[port] > 0
}

// ShareForeign shares the port of another process until stop is called.
func (t *Ports) ShareForeign(port uint16) (stop func()) {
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
func (t *Ports) Share(ln net.Listener) (l *underlay.Shared) {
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
