package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/internal/boundedfile"
	"github.com/parley-mesh/parley/internal/durable"
	"github.com/parley-mesh/parley/unicast"
)

// joinSeeds returns nil when the agent is ready. One seed of --join must answer.
// The seeds of --retry-join need not, but an agent that they reject waits for another node.
func (c *call) joinSeeds(ctx context.Context, a *agent.Agent, systemd *supervisor) error {
	seeds := c.StringSlice("join")
	if len(seeds) > 0 {
		c.say("joining %s", strings.Join(seeds, ", "))
		bounded, cancel := context.WithTimeout(ctx, joinTime)
		defer cancel()
		if _, err := a.Join(bounded, seeds); err != nil && !errors.Is(err, cluster.ErrSelf) {
			return err
		}
	}
	if len(seeds) == 0 || a.Cluster.Stats().Alive <= 1 {
		err := a.Bootstrap(ctx)
		if errors.As(err, new(*cluster.JoinError)) && ctx.Err() == nil {
			status := "not ready, still trying: " + err.Error()
			systemd.send(statusLine(status))
			c.say("%s", display.Line(status))
			err = waitForPeer(ctx, a)
		}
		if err != nil {
			return err
		}
	}
	if alive := a.Cluster.Stats().Alive; alive > 1 {
		c.say("joined: %s alive", counted(alive, "node"))
	} else if len(seeds)+len(c.StringSlice("retry-join")) > 0 {
		c.say("alone so far: no other seed has answered; \"parley info\" shows each seed")
	}
	return nil
}

// waitForPeer waits until another node is alive.
func waitForPeer(ctx context.Context, a *agent.Agent) error {
	for range a.Cluster.Providers(ctx, unicast.ServiceRep) {
		if a.Cluster.Stats().Alive > 1 {
			return nil
		}
	}
	return cmp.Or(ctx.Err(), cluster.ErrClosed)
}

// readyFile is the file of --ready-file. It has the node's name, address and process id, one a line.
type readyFile struct {
	path string // empty: there is none

	mu      sync.Mutex
	written bool
	content string // as written
	removed bool
}

// write creates the file atomically. It does nothing after remove. On a full disk the file stays
// empty, which takes no block and still tells that the agent is ready.
func (r *readyFile) write(a *agent.Agent) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.path == "" || r.removed {
		return nil
	}
	r.content = fmt.Sprintf("name=%s\naddr=%s\npid=%d\n", a.Cluster.Name(), a.Cluster.Addr(), os.Getpid())
	err := durable.WriteFile(r.path, 0o644, []byte(r.content))
	if durable.IsFull(err) {
		a.Logger().Warn("the disk is full, so the ready file is empty", "file", r.path)
		r.content = ""
		err = durable.WriteFile(r.path, 0o644, nil)
	}
	r.written = err == nil
	return err
}

// remove removes the file, unless another agent has replaced it.
func (r *readyFile) remove() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.removed = true
	if !r.written {
		return
	}
	if now, err := boundedfile.ReadRegular(r.path, maxReadyFile); err == nil && string(now) == r.content {
		_ = os.Remove(r.path) // the next agent removes it, or says why it cannot
	}
}
