package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/cmd/internal/socket"
	"github.com/parley-mesh/parley/outbox"
	"github.com/urfave/cli/v2"
)

// joinTime is how long the seeds of --join have to answer.
const joinTime = 10 * time.Second

// handlersGrace is the default --grace of an agent with handlers.
const handlersGrace = 40 * time.Second

func (p *program) agentCommand() *cli.Command {
	return &cli.Command{
		Name: "agent", Category: "Nodes",
		Usage: "run a node",
		Description: `The agent is a node of the cluster. It delivers messages to "parley listen" and
logs to standard error.

Without a listener, the agent prints messages that have no topic on standard output,
and they count as handled. A message with a topic is rejected (exit code 7 at the
sender). A message of an outbox waits there, unless it has no topic and standard output
is a terminal. --print on prints and acknowledges all of these, --print off none.

Only this machine can reach the agent unless --bind says otherwise. Then it needs an
--identity, which "parley ca init" and "parley ca issue NAME" make.

Programs that speak SP (nngcat, nanocat, pynng, mangos) can send it plain messages;
"parley addr" shows where. With an identity or a gossip key that needs --plain on.

With --data-dir the agent keeps the messages of "parley send --outbox" until they are
handled, and remembers which messages of other outboxes it has handled.

A seed of --join or --retry-join is HOST:PORT, dns+srv://NAME, mdns://CLUSTER for nodes
in one network, or exec:COMMAND, which prints addresses.

Each [[handler]] of --config is a listener that the agent runs itself. Its keys are
the flags topic, group, exec, worker and parallel of "parley listen":

   [[handler]]
   topic = "orders.*"
   group = "workers"
   exec = "./process-order"

A command that cannot run is tried again after a pause that grows to 30 seconds.
Meanwhile it gets no messages, and "parley info" says why.

The --ready-file appears when a seed has accepted the node, or when each seed of
--retry-join was tried once and none answered. It is removed when the agent stops.

An interrupt or SIGTERM makes the agent leave the cluster within --grace; a second
one ends it at once, unless it follows within a moment, as those of timeout(1) do.
SIGHUP reloads the identity, and the handlers, log level and tags of --config. With nothing
to reload, or at a terminal without handlers, SIGHUP makes it leave (not under nohup).

Exit code 10 means that another node took the agent's name. Do not restart it then:
the two would displace each other for ever.`,
		CustomHelpTemplate: `
$ parley agent --name node1 &
$ parley agent --name node2 --join 127.0.0.1:7946 &
$ parley agent --name web --http 127.0.0.1:8080 &
$ parley agent --name worker --data-dir data --print off --ready-file worker.ready &
$ parley agent --bind 0.0.0.0:7946 --identity node3 --retry-join 10.0.0.5:7946 # until Ctrl-C`,
		Flags: append(append([]cli.Flag{
			text("name", "n", "`NAME` of the node, unique in the cluster (default: the host's name)", ""),
			text("bind", "b", "`ADDRESS` to listen on for gossip, TCP and UDP (default: 127.0.0.1:7946, or a free port there if that one is taken)", ""),
			text("advertise", "", "`ADDRESS` that other nodes connect to (default: that of --bind, or of the default route)", ""),
			insecureFlag("allow other machines without an --identity: any of them can read messages and claim any name"),
			list("join", "", "join the cluster at `HOST:PORT`, and fail if no seed answers; repeatable"),
			list("retry-join", "", "join the cluster at `HOST:PORT`, and keep trying; repeatable"),
			list("endpoints", "", "accept services that nodes offer at hosts of `NETWORK`, such as 10.1.0.0/16, beside their own address; repeatable"),
			list("tag", "", "a `KEY=VALUE` that all nodes know about this one; repeatable"),
			list("group", "", "be a member of this `GROUP` while the agent runs, with all its listeners; repeatable"),
			period("grace", "", "`TIME` to stop in; running messages get three quarters of it (default: 5s, and 40s if it starts with a [[handler]])", 0),
			boolean("check", "", "check the flags and all of --config, and start nothing"),
			text("data-dir", "", "`DIRECTORY` of this node alone, for its outbox, its inbox and its epoch, by which the newest instance wins even with a wrong clock", ""),
			period("retry-for", "", "least `TIME` for which a failing message of the outbox is tried, before it becomes a dead letter; later ones for its node wait (default: 10m)", 0),
			period("group-retry-for", "", "the same `TIME` for a message to a group, which holds up no other (default: 1h)", 0),
			integer("rep-port", "", "TCP `PORT` for sends and requests; 0: any free one", 0),
			integer("pull-port", "", "TCP `PORT` for pushes; 0: any free one", 0),
			text("plain", "", "accept unauthenticated messages of programs that speak SP: `on|off` (default: on, and off with an --identity or a key)", ""),
			integer("plain-rep-port", "", "TCP `PORT` for plain requests; 0: any free one", 0),
			integer("plain-pull-port", "", "TCP `PORT` for plain pushes; 0: any free one", 0),
			text("relay", "", "send through another node when the direct path is cut, and relay for others; without certificates, a relay can read the messages: `on|off`", "on"),
			text("print", "", "print and acknowledge messages that have no listener: `auto|on|off`; auto prints those without a topic", "auto"),
			text("files", "", "accept files sent with \"parley cp\" into this `DIRECTORY`; a file of the same name is replaced (default: files are rejected)", ""),
			text("socket", "s", "control socket, a `PATH` (default: NAME.sock in the user's runtime directory)", ""),
			text("ready-file", "", "`FILE` to write when the node is ready, and to remove at the end", ""),
			text("log-level", "l", "`LEVEL` of the log: debug, info, warn or error", "info"),
			text("log-format", "", "`FORMAT` of the log and of printed messages: text or json", "text"),
		}, slices.Concat(httpFlags(), monitorFlags(), gossipFlags())...), configFlags()...),
		Action: p.verb("agent", 0, 0, (*call).runAgent),
	}
}

// runAgent runs a node until it is told to stop.
func (c *call) runAgent() error {
	stderr, terminal := c.Stderr, display.IsTerminal(c.Stderr)
	level := new(slog.LevelVar)
	log, err := c.agentLog(level)
	if err != nil {
		return err
	}
	cfg, err := c.agentConfig(log)
	if err != nil {
		return err
	}
	specs, err := configuredHandlers(c.typed)
	if err != nil {
		return err
	}
	if cfg.Grace = c.Duration("grace"); c.IsSet("grace") && cfg.Grace <= 0 {
		return usage("--grace is %v; it must be positive", cfg.Grace)
	} else if cfg.Grace == 0 && len(specs) > 0 {
		cfg.Grace = handlersGrace
	}
	for _, spec := range specs {
		cfg.Handlers = append(cfg.Handlers, spec.initialState())
	}
	if c.Bool("check") {
		return c.checkAgent(cfg, specs)
	}
	s := c.catchSignals(terminal && len(specs) == 0 || c.String("config") == "" && cfg.Cluster.Security == nil, stderr)
	defer s.stop()
	ready := &readyFile{path: c.String("ready-file")}
	systemd := newSupervisor(c.env, log)
	cfg.Stopping = func() {
		systemd.report(stateStopping)
		ready.remove()
	}
	a, err := c.startAgent(&cfg)
	if err != nil {
		return err
	}
	c.banner(a, log)
	handlers := newHandlerSet(a, log)
	handlers.apply(specs)
	err = c.serveAgent(s, a, ready, systemd, func() error { return c.reload(a, handlers, level, log) })
	stopped := a.Stop(context.WithoutCancel(s.ctx))
	handlers.stop()
	switch {
	case errors.Is(stopped, cluster.ErrNameTaken):
		return nameConflict(a, a.Cluster.Err())
	case errors.Is(err, cluster.ErrNameTaken):
		return nameConflict(a, errors.Unwrap(err))
	case err != nil:
		return err
	case stopped != nil:
		return api.NewFault(api.CodeInternal, "", fmt.Sprintf("the agent %s did not end cleanly: %v", a.Cluster.Name(), stopped), stopped)
	}
	c.say("left")
	return nil
}

// serveAgent joins the cluster, writes the ready file, and returns when the agent is to stop.
func (c *call) serveAgent(s signals, a *agent.Agent, ready *readyFile, systemd *supervisor, reload func() error) error {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	joined := make(chan error, 1)
	tasks.Go(func() { joined <- c.joinSeeds(ctx, a, systemd) })
	tasks.Go(func() { systemd.feedWatchdog(ctx, a.CheckLive) })
	for {
		select {
		case <-s.reload:
			systemd.reloading(reload)
		case err := <-joined:
			if ctx.Err() != nil || errors.Is(err, cluster.ErrClosed) {
				continue // told to stop while it joined
			}
			if err != nil {
				return err
			}
			a.SetReady()
			if err := ready.write(a); err != nil {
				return usage("the ready file %s could not be written: %v", ready.path, err)
			}
			systemd.report(stateReady)
		case <-a.Done():
			return nil
		case <-ctx.Done():
			ready.remove()
			c.say("leaving")
			return nil
		}
	}
}

func nameConflict(a *agent.Agent, err error) error {
	return api.NewFault(api.CodeNameConflict, "", fmt.Sprintf("the agent %s stopped: %v (--name)", a.Cluster.Name(), err), err)
}

// signals of an agent. The first interrupt ends ctx, the second the process.
type signals struct {
	ctx    context.Context
	reload chan os.Signal
	stop   func()
}

// catchSignals handles the agent's signals. SIGHUP ends it if hangupEnds is set, and reloads otherwise.
// An agent that reloads at a terminal still ends if that terminal closes after a SIGHUP.
func (c *call) catchSignals(hangupEnds bool, stderr io.Writer) signals {
	ctx, cancel := context.WithCancel(c.Context.Context)
	ends, reloads := make(chan os.Signal, 2), make(chan os.Signal, 1)
	signal.Notify(ends, os.Interrupt, syscall.SIGTERM)
	hangups := make(chan os.Signal, 1)
	switch {
	case reload == nil:
	case hangupEnds && !signal.Ignored(reload): // nohup ignores it
		signal.Notify(ends, reload)
	default:
		if !signal.Ignored(reload) && display.IsTerminal(stderr) {
			signal.Notify(hangups, reload)
		}
		signal.Notify(reloads, reload)
	}
	// The agent outlives the reader of its output.
	ignoreBrokenPipe()
	quit := make(chan struct{})
	go func() { // ended by stop
		leaving := false
		var poll <-chan time.Time
		for {
			select {
			case <-hangups:
				poll = time.Tick(200 * time.Millisecond)
			case <-poll:
				if !display.IsTerminal(stderr) {
					cancel()
				}
			case s := <-ends:
				switch {
				case !leaving:
					leaving = true
					cancel()
					command.SkipEchoes(s, ends, quit)
				case s == reload: // both the shell and the kernel send it when a terminal closes
				default:
					c.say("ending at once")
					c.exit((&command.SignalError{Signal: s}).ExitCode())
				}
			case <-quit:
				return
			}
		}
	}()
	return signals{ctx: ctx, reload: reloads, stop: func() {
		signal.Stop(ends)
		signal.Stop(reloads)
		signal.Stop(hangups)
		cancel()
		close(quit)
	}}
}

// startAgent starts the agent. An agent that is named after its host keeps the host's short
// name if its data directory belongs to that name.
func (c *call) startAgent(cfg *agent.Config) (*agent.Agent, error) {
	short := *cfg
	short.Cluster.Name, _, _ = strings.Cut(cfg.Cluster.Name, ".")
	a, err := c.openAgent(cfg)
	if errors.Is(err, outbox.ErrOtherNode) && c.String("name") == "" && cfg.Cluster.Security == nil && short.Cluster.Name != cfg.Cluster.Name {
		if a, err := c.openAgent(&short); err == nil {
			c.say("this node is called %s, not %s: its data directory belongs to that name", short.Cluster.Name, cfg.Cluster.Name)
			return a, nil
		}
	}
	return a, err
}

// openAgent opens the control socket and the HTTP ports, and starts the agent on them.
func (c *call) openAgent(cfg *agent.Config) (*agent.Agent, error) {
	path := c.String("socket")
	if path == "" {
		path = socket.DefaultPath(cfg.Cluster.Name)
	}
	control, err := socket.Listen(path)
	if err != nil {
		return nil, agent.StartFault(cfg.Cluster, err)
	}
	cfg.Socket = control
	cfg.HTTP, err = c.listenHTTP(control)
	if err != nil {
		_ = control.Close()
		return nil, err
	}
	var a *agent.Agent
	if cfg.Monitor, err = c.listenMonitor(cfg.Cluster.Name); err == nil {
		a, err = c.startNode(cfg)
	}
	if err != nil {
		cfg.Monitor.Close()
		if cfg.HTTP != nil {
			_ = cfg.HTTP.Close()
		}
		_ = control.Close()
		return nil, err
	}
	return a, nil
}

// startNode starts the agent. Without --bind it takes a free port when the default one is in use,
// so that several agents can be tried on one machine.
func (c *call) startNode(cfg *agent.Config) (*agent.Agent, error) {
	// An agent that was killed left its ready file behind. It is dead, since the
	// socket is ours.
	if path := c.String("ready-file"); path != "" {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, usage("the ready file that was left behind could not be removed: %v", err)
		}
	}
	told := cfg.Cluster.Bind != ""
	if !told {
		cfg.Cluster.Bind = fmt.Sprintf("127.0.0.1:%d", cluster.DefaultPort)
	}
	a, err := agent.Start(*cfg)
	if !told && agent.GossipPortInUse(err) {
		c.say("port %d is taken, so this node uses another one; --bind says which", cluster.DefaultPort)
		cfg.Cluster.Bind = "127.0.0.1:0"
		a, err = agent.Start(*cfg)
	}
	if err != nil {
		return nil, agent.StartFault(cfg.Cluster, err)
	}
	return a, nil
}
