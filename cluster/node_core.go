package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/gate"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
)

// core is what all parts of a node share. It refers to none of them.
type core struct {
	settings *settings
	name     string
	instance uint64
	key      string             // memberlist's name for this node
	identity *identity.Identity // nil without certificates

	// gate blocks traffic until this node has caught up on certificate revocations. It is nil without certificates.
	gate *gate.Gate

	roster *roster.Roster
	table  *roster.Table // the table of roster
	clock  *part.Clock

	// Node.listen sets these fields.
	transport *mlnet.Transport
	ml        *memberlist.Memberlist

	lifetime
	logs
	counters
	limiter     pace.Limiter        // rate limits, each identified by a string key
	exchangeNow chan netip.AddrPort // see requestExchange
}

func newCore(s *settings, queue *ratelog.Queue) *core {
	c := &core{
		settings:    s,
		name:        s.Name,
		instance:    s.metadata.Instance,
		key:         roster.Key(s.Name, s.metadata.Instance),
		identity:    s.identity,
		logs:        newLogs(queue),
		exchangeNow: make(chan netip.AddrPort, 1),
	}
	c.lifetime.begin()
	if c.identity != nil {
		c.gate = gate.New()
	}
	c.roster = roster.Open(roster.Config{Key: c.key, Observer: s.Observer, MaxMembers: s.MaxMembers, Trust: certificates{s.identity}, Log: c.quiet})
	c.table = c.roster.Table
	return c
}

// gossipRecord makes memberlist read this node's record and queue it.
func (c *core) gossipRecord() {
	// UpdateNode then waits for the last transmission. The tiny timeout skips that wait, whereas 0 would mean no timeout.
	_ = c.ml.UpdateNode(time.Nanosecond)
}

func (c *core) noteUnsentGossip(addr string, err error) {
	if !c.roster.IsLeaf() && !c.stopping() {
		c.quiet.Info("cannot send gossip", "addr", addr, "err", err)
	}
}

// requestExchange asks the rejoin loop to exchange states with addr. It does nothing if a request is already pending.
func (c *core) requestExchange(addr netip.AddrPort) {
	select {
	case c.exchangeNow <- addr:
	default:
	}
}

func (c *core) isSelf(addr netip.AddrPort) bool {
	bound := c.transport.Bound
	if slices.Contains(c.roster.Self().Addrs(), addr) || addr == bound {
		return true
	}
	return bound.Addr().IsUnspecified() && addr.Port() == bound.Port() &&
		(addr.Addr().IsLoopback() || seeds.IsLocal(c.transport.Network, addr.Addr()))
}

func (c *core) address() netip.AddrPort { return c.roster.Self().Addr }

func (c *core) savesPower() bool { return c.settings.SavePower && c.roster.IsLeaf() }

func (c *core) certificate() []byte {
	if c.identity == nil {
		return nil
	}
	return c.identity.Certificate().Raw
}

// stop cancels c.ctx. It returns true only to the first caller, which must call Node.tearDown.
func (c *core) stop(cause error) bool {
	c.roster.Lock() // ensures that publisher.Update changes nothing after stop returns
	defer c.roster.Unlock()
	first := !c.stopping()
	c.gate.Stop() // must precede cancel, or an interrupted revocation check would open the gate
	c.cancel(cause)
	c.tasks.Close()
	return first
}

func (c *core) spreadTime() time.Duration { return part.SpreadIntervals * c.clock.Gossip }

// permits applies a rule of the policy to r, which may be nil. It may verify a certificate, so call it without the
// roster's lock.
func (c *core) permits(r *roster.Record, rule func(*identity.Peer) bool) bool {
	if c.identity == nil || r == nil {
		return c.identity == nil
	}
	peer, err := certifiedPeer(c.identity, r)
	return err == nil && rule(peer)
}

// maxPacket returns the size of the largest user message that fits in a packet, in bytes.
func (c *core) maxPacket() int {
	const framing = 5 // of a message in one of memberlist's compound packets
	return c.settings.packetSize() - len(wire.Labeled(c.settings.untuned.Label, nil)) - framing
}

// lifetime signals shutdown to a node's parts, and tracks their goroutines. It needs no lock.
type lifetime struct {
	ctx          context.Context // cancelled with the cause when the node starts to shut down
	cancel       context.CancelCauseFunc
	goodbye      context.Context // cancelled to abort the goodbye
	abortGoodbye context.CancelFunc
	tasks        await.TaskGroup
	ended        atomic.Bool   // set once the goodbye has finished; lookups then fail
	done         chan struct{} // closed when all goroutines have exited
}

func (l *lifetime) begin() {
	l.ctx, l.cancel = context.WithCancelCause(context.Background())
	l.goodbye, l.abortGoodbye = context.WithCancel(context.Background())
	l.done = make(chan struct{})
}

func (l *lifetime) stopping() bool { return l.ctx.Err() != nil }

// spawn runs f in a goroutine that shutdown waits for. It returns false, without running f, if the node is stopping.
// The roster's lock may be held.
func (l *lifetime) spawn(f func()) bool { return l.tasks.Start(f) }

func (l *lifetime) closedError(op string) error {
	if cause := context.Cause(l.ctx); errors.Is(cause, ErrNameTaken) {
		return fmt.Errorf("cluster: %s: %w (%w)", op, ErrClosed, cause)
	}
	return fmt.Errorf("cluster: %s: %w", op, ErrClosed)
}
