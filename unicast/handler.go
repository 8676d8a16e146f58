package unicast

import (
	"context"
	"net"
	"time"

	"github.com/parley-mesh/parley/codec"
)

// Message is a received message.
type Message struct {
	ID    codec.ID   // the sender's instance and its number for the message
	Kind  codec.Kind // KindPush, KindSend or KindRequest
	From  string     // sender's node name; empty when Plain
	Plain bool       // it arrived at a plain endpoint, from a program that is not a node
	Topic string     // empty when Plain
	Body  []byte     // owned by the handler, see Borrow; nil when empty

	Headers codec.Headers // see WithHeaders

	// Proven reports that From is authenticated: by its certificate, or because it is this node.
	// Otherwise any program that reaches this node could have claimed the name.
	Proven bool

	Group string // the group that it was sent to, such as "@workers"; empty if the sender named this node

	Via string // the relay that forwarded it, as its sender says; empty if it came directly

	Expires time.Time // the end of its TTL by the local clock; zero: none

	Remote net.Addr // the peer's address; nil if this node sent it
}

// Handler handles the messages that arrive at a Messenger. It must not call Close or Shutdown
// of that Messenger, because both wait for it.
//
// A Handler that wraps another one should have a method Unwrap() Handler. The Messenger then
// finds the streams, routes and [Inbox] behind it. Middleware added by [Mux.Use] needs none.
//
// # Concurrency and order
//
//   - Sends and requests run concurrently, up to Config.InFlight per connection. A peer keeps one
//     connection, and a second for large messages. Those received on a broken one run beside those of the next.
//   - One sender's pushes run one at a time, in order, also across connections. A push that arrives
//     too late for that is dropped and counted.
//   - One sender's [Accepted] messages run one at a time, in order.
//   - With parley.Config.OrderByTopic, these two orders hold for each topic, and topics do not wait for each other.
//
// # Context
//
// ctx ends when the Messenger is closed. For pushes and Accepted messages it has no other end.
// For a Send or Request it also ends:
//
//   - at the sender's deadline (Config.Timeout if the message has none);
//   - after Config.HandleTimeout;
//   - when its [TTL] is over while it waits for a slot;
//   - when the caller's cancellation arrives;
//   - when the Directory reports that the sender's instance has ended.
//
// It does not end with the connection, since a retry may collect the result over another one.
//
// # Results
//
// reply answers a Request and is ignored otherwise. It must not be changed afterwards: it is kept
// for retries, up to 8 MiB for each sender, or 64 KiB while all senders together use 64 MiB.
//
// The sender gets an error's text, up to 4 KiB, with the Outcome [Handled]; a [Failure] adds a code.
// An error that matches [ErrNoListener] or [ErrBusy] rejects the message instead, with the Outcome
// [NotDelivered], and one that matches [ErrNoResult] makes it [Unknown]. That excludes errors of the
// handler's own calls and streams. The Outcome is also Unknown if ctx has ended and the error is that of ctx.
// Errors of pushes are counted and logged. A panic is recovered, logged with its stack and
// reported to the sender.
//
// # Plain messages
//
// With [PlainOn], up to Config.InFlight plain requests and as many plain pushes run at once, over
// all connections. The ctx of a plain request ends after Config.HandleTimeout. Its reply is sent as it is.
// After an error there is no reply, since SP cannot express one. REQ sockets then repeat the request,
// so it may be handled more than once.
type Handler interface {
	Handle(ctx context.Context, m Message) (reply []byte, err error)
}

// HandlerFunc adapts a function to a Handler.
type HandlerFunc func(ctx context.Context, m Message) ([]byte, error)

// Handle calls f.
func (f HandlerFunc) Handle(ctx context.Context, m Message) ([]byte, error) { return f(ctx, m) }
