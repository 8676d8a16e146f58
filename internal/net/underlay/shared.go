package underlay

import (
	"errors"
	"net"
	"sync"
)

// Shared is a listener that accepts both the connections to its own port and those passed to Deliver.
type Shared struct {
	net.Listener
	accepted  chan accepted
	closed    chan struct{}
	end       func()
	accepting sync.WaitGroup
}

type accepted struct {
	conn net.Conn
	err  error
}

// Share returns a Shared that takes ownership of ln. The first Close calls onClose before it closes ln.
func Share(ln net.Listener, onClose func()) *Shared {
	l := &Shared{Listener: ln, accepted: make(chan accepted), closed: make(chan struct{})}
	l.end = sync.OnceFunc(func() {
		close(l.closed)
		onClose()
	})
	l.accepting.Go(l.acceptOwn)
	return l
}

// acceptOwn forwards the port's connections and errors to Accept. It needs no backoff, because the caller of Accept
// backs off after an error, which blocks this loop.
func (l *Shared) acceptOwn() {
	for {
		conn, err := l.Listener.Accept()
		if !l.forward(accepted{conn, err}, nil) || errors.Is(err, net.ErrClosed) {
			return
		}
	}
}

// Deliver waits until conn is accepted. It closes conn if l or stop is closed first.
func (l *Shared) Deliver(conn net.Conn, stop <-chan struct{}) { l.forward(accepted{conn: conn}, stop) }

func (l *Shared) forward(a accepted, stop <-chan struct{}) bool {
	select {
	case l.accepted <- a:
		return true
	case <-l.closed:
	case <-stop:
	}
	if a.err == nil {
		_ = a.conn.Close()
	}
	return false
}

func (l *Shared) Accept() (net.Conn, error) {
	select {
	case a := <-l.accepted:
		return a.conn, a.err
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *Shared) Close() error {
	l.end()
	err := l.Listener.Close()
	l.accepting.Wait()
	return err
}
