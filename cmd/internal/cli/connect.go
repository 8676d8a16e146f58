package cli

import (
	"context"
	"log/slog"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/cmd/internal/socket"
	"github.com/parley-mesh/parley/sp"
)

// closeTime is how long a temporary node may take to leave after its call has timed out.
const closeTime = time.Second

// agent returns a client of the local agent. With --wait it waits for the agent, up to --timeout.
func (c *call) agent() (*client.Client, error) { return c.agentWithin(c.Context.Context) }

// agentWithin is agent with a wait that also ends with ctx.
func (c *call) agentWithin(ctx context.Context) (*client.Client, error) {
	if len(c.selected.Join) > 0 {
		return nil, usage("this call needs a local agent, and the context %s has only seeds; use --agent NAME instead", c.selected.Name)
	}
	given, name := c.String("socket"), c.String("agent")
	switch bySocket, byName := c.from["socket"], c.from["agent"]; {
	case given == "" || name == "":
	case bySocket > byName:
		name = ""
	case byName > bySocket:
		given = ""
	default:
		return nil, usage("--socket and --agent both select an agent; give one of them")
	}
	path, err := socket.Choose(given, name)
	if c.Bool("wait") && c.Duration("timeout") > 0 {
		ctx, cancel := context.WithTimeout(ctx, c.Duration("timeout"))
		defer cancel()
		path, err = client.AwaitAgent(ctx, given, name)
	}
	if err != nil {
		return nil, err
	}
	return client.New(path), nil
}

// mail runs do with the local agent or, with --join, a temporary node.
func (c *call) mail(ctx context.Context, do func(context.Context, client.Cluster) error) error {
	seeds := c.StringSlice("join")
	if len(seeds) == 0 {
		a, err := c.agentWithin(ctx)
		if err != nil {
			return err
		}
		defer a.Close()
		return do(ctx, a)
	}
	member, err := c.member()
	if err != nil {
		return err
	}
	node, err := c.dial(ctx, seeds, member)
	if err != nil {
		return err
	}
	done := do(ctx, node)
	// The node leaves in good order after an interrupt, too.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), max(closeTime, remaining(ctx)))
	defer cancel()
	if err := node.Close(ctx); done == nil && err != nil {
		return api.NewFault(api.CodeNoReply, api.Unknown, "leaving the cluster failed, so some messages may be lost (UNKNOWN): "+err.Error(), err)
	}
	return done
}

// dial starts a temporary node and joins seeds.
func (c *call) dial(ctx context.Context, seeds []string, m membership) (*agent.Temporary, error) {
	return agent.Dial(ctx, agent.TemporaryConfig{
		Seeds: seeds, Cluster: m.cluster, Key: m.key, Security: m.security, Insecure: m.insecure,
		Profile: cluster.Profile(c.String("profile")), Logger: c.verboseLog(), SeedCommand: seedCommands(seeds),
	})
}

// directory runs do with the service directory of the local agent or, with --join,
// of a temporary node. The agent offers what do advertises until do returns.
// Connecting may take joinTime; do runs until ctx ends.
func (c *call) directory(ctx context.Context, do func(context.Context, sp.Directory) error) error {
	return c.directoryWith(ctx, c.member, func(ctx context.Context, node sp.Node) error { return do(ctx, node) })
}

// directoryWith is directory for a verb that reads the gossip key in its own way.
func (c *call) directoryWith(ctx context.Context, member func() (membership, error), do func(context.Context, sp.Node) error) error {
	first, cancel := context.WithTimeout(ctx, joinTime)
	defer cancel()
	if seeds := c.StringSlice("join"); len(seeds) > 0 {
		m, err := member()
		if err != nil {
			return err
		}
		node, err := c.dial(first, seeds, m)
		if err != nil {
			return err
		}
		defer func() {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTime)
			defer cancel()
			_ = node.Close(ctx) // nothing was sent through it
		}()
		return do(ctx, node.Directory())
	}
	a, err := c.agent()
	if err != nil {
		return err
	}
	defer a.Close()
	dir, err := client.OpenDirectory(first, a, func(s string) { c.say("%s", display.Line(s)) })
	if err != nil {
		return err
	}
	defer dir.Close()
	return do(ctx, dir)
}

func remaining(ctx context.Context) time.Duration {
	deadline, ok := ctx.Deadline()
	if !ok || ctx.Err() != nil {
		return 0
	}
	return time.Until(deadline)
}

// withAgent runs do with the local agent, within --timeout.
func (c *call) withAgent(do func(context.Context, *client.Client) error) error {
	return c.timed(func(ctx context.Context) error {
		a, err := c.agent()
		if err != nil {
			return err
		}
		defer a.Close()
		return do(ctx, a)
	})
}

// verboseLog is for what runs in this program for one call: it speaks with --verbose only.
func (c *call) verboseLog() *slog.Logger {
	if c.Bool("verbose") {
		return slog.New(slog.NewTextHandler(c.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	return slog.New(slog.DiscardHandler)
}
