package cluster

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/home"
	"github.com/parley-mesh/parley/cluster/internal/link"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/auth/gate"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
)

const (
	// A node sends at most maxBroadcastRate best-effort broadcasts per second, which an ordinary receiver can handle. With
	// many receivers, it sends fewer (but at least minBroadcastRate), to stay within maxDeliveryRate deliveries per second.
	// That limits the work of the carrier and the homes.
	maxBroadcastRate = 10_000
	minBroadcastRate = 20
	maxDeliveryRate  = 200_000

	// A burst may contain the broadcasts of burstSeconds. maxBurst limits it to what fits into the inbox of a leaf,
	// which gets a copy from each of two homes.
	burstSeconds = 4
	maxBurst     = inboxMessages / 2

	// minRetry is the minimum of GossipBusyError.RetryAfter, and the precision with which the error prints it.
	minRetry = 10 * time.Millisecond
)

// gossipPort implements wiring.GossipPort, through which package broadcast sends and receives. gossip_link.go has its
// calls, gossip_offer.go its offers, and gossip_receive.go the queue of incoming payloads.
type gossipPort struct {
	*core
	verifier *verifier
	dialer   *dialer
	home     *home.Server
	lookups  *lookups

	consumer atomic.Pointer[consumer] // nil while none is attached
	held     heldGossip
	links    *link.Pool
	server   link.Server

	mu           sync.Mutex // taken before the roster's lock
	peers        *wiring.GossipPeers
	version      uint64 // the view version from which peers was built
	admitted     uint64
	own, carried pace.Bucket
}

// GossipPort returns what package broadcast needs to send and receive through the node's gossip port.
func (a nodeAPI) GossipPort() wiring.GossipPort { return a.port }

func (p *gossipPort) Peers() *wiring.GossipPeers {
	p.mu.Lock()
	defer p.mu.Unlock()
	if version := p.roster.Version(); p.peers == nil || version != p.version {
		p.peers, p.version = p.listPeers(), version
	}
	return p.peers
}

func (p *gossipPort) listPeers() *wiring.GossipPeers {
	if p.ended.Load() {
		return new(wiring.GossipPeers)
	}
	peers := &wiring.GossipPeers{ByInstance: make(map[uint64]wiring.GossipPeer), IsCarrier: !p.roster.IsLeaf() && !p.settings.Observer}
	homes := p.roster.Self().HomeList.Homes
	for _, r := range p.roster.Gossipers() {
		mayReturn := r.Status == roster.Failed && r.CertificateErr == nil
		isSelf := r.Name == p.name && !p.settings.Observer // an observer may use the name of a member
		if isSelf || r.Observer || !r.Alive() && !mayReturn {
			continue
		}
		peers.ByInstance[r.Instance] = wiring.GossipPeer{
			Name: r.Name, Instance: r.Instance, Key: r.Key,
			IsAlive: r.Alive(), IsHome: slices.Contains(homes, r.Name), IsOutdated: isOutdated(r),
		}
	}
	return peers
}

func (p *gossipPort) rate() pace.Rate {
	perSecond := min(max(maxDeliveryRate/max(1, p.roster.Living()), minBroadcastRate), maxBroadcastRate)
	return pace.Rate{Every: time.Second / time.Duration(perSecond), Burst: min(burstSeconds*perSecond, maxBurst)}
}

func (p *gossipPort) Admitted() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.admitted
}

func (p *gossipPort) Admit(size int) error {
	if p.stopping() {
		return p.closedError("broadcast")
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	rate := p.rate()
	if wait := p.own.TryTake(rate); wait > 0 {
		return p.busy(size, 1/rate.Every.Seconds(), max(wait, minRetry))
	}
	p.admitted++
	p.count(&p.stats.GossipSent)
	return nil
}

func (p *gossipPort) Refuse(size int, rate float64) error { return p.busy(size, rate, time.Second) }

func (p *gossipPort) busy(size int, rate float64, wait time.Duration) error {
	return p.counted(&p.stats.GossipBusy, &GossipBusyError{Size: size, Rate: rate, Members: p.roster.Living(), RetryAfter: wait})
}

func (p *gossipPort) PaceCarried(messages int) (wait time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	rate := p.rate()
	for range messages {
		wait = p.carried.Take(rate)
	}
	return wait
}

func (p *gossipPort) CountDropped(messages int) {
	for range messages {
		p.count(&p.stats.GossipDropped)
	}
}

func (p *gossipPort) MaxPacket() int { return p.maxPacket() - wire.MsgHeader }

func (p *gossipPort) SendPacket(to wiring.GossipPeer, payload []byte) error {
	r := p.roster.Record(to.Key)
	switch {
	case !r.Alive():
		return &LookupError{Node: to.Name, Err: ErrFailed}
	case !p.gate.IsOpen():
		return gate.ErrPaused
	case p.transport.LosesPackets(r.Key):
		return errors.New("the member does not answer datagrams")
	}
	return p.dialer.SendPacket(r, wire.UserMsg(wire.MsgDirect, payload))
}

func (p *gossipPort) RoundTrip(to wiring.GossipPeer) time.Duration {
	roundTrip, _ := p.transport.RoundTrip(to.Key)
	return roundTrip
}

func (p *gossipPort) ForwardToLeaves(payloads ...[]byte) {
	if len(payloads) == 0 || !p.roster.Self().Home {
		return
	}
	var size int
	msgs := make([][]byte, len(payloads))
	for i, payload := range payloads {
		msgs[i] = wire.UserMsg(wire.MsgDirect, payload)
		size += len(msgs[i])
	}
	p.whenOpen(size, func() { p.home.Broadcast(msgs) })
}

// drain waits for the gossip consumer and the home server to deliver their pending broadcasts. It leaves
// part of ctx's time for the goodbye.
func (p *gossipPort) drain(ctx context.Context, reserve time.Duration) {
	ctx, cancel := await.Reserve(ctx, reserve, 0.5)
	defer cancel()
	if c := p.consumer.Load(); c != nil {
		c.Drain(ctx)
	}
	if left := p.home.DrainBroadcasts(ctx); left > 0 {
		p.CountDropped(left)
		p.log.Warn("leaving before slow leaves have received the latest broadcasts; they can fetch them from another home", "messages", left)
	}
}
