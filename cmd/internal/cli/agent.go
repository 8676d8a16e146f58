package cli

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/cli/terminal"
	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
	"github.com/parley-mesh/parley/internal/preset"
)

func agentCommand() *command.Command {
	return &command.Command{
		Name: "agent", Category: "Nodes", ArgumentFlag: "name", TopLevel: true,
		Summary: "run a node",
		Description: `The agent runs a cluster node and logs to standard error. Other commands on this machine
send and receive messages through it.

To join a cluster, pass --join a seed, which is any node already in the cluster. A seed
can be HOST:PORT, dns+srv://NAME, mdns://CLUSTER (on a local network), or exec:COMMAND
(a command that prints addresses).

To create a secured cluster, use "parley init". Other nodes then pass --join an invitation,
or file:PATH to read one from a file, and use the same command line for every restart. An
invited node listens on all interfaces and stores its identity in --data-dir (default:
~/.local/state/parley/nodes/CLUSTER/NAME). Any other agent listens only on loopback. To
reach it from other machines, set --bind and an --identity (see "parley help ca").

If the seed cannot connect back to an agent that has an identity, for example behind NAT,
the agent becomes a leaf. A leaf sends and receives messages through outbound connections
to two members, its homes.

Incoming messages go to "parley listen". If no listener accepts a message, the sender exits
with code 7, and a stored message waits in its outbox. An agent in a terminal instead prints
messages that have no topic, which counts as handling them (see --print).

The agent can also run listeners itself. Each [[handler]] table in --config accepts the
topic, group, exec, worker, parallel and timeout flags of "parley listen" as keys:

   [[handler]]
   topic = "orders.*"
   group = "workers"
   exec = "./process-order"

A handler whose command cannot run gets no messages, and is retried with a backoff of up to
30 seconds. The agent is not ready until every handler has started once.

An [[event-handler]] table runs a command when membership changes, like
"parley events --exec" (keys: exec, timeout).

A [[port]] table works like "parley expose" (keys: name, to, group) or like
"parley connect --listen" (keys: name, node, listen, wait, timeout).

SIGINT or SIGTERM starts a graceful shutdown, limited by --grace. A second signal forces an
immediate exit. SIGHUP reloads the configuration like "parley reload", with two exceptions
in which it shuts the agent down: the agent has no configuration file, identity or
--http-token-file to reload, or it runs in a terminal without handlers. Under nohup, SIGHUP
never shuts the agent down.

Exit code 10 means that another node is running under the agent's name. Stop or rename
one of the two.`,
		Examples: `
$ parley agent --name node1 &
$ parley agent --name node2 --join 127.0.0.1:7946 &
$ parley agent --name web --http 127.0.0.1:8080 &
$ parley agent --name worker --data-dir data --print off --ready-file worker.ready &
$ parley agent --bind 0.0.0.0:7946 --identity node3 --retry-join 10.0.0.5:7946 # until Ctrl-C`,
		CommonFlags: []string{"name", "join", "retry-join", "bind", "advertise", "data-dir", "identity", "tag", "config"},
		Headings:    []string{"Messages", "Cluster", "Network", "Security", "Plain SP", "HTTP", "Process"},
		Rewrite:     bareLeaf,
		Options:     command.New[agentOptions],
	}
}

type agentOptions struct {
	command.GossipOptions
	httpOptions
	identitySource

	name, bind, advertise      string
	join, retryJoin, endpoints []string
	tag, group, maps           []string
	leaf, leafRate             string
	mtu, maxLeaves             int
	savePower                  bool

	repPort, pullPort, plainRepPort, plainPullPort int
	plain, relay, print                            string

	dataDir, files, socket, readyFile string
	socketGroup                       string
	outboxAt                          []string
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
	f.String(&o.name, "name", "`NAME` of the node, unique in the cluster (default: the host name)").Alias("n")
	f.String(&o.bind, "bind", "`ADDRESS` to listen on for other nodes, TCP and UDP (default: 127.0.0.1:7946, or a free port if that one is taken; 0.0.0.0:7946 after \"parley init\" or an invitation)").
		Alias("b").Heading("Network")
	f.String(&o.advertise, "advertise", "`ADDRESS` that other nodes connect to (default: the --bind address, or the address of the default route)").
		Heading("Network")
	f.String(&o.leaf, "leaf", "run as a leaf, which needs no inbound port: `auto|on|off`; auto does so if the seed cannot dial this node, and --leaf alone means on").
		Default("auto").OnOff().Choices("auto", "on", "off").Heading("Network")
	f.Bool(&o.savePower, "save-power", "as a leaf, send heartbeats only every 24s; failure detection for this node then takes about a minute").
		Heading("Network")
	f.Int(&o.maxLeaves, "max-leaves", "serve as a home for at most `N` leaves; 0: none").Default(preset.MaxLeaves).Heading("Network")
	f.String(&o.leafRate, "leaf-rate", "as a home or relay, limit the bandwidth per caller to `SIZE` per second, such as 2MiB (default: no limit)").
		Heading("Network")
	o.DialFlags(f, "Network")
	f.Int(&o.mtu, "mtu", "limit gossip IP packets to `BYTES`, for tunnels that drop fragments; set it on all nodes (default: 1453)").
		Heading("Network")
	f.Bool(&o.Insecure, "insecure", "allow connections from other machines and users without an --identity; any of them can read messages and claim any name").Dangerous().Heading("Security")
	f.SeedsOrInvitation(&o.join, "join", "join through the seed at `HOST:PORT` or with an invitation, and fail if no seed responds; repeatable").Heading("Cluster")
	f.SeedsOrInvitation(&o.retryJoin, "retry-join", "like --join, but keep retrying the seed at `HOST:PORT` or the invitation; repeatable").Heading("Cluster")
	f.List(&o.endpoints, "endpoints", "allow other nodes to offer services at hosts in `NETWORK`, such as 10.1.0.0/16 or example.com, in addition to their own address; repeatable").
		Heading("Network")
	f.List(&o.tag, "tag", "set a gossip tag, `KEY=VALUE`, which appears in the member list and defines the group @KEY=VALUE; repeatable")
	f.List(&o.group, "group", "add the node and all its listeners to `GROUP` while the agent runs; repeatable").
		Heading("Messages")
	f.List(&o.maps, "map", "replicate the shared map `NAME` for \"parley map\" and clients; with NAME:owned a key is deleted when its node goes away, and with NAME:24h it expires at that age; repeatable").
		Heading("Messages")
	f.Duration(&o.grace, "grace", "graceful shutdown timeout (`TIME`); the last few seconds are reserved for leaving the cluster (default: 5s, or 40s with a [[handler]])").
		Source(&o.graceFrom).Heading("Process")
	f.Bool(&o.check, "check", "validate the flags and --config, then exit").CommandLineOnly().Heading("Process")
	f.Bool(&o.setup, "setup", "create the identity and exit; as root, create it for the packaged service").CommandLineOnly().Heading("Process")
	f.String(&o.dataDir, "data-dir", "`DIRECTORY` for this node's outbox, maps, record of handled messages and other state that survives restarts; do not share it between nodes")
	f.Duration(&o.retryFor, "retry-for", "retry a failing outbox message for at least `TIME` before it becomes a dead letter; later messages for the same node wait (default: 10m)").
		Source(&o.retryForFrom).Heading("Messages")
	f.Duration(&o.groupRetryFor, "group-retry-for", "like --retry-for, the retry `TIME` for messages to a group, which do not block other messages (default: 1h)").
		Source(&o.groupRetryForFrom).Heading("Messages")
	f.Duration(&o.keepResults, "keep-results", "keep the state and result of a finished job for `TIME`; while unread results fill 256 MiB, new jobs with --result are refused (default: 24h)").
		Source(&o.keepResultsFrom).Heading("Messages")
	f.List(&o.outboxAt, "outbox-at", "store group jobs in a shared outbox on `NODES` instead of the local disk: one host, or three or five comma-separated servers that replicate it; set the same value on every agent, including the workers, or :local on an agent that must keep its jobs on its own disk").
		Heading("Messages")
	// Nodes need only the gossip port, but existing configurations may set these two.
	f.Int(&o.repPort, "rep-port", "TCP `PORT` for sends and requests; 0: any free port").Hidden()
	f.Int(&o.pullPort, "pull-port", "TCP `PORT` for pushes; 0: any free port").Hidden()
	f.String(&o.plain, "plain", "accept unauthenticated messages from nanomsg and NNG programs (see \"parley help addr\"): `on|off` (default: on, or off with an --identity or a key)").Dangerous().
		OnOff().Choices("on", "off").Heading("Plain SP")
	f.Int(&o.plainRepPort, "plain-rep-port", "TCP `PORT` for plain requests; 0: any free port").Heading("Plain SP")
	f.Int(&o.plainPullPort, "plain-pull-port", "TCP `PORT` for plain pushes; 0: any free port").Heading("Plain SP")
	f.String(&o.relay, "relay", "use a relay when there is no direct route, and relay for other nodes, including between leaves: `on|off`; without certificates, a relay can read the messages").
		Default("on").OnOff().Choices("on", "off").Heading("Network")
	f.String(&o.print, "print", "print and acknowledge messages for this node that have no listener: `auto|on|off`; auto prints only on a terminal, and only those without a topic").
		Default("auto").OnOff().Choices("auto", "on", "off").Heading("Messages")
	f.String(&o.files, "files", "accept files from \"parley cp\" into `DIRECTORY`, replacing any file with the same name (default: files are rejected)").Dangerous().
		Heading("Messages")
	f.String(&o.socket, "socket", "`PATH` of the control socket (default: NAME.sock in the user's runtime directory)").
		Alias("s").Global().Heading("Process")
	f.String(&o.socketGroup, "socket-group", "let members of the Unix `GROUP` (a name or number) send and receive through the control socket, but not administer the agent").
		Heading("Process")
	f.String(&o.readyFile, "ready-file", "create `FILE` when the agent is ready, as on /readyz, and remove it when it is not").Heading("Process")
	f.String(&o.logLevel, "log-level", "log `LEVEL`: debug, info, warn or error").
		Alias("l").Default("info").Global().Choices("debug", "info", "warn", "error").Heading("Process")
	f.String(&o.logFormat, "log-format", "`FORMAT` of the log and of printed messages: text or json").
		Default("text").Global().Choices("text", "json").Heading("Process")
	o.httpOptions.Flags(f)
	o.FlagsUnder(f, "Security", "Cluster")
	f.Config().Heading("Process")
}

func (o *agentOptions) Run(ctx context.Context, c *command.Invocation) error {
	report := agent.FailureReporter()
	err := o.run(ctx, c)
	report(err)
	return err
}

func (o *agentOptions) run(ctx context.Context, c *command.Invocation) (err error) {
	stderr := c.Stderr // agentConfig may replace c.Stderr
	defer o.release()
	cfg, err := o.agentConfig(ctx, c)
	if err != nil {
		return err
	}
	if hint := o.hintWithoutIdentity(); hint != "" {
		c.Notice("warning: this agent has no identity, so it cannot join a secured cluster; %s", hint)
		defer func() {
			// The error may suggest creating a cluster, which is wrong if the node already has an identity.
			if err != nil {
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
	interactive := terminal.IsTerminal(stderr) && len(cfg.Handlers)+len(cfg.EventHandlers) == 0
	nothingToReload := cfg.Reread == nil && cfg.RereadTokens == nil && cfg.Cluster.Security == nil
	s := catchSignals(ctx, c, interactive || nothingToReload, stderr)
	defer s.stop()
	configureMemory(s.ctx, cfg)
	a, err := agent.Start(cfg)
	if err != nil {
		return err
	}
	return a.Run(s.ctx, s.reload)
}

func (o *agentOptions) hintWithoutIdentity() string {
	if o.Identity != "" || o.Insecure || o.Key != "" || o.KeyFile != "" {
		return ""
	}
	return o.storedIdentityHint()
}

// checkAgent implements --check. It validates the startup settings, the whole configuration file and the handlers'
// shell commands. It binds no port and writes no file, so it is safe while the agent runs.
func checkAgent(ctx context.Context, c *command.Invocation, cfg agent.Config) error {
	if err := c.CheckConfig(); err != nil {
		return err
	}
	if err := cfg.Check(); err != nil {
		return err
	}
	for i, h := range cfg.Handlers {
		if err := shell.Check(ctx, h.Line); err != nil {
			return usage("configuration file %s: %s cannot run: %v", c.ConfigPath, c.TableLabel(handlerTables.Name, i), err)
		}
	}
	for i, h := range cfg.EventHandlers {
		if err := shell.Check(ctx, h.Line); err != nil {
			return usage("configuration file %s: %s cannot run: %v", c.ConfigPath, c.TableLabel(eventHandlerTables.Name, i), err)
		}
	}
	handlers := len(cfg.Handlers) + len(cfg.EventHandlers)
	warn(c, cfg.Warnings())
	if cfg.Cluster.Security != nil && handlers > 0 {
		c.Notice("handlers run as the agent's user, so they can read its private key and change its policy")
	}
	c.Notice("%s is valid: node %s with %s", cmp.Or(c.ConfigPath, "the configuration"), cfg.Cluster.Name, counted(handlers, "handler"))
	return nil
}
