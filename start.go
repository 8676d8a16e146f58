package parley

import (
	"errors"
	"io/fs"
	"path/filepath"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/rekey"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

// Part identifies the component of a node that failed in a [StartError].
type Part string

// The components of a node, in the order in which they start.
const (
	PartConfig    Part = "configuration"
	PartCluster   Part = "gossip"
	PartMail      Part = "mailbox"
	PartBroadcast Part = "broadcasts"
	PartTopics    Part = "topics"
	PartNet       Part = "connections"
	PartKeys      Part = "gossip keys"
	PartInbox     Part = "inbox"
	PartOutbox    Part = "outbox"
	PartStatus    Part = "status"
)

// StartError is the error type returned by [Start]. It wraps the error of the component that failed.
type StartError struct {
	Part Part
	Err  error
}

func (e *StartError) Error() string { return "parley: start: " + string(e.Part) + ": " + e.Err.Error() }
func (e *StartError) Unwrap() error { return e.Err }

// Start creates a node and opens its ports and files. The node is not visible to other nodes until [Node.Run]
// or [Node.Join] is called, so handlers can safely use variables that are assigned in between, such as the
// node itself.
//
// If Start fails, it returns a [*StartError] and leaves nothing open.
func Start(cfg Config) (*Node, error) {
	n := &Node{cfg: cfg, shutdown: newAsyncOnce(), close: newAsyncOnce()}
	friend.Own(&n.nodeFriend).n = n
	n.logQueue = n.cfg.queueLogs()
	defer n.logQueue.Flush() // so that warnings are written even if the program exits next
	for _, step := range []struct {
		part Part
		open func() error
	}{
		{PartConfig, n.cfg.complete},
		{PartCluster, n.openCluster},
		{PartMail, n.openMail},
		{PartBroadcast, n.openBroadcast},
		{PartTopics, n.openTopics},
		{PartNet, n.openNet},
		{PartKeys, n.openKeys},
		{PartInbox, n.openInbox},
		{PartOutbox, n.openOutbox},
		{PartStatus, n.openStatus},
	} {
		if err := step.open(); err != nil {
			_ = n.Close() // err is more useful than any error from Close
			return nil, &StartError{Part: step.part, Err: err}
		}
	}
	if started := friend.Own(&cfg.configFriend).OnStart; started != nil {
		started(n)
	}
	return n, nil
}

func (n *Node) openCluster() (err error) {
	n.Cluster, err = cluster.Start(n.cfg.Cluster)
	return err
}

func (n *Node) openMail() (err error) {
	h := n.cfg.Handler
	if h == nil && !n.cfg.Cluster.Observer {
		h = unicast.NewMux() // pings and key rotation need a Messenger that listens
	}
	n.Mail, err = unicast.Listen(n.Cluster, h, n.cfg.Mail)
	if err == nil {
		friend.Of(n.Cluster).UseBudget(friend.Of(n.Mail).Budget())
	}
	return err
}

func (n *Node) openBroadcast() (err error) {
	h := n.cfg.BroadcastHandler
	if h == nil && n.cfg.Handler != nil {
		h = n.broadcastsTo(n.cfg.Handler)
	}
	n.Broadcast, err = broadcast.Open(n.Cluster, n.Mail, h, n.cfg.Broadcast)
	return err
}

func (n *Node) openTopics() (err error) {
	n.Topics, err = pubsub.Open(n.Cluster, n.Mail, n.cfg.Topics)
	return err
}

func (n *Node) openNet() (err error) {
	n.Net, err = netconn.Open(n.Cluster, n.Mail, n.cfg.Net)
	return err
}

func (n *Node) openKeys() (err error) {
	if c := &n.cfg.Cluster; c.Security != nil && !c.Observer {
		n.keys, err = rekey.Open(friend.Of(n.Cluster), friend.Of(n.Mail), c.Security.Keys, n.cfg.Logger.With("node", n.Name()))
	}
	return err
}

func (n *Node) openInbox() (err error) {
	h := n.cfg.InboxHandler
	if h == nil && n.cfg.Handler != nil {
		h = n.inboxTo(n.cfg.Handler)
		n.cfg.Inbox.Concurrent = true
	}
	if h == nil {
		return nil
	}
	dir := n.dataPath("inbox")
	n.Inbox, err = outbox.OpenInbox(dir, n.Mail, n.Cluster, h, n.cfg.Inbox)
	if _, file := errors.AsType[*fs.PathError](err); file && dir == "" { // for example, on a read-only file system
		n.cfg.Logger.Warn("cannot create a temporary file for the inbox, so messages from outboxes stay at their senders; give this node a data directory",
			"node", n.Name(), "err", err)
		return nil
	}
	return err
}

func (n *Node) openOutbox() (err error) {
	if dir := n.dataPath("outbox"); dir != "" {
		n.Outbox, err = outbox.Open(dir, n.Mail, n.Cluster, n.cfg.Outbox)
	}
	return err
}

func (n *Node) openStatus() (err error) {
	n.status, err = status.Start(status.Parts{
		Cluster: n.Cluster, Mail: n.Mail, Broadcast: n.Broadcast, Outbox: n.Outbox, Inbox: n.Inbox, Limits: n.Limits, DataDir: n.cfg.Cluster.DataDir,
	})
	if err != nil {
		return err
	}
	n.status.SetOutboxAt(n.cfg.Inbox.OutboxAt)
	if n.Outbox != nil && !replication.HasLocal(n.cfg.Inbox.OutboxAt) {
		friend.Of(n.Outbox).CheckGroupPut = n.status.CheckLocalJob
	}
	return nil
}

func (n *Node) dataPath(name string) string {
	if n.cfg.Cluster.DataDir == "" {
		return ""
	}
	return filepath.Join(n.cfg.Cluster.DataDir, name)
}
