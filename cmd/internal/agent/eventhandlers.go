package agent

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/handler/eventhandler"
	"github.com/parley-mesh/parley/cmd/internal/handler/runner"
	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/monitor/status"
)

type eventHandlerSet struct {
	agent    *Agent
	tasks    sync.WaitGroup
	failures atomic.Uint64 // failed runs, including those of handlers that a reload has removed

	mu       sync.Mutex
	current  []*eventHandler // in configuration file order; copy-on-write
	retiring []*eventHandler // removed by a reload; their last run may still be in progress
	stopped  bool
}

type eventHandler struct {
	*eventhandler.Handler
	spec   eventhandler.Spec
	retire context.CancelCauseFunc
	done   chan struct{}
}

func (h *eventHandler) isDone() bool {
	select {
	case <-h.done:
		return true
	default:
		return false
	}
}

func (s *eventHandlerSet) check(ctx context.Context, specs []eventhandler.Spec) error {
	for _, spec := range specs {
		if slices.ContainsFunc(s.list(), func(h *eventHandler) bool { return h.spec.Line == spec.Line }) {
			continue
		}
		if err := shell.Check(ctx, spec.Line); err != nil {
			return fmt.Errorf("the event handler %q cannot run: %w", spec.Line, err)
		}
	}
	return nil
}

// apply replaces the event handlers with specs and adds the changes to the counts in result. It does not restart an
// unchanged handler, whose command may have triggered the reload.
func (s *eventHandlerSet) apply(specs []eventhandler.Spec, result *api.Reload) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped {
		return
	}
	next, removed := make([]*eventHandler, len(specs)), slices.Clone(s.current)
	for i, spec := range specs {
		if j := slices.IndexFunc(removed, func(h *eventHandler) bool { return h.spec == spec }); j >= 0 {
			next[i] = removed[j]
			removed = slices.Delete(removed, j, j+1)
		}
	}
	for _, h := range removed {
		h.retire(runner.ErrDrain)
	}
	s.retiring = append(slices.DeleteFunc(s.retiring, (*eventHandler).isDone), removed...)
	started := 0
	for i, spec := range specs {
		if next[i] == nil {
			next[i] = s.start(spec, slices.Clone(s.retiring))
			started++
		}
	}
	s.current = next

	replaced := min(started, len(removed))
	result.Added += started - replaced
	result.Replaced += replaced
	result.Removed += len(removed) - replaced
	result.Unchanged += len(specs) - started
}

// start starts an event handler. Its first run waits for the predecessors to exit, because they may write the same
// files.
func (s *eventHandlerSet) start(spec eventhandler.Spec, predecessors []*eventHandler) *eventHandler {
	log := s.agent.cfg.Cluster.Logger.With("event-handler", spec.Line)
	script := runner.Script{
		Line: spec.Line, Timeout: spec.Timeout, Env: slices.Concat(s.agent.handlers.env, []string{"PARLEY_CONTEXT="}),
		Log: func(line string) { log.Info("command output", "line", line) },
	}
	ctx, retire := context.WithCancelCause(context.Background())
	h := &eventHandler{spec: spec, retire: retire, done: make(chan struct{})}
	h.Handler = eventhandler.New(eventhandler.Config{Timeout: spec.Timeout, Failed: func(err error, pause time.Duration) {
		s.failures.Add(1)
		log.Error("event handler failed", "err", err.Error(), "retry", pause.Round(time.Millisecond))
	}})
	s.tasks.Go(func() {
		defer close(h.done)
		for _, p := range predecessors {
			<-p.done
		}
		_ = h.Serve(ctx, membership{s.agent}, script.Run) // it fails only if the node has stopped, which Run reports
	})
	return h
}

func (s *eventHandlerSet) list() []*eventHandler {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.current
}

func (s *eventHandlerSet) describe() (all []api.EventHandler) {
	for _, h := range s.list() {
		all = append(all, api.EventHandler{Command: h.spec.Line, EventHandlerState: h.State()})
	}
	return all
}

// failing describes the failing event handlers for status reports. It omits their errors, which may quote the command
// line, because the policy does not restrict who may read this part of a report.
func (s *eventHandlerSet) failing() (all []status.Handler) {
	for i, h := range s.list() {
		state := h.State()
		if state.FailingSince.IsZero() {
			continue
		}
		reported := status.Handler{EventHandler: i + 1, Trouble: status.Failing, FailedInARow: state.FailedInARow, FailingSince: state.FailingSince}
		if h.spec.Timeout == 0 && !state.RunningSince.IsZero() && time.Since(state.RunningSince) >= eventhandler.DefaultTimeout {
			// Report the run as stuck, because no timeout will stop it and cause a retry.
			reported.Running = 1
		}
		all = append(all, reported)
	}
	return all
}

// drain prevents further runs, and gives those in progress a short time to finish.
func (s *eventHandlerSet) drain() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopped = true
	for _, h := range s.current {
		h.retire(runner.ErrDrain)
	}
}

// wait waits until all commands have exited. Call drain first.
func (s *eventHandlerSet) wait() { s.tasks.Wait() }

// membership is the agent as an eventhandler.Source. Unlike Agent.Events and Agent.Members, it does not fetch the
// services of other nodes, because event handlers ignore service changes and may be configured on every node.
type membership struct{ agent *Agent }

func (m membership) AwaitJoin(ctx context.Context) error { return m.agent.awaitCluster(ctx) }

func (m membership) Members(ctx context.Context) ([]api.Member, error) {
	release, err := m.agent.trackAll(ctx)
	defer release()
	if err != nil {
		return nil, err
	}
	return m.agent.knownMembers(), nil
}

func (m membership) Events(ctx context.Context) iter.Seq2[api.Event, error] {
	release, _ := m.agent.trackAll(ctx) // track the leaves before subscribing; see Agent.Events
	context.AfterFunc(ctx, release)
	events := m.agent.Cluster.Events(ctx)
	return func(yield func(api.Event, error) bool) {
		for e := range events {
			if !yield(m.agent.event(e), nil) {
				return
			}
		}
	}
}
