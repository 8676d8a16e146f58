// Package parley embeds a Parley node in a Go program. Nodes discover each other by gossip and exchange
// messages directly, addressed by node name, without a broker.
//
// Most services need only these names:
//
//   - [Start] and [Config] create a [Node].
//   - [Node.Run] joins the cluster, serves, and shuts down gracefully on SIGTERM or SIGINT, or when its
//     context is done.
//   - [NewMux] returns a [Mux], which routes incoming messages by topic.
//   - [Ask] sends a request and returns the reply (RPC). [Handle] registers the handler.
//   - [Send] sends a message and waits until it is handled. [Receive] registers the handler.
//   - [Push] sends a message without waiting (fire-and-forget).
//   - [Broadcast] sends a message to all other nodes and returns the result for each. [BestEffort] does not wait.
//   - [Publish] and [Subscribe] provide publish/subscribe by topic.
//   - [Put] stores a job on disk and retries until it is handled. [Result] returns its reply.
//   - [Node.Enter] adds the node to a group, for load balancing and failover.
//   - [ShareMap] replicates a map to every node.
//   - [Error] reports whether a failed message may have been handled.
//
// This node handles requests on the topic "greet":
//
//	mux := parley.NewMux()
//	parley.Handle(mux, "greet", func(_ context.Context, m parley.Message, name string) (string, error) {
//		return "hello " + name, nil
//	})
//	node, err := parley.Start(parley.Config{Name: "alice", Seeds: seeds, Handler: mux})
//	if err != nil {
//		return err
//	}
//	return node.Run(ctx, nil)
//
// Any other node can call it by name:
//
//	greeting, err := parley.Ask[string](ctx, node, "alice", "greet", "Bob")
//
// # Joining a cluster
//
// On a single machine, set [Config.Seeds]. Across machines, set [Config.Invitation], [Config.DataDir] and
// [Config.Bind]. The invitation provides the seeds and a certificate for mTLS that is renewed automatically.
//
// Most services then call [Node.Run]. A program that manages its own lifecycle calls [Node.Join] and later
// [Node.Shutdown]. Run and Join succeed even if no seed responds, and keep retrying in the background, so all
// nodes can use the same seeds and start in any order.
//
// For other behavior, use the methods of Node.Cluster:
//
//   - [cluster.Node.JoinWait] blocks until a seed responds, for a node that must not run alone.
//   - [cluster.Node.Join] tries once and, unlike [Node.Join], fails if no seed responds.
//   - [cluster.Node.RetryJoin] adds seeds without waiting.
//
// # Messages and errors
//
// The functions of this package encode Go values with [Config.Codec], which is JSON by default. Use [Typed] and
// [AskWith] for another codec on one topic, the methods of Node.Mail for raw bytes, and a [Stream] for bidirectional
// streaming with flow control.
//
// A failed Ask or Send returns an [*Error] with an [Outcome]:
//
//   - [NotDelivered]: the handler did not run, so it is safe to retry.
//   - [Unknown]: the handler may have run. An idempotency [Key] makes a retry safe.
//   - [HandlerFailed]: the handler returned an error, or could not decode the message.
//
// [Config.Intercept] wraps all outgoing calls, for tracing and metrics.
//
// # Groups
//
// After [Node.Enter]("workers"), a node receives a share of the messages sent to "@workers". Each message goes
// to one member with free capacity or, with the [Owner] option, to the member that owns a key. [Node.Watch]
// yields a [Group] whenever the members change, which you can use to find the owner of any key.
//
// [InGroup] is a separate feature: it load-balances published messages across subscriptions.
//
// # Connections
//
// [Node.Listen] and [Node.Dial] provide a net.Listener and a net.Conn addressed by node or group name, for use
// with net/http, gRPC or Raft. [Node.HTTPClient] makes HTTP requests over such connections.
//
// # Shared state
//
// [ShareMap] gives every node a copy of an eventually consistent map, for data such as feature flags. With
// [ShareMapWith], keys can expire or be removed when their node goes away. [Node.Share] replicates a custom
// CRDT.
//
// # Membership only
//
// A program that needs only membership and service discovery can use package [cluster] alone, and can add a
// [unicast.Messenger] to send messages by node name. There, [cluster.Node.Bootstrap] is the equivalent of
// [Node.Join]. The ClusterAlone example shows these steps with error handling:
//
//	node, err := cluster.Start(cluster.Config{Name: "alice", Hidden: true})
//	mail, err := unicast.Listen(node, handler, unicast.Config{})
//	_, err = node.Bootstrap(ctx, seeds...)
//	reply, err := mail.Request(ctx, "bob", "greet", []byte("Alice"))
//	err = mail.Shutdown(ctx)
//	err = node.Leave(ctx)
//
// # Packages
//
// Many types in this package are aliases. The comment of each lists its main fields or methods and links to
// the original type, which has the full documentation. For example, run "go doc cluster.Map.Set" for the Set
// method of [Map].
//
// The components of a [Node] are its exported fields. They offer the less common operations, and work with
// bytes instead of Go values:
//
//   - Cluster ([github.com/parley-mesh/parley/cluster]): members, tags, services and events.
//   - Mail ([github.com/parley-mesh/parley/unicast]): the Messenger, which sends messages, requests and
//     streams to one node.
//   - Broadcast ([github.com/parley-mesh/parley/broadcast]): messages to all nodes.
//   - Topics ([github.com/parley-mesh/parley/pubsub]): publish/subscribe.
//   - Net ([github.com/parley-mesh/parley/netconn]): connections and listeners by name.
//   - Outbox and Inbox ([github.com/parley-mesh/parley/outbox]): durable messages for nodes that may be down.
//
// Related packages:
//
//   - [github.com/parley-mesh/parley/parleytest]: an in-memory cluster for tests, with simulated crashes and
//     partitions.
//   - [github.com/parley-mesh/parley/sp]: Scalability Protocols (SP) sockets addressed by name or address, for
//     worker pools, publish/subscribe, surveys and NNG peers.
//   - [github.com/parley-mesh/parley/metrics]: Prometheus metrics.
//   - [github.com/parley-mesh/parley/otelparley]: OpenTelemetry traces and metrics, in a separate module.
//   - [github.com/parley-mesh/parley/identity]: certificates, revocation and policies (ACLs).
//   - [github.com/parley-mesh/parley/codec]: codecs for message bodies, with protobuf in a subpackage.
//   - [github.com/parley-mesh/parley/cmd/parley]: the agent and the command-line tool.
//
// # Compatibility
//
// The packages listed above are the public API. A program that follows the manual keeps working in later releases,
// unless the changelog has an upgrade step for it. The packages under test, examples, bench and deploy have no such
// guarantee.
package parley
