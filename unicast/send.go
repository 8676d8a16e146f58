package unicast

import (
	"context"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/callhook"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/peer"
	"github.com/parley-mesh/parley/unicast/internal/slots"
)

// Send delivers a message to node. nil means that the handler there has returned nil.
//
// A topic has at most 255 bytes of UTF-8 and does not begin with '$'. The body has at most
// Config.MaxMessage bytes, may be nil, and is not used after Send returns. The deadline of ctx
// also bounds the handler, up to an hour. Cancellation reaches it on a best-effort basis.
//
// Send retries within ctx when a dial fails, a connection breaks, or the node shuts down or
// restarts. Pauses begin at 20 ms and double up to a second; [Stats] counts the attempts.
// One instance handles the message at most once and answers copies with the first result.
// Send waits up to Config.RestartWait for a node that is gone. If an instance ends that may have
// handled the message, the call ends at once as Unknown, unless it is [Idempotent].
//
// The Outcome is NotDelivered only if that is certain for all attempts. The causes are:
//
//   - Local: errors of Directory.Lookup, *codec.LimitError, *codec.NameError, [ErrReservedTopic],
//     [ErrClosed], [ErrExpired].
//   - Local: [ErrBusy], at Config.MaxConnections, or at Config.InFlight until ctx ended.
//   - The error of ctx, together with that of the last attempt.
//   - From the peer: [*RemoteError], [ErrNoListener], [ErrBusy], [ErrWrongNode], [ErrClosing],
//     [ErrNotUnderstood], [ErrForgotten], [ErrIdentity], [ErrForbidden], [ErrKeyReused], [ErrNoResult].
func (m *Messenger) Send(ctx context.Context, node, topic string, body []byte, options ...CallOption) error {
	_, err := m.callOfUser(ctx, codec.KindSend, node, topic, body, nil, options)
	return err
}

// Request is [Messenger.Send], and returns the handler's reply. The caller owns the reply; an
// empty one is nil.
//
//   - A reply over the peer's MaxMessage is a [*RemoteError].
//   - A reply over this node's MaxMessage ends the connection; the calls on it are Unknown.
//   - A reply over 8 MiB is not kept for retries. If its connection breaks, the call is Unknown.
func (m *Messenger) Request(ctx context.Context, node, topic string, body []byte, options ...CallOption) ([]byte, error) {
	return m.callOfUser(ctx, codec.KindRequest, node, topic, body, nil, options)
}

// RequestInto is [Messenger.Request], but appends the reply to dst and returns the result. A caller
// that passes its last reply[:0] saves an allocation. The capacity of dst must not overlap body.
// On error dst is returned.
func (m *Messenger) RequestInto(ctx context.Context, node, topic string, body, dst []byte, options ...CallOption) ([]byte, error) {
	reply, err := m.callOfUser(ctx, codec.KindRequest, node, topic, body, dst[len(dst):], options)
	if len(reply) > 0 && cap(dst)-len(dst) < len(reply)+replyHead {
		dst = slices.Grow(dst, len(reply)+replyHead) // so that the next reply fits with its head
	}
	return append(dst, reply...), err
}

// replyHead is enough for the bytes before the body of a successful reply.
const replyHead = 32

// Ping returns the round-trip time to the Messenger of node, including any time to connect.
// The Handler is not called.
//
// Config.InFlight does not limit pings.
// Ping does not wait for a node that is gone and is not retried once sent.
// Its only options are [ReportVia] and [Trace]. Its errors are those of [Messenger.Send].
func (m *Messenger) Ping(ctx context.Context, node string, options ...CallOption) (time.Duration, error) {
	start := time.Now()
	if _, err := m.callChecked(ctx, codec.KindPing, node, "", nil, nil, options); err != nil {
		return 0, err
	}
	return time.Since(start), nil
}

// callOfUser is call, through the hook if there is one.
func (m *Messenger) callOfUser(ctx context.Context, kind codec.Kind, node, topic string, body, into []byte, options []CallOption) ([]byte, error) {
	if m.cfg.hook == nil {
		return m.call(ctx, kind, node, topic, body, into, options)
	}
	copied := slices.Clone(options) // or they would escape to the heap without a hook, too
	return intercept(ctx, m, callhook.Info{Op: kind.String(), To: node, Topic: topic, Size: len(body)}, func(ctx context.Context) ([]byte, error) {
		return m.call(ctx, kind, node, topic, body, into, copied)
	})
}

// call makes a Send or Request. into is memory for the reply, or nil.
//
// This is the fast way: the first attempt of a call like an earlier one. It decides only about plain
// success. Other calls and other results take the general way of call.go.
func (m *Messenger) call(ctx context.Context, kind codec.Kind, node, topic string, body, into []byte, options []CallOption) ([]byte, error) {
	var t *peer.Target
	var slot slots.Slot
	plain := len(options) == 0 && len(body) <= m.cfg.MaxMessage && codec.HeadersFrom(ctx).IsZero()
	if plain && ctx.Err() == nil && m.cfg.trustGate.IsOpen() && m.calls.Enter() {
		t, slot = m.pool.TryCall(node, topic, len(body))
		if t == nil {
			// No earlier call has prepared this target, or no slot is free.
			m.calls.Leave()
		}
	}
	if t == nil {
		return m.callChecked(ctx, kind, node, topic, body, into, options)
	}
	c := m.idleCalls.Get().(*callState) // for its memory
	var x sp.Exchange
	x.Body, x.Reply = body, into
	if kind == codec.KindSend {
		x.Reply = c.ack[:0]
	}
	begun, timeout := time.Since(m.started), m.cfg.Timeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = max(deadline.Sub(m.started)-begun, time.Millisecond)
	} else {
		// The connection keeps the time, and extends it while a slow link carries the call.
		x.Deadline, x.Patience = m.started.Add(begun+timeout), timeout
	}
	seq := t.Link.NextNumber()
	span := m.timings.calls[kind].Start(seq)
	c.encoder.Head = t.Template.AppendHead(c.encoder.Head[:0], kind, seq, timeout, len(body))
	x.Head = c.encoder.Head

	err := t.Link.Conn.Do(ctx, &x) // writes the call and waits for the reply
	slot.Release()
	t.Link.NoteReply(topic, len(x.Reply))

	var failure *Error
	id := codec.NewID(m.instance, seq)
	reply, ok := codec.ParseOK(x.Reply, id, m.cfg.MaxMessage)
	if ok && err == nil {
		t.Link.Release()
	} else { // resume releases the link before it retries
		reply, failure = m.resume(ctx, t, kind, id, &x, m.started.Add(begun), err)
	}
	m.idleCalls.Put(c)
	m.calls.Leave() // Shutdown waits for this
	m.timings.calls[kind].Stop(span)
	return m.counters.addCall(kind, node, body, reply, failure)
}
