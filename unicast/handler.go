package unicast

import (
	"context"
	"net"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/sp"
)

// Message is a received message.
type Message struct {
	ID    codec.ID   // the sender's instance ID and its sequence number for the message
	Kind  codec.Kind // KindPush, KindSend or KindRequest
	From  string     // sender's node name; empty when Plain
	Plain bool       // the message arrived on a plain endpoint, from a program that is not a node
	Topic string     // empty when Plain
	Body  []byte     // owned by the handler, except with Borrow; nil when empty

	Headers codec.Headers // see WithHeaders

	// Proven reports whether From is authenticated, either by a certificate or because the sender is this
	// node. If it is false, any program that can reach this node could have claimed the name.
	Proven bool

	Group string // the group that the message was sent to, such as "@workers"; empty if sent to this node by name

	Via string // the relay that forwarded the message, as reported by the sender; empty if it came directly

	Expires time.Time // when its TTL expires, by the local clock; zero if it has none

	Remote net.Addr // the peer's address; nil if this node sent it

	messageFriend
}

// Handler handles the messages that a Messenger receives. It must not call Close or Shutdown on that
// Messenger, because both wait for running handlers.
//
// A Handler that wraps another should implement Unwrap() Handler, so that the Messenger can find the stream
// handlers, routes and [Inbox] behind it. Middleware added with [Mux.Use] does not need to.
//
// # Concurrency and ordering
//
//   - Sends and requests are handled concurrently, up to Config.InFlight per connection, and a handler that
//     waits delays no other. A peer uses one connection, plus a second for large messages. Handlers started by
//     a broken connection keep running alongside those of its replacement.
//   - Pushes from one sender are handled one at a time and in order, even across connections. A push that
//     arrives too late to preserve the order is dropped and counted.
//   - [Accepted] messages from one sender are handled one at a time and in order.
//   - With parley.Config.OrderByTopic, both orderings apply per topic, and topics do not block each other.
//
// # Context
//
// The context is canceled when the Messenger is closed. For pushes and Accepted messages, nothing else cancels
// it. For a Send or Request, it is also done:
//
//   - at the sender's deadline, or after Config.Timeout if the message has none;
//   - after Config.HandleTimeout;
//   - when the message's [TTL] expires while it is waiting for a slot;
//   - when the caller cancels the call;
//   - when the member list reports that the sender's instance is gone.
//
// A broken connection does not cancel the context, because a retry can collect the result over a new
// connection. The handler of a query (parley.AskAll) outlives its caller: once it has started, only
// Config.HandleTimeout and closing the Messenger cancel its context.
//
// # Replies and errors
//
// The reply is returned to the caller of Request, and is ignored for other messages. The handler must not
// modify it after returning, because it is cached for retries. The cache holds up to 8 MiB per sender, or 64
// KiB per sender once all senders together use 64 MiB.
//
// If the handler returns an error, the sender receives up to 4 KiB of its text with the Outcome [HandlerFailed].
// Return a [Failure] to add a code. Some errors have a different Outcome:
//
//   - An error that matches [ErrNoListener] or [ErrBusy] rejects the message, with the Outcome [NotDelivered].
//   - An error that matches [ErrNoResult] has the Outcome [Unknown].
//   - The context's error, returned after the context is done, has the Outcome Unknown.
//
// The first two rules do not apply to errors that the handler passes on from its own calls and streams. Errors for
// pushes are counted and logged. A panic is recovered, logged with its stack trace and reported to the sender.
//
// # Plain messages
//
// With [PlainOn], up to Config.InFlight plain requests, and as many plain pushes, are handled concurrently
// across all connections. The context of a plain request times out after Config.HandleTimeout, and its reply
// is sent unmodified. If the handler returns an error, no reply is sent, because SP has no way to express
// errors. REQ sockets then resend the request, so it may be handled more than once.
type Handler interface {
	Handle(ctx context.Context, m Message) (reply []byte, err error)
}

// HandlerFunc adapts a function to a Handler.
type HandlerFunc func(ctx context.Context, m Message) ([]byte, error)

// Handle calls f.
func (f HandlerFunc) Handle(ctx context.Context, m Message) ([]byte, error) { return f(ctx, m) }

// Borrow returns a Handler that passes each Body to h without copying it. For messages of several KiB, the
// copy is most of the cost of receiving.
//
// The Body is valid only until h returns. h may modify it and use it as the reply, but must not retain it.
//
// Borrow takes effect when it wraps a Messenger's Handler, or a route of a Mux that has no middleware. Inside
// any other wrapper, and for messages that a node sends to itself, h owns the Body as usual.
func Borrow(h Handler) Handler { return borrowed{h} }

type borrowed struct{ Handler }

func (b borrowed) Unwrap() Handler { return b.Handler }

// A body of at least minTakenBody bytes is not copied. Instead, the handler takes ownership of the whole receive
// buffer.
const minTakenBody = 16 << 10

// ownedBody returns body in memory that the handler may retain. If in or in.Body is nil, body is already safe to
// retain.
func ownedBody(in *sp.Inbound, body []byte) []byte {
	if in == nil || in.Body == nil {
		return body
	}
	if len(body) < minTakenBody {
		return copied(body)
	}
	frame := in.Take()
	return frame[len(frame)-len(body) : len(frame) : len(frame)]
}

// Bodies of up to smallBody bytes are copied into shared blocks of bodyBlock bytes, because a separate allocation
// would cost as much as the rest of receiving. A handler that retains such a body keeps the whole block alive.
const (
	smallBody = 256
	bodyBlock = 4 << 10
)

// own is like ownedBody, but copies small bodies into the connection's shared block.
func (conn *inboundConn) own(in *sp.Inbound, body []byte) []byte {
	n := len(body)
	if n == 0 || n > smallBody {
		return ownedBody(in, body)
	}
	if len(conn.block) < n {
		conn.block = make([]byte, bodyBlock)
	}
	owned := conn.block[:n:n]
	conn.block = conn.block[copy(owned, body):]
	return owned
}
