package cluster

import (
	"net"
	"sync"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

// sharedPorts holds the ports that can be reached through the node's gossip port. The zero value is ready for concurrent use.
type sharedPorts struct {
	mu        sync.Mutex
	listeners map[uint16]*underlay.Shared
	foreign   map[uint16]int // reference counts of the ports that other processes serve
}

func (t *sharedPorts) find(port uint16) (l *underlay.Shared, foreign bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.listeners[port], t.foreign[port] > 0
}

// shareForeign shares the port of another process until stop is called.
func (t *sharedPorts) shareForeign(port uint16) (stop func()) {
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

// share shares ln's port until the returned listener is closed.
func (t *sharedPorts) share(ln net.Listener) (l *underlay.Shared) {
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
