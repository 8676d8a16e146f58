package sp

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"

	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Bridge is an SP device: a proxy that forwards raw messages between two sockets of opposite roles. For
// example, it lets clients of a fixed address reach the providers of a name:
//
//	b, err := sp.NewBridge("rep", sp.Config{})
//	b.Front.Listen("tcp://0.0.0.0:7000") // for requesters
//	b.Back.Follow(node, "resize")        // to repliers
//
// Messages are forwarded as follows:
//   - Requests and pushes are distributed round-robin. While all peers are full, the bridge stops reading from
//     the sender.
//   - Publications, surveys and bus messages go to all peers that are not full.
//   - Replies and survey answers return along the path recorded in the header of the request or survey.
//
// A message that is not forwarded is counted as Dropped by the receiving socket. Messages that are still
// queued when their connection closes are lost.
//
// Do not connect bridges in a loop. Requests, surveys, pair1 messages and star messages are dropped after
// eight hops, but other messages circulate indefinitely.
type Bridge struct {
	// Front has the role given to NewBridge, and Back the opposite one.
	Front, Back *Socket
}

// NewBridge returns a bridge with no connections. cfg applies to both sockets.
//
// role is the role of the front socket: rep, pull, pub, respondent, pair, pair1, bus or star. If servers dial
// the front, it is req, push, sub or surveyor.
//
// Errors: an unknown role, an invalid Config.
func NewBridge(role string, cfg Config) (*Bridge, error) {
	kind, ok := roles[role]
	if !ok {
		return nil, fmt.Errorf("sp: bridge: %w", unknownRole(role))
	}
	front, back := &side{kind: kind}, &side{kind: roles[kind.info.PeerName]}
	front.other, back.other = back, front
	b := &Bridge{}
	var err error
	if b.Front, err = newSocket(front.role(), cfg); err != nil {
		return nil, err
	}
	b.Back, _ = newSocket(back.role(), cfg) // cannot fail, because cfg was just validated
	front.s, back.s = b.Front, b.Back
	return b, nil
}

// Shutdown gracefully shuts down the front and then the back. Messages that are queued for the back are
// written, but replies that arrive later are lost.
func (b *Bridge) Shutdown(ctx context.Context) error {
	return errors.Join(b.Front.Shutdown(ctx), b.Back.Shutdown(ctx))
}

// Close closes both sockets.
func (b *Bridge) Close() error { return errors.Join(b.Front.Close(), b.Back.Close()) }

type sideKind struct {
	info      wire.Protocol
	maxHeader int
	// forward passes a message that this side received to the other side. If it drops the message, it returns the
	// reason.
	forward func(to *side, from *link, head, frame []byte) (dropped string)
}

// roles lists all roles, each with its behaviour in a bridge.
var roles = map[string]sideKind{
	RoleReq:        {wire.Req, wire.MaxHops * wire.WordSize, (*side).toRequester},
	RoleRep:        {wire.Rep, wire.MaxHops * wire.WordSize, (*side).toOne},
	RoleSurveyor:   {wire.Surveyor, wire.MaxHops * wire.WordSize, (*side).toRequester},
	RoleRespondent: {wire.Respondent, wire.MaxHops * wire.WordSize, (*side).toAll},
	RolePush:       {wire.Push, 0, (*side).toNone},
	RolePull:       {wire.Pull, 0, (*side).toOne},
	RolePub:        {wire.Pub, 0, (*side).toNone},
	RoleSub:        {wire.Sub, 0, (*side).toAll},
	RolePair:       {wire.Pair, 0, (*side).toOne},
	RolePair1:      {wire.Pair1, wire.WordSize, (*side).toOne},
	RoleBus:        {wire.Bus, 0, (*side).toAll},
	RoleStar:       {wire.Star, wire.WordSize, (*side).toAll},
}

func unknownRole(role string) error {
	return fmt.Errorf("%q is not a role; the roles are bus, pair, pair1, pub, pull, push, rep, req, respondent, star, sub and surveyor", role)
}

type side struct {
	kind   sideKind
	other  *side
	s      *Socket
	byID   sync.Map // maps each bridgeID to its *link
	lastID uint32   // guarded by Socket.mu
}

func (e *side) role() role {
	r := role{
		info: e.kind.info, maxHeader: e.kind.maxHeader, backPressure: true,
		onConnect: e.assignID, read: eachFrame(e.read), onDisconnect: func(l *link) { e.byID.Delete(l.bridgeID) },
	}
	if e.kind.maxHeader == wire.MaxHops*wire.WordSize { // wait for the peer to close the connection once it has replied
		r.beforeRetire = func(ctx context.Context, _ *link) { <-ctx.Done() }
	}
	if e.kind.info == wire.Pair {
		r.full = (*Socket).single
	}
	return r
}

func (e *side) assignID(l *link) {
	for taken := true; taken; _, taken = e.byID.LoadOrStore(l.bridgeID, l) {
		e.lastID++
		l.bridgeID = e.lastID &^ (wire.IDBit << 24)
	}
}

func (e *side) read(l *link, frame []byte, own bool) error {
	if own {
		l.in.Keep() // the frame is forwarded without copying
	}
	head, frame, reason := e.addHop(l, frame)
	if reason == "" {
		reason = e.kind.forward(e.other, l, head, frame)
	}
	if reason != "" {
		l.s.stats.dropped.Add(1)
		l.s.log.Warn("sp: message not forwarded", "peer", l.remote, "reason", reason)
	}
	return nil
}

// addHop adds this hop to the header of a message from l, if the protocol has a header. For a request, it adds the word
// that routes the reply back.
func (e *side) addHop(l *link, frame []byte) (head, rest []byte, dropped string) {
	var hops int
	var err error
	switch e.kind.info.Self {
	case wire.Rep.Self, wire.Respondent.Self:
		head, _, err = wire.SplitRequest(frame)
		hops, head = cmp.Or(len(head)/wire.WordSize, wire.MaxHops), binary.BigEndian.AppendUint32(nil, l.bridgeID)
	case wire.Pair1.Self, wire.Star.Self:
		hops, frame, err = wire.SplitHops(frame)
		head = []byte{0, 0, 0, byte(hops + 1)}
	}
	if err != nil {
		dropped = reasonBadHeader
	} else if hops >= wire.MaxHops {
		dropped = reasonTooManyHops
	}
	return head, frame, dropped
}

const (
	reasonNoRequester = "its requester has disconnected"
	reasonTooManyHops = "too many hops: check whether the bridges form a loop"
	reasonNotReading  = "the peer is not reading"
	reasonClosing     = "the bridge is closing"
	reasonBadHeader   = "its header is malformed"
)

// toOne forwards a message to the next peer that has queue space. It blocks until there is one, or the source
// connection is closed.
func (e *side) toOne(from *link, head, frame []byte) string {
	switch {
	case e.s.sendOne(from.ctx.Done(), from.s.draining, head, frame):
		return ""
	case from.ctx.Err() != nil:
		return "its sender disconnected while all peer queues were full"
	}
	return reasonClosing
}

func (e *side) toAll(_ *link, head, frame []byte) (missed string) {
	for _, to := range e.s.snapshot() {
		if to.retired.Load() || to.ctx.Err() != nil {
			continue
		}
		if ok, _ := to.out.Offer(stream.Streaming, head, frame); !ok {
			missed = reasonNotReading
		}
	}
	return missed
}

func (e *side) toRequester(_ *link, _, frame []byte) string {
	if len(frame) < 2*wire.WordSize || frame[0]&wire.IDBit != 0 {
		return reasonBadHeader
	}
	to, ok := e.byID.Load(binary.BigEndian.Uint32(frame))
	if !ok {
		return reasonNoRequester
	}
	if ok, _ := to.(*link).out.Offer(stream.Streaming, nil, frame[wire.WordSize:]); !ok {
		return reasonNotReading
	}
	return ""
}

func (*side) toNone(*link, []byte, []byte) string { return "this role receives no messages" }
