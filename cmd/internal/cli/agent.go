package cli

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/cmd/internal/shell"
)

func agentCommand() *command.Command {
	return &command.Command{
		Name: "agent", Category: "Nodes", ArgumentFlag: "name", TopLevel: true,
		Summary: "run a node",
		Description: `The agent is a node of the cluster. The other commands on this machine send and receive
through it. It logs to standard error.

To join a cluster, give the agent a seed: any node that is in it already. A seed of --join
or --retry-join is HOST:PORT, dns+srv://NAME, mdns://CLUSTER for nodes in one network, or
exec:COMMAND, which prints addresses.

A secured cluster begins with "parley init". Other nodes join it by an invitation in place
of a seed, or by file:PATH with one. The same command serves for each restart. Such a node
listens on all interfaces, and keeps its identity in --data-dir, which then defaults to
~/.local/state/parley/nodes/CLUSTER/NAME.

Only this machine can reach any other agent, unless --bind says otherwise. Then it needs
an --identity, which "parley ca init" and "parley ca issue NAME" make.

An agent with an identity becomes a leaf if its seed cannot connect back to it, as behind
NAT or without --bind. A leaf keeps connections to two members, its homes, and sends and
receives all that a member does. "parley doctor" says why a node is a leaf.

Messages go to "parley listen". If no listener takes a message, the agent does this:

   without a topic  prints it on standard output, and it counts as handled
   with a topic     rejects it, and the sender gets exit code 7
   from an outbox   leaves it in the sender's outbox; at a terminal,
                    prints it if it has no topic

With --print on the agent prints and acknowledges all three kinds, with --print off none.

With --data-dir the agent keeps the messages of "parley send --outbox" until they are
handled, and remembers which messages of other outboxes it has handled. It also counts
its starts there, so that the cluster accepts a restart even if the clock went back.

Programs that use nanomsg or NNG (nngcat, nanocat, pynng, mangos) speak SP, the Scalability
Protocols. They can send the agent plain messages, which have no sender and no topic;
"parley addr" shows where. With an identity or a gossip key that needs --plain on.

Each [[handler]] of --config is a listener that the agent runs itself. Its keys are
the flags topic, group, exec, worker, parallel and timeout of "parley listen":

   [[handler]]
   topic = "orders.*"
   group = "workers"
   exec = "./process-order"

A handler whose command cannot run is tried again after a pause that grows to 30 seconds.
Meanwhile it gets no messages, and "parley info" says why. Until each handler has come
up once, /readyz and "parley info --ready --handlers" fail.

Each [[port]] does the work of "parley expose NAME ADDRESS", with the keys name, to and
group, or of "parley connect --listen", with name, node, listen, wait and timeout.

The --ready-file appears when a seed has accepted the node, or when each seed of
--retry-join was tried once and none answered. It is removed when the agent stops.

An interrupt or SIGTERM makes the agent leave the cluster within --grace. A second signal
ends it at once. Two signals within a moment, as timeout(1) sends them, count as one.

SIGHUP reloads the identity, and the handlers, ports, maps, log level and tags of --config. "parley reload"
does that too, and says whether it worked. If there is nothing to reload, or the agent runs
at a terminal without handlers, SIGHUP makes it leave instead (not under nohup).
A reload also applies the --http-token-file.

Exit code 10 means that another node took the agent's name. Do not restart it then:
the two would displace each other for ever.`,
		Examples: `
$ parley agent --name node1 &
$ parley agent --name node2 --join 127.0.0.1:7946 &
$ parley agent --name web --http 127.0.0.1:8080 &
$ parley agent --name worker --data-dir data --print off --ready-file worker.ready &
$ parley agent --bind 0.0.0.0:7946 --identity node3 --retry-join 10.0.0.5:7946 # until Ctrl-C`,
		Headings: []string{"Cluster", "Network", "Security", "Plain SP", "HTTP", "Process", "Older releases"},
		Rewrite:  bareLeaf,
		Options:  command.New[agentOptions],
	}
}

type agentOptions struct {
	command.GossipOptions
	httpOptions
	origin

	name, bind, advertise      string
	join, retryJoin, endpoints []string
	tag, group, maps           []string
	tagFrom                    command.Source
	leaf, leafRate             string
	mtu, maxLeaves             int
	savePower                  bool

	repPort, pullPort, plainRepPort, plainPullPort int
	plain, relay, print                            string

	dataDir, files, socket, readyFile string
	socketGroup                       string
	logLevel, logFormat               string
	retryFor, groupRetryFor           time.Duration
	keepResults                       time.Duration
	grace                             time.Duration
	graceFrom                         command.Source
	retryForFrom, groupRetryForFrom   command.Source
	keepResultsFrom                   command.Source
	check, setup                      bool
}

func (o *agentOptions) Flags(f *command.Flags) {
	f.String(&o.name, "name", "`NAME` of the node, unique in the cluster (default: the host's name)").Alias("n")
	f.String(&o.bind, "bind", "`ADDRESS` to listen on for other nodes, TCP and UDP (default: 127.0.0.1:7946, or a free port there if that one is taken; 0.0.0.0 for an invited node)").
		Alias("b").Heading("Network")
	f.String(&o.advertise, "advertise", "`ADDRESS` that other nodes connect to (default: that of --bind, or of the default route)").
		Heading("Network")
	f.String(&o.leaf, "leaf", "be reached through other members, and need no open port: `auto|on|off`; auto does so if the seed cannot dial this node, and a bare --leaf means on").
		Default("auto").OnOff().Choices("auto", "on", "off").Heading("Network")
	f.Bool(&o.savePower, "save-power", "as a leaf, send heartbeats only every 24s; if this node vanishes, it is listed as failed about a minute later").
		Heading("Network")
	f.Int(&o.maxLeaves, "max-leaves", "let at most `N` leaves be reached through this node; 0: none").Default(cluster.DefaultMaxLeaves).Heading("Network")
	f.String(&o.leafRate, "leaf-rate", "as a home or relay, forward at most this `SIZE` a second, such as 2MiB, for one caller (default: no limit)").
		Heading("Network")
	o.DialFlags(f, "Network")
	f.Int(&o.mtu, "mtu", "limit gossip to IP packets of so many `BYTES`, for a tunnel that drops fragments; give it to all nodes (default: 1453)").
		Heading("Network")
	f.Bool(&o.Insecure, "insecure", "allow other machines without an --identity: any of them can read messages and claim any name").Heading("Security")
	f.SeedsOrInvitation(&o.join, "join", "join the cluster at `HOST:PORT` or by an invitation, and fail if no seed answers; repeatable").Heading("Cluster")
	f.SeedsOrInvitation(&o.retryJoin, "retry-join", "join the cluster at `HOST:PORT` or by an invitation, and keep trying; repeatable").Heading("Cluster")
	f.List(&o.endpoints, "endpoints", "let other nodes offer services at hosts in `NETWORK`, not only at their own address; such as 10.1.0.0/16 or example.com; repeatable").
		Heading("Network")
	f.List(&o.tag, "tag", "a gossip tag: a `KEY=VALUE` that this node claims, for the member list and @KEY=VALUE; repeatable").Source(&o.tagFrom)
	f.List(&o.group, "group", "be in this `GROUP` while the agent runs, with all its listeners; repeatable")
	f.List(&o.maps, "map", "hold a copy of the shared map `NAME`, for \"parley map\" and clients; in NAME:owned a key goes with its node, and in NAME:24h at that age; repeatable")
	f.Duration(&o.grace, "grace", "`TIME` to stop in; accepted messages get all of it but the last seconds (default: 5s, and 40s with a [[handler]])").
		Source(&o.graceFrom).Heading("Process")
	f.Bool(&o.check, "check", "check the flags and all of --config, and start nothing").CommandLineOnly().Heading("Process")
	f.Bool(&o.setup, "setup", "only make the identity, for a service that runs the node; as root, for that of the package").CommandLineOnly().Heading("Process")
	f.String(&o.dataDir, "data-dir", "`DIRECTORY` in which this node alone keeps its outbox, its maps and what it must remember across restarts")
	f.Duration(&o.retryFor, "retry-for", "retry a failing message of the outbox for at least this `TIME`, then set it aside as a dead letter; later messages for its node wait meanwhile (default: 10m)").
		Source(&o.retryForFrom)
	f.Duration(&o.groupRetryFor, "group-retry-for", "the `TIME` of --retry-for for a message to a group; other messages do not wait for it (default: 1h)").
		Source(&o.groupRetryForFrom)
	f.Duration(&o.keepResults, "keep-results", "keep the state and the result of an ended job for this `TIME`; beyond 256 MiB in all, the oldest go sooner (default: 24h)").
		Source(&o.keepResultsFrom)
	f.Int(&o.repPort, "rep-port", "TCP `PORT` for the sends and requests of nodes that run Parley 0.2 or older; 0: any free one").Heading("Older releases")
	f.Int(&o.pullPort, "pull-port", "TCP `PORT` for the pushes of nodes that run Parley 0.2 or older; 0: any free one").Heading("Older releases")
	f.String(&o.plain, "plain", "accept unauthenticated messages of programs that speak SP: `on|off` (default: on, and off with an --identity or a key)").
		OnOff().Choices("on", "off").Heading("Plain SP")
	f.Int(&o.plainRepPort, "plain-rep-port", "TCP `PORT` for plain requests; 0: any free one").Heading("Plain SP")
	f.Int(&o.plainPullPort, "plain-pull-port", "TCP `PORT` for plain pushes; 0: any free one").Heading("Plain SP")
	f.String(&o.relay, "relay", "send through another node when there is no direct path, and relay for others, also as a home between leaves; without certificates, a relay can read the messages: `on|off`").
		Default("on").OnOff().Choices("on", "off").Heading("Network")
	f.String(&o.print, "print", "print and acknowledge messages that have no listener: `auto|on|off`; auto prints those without a topic").
		Default("auto").OnOff().Choices("auto", "on", "off")
	f.String(&o.files, "files", "accept files sent with \"parley cp\" into this `DIRECTORY`; a file of the same name is replaced (default: files are rejected)")
	f.String(&o.socket, "socket", "control socket, a `PATH` (default: NAME.sock in the user's runtime directory)").
		Alias("s").Global().Heading("Process")
	f.String(&o.socketGroup, "socket-group", "let the members of this Unix `GROUP`, a name or number, send and receive through the control socket; they cannot administer the agent").
		Heading("Process")
	f.String(&o.readyFile, "ready-file", "`FILE` to write when the node is ready, and to remove at the end").Heading("Process")
	f.String(&o.logLevel, "log-level", "`LEVEL` of the log: debug, info, warn or error").
		Alias("l").Default("info").Global().Choices("debug", "info", "warn", "error").Heading("Process")
	f.String(&o.logFormat, "log-format", "`FORMAT` of the log and of printed messages: text or json").
		Default("text").Global().Choices("text", "json").Heading("Process")
	o.httpOptions.Flags(f)
	o.FlagsUnder(f, "Security", "Cluster")
	f.Config().Heading("Process")
}

// Run runs a node until it is told to stop.
func (o *agentOptions) Run(ctx context.Context, c *command.Invocation) error {
	report := agent.FailureReporter()
	err := o.run(ctx, c)
	report(err)
	return err
}

func (o *agentOptions) run(ctx context.Context, c *command.Invocation) (err error) {
	stderr := c.Stderr // agentConfig may replace it
	defer o.release()
	cfg, err := o.agentConfig(ctx, c)
	if err != nil {
		return err
	}
	if hint := o.hintWithoutIdentity(); hint != "" {
		c.Say("warning: this agent has no identity, so it cannot join a secured cluster; %s", hint)
		defer func() {
			if err != nil { // the error's own advice would create a second cluster
				err = fmt.Errorf("%w; however, %s", err, hint)
			}
		}()
	}
	if o.check {
		return checkAgent(ctx, c, cfg)
	}
	if o.founder != nil {
		o.founder.syncAtStart(ctx, c, cfg.Cluster.Security.Identity)
	}
	if o.setup {
		return o.finishSetup(ctx, c, cfg)
	}
	if o.founder != nil {
		o.founder.inviteAtStart(ctx, c, &cfg)
	}
	interactive := display.IsTerminal(stderr) && len(cfg.Handlers) == 0
	nothingToReload := cfg.Reread == nil && cfg.RereadTokens == nil && cfg.Cluster.Security == nil
	s := catchSignals(ctx, c, interactive || nothingToReload, stderr)
	defer s.stop()
	a, err := agent.Start(cfg)
	if err != nil {
		return err
	}
	return a.Run(s.ctx, s.reload)
}

// hintWithoutIdentity is storedIdentityHint for an agent that was given neither an identity nor another way to secure it.
func (o *agentOptions) hintWithoutIdentity() string {
	if o.Identity != "" || o.Insecure || o.Key != "" || o.KeyFile != "" {
		return ""
	}
	return o.storedIdentityHint()
}

// checkAgent makes the checks of a start, and checks the tables of other commands and the commands
// of handlers too. It binds and writes nothing, so it works beside the running agent.
func checkAgent(ctx context.Context, c *command.Invocation, cfg agent.Config) error {
	if err := c.CheckConfig(); err != nil {
		return err
	}
	if err := cfg.Check(); err != nil {
		return err
	}
	for i, h := range cfg.Handlers {
		if err := shell.Check(ctx, h.Line); err != nil {
			return usage("configuration file %s: %s cannot run: %v", c.ConfigPath, handlerTable(i), err)
		}
	}
	for _, w := range cfg.Warnings() {
		c.Say("warning: %s", w)
	}
	if cfg.Cluster.Security != nil && len(cfg.Handlers) > 0 {
		c.Say("handlers run as the agent's user, so they can read its key and change its policy")
	}
	c.Say("%s is valid: node %s with %s", cmp.Or(c.ConfigPath, "the configuration"), cfg.Cluster.Name, counted(len(cfg.Handlers), "handler"))
	return nil
}
