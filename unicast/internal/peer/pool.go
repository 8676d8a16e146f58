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
	"github.com/parley-mesh/parley/internal/limit/lru"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
)

// Directory is the part of unicast.Directory that a Pool reads.
type Directory interface {
	Name() string
	Lookup(node, service string) (codec.Endpoint, error)
	Providers(ctx context.Context, service string) iter.Seq[map[string]codec.Endpoint]
}

// Config configures a Pool. The limits and times are those of unicast.Config.
type Config struct {
	Directory Directory
	SP        sp.Config
	Overlay   sp.Overlay      // of all dials
	Router    underlay.Router // nil: endpoints are dialed at their own ports
	NoRelays  bool            // although the node uses them
	FitWindow bool            // InFlight is only the least number of slots

	MaxMessage, InFlight, MaxConnections int
	IdleTimeout, Heartbeat, RestartWait  time.Duration

	NextID, NextPushID func() codec.ID
	CallNumbers        func(node string) *atomic.Uint64
	HasStreams         func(node string) bool
	Lost               func(node string, cause error, messages, bytes int) // counts pushes; must not block
}

// Pool holds the peers of one mailbox. All methods may be called concurrently.
type Pool struct {
	Config
	Counters Counters
	Paths    underlay.Paths // the Router, or nil if that is not a cluster's

	name       string
	generation *atomic.Uint64 // of the Directory; nil: it has none, so no target is cached
	leaves     wiring.LeafChecker
	fetcher    wiring.ServiceFetcher
	fleet      wiring.FleetSizer
	seed       maphash.Seed
	targets    [1024]atomic.Pointer[Target]
	epoch      atomic.Uint64 // see Link.touch

	draining atomic.Bool     // a Shutdown bounds how long links drain
	ctx      context.Context // ends with Close
	cancel   context.CancelFunc
	tasks    await.TaskGroup
	log      *ratelog.Log
	logSlots chan struct{} // a token for each line being written
	logging  sync.WaitGroup

	mu      sync.RWMutex
	peers   map[string]*peer
	used    int                       // slots of MaxConnections
	listed  map[string]codec.Endpoint // the nodes that accept calls
	changed await.Notifier            // of listed
	closed  Usage                     // the pushes of closed links

	numberings lru.Map[string, *numbering] // by node
}

// maxPendingLines bounds the lines that wait for a blocked log. The counters miss no event.
const maxPendingLines = 16

// NewPool returns a Pool without connections. Its owner runs Follow for both kinds.
func NewPool(cfg Config) *Pool {
	p := &Pool{
		Config: cfg, Paths: underlay.PathsOf(cfg.Router), name: cfg.Directory.Name(), seed: maphash.MakeSeed(),
		log: ratelog.New(cfg.SP.Logger), logSlots: make(chan struct{}, maxPendingLines),
		peers: make(map[string]*peer),

		generation: wiring.GenerationOf(cfg.Directory),
		leaves:     wiring.LeafCheckerOf(cfg.Directory),
		fleet:      wiring.FleetSizerOf(cfg.Directory),
		fetcher:    wiring.ServiceFetcherOf(cfg.Directory),
	}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	return p
}

// Warn logs in a goroutine of its own. Its callers hold a lock or keep calls waiting, and a log
// handler may block or use the mailbox.
func (p *Pool) Warn(msg string, args ...any) {
	select {
	case p.logSlots <- struct{}{}:
		p.logging.Go(func() {
			defer func() { <-p.logSlots }()
			p.log.Warn(msg, args...)
		})
	default:
		// The log is blocked, so the line is dropped.
	}
}

// WaitPolicy says how long Connect waits for a node that the Directory lists.
type WaitPolicy uint8

const (
	UntilOpen WaitPolicy = iota // through failed dials, unless authentication fails
	NextDial                    // until the next dial has failed
	FirstDial                   // for Calls: as NextDial, but not at all if a dial has already failed
)

// Connect returns an open link to node, which it dials if necessary. Release must follow.
func (p *Pool) Connect(ctx context.Context, kind Kind, node string, policy WaitPolicy) (*Link, *Failure) {
	if l := p.Enter(kind, node); l != nil {
		return l, nil
	}
	for sure := false; ; sure = true {
		ep, err := await.Fetched(ctx, p.fetcher, node, func() (codec.Endpoint, error) { return p.Directory.Lookup(node, kind.service()) })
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
		// If the link was retired during its dial, or the lookup may be outdated, the loop looks the node up again.
		if err != nil && err != errMoved {
			return nil, &Failure{ep.URL, err}
		}
	}
}

// join makes the caller a user of the link to ep. If the current link has another endpoint, it
// may be newer than the caller's lookup. Then join returns nil, unless the caller is sure.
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
	l.users.Enter() // a current link is not retired
	return l, l.failed.Next(), nil
}

// startLinkLocked makes a new current link, in a free slot or that of an idle link. p.mu is held.
func (p *Pool) startLinkLocked(n *peer, kind Kind, ep codec.Endpoint) error {
	var after []*Link
	if p.used >= p.MaxConnections {
		victim := p.leastRecentlyUsedLocked()
		for victim != nil && !victim.isRetired && !victim.users.CloseIfEmpty() { // a call was quicker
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
			// A retired link to the node's last instance still has users, whose answers will not come.
			l.retireLocked(cause)
		}
		if kind == Pushes {
			after = append(after, l) // earlier pushes go first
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

// linksLocked yields all links. p.mu is held.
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

// currentLinks returns the links to the endpoint of one kind that admit users.
func (p *Pool) currentLinks(kind Kind) []*Link {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return slices.DeleteFunc(slices.Collect(p.linksLocked), func(l *Link) bool { return l.kind.endpoint() != kind || l != l.peer.current[l.kind] })
}

// RetireAll closes the current links to the endpoint of one kind as soon as their users have finished.
func (p *Pool) RetireAll(kind Kind) {
	for _, l := range p.currentLinks(kind) {
		l.Retire(nil)
	}
}

// BeginShutdown lifts the time limit from retired links that still write pushes. Close ends them.
func (p *Pool) BeginShutdown() { p.draining.Store(true) }

// Drain stops the open links from accepting pushes, and waits within ctx until all are written or lost.
// Those that pass a third node must also be confirmed.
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
			l.out.Shut()
			if l.out.Drain(ctx) != nil || !l.resend.awaitConfirmed(ctx) || isDone(l.out) { // its other pushes will be carried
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

// Close ends all links and waits for them.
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

// Closing returns a channel that is closed when Close begins.
func (p *Pool) Closing() <-chan struct{} { return p.ctx.Done() }

// IsClosing reports whether Close has begun.
func (p *Pool) IsClosing() bool { return p.ctx.Err() != nil }

// FlushLog waits for the lines of Warn.
func (p *Pool) FlushLog() { p.logging.Wait() }
