package cli

import (
	"context"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/text/display"
)

func (spHost) ExposePort(ctx context.Context, c *command.Invocation, agent command.AgentOptions, groups []string) error {
	spec, err := offeredPort(c.Arg(0), c.Arg(1), groups)
	if err != nil {
		return usage("%v", err)
	}
	a, err := (&localOptions{AgentOptions: agent}).agent(ctx, c)
	if err != nil {
		return err
	}
	defer a.Close()
	notes := noticeLimiter{console: c.Console}
	return command.Interruptible(ctx, func(ctx context.Context) error {
		return a.Expose(ctx, admin.Exposure{
			Name: spec.Name, Groups: spec.Groups, Address: spec.Address,
			Offered: func() { c.Notice("offering %s, which is at %s", spec.Name, spec.Address) },
			Lost:    func(err error) { c.Notice("waiting for the agent: %s", display.Line(err.Error())) },
			Refused: func(err error) { notes.print(sprintf("could not connect a caller to %s: %v", spec.Address, err)) },
		})
	})
}

// noticeLimiter reports failed connections. It prints a repeated message at most once per second, because clients
// often retry in a loop.
type noticeLimiter struct {
	console *command.Console

	mu        sync.Mutex
	last      string
	printedAt time.Time
}

func (n *noticeLimiter) print(note string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if note != n.last || time.Since(n.printedAt) >= time.Second {
		n.last, n.printedAt = note, time.Now()
		n.console.Notice("%s", display.Line(note))
	}
}
