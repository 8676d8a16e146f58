package agent

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/cmd/internal/handler/runner"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
)

// EnvToken is the environment variable that holds the gateway's token. There is no equivalent flag, because all users
// can read command lines.
const EnvToken = "PARLEY_HTTP_TOKEN"

// handlerSet runs the [[handler]] tables of an agent.
type handlerSet struct {
	agent *Agent
	log   *slog.Logger
	env   []string

	ctx    context.Context // cancelled by close
	cancel context.CancelFunc
	tasks  sync.WaitGroup

	mu      sync.Mutex
	current []*handler // in configuration file order; copy-on-write
	running int        // number of handlers, including removed ones that are still draining
}

type handler struct {
	*runner.Runner
	retire context.CancelCauseFunc
	tried  chan struct{} // closed after the first attempt to attach
}

// init sets up the handlers' environment, which points parley commands at this agent.
func (s *handlerSet) init(a *Agent, log *slog.Logger, socket string) {
	s.agent, s.log = a, log
	s.env = []string{"PARLEY_SOCKET=" + socket, "PARLEY_AGENT="}
	s.ctx, s.cancel = context.WithCancel(context.Background())
}

func listenedScopes(specs []runner.Spec) (all []hub.Scope) {
	for _, spec := range specs {
		if !spec.Subscribes {
			all = append(all, hub.Scope{Topics: spec.Topics, Groups: spec.Groups})
		}
	}
	return all
}

// apply replaces the agent's handlers with specs, and returns the handlers that are not in service yet. A handler
// whose scope is unchanged keeps its subscription or group membership, even if its command changes. New handlers
// attach before removed ones drain, so that no message goes without a handler. Calls must not overlap.
func (s *handlerSet) apply(ctx context.Context, specs []runner.Spec, freshWorkers bool) (result api.Reload, started []*handler) {
	next, removed := match(s.list(), specs)
	for i, spec := range specs {
		h := next[i]
		switch {
		case h == nil:
			h = s.start(spec)
			if h == nil {
				return result, nil
			}
			next[i] = h
			result.Added++
		case h.Update(spec.Command, freshWorkers):
			result.Replaced++
		default:
			result.Unchanged++
			if state := h.State(); !state.Down && state.Outdated == 0 {
				continue
			}
		}
		started = append(started, h)
	}
	s.mu.Lock()
	s.current = next
	s.mu.Unlock()
	s.agent.hub.Reserve(listenedScopes(specs))

	for _, h := range next {
		select {
		case <-h.tried:
		case <-ctx.Done():
		}
	}
	for _, h := range removed {
		h.retire(runner.ErrDrain)
	}
	result.Removed = len(removed)
	return result, started
}

// match pairs each spec with the handler that has the same scope, or nil, and returns the unmatched handlers in rest.
// If several handlers share a scope, it prefers the one with the spec's command.
func match(handlers []*handler, specs []runner.Spec) (matched, rest []*handler) {
	matched, rest = make([]*handler, len(specs)), slices.Clone(handlers)
	for _, anyCommand := range []bool{false, true} {
		for i, spec := range specs {
			j := slices.IndexFunc(rest, func(h *handler) bool {
				return h.Scope().Equal(spec.Scope) && (anyCommand || h.Command().Line == spec.Line)
			})
			if matched[i] == nil && j >= 0 {
				matched[i] = rest[j]
				rest = slices.Delete(rest, j, j+1)
			}
		}
	}
	return matched, rest
}

// start runs a new handler for spec. It returns nil if the set is closed.
func (s *handlerSet) start(spec runner.Spec) *handler {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return nil
	}
	ctx, retire := context.WithCancelCause(s.ctx)
	h := &handler{retire: retire, tried: make(chan struct{})}
	tried := sync.OnceFunc(func() { close(h.tried) })
	created := make(chan struct{})
	log := func(level slog.Level, msg string, args ...any) {
		<-created // a command can log before Start has returned and h.Runner is set
		s.log.Log(ctx, level, msg, append(args, "handler", h.Command().Line)...)
	}
	h.Runner = runner.Start(spec, runner.Config{
		Env: s.env, Configured: true,
		Attached: func(string) {
			log(slog.LevelInfo, "handler started", "for", spec.Scope.String())
			tried()
		},
		Print: func(m api.Message) error {
			log(slog.LevelDebug, "handling a message", "kind", m.Kind, "from", m.Sender(), "topic", m.Topic, "id", m.ID)
			return nil
		},
		Output: func(line string) {
			<-created
			if h.Command().Worker {
				log(slog.LevelInfo, "worker output", "line", line)
			} else {
				log(slog.LevelInfo, "command output", "line", line)
			}
		},
		Failed: func(err error, pause time.Duration) {
			log(slog.LevelError, "handler cannot run", "err", err.Error(), "retry", pause)
		},
		Warn: func(text string) { log(slog.LevelWarn, text) },
	})
	close(created)

	s.running++
	s.tasks.Go(func() {
		defer retire(nil)
		defer tried()
		s.keepAttached(ctx, h, func(err error, pause time.Duration) {
			log(slog.LevelError, "handler cannot run", "err", err.Error(), "retry", pause)
			tried()
		})
		h.Close()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.running--
	})
	return h
}

// keepAttached serves h until ctx is done or the agent shuts down. It retries after a rejection, because the policy may
// later allow a forbidden group.
func (s *handlerSet) keepAttached(ctx context.Context, h *handler, rejected func(err error, pause time.Duration)) {
	backoff := await.Backoff{Min: 100 * time.Millisecond, Max: 30 * time.Second}
	for {
		err := h.Serve(ctx, s.agent)
		if err == nil || s.agent.stopped.Load() {
			return
		}
		pause := backoff.Next()
		rejected(err, pause)
		if !await.Sleep(ctx, pause) {
			return
		}
	}
}

func (s *handlerSet) list() []*handler {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.current
}

func (s *handlerSet) anyRunning() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.running > 0
}

// close terminates all commands. The hub must already be closed.
func (s *handlerSet) close() {
	s.mu.Lock()
	s.cancel()
	s.mu.Unlock()
	s.tasks.Wait()
}

// describeHandlers returns the states of the configured handlers, and of the other listeners and
// subscribers that answer messages.
func (a *Agent) describeHandlers() (configured, attached []api.Handler) {
	counts := make(map[string]api.HandlerCounts)
	for _, h := range a.hub.Handlers() {
		counts[h.ListenerID] = h.HandlerCounts
		if !h.Configured {
			attached = append(attached, h.Handler)
		}
	}
	for _, h := range a.handlers.list() {
		scope := h.Scope()
		configured = append(configured, api.Handler{
			Subscribes: scope.Subscribes, Topics: scope.Topics, Groups: scope.Groups,
			CommandState: h.State(), HandlerCounts: counts[h.ListenerID()],
		})
	}
	return configured, attached
}

func (a *Agent) handlerStates() []api.Handler {
	configured, attached := a.describeHandlers()
	return append(configured, attached...)
}
