package peer

import (
	"context"
	"fmt"
	"hash/maphash"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/limit/lru"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/sp"
)

// Directory is what a Pool uses of its node. Package cluster documents the methods.
type Directory interface {
	await.ServiceFetcher

	Name() string
	Router() underlay.NodeRouter
	Lookup(node, service string) (codec.Endpoint, error)
	Providers(ctx context.Context, service string) iter.Seq[map[string]codec.Endpoint]
	Generation() *atomic.Uint64
	IsLeaf(name string) bool
	RedialWindow() time.Duration
	CheckUplink() bool
}

// Config configures a Pool. See unicast.Config for the limits and timeouts.
type Config struct {
	Directory Directory
	SP        sp.Config
	NoRelays  bool // do not use relays, even if the node does
	FitWindow bool // InFlight is only the minimum number of slots

	MaxMessage, InFlight, MaxConnections int
	IdleTimeout, Heartbeat, RestartWait  time.Duration

	NextID, NextPushID func() codec.ID
	CallNumbers        func(node string) *atomic.Uint64
	HasStreams         func(node string) bool
	Lost               func(node string, cause error, messages, bytes int) // counts lost pushes; must not block
}

// A Pool holds the peers of one Messenger. All methods are safe for concurrent use.
type Pool struct {
	Config
	Counters Counters
	Paths    underlay.NodeRouter

	name       string
	generation *atomic.Uint64 // the Directory's change counter
	seed       maphash.Seed
	targets    [1024]atomic.Pointer[Target]
	epoch      atomic.Uint64 // logical clock for Link.used

	draining atomic.Bool     // Shutdown has started, and its context limits how long links drain
	ctx      context.Context // canceled by Close
	cancel   context.CancelFunc
	tasks    await.TaskGroup
	log      *ratelog.Log
	logSlots chan struct{} // semaphore that limits the pending log writes
	logging  sync.WaitGroup

	mu      sync.RWMutex
	peers   map[string]*peer
	used    int                       // number of links that count toward MaxConnections
	listed  map[string]codec.Endpoint // the nodes that accept calls
	changed await.Notifier            // notified when listed changes
	closed  Usage                     // push counts of closed links

	numberings lru.Map[string, *numbering] // keyed by node name
}

// maxPendingLines limits the lines that wait for a blocked logger. Further lines are dropped, but their events are
// still counted.
const maxPendingLines = 16

// NewPool returns a Pool without connections. The caller must run Follow for both Calls and Pushes.
func NewPool(cfg Config) *Pool {
	p := &Pool{
		Config: cfg, Paths: cfg.Directory.Router(), name: cfg.Directory.Name(), seed: maphash.MakeSeed(),
		log: ratelog.New(cfg.SP.Logger), logSlots: make(chan struct{}, maxPendingLines),
		peers: make(map[string]*peer), generation: cfg.Directory.Generation(),
	}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	return p
}

// Warn logs a warning from a separate goroutine, because a log handler may block or use the Messenger. It is therefore
// safe to call with a lock held.
func (p *Pool) Warn(msg string, args ...any) {
	select {
	case p.logSlots <- struct{}{}:
		p.logging.Go(func() {
			defer func() { <-p.logSlots }()
			p.log.Warn(msg, args...)
		})
	default:
		// The logger is blocked, so drop the line.
	}
}

// A WaitPolicy determines how long Connect waits for a node that the Directory lists.
type WaitPolicy uint8

const (
	UntilOpen    WaitPolicy = iota // keep waiting after failed dials, unless authentication fails or the peer is at its connection limit
	UntilRefused                   // like UntilOpen, but also give up once the node's port refuses connections and no relay reaches it
	NextDial                       // wait until the next dial fails
	FirstDial                      // like NextDial, but do not wait if a dial has already failed; only for Calls
)

// Connect returns an open link to node, dialing it if necessary. The caller must release the link.
func (p *Pool) Connect(ctx context.Context, kind Kind, node string, policy WaitPolicy) (*Link, *Failure) {
	if l := p.Enter(kind, node); l != nil {
		return l, nil
	}
	for sure := false; ; sure = true {
		ep, err := await.Fetched(ctx, p.Directory, node, func() (codec.Endpoint, error) { return p.Directory.Lookup(node, kind.service()) })
		if err != nil {
			return nil, &Failure{"", err}
		}
		if policy == FirstDial {
			if err := p.DialError(node); err != nil {
				return nil, &Failure{ep.URL, err}
			}
		}
		l, failed, err := p.join(kind, node, ep, sure)
		if l != nil {
			err = l.awaitOpen(ctx, policy, failed)
			if err == nil {
				return l, nil
			}
			l.Release()
		}
		// Repeat the lookup if the link was retired during its dial, or if the endpoint may be outdated.
		if err != nil && err != errMoved {
			return nil, &Failure{ep.URL, err}
		}
	}
}

// join adds the caller as a user of the link to ep, creating the link if necessary. If the current link has a different
// endpoint, ep may be out of date, so join returns nil and the caller repeats the lookup. On that second try, sure is
// true, and join replaces the link.
func (p *Pool) join(kind Kind, node string, ep codec.Endpoint, sure bool) (_ *Link, failed <-chan struct{}, _ error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := p.peerLocked(node)
	if kind == Calls {
		n.called, n.gone = true, time.Time{}
	}
	if l := n.current[kind]; l != nil && l.Endpoint != ep {
		if !sure {
			return nil, nil, nil
		}
		l.retireLocked(restarted(l.Endpoint, ep))
	}
	if n.current[kind] == nil {
		if err := p.startLinkLocked(n, kind, ep); err != nil {
			return nil, nil, err
		}
	}
	l := n.current[kind]
	l.users.Enter() // cannot fail, because a current link is not retired
	return l, l.failed.Next(), nil
}

// startLinkLocked creates a new current link. At the connection limit, it evicts an idle link first. p.mu is held.
func (p *Pool) startLinkLocked(n *peer, kind Kind, ep codec.Endpoint) error {
	var after []*Link
	if p.used >= p.MaxConnections {
		victim := p.leastRecentlyUsedLocked()
		for victim != nil && !victim.isRetired && !victim.users.CloseIfEmpty() { // a call started using the victim concurrently
			victim = p.leastRecentlyUsedLocked()
		}
		if victim == nil {
			return fmt.Errorf("%w: %d connections in use", ErrBusy, p.MaxConnections)
		}
		victim.evicted = true
		after = append(after, victim)
		if !victim.isRetired {
			p.Counters.Evictions.Add(1)
			victim.retireLocked(nil)
		}
		p.used--
	}
	for _, l := range n.links {
		if l.kind != kind {
			continue
		}
		if cause := restarted(l.Endpoint, ep); cause != nil {
			// Abort any retired link to the node's previous instance, because its calls will never be answered.
			l.retireLocked(cause)
		}
		if kind == Pushes {
			after = append(after, l) // earlier pushes must be sent first
		}
	}
	l := newLinkLocked(p, n, kind, ep)
	if !p.tasks.Start(func() { l.run(after) }) {
		return ErrClosed
	}
	p.used++
	n.current[kind], n.links = l, append(n.links, l)
	return nil
}

func (p *Pool) linksLocked(yield func(*Link) bool) {
	for _, n := range p.peers {
		for _, l := range n.links {
			if !yield(l) {
				return
			}
		}
	}
}

func (p *Pool) leastRecentlyUsedLocked() (victim *Link) {
	for l := range p.linksLocked {
		if !l.evicted && l.idle() && (victim == nil || l.used.Load() < victim.used.Load()) {
			victim = l
		}
	}
	return victim
}

func (p *Pool) currentLinks(kind Kind) []*Link {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return slices.DeleteFunc(slices.Collect(p.linksLocked), func(l *Link) bool { return l.kind.endpoint() != kind || l != l.peer.current[l.kind] })
}

// RetireAll retires the current links to the endpoint for kind, so that they close when their users have finished.
func (p *Pool) RetireAll(kind Kind) {
	for _, l := range p.currentLinks(kind) {
		l.Retire(nil)
	}
}

// BeginShutdown removes the timeout for retired links that are still writing pushes. They run until Close.
func (p *Pool) BeginShutdown() { p.draining.Store(true) }

// Drain stops the open links from accepting pushes, and waits until all pushes are written or lost, or ctx is done.
// Pushes that pass through a home or relay must also be confirmed by their receiver.
func (p *Pool) Drain(ctx context.Context) {
	for drained := false; !drained; {
		var ends []<-chan struct{}
		p.mu.RLock()
		pushing := slices.DeleteFunc(slices.Collect(p.linksLocked), func(l *Link) bool { return !l.isOpen() || l.kind != Pushes })
		for _, n := range p.peers {
			if n.carried != nil {
				ends = append(ends, n.carried.over)
			}
		}
		p.mu.RUnlock()
		for _, l := range pushing {
			friend.Of(l.out).Shut()
			if l.out.Drain(ctx) != nil || !l.resend.awaitConfirmed(ctx) || isDone(l.out) { // the link's remaining pushes will be carried over
				ends = append(ends, l.closed)
			}
		}
		for _, end := range ends {
			select {
			case <-end:
			case <-ctx.Done():
				return
			}
		}
		drained = len(ends) == 0
	}
}

func (p *Pool) Close() {
	p.cancel()
	p.tasks.Close()
	p.mu.Lock()
	for l := range p.linksLocked {
		l.retireLocked(ErrClosed)
	}
	p.mu.Unlock()
	p.tasks.Wait()
}

func (p *Pool) Closing() <-chan struct{} { return p.ctx.Done() }

func (p *Pool) IsClosing() bool { return p.ctx.Err() != nil }

func (p *Pool) FlushLog() { p.logging.Wait() }
