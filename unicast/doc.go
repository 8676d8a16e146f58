// Package unicast sends messages and requests (RPC) to a single node by name, and reports whether each message
// was handled. Package [github.com/parley-mesh/parley] sets it up for you, as Node.Mail, and adds typed JSON
// calls.
//
// The main names are:
//
//   - [Listen] creates and starts a [Messenger], which sends and receives for one node.
//   - [Messenger.Request] sends a message and returns the handler's reply.
//   - [Messenger.Send] sends a message and waits until it is handled.
//   - [Messenger.Push] queues a message without waiting (fire-and-forget).
//   - [Messenger.Stream] opens a bidirectional [Stream] with flow control.
//   - [Messenger.Shutdown] shuts down gracefully.
//   - [Handler] handles each incoming [Message], and [Mux] routes messages by topic.
//   - [Error] and its [Outcome] report whether a failed message may have been handled.
//   - [Failure] is an application error with a code.
//   - [Key] makes retries idempotent.
//   - [Limit] limits the concurrency of a handler.
//
// This code handles the topics that start with "orders.", and calls another node:
//
//	mux := unicast.NewMux()
//	mux.Func("orders.*", func(ctx context.Context, m unicast.Message) ([]byte, error) {
//		return process(ctx, m.Body)
//	})
//	mail, err := unicast.Listen(node, mux, unicast.Config{}) // node is a *cluster.Node
//	…
//	defer mail.Close()
//	reply, err := mail.Request(ctx, "node2", "orders.create", body)
//
// A Messenger is running as soon as Listen returns.
//
// To send to all nodes, use package [github.com/parley-mesh/parley/broadcast]. To persist messages for nodes
// that may be down, use package [github.com/parley-mesh/parley/outbox].
//
// # Delivery guarantees
//
// Delivery is at-most-once. Send and Request are retried on new connections until their context is done, and
// the receiving instance (one run of a node) detects duplicates by message ID. The options [Idempotent],
// [Accepted], [Key], [TTL] and [ReportVia] modify a single call.
//
// Push is the fastest way to send, but messages that are lost after it returns are only counted, not reported. A push
// is resent in only two cases: it was never completely written, or it passed through a home or relay and the receiver
// has not acknowledged it. The receiver discards any resulting duplicates.
//
// [WithHeaders] adds headers, such as a W3C traceparent, to any kind of message.
//
// # Errors
//
// Every error from a call is an [*Error] with an [Outcome]:
//
//   - [NotDelivered]: the handler has not received the message and never will. It is safe to retry.
//   - [HandlerFailed]: the handler received the message and returned an error. A [Failure] adds a code to that
//     error.
//   - [Unknown]: the message may have been handled, for example after a timeout or a crash of the receiver.
//
// A call to an unknown node fails immediately with cluster.ErrUnknownNode. So does a call to a node
// that left, failed or withdrew its endpoints more than Config.RestartWait ago. Two exceptions cover nodes
// that are still joining:
//   - A call waits for an unknown node from which a message has just arrived.
//   - During the two seconds after a Messenger's first message, its handlers' calls wait for any unknown node.
//
// # Groups and load balancing
//
// A group can be used wherever a node name is accepted. "@workers" refers to the nodes that have entered that
// group, and "@role=web" to the nodes with that tag. Each message goes to one member that has a free slot; see
// [Limit]. If all members are busy, the message waits at the sender, and members serve the waiting senders in
// turn. [ReportNode] reports which member was chosen, and [Owner] chooses the member by key.
//
// Failover depends on the outcome:
//
//   - After NotDelivered, the next member is tried immediately. The call fails when its context is done, or
//     when every member lacks a handler or forbids the message.
//   - After Unknown, only an [Idempotent] message is retried, on at most one other member.
//   - After HandlerFailed, the message is not sent to another member.
//
// A member whose handler fails five times in a row while another member succeeds receives no messages for 1 to
// 30 seconds, like a circuit breaker. A [Failure] does not count toward this. A member that hangs is paused
// in the same way after three timeouts in a row.
//
// A call to an empty group fails immediately with cluster.ErrEmptyGroup. Calls that were already waiting wait
// up to Config.RestartWait for a new member.
//
// Messages to a group are unordered. Push and [Accepted] sends return once a member has started handling the
// message, so a Push to a group takes a round trip and its outcome can be Unknown. Ping uses any member that
// responds, and Stream uses the member to which this node has the fewest streams.
//
// A tagged node that runs a version without group support is considered free while it has fewer than 64
// outstanding calls from the sender.
//
// # Streams
//
// [Messenger.Stream] opens a [Stream] to a [StreamHandler] on another node. A stream carries any number of
// messages, or a body of any size, in both directions, in order and exactly once. It survives broken
// connections. The sender can see how much has been read, and a slow receiver applies backpressure.
//
//	mux.RouteStream("logs", unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
//		_, err := io.Copy(os.Stdout, s.Reader(ctx))
//		return err
//	}))
//	…
//	s, err := mail.Stream(ctx, "node2", "logs")
//	…
//	defer s.Close()
//	if _, err := io.Copy(s.Writer(ctx), file); err != nil { … }
//	err = s.CloseWrite(ctx) // nil means that node2 has read everything
//
// # Authentication
//
// Nodes authenticate each other if the node has an identity.
// Connections then use mutual TLS 1.3 (mTLS), and [Message].Proven is true. A message whose sender does not
// match the connection's certificate is rejected. Without an identity, Message.From is not verified.
//
// Nothing is sent to a peer that fails to authenticate, even through a relay; the call fails with
// [ErrIdentity]. If a different node responds at the peer's address, the call waits up to Config.RestartWait
// for the peer's new address.
//
// The receiver's policy (ACL) determines what each node may send. Disallowed calls fail with [ErrForbidden],
// and disallowed pushes are dropped and counted. A node may always send to itself. Reloading certificates
// closes only the connections of peers that are revoked or whose CA is no longer trusted.
//
// # Plain endpoints for nanomsg and NNG clients
//
// [PlainOn] adds two endpoints for any program that speaks the Scalability Protocols (SP): [ServicePlainRep]
// (REP) and [ServicePlainPull] (PULL). They carry raw bodies of up to Config.MaxMessage bytes. They have no
// TLS or authentication, even on a node with a certificate. Their messages have [Message].Plain and Remote
// set, and have no sender or topic, so they cannot reach reserved topics. A [Mux] routes them with the pattern
// "" or "*".
//
// # Connections
//
// A Messenger advertises [ServiceRep] and [ServicePull] as services of its node, and looks up those of its peers.
// Connections go through the peer's gossip port; if the peer is a leaf, the peer opens them.
// The Messenger keeps one connection of each kind per peer, opened on first use. Large messages, streams and
// batches from other packages each use an additional connection, so that they do not block small calls. A
// connection is closed when it is idle, or when the peer is gone or has changed its address.
//
// A failed dial is retried with exponential backoff, from 100 ms up to 2 s, as long as a Send or Request is
// waiting and the peer is a live member. Push and Ping give up after one dial and the relays have failed.
//
// A peer that has been silent for [Config].Heartbeat receives a liveness check. After three heartbeat
// intervals, its connections are closed and their calls are retried, because TCP can take minutes to detect a
// host that has disappeared. A peer is not considered silent while a slow link is still delivering data to it,
// and on a high-latency link each step is extended by a few round trips.
//
// # Relays
//
// If a live node cannot be reached directly, it is reached through a third node, so a single firewall rule or
// broken route does not stop messages. The relay forwards a connection that carries calls, pushes, streams and
// cancellations like any other. Meanwhile, the Messenger keeps trying the direct route, and switches back when
// it works. [ReportVia] and [Message].Via report the relay, and [RelayOff] disables relaying.
//
// With certificates, TLS is end-to-end, so the relay can only delay or drop the connection.
//
// # Reserved topics
//
// Topics that start with '$' are reserved for packages such as broadcast and outbox.
package unicast
