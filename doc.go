// Package parley runs one node of a Parley cluster inside a Go program.
//
// Nodes find each other by gossip and send to each other directly, by name.
// Every call reports what became of its message.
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
// Another node calls it so:
//
//	greeting, err := parley.Ask[string](ctx, node, "alice", "greet", "Bob")
//
// [Start] opens all parts of the node, and [Node.Run] joins the cluster. Run
// ends the node in order on SIGTERM or SIGINT, when its context ends, and when
// a later instance takes the name. A program with a life cycle of its own calls
// [Node.Join] and [Node.Shutdown] instead.
//
// # Messages
//
// Ordinary services need only this package. Its calls carry Go values as JSON:
//
//   - [Ask] and [Handle]: a request and its reply.
//   - [Send], [Push], [Broadcast] and, through the outbox, [Put]: messages for [Receive].
//   - [Result]: the reply to a job that was put with PutOptions.Result.
//   - [Publish] and [Subscribe]: topics.
//
// [Config.Intercept] sees all outgoing calls, for traces and metrics.
//
// # Groups
//
// After [Node.Enter], a node gets its share of the messages for "@name": any that
// it is free for, or with [Owner] those of its keys. [Node.Watch] yields the members
// after each change, as a [Group] that tells the owners of each key.
//
// # Connections
//
// [Node.Listen] and [Node.Dial] give a net.Listener and a net.Conn by the name of a node
// or group, for net/http, gRPC or raft. [Node.HTTPClient] makes requests over them.
//
// # Shared state
//
// [ShareMap] gives every node a copy of a map, such as feature flags. With [ShareMapWith] its
// keys expire, or go with their node. [Node.Share] shares a state that merges in its own way.
//
// # Packages
//
// The parts of a [Node] are its fields:
//
//   - Cluster, [github.com/parley-mesh/parley/cluster]: members, tags, services, events.
//   - Mail, [github.com/parley-mesh/parley/unicast]: send, request, push and
//     stream to one node; routing by topic, middleware, outcomes and error codes.
//   - Broadcast, [github.com/parley-mesh/parley/broadcast]: one message to all nodes.
//   - Topics, [github.com/parley-mesh/parley/pubsub]: publish to the subscribers of a topic.
//   - Net, [github.com/parley-mesh/parley/netconn]: connections and listeners by name.
//   - Outbox and Inbox, [github.com/parley-mesh/parley/outbox]: messages on
//     disk, for nodes that may be down.
//   - Keys, [github.com/parley-mesh/parley/rekey]: rotation of gossip keys.
//   - Status, [github.com/parley-mesh/parley/status]: the report that "parley doctor" asks for.
//
// Beside them:
//
//   - [github.com/parley-mesh/parley/parleytest]: a cluster in memory for your
//     tests, with nodes to kill and links to cut.
//   - [github.com/parley-mesh/parley/sp]: SP sockets by name or address, for
//     worker pools, publish and subscribe, surveys, and peers that use NNG.
//   - [github.com/parley-mesh/parley/metrics]: a node's figures for Prometheus.
//   - [github.com/parley-mesh/parley/identity]: certificates, revocation, policies.
//   - [github.com/parley-mesh/parley/codec]: codecs for bodies, and the wire formats.
//   - [github.com/parley-mesh/parley/cmd/parley]: the agent and the command line.
package parley
