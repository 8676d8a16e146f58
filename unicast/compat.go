package unicast

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/monitor/failing"
	"github.com/parley-mesh/parley/internal/monitor/meter"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// This file contains the deprecated API. It also rejects the relay requests of older releases.

// Dispatch sends j to one member of its group and returns the reply, with the same load balancing and failover
// as [Messenger.Request]. It also returns the name of the member, as described at [ReportNode].
//
// Deprecated:
// Internal to Parley. Use [Messenger.Request] with a group, such as "@workers".
func (m *Messenger) Dispatch(ctx context.Context, j Job, options ...CallOption) (reply []byte, member string, err error) {
	if err := errors.Join(checkReserved(j.Reserved), userTopic(j.Topic), codec.ValidGroup(j.Group)); err != nil {
		return nil, "", &Error{Op: "request", Node: j.Group, Group: j.Group, Err: err}
	}
	options = append([]CallOption{option(func(o *callOptions) { o.job, o.node = &j, &member })}, options...)
	reply, err = m.callAnyTopic(ctx, codec.KindRequest, j.Group, j.Reserved, j.Body, nil, m.cfg.maxReserved(), 0, options)
	return reply, member, err
}

// UpdateMembers sets j.Members as the member list of all waiting jobs that have the same Group, Topic and
// Reserved as j. The list must not be empty.
//
// Deprecated:
// Internal to Parley. Use [Messenger.Request] with a group, such as "@workers".
func (m *Messenger) UpdateMembers(j Job) {
	q := m.groups.sender.Queue(j.key())
	defer q.Release()
	q.SetMembers(j.Members, j.Revision)
}

// Relays returns a short list of the nodes that are most likely to be able to relay a connection to node. It
// returns nil with [RelayOff].
//
// Deprecated:
// Internal to Parley. Use parley.Node.Dial, which finds a relay automatically.
func (m *Messenger) Relays(node string) []string {
	if m.cfg.Relay != RelayOn || m.pool.Paths == nil {
		return nil
	}
	return m.pool.Paths.Relays(node)
}

// DialThrough connects through relay to the given instance of node, in order to reach one of its listeners. It
// returns the raw connection.
//
// Deprecated:
// Internal to Parley. Use parley.Node.Dial, which finds a relay automatically.
func (m *Messenger) DialThrough(ctx context.Context, relay, node string, instance uint64) (net.Conn, error) {
	if m.pool.Paths == nil {
		return nil, fmt.Errorf("unicast: dial %s through %s: only cluster nodes support relays: %w", node, relay, errors.ErrUnsupported)
	}
	ep, err := m.dir.Lookup(node, ServiceRep)
	if err != nil {
		return nil, err
	}
	if ep.Instance != instance {
		return nil, peer.ErrReplaced
	}
	mailbox, err := netip.ParseAddrPort(ep.HostPort())
	if err != nil {
		return nil, err
	}
	return underlay.DialConnections(ctx, m.pool.Paths, node, mailbox.Addr(), underlay.DialOptions{Via: relay})
}

// refuseSplice rejects a relay request from a node of an older release, which then tries another relay.
func (m *Messenger) refuseSplice() (_ codec.Status, text string, body []byte) {
	m.counters.relayRefused.Add(1)
	return codec.StatusHandlerError, "the relay does not support senders of an older release (upgrade this node)", nil
}

// tunnelTimeout limits how long the peer may take to send its request on a new tunnel.
const tunnelTimeout = 10 * time.Second

func (m *Messenger) refuseTunnel(t *sp.Tunnel) {
	started := m.tasks.Start(func() {
		ctx, cancel := context.WithTimeout(m.ctx, tunnelTimeout)
		defer cancel()
		defer t.Close()
		defer context.AfterFunc(ctx, func() { t.Close() })()
		var size uint16
		if binary.Read(t, binary.BigEndian, &size) != nil {
			return
		}
		request, _ := io.ReadAll(io.LimitReader(t, int64(size))) // the reply is the same even if the read fails
		var reply codec.Reply
		reply.ID, _ = codec.EnvelopeID(request)
		reply.Status, reply.Text, _ = m.refuseSplice()
		frame, _ := reply.Append(nil)
		_, _ = t.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(frame))), frame...))
	})
	if !started {
		t.Close()
	}
}

// EncodeHandlerError converts a handler's error to the status and text that represent it in a reply. A
// rejection (see [IsRejection]) is encoded as an ordinary handler error.
//
// Deprecated:
// Internal to Parley. Return a [*Failure] from the handler, and retrieve it on the sender with errors.As.
func EncodeHandlerError(err error) (codec.Status, string) {
	if IsRejection(err) || !errors.Is(err, ErrNoResult) {
		return codec.StatusHandlerError, errorText(err)
	}
	return statusOf(context.Background(), new(codec.Envelope), err), errorText(err)
}

// DecodeHandlerError converts a status and text from [EncodeHandlerError] back to an outcome and an error. The
// node and topic identify the handler that failed.
//
// Deprecated:
// Internal to Parley. Return a [*Failure] from the handler, and retrieve it on the sender with errors.As.
func DecodeHandlerError(node, topic string, status codec.Status, text string) (Outcome, error) {
	if status != codec.StatusHandlerError && status != codec.StatusTimeout {
		status = codec.StatusForgotten // the handler received the message, so the outcome must not be NotDelivered
	}
	_, e := outcome(&codec.Envelope{To: node, Topic: topic}, &codec.Reply{Status: status, Text: text})
	return e.Outcome, e.Err
}

// Slots returns the slots that limit the Handler's concurrency for messages with the given group and topic. It
// returns nil if there is no limit.
//
// Deprecated:
// Internal to Parley. Use [Limit], or a [Limiter] as the Handler.
func (m *Messenger) Slots(group, topic string) *Slots {
	for h := m.handler; ; {
		if l, ok := h.(Limiter); ok {
			if s := l.Slots(group, topic); s != nil {
				return s
			}
		}
		switch x := h.(type) {
		case *Mux:
			h = x.handlers.find(topic)
		case wrapper:
			h = x.Unwrap()
		default:
			return nil
		}
	}
}

// ReserveSlots makes jobs that are sent to a reserved topic use the slots of l instead of the Handler's slots.
// Passing nil restores the default.
//
// Deprecated:
// Internal to Parley. Use [Limit], or a [Limiter] as the Handler.
func (m *Messenger) ReserveSlots(topic string, l Limiter) {
	if l == nil {
		m.groups.limiters.Delete(topic)
	} else {
		m.groups.limiters.Store(topic, l)
	}
}

// GroupOf returns the group to which a message was sent, given the context of its handler. It returns "" if
// the message was not sent to a group.
//
// Deprecated:
// Internal to Parley. Use [Message].Group.
func GroupOf(ctx context.Context) string { return jobOf(ctx).group }

// RoundTripOf returns the round-trip time to the sender of a message, given the context of its handler. It
// returns 0 if the message was not sent to a group.
//
// Deprecated:
// Internal to Parley. Use [Messenger.Ping].
func RoundTripOf(ctx context.Context) time.Duration { return jobOf(ctx).roundTrip }

// RoundTrip returns the current round-trip time to node, including queuing delay in the network. It returns 0
// before the first connection.
//
// Deprecated:
// Internal to Parley. Use [Messenger.Ping].
func (m *Messenger) RoundTrip(node string) time.Duration { return m.pool.RoundTrip(node) }

// LastProgress returns when data, including liveness checks, was last transferred on any of this node's
// connections to node. It returns the zero time if there are no connections.
//
// The kernel reports how many bytes were sent, but not when. Outgoing data is therefore timestamped by the
// first call that sees a higher count. LastProgress makes system calls.
//
// Deprecated:
// Internal to Parley. Use [Messenger.Stats]. Calls monitor the progress of their connection automatically.
func (m *Messenger) LastProgress(node string) time.Time { return m.pool.LastProgress(node) }

// LastProgressOf is like [Messenger.LastProgress], but if the reserved topic has a dedicated connection for
// bulk data, it considers only that connection. Other traffic and liveness checks are then ignored.
//
// Deprecated:
// Internal to Parley. Use [Messenger.Stats]. Calls monitor the progress of their connection automatically.
func (m *Messenger) LastProgressOf(node, topic string) time.Time {
	return m.pool.LastProgressOf(node, peer.ClassOf(topic, false))
}

// LinkIsFull reports whether the link to node is saturated: data is being transferred, but more is queued for
// lack of bandwidth. It returns false if the delay is caused by a slow handler or an unresponsive peer.
// LinkIsFull makes system calls.
//
// Deprecated:
// Internal to Parley. Use [Messenger.Stats]. Calls monitor the progress of their connection automatically.
func (m *Messenger) LinkIsFull(node string) bool { return m.pool.IsFull(node) }

// Allows reports whether this node's policy permits a sender to send the given kind of message, such as
// "broadcast" or "outbox", on topic. ctx must be the context passed to a [ReservedFunc], which identifies the
// sender. Without a policy, everything is allowed.
//
// Deprecated:
// Internal to Parley. A [Handler] does not need to check, because it receives only messages that the policy
// allows.
func (m *Messenger) Allows(ctx context.Context, kind, topic string) bool {
	if access.Answer(ctx, m.cfg.identity) {
		return false
	}
	return access.Receiver{}.Allows(ctx, kind, topic) // a context without a caller belongs to a call from this node
}

// AllowsSome reports whether [Messenger.Allows] returns true for at least one topic.
//
// Deprecated:
// Internal to Parley. A [Handler] does not need to check, because it receives only messages that the policy
// allows.
func (m *Messenger) AllowsSome(ctx context.Context, kind string) bool {
	return access.Receiver{}.AllowsSome(ctx, kind)
}

// ReservedFunc handles the messages on a reserved topic. It takes ownership of body. If the returned error has
// a method ReplyStatus() codec.Status that returns a known failure status, the reply carries that status.
//
// Deprecated:
// Internal to Parley. Use a [Mux] and an ordinary topic.
type ReservedFunc = func(ctx context.Context, from string, body []byte) ([]byte, error)

// Reserve routes messages on topic, which must begin with '$', to fn instead of the Handler. Passing a nil fn
// removes the route without waiting for running calls. Reserve returns an error if the topic is invalid or
// already reserved.
//
// Deprecated:
// Internal to Parley. Use a [Mux] and an ordinary topic.
func (m *Messenger) Reserve(topic string, fn func(ctx context.Context, from string, body []byte) ([]byte, error)) error {
	return m.reserve(topic, reservation{fn: fn})
}

// ReserveBorrowing is like [Messenger.Reserve], but does not copy the body. fn must not retain body or return
// it as the reply.
//
// Deprecated:
// Internal to Parley. Use a [Mux] and an ordinary topic.
func (m *Messenger) ReserveBorrowing(topic string, fn ReservedFunc) error {
	return m.reserve(topic, reservation{fn: fn, borrows: true})
}

// SendReserved is like [Messenger.Send], but sends to a reserved topic. It does not wait for a node that is
// gone, and the body may be up to [Messenger.MaxReserved] bytes.
//
// Deprecated:
// Internal to Parley. Use [Messenger.Send].
func (m *Messenger) SendReserved(ctx context.Context, node, topic string, body []byte) error {
	if err := checkReserved(topic); err != nil {
		_, err := m.counters.addCall(codec.KindSend, node, body, nil, notDelivered("", err))
		return err
	}
	_, err := m.callAnyTopic(ctx, codec.KindSend, node, topic, body, nil, m.cfg.maxReserved(), 0, nil)
	return err
}

// RequestReserved is like [Messenger.SendReserved], but also returns the reply from the peer's [ReservedFunc].
//
// Deprecated:
// Internal to Parley. Use [Messenger.Request].
func (m *Messenger) RequestReserved(ctx context.Context, node, topic string, body []byte) ([]byte, error) {
	if err := checkReserved(topic); err != nil {
		return m.counters.addCall(codec.KindRequest, node, body, nil, notDelivered("", err))
	}
	return m.callAnyTopic(ctx, codec.KindRequest, node, topic, body, nil, m.cfg.maxReserved(), 0, nil)
}

// MaxReserved returns the maximum body size for a reserved topic, in bytes. It is Config.MaxMessage plus about
// 2 KiB, up to 16 MiB.
//
// Deprecated:
// Internal to Parley. Use Config.MaxMessage, which is the limit for ordinary topics.
func (m *Messenger) MaxReserved() int { return m.cfg.maxReserved() }

// ReadsHeaders reports whether node runs a version that supports headers. It queries each instance of the node
// only once.
//
// Deprecated:
// Internal to Parley. [WithHeaders] works with any node: a node without header support receives the message
// without its headers.
func (m *Messenger) ReadsHeaders(ctx context.Context, node string) (bool, error) {
	if node == m.name {
		return true, nil
	}
	c := m.newCallState(ctx)
	defer m.releaseCallState(c)
	level, failure := m.pool.Protocol(c.ctx, node)
	if failure != nil {
		return false, &Error{Op: "ping", Node: node, URL: failure.URL, Outcome: NotDelivered, Err: failure.Err}
	}
	return level >= protocol.LevelHeaders, nil
}

// Budget returns the node's memory budget, whose size is Config.MemoryBytes.
//
// Deprecated:
// Internal to Parley. Use parley.Node.Limits.
func (m *Messenger) Budget() *budget.Budget { return m.budget }

// Hold registers an operation that consists of several calls, so that a graceful shutdown does not interrupt
// it. Until release is called, Shutdown waits and the Messenger keeps accepting calls. ok is false if the
// Messenger no longer accepts new work.
//
// Deprecated:
// Internal to Parley. Finish your calls before calling [Messenger.Shutdown], for example in the function
// passed to parley.Node.Run.
func (m *Messenger) Hold() (release func(), ok bool) {
	if m.calls.IsClosed() && !m.handlerRuns() || !m.holds.Enter() {
		return nil, false
	}
	return func() { m.holds.Leave() }, true
}

// Linger registers l, which Shutdown drains before it withdraws the Messenger's endpoints. Passing nil removes
// the registration.
//
// Deprecated:
// Internal to Parley. Use a [Handler]; [Messenger.Shutdown] waits for running handlers.
func (m *Messenger) Linger(l Lingerer) {
	if l == nil {
		m.lingering.lingerer.Store(nil)
	} else {
		m.lingering.lingerer.Store(&l)
	}
}

// Lingerer is a component whose handlers keep running after the calls that started them have returned. During
// a graceful shutdown, the node must stay reachable so that the senders can collect the results. See
// [Messenger.Linger].
//
// Deprecated:
// Internal to Parley. Use a [Handler]; [Messenger.Shutdown] waits for running handlers.
type Lingerer interface {
	// Topics returns the reserved topics that the Messenger keeps serving until Drain returns.
	Topics() []string

	// Running reports whether any handler is running. It must not block.
	Running() bool

	// Drain blocks until all handlers have returned and their senders have been notified, or until ctx is
	// done. It returns the number of handlers that it interrupted.
	Drain(ctx context.Context) int
}

// Timings returns latency histograms of the outgoing calls and the handlers for one kind of message. Reserved
// topics and calls to Push are excluded. Measurement starts with the first call to Timings.
//
// Deprecated:
// Internal to Parley. Use package metrics.
func (m *Messenger) Timings(kind codec.Kind) (calls, handlers meter.Reading) {
	return m.timings.calls[kind].Read(), m.timings.handlers[kind].Read()
}

// Usage returns the limits at which the Messenger blocks callers or rejects work, with their current usage.
// For a limit that applies per peer or per endpoint, it reports the highest usage.
//
// Deprecated:
// Internal to Parley. Use parley.Node.Limits.
func (m *Messenger) Usage() []meter.Limit {
	u := m.pool.Usage()
	var incoming, handshakes int
	for _, e := range m.listeners {
		s := e.Stats()
		incoming, handshakes = max(incoming, s.Pipes), max(handshakes, s.Pending)
	}
	var relayed, maxRelayed int
	if paths := m.pool.Paths; paths != nil {
		relayed, maxRelayed = paths.RelayLoad()
	}
	_, accepted := m.accepted.queued()
	m.streams.mu.Lock()
	streams, windows := len(m.streams.live), m.streams.granted
	m.streams.mu.Unlock()
	return []meter.Limit{
		meter.Bytes("memory_bytes", m.budget.Used(), m.budget.Limit(), "Config.Mail.MemoryBytes"),
		meter.Count("outgoing_connections", u.Connections, m.cfg.MaxConnections, "Config.Mail.MaxConnections"),
		meter.Count("incoming_connections", incoming, m.cfg.maxIncoming, ""),
		meter.Count("relayed_connections", relayed, maxRelayed, ""),
		meter.Count("handshakes", handshakes, maxHandshakes, ""),
		meter.Count("calls_per_peer", min(u.MostCalls, m.cfg.concurrentCalls()), m.cfg.concurrentCalls(), "Config.Mail.InFlight"),
		meter.Bytes("push_queue_bytes", u.MostBytes, m.cfg.QueueBytes, "Config.Mail.QueueBytes"),
		meter.Bytes("accepted_bytes", int64(accepted), totalBacklogFactor*int64(m.cfg.QueueBytes), "Config.Mail.QueueBytes"),
		meter.Count("plain_messages", max(len(m.plain.requests), len(m.plain.pushes)), m.cfg.InFlight, "Config.Mail.InFlight"),
		meter.Count("streams", streams, m.cfg.MaxStreams, "Config.Mail.MaxStreams"),
		meter.Bytes("stream_window_bytes", windows, m.cfg.StreamBytes-m.streams.messageMemory.Limit(), "Config.Mail.StreamBytes"),
	}
}

// OnNoListener sets a function that is called whenever a message from a node has no listener for its topic.
// The function must not block or retain its arguments.
//
// Deprecated:
// Internal to Parley. Use [Messenger.Stats], which counts such messages.
func (m *Messenger) OnNoListener(f func(from, topic string)) { m.onNoListener.Store(&f) }

// OnForbidden sets a function that is called whenever the policy rejects a message. The function must not
// block or retain its arguments.
//
// Deprecated:
// Internal to Parley. Use [Messenger.Stats], which counts such messages.
func (m *Messenger) OnForbidden(f func(from, kind, topic string)) { m.onForbidden.Store(&f) }

// NoteForbidden reports a message that another package rejected because of the policy. It calls the function
// that was set with OnForbidden, if any.
//
// Deprecated:
// Internal to Parley. Use [Messenger.Stats], which counts such messages.
func (m *Messenger) NoteForbidden(from, kind, topic string) {
	if f := m.onForbidden.Load(); f != nil {
		(*f)(from, kind, topic)
	}
}

// Failing returns the table that tracks failing handlers. All components of the node record their handlers'
// results in it.
//
// Deprecated:
// Internal to Parley. Use [Mux.Use] to observe the results of handlers.
func (m *Messenger) Failing() *failing.Table { return &m.failing }

// NoteHandled records the result of a handler that another package called. Rejections (see [IsRejection]) are
// not recorded.
//
// Deprecated:
// Internal to Parley. Use [Mux.Use] to observe the results of handlers.
func (m *Messenger) NoteHandled(topic string, err error) {
	switch {
	case err == nil:
		m.failing.Handled(topic)
	case !IsRejection(err):
		m.noteResult(topic, codec.StatusHandlerError, err)
	}
}
