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

// This file re-exports the names from other packages that most services need. Each is the same type or value as its
// original, which has the full documentation.

// Mux routes messages and streams to handlers by topic. A pattern is an exact topic ("orders.create"), or has
// a wildcard ("orders.*", "orders.*.new", "*"). Register typed handlers with [Handle] and [Receive].
//
// It is an alias for [unicast.Mux]. Its main methods are:
//
//	Func(pattern, f) error         // register a function that handles raw bytes
//	Route(pattern, h) error        // register a Handler
//	RouteStream(pattern, h) error  // register a StreamHandler
//	Unroute(pattern) bool          // remove a handler
//	Use(middleware...)             // wrap all message handlers
//	UseStream(middleware...)       // wrap all stream handlers
type Mux = unicast.Mux

// NewMux returns a Mux with no routes.
func NewMux() *Mux { return unicast.NewMux() }

// Message is a received message.
//
// It is an alias for [unicast.Message]. Its main fields are:
//
//	From    string    // name of the sending node
//	Topic   string
//	Body    []byte
//	Headers Headers
//	ID      codec.ID  // identifies the message
//	Proven  bool      // whether From is authenticated
//	Group   string    // group that the message was sent to, if any
type Message = unicast.Message

// Handler handles the messages that a node receives. It is usually a [Mux].
//
// It is an alias for [unicast.Handler], which documents concurrency, ordering and errors. Its method is:
//
//	Handle(ctx context.Context, m Message) (reply []byte, err error)
type Handler = unicast.Handler

// HandlerFunc adapts a function to a [Handler]. It is an alias for [unicast.HandlerFunc]:
//
//	func(ctx context.Context, m Message) (reply []byte, err error)
type HandlerFunc = unicast.HandlerFunc

// Limit returns a Handler that runs h for at most n messages concurrently. While it is at the limit, messages
// for the node's groups go to other members. See [unicast.Limit].
func Limit(n int, h Handler) Handler { return unicast.Limit(n, h) }

// Stream is an ordered, bidirectional flow of messages with flow control. Open one with Node.Mail.Stream, and
// accept streams with Mux.RouteStream.
//
// It is an alias for [unicast.Stream]. Its main methods are:
//
//	Send(ctx, msg) error       // send one message
//	Recv(ctx) ([]byte, error)  // receive one message; io.EOF after the last
//	Writer(ctx) io.Writer      // send a byte stream
//	Reader(ctx) io.Reader      // receive a byte stream
//	CloseWrite(ctx) error      // finish sending, and wait until the peer has read everything
//	Close() error              // release the stream, aborting it if unfinished
//	Node() string              // name of the peer
type Stream = unicast.Stream

// StreamHandler handles the streams that other nodes open. It is an alias for [unicast.StreamHandler]. Its
// method is:
//
//	HandleStream(ctx context.Context, s *Stream) error
type StreamHandler = unicast.StreamHandler

// StreamHandlerFunc adapts a function to a [StreamHandler]. It is an alias for [unicast.StreamHandlerFunc]:
//
//	func(ctx context.Context, s *Stream) error
type StreamHandlerFunc = unicast.StreamHandlerFunc

// Headers are key-value metadata sent with a message, such as a W3C traceparent. Attach them with
// [WithHeaders].
//
// It is an alias for [codec.Headers]. Its main methods are:
//
//	Get(name) string
//	Set(name, value)
//	All() iter.Seq2[string, string]
//	Map() map[string]string
type Headers = codec.Headers

// NewHeaders builds headers from alternating names and values. See [codec.NewHeaders].
func NewHeaders(pairs ...string) (Headers, error) { return codec.NewHeaders(pairs...) }

// WithHeaders returns a context that attaches h to every message sent with it, replacing any headers in ctx.
func WithHeaders(ctx context.Context, h Headers) context.Context { return codec.WithHeaders(ctx, h) }

// Member is a snapshot of a node in the cluster, as returned by Node.Cluster.Members.
//
// It is an alias for [cluster.Member]. Its main fields are:
//
//	Name     string
//	Addr     string                       // gossip address
//	Status   cluster.Status               // Alive, Left or Failed
//	Tags     map[string]string
//	Services map[string]cluster.Endpoint  // advertised services, by name
//	Instance uint64                       // changes when the node restarts
//	Leaf     bool                         // the node cannot accept inbound connections
type Member = cluster.Member

// Values of the Status field of a [Member].
const (
	Alive  = cluster.Alive
	Left   = cluster.Left
	Failed = cluster.Failed
)

// Group is an immutable snapshot of a group's members, which also assigns each key to an owner. [Node.Group]
// and [Node.Watch] return it.
//
// It is an alias for [unicast.Group]. Its main methods are:
//
//	Members() []string           // sorted node names
//	Owner(key) (string, error)   // the member that owns key
//	Owners(key, n) []string      // the first n members for key, for replication
//	Err() error                  // why keys have no owner, such as ErrEmptyGroup
type Group = unicast.Group

// Conn is a connection returned by [Node.Dial] or accepted from [Node.Listen].
//
// It is an alias for [netconn.Conn]. It implements net.Conn, with these notable methods:
//
//	CloseWrite() error     // half-close, as in TCP
//	RemoteAddr() net.Addr  // an *Addr that identifies the peer
type Conn = netconn.Conn

// Addr identifies one end of a [Conn]. It is the type that RemoteAddr and [Caller] return.
//
// It is an alias for [netconn.Addr]. Its fields are:
//
//	Node     string             // node name
//	Listener string             // name of the listener that was dialed
//	Proven   bool               // whether a certificate authenticates Node
//	Tags     map[string]string  // tags in that certificate
type Addr = netconn.Addr

// DialError is the error type returned by [Node.Dial].
//
// It is an alias for [netconn.DialError]. Its fields are:
//
//	Target   string  // node or group
//	Listener string
//	Err      error   // the cause
type DialError = netconn.DialError

// CallOption configures a single [Send] or [Ask]. The options are [Idempotent], [Accepted], [Key], [TTL],
// [Owner] and [ReportNode]. It is an alias for [unicast.CallOption].
type CallOption = unicast.CallOption

// Call options that take no argument.
const (
	Idempotent = unicast.Idempotent // allow the handler to receive the message more than once; see [unicast.Idempotent]
	Accepted   = unicast.Accepted   // make Send return once the peer has queued the message; see [unicast.Accepted]
)

// Owner routes a message for a group to the member that owns key. See [unicast.Owner].
func Owner(key string) CallOption { return unicast.Owner(key) }

// Key sets an idempotency key. A repeated message with the same key gets the result of the first instead of
// being handled again, even if that result was a failure or timeout. The key must not be empty. See
// [unicast.Key].
func Key(k string) CallOption { return unicast.Key(k) }

// TTL makes the message expire if its handler has not started within d of the call. See [unicast.TTL].
func TTL(d time.Duration) CallOption { return unicast.TTL(d) }

// ReportNode stores in *to the name of the group member that received the message. See [unicast.ReportNode].
func ReportNode(to *string) CallOption { return unicast.ReportNode(to) }

// Published is a message delivered to a subscription.
//
// It is an alias for [pubsub.Message]. Its main fields are:
//
//	From    string   // name of the publishing node
//	Topic   string
//	Body    []byte   // must not be modified
//	Headers Headers
//	Kept    bool     // the message is a replay of a retained message; see Keep
type Published = pubsub.Message

// Subscription is an active subscription to a topic pattern, as returned by [Subscribe].
//
// It is an alias for [pubsub.Subscription]. Its main methods are:
//
//	Known(ctx) error  // wait until all publishers know of the subscription
//	Unsubscribe()     // stop receiving messages
//	Drain(ctx) error  // unsubscribe, and wait until queued messages are handled
//	Missed() uint64   // number of messages missed
type Subscription = pubsub.Subscription

// SubscribeOption configures [Subscribe]. The options are [InGroup], [Parallel] and [OnLagged]. It is an alias
// for [pubsub.SubscribeOption].
type SubscribeOption = pubsub.SubscribeOption

// InGroup adds a subscription to a queue group. Each message goes to one subscription in the group that has
// free capacity. See [pubsub.Group].
func InGroup(name string) SubscribeOption { return pubsub.Group(name) }

// Parallel lets a subscription in a group handle n messages concurrently. See [pubsub.Parallel].
func Parallel(n int) SubscribeOption { return pubsub.Parallel(n) }

// OnLagged sets a function that is called with the number of messages that a subscription has missed. See
// [pubsub.OnLagged].
func OnLagged(f func(missed int)) SubscribeOption { return pubsub.OnLagged(f) }

// PublishOption configures [Publish]. The options are [Acked], [Keep] and [RequireSubscribers]. It is an alias
// for [pubsub.PublishOption].
type PublishOption = pubsub.PublishOption

// Options for [Publish].
const (
	Acked              = pubsub.Acked              // wait for the subscribers' handlers; see [pubsub.Acked]
	Keep               = pubsub.Keep               // retain the message for later subscriptions; see [pubsub.Keep]
	RequireSubscribers = pubsub.RequireSubscribers // fail if there are no subscribers; see [pubsub.RequireSubscribers]
)

// PublishReceipt reports where a published message was sent.
//
// It is an alias for [pubsub.Receipt]. Its main fields and methods are:
//
//	Nodes   int               // nodes with a matching subscription outside of groups
//	Groups  int               // groups with a matching subscription
//	Handled []string          // with Acked, the nodes whose handlers succeeded
//	Failed  map[string]error  // nodes and groups that may not have handled the message
//	Down    []string          // subscribers that are listed as failed
//	Complete() bool           // false if a subscriber failed or may be unknown, or with Acked, if none handled it
type PublishReceipt = pubsub.Receipt

// BroadcastOption configures [Broadcast]. The only option is [AliveOnly]. It is an alias for [broadcast.Option].
type BroadcastOption = broadcast.Option

// AliveOnly makes [Broadcast] and [BroadcastTo] ignore nodes that are marked as failed. See [broadcast.AliveOnly].
const AliveOnly = broadcast.AliveOnly

// BroadcastReceipt reports the result of a [Broadcast] for each member.
//
// It is an alias for [broadcast.Receipt]. Its main fields and methods are:
//
//	Handled   []string          // members whose handler succeeded
//	Failed    map[string]error  // live members that did not handle the message, or may not have
//	Unreached map[string]error  // members that were down, so nothing was sent to them
//	Complete() error            // like the error of Broadcast, but also counts members that have just left
type BroadcastReceipt = broadcast.Receipt

// PutOptions configures a single [Put]. The zero value selects the defaults.
//
// It is an alias for [outbox.Options]. Its fields are:
//
//	TTL      time.Duration  // expire the message after this long
//	Key      string         // idempotency key, which makes Put safe to repeat
//	Once     bool           // for a group, deliver to at most one handler
//	Result   bool           // keep the handler's reply for Result
//	At       time.Time      // delay delivery until this time
//	Attempts int            // handler errors after which the message becomes a dead letter
type PutOptions = outbox.Options

// Error is the error type returned by a call to a node or group, such as [Ask] or [Send]. Use errors.As to
// read its Outcome, and errors.Is to test for a cause such as [ErrUnknownNode].
//
// It is an alias for [unicast.Error]. Its main fields are:
//
//	Outcome Outcome  // NotDelivered, Unknown or HandlerFailed
//	Op      string   // "send", "request", "push", "ping" or "stream"
//	Node    string   // name of the receiver
//	Group   string   // group that was addressed, if any
//	Err     error    // the cause
type Error = unicast.Error

// Outcome reports whether the message of a failed call was handled. It is [NotDelivered], [Unknown] or
// [HandlerFailed], and is an alias for [unicast.Outcome].
type Outcome = unicast.Outcome

// Values of the Outcome field of an [Error].
const (
	NotDelivered  = unicast.NotDelivered  // the handler has not received the message and never will
	Unknown       = unicast.Unknown       // the message may have been handled, or may still be
	HandlerFailed = unicast.HandlerFailed // the handler ran, and returned an error or an unusable reply
)

// Failure is an application error with a code. A handler returns a *Failure, and the caller retrieves it with
// errors.As.
//
// It is an alias for [unicast.Failure]. Its fields are:
//
//	Code   string  // machine-readable, such as "not_found"
//	Text   string  // human-readable
//	Detail []byte  // optional, up to 2 KiB
type Failure = unicast.Failure

// Errors to test for with errors.Is.
var (
	ErrUnknownNode   = cluster.ErrUnknownNode  // no node has that name
	ErrLeft          = cluster.ErrLeft         // the node has left the cluster
	ErrFailed        = cluster.ErrFailed       // the node has crashed or is unreachable
	ErrEmptyGroup    = cluster.ErrEmptyGroup   // the group has no live member
	ErrNameTaken     = cluster.ErrNameTaken    // another node is running under this node's name
	ErrNoListener    = unicast.ErrNoListener   // the peer has no handler for the topic, or no listener with that name
	ErrBusy          = unicast.ErrBusy         // this node or the peer has reached a limit
	ErrForbidden     = unicast.ErrForbidden    // the peer's policy does not allow the message or connection
	ErrNoSubscribers = pubsub.ErrNoSubscribers // nobody subscribes to the topic; see RequireSubscribers
	ErrIncomplete    = pubsub.ErrIncomplete    // a subscriber may not have handled the message; see Acked
	ErrLost          = netconn.ErrLost         // a connection broke without either side closing it
	ErrClosed        = net.ErrClosed           // matches the ErrClosed of every component
)

// Errors that a handler can return for a stored message from an outbox.
var (
	ErrNotNow = outbox.ErrNotNow // retry later, without counting a failed attempt
	ErrNever  = outbox.ErrNever  // do not retry; make the message a dead letter immediately
)

// NotNowFor returns an error like [ErrNotNow] that delays the next attempt by d. See [outbox.NotNowFor].
func NotNowFor(d time.Duration) error { return outbox.NotNowFor(d) }

// State is a custom CRDT: data that nodes replicate by merging each other's copies. Pass it to [Node.Share].
//
// It is an alias for [cluster.State]. Its methods are:
//
//	Snapshot() []byte      // encode the whole state
//	Merge(b []byte) error  // merge a snapshot or a change; must be idempotent and commutative
type State = cluster.State

// Shared is the handle of a replicated [State], as returned by [Node.Share].
//
// It is an alias for [cluster.Shared]. Its main methods are:
//
//	Send(change) error  // merge a change locally and send it to the other nodes
//	Synced(ctx) error   // wait until this node has caught up with the cluster
//	Close() error       // stop replicating on this node
type Shared = cluster.Shared

// Map is a replicated, eventually consistent, last-writer-wins map with string keys. Create one with [ShareMap].
//
// It is an alias for [cluster.Map]. Its main methods are:
//
//	Synced(ctx) error               // wait until this node has caught up; call it before the first write
//	Get(key) (V, bool)
//	Set(key, value) error
//	SetDefault(key, value) error    // set a value that any Set or Delete overrides
//	Update(key, change) error       // read-modify-write, atomic on this node only
//	Delete(key) error
//	All() iter.Seq2[string, V]      // iterate in key order
//	Watch(ctx) iter.Seq[Change[V]]  // yield the current keys, and then every change
//	Close() error                   // stop replicating on this node
type Map[V any] = cluster.Map[V]

// MapOptions configures automatic removal of keys for [ShareMapWith]. Set at most one field.
//
// It is an alias for [cluster.MapOptions]. Its fields are:
//
//	Owned  bool           // remove a key when the node that set it leaves or fails
//	MaxAge time.Duration  // expire a key this long after its last write
type MapOptions = cluster.MapOptions

// Change is the new state of a key, as yielded by the Watch and WatchPrefix methods of a [Map].
//
// It is an alias for [cluster.Change]. Its fields are:
//
//	Key     string
//	Value   V     // the zero value if Deleted
//	Deleted bool
//	Ready   bool  // marks the end of the initial keys in WatchPrefix
type Change[V any] = cluster.Change[V]
