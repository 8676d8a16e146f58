package cli

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/sp"
	"github.com/urfave/cli/v2"
)

func (p *program) exposeCommand() *cli.Command {
	return &cli.Command{
		Name: "expose", Category: "SP sockets", ArgsUsage: "NAME",
		Usage: "offer any SP program under a name",
		Description: `Offers the SP program that listens at --listen under NAME, while this command runs.
--pattern is the program's role: rep, pull, pub, respondent, pair, bus, push, sub,
req, surveyor, pair1 or star. The program is probed every --interval, without
getting a peer. After two failed probes NAME is withdrawn until the program is back.

Peers connect to the program directly, so it must listen on an address that they
reach, on this host or another. In a cluster with identities they connect to this
command instead, which authenticates as the node and forwards their messages; let
the program listen on 127.0.0.1 then. Rejected peers and dropped messages are
logged to standard error.`,
		CustomHelpTemplate: `
$ parley sp rep --listen tcp://127.0.0.1:5555 --data pong &
$ parley expose answers --pattern rep --listen tcp://127.0.0.1:5555 &
$ parley sp req --dial answers -D ping`,
		Flags: append([]cli.Flag{
			text("pattern", "p", "the program's `ROLE`: rep, pull, pub, …", ""),
			text("listen", "", "`URL` where the program listens", ""),
			period("interval", "i", "`TIME` between two probes", 2*time.Second),
			boolean("verbose", "v", "also log ended connections and every failed probe"),
		}, agentAddressFlags()...),
		Action: p.verb("expose", 1, 1, (*call).expose),
	}
}

// exposed is a program that is offered while it is there.
type exposed struct {
	*call
	dir           sp.Directory
	service, role string
	probe         string     // where we reach it
	endpoint      string     // what others are told
	bridge        *sp.Bridge // to the program, in a secured cluster, while it is offered
	offered       bool
	failures      int
}

// patience is how many times in a row a program may fail before it is withdrawn.
const patience = 2

func (c *call) expose() error {
	role, url, interval := c.String("pattern"), c.String("listen"), c.Duration("interval")
	switch {
	case role == "" || url == "":
		return usage("expose needs --pattern and --listen, as in \"parley expose %s --pattern rep --listen tcp://127.0.0.1:5555\"", c.Args().First())
	case interval < 100*time.Millisecond:
		return usage("--interval is %v; it must be at least 100ms", interval)
	}
	service, err := sp.ServiceName(c.Args().First(), role)
	if err != nil {
		return usage("%v", err)
	}
	return c.interruptible(func(ctx context.Context) error {
		return c.directory(ctx, func(ctx context.Context, dir sp.Directory) error {
			x := &exposed{call: c, dir: dir, service: service, role: role}
			host := dir.BindHost()
			if x.secured() {
				host = "127.0.0.1" // nobody else has to reach it
				defer x.closeBridge()
			}
			if x.probe, x.endpoint, err = reachable(url, host); err != nil {
				return err
			}
			return x.watch(ctx, interval)
		})
	})
}

// reachable says where a program that listens at url is reached from here, and what the
// cluster is to be told.
func reachable(url, bindHost string) (probe, endpoint string, err error) {
	rest, ok := strings.CutPrefix(url, "tcp://")
	if !ok {
		return "", "", usage("--listen %s: the cluster can reach tcp:// only; \"parley bridge\" joins other addresses to a name", quote(url))
	}
	host, port, err := net.SplitHostPort(rest)
	if err != nil {
		return "", "", usage("--listen %s: %v; it is written tcp://HOST:PORT", quote(url), err)
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return "", "", usage("--listen %s: %s is not a port from 1 to 65535", quote(url), quote(port))
	}
	own, _ := netip.ParseAddr(bindHost)
	if host == "" || host == "*" {
		host = "0.0.0.0"
	}
	at, err := netip.ParseAddr(host)
	if err != nil && host != "localhost" {
		return "", "", usage("--listen %s: %s is not an IP address; give the address of that host", quote(url), quote(host))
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
		return "", "", usage("--listen %s: other hosts cannot reach a loopback address; let the program listen on %s or on tcp://0.0.0.0:%s, or join it with \"parley bridge\"", quote(url), bindHost, port)
	}
	url = "tcp://" + net.JoinHostPort(at.String(), port)
	return url, url, nil
}

// secured reports whether the nodes prove their names to each other, which the program cannot.
func (x *exposed) secured() bool {
	dir, ok := x.dir.(interface{ Identity() *identity.Identity })
	return ok && dir.Identity() != nil
}

// offer tells the cluster where the program is. Where nodes prove their names, a bridge stands
// before it and does so in its place.
func (x *exposed) offer() error {
	if !x.secured() {
		return x.dir.Advertise(x.service, x.endpoint)
	}
	b, err := sp.NewBridge(x.role, sp.Config{MaxMessage: sp.HardMaxMessage, Logger: x.warningLog()})
	if err != nil {
		return err
	}
	err = b.Back.Dial(x.probe)
	if err == nil {
		_, err = b.Front.Offer(x.dir, x.Args().First())
	}
	if err != nil {
		return errors.Join(err, b.Close())
	}
	x.bridge = b
	return nil
}

// withdraw takes it back. Nothing offered is no error.
func (x *exposed) withdraw() error {
	if x.bridge == nil {
		return x.dir.Withdraw(x.service)
	}
	x.closeBridge()
	return nil
}

// closeBridge ends the bridge, if there is one, which withdraws the name.
func (x *exposed) closeBridge() {
	if x.bridge != nil {
		x.endBridge(x.bridge)
		x.bridge = nil
	}
}

// watch offers the program while it is there, until ctx ends.
func (x *exposed) watch(ctx context.Context, interval time.Duration) error {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		if err := x.look(ctx); err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// look looks after the program once. Its error is for what will not be better next time.
func (x *exposed) look(ctx context.Context) error {
	err := sp.Probe(ctx, x.probe, x.role, sp.Config{})
	switch {
	case ctx.Err() != nil:
	case err == nil && x.offered:
		x.failures = 0
	case err == nil:
		if err := x.offer(); err != nil {
			if f, ok := errors.AsType[*api.Fault](err); ok && f.Code == api.CodeUnreachable {
				x.say("%s", display.Line(err.Error()))
				return nil
			}
			return err
		}
		x.offered, x.failures = true, 0
		x.say("offering %s, which is at %s", x.service, x.probe)
	default:
		x.failures++
		if x.offered && x.failures == patience {
			x.offered = false
			if err := x.withdraw(); err != nil {
				return err
			}
			x.say("withdrew %s until it is back: %s", x.service, display.Line(err.Error()))
		} else if !x.offered && x.failures == 1 {
			x.say("waiting for the program: %s", display.Line(err.Error()))
		} else if x.offered || x.Bool("verbose") {
			x.say("probe failed: %s", display.Line(err.Error()))
		}
	}
	return nil
}
