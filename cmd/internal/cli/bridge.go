package cli

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/sp"
	"github.com/urfave/cli/v2"
)

func (p *program) bridgeCommand() *cli.Command {
	return &cli.Command{
		Name: "bridge", Category: "SP sockets", ArgsUsage: "",
		Usage: "forward between two SP addresses or names",
		Description: `Forwards messages between --listen and --to, each a URL or a name: an SP device.
So any SP program reaches the providers of a name at one fixed address, and a
program elsewhere gets a name here. --pattern is the role that clients find at
--listen: rep (for requesters), pull (for pushers), pub (for subscribers),
respondent (for surveyors), pair, pair1, bus or star.

Requests and pushes go to one provider, in turn, and wait while there is none.
Publications and surveys go to all peers; a peer that does not read misses them.
Do not form a ring of bridges: only requests, surveys, pair1 and star stop after
eight hops.

Standard output gets the bound addresses, one a line.`,
		CustomHelpTemplate: `
$ parley sp rep --listen resize --data done &
$ parley bridge --pattern rep --listen tcp://127.0.0.1:7000 --to resize &
$ parley sp req --dial tcp://127.0.0.1:7000 --data cat.jpg`,
		Flags: append(append([]cli.Flag{
			text("pattern", "p", "`ROLE` that clients find at --listen: rep, pull, pub, …", ""),
			list("listen", "", "`URL` or NAME for clients; repeatable"),
			list("to", "", "`URL` or NAME to forward to; repeatable"),
		}, agentAddressFlags()...), joinFlags()...),
		Action: p.verb("bridge", 0, 0, (*call).bridge),
	}
}

func (c *call) bridge() error {
	role := c.String("pattern")
	if role == "" || len(c.StringSlice("listen")) == 0 || len(c.StringSlice("to")) == 0 {
		return usage("bridge needs --pattern, --listen and --to, as in \"parley bridge --pattern rep --listen tcp://127.0.0.1:7000 --to NAME\"")
	}
	front, err := c.bridgeAddresses("listen", true)
	if err != nil {
		return err
	}
	back, err := c.bridgeAddresses("to", false)
	if err != nil {
		return err
	}
	if err := comesBack(front, back, ""); err != nil {
		return err
	}
	b, err := sp.NewBridge(role, sp.Config{
		MaxMessage: api.MaxMessage,
		Logger:     c.warningLog(),
	})
	if err != nil {
		return usage("--pattern: %v", err)
	}
	defer b.Close()
	return c.interruptible(func(ctx context.Context) error {
		named := func(a spAddress) bool { return a.url == "" }
		if !slices.ContainsFunc(slices.Concat(front, back), named) {
			return c.runBridge(ctx, nil, b, front, back)
		}
		return c.cluster().directory(ctx, c.typed, func(ctx context.Context, node sp.Node) error {
			if err := comesBack(front, back, node.Name()); err != nil {
				return err
			}
			return c.runBridge(ctx, node, b, front, back)
		})
	})
}

// comesBack refuses a bridge on the node called own whose two sides are one address. What
// another node offers under the same name is not.
func comesBack(front, back []spAddress, own string) error {
	for _, f := range front {
		for _, b := range back {
			if f.url == b.url && f.name == b.name && (b.node == "" || b.node == own) {
				return usage("--listen and --to are both %s: forwarded messages would come back to the bridge", quote(f.String()))
			}
		}
	}
	return nil
}

func (c *call) bridgeAddresses(flag string, listen bool) (all []spAddress, err error) {
	for _, word := range c.StringSlice(flag) {
		a, err := parseSPAddress(word, listen)
		if err != nil {
			return nil, err
		}
		all = append(all, a)
	}
	return all, nil
}

// runBridge is the bridge until ctx ends. The back comes first: clients find it ready.
func (c *call) runBridge(ctx context.Context, dir sp.Directory, b *sp.Bridge, front, back []spAddress) error {
	for _, a := range back {
		if _, err := a.attach(b.Back, dir); err != nil {
			return bridgeFault(a, err)
		}
	}
	for _, a := range front {
		bound, err := a.attach(b.Front, dir)
		if err != nil {
			return bridgeFault(a, err)
		}
		if _, err := c.Stdout.Write([]byte(bound + "\n")); err != nil {
			return err
		}
	}
	<-ctx.Done()
	c.endBridge(b)
	return nil
}

// endBridge shuts b down and reports its counters.
func (c *call) endBridge(b *sp.Bridge) {
	defer b.Close()
	end, cancel := context.WithTimeout(context.Background(), bridgeTime)
	defer cancel()
	if err := b.Shutdown(end); err != nil {
		c.say("messages in flight may be lost: %s", display.Line(err.Error()))
	}
	st, bk := b.Front.Stats(), b.Back.Stats()
	c.say("bridge: %s from the front, %s from the back, %d dropped",
		counted(int(st.MessagesIn), "message"), counted(int(bk.MessagesIn), "message"), st.Dropped+bk.Dropped)
}

// warningLog writes warnings to standard error, and everything with --verbose.
func (c *call) warningLog() *slog.Logger {
	level := slog.LevelWarn
	if c.Bool("verbose") {
		level = slog.LevelDebug
	}
	return slog.New(slog.NewTextHandler(c.Stderr, &slog.HandlerOptions{Level: level}))
}

// bridgeTime bounds a bridge's shutdown.
const bridgeTime = 2 * time.Second

// bridgeFault is the fault for an address that cannot be used.
func bridgeFault(a spAddress, err error) error {
	if f, ok := errors.AsType[*api.Fault](err); ok {
		return f
	}
	return usage("%s: %v", a, err)
}
