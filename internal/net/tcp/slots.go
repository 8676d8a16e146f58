package tcp

import (
	"errors"
	"fmt"
	"net"
	"sync"

	"github.com/parley-mesh/parley/internal/net/fairlimit"
)

var (
	ErrHandshakes  = errors.New("too many handshakes")
	ErrConnections = errors.New("too many connections")
	ErrPerPeer     = errors.New("too many connections from one peer")
)

// FullError is the reason that a listener sent when it rejected a connection at one of its limits.
type FullError struct{ Reason string }

func (e *FullError) Error() string { return e.Reason }

// Slots limits a listener's handshakes and connections. Connections of authenticated peers are limited per name, and
// everything else per source network. It is safe for concurrent use.
type Slots struct {
	mu                      sync.Mutex
	handshakes, connections fairlimit.Limiter
	perPeer                 map[string]int
	maxPerPeer              int
}

func NewSlots(handshakes, connections, perPeer int) *Slots {
	return &Slots{handshakes: fairlimit.New(handshakes), connections: fairlimit.New(connections), perPeer: make(map[string]int), maxPerPeer: perPeer}
}

func check(p *fairlimit.Limiter, from net.Addr, named bool, full error) error {
	if p.Full() {
		return full
	}
	if !named && !p.Fits(fairlimit.Owner(from), 1) {
		return fmt.Errorf("%w from one network", full)
	}
	return nil
}

// BeginHandshake takes a handshake slot. It fails early if no connection slot would be available afterwards. named
// means that the handshake will authenticate the peer.
func (s *Slots) BeginHandshake(from net.Addr, named bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := check(&s.connections, from, named, ErrConnections); err != nil {
		return err
	}
	return s.beginHandshakeLocked(from)
}

// BeginSurplusHandshake takes a handshake slot even though all connection slots are taken, so that the peer can be
// told why it is rejected.
func (s *Slots) BeginSurplusHandshake(from net.Addr) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.beginHandshakeLocked(from)
}

// beginHandshakeLocked takes a handshake slot, if one is free. s.mu is held.
func (s *Slots) beginHandshakeLocked(from net.Addr) error {
	err := check(&s.handshakes, from, false, ErrHandshakes)
	if err == nil {
		s.handshakes.Take(fairlimit.Owner(from), 1)
	}
	return err
}

func (s *Slots) EndHandshake(from net.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.handshakes.Release(fairlimit.Owner(from), 1)
}

// Take takes a connection slot. name is "" for an anonymous peer.
func (s *Slots) Take(from net.Addr, name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := check(&s.connections, from, name != "", ErrConnections); err != nil {
		return err
	}
	if name != "" && s.perPeer[name] >= s.maxPerPeer {
		return ErrPerPeer
	}
	s.connections.Take(fairlimit.Owner(from), 1)
	s.perPeer[name]++
	return nil
}

func (s *Slots) Release(from net.Addr, name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.connections.Release(fairlimit.Owner(from), 1)
	if s.perPeer[name]--; s.perPeer[name] == 0 {
		delete(s.perPeer, name)
	}
}

func (s *Slots) Count() (connections, handshakes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.connections.Taken(), s.handshakes.Taken()
}
