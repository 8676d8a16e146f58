package parley

import (
	"context"
	"iter"
)

// Enter makes the node a member of group, so that it gets its share of the
// messages sent to "@" and that name. Wrap the handler in [Limit] to say
// how many it handles at once; without a limit the node always counts as free.
//
// Call Enter before [Node.Run] to be a member from the moment of joining.
// The errors are those of cluster.Node.Enter.
func (n *Node) Enter(group string) error { return n.Cluster.Enter(group) }

// Exit leaves group and waits until the handlers of its messages have returned.
// New messages go to other members at once, even from senders that have not
// heard of the change.
//
// If ctx ends first, the node has still left, and the handlers run on.
// [Node.Shutdown] needs no Exit before it.
func (n *Node) Exit(ctx context.Context, group string) error {
	if err := n.Cluster.Exit(group); err != nil {
		return err
	}
	return n.Mail.DrainGroup(ctx, group)
}

// Group returns the present members of a group, given as "cache", "@cache" or "@role=web". It does not wait, and is
// cheap enough to call for each key. [github.com/parley-mesh/parley/unicast.Group] has the methods of the result.
func (n *Node) Group(group string) Group { return n.Mail.Group(group) }

// Watch yields the present members of a group, and again whenever one comes, goes or restarts, until ctx ends or
// the node stops. A slow reader skips some values, but always gets the latest. The values never change, so the
// previous one still tells who owned a key. n.Mail.Watch has the details.
func (n *Node) Watch(ctx context.Context, group string) iter.Seq[Group] {
	return n.Mail.Watch(ctx, group)
}
