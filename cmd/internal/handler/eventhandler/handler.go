// Package eventhandler runs a command when cluster membership changes. It implements both "parley events --exec" and
// the agent's [[event-handler]] tables.
//
// A [Handler] reads events from a [Source] into a bounded queue, and passes the queue to the command in batches, one
// run at a time. Events stay in the queue until a run that received them has succeeded. Whenever events may have been
// missed, which includes startup, the Handler queues a snapshot of the member list.
package eventhandler

import (
	"context"
	"errors"
	"iter"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/handler/runner"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
)

const (
	// DefaultTimeout limits one run. It is shorter than a message handler's, because a hung run blocks all later ones.
	DefaultTimeout = 5 * time.Minute

	// A run starts when no event has arrived for quietPeriod, or when the oldest event has waited for maxDelay.
	quietPeriod = 500 * time.Millisecond
	maxDelay    = 3 * time.Second

	// drainTime is how long a run may continue during a graceful shutdown. Together with shell.KillAfter, it fits
	// into the time that an agent takes to exit with the default --grace.
	drainTime = 2 * time.Second

	// recoveryTime is how long retries get to succeed before the Handler is reported as failing.
	recoveryTime = 10 * time.Second
)

type Spec struct {
	Line    string        // a shell command
	Timeout time.Duration // limit for one run; 0 means none
}

// Source is one instance of an agent, in this process or behind its control socket.
type Source interface {
	// Events subscribes when it is called, not when the iteration starts.
	Events(context.Context) iter.Seq2[api.Event, error]
	// AwaitJoin waits until the agent has reached its cluster. Before that, its member list is incomplete.
	AwaitJoin(context.Context) error
	Members(context.Context) ([]api.Member, error)
}

// RunFunc runs the command once, with input on its standard input. It stops the command if ctx is cancelled.
type RunFunc func(ctx context.Context, input []byte) error

type Config struct {
	Limit   int                                  // the number of successful runs after which Serve returns; 0: no limit
	Timeout time.Duration                        // the limit that the RunFunc applies to one run; 0 means none
	Failed  func(err error, pause time.Duration) // reports a failed run, which is retried after pause; required
}

// Handler queues events until a command has handled them. The queue is kept between calls of Serve.
type Handler struct {
	cfg   Config
	queue queue

	mu          sync.Mutex
	state       api.EventHandlerState
	tryingSince time.Time // start of the first run since the last success; zero if no run has started since
}

func New(cfg Config) *Handler { return &Handler{cfg: cfg} }

// State reports the results of the runs so far. It may be called at any time.
func (h *Handler) State() api.EventHandlerState {
	h.mu.Lock()
	state := h.state
	if h.isFailingLocked() {
		state.FailingSince = h.tryingSince
	}
	h.mu.Unlock()
	state.Dropped = h.queue.droppedEvents()
	return state
}

// isFailingLocked reports whether the command keeps failing or hangs. Until two runs in a row have failed, it allows a
// full timeout, because the command may just be slow.
func (h *Handler) isFailingLocked() bool {
	allowed := max(h.cfg.Timeout, DefaultTimeout)
	if h.state.FailedInARow > 1 {
		allowed = 0
	}
	return !h.tryingSince.IsZero() && time.Since(h.tryingSince)-recoveryTime >= allowed
}

func (h *Handler) Done() bool { return h.cfg.Limit > 0 && h.State().Runs >= h.cfg.Limit }

var errStreamEnded = api.AgentGone("", "the agent has stopped reporting events", nil)

// Serve calls run for the current members of source, and then for its events. It returns nil when ctx is cancelled
// or Config.Limit is reached, and otherwise the error of source. Serve can then be called again, but not concurrently.
//
// A run in progress is stopped before Serve returns. If the cause of ctx is runner.ErrDrain, the run first gets a
// short time to finish.
func (h *Handler) Serve(ctx context.Context, source Source, run RunFunc) error {
	session, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	// Subscribing before the snapshot ensures that no change falls between the two.
	events := source.Events(session)
	w := watcher{source: source, queue: &h.queue}
	err := source.AwaitJoin(session)
	if err == nil {
		// Delay the first run, in case the snapshot comes from an agent that has just stopped.
		h.queue.restartDelay()
		err = w.resync(session)
	}
	if err == nil {
		var reader sync.WaitGroup
		reader.Go(func() {
			err = w.follow(session, events)
			cancel(err)
		})
		h.runBatches(session, run)
		cancel(nil)
		reader.Wait()
	}
	if ctx.Err() != nil || h.Done() {
		return nil
	}
	return err
}

func (h *Handler) runBatches(ctx context.Context, run RunFunc) {
	backoff := runner.Backoff()
	for !h.Done() {
		b, ok := h.queue.next(ctx)
		if !ok {
			return
		}
		h.update(func(s *api.EventHandlerState) {
			s.RunningSince = time.Now()
			if s.FailedInARow == 0 {
				h.tryingSince = s.RunningSince
			}
		})
		err := runWithDrain(ctx, run, b.input)
		h.update(func(s *api.EventHandlerState) { s.RunningSince = time.Time{} })
		switch {
		case err == nil:
			h.queue.remove(b)
			backoff.Reset()
			h.update(func(s *api.EventHandlerState) {
				*s, h.tryingSince = api.EventHandlerState{Runs: s.Runs + 1}, time.Time{}
			})
		case ctx.Err() == nil:
			h.update(func(s *api.EventHandlerState) { s.FailedInARow, s.Error = s.FailedInARow+1, err.Error() })
			pause := backoff.Next()
			h.cfg.Failed(err, pause)
			await.Sleep(ctx, pause)
		}
	}
}

func (h *Handler) update(change func(*api.EventHandlerState)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change(&h.state)
}

func runWithDrain(ctx context.Context, run RunFunc, input []byte) error {
	running, stop := context.WithCancelCause(context.WithoutCancel(ctx))
	defer stop(nil)
	defer context.AfterFunc(ctx, func() {
		if errors.Is(context.Cause(ctx), runner.ErrDrain) {
			await.Sleep(running, drainTime)
		}
		stop(context.Cause(ctx))
	})()
	return run(running, input)
}
