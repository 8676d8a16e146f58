package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/underlay"
)

// A connection to a leaf is made by the leaf. A member sends it a signed call through its homes, and the leaf dials
// the member's gossip port. A caller that cannot be dialed gives its call to a home, which is called back in its
// place and copies the bytes (splice.go).

const (
	// callTime bounds the wait for a leaf, as package sp bounds a dial.
	callTime = 10 * time.Second

	// callRepeat is the pause before a call is sent again. The tether that took it may have been replaced.
	callRepeat = 500 * time.Millisecond

	// maxCallAge is by how much the time in a call may differ from the receiver's. The clock of a laptop may
	// be far off, so leaves go by those of their homes.
	maxCallAge = 5 * time.Minute

	maxCallsSeen = 1 << 16
	maxCallBacks = 256 // that a leaf is dialing at once
)

// callRate limits the calls of one name. A mailbox makes up to a dozen connections to a peer.
var callRate = pace.Rate{Every: 50 * time.Millisecond, Burst: 64}

// callsSeen holds the tokens of the accepted calls for as long as a copy would count as fresh.
type callsSeen struct {
	mu     sync.Mutex
	times  map[wire.Token]time.Time
	pruned time.Time
}

func (c *callsSeen) has(token wire.Token) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.times[token].IsZero()
}

// add reports false if the token is known, or there is no room for it.
func (c *callsSeen) add(token wire.Token) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.pruned) > time.Minute {
		c.pruned = time.Now()
		maps.DeleteFunc(c.times, func(_ wire.Token, seen time.Time) bool { return time.Since(seen) > 2*maxCallAge })
	}
	if !c.times[token].IsZero() || len(c.times) >= maxCallsSeen {
		return false
	}
	if c.times == nil {
		c.times = make(map[wire.Token]time.Time)
	}
	c.times[token] = time.Now()
	return true
}

// callAge returns how old a call is by the clock that favours it: this node's or, at a leaf, that of a home.
func (n *Node) callAge(call wire.Call) time.Duration {
	age := time.Since(call.Time).Abs()
	n.mu.RLock()
	defer n.mu.RUnlock()
	for _, l := range n.homes.lodgings {
		age = min(age, l.now().Sub(call.Time).Abs())
	}
	return age
}

// dialLeaf connects to a port of a leaf. Port 0 is gossip.
func (n *Node) dialLeaf(ctx context.Context, leaf *roster.Record, port uint16) (conn net.Conn, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, callTime, fmt.Errorf("the leaf has not called back within %v", callTime))
	defer cancel()
	defer context.AfterFunc(n.transport.Context(), cancel)()
	if n.isLeaf() || n.settings.Observer {
		conn, err = n.dialThroughHome(ctx, leaf, port)
	} else {
		conn, err = n.dialByCallBack(ctx, leaf, port)
	}
	if err == underlay.ErrDirect {
		err = errors.New("the node is a leaf, and does not share that service; plain endpoints of a leaf cannot be reached")
	}
	return conn, err
}

func (n *Node) newCall(leaf *roster.Record, port uint16, meet string, now time.Time) (call wire.Call, err error) {
	call = wire.Call{
		Leaf: leaf.Name, Port: wire.Port{Instance: leaf.Instance, Number: port, Confirm: true},
		From: n.name, Meet: meet, Token: wire.NewToken(), Time: now,
	}
	call.Seal, err = n.identity.Seal(purposeCall, call.Signed()) // in full: the leaf may not know an observer
	return call, err
}

func (n *Node) dialByCallBack(ctx context.Context, leaf *roster.Record, port uint16) (net.Conn, error) {
	call, err := n.newCall(leaf, port, n.name, time.Now())
	if err != nil {
		return nil, err
	}
	conn, err := n.awaitCallBack(ctx, leaf, call)
	if err == nil {
		err = awaitAccepted(ctx, conn)
	}
	if err != nil {
		return nil, err
	}
	return conn, nil
}

// awaitCallBack sends a call through all homes of a leaf, and returns the leaf's connection.
func (n *Node) awaitCallBack(ctx context.Context, leaf *roster.Record, call wire.Call) (net.Conn, error) {
	arrived, done := n.expected.Expect(call.Token)
	defer done()
	note := wire.Addressed(leaf.Key, wire.Frame(wire.FrameCall, call.Append(nil)))
	for pause := callRepeat; ; pause += callRepeat {
		n.mu.RLock()
		ways, alive := n.waysTo(leaf), n.table.Get(leaf.Key).Alive()
		n.mu.RUnlock()
		if len(ways) == 0 && !alive {
			return nil, errNoWay
		}
		for _, way := range ways {
			way.Send(wire.NoteFrame, note)
		}
		select {
		case conn := <-arrived:
			n.conns.Add(conn, conns.Way{Peer: leaf.Name})
			return conn, nil
		case <-time.After(pause):
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// Errors of a dial to a leaf.
var (
	errNoWay    = errors.New("the node is a leaf, and no home is connected to it")
	errHomeBusy = errors.New("the home refuses to connect this node to a leaf; its log has the reason")
)

// dialThroughHome has a home splice a connection to a leaf.
func (n *Node) dialThroughHome(ctx context.Context, leaf *roster.Record, port uint16) (net.Conn, error) {
	err := errNoWay
	if n.isLeaf() {
		err = errNoHome
	}
	for _, home := range n.splicers(leaf) {
		var conn net.Conn
		if conn, err = n.dialSplice(ctx, home, leaf, port); err == nil || err == underlay.ErrDirect || ctx.Err() != nil {
			return conn, err
		}
		err = fmt.Errorf("through %s: %v", home.name, err) // a home's refused port says nothing about the leaf
	}
	return nil, err
}

// splicers returns the homes that can connect this node to a leaf, at random, and those that are late last.
func (n *Node) splicers(leaf *roster.Record) []*source {
	n.mu.RLock()
	defer n.mu.RUnlock()
	homes := slices.DeleteFunc(slices.Clone(n.sources), func(s *source) bool { return !n.publisher.saysLeaf() && !s.vouches[leaf.Key] })
	rand.Shuffle(len(homes), func(i, j int) { homes[i], homes[j] = homes[j], homes[i] })
	slices.SortStableFunc(homes, func(a, b *source) int { return compareBool(a.conn.IsLate(), b.conn.IsLate()) })
	return homes
}

func (n *Node) dialSplice(ctx context.Context, home *source, leaf *roster.Record, port uint16) (net.Conn, error) {
	call, err := n.newCall(leaf, port, home.name, home.now())
	if err != nil {
		return nil, err
	}
	begun := time.Now()
	conn, err := n.dialWithPreamble(ctx, home.addr, wire.Preamble(wire.PreambleSplice, n.transport.Keys().Encrypt(call.Append(nil))))
	if err != nil {
		return nil, err
	}
	toHome := time.Since(begun)
	n.conns.Add(conn, conns.Way{Peer: leaf.Name, Home: home.name})
	if err := awaitAccepted(ctx, conn); err != nil {
		return nil, err
	}
	// That took two round trips to the home, and two from there to the leaf.
	return &underlay.Spliced{Conn: conn, Beyond: max(time.Since(begun)/2-toHome, 0)}, nil
}

// acceptCall returns nil if a call is authentic, fresh, no copy, and within its caller's rate.
func (n *Node) acceptCall(call wire.Call) error {
	if err := n.verifier.verifySeal(call.From, call.Seal, purposeCall, call.Signed()); err != nil {
		return err
	}
	if age := n.callAge(call); age > maxCallAge {
		return fmt.Errorf("its time is off by %v; set the clocks of the members", age.Round(time.Second))
	}
	if n.callsSeen.has(call.Token) { // first, or copies would use up the caller's rate
		return errCallSeen
	}
	if !n.limiter.Allow("call "+call.From, callRate) {
		return errors.New("that node calls too often")
	}
	if !n.callsSeen.add(call.Token) {
		return errCallSeen
	}
	return nil
}

var errCallSeen = errors.New("it is a copy, or too many calls have come")

func (n *Node) rejectCall(call wire.Call, err error) {
	n.count(&n.stats.Leaves.CallsRejected)
	n.quiet.Warn("rejected a request to connect to a leaf", "from", call.From, "leaf", call.Leaf, "err", err)
}

// handleCall answers a wire.FrameCall.
func (n *Node) handleCall(payload []byte) {
	call, err := wire.ParseCall(payload)
	if err != nil || n.identity == nil {
		n.count(&n.stats.Malformed)
		return
	}
	if !n.isLeaf() || call.Leaf != n.name || call.Port.Instance != n.instance || n.callsSeen.has(call.Token) {
		return // each home brings a copy
	}
	meet := n.current(call.Meet)
	if !meet.Alive() {
		return // it has just joined, and repeats the call
	}
	if meet.Leaf || call.Meet != call.From && !(meet.Home && n.verifier.mayBeHome(meet)) {
		n.rejectCall(call, fmt.Errorf("it names %s, which is neither the caller nor a home", call.Meet))
		return
	}
	if err := n.acceptCall(call); err != nil {
		if err != errCallSeen || !n.callsSeen.has(call.Token) {
			n.rejectCall(call, err)
		}
		return
	}
	select {
	case n.callBacks <- struct{}{}:
	default:
		n.rejectCall(call, fmt.Errorf("%d are being answered", maxCallBacks))
		return
	}
	if !n.transport.Go(func() { n.callBack(call, meet) }) {
		<-n.callBacks
	}
}

// callBack connects to meet, and serves the connection as if it had come to the gossip port.
func (n *Node) callBack(call wire.Call, meet *roster.Record) {
	ctx, proof := n.transport.Context(), call.Token.Proof()
	dialing, cancel := context.WithTimeout(ctx, callTime)
	conn, err := n.dialWithPreamble(dialing, n.dialAddr(meet), wire.Preamble(wire.PreambleToken, proof[:]))
	cancel()
	<-n.callBacks
	if err != nil {
		if ctx.Err() == nil {
			n.quiet.Warn("this leaf cannot call a member back", "peer", meet.Name, "addr", meet.Addr.String(), "err", err)
		}
		return
	}
	n.count(&n.stats.Leaves.CallBacks)
	way := conns.Way{Peer: call.From}
	if call.Meet != call.From {
		way.Home = call.Meet
	}
	n.conns.Add(conn, way)
	if call.Port.Number != 0 {
		n.servePort(ctx, conn, call.Port)
		return
	}
	_, _ = conn.Write([]byte{wire.Accepted}) // a failure shows at the next read
	n.transport.Accept(conn)
}
