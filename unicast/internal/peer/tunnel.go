package peer

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"net"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/underlay"
	"github.com/parley-mesh/parley/sp"
)

// A tunnel is a connection of its own to the relay's endpoint for calls. So a splice needs no further port, is
// authenticated like any call, and ends with that connection. After one request and its reply the relay only
// copies bytes, and the windows of TCP are the only ones.

const (
	openingTime = 30 * time.Second // for the request that a tunnel begins with
	unseenTime  = 10 * time.Second // for two dials over a leg that is far or full, and that this node has not measured
	copyBytes   = 64 << 10         // what a relay holds for each direction
)

// tunnelNetwork makes package sp dial into a tunnel.
type tunnelNetwork struct {
	underlay.Network // nil: a dial does not listen
	tunnel           net.Conn
}

func (n tunnelNetwork) DialContext(context.Context, string) (net.Conn, error) { return n.tunnel, nil }

// openTunnel asks relay to connect to one endpoint of node.
func (p *Pool) openTunnel(ctx context.Context, relay string, op codec.SpliceOp, node string, instance uint64) (net.Conn, error) {
	// This node dials the relay twice, and so does the relay with the node. The time can be generous: each dial has
	// a limit of its own, and a relay answers when its dial has failed.
	ctx, cancel := context.WithTimeout(ctx, p.TimeFor(relay, 2*dialTrips, DialTimeout)+p.TimeFor(node, 2*dialTrips, 2*DialTimeout)+unseenTime)
	defer cancel()
	ep, err := p.Directory.Lookup(relay, ServiceCalls)
	if err != nil {
		return nil, err
	}
	level, err := p.relayProtocol(ctx, relay, ep)
	if err != nil {
		return nil, err
	}
	open := codec.SpliceFrame{Op: op, Chunk: p.spliceChunk(math.MaxUint32), Instance: instance, Data: []byte(node)}
	switch {
	case level == 1, level == 2 && op == codec.SpliceListeners:
		return nil, errOldRelay
	case level == 2:
		return p.openFramedTunnel(ctx, relay, ep, open)
	}
	// Earlier splices to node may have filled the way to the relay, and then know its round trip best.
	limit := p.TimeFor(node, dialTrips, p.TimeFor(relay, dialTrips, DialTimeout))
	var t *sp.Tunnel
	err = p.withinDialTime(ctx, handshake{node: relay, ep: ep, limit: limit}, func(ctx context.Context, cfg sp.Config) (err error) {
		t, err = sp.DialTunnel(ctx, ep.URL, cfg)
		return err
	})
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { t.Close() })
	env := control{pool: p, node: relay, instance: ep.Instance}.envelope(codec.KindPing, SpliceTopic, open.Append(nil))
	_, err = spliceAnswer(exchangeOnTunnel(t, env))
	if !stop() || err != nil {
		t.Close()
		return nil, cmp.Or(ctx.Err(), err)
	}
	return t, nil
}

// relayProtocol returns the protocol of relay. If it has to ask, it connects directly, since a relay that can
// only be reached through another is of no use.
func (p *Pool) relayProtocol(ctx context.Context, relay string, ep codec.Endpoint) (int, error) {
	if level := p.knownProtocol(relay, ep.Instance); level != 0 {
		return level, nil
	}
	conn, err := p.handshake(ctx, handshake{kind: Calls, node: relay, ep: ep})
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	level, err := control{p, conn.(*sp.RequestConn), relay, ep.Instance}.hello(ctx, "")
	if err != nil {
		return 0, errors.New(err.Error()) // see spliceAnswer
	}
	return level, nil
}

// exchangeOnTunnel sends the request that a tunnel begins with, and returns its reply.
func exchangeOnTunnel(t *sp.Tunnel, env *codec.Envelope) (codec.Reply, error) {
	request, err := env.Append(nil)
	if err == nil {
		err = writeSized(t, request)
	}
	if err != nil {
		return codec.Reply{}, err
	}
	frame, err := readSized(t)
	if err != nil {
		return codec.Reply{}, err
	}
	return codec.ParseReply(frame, codec.MaxBody)
}

// spliceAnswer returns the frame in a relay's reply.
func spliceAnswer(reply codec.Reply, err error) (codec.SpliceFrame, error) {
	switch {
	case err != nil:
		// Only the text: ErrNotSent of this connection says nothing about a message inside.
		return codec.SpliceFrame{}, errors.New(err.Error())
	case reply.Status != codec.StatusOK:
		return codec.SpliceFrame{}, errors.New(cmp.Or(reply.Text, reply.Status.String()))
	}
	return codec.ParseSpliceFrame(reply.Body)
}

// ServeTunnel is the relay's side of t. answer replies to the first request, and opens s if it agrees.
// ServeTunnel then copies bytes until both directions have ended, or one has failed. The caller closes t.
func (p *Pool) ServeTunnel(t *sp.Tunnel, s *Splice, answer func(request []byte) []byte) {
	_ = t.SetReadDeadline(time.Now().Add(openingTime))
	request, err := readSized(t)
	if err != nil || writeSized(t, answer(request)) != nil {
		return
	}
	_ = t.SetReadDeadline(time.Time{})
	p.mu.RLock()
	receiver, toListeners, ofPushes := s.conn, s.toListeners, s.ofPushes
	p.mu.RUnlock()
	if receiver == nil {
		return
	}
	var sender net.Conn = t
	if toListeners { // nothing else watches the receiver's host: such a connection has no heartbeat
		sender = t.Strip()
		defer sp.WatchHost(receiver, func() { _ = receiver.Close() })()
	}
	splice := underlay.Splice
	if ofPushes {
		splice = p.pushSplices.Splice
	}
	splice(sender, receiver, func(to io.Writer, from io.Reader) (int64, error) {
		// The structs hide ReadFrom and WriteTo, which would not use the buffer.
		return io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, copyBytes))
	})
}

// writeSized writes a request or reply behind its length. Both are far shorter than two bytes can say.
func writeSized(w io.Writer, frame []byte) error {
	if len(frame) > math.MaxUint16 {
		return &codec.LimitError{What: "frame", Size: len(frame), Limit: math.MaxUint16}
	}
	_, err := w.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(frame))), frame...))
	return err
}

func readSized(r io.Reader) ([]byte, error) {
	var size [2]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return nil, err
	}
	frame := make([]byte, binary.BigEndian.Uint16(size[:]))
	_, err := io.ReadFull(r, frame)
	return frame, err
}
