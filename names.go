package parley

import (
	"context"
	"net"
	"time"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

// This file has the names of other packages that ordinary services need. Each is the same type or value as its
// original, which has the full documentation.

// Mux routes messages and streams to handlers by topic: [unicast.Mux].
type Mux = unicast.Mux

// NewMux returns a Mux without routes.
func NewMux() *Mux { return unicast.NewMux() }

// Message is a received message: [unicast.Message].
type Message = unicast.Message

// Handler handles the messages of a node: [unicast.Handler].
type Handler = unicast.Handler

// HandlerFunc adapts a function to a Handler.
type HandlerFunc = unicast.HandlerFunc

// Limit lets h handle n messages at once. Meanwhile the messages of its groups go to other members: [unicast.Limit].
func Limit(n int, h Handler) Handler { return unicast.Limit(n, h) }

// Stream is an ordered flow of messages in both directions: [unicast.Stream].
type Stream = unicast.Stream

// StreamHandler handles the streams that other nodes open: [unicast.StreamHandler].
type StreamHandler = unicast.StreamHandler

// StreamHandlerFunc adapts a function to a StreamHandler.
type StreamHandlerFunc = unicast.StreamHandlerFunc

// Headers are named values that travel beside a body: [codec.Headers].
type Headers = codec.Headers

// NewHeaders returns the headers for alternating names and values: [codec.NewHeaders].
func NewHeaders(pairs ...string) (Headers, error) { return codec.NewHeaders(pairs...) }

// WithHeaders returns a context whose messages carry h, in place of any headers of ctx.
func WithHeaders(ctx context.Context, h Headers) context.Context { return codec.WithHeaders(ctx, h) }

// Member is a snapshot of a node: [cluster.Member].
type Member = cluster.Member

// The values of a [Member]'s Status.
const (
	Alive  = cluster.Alive
	Left   = cluster.Left
	Failed = cluster.Failed
)

// Group is the members of a group at one moment, and the owners of each key among them: [unicast.Group].
type Group = unicast.Group

// Conn is a connection of [Node.Dial] or [Node.Listen]: [netconn.Conn].
type Conn = netconn.Conn

// Addr is the RemoteAddr of a [Conn], and says who is at the other end: [netconn.Addr].
type Addr = netconn.Addr

// DialError is the error of [Node.Dial]: [netconn.DialError].
type DialError = netconn.DialError

// CallOption changes one [Send] or [Ask].
type CallOption = unicast.CallOption

// Options of a call that have no argument.
const (
	Idempotent = unicast.Idempotent // the handler may see the message more than once: [unicast.Idempotent]
	Accepted   = unicast.Accepted   // Send returns when the peer has queued the message: [unicast.Accepted]
)

// Owner sends a group's message to the member that key belongs to: [unicast.Owner].
func Owner(key string) CallOption { return unicast.Owner(key) }

// Key sets an idempotency key, so that a repeat gets the result of the first message: [unicast.Key].
func Key(k string) CallOption { return unicast.Key(k) }

// TTL forbids the handler to begin later than d after the call: [unicast.TTL].
func TTL(d time.Duration) CallOption { return unicast.TTL(d) }

// ReportNode stores in to the member that a group's message went to: [unicast.ReportNode].
func ReportNode(to *string) CallOption { return unicast.ReportNode(to) }

// Published is a message that a subscription receives: [pubsub.Message].
type Published = pubsub.Message

// Subscription is a handler's interest in a pattern of topics: [pubsub.Subscription].
type Subscription = pubsub.Subscription

// SubscribeOption is an option of [Subscribe].
type SubscribeOption = pubsub.SubscribeOption

// InGroup makes a subscription a member of a group, of which one free member gets each message: [pubsub.Group].
func InGroup(name string) SubscribeOption { return pubsub.Group(name) }

// Parallel lets a subscription in a group handle n messages at once: [pubsub.Parallel].
func Parallel(n int) SubscribeOption { return pubsub.Parallel(n) }

// OnLagged has f called with the number of messages that a subscription has missed: [pubsub.OnLagged].
func OnLagged(f func(missed int)) SubscribeOption { return pubsub.OnLagged(f) }

// PublishOption is an option of [Publish].
type PublishOption = pubsub.PublishOption

// Options of Publish.
const (
	Acked              = pubsub.Acked              // wait for the handlers: [pubsub.Acked]
	Keep               = pubsub.Keep               // keep the message for later subscriptions: [pubsub.Keep]
	RequireSubscribers = pubsub.RequireSubscribers // fail if there are none: [pubsub.RequireSubscribers]
)

// PublishReceipt says where a published message went: [pubsub.Receipt].
type PublishReceipt = pubsub.Receipt

// BroadcastReceipt is the result of a broadcast at each member: [broadcast.Receipt].
type BroadcastReceipt = broadcast.Receipt

// PutOptions modify one [Put]: [outbox.Options].
type PutOptions = outbox.Options

// Error is the error of a call to one node or group. It says what became of the message: [unicast.Error].
type Error = unicast.Error

// Outcome is what is known about a message whose call failed.
type Outcome = unicast.Outcome

// The values of an [Error]'s Outcome.
const (
	NotDelivered  = unicast.NotDelivered // the handler has not seen the message and never will
	Unknown       = unicast.Unknown      // the message may have been handled, or may still be
	HandlerFailed = unicast.Handled      // the handler ran, and returned an error or a reply that cannot be used
)

// Failure is a handler's error with a code that its caller can act on: [unicast.Failure].
type Failure = unicast.Failure

// Causes, for errors.Is.
var (
	ErrUnknownNode   = cluster.ErrUnknownNode  // no node has the name
	ErrLeft          = cluster.ErrLeft         // the node has left the cluster
	ErrFailed        = cluster.ErrFailed       // the node has crashed, or is cut off
	ErrEmptyGroup    = cluster.ErrEmptyGroup   // the group has no live member
	ErrNameTaken     = cluster.ErrNameTaken    // a later instance has this node's name
	ErrNoListener    = unicast.ErrNoListener   // the peer has no handler for the topic, or no listener of the name
	ErrBusy          = unicast.ErrBusy         // this node or the peer is at a limit
	ErrForbidden     = unicast.ErrForbidden    // the peer's policy does not allow the message or connection
	ErrNoSubscribers = pubsub.ErrNoSubscribers // see RequireSubscribers
	ErrIncomplete    = pubsub.ErrIncomplete    // see Acked
	ErrLost          = netconn.ErrLost         // a connection has ended, and neither end has closed it
	ErrClosed        = net.ErrClosed           // the ErrClosed of each part matches it
)

// A handler returns these for a message from an outbox.
var (
	ErrNotNow = outbox.ErrNotNow // try again later, and count no failure
	ErrNever  = outbox.ErrNever  // make it a dead letter at once
)

// NotNowFor is [ErrNotNow] with the time until the next attempt: [outbox.NotNowFor].
func NotNowFor(d time.Duration) error { return outbox.NotNowFor(d) }
