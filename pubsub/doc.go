// Package pubsub provides brokerless publish/subscribe messaging. Any node can publish a message on a topic, and the
// message is sent directly to the nodes that subscribe to that topic.
//
// The main names are:
//   - [Topics] publishes and subscribes for one node. A parley.Node has one in its Topics field; otherwise call [Open].
//   - [Topics.Subscribe] calls a [Handler] for each [Message] that matches a pattern.
//   - [Subscription.Known] waits until all publishers know of a subscription.
//   - [Topics.Publish] sends a message and returns a [Receipt] that describes its recipients.
//   - [Acked] waits for the subscribers' handlers, and [Keep] retains a message for future subscribers.
//   - [Group] creates a queue group, which load-balances messages across its members.
//   - [OnLagged] reports the messages that a subscriber missed.
//   - [Subscription.Drain] and [Topics.Drain] shut down gracefully.
//
// For example:
//
//	sub, err := node.Topics.Subscribe("orders.*", func(ctx context.Context, m pubsub.Message) error { … })
//	err = sub.Known(ctx) // all publishers now send to this subscription
//
//	receipt, err := other.Topics.Publish(ctx, "orders.new", body)
//
// # Patterns
//
// Patterns have the same syntax as in unicast.Mux. A trailing star matches the rest of a topic, so "orders.*" matches
// "orders.eu.new". Any other star matches one dot-separated token, as in "orders.*.new".
//
// # Delivery guarantees
//
// A publisher sends one copy of a message to each subscribing node, and the subscriptions on that node share the copy.
// A subscription receives each publisher's messages in order and at most once. A broken connection does not lose
// messages. Messages are dropped when a queue is full or a node is marked as failed, and [OnLagged] tells the
// subscriber how many it missed.
//
// Queues are kept in memory. If a publisher crashes, the messages that it had not sent are lost without a report. If
// a publisher restarts, a message from its old instance that arrives after one from the new instance is dropped and
// reported as missed.
//
// A slow link or handler applies backpressure to the publisher. [Topics.Publish] describes when a publisher stops
// waiting for a receiver.
//
// Each [Group] receives one additional copy, which goes to an available member. Group messages are unordered.
//
// # Access control
//
// In a secured cluster, the subscriber's policy must grant the publisher the kind "publish" on the topic, and the
// publisher's policy must grant the subscriber the kind "subscribe".
//
// # How publishers discover subscribers
//
// A node's interest is the set of patterns that it subscribes to, together with a revision number. The node's gossip
// metadata indicates only that it has subscriptions; see [Service]. A publisher fetches the interest of each such
// member, which also registers the publisher with that member. The member then notifies the publisher of each new
// revision, and the publisher fetches the changes. A subscription change therefore costs two RPCs per publisher and no
// gossip. In a cluster of up to 16 members with no leaves, a publisher registers with every member.
//
// Gossip cannot confirm that all publishers have learned of a new subscriber. Publishers therefore also register with
// up to six rendezvous nodes, which every node derives from its member list. The first call to [Subscription.Known] on a
// node contacts the rendezvous nodes. They return the registered publishers, and report the subscriber to publishers that
// register later. If nearly all rendezvous nodes have just failed, have just joined or do not run this package, the node
// contacts all members instead.
//
// Leaves do not gossip, and need the rendezvous nodes only while some node is opaque (see below). In a cluster with
// leaves, every node reports its patterns and published topics to the homes, which match publishers with subscribers. A
// leaf therefore connects only to matching nodes, and is notified only of the changes that match its topics. The first
// message on a topic waits one round trip for the homes' answer. A node that has not reported its topics is opaque, and
// counts as matching every topic. In a large fleet, a publishing leaf confirms a new subscription with a second fetch,
// so the subscriber does not have to connect to it.
//
// An observer cannot receive notifications, so it caches fetched interest for four round trips, but at least 1 s and at
// most 10 s. Known waits for that cache to expire.
package pubsub
