package agent

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"maps"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/cmd/internal/agent/mapset"
	"github.com/parley-mesh/parley/cmd/internal/agent/server"
	"github.com/parley-mesh/parley/cmd/internal/replicated/replica"
	"github.com/parley-mesh/parley/cmd/internal/replicated/sharedoutbox"
	"github.com/parley-mesh/parley/cmd/internal/transfer/tunnel"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// Agent is a long-running node that other processes use through its control socket or gateway. It sends through its
// [Node] and receives through a hub.Hub.
type Agent struct {
	*Node
	hub     *hub.Hub
	mux     *unicast.Mux // routes all messages to the hub, and streams by topic
	printer *printer
	ports   ports
	tunnels *tunnel.Set
	maps    *mapset.Set
	server  *server.Server
	gateway *server.HTTPServer // may be nil
	cfg     Config
	log     *slog.Logger
	started time.Time

	handlers      handlerSet
	eventHandlers eventHandlerSet
	readyFile     readyFile
	systemd       *supervisor

	reloading sync.Mutex // serializes reloads, and blocks them until startup has finished
	reloaded  atomic.Pointer[api.Reload]

	configuredTags map[string]string // as of the start or the latest reload; guarded by reloading

	tagsMu   sync.Mutex
	watchers sync.WaitGroup // goroutines that exit when ctx is cancelled

	localOutbox  sharedoutbox.Store   // nil without a data directory
	sharedOutbox sharedoutbox.Store   // nil without Config.OutboxAt
	hosted       *hostedOutbox        // nil unless this agent is the single host of the shared outbox
	replica      *replica.Server      // nil unless this agent is a server of a replicated outbox
	outboxClient *sharedoutbox.Client // nil if this agent is the single host of the shared outbox
	topicChecks  topicChecks

	leases    leases
	selfCheck selfCheck

	ctx     context.Context // cancelled when shutdown begins
	cancel  context.CancelFunc
	ready   chan struct{} // closed when the initial join attempt has finished
	drains  atomic.Int32  // number of Drain calls in progress
	stopped atomic.Bool   // set when shutdown begins
	left    chan struct{} // closed when the node has shut down
	done    chan struct{} // closed when the whole agent has shut down
	err     error         // why the node shut down; set before left is closed
}

// Forget removes members that have left or failed from this agent's list and returns their names.
// Without names it removes all of them.
func (a *Agent) Forget(_ context.Context, names []string) ([]string, error) {
	forgotten, err := a.Cluster.Forget(names...)
	if err == nil {
		return forgotten, nil
	}
	code := api.CodeUsage
	switch {
	case errors.Is(err, cluster.ErrClosed):
		return nil, api.Stopping("", err)
	case errors.Is(err, cluster.ErrUnknownNode):
		code = api.CodeUnknownNode
	}
	return forgotten, api.NewFault(code, "", err.Error()+"; \"parley members\" shows which nodes have left or failed", err)
}

// Tags changes the node's tags and returns all of them.
func (a *Agent) Tags(_ context.Context, change api.TagChange) (map[string]string, error) {
	a.tagsMu.Lock()
	defer a.tagsMu.Unlock()
	tags := a.tags()
	if len(change.Set) == 0 && len(change.Delete) == 0 {
		return tags, nil
	}
	for _, key := range change.Delete {
		if _, ok := tags[key]; !ok {
			return nil, api.NewFault(api.CodeUsage, "", "cannot delete unknown tag "+display.Word(key)+`; "parley tags" lists the tags`, nil)
		}
		delete(tags, key)
	}
	maps.Copy(tags, change.Set)
	if err := a.Cluster.SetTags(tags); err != nil {
		return nil, tagFault(err)
	}
	return tags, nil
}

func (a *Agent) tags() map[string]string {
	me, _ := a.Cluster.Member(a.Cluster.Name())
	tags := maps.Clone(me.Tags)
	if tags == nil {
		tags = map[string]string{}
	}
	return tags
}

// Events yields cluster events. While the iteration runs, the agent fetches the services of all members, and each
// response produces an event.
func (a *Agent) Events(ctx context.Context) iter.Seq2[api.Event, error] {
	both, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(a.ctx, cancel)
	// Fetch the leaves before subscribing to events, or each of them would appear to join. The error can be ignored:
	// whatever makes trackAll fail also closes the event stream.
	release, _ := a.trackAll(both)
	context.AfterFunc(both, release)
	events := a.Cluster.Events(both)
	noWait, expire := context.WithCancel(ctx)
	expire()
	a.fetchServices(noWait, "")
	return func(yield func(api.Event, error) bool) {
		defer cancel()
		defer stop()
		for e := range events {
			if e.Member.Stale || e.Type == cluster.EventLagged {
				a.fetchServices(noWait, e.Member.Name)
			}
			if !yield(a.event(e), nil) {
				return
			}
		}
		if ctx.Err() == nil {
			yield(api.Event{}, api.Stopping("", hub.ErrStopping))
		}
	}
}

func (a *Agent) Self() (name, instance string) {
	return a.Cluster.Name(), strconv.FormatUint(a.Cluster.Instance(), 16)
}

// SharedOutbox returns an identifier for the shared outbox, or "" if there is none. The identifier includes the
// cluster's name, because node names repeat across clusters.
func (a *Agent) SharedOutbox() string {
	if a.cfg.OutboxAt == "" {
		return ""
	}
	// Omit the names of replicated servers, because they can change and a cluster has only one replicated outbox.
	if len(replication.Servers(a.cfg.OutboxAt)) > 1 {
		return a.cfg.Cluster.Cluster + "/(replicated)"
	}
	return a.cfg.Cluster.Cluster + "/" + a.cfg.OutboxAt
}

func (a *Agent) LinkIsFull(node string) bool { return friend.Of(a.Mail).LinkIsFull(node) }

func (a *Agent) Listen(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.ListenerEvent, error] {
	return a.hub.Listen(ctx, a.Cluster.Name(), opts)
}

func (a *Agent) Subscribe(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.ListenerEvent, error] {
	return a.hub.Subscribe(ctx, a.Cluster.Name(), opts)
}

// Answer records a listener's answer. A late answer is not an error.
func (a *Agent) Answer(_ context.Context, listenerID string, seq uint64, ans api.Answer) error {
	a.hub.Answer(listenerID, seq, ans)
	return nil
}

func (a *Agent) Report(_ context.Context, listenerID string, r api.ListenerReport) error {
	return a.hub.Report(listenerID, r)
}

func (a *Agent) Info(ctx context.Context) (api.Info, error) {
	me, _ := a.Cluster.Member(a.Cluster.Name())
	m := a.member(me)
	profile := a.cfg.Cluster.Profile
	if profile == "" {
		profile = cluster.LAN
	}
	membership := a.Cluster.Stats()
	stats := map[string]any{
		"cluster": snake(membership), "unicast": snake(a.Mail.Stats()), "broadcast": snake(a.Cast.Stats()),
	}
	a.boxStats(stats)
	var http *api.Gateway
	if a.gateway != nil {
		where := a.gateway.Info()
		http = &where
		stats["http"] = snake(a.gateway.Stats())
	}
	configured, attached := a.describeHandlers()
	reach := a.Cluster.Reach()
	var notReady string
	if err := a.checkReady(ctx, false); err != nil {
		notReady = err.Error()
	}
	notJoined := ""
	if err, ok := errors.AsType[*wiring.NotJoinedError](friend.Of(a.Cluster).CheckJoined()); ok {
		notJoined = err.Reason()
	}
	return api.Info{
		Name: m.Name, Cluster: a.cfg.Cluster.Cluster, Instance: m.Instance, Addr: a.Cluster.Addr(), BindHost: a.Cluster.BindHost(), Services: m.Services,
		Socket: a.ports.control.Current(), Profile: string(profile), Encrypted: len(a.cfg.Cluster.Key) > 0 || a.cfg.Cluster.Security != nil,
		Identity: a.identity(), Insecure: a.insecure(), Leaf: describeLeaf(reach), Guests: reach.Guests,
		Members: a.countNodes(ctx),
		Tags:    m.Tags, PID: os.Getpid(), Started: a.started, Version: a.cfg.Version,
		Limits:    api.Limits{Message: api.MaxMessage, Gossip: broadcast.MaxGossip},
		Listeners: a.hub.Size(), Topics: a.hub.Topics(), Print: a.cfg.Print.String(), Seeds: a.seeds(),
		NotReady: notReady != "", NotReadyReason: notReady, Handlers: configured, Attached: attached, Ports: a.tunnels.List(), Reload: a.lastReload(),
		HTTP: http, Monitor: a.ports.monitor.URL(), DataDir: a.dataDir(), Outbox: a.outboxInfo(), Maps: a.maps.Describe(), Stats: stats,
		EventHandlers: a.eventHandlers.describe(), OutboxAt: friend.Of(a.parts).Status().OutboxAt(),
		Replication: friend.Of(a.parts).Status().Replication(), NotJoined: notJoined,
	}, nil
}
