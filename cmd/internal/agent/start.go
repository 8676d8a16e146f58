package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/cmd/internal/agent/mapset"
	"github.com/parley-mesh/parley/cmd/internal/agent/server"
	"github.com/parley-mesh/parley/cmd/internal/transfer/files"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// Start starts the node and its handlers, and serves the control socket, the gateway and the monitor. The caller must
// then call [Agent.Run], which makes the node visible to other nodes. Errors are *api.Fault values.
func Start(cfg Config) (*Agent, error) {
	if err := cfg.Check(); err != nil {
		return nil, err
	}
	a, err := open(cfg)
	short := cfg
	short.Cluster.Name, _, _ = strings.Cut(cfg.Cluster.Name, ".")
	if errors.Is(err, outbox.ErrOtherNode) && cfg.HostNamed && short.Cluster.Name != cfg.Cluster.Name {
		if renamed, shortErr := open(short); shortErr == nil {
			cfg.Notice("this node is named %s, not %s, because its data directory belongs to that name", short.Cluster.Name, cfg.Cluster.Name)
			a, err = renamed, nil
		}
	}
	if err != nil {
		return nil, err
	}
	a.serve()
	return a, nil
}

// open binds the ports and starts the node. Without a configured gossip address, it picks a free port if the default
// port is in use or belongs to the seed. Several agents can thus run on one machine.
func open(cfg Config) (*Agent, error) {
	ports, err := openPorts(cfg)
	if err != nil {
		return nil, err
	}
	// Remove the ready file of a killed agent. That agent cannot still be running, because this process holds the
	// control socket.
	if cfg.ReadyFile != "" {
		if err := os.Remove(cfg.ReadyFile); err != nil && !errors.Is(err, fs.ErrNotExist) {
			ports.close()
			return nil, settingFault(err, "cannot remove the stale ready file: %v", err)
		}
	}
	anyPort := cfg.Cluster.Bind == ""
	var port int
	if anyPort {
		port = cfg.defaultPort()
		cfg.Cluster.Bind = cfg.defaultBind(port)
	}
	var a *Agent
	isSeedsPort := anyPort && cfg.isOnlySeed(port)
	if !isSeedsPort {
		a, err = newAgent(cfg, ports)
	}
	if isSeedsPort || anyPort && gossipPortInUse(err) {
		why := "is taken"
		if isSeedsPort {
			why = "belongs to the seed"
		}
		cfg.Notice("port %d %s, so this node uses another one; use --bind to choose a port", port, why)
		cfg.Cluster.Bind = cfg.defaultBind(0)
		if a, err = newAgent(cfg, ports); err == nil {
			a.savePort()
		}
	}
	if err != nil {
		ports.close()
		return nil, StartFault(cfg.Cluster, err)
	}
	return a, nil
}

func newAgent(cfg Config, ports ports) (*Agent, error) {
	a := &Agent{
		cfg: cfg, ports: ports, log: cfg.Cluster.Logger.With("node", cfg.Cluster.Name),
		mux: unicast.NewMux(), leases: leases{held: make(map[string]*lease)}, readyFile: readyFile{path: cfg.ReadyFile},
		started: time.Now(), ready: make(chan struct{}), left: make(chan struct{}), done: make(chan struct{}),
	}
	a.configuredTags = cfg.Cluster.Tags
	a.eventHandlers.agent = a
	a.topicChecks.query = a.queryGroup
	a.printer = newPrinter(cfg.Output, a.log)
	a.ctx, a.cancel = context.WithCancel(context.Background())
	a.hub = hub.New(hub.Config{Node: cfg.Cluster.Name, Mode: cfg.Print, Print: a.printer.print, Proven: a.HasIdentity(), Groups: cfg.Groups})
	a.hub.Reserve(listenedScopes(cfg.Handlers))
	if err := a.openNode(); err != nil {
		a.cancel()
		a.printer.close()
		return nil, err
	}
	return a, nil
}

func (a *Agent) openNode() (err error) {
	if err := a.mux.Route("*", a.hub); err != nil {
		return err
	}
	if a.cfg.Files != "" {
		f, err := files.NewReceiver(a.cfg.Files, a.log)
		if err != nil {
			return fmt.Errorf("%w; --files requires an existing directory", err)
		}
		if err := a.mux.RouteStream(files.Topic, f); err != nil {
			return err
		}
	}
	inbox := outbox.InboxConfig{OutboxAt: a.cfg.OutboxAt}
	friend.Of(&inbox).Isolator = a.hub
	a.Node, err = startNode(parley.Config{
		Cluster: a.cfg.Cluster, Mail: a.cfg.Mail, Outbox: a.cfg.Outbox, Inbox: inbox, Broadcast: broadcast.Config{OnLagged: a.hub.NoteMissed},
		Handler: a.mux, BroadcastHandler: a.hub, InboxHandler: outbox.HandlerFunc(a.hub.HandleOutbox),
	})
	if err != nil {
		return err
	}
	if err := a.hub.Bind(a.Cluster, a.parts.Topics, friend.Of(a.Mail).Budget()); err != nil {
		return errors.Join(err, a.Node.Close())
	}
	a.maps = mapset.New(a.Cluster, friend.Of(a.Mail).Budget(), a.log)
	a.feedReports()
	err = errors.Join(
		friend.Of(a.Mail).Reserve(queryTopic, a.answerQuery),
		friend.Of(a.Mail).Reserve(groupQueryTopic, a.answerQuery),
		friend.Of(a.Mail).Reserve(topicsQueryTopic, a.answerTopicsQuery),
		a.maps.Add(a.cfg.Maps),
	)
	if err == nil {
		err = a.openOutboxes()
	}
	if err == nil {
		err = a.openTunnels()
	}
	if err != nil {
		return errors.Join(err, a.closeSharedOutbox(), a.Node.Close())
	}
	return nil
}

func (a *Agent) serve() {
	a.reloading.Lock()
	defer a.reloading.Unlock()
	a.systemd = newSupervisor(os.LookupEnv, a.cfg.Cluster.Logger)
	a.handlers.init(a, a.cfg.Cluster.Logger, a.ports.control.Current())
	a.parts.AddLimits(a.limits)
	backend := newBackend(a)
	if a.ports.gateway != nil {
		a.gateway = server.ServeHTTP(a.ports.gateway, backend, a.log)
	}
	if a.ports.monitor != nil {
		a.ports.monitor.Serve(a.monitorRoutes(), a.log)
	}
	a.server = server.Serve(a.ports.control, backend, a.log)
	if a.insecure() {
		a.log.Warn("INSECURE: "+insecureWarning(a.Cluster.Name()), "bind", a.cfg.Cluster.Bind)
	}
	if a.HasIdentity() {
		a.watchers.Go(a.watchExpiry)
		a.watchers.Go(a.watchRevoked)
	}
	if a.cfg.Started != nil {
		info, _ := a.Info(a.ctx) // Info never fails
		a.cfg.Started(info)
	}
	a.handlers.apply(a.ctx, a.cfg.Handlers, false)
	a.eventHandlers.apply(a.cfg.EventHandlers, new(api.Reload))
}
