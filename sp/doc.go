// Package sp provides sockets for the Scalability Protocols (SP), the messaging patterns of nanomsg, NNG and mangos. It
// adds contexts, memory limits, mTLS and service discovery by name. The wire format is standard SP, so the peer can be
// any NNG, nanomsg or mangos program.
//
// Each SP role has its own type:
//   - A [Requester] sends each request to one [Replier].
//   - A [Pusher] sends each one-way message to one [Puller].
//   - A [Publisher] sends each message to every [Subscriber].
//   - A [Surveyor] sends a question to every [Respondent], and reports which ones did not answer.
//   - A [Bus] and a [Star] send to all their peers, a [Pair] to its only peer, and a [Peer] to any of its peers.
//   - A [Bridge] forwards messages between two sockets of opposite roles.
//
// The roles embed a [Socket], which manages their connections, and are configured by a [Config]. For example:
//
//	rep, err := sp.ListenReplier("tcp://127.0.0.1:0",
//		func(ctx context.Context, in sp.Inbound) []byte { return bytes.ToUpper(in.Body) },
//		sp.Config{})
//	defer rep.Close()
//	req, err := sp.NewRequester(sp.Config{})
//	defer req.Close()
//	err = req.Dial(rep.URL())
//	reply, err := req.Request(ctx, []byte("hello"))
//
// # Relationship to mangos
//
// This package is not a wrapper around mangos. All of the roles, and the TCP and TLS transports, are Parley's own
// implementation of SP, and so messages between Parley nodes never pass through mangos. Parley has its own implementation
// because mangos cannot report whether a message was written, and limits its queues by message count instead of by bytes
// per connection.
//
// The package uses mangos (go.nanomsg.org/mangos/v3) for the following:
//   - The inproc, ipc, ws and wss transports, and any custom transport, are mangos transports. Parley's roles run on top
//     of them.
//   - [RegisterTransport] and [RegisterNames] let ordinary mangos sockets use Parley's TCP and TLS transports and dial by
//     service name. Such sockets still use mangos' implementation of the patterns.
//   - [Socket.Mangos] exposes connection events through mangos' pipe event hook.
//
// # Creating and connecting sockets
//
// Each NewX function returns a socket with no connections. For the request, push, publish and survey patterns, the
// serving side also has a ListenX constructor, and the other side has a FollowX constructor.
//
// [Socket] provides Listen, Dial, Offer and Follow, which are reversed by Unlisten, Hangup, Withdraw and Unfollow. It
// reconnects automatically when a dialed connection is lost, and reports its state through Peers and Stats.
//
// [RequestConn] and [PushConn] represent single connections and do not reconnect. Their owner must redial, because only
// the owner knows whether the peer is still at the same address.
//
// # Service discovery
//
// A socket offers a name on a cluster node, its [Directory], and other sockets follow that name:
//
//	_, err = rep.Offer(node, "shout")
//	req, err := sp.FollowRequester(node, "shout", sp.Config{})
//
// The follower stays connected to all providers of the name as they join, move, leave and fail.
//
// # Addresses
//
// An address has the form tcp://host:port, or tls+tcp://host:port with [Config].TLS. The host is an IPv4 address, an
// IPv6 address in brackets, or a host name. A listener also accepts * or an empty host for all interfaces, and port 0
// for a free port. The schemes tcp4 and tcp6 select one IP version.
//
// Any imported mangos transport also works: inproc, ipc (package sp/ipc), and ws and wss (package sp/ws). The limits on
// messages, queues and connections apply to these transports, but the limits on handshakes do not.
//
// # Sending
//
// The caller may reuse a body once Request or Send returns. A message counts as written when the kernel has accepted all
// of it. A failure before that point is reported as [ErrNotSent], and a failure after it as [ErrConnectionLost].
//
// A Requester or Pusher load-balances across its connections according to [Config].Balance. While there is no
// connection, or all connections are full, callers block in arrival order until their context is done. If a connection
// fails, its unwritten messages move to another connection, ahead of newer messages. A written request is resent only if
// it is [Idempotent]. If the Repliers set [Config].Handling, each request goes to a Replier that has a free handler.
//
// Sending to all peers never blocks. Peers whose queues are full are skipped, and the skips are counted.
//
// Shutdown writes queued messages before closing, and reports any that remain in a [DrainError]. Close discards them and
// counts them in Stats.SendLost.
//
// # Receiving
//
// A Puller's handler runs on the goroutine that reads the connection, so a slow one delays only its own peer. A Replier's
// handlers run concurrently, and one that waits delays no other request. The body is valid until the handler returns;
// call [Inbound.Take] to retain it. A panic in a handler is recovered, logged and counted.
//
// The other receiving roles have a Recv method. Incoming messages are buffered up to Config.QueueBytes per connection
// and Config.TotalBytes in total. At either limit, the socket stops reading the connection, which applies backpressure.
//
// # Authentication
//
// With [Config].Identity, every connection uses mutual TLS 1.3, which authenticates the names of both nodes. Sockets
// that offer or follow a name use the identity of their Directory unless [Config].Plain is set. A provider must then
// authenticate as the node that offers the name. The node's policy determines which peers may connect; see package
// identity.
//
// Use [Config].Identify for custom authentication. A listener completes the handshake only after it has accepted the
// peer, so a rejected peer's dial fails.
//
// # Limits
//
// [Config] limits all memory that a peer can cause this process to hold. Whenever a limit is reached, the event is
// counted in [Stats] and logged, at most once per second for each kind. On Linux, an unreachable host is detected after
// 30 to 40 seconds. A peer that merely stops reading is not considered unreachable.
//
// # Custom transports and patterns
//
// The roles accept every scheme in mangos' registry, so a custom transport is a mangos.Transport. A custom pattern is a
// mangos.ProtocolBase that uses parley+tcp:// or parley:// addresses. The Transport and Pattern examples implement one
// of each, and list the rules that mangos does not document.
package sp
