// Package unicast sends a message to one named node and reports what became of it.
// Its core type is [Messenger].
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
// Package parley starts a node with its Messenger in one call. Package broadcast sends to all
// nodes, and outbox keeps messages on disk.
//
// # Three ways to send
//
//   - [Messenger.Request] returns the reply of the peer's handler.
//   - [Messenger.Send] returns nil after that handler has returned nil.
//   - [Messenger.Push] returns when the message is queued. It is the fastest; later losses are
//     counted, not reported.
//
// A handler sees a message at most once. Send and Request are retried over new connections
// within their context, and the receiving instance (one run of a node) recognizes copies by their
// id. A push is sent again only if it was never wholly written, or if it went through a home or relay
// and the receiver has not confirmed it. The receiver skips such copies. The options of a call are
// [Idempotent], [Accepted], [Key], [TTL] and [ReportVia].
//
// [WithHeaders] adds headers, such as a W3C traceparent, to messages of every kind.
//
// # Errors
//
// Every error of a call is an [*Error] with an [Outcome]:
//
//   - [NotDelivered]: the handler has not seen the message and never will. Sending it again is safe.
//   - [Handled]: the handler saw the message and failed. A [Failure] gives that error a code.
//   - [Unknown]: the message may have been handled, as after a deadline or the receiver's crash.
//
// A call to an unknown node fails at once with the error of the [Directory]. So does a call to a
// node that left, failed or withdrew its endpoints more than Config.RestartWait ago. Two exceptions
// cover joins. Calls wait for an unknown node that has just sent a message. And for two seconds
// after a Messenger's first message, its handlers' calls wait for any unknown node.
//
// # Groups
//
// A group stands wherever a node's name stands. "@workers" are the nodes that have entered it, and
// "@role=web" those with that tag. One member gets the message: one with a free slot, see [Limit].
// While all are busy, the message waits at its sender, and members serve the senders in turn.
// [ReportNode] names the member, and [Owner] chooses it by a key.
//
//   - After NotDelivered the next member is tried at once. The call fails when its context ends, or
//     when all members lack a listener or forbid the message.
//   - After Unknown only an [Idempotent] message goes on, and to one more member at most.
//   - After Handled it goes to no other member. A member that fails five times in a row, while another
//     does well, gets nothing for 1 to 30 seconds. A [Failure] does not count for that.
//   - A call to an empty group fails at once with the Directory's error. Calls that are already waiting
//     wait up to Config.RestartWait for a new member.
//
// Messages to a group have no order. Push and [Accepted] return when a member has begun to handle the
// message, so such a Push takes a round trip and can be Unknown. Ping takes any member that answers,
// and Stream the one with which this node has the fewest streams.
//
// A tagged node whose release predates groups counts as free while it owes the sender fewer than 64 answers.
//
// # Streams
//
// [Messenger.Stream] opens a [Stream] to a [StreamHandler] of another node. A stream carries any
// number of messages, or a body of any size, in both directions, in order and exactly once.
// It survives broken connections. The sender learns how much was read, and a slow receiver holds it back.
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
//	err = s.CloseWrite(ctx) // nil: node2 has read everything
//
// # Authentication
//
// Nodes authenticate each other when the Directory has an Identity, as a *cluster.Node with a
// certificate does. Connections then use mutual TLS 1.3, and [Message].Proven is true. A message
// whose sender differs from the connection's certificate is rejected. Without an Identity,
// Message.From is only a claim.
//
// Nothing is sent to a peer that fails to authenticate, not even through a relay: the error is
// [ErrIdentity]. If another node answers at the address, the call waits up to Config.RestartWait
// for the new address.
//
// The receiver's policy decides what each node may send. Other calls fail with [ErrForbidden];
// other pushes are dropped and counted. A node may always send to itself. Reloading certificates
// closes only the connections of peers that are revoked or whose authority is no longer trusted.
//
// # Programs that are not nodes
//
// [PlainOn] adds two endpoints for any program that speaks SP: [ServicePlainRep] (REP) and
// [ServicePlainPull] (PULL). They carry bare bodies of up to Config.MaxMessage. They have neither
// TLS nor authentication, even on a node with a certificate. Their messages have [Message].Plain
// and Remote set, and neither sender nor topic, so they cannot reach reserved topics.
// A [Mux] routes them by the pattern "" or "*".
//
// # Connections
//
// A Messenger advertises [ServiceRep] and [ServicePull] in its Directory and finds its peers there.
// With a *cluster.Node, its connections pass through the peer's gossip port, or are made by a peer that is a leaf.
// It keeps one connection of each kind per peer, dialed at first use. Large messages, streams and the
// batches of other packages each get a further one, so that small calls do not wait behind them.
// A connection is closed when it is idle, or when the peer is gone or has moved.
//
// A failed dial is retried after 100 ms, doubling up to 2 s, while a Send or Request waits and the
// Directory lists the peer. Push and Ping end when one dial and the relays have failed.
//
// A silent peer gets a liveness check after [Config].Heartbeat. After three heartbeats its connections
// are closed and their calls retried, because TCP can take minutes to notice a vanished host.
// A peer is not silent while a slow link carries bytes to it, and a far one gets a few round trips for each step.
//
// # Relays
//
// A live node that cannot be reached directly is reached through a third node, so one firewall
// rule or broken route does not stop messages. The relay splices a connection, which carries calls,
// pushes, streams and cancellations like any other. The direct path is dialed meanwhile, and takes
// over when it works. [ReportVia] and [Message].Via name the relay, and [RelayOff] turns relaying off.
//
// With certificates, TLS runs from end to end, so the relay can only delay or cut the connection.
// Relays are members of a cluster: a Messenger on another Directory has none. Nodes of earlier releases relay only
// for each other, and what they relay to this node arrives.
//
// # For Parley's own packages
//
// Packages broadcast, outbox and rekey use topics that begin with '$'.
//
// Names that are marked as deprecated exist for Parley's other packages. They keep working, and each says what
// a program uses in its place.
package unicast
