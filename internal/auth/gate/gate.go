// Package gate pauses the traffic of a node that may have missed a revocation, for example after a restart or a
// suspend.
//
// A trust.Manager reopens the [Gate] once it has fetched revocations from other members. Each connection of sp and
// netconn holds a [Permit], which makes it check its peer's certificate again before it resumes.
package gate

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
)

var (
	ErrPaused  = errors.New("this node has just joined or resumed, and is still fetching revocations from other members")
	ErrStopped = errors.New("this node stopped before it could fetch revocations from other members")
)

// A Gate blocks traffic from the moment that a node may have missed a revocation until the node has caught up with
// other members. A nil Gate, which a node without an identity has, is always open. The methods are safe for
// concurrent use, and take no lock other than the Gate's.
type Gate struct {
	paused chan struct{}

	mu      sync.Mutex                    // held to modify the fields below
	opening atomic.Pointer[chan struct{}] // closed when the gate opens or stops; nil while it is open
	mark    atomic.Uint64
	sample  atomic.Pointer[clockSample] // nil unless Watch is running
	stopped atomic.Bool
}

// Mark counts the gate's pauses. It lets Open detect a pause that happened during a catch-up.
type Mark uint64

func New() *Gate { return &Gate{paused: make(chan struct{}, 1)} }

// IsOpen reports whether traffic may pass. It reads the clock to detect a suspend.
func (g *Gate) IsOpen() bool {
	if g == nil {
		return true
	}
	g.noticeSleep()
	return g.opening.Load() == nil
}

// Opening returns a nil channel if the gate is open. If the gate is paused, it returns a channel to wait on before
// calling Opening again, or ErrStopped after Stop.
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

// Await waits until the gate is open. Any error is ErrStopped, or wraps ErrPaused and the cause of ctx.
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

// Pause blocks traffic, and invalidates the answers that members have given so far.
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
	// Increment only after pausing. Otherwise a Permit could be renewed for the new mark before the catch-up.
	g.mark.Add(1)
	select {
	case g.paused <- struct{}{}:
	default:
	}
}

// Paused returns a channel that receives a value after Pause. Only the goroutine that reopens the gate may read it.
func (g *Gate) Paused() <-chan struct{} { return g.paused }

// Mark returns the value to pass to Open. Call it before asking other members.
func (g *Gate) Mark() Mark {
	g.noticeSleep()
	return Mark(g.mark.Load())
}

// Open lets traffic pass, unless the gate has stopped or was paused again after mark was taken.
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

// Stop freezes the gate in its current state when the node stops. Callers that are waiting for it to open get
// ErrStopped.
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
