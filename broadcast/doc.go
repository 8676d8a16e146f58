// Package broadcast sends a message to every node in a cluster, either reliably with acknowledgments or
// best-effort. Package [github.com/parley-mesh/parley] sets it up for you, as Node.Broadcast.
//
// The main names are:
//
//   - [Open] creates a [Broadcaster] for a node.
//   - [Broadcaster.Reliable] sends to every live member and waits for their handlers.
//   - [Broadcaster.To] does the same for the members of a group.
//   - [Broadcaster.BestEffort] queues a small message for all nodes, and does not wait.
//   - [Receipt] reports the result for each member.
//   - [PartialError] lists the members that failed.
//   - [Handler] handles each incoming [Message].
//   - [Broadcaster.Flush] and [Broadcaster.Close] shut down.
//
// This code sets up a node and sends both kinds of broadcast. Error handling is omitted.
//
//	node, err := cluster.Start(cluster.Config{Name: "billing-1"})
//	mail, err := unicast.Listen(node, mux, unicast.Config{})
//	all, err := broadcast.Open(node, mail, broadcast.HandlerFunc(
//		func(ctx context.Context, m broadcast.Message) error {
//			log.Printf("broadcast from %s: %q", m.From, m.Body)
//			return nil
//		}), broadcast.Config{})
//	defer all.Close()
//	_, err = node.Bootstrap(ctx, seeds...)
//
//	err = all.BestEffort("cache.flush", []byte("users"))  // small and unacknowledged
//	receipt, err := all.Reliable(ctx, "config.new", body) // nil if no member missed it
//
// # Reliable broadcasts
//
// [Broadcaster.Reliable] sends the message to each live member, and returns when each has responded or failed. The
// [Receipt] lists the result for each of them, as well as the members that were down. It uses the Messenger if both
// nodes have one, and otherwise the gossip port, so a program needs only this package and package cluster.
//
// # Best-effort broadcasts
//
// [Broadcaster.BestEffort] is for hints such as cache invalidation. It sends the message to each member in the
// background, and homes forward it to their leaves. A leaf or an observer hands the message to one member, which does
// the same. Each node handles it at most once, in no particular order.
//
// A node can send up to 10,000 messages per second, or 200,000 divided by the number of nodes if that is less.
// A call that exceeds the limit, or what the node's network can carry, fails and queues nothing.
//
// Members keep the messages of the last two minutes, up to 8 MiB. A node fetches from them what it lacks, for example
// because it was cut off or the sender has crashed. It counts the rest, and reports their number to [Config.OnLagged].
// A node neither receives nor counts messages that were sent before its Broadcaster was opened.
//
// In a secured cluster, a message that is more than seven minutes old by the receiver's clock is rejected as a
// replay. Broadcasts from a node whose clock is more than five minutes behind may therefore be dropped.
// Receivers log this and count it in Stats.Old.
//
// # Receiving
//
// Both kinds of broadcast go to the same [Handler], on a single goroutine. Each sender has one queue for each kind,
// and the queues are served in turn. A node does not receive its own broadcasts, unless it is a member of the group
// passed to To. After a sender restarts, a node drops late reliable messages from the old instance once it has received
// one from the new instance.
//
// The queues of each kind hold 16,384 messages and 8 MiB, or four messages of the maximum size if that is larger.
// When they are full, the longest queue gives way:
//
//   - Best-effort messages are dropped, counted, and reported to [Config.OnLagged].
//   - Up to 256 reliable messages wait for space, and any more are rejected as busy.
//
// A reliable message that is still queued when its sender's deadline passes is rejected without being handled.
package broadcast
