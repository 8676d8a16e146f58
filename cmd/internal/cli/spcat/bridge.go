package spcat

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/sp"
)

func BridgeCommand(host Host) *command.Command {
	return &command.Command{
		Name: "bridge", Category: "nanomsg, NNG",
		Summary: "forward between two SP addresses or names",
		Description: `Runs an SP device that forwards messages between --listen and --to, each a URL or a name. Use
it to give SP programs one fixed address for all providers of a name, or to give an external
program a name in the cluster. The bound addresses are printed, one per line.

--pattern is the role that clients find at --listen: rep (for requesters), pull (for
pushers), pub (for subscribers), respondent (for surveyors), pair, pair1, bus or star.

Requests and pushes go to the providers in round-robin order, and wait if there is none.
Publications and surveys go to all peers, and a peer that does not read misses them. Do not
connect bridges in a loop: only requests, surveys, pair1 and star stop after eight hops.`,
		Examples: `
$ parley sp rep --listen resize --data done &
$ parley bridge --pattern rep --listen tcp://127.0.0.1:7000 --to resize &
$ parley sp req --dial tcp://127.0.0.1:7000 --data cat.jpg`,
		Options: func() command.Options { return &bridgeOptions{host: host} },
	}
}

type bridgeOptions struct {
	host       Host
	pattern    string
	listen, to []string
	cluster    Cluster
}

func (o *bridgeOptions) Flags(f *command.Flags) {
	f.String(&o.pattern, "pattern", "`ROLE` that clients find at --listen: rep, pull, pub, …").Alias("p")
	f.List(&o.listen, "listen", "`URL` or NAME for clients; repeatable")
	f.List(&o.to, "to", "`URL` or NAME to forward to; repeatable").Complete(completeNames(o.host, &o.cluster))
	o.cluster.Flags(f)
}

func (o *bridgeOptions) Run(ctx context.Context, c *command.Invocation) error {
	if o.pattern == "" || len(o.listen) == 0 || len(o.to) == 0 {
		return command.Usage(`bridge requires --pattern, --listen and --to, as in "parley bridge --pattern rep --listen tcp://127.0.0.1:7000 --to NAME"`)
	}
	front, err := parseAddresses(o.listen, true)
	if err != nil {
		return err
	}
	back, err := parseAddresses(o.to, false)
	if err != nil {
		return err
	}
	if err := checkNoLoop(front, back, ""); err != nil {
		return err
	}
	b, err := sp.NewBridge(o.pattern, sp.Config{
		MaxMessage: api.MaxMessage,
		Logger:     warningLog(c, o.cluster.Verbose),
	})
	if err != nil {
		return command.Usage("--pattern: %v", err)
	}
	defer b.Close()
	return command.Interruptible(ctx, func(ctx context.Context) error {
		named := func(a address) bool { return a.url == "" }
		if !slices.ContainsFunc(slices.Concat(front, back), named) {
			return runBridge(ctx, c, nil, b, front, back)
		}
		return o.host.WithNode(ctx, c, o.cluster, func(ctx context.Context, node sp.Node) error {
			if err := checkNoLoop(front, back, node.Name()); err != nil {
				return err
			}
			return runBridge(ctx, c, node, b, front, back)
		})
	})
}

// checkNoLoop rejects a bridge that would forward to itself. own is the name of the bridge's node. Forwarding to the
// same name at another node is allowed.
func checkNoLoop(front, back []address, own string) error {
	for _, f := range front {
		for _, b := range back {
			if f.url == b.url && f.name == b.name && (b.node == "" || b.node == own) {
				return command.Usage("--listen and --to are both %s, so forwarded messages would loop back to the bridge", strconv.Quote(f.String()))
			}
		}
	}
	return nil
}

func parseAddresses(words []string, listen bool) (all []address, err error) {
	for _, word := range words {
		a, err := parseAddress(word, listen)
		if err != nil {
			return nil, err
		}
		all = append(all, a)
	}
	return all, nil
}

// runBridge attaches the back socket first, so that the bridge is ready when clients connect.
func runBridge(ctx context.Context, c *command.Invocation, dir sp.Directory, b *sp.Bridge, front, back []address) error {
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
		if err := c.Print(bound + "\n"); err != nil {
			return err
		}
	}
	<-ctx.Done()
	shutDownBridge(c, b)
	return nil
}

func shutDownBridge(c *command.Invocation, b *sp.Bridge) {
	defer b.Close()
	end, cancel := context.WithTimeout(context.Background(), bridgeShutdownTimeout)
	defer cancel()
	if err := b.Shutdown(end); err != nil {
		c.Notice("messages in flight may be lost: %s", display.Line(err.Error()))
	}
	st, bk := b.Front.Stats(), b.Back.Stats()
	c.Notice("bridge: %s from the front, %s from the back, %d dropped",
		display.Count(int(st.MessagesIn), "message"), display.Count(int(bk.MessagesIn), "message"), st.Dropped+bk.Dropped)
}

func warningLog(c *command.Invocation, verbose bool) *slog.Logger {
	level := slog.LevelWarn
	if verbose {
		level = slog.LevelDebug
	}
	return slog.New(slog.NewTextHandler(c.Stderr, &slog.HandlerOptions{Level: level}))
}

const bridgeShutdownTimeout = 2 * time.Second

func bridgeFault(a address, err error) error {
	if f, ok := errors.AsType[*api.Fault](err); ok {
		return f
	}
	return command.Usage("%s: %v", a, err)
}
