package cli

import (
	"context"
	"log/slog"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/sp"
)

// closeTime is how long a temporary node may take to leave after its call has timed out.
const closeTime = time.Second

// localOptions are the flags of a command that calls the local agent.
//
// A command with a different --timeout, or none, calls AgentOptions.Flags instead of localOptions.Flags. A command that
// has --wait binds it to the wait field.
type localOptions struct {
	command.AgentOptions
	timeout time.Duration
	wait    bool
}

func (o *localOptions) Flags(f *command.Flags) {
	f.Timeout(&o.timeout)
	o.AgentOptions.Flags(f)
}

// clusterOptions are the flags of a command that calls the local agent or, with --join, a temporary node.
type clusterOptions struct {
	localOptions
	command.JoinOptions
}

func (o *clusterOptions) Flags(f *command.Flags) {
	o.localOptions.Flags(f)
	o.JoinOptions.Flags(f)
}

// withAgent calls do with the local agent. The context is cancelled after --timeout or on an interrupt.
func (o *localOptions) withAgent(ctx context.Context, c *command.Invocation, do func(context.Context, *admin.Client) error) error {
	return command.Timed(ctx, o.timeout, func(ctx context.Context) error {
		a, err := o.agent(ctx, c)
		if err != nil {
			return err
		}
		defer a.Close()
		return do(ctx, a)
	})
}

func (o *clusterOptions) withCluster(ctx context.Context, c *command.Invocation, do func(context.Context, admin.Cluster) error) error {
	return command.Timed(ctx, o.timeout, func(ctx context.Context) error { return o.connect(ctx, c, do) })
}

func (o *localOptions) agent(ctx context.Context, c *command.Invocation) (*admin.Client, error) {
	if len(c.Selected.Join) > 0 {
		return nil, usage("this command needs a local agent, but the context %s has only seeds; use --agent NAME instead", c.Selected.Name)
	}
	given, name := o.Socket, o.Agent
	switch bySocket, byName := o.SocketFrom, o.AgentFrom; {
	case given == "" || name == "":
	case bySocket > byName:
		name = ""
	case byName > bySocket:
		given = ""
	default:
		return nil, usage("--socket and --agent both select an agent; use only one of them")
	}
	path, err := socket.Choose(given, name)
	if o.wait && o.timeout > 0 {
		ctx, cancel := context.WithTimeout(ctx, o.timeout)
		defer cancel()
		path, err = agentconn.AwaitAgent(ctx, given, name)
	}
	if err != nil {
		return nil, err
	}
	return admin.New(path), nil
}

func (o *clusterOptions) connect(ctx context.Context, c *command.Invocation, do func(context.Context, admin.Cluster) error) error {
	if len(o.Join) == 0 {
		a, err := o.agent(ctx, c)
		if err != nil {
			return err
		}
		defer a.Close()
		return do(ctx, a)
	}
	node, err := o.dial(ctx, c)
	if err != nil {
		return err
	}
	done := do(ctx, node)
	// Leave gracefully even after an interrupt.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), max(closeTime, remaining(ctx)))
	defer cancel()
	if err := node.Close(ctx); done == nil && err != nil {
		return leaveFault(err)
	}
	return done
}

func leaveFault(err error) error {
	return api.NewFault(api.CodeNoReply, api.Unknown, "leaving the cluster failed, so some messages may be lost (UNKNOWN): "+err.Error(), err)
}

func (o *clusterOptions) dial(ctx context.Context, c *command.Invocation) (*agent.Temporary, error) {
	if err := checkProxy(c, o.GossipOptions); err != nil {
		return nil, err
	}
	m, err := openMembership(ctx, c, o.GossipOptions, nil, cluster.Config{RetryJoin: o.Join, SeedCommand: seedCommands(o.Join)})
	if err != nil {
		return nil, err
	}
	return agent.Dial(ctx, agent.TemporaryConfig{
		Seeds: o.Join, Cluster: m.cluster, Key: m.key, Security: m.security, Insecure: m.insecure,
		Proxy: o.Proxy, NoLeafDirect: o.NoLeafDirect(),
		Profile: cluster.Profile(o.Profile), Logger: verboseLog(c, o.Verbose), SeedCommand: seedCommands(o.Join),
	})
}

// directory calls do with the service directory of the local agent or, with --join, of a temporary node. Advertised
// services stay registered until do returns. The timeout agent.JoinTime applies only to connecting.
func (o *clusterOptions) directory(ctx context.Context, c *command.Invocation, do func(context.Context, sp.Node) error) error {
	first, cancel := context.WithTimeout(ctx, agent.JoinTime)
	defer cancel()
	if len(o.Join) > 0 {
		node, err := o.dial(first, c)
		if err != nil {
			return err
		}
		defer leaveQuietly(ctx, node)
		return do(ctx, node.Directory())
	}
	a, err := o.agent(ctx, c)
	if err != nil {
		return err
	}
	defer a.Close()
	dir, err := admin.OpenDirectory(first, a, func(s string) { c.Notice("%s", display.Line(s)) })
	if err != nil {
		return err
	}
	defer dir.Close()
	return do(ctx, dir)
}

// leaveQuietly closes a temporary node and ignores errors. Use it only if the node has sent no messages.
func leaveQuietly(ctx context.Context, node *agent.Temporary) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTime)
	defer cancel()
	_ = node.Close(ctx)
}

func remaining(ctx context.Context) time.Duration {
	deadline, ok := ctx.Deadline()
	if !ok || ctx.Err() != nil {
		return 0
	}
	return time.Until(deadline)
}

func verboseLog(c *command.Invocation, verbose bool) *slog.Logger {
	if verbose {
		return slog.New(slog.NewTextHandler(c.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	return slog.New(slog.DiscardHandler)
}
