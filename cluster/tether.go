package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/tether"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
)

// This file has what all tethers share: their beginning, their end with a certificate, and the frames that they carry.

// openTether connects to the node at addr, and returns its certificate's owner if there are certificates.
func (n *Node) openTether(ctx context.Context, addr netip.AddrPort, connected func()) (*tether.Conn, *mlnet.Tether, error) {
	stream, err := n.transport.OpenTether(ctx, addr, connected)
	if err != nil {
		if cause := ended(ctx); cause != nil {
			return nil, nil, cause
		}
		return nil, nil, mlnet.Cause(n.verifier.explainHandshake(err))
	}
	return tether.New(stream, stream.End, n.timing.beat(), stream.RoundTrip), stream, nil
}

// greet sends the first note to the node at addr, and returns the body of the expected answer.
func (n *Node) greet(ctx context.Context, conn *tether.Conn, addr netip.AddrPort, kind byte, body []byte, expected byte) ([]byte, error) {
	certificate := n.certificate()
	_ = conn.Write(kind, body) // the read has the reason for a failure
	kind, body, err := conn.Read()
	if err == nil && kind == wire.NoteRecord { // precedes the refusal of an instance that seems stale
		n.mergeRecord(body)
		kind, body, err = conn.Read()
	}
	rejected, isRejected := errors.AsType[*tether.RejectedError](err)
	switch {
	case err == nil && kind == expected:
		n.verifier.noteAccepted()
		return body, nil
	case ended(ctx) != nil:
		return nil, ended(ctx)
	case isRejected:
		err = explainRejection(wire.ErrorText([]byte(rejected.Text)))
		if why, ok := errors.AsType[*CertificateError](err); ok && certificate != nil {
			n.verifier.noteRefusal(addr, certificate, why)
		}
		return nil, err
	case mlnet.HungUp(err):
		return nil, ErrHungUp
	case err != nil:
		return nil, fmt.Errorf("answered, but not as a node: %w", err)
	}
	refusal, err := wire.ParseRefusal(body)
	if err != nil || kind != wire.NoteRefusal {
		return nil, errors.New("answered, but not as a node")
	}
	return nil, &refusedError{refusal}
}

// refusedError is a member's refusal to be a home, or to dial back.
type refusedError struct{ wire.Refusal }

func (e *refusedError) Error() string {
	if e.Cause == wire.RefusedForRelease {
		return fmt.Sprintf("%v, and %.64q is not", ErrNeedsUpgrade, e.Text)
	}
	return fmt.Sprintf("no node that was asked takes it; the last one says %.200q", e.Text)
}

func (e *refusedError) Is(target error) bool {
	return target == ErrNeedsUpgrade && e.Cause == wire.RefusedForRelease
}

// isLasting reports whether the refusal lasts until a configuration changes.
func (e *refusedError) isLasting() bool { return e.Cause != wire.RefusedForNow }

// isRefusal reports whether err itself is a refusal, and does not only wrap one.
func isRefusal(err error) bool {
	_, is := err.(*refusedError)
	return is
}

// sayHello connects to a home, as its leaf or to watch it. It returns the home's name.
func (n *Node) sayHello(ctx context.Context, addr netip.AddrPort, connected func()) (*source, wire.Welcome, error) {
	conn, stream, err := n.openTether(ctx, addr, connected)
	if err != nil {
		return nil, wire.Welcome{}, err
	}
	stop := context.AfterFunc(ctx, conn.Close)
	hello := wire.Hello{Beat: n.timing.beat(), Record: n.record(n.key).Raw}
	var welcome wire.Welcome
	var home *identity.Peer
	body, err := n.greet(ctx, conn, addr, wire.NoteHello, hello.Append(nil), wire.NoteWelcome)
	if err == nil {
		welcome, err = wire.ParseWelcome(body)
	}
	if err == nil {
		home, err = n.verifier.checkHome(stream)
	}
	if !stop() && err == nil {
		err = context.Cause(ctx)
	}
	if err != nil {
		conn.Close()
		return nil, welcome, err
	}
	n.verifier.guardTether(conn, stream, func() error {
		_, err := n.verifier.checkHome(stream)
		return err
	})
	welcomed := time.Now()
	now := func() time.Time { return welcome.Time.Add(time.Since(welcomed)) } // setting this host's clock changes nothing
	return &source{name: home.Name, addr: addr, conn: conn, now: now, vouches: make(map[string]bool)}, welcome, nil
}

var errNoHome = errors.New("this node is a leaf, and has no home now")

// sendByHome sends a frame to or from a leaf. It may get lost, as a packet may.
func (n *Node) sendByHome(to *roster.Record, frame []byte) error {
	n.mu.RLock()
	defer n.mu.RUnlock()
	ways := n.waysTo(to)
	if len(ways) == 0 && n.publisher.saysLeaf() {
		return errNoHome
	}
	if len(ways) == 0 {
		return fmt.Errorf("no home of the leaf %s is connected", to.Name)
	}
	ways[0].Send(wire.NoteFrame, wire.Addressed(to.Key, frame))
	return nil
}

// waysTo returns the tethers that lead towards an instance, the best first. n.mu is held.
func (n *Node) waysTo(to *roster.Record) []*tether.Conn {
	var prompt, late []*tether.Conn
	if g := n.guests.byKey[to.Key]; g != nil {
		prompt = append(prompt, g.conn)
	}
	for _, s := range n.sources {
		switch {
		case !n.publisher.saysLeaf() && !s.vouches[to.Key]:
		case s.conn.IsLate():
			late = append(late, s.conn)
		default:
			prompt = append(prompt, s.conn)
		}
	}
	return append(prompt, late...)
}

// handleFrameFromHome takes a NoteFrame at the end of its way.
func (n *Node) handleFrameFromHome(body []byte) {
	if key, frame := wire.CutAddressed(body); key == n.key {
		n.handleFrame(frame)
	}
}
