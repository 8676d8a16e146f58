package agent

import (
	"context"
	"fmt"
	"net"
	"slices"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cmd/internal/replicated/replica"
	"github.com/parley-mesh/parley/cmd/internal/replicated/sharedoutbox"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/preset"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
)

// sharedEngine is the shared outbox on the node that runs it: the single host or the Raft leader.
type sharedEngine struct{ diskOutbox }

// Put records this node as the origin of jobs from local clients, which have no peer certificate.
func (e sharedEngine) Put(ctx context.Context, m sharedoutbox.Message, body []byte, extra wiring.PutOptions) (string, error) {
	node := e.agent.Cluster
	if extra.Origin == "" {
		extra.Origin = node.Name()
	}
	if id := node.Identity(); id != nil && extra.Origin == node.Name() {
		_, self, err := identity.PeerOf(id.Certificate())
		if err != nil {
			return "", putFault(ctx, m.To, err)
		}
		extra.Origin = self.String()
	}
	return e.diskOutbox.Put(ctx, m, body, extra)
}

type hostedOutbox struct {
	sharedEngine
	host  *sharedoutbox.Host
	polls replica.SingleHost
}

// Put rejects the job if the outbox is empty and other nodes list this node as a server of a replicated outbox. That
// means the agent was rebuilt with an outdated --outbox-at, and storing the job would start a second outbox.
func (h *hostedOutbox) Put(ctx context.Context, m sharedoutbox.Message, body []byte, extra wiring.PutOptions) (string, error) {
	if h.polls.IsClaimed() && isEmpty(h.box) {
		reason := fmt.Sprintf("the job was not stored (%s): %s runs as a single host, but is listed as a server of a replicated outbox",
			api.NotDelivered, h.agent.Cluster.Name())
		return "", api.Explain(api.CodeUnavailable, api.NotDelivered, reason, api.Advise("restart it with the --outbox-at of the other servers"), nil)
	}
	return h.sharedEngine.Put(ctx, m, body, extra)
}

func isEmpty(box *outbox.Outbox) bool {
	s := box.Stats()
	return s.Pending+s.Delayed+s.Dead+s.Results+s.Keys == 0
}

func (a *Agent) openOutboxes() (err error) {
	if a.parts.Outbox != nil {
		a.localOutbox = diskOutbox{a, a.parts.Outbox}
	}
	servers := replication.Servers(a.cfg.OutboxAt)
	isListed := slices.Contains(servers, a.Cluster.Name())
	if len(servers) == 0 {
		a.cfg.OutboxAt = "" // the node has applied replication.Local, and the agent needs only the servers
		return nil
	}
	if isListed {
		a.advertiseOutbox()
	}
	if len(servers) == 1 && isListed {
		return a.hostOutbox()
	}
	if a.outboxClient, err = sharedoutbox.NewClient(a.ctx, servers, friend.Of(a.Mail), a.log); err != nil {
		return err
	}
	a.sharedOutbox = a.outboxClient
	// A server that is no longer listed still starts its replica, and votes until it is replaced. The agents can
	// therefore be restarted in any order.
	if isListed || a.dataDir() != "" && replica.HasReplica(SharedOutboxDir(a.dataDir())) {
		return a.startReplica(servers)
	}
	return nil
}

// advertiseOutbox lets nodes without --outbox-at notice that the cluster has a shared outbox.
func (a *Agent) advertiseOutbox() {
	_, port, _ := net.SplitHostPort(a.Cluster.Addr())
	if err := a.Cluster.Advertise(replication.Service, ":"+port); err != nil {
		a.log.Warn("cannot advertise the shared outbox, so agents that lack --outbox-at will store group jobs locally", "err", err)
	}
}

func (a *Agent) sharedOutboxConfig() outbox.Config {
	cfg := parley.Config{Outbox: a.cfg.Outbox}
	preset.Agent(&cfg)
	cfg.Outbox.Logger = a.cfg.Cluster.Logger.With("outbox", "shared")
	friend.Of(&cfg.Outbox).SharedOutbox = true
	return cfg.Outbox
}

func (a *Agent) hostOutbox() error {
	box, err := outbox.Open(SharedOutboxDir(a.cfg.Cluster.DataDir), a.Mail, a.Cluster, a.sharedOutboxConfig())
	if err != nil {
		return &parley.StartError{Part: parley.PartOutbox, Err: err}
	}
	h := &hostedOutbox{sharedEngine: sharedEngine{diskOutbox{a, box}}}
	if h.host, err = sharedoutbox.Serve(h, friend.Of(a.Mail), access.Receiver{Identity: a.Cluster.Identity()}); err != nil {
		_ = box.Close()
		return err
	}
	a.hosted, a.sharedOutbox = h, h
	friend.Of(a.parts).SetSharedOutbox(box)
	return h.polls.AnswerPolls(a.Mail, a.Cluster.Name())
}

// stopSharedDelivery must be called before the node shuts down, or the shutdown would wait for running jobs.
func (a *Agent) stopSharedDelivery() {
	if a.replica != nil {
		a.replica.Close()
	}
	if a.hosted != nil {
		a.hosted.host.Close()
		a.hosted.box.StopDelivery()
	}
}

// closeSharedOutbox must be called after the node has shut down, because handlers can store jobs until then.
func (a *Agent) closeSharedOutbox() error {
	a.stopSharedDelivery()
	if a.outboxClient != nil {
		a.outboxClient.Close()
	}
	if a.hosted != nil {
		return a.hosted.box.Close()
	}
	return nil
}
