package parley

import (
	"context"
	"iter"
	"net"
	"net/http"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/rekey"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/monitor/meter"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

// Node is a cluster node with all of Parley's components. Create one with [Start].
//
// You can use the components directly through the fields, but do not close them individually: stop the node
// with [Node.Run], [Node.Shutdown] or [Node.Close]. All methods are safe for concurrent use.
type Node struct {
	Cluster   *cluster.Node          // members, tags, services and events
	Mail      *unicast.Messenger     // the Messenger, for messages to one node
	Broadcast *broadcast.Broadcaster // messages to all nodes
	Topics    *pubsub.Topics         // publish/subscribe
	Net       *netconn.Network       // connections and listeners
	Outbox    *outbox.Outbox         // outgoing durable messages; nil without a data directory
	Inbox     *outbox.Inbox          // incoming durable messages; nil without a handler or a writable location for its file

	keys   *rekey.Keys // nil without an identity, and on an observer
	status *status.Reporter

	cfg      Config
	logQueue *ratelog.Queue

	moreLimits   limitSources
	sharedOutbox atomic.Pointer[outbox.Outbox] // nil unless the node hosts a shared outbox

	mainLoops mainLoops
	shutdown  *asyncOnce
	close     *asyncOnce

	nodeFriend
}

// Name returns the node's name.
func (n *Node) Name() string { return n.Cluster.Name() }

// Addr returns the node's gossip address, which other nodes can use as a seed.
func (n *Node) Addr() string { return n.Cluster.Addr() }

// Enter adds the node to a group, so that it receives a share of the messages sent to "@" followed by the
// group's name. Wrap the handler in [Limit] to set how many messages it handles concurrently. A node without a
// limit is always considered to have free capacity.
//
// Call Enter before [Node.Run] to be in the group as soon as the node joins the cluster. It returns the errors
// of [cluster.Node.Enter].
func (n *Node) Enter(group string) error { return n.Cluster.Enter(group) }

// Exit removes the node from a group and waits for the running handlers of that group's messages to return.
// New messages immediately go to other members, even if their senders have not yet learned of the change.
//
// If ctx is done first, the node has still left the group, and the handlers continue to run. There is no need
// to call Exit before [Node.Shutdown].
func (n *Node) Exit(ctx context.Context, group string) error {
	if err := n.Cluster.Exit(group); err != nil {
		return err
	}
	return n.Mail.DrainGroup(ctx, group)
}

// Group returns a snapshot of the current members of a group, specified as "cache", "@cache" or "@role=web".
// It does not block, and is cheap enough to call for every key.
func (n *Node) Group(group string) Group { return n.Mail.Group(group) }

// Watch yields the current members of a group, and then a new snapshot whenever a member is added, is removed
// or restarts, until ctx is done or the node stops. A slow reader may skip snapshots but always receives the
// latest. Snapshots are immutable, so you can keep the previous one to see which keys have moved. See
// [unicast.Messenger.Watch] for details.
func (n *Node) Watch(ctx context.Context, group string) iter.Seq[Group] {
	return n.Mail.Watch(ctx, group)
}

// Listen returns a listener with the given name, such as "http", which other nodes connect to with
// [Node.Dial]. It does not open an additional port. The RemoteAddr of an accepted connection is an [*Addr]
// that identifies the calling node. If your server requires a host:port there, see [netconn.WithPorts].
//
// [Node.Shutdown] closes listeners and connections without waiting for the servers that use them. To let
// requests finish, shut the server down in the function passed to [Node.Run].
//
// Listen returns the errors of [netconn.Network.Listen].
func (n *Node) Listen(name string) (net.Listener, error) { return n.Net.Listen(name) }

// Dial connects to the named listener on a node, or on one member of a group such as "@api". The context
// applies only to connecting. The connection is a [*Conn], and any error is a [*DialError].
//
// For a library that expects a DialContext function with network and address arguments, use
// [netconn.Network.Dialer].
func (n *Node) Dial(ctx context.Context, target, listener string) (net.Conn, error) {
	return n.Net.Dial(ctx, target, listener)
}

// HTTPClient returns a client that connects to listeners named "http". The host in a URL is a node name, as in
// http://node2/orders, or a group with '~' instead of '@', as in http://~api/orders.
//
// All clients of a node share one connection pool; see [netconn.Network.HTTPTransport].
func (n *Node) HTTPClient() *http.Client {
	return &http.Client{Transport: n.Net.HTTPTransport("http")}
}

// Caller returns the address of the node that sent r, or nil if r did not arrive through a listener from
// [Node.Listen].
func Caller(r *http.Request) *Addr { return netconn.Caller(r) }

// Share replicates state among all nodes that share a state with the same name. The copies are eventually
// consistent, so a shared state cannot be used as a lock. See [cluster.Node.Share] for guarantees and errors.
//
// Call Share before [Node.Run], and call [cluster.Shared.Synced] in the function passed to Run.
func (n *Node) Share(name string, state State) (*Shared, error) { return n.Cluster.Share(name, state) }

// ShareMap returns a last-writer-wins [Map] that is replicated among all nodes that share the same name.
// Values must be encodable with encoding/json. See [Node.Share] for when to call it.
func ShareMap[V any](n *Node, name string) (*Map[V], error) {
	return cluster.ShareMap[V](n.Cluster, name)
}

// ShareMapWith is like [ShareMap], but keys can expire or be removed when their owner goes away; see
// [MapOptions].
func ShareMapWith[V any](n *Node, name string, options MapOptions) (*Map[V], error) {
	return cluster.ShareMapWith[V](n.Cluster, name, options)
}

// LimitUsage describes one of a node's resource limits and its current usage; see [Node.Limits]. Its fields are:
//
//	Name    string  // a stable identifier in snake_case
//	Unit    string  // "bytes", or empty for a count
//	Used    int64   // the current usage, measured in Unit
//	Max     int64   // the limit, measured in Unit
//	Setting string  // the flag or field that raises Max; empty if it is fixed
type LimitUsage = meter.Limit

// Limits returns the limits at which the node rejects or delays work, with the current usage of each. Caches
// are omitted, because they are full in normal operation.
func (n *Node) Limits() []LimitUsage {
	casts := n.Broadcast.Stats()
	usage := append(friend.Of(n.Cluster).Usage(), friend.Of(n.Mail).Usage()...)
	usage = append(usage,
		meter.Count("broadcast_queue", casts.QueueMessages, casts.MaxQueueMessages, ""),
		meter.Bytes("broadcast_queue_bytes", casts.QueueBytes, casts.MaxQueueBytes, ""))
	usage = append(usage, friend.Of(n.Topics).Usage()...)
	if n.Outbox != nil {
		usage = append(usage, friend.Of(n.Outbox).Usage()...)
	}
	if shared := n.sharedOutbox.Load(); shared != nil {
		for _, limit := range friend.Of(shared).Usage() {
			limit.Name, limit.Setting = "shared_"+limit.Name, ""
			usage = append(usage, limit)
		}
	}
	if n.Inbox != nil {
		usage = append(usage, friend.Of(n.Inbox).Usage()...)
	}
	n.moreLimits.mu.Lock()
	sources := n.moreLimits.all
	n.moreLimits.mu.Unlock()
	for _, read := range sources {
		usage = append(usage, read()...)
	}
	return usage
}

// AddLimits adds application-defined limits to [Node.Limits], and therefore to metrics, alerts and "parley
// doctor". Their names must be unique. The read function may be called concurrently.
func (n *Node) AddLimits(read func() []LimitUsage) {
	n.moreLimits.mu.Lock()
	defer n.moreLimits.mu.Unlock()
	n.moreLimits.all = append(n.moreLimits.all, read)
}

type limitSources struct {
	mu  sync.Mutex
	all []func() []LimitUsage
}
