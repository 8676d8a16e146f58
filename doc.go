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
// [Start] opens all parts of the node. [Node.Run] joins the cluster, and ends the node
// in order on SIGTERM or SIGINT, or when its context ends.
//
// # Joining
//
// On one machine, set [Config.Seeds]. On several, set [Config.Invitation], [Config.DataDir] and
// [Config.Bind]: the invitation brings the seeds, and a certificate that renews itself.
// Then take the first call that fits:
//
//   - [Node.Run], in a service.
//   - [Node.Join] and later [Node.Shutdown], in a program with a life cycle of its own.
//   - [cluster.Node.Bootstrap], the same as Join for a program that embeds package cluster alone.
//   - [cluster.Node.JoinWait], if the node must not begin alone. It waits until a seed answers.
//   - [cluster.Node.Join], in a tool that should fail at once if no seed answers.
//   - [cluster.Node.RetryJoin], to add seeds without waiting.
//
// The first three also succeed if no seed answers, and keep trying in the background.
// So all nodes can have the same seeds, and start in any order.
//
// # Messages
//
// Ordinary services need only this package. Its calls carry Go values as JSON:
//
//   - [Ask] and [Handle]: a request and its reply.
//   - [Send] and [Receive]: a message whose sender waits until it is handled. [Push] does not wait.
//   - [Broadcast]: the same for all other nodes, with a receipt.
//   - [Put]: a job that waits on disk until it is handled. [Result] returns its reply.
//   - [Publish] and [Subscribe]: a message for whoever has subscribed to its topic.
//   - [Stream]: messages in both directions, with flow control.
//
// A failed Ask or Send returns an [*Error] with an [Outcome]. After [NotDelivered] it is safe to send again.
// After [Unknown] the handler may have run; a [Key] makes the retry safe.
//
// [Config.Intercept] sees all outgoing calls, for traces and metrics.
//
// # Groups
//
// After [Node.Enter], a node gets its share of the messages for "@name": any that
// it is free for, or with [Owner] those of its keys. [Node.Watch] yields the group's nodes
// after each change, as a [Group] that tells the owners of each key.
//
// [InGroup] is unrelated. It makes subscriptions share the messages of a topic.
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
// # Package cluster alone
//
// A program that wants only the member list starts a [cluster.Node]. To send by name as well,
// it adds a [unicast.Messenger]. The example "ClusterAlone" has these steps with their errors:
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
// The packages below are meant for users, and their API keeps working in later releases.
// Those in test, examples, bench and deploy are not. Names that are marked Deprecated keep working too,
// but are mostly there for Parley's own packages.
//
// Many types of this package are aliases, whose fields and methods are documented at their origin:
// see [unicast.Mux], [unicast.Message], [unicast.Error], [cluster.Map] and [outbox.Options].
//
// The parts of a [Node] are its fields. They have the rarer calls, and take bytes in place of Go values:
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
