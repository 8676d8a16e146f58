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
	maxRecord = 16 << 10

	// maxHeld limits records.held to one record, plus any control records that TLS sends automatically.
	maxHeld = 2 * maxRecord
)

// errTruncated means that a TLS connection ended without close_notify. Package tls would report that as io.EOF.
var errTruncated = errors.New("the peer or a relay stopped, or dropped the connection")

// records wraps the socket underneath a tls.Conn. A write that times out breaks a tls.Conn permanently, so records
// reports success instead, and holds the unwritten data until flush.
type records struct {
	net.Conn

	holding atomic.Bool
	mu      sync.Mutex
	held    []byte

	// These fields delay reads while this node may have missed a revocation; see hold.go.
	permit      *gate.Permit
	awaitPermit func() error
	unread      []byte // received data that is waiting for the permit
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
		r.unread = slices.Clone(b[:n]) // any error is returned again by the next socket read
	}
	if err := r.awaitPermit(); err != nil {
		return 0, err
	}
	n := copy(b, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

// Write is never called concurrently.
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

// flush writes the held data. Only one goroutine may call it at a time.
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

// SetWriteDeadline does nothing, because package tls would use it to abandon close_notify after five seconds.
func (*records) SetWriteDeadline(time.Time) error { return nil }
