// Package ports knows which of a node's ports may be reached through its gossip port, and hands connections to them.
package ports

import (
	"errors"
	"net"
	"sync"
)

// Table holds the shared ports. The zero value is ready for concurrent use.
type Table struct {
	mu        sync.Mutex
	listeners map[uint16]*Listener
	foreign   map[uint16]int // of other processes; how often each is shared
}

// Find returns the listener of a port in this process. Without one, foreign says whether another process shares it.
func (t *Table) Find(port uint16) (l *Listener, foreign bool) {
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

// Share shares the port of ln until the result is closed.
func (t *Table) Share(ln net.Listener) *Listener {
	l := &Listener{
		Listener: ln, table: t, port: uint16(ln.Addr().(*net.TCPAddr).Port),
		accepted: make(chan accepted), closed: make(chan struct{}),
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.listeners == nil {
		t.listeners = make(map[uint16]*Listener)
	}
	t.listeners[l.port] = l
	l.accepting.Go(l.acceptOwn)
	return l
}

// Listener accepts the connections of its own port, and those that it is given.
type Listener struct {
	net.Listener
	table     *Table
	port      uint16
	accepted  chan accepted
	closed    chan struct{}
	closing   sync.Once
	accepting sync.WaitGroup
}

type accepted struct {
	conn net.Conn
	err  error
}

// acceptOwn passes errors on too. The caller of Accept pauses after one, and thereby this loop.
func (l *Listener) acceptOwn() {
	for {
		conn, err := l.Listener.Accept()
		select {
		case l.accepted <- accepted{conn, err}:
			if errors.Is(err, net.ErrClosed) {
				return
			}
		case <-l.closed:
			if err == nil {
				_ = conn.Close()
			}
			return
		}
	}
}

// Give waits until conn is accepted. It closes conn if l or stop is closed first.
func (l *Listener) Give(conn net.Conn, stop <-chan struct{}) {
	select {
	case l.accepted <- accepted{conn: conn}:
	case <-l.closed:
		_ = conn.Close()
	case <-stop:
		_ = conn.Close()
	}
}

// Accept returns the next connection of either origin.
func (l *Listener) Accept() (net.Conn, error) {
	select {
	case a := <-l.accepted:
		return a.conn, a.err
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close closes the port and ends its sharing.
func (l *Listener) Close() error {
	l.closing.Do(func() {
		l.table.mu.Lock()
		defer l.table.mu.Unlock()
		if l.table.listeners[l.port] == l {
			delete(l.table.listeners, l.port)
		}
		close(l.closed)
	})
	err := l.Listener.Close()
	l.accepting.Wait()
	return err
}
