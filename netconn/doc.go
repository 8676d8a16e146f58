// Package netconn gives a [net.Conn] and a [net.Listener] by the name of a node or a group. So net/http, gRPC or
// hashicorp/raft run between nodes unchanged, with the cluster's certificates, policies, relays and leaves.
// A parley.Node has a [Network]:
//
//	ln, err := node.Listen("http")
//	go http.Serve(ln, handler)
//
//	conn, err := node.Dial(ctx, "node2", "http")
//	resp, err := node.HTTPClient().Get("http://~api/orders") // a member of the group @api
//
// Each [Conn] is a TCP connection of its own through the other node's gossip port. With identities it carries TLS
// from end to end, and both ends know the other's name. The "dial" rules of the listener's policy specify who may
// connect to a listener, and the "offer" rules of the dialer's policy specify which nodes may provide it.
//
// Listeners are not advertised: one can be dialed as soon as Listen returns. To let dialers find the nodes that have
// it, have those enter a group.
package netconn
