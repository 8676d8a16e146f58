// Package pubsub sends a message from any node to all subscribers of its topic, without a broker.
//
//	sub, err := node.Topics.Subscribe("orders.*", func(ctx context.Context, m pubsub.Message) error { … })
//	err = sub.Known(ctx) // all publishers now send to it
//
//	receipt, err := other.Topics.Publish(ctx, "orders.new", body)
//
// # Patterns
//
// The grammar is that of unicast.Mux. A final star matches the rest of a topic, so "orders.*" matches
// "orders.eu.new". Any other star matches one token between dots, as in "orders.*.new".
//
// # Delivery
//
// A publisher sends one copy to each interested node, whose subscriptions share it. A subscription gets
// a publisher's messages in order and at most once. A broken connection loses nothing. Messages are dropped
// when a queue is full or a node is listed as failed, and [OnLagged] tells the subscriber how many.
// Queues are in memory: what a crashed publisher had not sent is lost without a report. What it had sent
// is dropped and reported if it arrives after a message of its next instance.
//
// A slow link slows its publisher; a slow handler does not. [Topics.Publish] says when it stops waiting for a node.
//
// Each [Group] gets one more copy, at a member that is free. Those copies have no order.
//
// # Interest
//
// A node's interest is the set of its patterns, with a revision. Its metadata says only that it has one; see
// [Service]. A node that publishes fetches the interest of those members, which registers it there. They notify
// it of new revisions, and it fetches the changes. So a change costs two calls for each publisher, and no gossip.
// In a cluster of up to 16 members without leaves, a publisher registers with all.
//
// Gossip cannot tell when all publishers have heard of a new subscriber. Therefore publishers also register with
// up to six witnesses, which each node derives from its member list. The first [Subscription.Known] of a node
// calls the witnesses. They name the publishers, and name the subscriber to those that register later.
// If nearly all witnesses have just failed, appeared or lack this package, a node calls all members instead.
// Leaves are no witnesses, so that also happens where only one node is no leaf. Otherwise a leaf that neither
// subscribes nor publishes gets no call.
//
// An observer cannot be notified. It uses fetched interest for a second, or for four round trips if that
// is longer. Known waits that out.
//
// # Policy
//
// In a secured cluster the subscriber's policy must allow the publisher the kind "publish" on the topic.
// The publisher's policy must allow the subscriber the kind "subscribe" on it.
package pubsub
