package agent

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/text/display"
)

const livenessTimeout = 4 * time.Second

// CheckLive returns nil if the agent is not deadlocked: it can ping itself and acquire the locks that guard members,
// connections and listeners. Neither peers nor busy handlers affect the result. An agent that is shutting down counts
// as live, so that a supervisor lets it finish.
func (a *Agent) CheckLive(ctx context.Context) error {
	err := a.selfCheck.run(ctx, func() error {
		a.parts.Limits() // called only to check that the locks can be acquired
		_, err := a.Mail.Ping(a.ctx, a.Cluster.Name())
		return err
	})
	if a.stopped.Load() {
		return nil
	}
	return err
}

// checkReady is the readiness test of /readyz, "parley info --ready", systemd and the ready file. It returns an error
// if the agent should not be given work. Every configured handler must have started once, unless handlers is false.
// That weaker test is for clients that wait for the agent, because such a client may itself be a starting handler.
//
// The test is local to the node. Once the agent has joined, neither unreachable peers nor a failing store make it
// unready, because it still serves everything else. A server of a replicated outbox must also pass
// replica.Server.CheckReady.
func (a *Agent) checkReady(ctx context.Context, handlers bool) error {
	if err := a.checkState(handlers); err != nil {
		return err
	}
	return a.CheckLive(ctx)
}

// checkState is checkReady without the liveness check, whose ping counts in the statistics.
func (a *Agent) checkState(handlers bool) error {
	if a.stopped.Load() {
		return errors.New("the agent is shutting down")
	}
	if a.drains.Load() > 0 {
		return errors.New("the agent is draining its outbox in order to leave the cluster")
	}
	if id := a.Cluster.Identity(); id != nil {
		if err := checkValidity(id.Name(), id.Certificate(), friend.Of(a.parts).Status().Trust(), time.Now()); err != nil {
			return err
		}
	}
	if why := a.whyRevoked(); why != "" {
		return errors.New(why)
	}
	if !a.hasJoined() {
		if r := a.Cluster.Stats().Refusal; r.Node != "" {
			return fmt.Errorf("the agent is still joining: %s %s; %s", display.Word(r.Node), r.Reason, r.Remedy)
		}
		return errors.New(`the agent is still joining, or its seeds reject it; see "parley info" for each seed`)
	}
	if a.replica != nil {
		if err := a.replica.CheckReady(); err != nil {
			return err
		}
	}
	for _, h := range a.handlers.list() {
		if handlers && !h.State().CameUp {
			return fmt.Errorf(`the handler for %s has not started yet; see "parley info" for the reason`, h.Scope())
		}
	}
	return nil
}

// selfCheck runs a check that may hang. Concurrent callers share the check in progress, so a deadlock leaks only one
// goroutine.
type selfCheck struct {
	mu      sync.Mutex
	running *checkResult
}

type checkResult struct {
	done chan struct{}
	err  error
}

func (s *selfCheck) run(ctx context.Context, check func() error) error {
	s.mu.Lock()
	r := s.running
	if r == nil {
		r = &checkResult{done: make(chan struct{})}
		s.running = r
		go func() {
			r.err = check()
			s.mu.Lock()
			defer s.mu.Unlock()
			s.running = nil
			close(r.done)
		}()
	}
	s.mu.Unlock()
	select {
	case <-r.done:
		return r.err
	case <-time.After(livenessTimeout):
		return fmt.Errorf("the agent did not respond to its own liveness check within %v; send SIGQUIT to stop it and dump its goroutines", livenessTimeout)
	case <-ctx.Done():
		return ctx.Err()
	}
}
