package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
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

// dialLeaf connects to a port of a leaf. Port 0 is gossip.
func (w *ways) dialLeaf(ctx context.Context, leaf *roster.Record, port uint16) (conn net.Conn, err error) {
	n := w.node
	ctx, cancel := context.WithTimeoutCause(ctx, callTime, fmt.Errorf("the leaf has not called back within %v", callTime))
	defer cancel()
	defer context.AfterFunc(n.transport.Context(), cancel)()
	if n.isLeaf() || n.settings.Observer {
		conn, err = w.dialThroughHome(ctx, leaf, port)
	} else {
		conn, err = w.dialByCallBack(ctx, leaf, port)
	}
	// After ErrDirect a caller would dial the leaf's own address. Connections have none, so there it is final.
	if err == underlay.ErrDirect && port != underlay.PortConnections {
		err = errors.New("the node is a leaf, and does not share that service; plain endpoints of a leaf cannot be reached")
	}
	return conn, err
}

func (w *ways) newCall(leaf *roster.Record, port uint16, meet string, now time.Time) (call wire.Call, err error) {
	call = wire.Call{
		Leaf: leaf.Name, Port: wire.Port{Instance: leaf.Instance, Number: port, Confirm: true},
		From: w.node.name, Meet: meet, Token: wire.NewToken(), Time: now,
	}
	call.Seal, err = w.node.identity.Seal(purposeCall, call.Signed()) // in full: the leaf may not know an observer
	return call, err
}

func (w *ways) dialByCallBack(ctx context.Context, leaf *roster.Record, port uint16) (net.Conn, error) {
	call, err := w.newCall(leaf, port, w.node.name, time.Now())
	if err != nil {
		return nil, err
	}
	conn, err := w.awaitCallBack(ctx, leaf, call)
	if err == nil {
		err = awaitAccepted(ctx, conn)
	}
	if err != nil {
		return nil, err
	}
	return conn, nil
}

// awaitCallBack sends a call through all homes of a leaf, and returns the leaf's connection.
func (w *ways) awaitCallBack(ctx context.Context, leaf *roster.Record, call wire.Call) (net.Conn, error) {
	n := w.node
	arrived, done := w.expected.Expect(call.Token)
	defer done()
	note := wire.Addressed(leaf.Key, wire.Frame(wire.FrameCall, call.Append(nil)))
	for pause := callRepeat; ; pause += callRepeat {
		n.mu.RLock()
		tethers := w.tethersTo(leaf)
		alive := n.table.Get(leaf.Key).Alive()
		n.mu.RUnlock()
		if len(tethers) == 0 && !alive {
			return nil, errNoWay
		}
		for _, conn := range tethers {
			conn.Send(wire.NoteFrame, note)
		}
		select {
		case conn := <-arrived:
			w.conns.Add(conn, conns.Way{Peer: leaf.Name})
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
func (w *ways) dialThroughHome(ctx context.Context, leaf *roster.Record, port uint16) (net.Conn, error) {
	err := errNoWay
	if w.node.isLeaf() {
		err = errNoHome
	}
	for _, home := range w.node.vouching.splicers(leaf) {
		var conn net.Conn
		conn, err = w.dialSplice(ctx, home, leaf, port)
		if err == nil || err == underlay.ErrDirect || ctx.Err() != nil {
			return conn, err
		}
		err = fmt.Errorf("through %s: %v", home.name, err) // a home's refused port says nothing about the leaf
	}
	return nil, err
}

func (w *ways) dialSplice(ctx context.Context, home *source, leaf *roster.Record, port uint16) (net.Conn, error) {
	call, err := w.newCall(leaf, port, home.name, home.now())
	if err != nil {
		return nil, err
	}
	begun := time.Now()
	conn, err := w.dialWithPreamble(ctx, home.addr, wire.Preamble(wire.PreambleSplice, w.node.transport.Keys().Encrypt(call.Append(nil))))
	if err != nil {
		return nil, err
	}
	toHome := time.Since(begun)
	w.conns.Add(conn, conns.Way{Peer: leaf.Name, Home: home.name})
	if err := awaitAccepted(ctx, conn); err != nil {
		return nil, err
	}
	// That took two round trips to the home, and two from there to the leaf.
	return &underlay.Spliced{Conn: conn, Beyond: max(time.Since(begun)/2-toHome, 0)}, nil
}

// acceptCall returns nil if a call is authentic, fresh, no copy, and within its caller's rate.
func (w *ways) acceptCall(call wire.Call) error {
	if err := w.node.verifier.verifySeal(call.From, call.Seal, purposeCall, call.Signed()); err != nil {
		return err
	}
	if age := w.node.homes.ageOf(call.Time); age > maxCallAge {
		return fmt.Errorf("its time is off by %v; set the clocks of the members", age.Round(time.Second))
	}
	if w.callsSeen.has(call.Token) { // first, or copies would use up the caller's rate
		return errCallSeen
	}
	if !w.node.limiter.Allow("call "+call.From, callRate) {
		return errors.New("that node calls too often")
	}
	if !w.callsSeen.add(call.Token) {
		return errCallSeen
	}
	return nil
}

var errCallSeen = errors.New("it is a copy, or too many calls have come")

func (w *ways) rejectCall(call wire.Call, err error) {
	n := w.node
	n.count(&n.stats.Leaves.CallsRejected)
	n.quiet.Warn("rejected a request to connect to a leaf", "from", call.From, "leaf", call.Leaf, "err", err)
}

// handleCall answers a wire.FrameCall.
func (w *ways) handleCall(payload []byte) {
	n := w.node
	call, err := wire.ParseCall(payload)
	if err != nil || n.identity == nil {
		n.count(&n.stats.Malformed)
		return
	}
	if !n.isLeaf() || call.Leaf != n.name || call.Port.Instance != n.instance || w.callsSeen.has(call.Token) {
		return // each home brings a copy
	}
	meet := n.current(call.Meet)
	if !meet.Alive() {
		return // it has just joined, and repeats the call
	}
	if meet.Leaf || call.Meet != call.From && !(meet.Home && n.verifier.mayBeHome(meet)) {
		w.rejectCall(call, fmt.Errorf("it names %s, which is neither the caller nor a home", call.Meet))
		return
	}
	if err := w.acceptCall(call); err != nil {
		if err != errCallSeen || !w.callsSeen.has(call.Token) {
			w.rejectCall(call, err)
		}
		return
	}
	select {
	case w.callBacks <- struct{}{}:
	default:
		w.rejectCall(call, fmt.Errorf("%d are being answered", maxCallBacks))
		return
	}
	if !n.transport.Go(func() { w.callBack(call, meet) }) {
		<-w.callBacks
	}
}

// callBack connects to meet, and serves the connection as if it had come to the gossip port.
func (w *ways) callBack(call wire.Call, meet *roster.Record) {
	n := w.node
	ctx := n.transport.Context()
	proof := call.Token.Proof()
	dialing, cancel := context.WithTimeout(ctx, callTime)
	conn, err := w.dialWithPreamble(dialing, w.dialAddr(meet), wire.Preamble(wire.PreambleToken, proof[:]))
	cancel()
	<-w.callBacks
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
	w.conns.Add(conn, way)
	if call.Port.Number != 0 {
		w.servePort(ctx, conn, call.Port)
		return
	}
	_, _ = conn.Write([]byte{wire.Accepted}) // a failure shows at the next read
	n.transport.Accept(conn)
}
