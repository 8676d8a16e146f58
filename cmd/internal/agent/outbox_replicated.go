package agent

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/replicated/replica"
	"github.com/parley-mesh/parley/cmd/internal/replicated/sharedoutbox"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
)

// electionTimeout returns how long followers wait for the leader. A failover takes one to three times as long.
func electionTimeout(profile cluster.Profile) time.Duration {
	if profile == cluster.WAN {
		return 2500 * time.Millisecond
	}
	return 600 * time.Millisecond
}

// startReplica makes this agent a server of the replicated outbox. Its local clients reach the leader the same way as
// those of any other agent.
func (a *Agent) startReplica(servers []string) (err error) {
	host := &sharedoutbox.ReplicatedHost{
		Transport: friend.Of(a.Mail),
		Policy:    serverPolicy{access.Receiver{Identity: a.Cluster.Identity()}, servers},
	}
	a.replica, err = replica.Start(replica.Config{
		Dir:        SharedOutboxDir(a.dataDir()),
		Servers:    servers,
		Cluster:    a.Cluster,
		Mail:       a.Mail,
		Network:    a.parts.Net,
		Logger:     a.log.With("outbox", "shared"),
		Timeout:    electionTimeout(a.cfg.Cluster.Profile),
		OpenEngine: func(j wiring.Journal) (func(), error) { return a.leadOutbox(host, j) },
		Import:     a.exportHostedOutbox,
	})
	if err != nil {
		return err
	}
	friend.Of(a.parts).SetReplication(a.replica.Status)
	return host.Serve(a.replica)
}

// leadOutbox opens and serves the outbox while this agent is the Raft leader.
func (a *Agent) leadOutbox(host *sharedoutbox.ReplicatedHost, journal wiring.Journal) (stop func(), err error) {
	cfg := a.sharedOutboxConfig()
	friend.Of(&cfg).Journal = journal
	box, err := outbox.Open("", a.Mail, a.Cluster, cfg)
	if err != nil {
		return nil, err
	}
	friend.Of(a.parts).SetSharedOutbox(box)
	stopServing := host.Lead(sharedEngine{diskOutbox{a, box}}, friend.Of(box).Confirm)
	return func() {
		stopServing()
		friend.Of(a.parts).SetSharedOutbox(nil)
		_ = box.Close() // an error loses nothing, because all acknowledged writes are in the journal
	}, nil
}

// exportHostedOutbox returns the contents of the outbox that this agent stored while it was the single host.
func (a *Agent) exportHostedOutbox() (contents *memkv.Map, err error) {
	cfg := a.sharedOutboxConfig()
	friend.Of(&cfg).MayDisableStore = false
	friend.Of(&cfg).NoDelivery = true
	box, err := outbox.Open(SharedOutboxDir(a.dataDir()), a.Mail, a.Cluster, cfg)
	if err != nil {
		return nil, err
	}
	if !isEmpty(box) {
		contents, err = friend.Of(box).Export()
	}
	return contents, errors.Join(err, box.Close())
}

// serverPolicy gives every server access to all jobs, so that a server's rights do not depend on whether it is the
// leader.
type serverPolicy struct {
	sharedoutbox.Policy
	servers []string
}

func (p serverPolicy) isServer(ctx context.Context) bool {
	name, _, _ := strings.Cut(access.PeerOf(ctx), " ")
	return slices.Contains(p.servers, name)
}

func (p serverPolicy) Allows(ctx context.Context, kind, topic string) bool {
	return p.isServer(ctx) || p.Policy.Allows(ctx, kind, topic)
}

func (p serverPolicy) AllowsSome(ctx context.Context, kind string) bool {
	return p.isServer(ctx) || p.Policy.AllowsSome(ctx, kind)
}
