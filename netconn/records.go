package netconn

import (
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/auth/gate"
)

const (
	// maxRecord is the most bytes of the program in one record of TLS.
	maxRecord = 16 << 10

	// maxHeld has room for one record, and for those that TLS sends by itself.
	maxHeld = 2 * maxRecord
)

// errTruncated is the end of a TLS connection without close_notify. Package tls would report it as io.EOF.
var errTruncated = errors.New("the peer or a relay stopped, or dropped the connection")

// records is the socket as package tls sees it. A write that times out ends a tls.Conn for good. So records
// reports success instead, and holds the remainder until flush.
type records struct {
	net.Conn

	holding atomic.Bool
	mu      sync.Mutex
	held    []byte

	// See hold.go.
	permit      *gate.Permit
	awaitPermit func() error
	unread      []byte // has arrived, and waits for the pass
}

func (r *records) Read(b []byte) (int, error) {
	if len(r.unread) == 0 {
		n, err := r.Conn.Read(b)
		if err == io.EOF {
			err = errTruncated
		}
		if n == 0 || r.permit.IsValid() {
			return n, err
		}
		r.unread = slices.Clone(b[:n]) // the socket repeats its error
	}
	if err := r.awaitPermit(); err != nil {
		return 0, err
	}
	n := copy(b, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

// Write is never called twice at once.
func (r *records) Write(b []byte) (int, error) {
	if r.holding.Load() {
		if held, err := r.appendIfHolding(b); held {
			return len(b), err
		}
	}
	n, err := r.Conn.Write(b)
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		return n, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.held = slices.Clone(b[n:])
	r.holding.Store(true)
	return len(b), nil
}

func (r *records) appendIfHolding(b []byte) (held bool, _ error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case !r.holding.Load():
		return false, nil
	case len(r.held)+len(b) > maxHeld:
		return true, errors.New("the peer requests TLS responses but does not read them")
	}
	r.held = append(r.held, b...)
	return true, nil
}

// flush writes what is held. Only one goroutine may call it at a time.
func (r *records) flush() error {
	for {
		r.mu.Lock()
		held := r.held
		if len(held) == 0 {
			r.held = nil
			r.holding.Store(false)
		}
		r.mu.Unlock()
		if len(held) == 0 {
			return nil
		}
		n, err := r.Conn.Write(held)
		r.mu.Lock()
		r.held = r.held[n:]
		r.mu.Unlock()
		if err != nil {
			return err
		}
	}
}

// SetWriteDeadline does nothing. Package tls would give up its close_notify after five seconds.
func (*records) SetWriteDeadline(time.Time) error { return nil }
