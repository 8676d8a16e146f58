package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/underlay"
)

// Between two nodes that cannot be dialed, a home copies the bytes. TLS runs from end to end, so it reads nothing.

// The connections that a home copies at once.
const (
	maxSplices       = 4096
	maxSplicesOfName = 256
)

// splices counts them.
type splices struct {
	mu     sync.Mutex // guards the fields, and the counts of the shares
	all    int
	byName map[string]*spliceShare // of the caller
}

// spliceShare is what the splices of one caller use together.
type spliceShare struct {
	count int
	bytes pace.Meter
}

// serveSplice answers a wire.PreambleSplice. It closes conn, with ctx at the latest.
func (g *guests) serveSplice(ctx context.Context, conn net.Conn, sealed []byte) {
	n := g.node
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	plain, err := n.transport.Keys().Decrypt(sealed)
	call, malformed := wire.ParseCall(plain)
	if err != nil || malformed != nil || n.identity == nil {
		n.count(&n.stats.StreamsRefused)
		return
	}
	share, release, err := g.admitSplice(call)
	if err != nil {
		n.ways.rejectCall(call, err)
		_, _ = conn.Write([]byte{wire.HomeBusy})
		return
	}
	defer release()
	leaf := n.record(roster.Key(call.Leaf, call.Port.Instance))
	if leaf == nil || !leaf.Leaf {
		_, _ = conn.Write([]byte{wire.NoWay})
		return
	}
	unguard := n.verifier.guard(&splice{cancel}, func() error { return g.checkSplice(call, leaf.Key) })
	defer unguard()
	join := underlay.Splice
	if at, _ := netip.ParseAddrPort(leaf.Endpoint(underlay.ServicePushes).HostPort()); at.IsValid() && at.Port() == call.Port.Number {
		if g.pushSplices.IsDraining() { // the caller tries its other home
			_, _ = conn.Write([]byte{wire.NoWay})
			return
		}
		join = g.pushSplices.Splice
	}
	n.ways.track(conn, conns.Way{Peer: call.From})
	waiting, stop := context.WithTimeout(ctx, callTime)
	defer stop()
	back, err := n.ways.awaitCallBack(waiting, leaf, call)
	if err != nil {
		_, _ = conn.Write([]byte{wire.NoWay})
		return
	}
	context.AfterFunc(ctx, func() { _ = back.Close() })
	join(conn, back, func(to io.Writer, from io.Reader) (int64, error) { // the leaf's answer is the first byte
		if rate := n.settings.LeafRate; rate > 0 {
			from = share.bytes.Reader(ctx, from, rate)
		}
		return io.Copy(to, from)
	})
}

// drainSplices precedes a goodbye. It passes on the pushes that this home holds, in the time that the goodbye can spare.
func (g *guests) drainSplices(ctx context.Context) {
	n := g.node
	ctx, cancel := await.Reserve(ctx, n.goodbyeTime()+n.timing.gossipInterval(), 1)
	defer cancel()
	if unfinished := g.pushSplices.Drain(ctx); unfinished > 0 {
		n.log.Warn(underlay.UndrainedWarning, "connections", unfinished)
	}
}

// splice is a copied connection, as verifier.guard closes it.
type splice struct{ cancel context.CancelFunc }

func (s *splice) Close() { s.cancel() }

// checkSplice returns why this home may no longer copy between the caller and the leaf key, or nil.
func (g *guests) checkSplice(call wire.Call, key string) error {
	n := g.node
	if _, err := n.identity.Sealer(call.Seal); err != nil {
		return err
	}
	if leaf := n.record(key); leaf != nil {
		if err := n.verifier.certificateError(leaf); err != nil && !isUnknownCertificate(err) {
			return err
		}
	}
	return g.checkOwnRole()
}

// admitSplice checks a call, and takes a place for its connection.
func (g *guests) admitSplice(call wire.Call) (_ *spliceShare, release func(), _ error) {
	n := g.node
	if call.Meet != n.name || !n.record(n.key).Home {
		return nil, nil, errors.New("this node is not the home that it names")
	}
	if err := g.checkOwnRole(); err != nil {
		return nil, nil, err
	}
	if err := n.ways.acceptCall(call); err != nil {
		return nil, nil, err
	}
	return g.splices.take(call.From)
}

// spliceCount returns the number of connections that this home copies.
func (g *guests) spliceCount() int { return g.splices.count() }

// take takes a place for a connection of the named caller, if one is free.
func (s *splices) take(name string) (_ *spliceShare, release func(), _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	share := cmp.Or(s.byName[name], new(spliceShare))
	if s.all >= maxSplices || share.count >= maxSplicesOfName {
		return nil, nil, fmt.Errorf("this home copies %d connections, %d of them for that node", s.all, share.count)
	}
	s.byName[name] = share
	s.all++
	share.count++
	return share, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.all--
		share.count--
		if share.count == 0 {
			delete(s.byName, name)
		}
	}, nil
}

func (s *splices) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.all
}
