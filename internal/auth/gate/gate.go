// Package gate pauses the traffic of a node that may have missed a revocation, for example after a restart or a
// suspend.
//
// A trust.Manager reopens the [Gate] once it has asked other members. The connections of sp and netconn each hold a
// [Permit], which makes them check their peer's certificate again before they resume.
package gate

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
)

// Why traffic has not passed.
var (
	ErrPaused  = errors.New("this node has just joined or resumed, and is still fetching revocations from other members")
	ErrStopped = errors.New("this node stopped before it could fetch revocations from other members")
)

// Gate is shut from the moment that a node may be out of date until it has asked other members. A nil Gate, as
// that of a node without an identity, is always open. The methods are safe for concurrent use, and take no other lock.
type Gate struct {
	paused chan struct{}

	mu      sync.Mutex                    // held to change this block
	opening atomic.Pointer[chan struct{}] // closed when the gate opens or ends; nil while it is open
	mark    atomic.Uint64
	sample  atomic.Pointer[clockSample] // nil without Watch
	stopped atomic.Bool
}

// Mark counts the calls of Shut.
type Mark uint64

// New returns an open gate.
func New() *Gate { return &Gate{paused: make(chan struct{}, 1)} }

// IsOpen reports whether traffic may pass now. It reads the clock.
func (g *Gate) IsOpen() bool {
	if g == nil {
		return true
	}
	g.noticeSleep()
	return g.opening.Load() == nil
}

// Opening returns nil if the gate is open, and else a channel after whose closing the caller asks again, or ErrEnded.
func (g *Gate) Opening() (retry <-chan struct{}, err error) {
	if g == nil {
		return nil, nil
	}
	g.noticeSleep()
	switch opening := g.opening.Load(); {
	case opening == nil:
		return nil, nil
	case g.stopped.Load():
		return nil, ErrStopped
	default:
		return *opening, nil
	}
}

// Await returns nil when the gate is open. An error is ErrEnded, or wraps ErrPaused and the cause of ctx.
func (g *Gate) Await(ctx context.Context) error { return awaitOpen(ctx, g.Opening) }

func awaitOpen(ctx context.Context, try func() (retry <-chan struct{}, err error)) error {
	for {
		retry, err := try()
		if retry == nil {
			return err
		}
		select {
		case <-retry:
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", ErrPaused, context.Cause(ctx))
		}
	}
}

// Pause holds up traffic, and voids the answers that members have given so far.
func (g *Gate) Pause() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.pauseLocked()
}

func (g *Gate) pauseLocked() {
	if g.stopped.Load() {
		return
	}
	g.opening.CompareAndSwap(nil, new(make(chan struct{})))
	g.mark.Add(1) // second, or a Permit could be renewed for this mark at once
	select {
	case g.paused <- struct{}{}:
	default:
	}
}

// Paused has a value after Shut. It is for the one goroutine that opens the gate.
func (g *Gate) Paused() <-chan struct{} { return g.paused }

// Mark is taken before members are asked, for Open.
func (g *Gate) Mark() Mark {
	g.noticeSleep()
	return Mark(g.mark.Load())
}

// Open lets traffic pass, unless Shut was called after the mark was taken.
func (g *Gate) Open(mark Mark) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if mark != Mark(g.mark.Load()) || g.stopped.Load() {
		return
	}
	if opening := g.opening.Swap(nil); opening != nil {
		close(*opening)
	}
}

// Stop leaves the gate as it is for good, since nobody would open it any more. Those who wait get ErrEnded.
func (g *Gate) Stop() {
	if g == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.stopped.Swap(true) {
		return
	}
	if opening := g.opening.Load(); opening != nil {
		close(*opening)
	}
}

// Between returns the gate for a connection: g, or nil if the node is connected to itself.
func (g *Gate) Between(own, peer *x509.Certificate) *Gate {
	if own.Equal(peer) {
		return nil
	}
	return g
}
