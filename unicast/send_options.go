package unicast

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast/internal/once"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// CallOption configures a single Send or Request. The options are [Idempotent], [Accepted], [Key], [TTL],
// [Owner], [Trace], [ReportNode] and [ReportVia].
type CallOption interface{ setIn(*callOptions) }

type callOptions struct {
	idempotent  bool
	restartWait time.Duration
	ttl         time.Duration
	hasTTL      bool
	via         *string   // set by ReportVia; may be nil
	expires     time.Time // when ttl expires
	extras      wirefmt.Extras
	hasKey      bool
	keyed       *once.KeyedCall    // see beginKeyed; may be nil
	node        *string            // set by ReportNode; may be nil
	report      *wiring.CallReport // for the interceptor
	owner       string
	owned       bool
	claim       *feedClaim
	trace       Trace
}

type option func(*callOptions)

func (set option) setIn(o *callOptions) { set(o) }

// reportOption is not a closure, so that it needs no allocation.
type reportOption struct{ *wiring.CallReport }

func (r reportOption) setIn(o *callOptions) { o.report = r.CallReport }

type callFlag uint8

// Idempotent is a [CallOption] that allows the handler to receive the message more than once.
//
// If the receiver may have handled the message but then restarts or loses its record of it, the message is
// sent again as a new one. Without Idempotent, such a call fails with the Outcome Unknown.
const Idempotent callFlag = 1

// Accepted is a [CallOption] that makes Send return as soon as the peer has queued the message, without
// waiting for the handler. It cannot be used with Request.
//
// If the topic is routed to an [Inbox], that is the queue. Otherwise, the queue holds Config.QueueBytes per
// sender, and four times that in total. Send fails with [ErrBusy] if the queue is full, and with
// [ErrNoListener] if the topic has no route or a [TopicChecker] rejects it.
//
// Messages from one sender are handled once, one at a time, in order and without a deadline. The peer counts
// and logs handler errors.
const Accepted callFlag = 2

func (f callFlag) setIn(o *callOptions) {
	switch f {
	case Idempotent:
		o.idempotent = true
	case Accepted:
		o.extras.Accept = true
	}
}

// Key sets an idempotency key, which makes it safe to retry a call whose outcome is Unknown. A key is 1 to 64
// bytes of UTF-8 without control characters. A call with any other key fails with a *codec.NameError.
//
// Keys are scoped to the sender's node name. The receiver handles the first message with a given key, and responds to
// duplicates with the same result. That includes a failure or timeout, because the handler may already have had side
// effects. A rejected message does not consume its key.
//
// A message is a duplicate if its kind, topic, body and use of [Accepted] match the first; headers may differ.
// Any other message with the same key is rejected with [ErrKeyReused], which reports the outcome of the first.
//
// Both nodes remember a key for at least ten minutes; see Config.MaxKeys. Replies over 256 bytes share 64 MiB, beyond
// which the largest are evicted. A retry then fails with [ErrNoResult], whose text reports the outcome.
//
// If the receiver has restarted, or the [Owner] of a message to a group has changed, a retry is not sent. It fails with
// [ErrForgotten] and the Outcome Unknown, unless either call is [Idempotent]. The sender makes this check, so it does not
// cover calls from before the sender's own restart, or a receiver that replaces its Messenger without restarting.
func Key(k string) CallOption {
	return option(func(o *callOptions) { o.extras.Key, o.hasKey = k, true })
}

// TTL sets a time to live: the message expires if its handler has not started within d of the call.
//
// Time in transit and in the buffers of the connection counts too, and the nodes need no synchronized clocks for that.
// The receiver errs on the early side, by about half a round trip.
//
// A call whose message expires fails with [ErrExpired]. An [Accepted] message that expires in the receiver's queue is
// dropped and counted there.
func TTL(d time.Duration) CallOption {
	return option(func(o *callOptions) { o.ttl, o.hasTTL = d, true })
}

var errAcceptedRequest = errors.New("the Accepted option applies only to Send, because a Request waits for a reply")

func (o *callOptions) begin(kind codec.Kind, node string) error {
	if protocol.IsGroup(node) {
		node = "" // no member has been chosen yet
	} else if o.owned {
		return errOwnerOfNode
	}
	o.reportNode(node)
	if o.extras.Accept && kind != codec.KindSend {
		return errAcceptedRequest
	}
	if o.hasKey && o.extras.Key == "" {
		return &codec.NameError{What: "key", Reason: "is empty", Allowed: "1 to 64 bytes of UTF-8 without control characters"}
	}
	if err := valid.Key(o.extras.Key); err != nil {
		return err
	}
	if o.hasTTL {
		o.expires = time.Now().Add(o.ttl)
		if o.ttl <= 0 {
			return ErrExpired
		}
	}
	return nil
}

func (o *callOptions) reportNode(node string) {
	if o.node != nil {
		*o.node = node
	}
	if o.report != nil {
		o.report.Node = node
	}
}

// expired reports whether the TTL has expired. It also sets the TTL of env to the remaining time.
func (o *callOptions) expired(now time.Time, env *wirefmt.Envelope) bool {
	if !o.hasTTL {
		return false
	}
	env.Extras.TTL = o.expires.Sub(now)
	return env.Extras.TTL <= 0
}

// markExpired adds ErrExpired to failure if the message was rejected as busy after its TTL expired.
func (o *callOptions) markExpired(failure *Error) {
	if failure != nil && o.hasTTL && errors.Is(failure, ErrBusy) && failure.Outcome == NotDelivered && !time.Now().Before(o.expires) {
		failure.Err = &refusal{failure.Err.Error(), errors.Join(failure.Err, ErrExpired)}
	}
}

// waiting returns the context for any wait before the message is written. It is the call's context, further limited
// by the TTL. The caller must call stop.
func (c *callState) waiting() (ctx context.Context, stop context.CancelFunc) {
	if !c.options.hasTTL {
		return c.ctx, func() {}
	}
	return context.WithDeadlineCause(c.ctx, c.options.expires, ErrExpired)
}

// ReportVia stores in *to the name of the relay that a successful Send, Request or Ping used, or "" if the
// connection was direct.
func ReportVia(to *string) CallOption {
	return option(func(o *callOptions) { o.via = to })
}

// WithHeaders returns a context that attaches h to every Push, Send, Request and Stream made with it,
// replacing any headers in ctx.
//
//	h, err := codec.NewHeaders("traceparent", parent)
//	…
//	err = mail.Send(unicast.WithHeaders(ctx, h), "node2", "orders.create", body)
//
// The handler reads them from [Message].Headers or [Stream.Headers]. The handler's context does not carry
// them, so they propagate to further calls only if the handler forwards them.
//
// A call fails with the Outcome NotDelivered if [codec.Headers.Set] has rejected a header, or with
// [ErrNotUnderstood] if the receiver's version accepts only smaller headers.
func WithHeaders(ctx context.Context, h codec.Headers) context.Context {
	return codec.WithHeaders(ctx, h)
}

// checkHeaders returns an error if the receiver of env is too old to accept its headers.
func (m *Messenger) checkHeaders(env *wirefmt.Envelope) error {
	if err := wiring.CheckHeadersFor(m.dir, env.To, env.Headers); err != nil {
		return &refusal{err.Error(), ErrNotUnderstood}
	}
	return nil
}

func headerBytes(h codec.Headers) int {
	return wirefmt.HeadersSize(h) - wirefmt.HeadersSize(codec.Headers{})
}

// Trace is a [CallOption] for Send, Request and Ping. The function is called on the caller's goroutine after
// each step of the call, with the step's error if it failed. The steps are:
//
//	connect  a connection to the node was reused or opened; the detail is the URL that the node advertises
//	way      the route, after connect in a cluster: "direct", "call-back" or "punched", and the address in use
//	relay    instead of connect and way: the connection goes through the named relay or home
//	slot     the call acquired one of the Config.InFlight slots
//	encode   the envelope was encoded
//	reply    the message was written, and the node responded
//	retry    the attempt failed, and the backoff before the next attempt has elapsed
//
// Steps repeat when a call is retried. A call to the local node has no steps. Later versions may add steps.
type Trace func(step, detail string, err error)

func (t Trace) setIn(o *callOptions) { o.trace = t }

func (c *callState) step(name, detail string, failure *Error) {
	switch trace := c.options.trace; {
	case trace == nil:
	case failure == nil:
		trace(name, detail, nil)
	default:
		trace(name, detail, failure.Err)
	}
}

func (c *callState) traceRoute(l *peer.Link) {
	route := l.Route
	if route.Via != "" {
		c.step("relay", route.Via, nil)
		return
	}
	c.step("connect", l.Endpoint.URL, nil)
	if route.Addr.IsValid() {
		c.step("way", fmt.Sprintf("%s, %s", route.Kind, route.Addr), nil)
	}
}
