package unicast

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// This file has the general way of an incoming message: it is decoded, checked, and sorted by kind.
// Calls go on in execution.go, and dispatch.go runs the handler.

// receiveCall is the general way for a message at the endpoint for calls. It returns the reply, or nil for none.
func (m *Messenger) receiveCall(ctx context.Context, conn *inboundConn, in *sp.Inbound) []byte {
	var env codec.Envelope
	err := m.readEnvelope(&env, in)
	// A push to a group is acknowledged, and so comes here too.
	if err == nil && env.Kind != codec.KindSend && env.Kind != codec.KindRequest && env.Kind != codec.KindPing && !isJob(&env) {
		err = fmt.Errorf("a %v is not accepted at this endpoint", env.Kind)
	}
	if err != nil {
		if m.countUnread(in.Remote, err) {
			return nil
		}
		id, _ := codec.EnvelopeID(in.Body)
		return encode(in, &codec.Reply{ID: id, Status: codec.StatusMalformed, Text: err.Error()})
	}
	r, rules := codec.Reply{ID: env.ID}, m.rules()
	r.Status, r.Text = m.verify(&env, in)
	if r.Status == codec.StatusOK {
		conn.noteSender(&env)
	}
	switch {
	case r.Status != codec.StatusOK:
		// The sender is not authenticated, or the policy forbids the message. The reply says which.
	case m.isControl(&env):
		r.Status, r.Text, r.Body = m.onControl(conn, &env, in)
	default:
		m.noteRelay(conn, in)
		if m.hasStarter.Load() {
			makeWay(&env, in)
		}
		// Only the user's calls take turns. Jobs are bounded by their slots, and pings and Parley's own calls pass.
		if env.Kind != codec.KindPing && peer.ClassOf(env.Topic, isJob(&env)) == peer.User {
			if !m.awaitTurn(ctx, conn, &env, in) {
				return nil // not "busy": this may be the copy of a call that was handled
			}
			defer conn.endTurn()
		}
		r.Status, r.Text, r.Body = m.receive(ctx, &env, in)
		if r.Status == noReply {
			return nil
		}
		// Only the goroutine that reads the connection may change its routes.
		if r.Status == codec.StatusOK && in.IsInline() {
			m.addCallRoute(conn, &env, in, rules)
		}
	}
	r.Room = m.groups.room(&env)
	return encode(in, &r)
}

// awaitTurn waits until fewer than Config.InFlight calls of the connection are at the user's handler.
// Only the call waits, so the connection is read on and other classes of traffic pass it. The wait counts
// against the time of env. After true, endTurn must follow.
func (m *Messenger) awaitTurn(ctx context.Context, conn *inboundConn, env *codec.Envelope, in *sp.Inbound) bool {
	if conn.tryTurn(m.cfg.InFlight) {
		return true
	}
	in.Detach()
	due := time.Now().Add(m.cfg.handlingTime(env.Timeout))
	expiry := time.NewTimer(time.Until(due))
	defer expiry.Stop()
	select {
	case conn.handlers <- struct{}{}:
		env.Timeout = max(time.Until(due), time.Millisecond)
		return true
	case <-expiry.C:
		// The caller has given up by now.
	case <-ctx.Done():
	}
	return false
}

// readEnvelope decodes an envelope. Its size limits are those of a sender with the same Config.
func (m *Messenger) readEnvelope(env *codec.Envelope, in *sp.Inbound) error {
	err := m.parser.Envelope(env, in.Body, m.cfg.maxReserved())
	if err == nil && len(env.Body) > m.cfg.MaxMessage && !protocol.IsReserved(env.Topic) {
		err = &codec.LimitError{What: "body", Size: len(env.Body), Limit: m.cfg.MaxMessage}
	}
	return err
}

// noReply is the status of a message that is not to be answered.
const noReply codec.Status = 255

// receive handles or rejects an authenticated message, and returns the answer.
func (m *Messenger) receive(ctx context.Context, env *codec.Envelope, in *sp.Inbound) (s codec.Status, text string, body []byte) {
	if env.Topic == protocol.TopicStream {
		// Frames have their own counters, and their offsets identify copies.
		return m.streams.receive(env, in)
	}
	if isJob(env) && env.Topic == protocol.TopicLine {
		return m.groups.serveLine(ctx, env, in)
	}
	cancels := env.Kind == codec.KindSend && env.Topic == protocol.TopicCancel
	if !cancels {
		m.counters.addArrival(env)
	}
	if !m.isReceiver(env) {
		// The sender's member list is out of date: this address was that of another node or instance.
		m.quiet.Warn("message for another node rejected", slog.String("peer", env.From),
			slog.String("to", env.To), slog.Uint64("to_instance", env.ToInstance))
		text := "it is " + m.name
		if env.To == m.name {
			text = "it has restarted"
		}
		return m.countResult(env, codec.StatusWrongNode), text, nil
	}
	switch {
	case cancels:
		m.onCancel(env)
		return codec.StatusOK, "", nil
	case env.Kind == codec.KindSend || env.Kind == codec.KindRequest || isJob(env):
		// Their senders retry, so this may be a copy.
		return m.handleOnce(ctx, env, in)
	case env.Kind == codec.KindPush && !m.seen.First(env.From, env.ID):
		m.counters.kinds[env.Kind].duplicates.Add(1)
		m.counters.losses.dropped(env.From, func(d *DroppedPushes) { d.Duplicates++ })
		m.quiet.Warn("duplicate message dropped", slog.String("peer", env.From),
			slog.String("id", env.ID.String()))
		return noReply, "", nil
	}
	return m.admit(ctx, env, in)
}

// admit handles a push, ping or plain message. A closing Messenger rejects all but pushes, whose
// senders could not be told. in is nil for a message of this node itself.
func (m *Messenger) admit(ctx context.Context, env *codec.Envelope, in *sp.Inbound) (s codec.Status, text string, body []byte) {
	if ctx.Err() != nil {
		// The connection has ended, or a plain message has waited too long for a slot.
		return m.countResult(env, codec.StatusBusy), "not started before the deadline", nil
	}
	if env.Kind == codec.KindPush {
		if m.handedOff.offer(ctx, env, in) {
			return codec.StatusOK, "", nil
		}
		return m.handle(ctx, env, in)
	}
	g := m.enterHandler(in)
	if g == nil {
		return m.countResult(env, codec.StatusClosing), "", nil
	}
	defer g.Leave()
	if env.Kind == codec.KindPing {
		return m.countResult(env, codec.StatusOK), "", nil
	}
	return m.handle(ctx, env, in)
}

// isReceiver reports whether env is addressed to this instance.
func (m *Messenger) isReceiver(env *codec.Envelope) bool {
	return env.To == m.name && (env.ToInstance == 0 || env.ToInstance == m.instance)
}

// encode returns the frame of r. Its body leaves from where it is, if the connection allows that.
// Status and size are within the bounds of the format: see answerFor.
func encode(in *sp.Inbound, r *codec.Reply) (frame []byte) {
	if in.Attach(r.Body) {
		frame, _ = r.AppendHead(in.Scratch)
	} else {
		frame, _ = r.Append(in.Scratch)
	}
	return frame
}

// isControl reports whether env is about connections, and no message.
func (m *Messenger) isControl(env *codec.Envelope) bool {
	if env.Kind != codec.KindPing || !m.isReceiver(env) {
		return false
	}
	switch env.Topic {
	case protocol.TopicHello, protocol.TopicSplice:
		return m.cfg.level >= protocol.LevelHeaders
	case protocol.TopicPushed:
		return m.cfg.level >= protocol.LevelPushSeries
	}
	return false
}

// onControl answers a hello, a question about pushes, or a request to relay.
func (m *Messenger) onControl(conn *inboundConn, env *codec.Envelope, in *sp.Inbound) (_ codec.Status, text string, body []byte) {
	switch env.Topic {
	case protocol.TopicHello:
		conn.hello(env, in)
		return codec.StatusOK, "", []byte{byte(m.cfg.level)}
	case protocol.TopicPushed:
		return codec.StatusOK, "", m.order.confirmation(env)
	}
	return m.refuseSplice()
}
