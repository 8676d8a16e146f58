package spcat

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/localuser"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/sp"
)

func ExposeCommand(host Host) *command.Command {
	return &command.Command{
		Name: "expose", Category: "Ports", Args: "NAME [ADDRESS]", MinArgs: 1, MaxArgs: 2,
		Summary: "offer a local port, Unix socket or SP program under a name",
		Description: `Offers the program at ADDRESS to the cluster as NAME while this command runs. ADDRESS is a
PORT on loopback, HOST:PORT, or the path of a Unix socket. Other nodes reach it with "parley
connect", or with Dial in Go. If there is a policy, they need a "dial" line for NAME. The
connections appear to come from this machine, so the program must not trust them for that
reason alone. To expose a program permanently, add a [[port]] to the agent's configuration.

Without ADDRESS, the command offers the SP program at --listen to SP sockets. --pattern is
the program's role: rep, pull, pub, respondent, pair, bus, push, sub, req, surveyor, pair1
or star. The program is probed every --interval, without seeing a new peer. After two failed
probes, NAME is withdrawn until the program is back. On Linux, a node without an identity
offers only its own user's SP programs, unless it runs with --insecure.

Peers connect to an SP program directly, so it must listen on an address that they can
reach, on any host. In a cluster with identities, peers connect to this command instead,
which authenticates as the node and forwards their messages, so the program should listen on
127.0.0.1. Rejected peers and dropped messages are logged to standard error.`,
		Examples: `
$ parley expose ssh 22 &
$ parley expose postgres 5432 --group db &
$ parley sp rep --listen tcp://127.0.0.1:5555 --data pong &
$ parley expose answers --pattern rep --listen tcp://127.0.0.1:5555 &
$ parley sp req --dial answers -D ping`,
		Options: func() command.Options { return &exposeOptions{host: host} },
	}
}

// exposed is an SP program whose name is advertised while the program responds to probes.
type exposed struct {
	*command.Invocation
	verbose       bool
	dir           sp.Directory
	service, role string
	localURL      string     // where this process reaches the program
	endpoint      string     // the URL that is advertised
	bridge        *sp.Bridge // proxy to the program; set only in a secured cluster, while the name is offered
	offered       bool
	failures      int
}

// maxFailures is the number of consecutive failed probes after which the name is withdrawn.
const maxFailures = 2

type exposeOptions struct {
	host                    Host
	groups                  []string
	pattern, listen         string
	patternFrom, listenFrom command.Source
	interval                time.Duration
	verbose                 bool
	command.AgentOptions
}

func (o *exposeOptions) Flags(f *command.Flags) {
	const heading = "SP programs"
	f.List(&o.groups, "group", "enter `GROUP` while ADDRESS is offered; repeatable").CommandLineOnly()
	f.String(&o.pattern, "pattern", "the program's `ROLE`: rep, pull, pub, …").Alias("p").Source(&o.patternFrom).Heading(heading)
	f.String(&o.listen, "listen", "`URL` where the program listens").Source(&o.listenFrom).Heading(heading)
	f.Duration(&o.interval, "interval", "`TIME` between probes").Alias("i").Default(2 * time.Second).Heading(heading)
	f.Bool(&o.verbose, "verbose", "also log closed connections and every failed probe").Alias("v").Heading(heading)
	o.AgentOptions.Flags(f)
}

func (o *exposeOptions) Run(ctx context.Context, c *command.Invocation) error {
	switch {
	case c.Arg(1) != "" && (o.patternFrom == command.FromFlag || o.listenFrom == command.FromFlag):
		return command.Usage("ADDRESS (for any TCP program) cannot be combined with --pattern and --listen (for an SP program)")
	case c.Arg(1) != "":
		return o.host.ExposePort(ctx, c, o.AgentOptions, o.groups)
	case o.pattern == "" || o.listen == "" || len(o.groups) > 0:
		return command.Usage(`missing ADDRESS; specify a name and the program's address, as in "parley expose web 8080". `+
			`For an SP program, use --pattern and --listen, as in "parley expose %s --pattern rep --listen tcp://127.0.0.1:5555"`, c.Arg(0))
	case o.interval < 100*time.Millisecond:
		return command.Usage("--interval is %v; it must be at least 100ms", o.interval)
	}
	service, err := sp.ServiceName(c.Arg(0), o.pattern)
	if err != nil {
		return command.Usage("%v", err)
	}
	return command.Interruptible(ctx, func(ctx context.Context) error {
		return o.host.WithNode(ctx, c, Cluster{AgentOptions: o.AgentOptions}, func(ctx context.Context, dir sp.Node) error {
			x := &exposed{Invocation: c, verbose: o.verbose, dir: dir, service: service, role: o.pattern}
			host := dir.BindHost()
			if x.secured() {
				host = "127.0.0.1" // only the bridge connects to the program
				defer x.closeBridge()
			}
			x.localURL, x.endpoint, err = programURLs(o.listen, host)
			if err != nil {
				return err
			}
			return x.watch(ctx, o.interval)
		})
	})
}

// programURLs returns the URL at which this process reaches a program that listens at url,
// and the URL to advertise for it.
func programURLs(url, bindHost string) (local, endpoint string, err error) {
	rest, ok := strings.CutPrefix(url, "tcp://")
	if !ok {
		return "", "", command.Usage(`--listen %s: the cluster can reach only tcp:// addresses; use "parley bridge" for other schemes`, strconv.Quote(url))
	}
	host, port, err := net.SplitHostPort(rest)
	if err != nil {
		return "", "", command.Usage("--listen %s: %v; use tcp://HOST:PORT", strconv.Quote(url), err)
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return "", "", command.Usage("--listen %s: %s is not a port from 1 to 65535", strconv.Quote(url), strconv.Quote(port))
	}
	own, _ := netip.ParseAddr(bindHost)
	if host == "" || host == "*" {
		host = "0.0.0.0"
	}
	at, err := netip.ParseAddr(host)
	if err != nil && host != "localhost" {
		return "", "", command.Usage("--listen %s: %s is not an IP address; use the host's IP address", strconv.Quote(url), strconv.Quote(host))
	}
	if host == "localhost" {
		at = netip.AddrFrom4([4]byte{127, 0, 0, 1})
	}
	switch {
	case at.IsUnspecified() && own.IsUnspecified():
		return "tcp://127.0.0.1:" + port, "tcp://0.0.0.0:" + port, nil
	case at.IsUnspecified():
		return "tcp://" + net.JoinHostPort(bindHost, port), "tcp://0.0.0.0:" + port, nil
	case at.IsLoopback() && !own.IsLoopback():
		return "", "", command.Usage(`--listen %s: other hosts cannot reach a loopback address; make the program listen on %s or on tcp://0.0.0.0:%s, or use "parley bridge"`, strconv.Quote(url), bindHost, port)
	}
	url = "tcp://" + net.JoinHostPort(at.String(), port)
	return url, url, nil
}

// secured reports whether the nodes authenticate each other. The program cannot do that, so it then needs a bridge.
func (x *exposed) secured() bool { return access.HostOf(x.dir).Identity != nil }

// offer advertises the program. In a secured cluster it instead advertises a bridge, which authenticates as the node
// and forwards to the program.
func (x *exposed) offer() error {
	if !x.secured() {
		return x.dir.Advertise(x.service, x.endpoint)
	}
	b, err := sp.NewBridge(x.role, sp.Config{MaxMessage: sp.HardMaxMessage, Logger: warningLog(x.Invocation, x.verbose)})
	if err != nil {
		return err
	}
	err = b.Back.Dial(x.localURL)
	if err == nil {
		_, err = b.Front.Offer(x.dir, x.Arg(0))
	}
	if err != nil {
		return errors.Join(err, b.Close())
	}
	x.bridge = b
	return nil
}

func (x *exposed) withdraw() error {
	if x.bridge == nil {
		return x.dir.Withdraw(x.service)
	}
	x.closeBridge()
	return nil
}

// Shutting down the bridge also withdraws the name.
func (x *exposed) closeBridge() {
	if x.bridge != nil {
		shutDownBridge(x.Invocation, x.bridge)
		x.bridge = nil
	}
}

func (x *exposed) watch(ctx context.Context, interval time.Duration) error {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		if err := x.probe(ctx); err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// probe checks the program once, and offers or withdraws its name. It returns an error
// only if the failure is permanent.
func (x *exposed) probe(ctx context.Context) error {
	var cfg sp.Config
	friend.Of(&cfg).Binding.Private = access.HostOf(x.dir).Binding.Private // a private node would not dial another user's program
	err := sp.Probe(ctx, x.localURL, x.role, cfg)
	if errors.As(err, new(*localuser.OtherError)) {
		return command.Usage("%v", err)
	}
	switch {
	case ctx.Err() != nil:
	case err == nil && x.offered:
		x.failures = 0
	case err == nil:
		if err := x.offer(); err != nil {
			if f, ok := errors.AsType[*api.Fault](err); ok && f.Code == api.CodeUnreachable {
				x.Notice("%s", display.Line(err.Error()))
				return nil
			}
			return err
		}
		x.offered, x.failures = true, 0
		x.Notice("offering %s, which is at %s", x.service, x.localURL)
	default:
		x.failures++
		if x.offered && x.failures == maxFailures {
			x.offered = false
			if err := x.withdraw(); err != nil {
				return err
			}
			x.Notice("withdrew %s until it is back: %s", x.service, display.Line(err.Error()))
		} else if !x.offered && x.failures == 1 {
			x.Notice("waiting for the program: %s", display.Line(err.Error()))
		} else if x.offered || x.verbose {
			x.Notice("probe failed: %s", display.Line(err.Error()))
		}
	}
	return nil
}
