// Package sp provides SP sockets: one type for each role, with contexts, limits and names in a
// cluster. The wire format is plain SP, so any NNG, nanomsg or mangos program can be the peer.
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
// # Roles
//
//   - A [Requester] sends each request to one [Replier].
//   - A [Pusher] sends each one-way message to one [Puller].
//   - A [Publisher] sends each message to every [Subscriber].
//   - A [Surveyor] asks every [Respondent] and names the missing answers.
//   - A [Bus] and a [Star] send to all their peers, a [Pair] to its only one, a [Peer] to any.
//   - A [Bridge] forwards between two sockets of opposite roles.
//
// Each role embeds a [Socket], which has Listen, Dial, Offer, Follow, Peers and Stats, and
// redials lost connections. Unlisten, Hangup, Withdraw and Unfollow undo the first four.
//
// NewX returns a role without connections. In the first four patterns, the side that serves also
// has ListenX, and the other side FollowX.
//
// [RequestConn] and [PushConn] are single connections instead. Their owner redials, since only the
// owner knows whether the peer is still at that address.
//
// # Names
//
// A socket offers a name in a [Directory], such as a cluster, and other sockets follow it:
//
//	_, err = rep.Offer(node, "shout")
//	req, err := sp.FollowRequester(node, "shout", sp.Config{})
//
// The follower connects to all providers of the name as they join, move, leave and fail.
//
// # Addresses
//
// An address is tcp://host:port, or tls+tcp://host:port with [Config].TLS. The host is an IPv4
// address, an IPv6 address in brackets or a host name. A listener also takes * or no host for
// all interfaces, and port 0 for a free port. tcp4 and tcp6 select one IP version.
//
// Imported mangos transports work too: inproc, ipc (package sp/ipc), ws and wss (package
// sp/ws). They have the limits on messages, queues and connections, but none on handshakes.
//
// Plain mangos sockets get this package's transport from [RegisterTransport], and names such as
// parley://prices from [RegisterNames].
//
// # Sending
//
// The caller may reuse a body when Request or Send returns. A message counts as written when
// the kernel has accepted all of it. That separates [ErrNotSent] from [ErrConnectionLost].
//
// A Requester or Pusher chooses a connection by [Config].Balance. While there is none, or all
// are full, callers wait in line until their context ends. An unwritten message moves to
// another connection, ahead of newer ones. A written request is sent again only if it is
// [Idempotent]. With [Config].Handling on the Repliers, a request goes to one that is free.
//
// A send to all peers never waits: it skips the peers whose queue is full, and counts that.
//
// Shutdown writes the queued messages first and reports the rest in a [DrainError]. Close
// counts them in Stats.SendLost.
//
// # Receiving
//
// A handler runs on the goroutine that reads its connection: a Puller's always, a Replier's
// while it is quick. So small messages cost no hand-over and no allocation, and a slow handler
// slows only its own peer. The body is valid until the handler returns; [Inbound.Take] keeps
// it. A handler's panic is recovered, logged and counted.
//
// The other roles have Recv. Messages wait for it within Config.QueueBytes for each connection
// and Config.TotalBytes in all. Beyond that the connection is not read.
//
// # Authentication
//
// With [Config].Identity every connection uses TLS 1.3 and both nodes prove their names.
// Sockets that offer or follow a name use the identity of their Directory, unless
// [Config].Plain is set. A provider must then be the node that offers the name. The node's
// policy decides which peers may connect; see package identity.
//
// [Config].Identify authenticates peers by rules of your own. A listener completes the
// handshake only after it has accepted the peer, so a rejected dial fails.
//
// # Limits
//
// [Config] bounds all memory that a peer can make this process hold. Each limit that is hit is
// counted in [Stats] and logged, at most once a second for each kind. On Linux a host that
// vanishes is noticed after 30 to 40 seconds. A peer that only stops reading does not count as
// vanished.
//
// # Extending
//
// The roles accept every scheme in mangos' registry, so a transport of your own is a
// mangos.Transport. A pattern of your own is a mangos.ProtocolBase on parley+tcp:// or
// parley:// addresses. The examples Transport and Pattern implement one of each and list the
// rules that mangos does not document.
//
// # For sibling packages
//
// Names that are marked as deprecated exist for Parley's other packages. They keep working, and each says what
// a program uses in its place.
package sp
