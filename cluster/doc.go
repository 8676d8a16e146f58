// Package cluster provides gossip-based cluster membership, failure detection and service discovery. It runs
// the SWIM protocol through hashicorp/memberlist, and needs no agent or central server.
//
// Use it alone if your program has its own transport. To send messages as well, add package
// [github.com/parley-mesh/parley/unicast], or use package [github.com/parley-mesh/parley], which sets up both.
//
// The main names are:
//
//   - [Start] and [Config] create a [Node].
//   - [Node.Bootstrap] joins a cluster, or creates one.
//   - [Node.Members] lists each [Member] with its status and tags.
//   - [Node.Events] reports when members join, change, leave or fail.
//   - [Node.SetTags] publishes key-value metadata about this node.
//   - [Node.Advertise] registers the address of a service.
//   - [Node.Lookup] returns the address of a service on a node, and [Node.WaitForNode] waits until it is
//     known.
//   - [Node.Providers] watches all nodes that offer a service.
//   - [ShareMap] replicates a map to every node.
//   - [OpenSecurity] enrolls the node in a secured cluster.
//   - [Node.Leave] leaves the cluster gracefully.
//
// This code uses membership only. Error handling is omitted; the package example has the complete code.
//
//	node, err := cluster.Start(cluster.Config{Name: "billing-1", Bind: "10.0.0.4:7946", Hidden: true})
//	defer node.Close()
//	err = node.Advertise("invoices", ":41234")
//	_, err = node.Bootstrap(ctx, "10.0.0.5:7946")
//
//	events := node.Events(ctx) // subscribe before listing, so that no change is missed
//	for _, m := range node.Members() {
//		fmt.Println(m.Name, m.Status)
//	}
//	go func() {
//		for e := range events {
//			fmt.Println(e.Member.Name, e.Type)
//		}
//	}()
//
//	err = node.WaitForNode(ctx, "billing-2", "invoices")
//	endpoint, err := node.Lookup("billing-2", "invoices") // tcp://10.0.0.5:41234
//
//	err = node.Leave(ctx)
//
// Other members receive a node's tags together with [EventJoined]. Its services can arrive later, in an
// [EventUpdated], so call [Node.WaitForNode] before the first [Node.Lookup]. Call
// [Node.Leave] on shutdown: after only [Node.Close], other members list the node as failed.
//
// # Joining a cluster
//
// A seed is the gossip address of a node to join through. Use Bootstrap unless you need one of the other
// behaviors:
//
//   - [Node.Bootstrap] is for services. It tries each seed once and succeeds even if none responds or the list
//     is empty. It keeps retrying in the background, so all nodes can use the same seeds and start in any
//     order.
//   - [Node.JoinWait] is for a node that must not run alone. It blocks until a seed responds.
//   - [Node.Join] is for short-lived tools. It tries once, and fails if no seed responds or the list is empty.
//   - [Node.RetryJoin] and [Config.RetryJoin] add seeds to try in the background, without blocking.
//
// Note that the Join method in package parley behaves like Bootstrap, not like [Node.Join].
//
// Set [Config.Cluster] if several clusters share hosts or address ranges. Otherwise, a node that retries a
// seed may find a different cluster at that address, and the two clusters merge.
//
// # Naming rules
//
// Node and cluster names consist of 1 to 63 ASCII letters, digits, dots, underscores and hyphens, and start
// with a letter or digit. An address such as "10.0.0.4:7946" is therefore not a valid name. Service names and
// tag keys follow the same rules, but may also contain slashes.
//
// Node names must be unique. Each run of a node, called an instance, has a random ID and an epoch that is
// higher than that of the previous run. A name refers to the live instance with the highest epoch. If a node
// crashes and restarts at a different address, it is therefore found there as soon as it has joined, and no failure
// is reported.
//
// A node cannot join while another node with its name responds and is not shutting down. It stops with
// [ErrNameTaken] before any member lists it. If two nodes with one name both have peers when they meet, the one that
// started later stops, unless it has replaced the other while that one was down or unreachable, as during a partition.
//
// # Members and failure detection
//
// A member is [Alive], [Left] or [Failed]. It is marked Failed when gossip declares it dead and a liveness
// check, a direct TCP probe from this node, also fails. Members that left stay in the list for an hour, and
// failed members for a day. Nodes keep trying to reconnect to both for a day, or after a restart until they
// have joined, so the cluster recovers from restarts and partitions automatically.
//
// The [Member] type covers both members and leaves, which are nodes that cannot accept inbound connections.
// Observers, which are short-lived clients, are never listed.
//
// Lookups and member lists are served from memory and never wait for the network. A lookup whose
// answer has not arrived yet returns [ErrNotFetched], and calls that take a context wait for it.
//
// # Service discovery
//
// [Node.Lookup] takes a node name and a full service name. It does not accept the short forms of "parley
// addr". A service name is one of these:
//
//   - The name that a node passed to [Node.Advertise], such as "invoices".
//   - "unicast-rep" or "unicast-pull" (unicast.ServiceRep and ServicePull): the node's Messenger, for other
//     Parley nodes.
//   - "rep/rep" or "pull/pull" (unicast.ServicePlainRep and ServicePlainPull): endpoints for mangos, nanomsg
//     and NNG programs, if the node has enabled them with unicast.PlainOn.
//   - "NAME/ROLE", such as "prices/pub": a named socket of package sp; see sp.ServiceName.
//
// The Services field of a [Member] lists the services that the node offers.
//
// # Sending messages
//
// Package [github.com/parley-mesh/parley/unicast] sends messages to nodes by name. Create its Messenger before
// joining, and shut it down before calling Leave:
//
//	mail, err := unicast.Listen(node, handler, unicast.Config{})
//	…
//	reply, err := mail.Request(ctx, "billing-2", "invoices.get", body)
//
// To send to all nodes, use package [github.com/parley-mesh/parley/broadcast].
//
// # NAT traversal and leaves
//
// Package unicast and the sockets of package sp connect to other nodes through their gossip port, so only that
// port has to be open; see [Node.DialService].
//
// A leaf is a node that cannot accept inbound connections, for example because it is behind NAT. When a node
// joins, the seed connects back to it. If that fails, a node with [Config.Security] becomes a leaf. It keeps
// connections open to two members, called its homes, and dials out to any node that requests a connection
// through them. See [Config.Leaf] and [Node.Reach].
//
// Each connection uses the best available route: directly to an address at which the node authenticates, by
// NAT hole punching between two leaves, or relayed through a third node.
//
// # Groups
//
// "@workers" refers to the nodes that called [Node.Enter] with that name, and "@role=web" to the nodes with
// that tag. [Node.GroupMembers] lists them, and package unicast load-balances messages across them.
//
// # Shared state
//
// [ShareMap] gives every node a copy of a last-writer-wins map. [Node.Share] replicates a custom CRDT.
//
// # Security
//
// By default, any host that can reach the gossip port can join and claim any name. [Config.Key] encrypts
// gossip and excludes hosts that lack the key. Packets use AES-GCM and streams use TLS 1.3; memberlist's own
// encryption is not used.
//
// [Config.Security] adds certificates; [OpenSecurity] creates its value from an invitation. Each node then
// signs its address, tags, services and leave announcement. Gossip about failures is unsigned, but the
// liveness check authenticates the member. An attacker who has only the gossip key cannot take over a live
// node's name, address, services or membership. The attacker can still make a dead node appear alive, trigger
// liveness checks, delay a node's updates until the next full state exchange, and flood the gossip channel.
//
// # Concurrency
//
// All methods of Node are safe for concurrent use, and member lists are returned as copies. Calls that fail because the
// node has stopped return an error that matches [ErrClosed] and net.ErrClosed.
//
// # Reading the source
//
// Within the library, only this package and its internal packages import hashicorp/memberlist. Start with the
// list of a Node's parts in node_parts.go, and continue with internal/roster and gossip_memberlist.go.
package cluster
