// Package cluster tracks the members of a gossip cluster and the services that each offers.
// A [Node] is one member. Most programs start it through package parley, which adds messaging.
//
//	node, err := cluster.Start(cluster.Config{Name: "billing-1", Bind: "10.0.0.4:7946", Hidden: true})
//	if err != nil {
//		return err
//	}
//	defer node.Close()
//	if err := node.Advertise("invoices", ":41234"); err != nil {
//		return err
//	}
//	if _, err := node.Bootstrap(ctx, "10.0.0.5:7946"); err != nil {
//		return err
//	}
//	where, err := node.Lookup("billing-2", "invoices") // tcp://10.0.0.5:41234
//	…
//	return node.Leave(ctx)
//
// Advertise before joining, so that members see the node together with its services. End with [Node.Leave]:
// after [Node.Close] alone, the members list the node as failed.
//
// # Joining
//
//   - [Node.Bootstrap] suits a service. It tries the seeds, founds the cluster if none runs, and retries in the background.
//   - [Node.JoinWait] suits a node that must not begin alone. It tries until a seed answers.
//   - [Node.Join] suits a short-lived tool. It tries once, and fails if no seed answers.
//   - [Node.RetryJoin] adds seeds, and does not wait.
//
// # Sending
//
// Package [github.com/parley-mesh/parley/unicast] sends to the members of a Node by name. Open it before the join,
// and shut it down before Leave:
//
//	mail, err := unicast.Listen(node, handler, unicast.Config{})
//	…
//	reply, err := mail.Request(ctx, "billing-2", "invoices.get", body)
//
// # Names, instances and epochs
//
// An instance is one run of a node. It has a random number, and an epoch that is higher than that of the run before.
// A name stands for its live instance with the highest epoch. A node that is killed and restarts at another address
// is therefore found there at once, and no failure is reported.
//
// The same rule decides between two running nodes with one name. The newer node stays, and the older one
// stops with [ErrNameTaken].
//
// # Members
//
// [Node.Members] lists the members, and [Node.Events] yields their joins, changes, leaves and failures.
// [Node.SetTags] and [Node.Advertise] tell them about this node.
//
// A member is [Alive], [Left] or [Failed]. Left members are listed for an hour, and failed ones for a day. Both are
// dialled for a day, so restarts and partitions heal automatically. Observers are short-lived clients that no node lists.
//
// A member fails when gossip gives it up and it also fails a liveness check, a probe over TCP from this node.
// Lookups and lists are answered from memory, and never wait for the network; see [Config.FetchOnDemand].
//
// Set [Config.Cluster] where clusters share hosts or address ranges. Otherwise a node that retries a seed may
// find another cluster at that address, and the two clusters merge.
//
// # One port, and leaves
//
// Package unicast and the sockets of package sp reach other nodes through their gossip port; see [Node.DialService].
// At its join a node has the seed dial back. If that fails, a node with [Config.Security] becomes a leaf: it keeps
// connections to two other members, its homes, and dials whoever asks for it there. See [Config.Leaf] and [Node.Reach].
// Each connection takes the best way: an address that proves the node, through both routers of two leaves, or a third node.
//
// # Groups
//
// "@workers" stands for the nodes that called [Node.Enter] with that name, and "@role=web" for the nodes with that
// tag. [Node.GroupMembers] lists them, and package unicast gives a message to one that is free.
//
// # Shared state
//
// [ShareMap] gives every node a copy of a map. [Node.Share] shares a state that merges in its own way.
//
// # Security
//
// [OpenSecurity] turns an invitation into a value for [Config.Security].
//
// Without a key, any host that reaches the gossip port can join and claim any name. [Config.Key] encrypts gossip
// and keeps out hosts without the key. Packets use AES-GCM and streams TLS 1.3; memberlist's encryption is not used.
//
// With [Config.Security], each node also signs its address, tags, services and goodbye. Gossip about failures is
// unsigned, but the liveness check authenticates the member. A holder of the gossip
// key cannot take a live node's name, address, services or membership. It can still make a dead node look alive,
// provoke liveness checks, slow a node's updates to the pace of state exchanges, and flood the gossip.
//
// # Concurrency
//
// All methods of Node are safe for concurrent use and return copies. Once the node has stopped, their errors match
// [ErrClosed] and net.ErrClosed.
//
// # For sibling packages
//
// Names that are marked as deprecated exist for Parley's other packages. They keep working, and each says what
// a program uses in its place.
//
// No other package imports hashicorp/memberlist. To read the source, begin with the parts of a Node in node.go. Go on
// with memberlist.go, publisher.go and liveness.go, and for leaves with reachability.go.
package cluster
