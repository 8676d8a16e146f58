package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/cmd/internal/files"
	"github.com/parley-mesh/parley/cmd/internal/hub"
	"github.com/parley-mesh/parley/cmd/internal/server"
	"github.com/parley-mesh/parley/cmd/internal/socket"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// Config describes an Agent.
type Config struct {
	Cluster  cluster.Config          // membership; Logger is required
	Mail     unicast.Config          // ports of the mailbox
	Outbox   outbox.Config           // retries of stored messages
	Socket   *socket.Socket          // owned by the agent once Start succeeds
	HTTP     *server.HTTPListener    // optional; owned like Socket
	Monitor  *server.Monitor         // optional; owned like Socket
	Insecure bool                    // allow other machines to reach it without an identity
	Files    string                  // directory for received files; empty: files are rejected
	Groups   []string                // that the node is in while it runs, as "@workers"
	Print    hub.Print               // which messages the agent prints when they have no listener
	Output   func(api.Message) error // prints one; never called concurrently
	Grace    time.Duration           // for running handlers and for leaving the cluster; default 5 s
	Handlers []api.Handler           // until the first SetHandlers
	Version  string                  // of the program

	// Stopping, if set, is called when the agent begins to stop. The control socket
	// is still held then, so no later agent can have started with it.
	Stopping func()
}

// Agent is a long-running node. It serves its control socket and delivers messages to the listeners there.
type Agent struct {
	*Node
	hub     *hub.Hub
	mux     *unicast.Mux // routes all messages to the hub, and streams by topic
	printer *printer
	server  *server.Server
	gateway *server.HTTPServer // may be nil
	cfg     Config
	log     *slog.Logger
	started time.Time

	tagsMu   sync.Mutex     // one change of tags at a time
	watchers sync.WaitGroup // end with ctx

	leases    leases
	selfCheck selfCheck

	ctx     context.Context // ends when the agent begins to stop
	cancel  context.CancelFunc
	ready   chan struct{} // closed by SetReady
	hasMet  atomic.Bool   // another node was seen in the member list
	stopped atomic.Bool   // or is stopping
	left    chan struct{} // closed when the node has ended
	done    chan struct{} // closed when everything has
	err     error         // why it ended; set before left is closed
}

var _ server.Backend = (*Agent)(nil)

// Start starts the node and serves the control socket and the HTTP gateway.
// Other nodes do not see it until [Agent.Bootstrap] or [Agent.Join].
func Start(cfg Config) (*Agent, error) {
	cfg.Grace = cmp.Or(cfg.Grace, leaveTime)
	a := &Agent{
		cfg: cfg, log: cfg.Cluster.Logger.With("node", cfg.Cluster.Name),
		leases:  leases{held: make(map[string]*lease)},
		started: time.Now(), ready: make(chan struct{}), left: make(chan struct{}), done: make(chan struct{}),
	}
	a.printer = newPrinter(cfg.Output, a.log)
	a.ctx, a.cancel = context.WithCancel(context.Background())
	a.hub = hub.New(hub.Config{Mode: cfg.Print, Print: a.printer.print, Proven: a.HasIdentity(), Groups: cfg.Groups})
	a.hub.SetHandlers(cfg.Handlers)
	a.mux = unicast.NewMux()
	if err := a.openNode(); err != nil {
		a.cancel()
		a.printer.close()
		return nil, err
	}
	if cfg.HTTP != nil {
		a.gateway = server.ServeHTTP(cfg.HTTP, a, a.log)
	}
	a.parts.AddLimits(a.limits)
	if cfg.Monitor != nil {
		cfg.Monitor.Serve(a.monitorRoutes(), a.log)
	}
	a.server = server.Serve(cfg.Socket, a, a.log)
	if a.insecure() {
		a.log.Warn("INSECURE: any host that reaches this node can read its messages and claim any name; "+
			"make an --identity with \"parley ca init\" and \"parley ca issue "+a.Cluster.Name()+"\"",
			"bind", cfg.Cluster.Bind)
	}
	if cfg.Cluster.Security != nil {
		a.watchers.Go(a.watchExpiry)
	}
	go func() { // ended by Stop, or when the node ends by itself
		select {
		case <-a.Cluster.Done():
			a.stop(context.Background())
		case <-a.ctx.Done():
		}
	}()
	return a, nil
}

func (a *Agent) openNode() (err error) {
	if err := a.mux.Route("*", a.hub); err != nil {
		return err
	}
	if a.cfg.Files != "" {
		f, err := files.NewReceiver(a.cfg.Files, a.log)
		if err != nil {
			return fmt.Errorf("%w; --files needs a directory that exists", err)
		}
		if err := a.mux.RouteStream(files.Topic, f); err != nil {
			return err
		}
	}
	a.Node, err = startNode(parley.Config{
		Cluster: a.cfg.Cluster, Mail: a.cfg.Mail, Outbox: a.cfg.Outbox,
		Handler: a.mux, BroadcastHandler: a.hub, InboxHandler: outbox.HandlerFunc(a.hub.HandleOutbox),
	}, a.cfg.Insecure)
	if err != nil {
		return err
	}
	if err := a.hub.Bind(a.Cluster, a.parts.Topics); err != nil {
		return errors.Join(err, a.Node.Close())
	}
	a.parts.Status.SetListening(a.listensTo)
	if err := errors.Join(a.Mail.Reserve(queryTopic, a.answerQuery), a.Mail.Reserve(groupQueryTopic, a.answerQuery)); err != nil {
		return errors.Join(err, a.Node.Close())
	}
	return nil
}

// Done is closed when the agent has ended: by Stop, by Leave, or because another node took its name.
func (a *Agent) Done() <-chan struct{} { return a.done }

// Err waits for Done and returns why the agent ended; nil after a clean leave.
func (a *Agent) Err() error {
	<-a.done
	return a.err
}

// leaveTime is the default of Config.Grace.
const leaveTime = 5 * time.Second

// Stop rejects new messages, lets listeners answer those under way, leaves the cluster
// and ends the agent. Work that outlasts ctx or Config.Grace is cut off and named in the error.
func (a *Agent) Stop(ctx context.Context) error {
	a.stop(ctx)
	return a.Err()
}

func (a *Agent) stop(ctx context.Context) {
	if a.stopped.Swap(true) {
		return
	}
	defer close(a.done)
	ctx, cancel := context.WithTimeout(ctx, a.cfg.Grace)
	defer cancel()
	if a.cfg.Stopping != nil {
		a.cfg.Stopping()
	}
	a.cancel()
	a.watchers.Wait()
	a.examiner.Close()
	a.hub.Drain()
	a.err = errors.Join(a.Cluster.Err(), a.parts.Shutdown(ctx))
	a.hub.Close()
	_ = a.parts.Close() // waits until the data directory is free, which Shutdown does only within ctx
	a.logBacklog()
	close(a.left)
	if a.gateway != nil {
		if err := a.gateway.Close(); err != nil {
			a.log.Warn("HTTP gateway not closed cleanly", "err", err)
		}
	}
	a.cfg.Monitor.Close()
	// The control socket goes last: the next agent may start as soon as it is free.
	if err := a.server.Close(); err != nil {
		a.log.Warn("control socket not closed cleanly", "err", err)
	}
	a.printer.close()
}

// Leave is Stop for a caller at the control socket. It returns when the node has
// left, and the agent ends soon after.
func (a *Agent) Leave(ctx context.Context) error {
	go a.stop(context.WithoutCancel(ctx)) // closes Done
	select {
	case <-a.left:
	case <-ctx.Done():
		return api.NewFault(api.CodeTimeout, "", "the agent is still leaving; it ends within "+display.Duration(a.cfg.Grace), ctx.Err())
	}
	if a.err != nil {
		return api.NewFault(api.CodeInternal, "", "the agent has ended, but its leave was not clean: "+a.err.Error(), a.err)
	}
	return nil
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
			return nil, api.NewFault(api.CodeUsage, "", "there is no tag "+display.Word(key)+" to delete; \"parley tags\" lists the tags", nil)
		}
		delete(tags, key)
	}
	maps.Copy(tags, change.Set)
	if err := a.Cluster.SetTags(tags); err != nil {
		return nil, tagFault(err)
	}
	return tags, nil
}

// ReplaceTags replaces all tags of the node.
func (a *Agent) ReplaceTags(tags map[string]string) error {
	a.tagsMu.Lock()
	defer a.tagsMu.Unlock()
	if maps.Equal(tags, a.tags()) {
		return nil
	}
	return a.Cluster.SetTags(tags)
}

func (a *Agent) tags() map[string]string {
	me, _ := a.Cluster.Member(a.Cluster.Name())
	tags := maps.Clone(me.Tags)
	if tags == nil {
		tags = map[string]string{}
	}
	return tags
}

// Events yields the changes of the cluster. While it runs, the agent fetches the services of all members,
// and each answer is an event.
func (a *Agent) Events(ctx context.Context) iter.Seq2[api.Event, error] {
	both, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(a.ctx, cancel)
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
			out := api.Event{Type: string(e.Type), Time: e.Time, Lost: e.Lost}
			if e.Type != cluster.EventLagged {
				m := a.member(e.Member)
				out.Member = &m
			}
			if !yield(out, nil) {
				return
			}
		}
		if ctx.Err() == nil {
			yield(api.Event{}, api.Stopping("", hub.ErrStopping))
		}
	}
}

// Listen attaches a listener.
func (a *Agent) Listen(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.Record, error] {
	return a.hub.Listen(ctx, a.Cluster.Name(), opts)
}

// Subscribe attaches a subscriber.
func (a *Agent) Subscribe(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.Record, error] {
	return a.hub.Subscribe(ctx, a.Cluster.Name(), opts)
}

// SetHandlers records the state of the configured handlers.
func (a *Agent) SetHandlers(states []api.Handler) { a.hub.SetHandlers(states) }

// Answer records a listener's answer. An answer that comes too late is no error.
func (a *Agent) Answer(_ context.Context, session string, seq uint64, ans api.Answer) error {
	a.hub.Answer(session, seq, ans)
	return nil
}

// Info describes the agent.
func (a *Agent) Info(context.Context) (api.Info, error) {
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
	return api.Info{
		Name: m.Name, Cluster: a.cfg.Cluster.Cluster, Instance: m.Instance, Addr: a.Cluster.Addr(), BindHost: a.Cluster.BindHost(), Services: m.Services,
		Socket: a.cfg.Socket.Current(), Profile: string(profile), Encrypted: len(a.cfg.Cluster.Key) > 0 || a.cfg.Cluster.Security != nil,
		Identity: a.identity(), Insecure: a.insecure(),
		Members: &api.MemberCounts{Alive: membership.Alive, Left: membership.Left, Failed: membership.Failed},
		Tags:    m.Tags, PID: os.Getpid(), Started: a.started, Version: a.cfg.Version,
		Limits:    api.Limits{Message: api.MaxMessage, Gossip: broadcast.MaxGossip},
		Listeners: a.hub.Size(), Topics: a.hub.Topics(), Print: a.cfg.Print.String(), Seeds: a.seeds(),
		NotReady: !a.hasJoined() || a.stopped.Load(), Handlers: a.hub.Handlers(),
		HTTP: http, Monitor: a.cfg.Monitor.URL(), DataDir: a.dataDir(), Outbox: a.outboxInfo(), Stats: stats,
	}, nil
}
