package cli

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/runner"
)

// handlerSet runs the [[handler]] tables of an agent. One goroutine calls apply and stop.
type handlerSet struct {
	agent *agent.Agent
	log   *slog.Logger
	env   []string

	ctx    context.Context
	cancel context.CancelFunc
	tasks  sync.WaitGroup

	mu      sync.Mutex // guards current and each state
	current []*handler
}

type handler struct {
	spec   handlerSpec
	retire context.CancelCauseFunc
	state  api.Handler
}

func (s handlerSpec) initialState() api.Handler {
	return api.Handler{Command: s.command, Worker: s.worker, Subscribes: s.subscribes, Topics: s.topics, Groups: s.groups, Parallel: s.parallel}
}

// newHandlerSet returns an empty set. Verbs in its commands use this agent.
// The commands do not inherit the secrets in the agent's variables.
func newHandlerSet(a *agent.Agent, log *slog.Logger) *handlerSet {
	info, _ := a.Info(context.Background())
	socket, _ := filepath.Abs(info.Socket)
	s := &handlerSet{agent: a, log: log, env: []string{"PARLEY_SOCKET=" + socket, "PARLEY_AGENT=", "PARLEY_KEY=", envToken + "="}}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// apply makes specs the agent's handlers. Unchanged ones keep running, or are tried at once
// if they are out of service. New ones attach before old ones drain, so no message meets a gap.
func (s *handlerSet) apply(specs []handlerSpec) {
	var next []*handler
	var starting sync.WaitGroup
	s.mu.Lock()
	old := slices.Clone(s.current)
	for _, spec := range specs {
		if i := slices.IndexFunc(old, func(h *handler) bool { return h.state.Ready > 0 && reflect.DeepEqual(h.spec, spec) }); i >= 0 {
			next = append(next, old[i])
			old = slices.Delete(old, i, i+1)
		} else {
			next = append(next, s.start(spec, &starting))
		}
	}
	s.mu.Unlock()
	s.update(func() { s.current = next })
	starting.Wait()
	for _, h := range old {
		h.retire(runner.ErrRetired)
	}
}

// start starts a handler. starting is done when each of its listeners has attached or failed once.
func (s *handlerSet) start(spec handlerSpec, starting *sync.WaitGroup) *handler {
	ctx, retire := context.WithCancelCause(s.ctx)
	h := &handler{spec: spec, retire: retire, state: spec.initialState()}
	n, opts := spec.listeners()
	starting.Add(n)
	for range n {
		s.tasks.Go(func() { s.supervise(ctx, h, opts, sync.OnceFunc(starting.Done)) })
	}
	return h
}

// supervise keeps one listener of h attached until ctx ends or the agent stops.
func (s *handlerSet) supervise(ctx context.Context, h *handler, opts api.ListenOptions, tried func()) {
	defer tried()
	log := s.log.With("handler", h.spec.command)
	r := runner.Restarter{Command: h.spec.command, Worker: h.spec.worker, Grace: h.spec.grace, Env: s.env}
	r.Output = func(line string) { log.Info("worker output", "line", line) }
	r.Failed = func(err error, pause time.Duration) {
		s.update(func() {
			h.state.Failures++
			h.state.Error, h.state.Retry = err.Error(), time.Now().Add(pause)
		})
		log.Error("handler cannot run", "err", err.Error(), "retry", pause)
		tried()
	}
	r.Serve = func(ctx context.Context, run runner.Func) error {
		l := &runner.Listener{Agent: sourceAt(s.agent, h.spec.subscribes), Opts: opts, Run: run, Grace: math.MaxInt64} // messages have their own deadlines
		l.Warn = func(format string, args ...any) { log.Warn(sprintf(format, args...)) }
		l.Print = func(m api.Message) error {
			log.Debug("handling a message", "kind", m.Kind, "from", m.Sender(), "topic", m.Topic, "id", m.ID)
			return nil
		}
		l.Attached = func(string) {
			s.update(func() { h.state.Ready += opts.Slots })
			log.Info("handler started", "for", scopeText(opts.Topics, opts.Groups))
			tried()
		}
		err := l.Serve(ctx)
		if l.Session != "" {
			s.update(func() { h.state.Ready -= opts.Slots })
		}
		if f, ok := errors.AsType[*api.Fault](err); ok && f.Code != api.CodeUnreachable {
			return &runner.BrokenError{Err: err} // such as a group that the policy may allow later
		}
		return err
	}
	_ = r.Run(ctx) // fails only because the agent stops
}

// update makes a change and reports the new state to the agent.
func (s *handlerSet) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	states := make([]api.Handler, len(s.current))
	for i, h := range s.current {
		states[i] = h.state
	}
	s.agent.SetHandlers(states)
}

// stop ends all commands. The agent has stopped before.
func (s *handlerSet) stop() {
	s.cancel()
	s.tasks.Wait()
}

// handlerCell describes a handler for "parley info".
func handlerCell(h api.Handler) cell {
	text := sprintf("%s for %s, %d of %s ready", quote(h.Command), scopeText(h.Topics, h.Groups), h.Ready, counted(h.Parallel, "slot"))
	switch {
	case h.Error == "":
		return cell{text, plain}
	case h.Ready == h.Parallel:
		return cell{sprintf("%s; %s, the last after: %s", text, counted(h.Failures, "restart"), h.Error), yellow}
	}
	return cell{sprintf("%s; next attempt in %s: %s", text, short(max(time.Until(h.Retry), 0)), h.Error), red}
}
