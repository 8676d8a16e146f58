// Package runner runs and supervises the handler processes of "parley listen", "parley subscribe" and [[handler]].
//
// A [Runner] attaches to an agent as one listener or subscriber, either in the same process or through package
// agentconn. It passes each message to a pool of processes, which package shell starts. It reports the pool's free
// capacity to the agent, so a worker that is starting or being replaced receives no messages. A message that no process
// has read goes back to the agent. Without a command, a Runner only prints messages.
package runner

import (
	"context"
	"iter"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
)

// Source is an agent, in this process or behind its socket.
type Source interface {
	Listen(context.Context, api.ListenOptions) iter.Seq2[api.ListenerEvent, error]
	Subscribe(context.Context, api.ListenOptions) iter.Seq2[api.ListenerEvent, error]
	Answer(ctx context.Context, listenerID string, seq uint64, a api.Answer) error
	Report(ctx context.Context, listenerID string, r api.ListenerReport) error
}

// Config configures a Runner. All functions except Flush are required, and may be called concurrently.
type Config struct {
	Env        []string      // added to the environment of commands
	Configured bool          // the Runner comes from a [[handler]] table
	Grace      time.Duration // how long commands may run after ErrDrain; 0 means no limit

	Attached func(agent string)                   // called when a session starts
	Print    func(api.Message) error              // called before each message is handled; an error ends Serve
	Output   func(line string)                    // called for each line that a command logs
	Failed   func(err error, pause time.Duration) // reports a failed command or worker, which restarts after pause
	Warn     func(text string)

	// Flush, if set, lets Print buffer its output in a Runner without a command. Flush is called on each
	// api.ListenerIdle event, and the printed messages are answered after it returns.
	Flush func() error
}

// Runner is one listener or subscriber, as described by a [Spec].
type Runner struct {
	cfg        Config
	scope      Scope
	pool       *pool        // nil without a command
	finished   atomic.Int64 // messages that count toward Scope.Limit
	listenerID atomic.Pointer[string]
	rejected   atomic.Pointer[error] // why the agent refused the last attempt to attach; nil once attached
}

// Start starts the commands of spec. The caller must call Close.
func Start(spec Spec, cfg Config) *Runner { return newRunner(spec, cfg, nil) }

func newRunner(spec Spec, cfg Config, start startFunc) *Runner {
	r := &Runner{cfg: cfg, scope: spec.Scope}
	if spec.Line != "" {
		r.pool = newPool(cfg, start)
		r.pool.update(spec.Command, false)
	}
	return r
}

// Serve attaches to source and handles messages until ctx is done, the limit is reached or the agent stops. It can
// then be called again.
//
// Serve stops the running commands when it returns. If the cause of ctx is ErrDrain, it first gives them Config.Grace
// to finish. If that expires, the error reports the number of unhandled messages whose senders will not be notified.
func (r *Runner) Serve(ctx context.Context, source Source) error {
	opts := api.ListenOptions{Topics: r.scope.Topics, Groups: r.scope.Groups, Watch: r.scope.Watch, Slots: 1}
	opts.Limit = max(r.scope.Limit-int(r.finished.Load()), 0)
	if r.pool != nil {
		r.pool.awaitCheck(ctx)
		opts.Answer, opts.Paused, opts.Slots = true, true, r.State().Parallel
	}
	defer r.listenerID.Store(nil)
	l := newListener(r, source)
	err := l.serve(ctx, opts)
	if err != nil && !await.IsClosed(l.attached) {
		r.rejected.Store(&err)
	}
	return err
}

func (r *Runner) Done() bool { return r.scope.Limit > 0 && r.finished.Load() >= int64(r.scope.Limit) }

func (r *Runner) ListenerID() string {
	if name := r.listenerID.Load(); name != nil {
		return *name
	}
	return ""
}

func (r *Runner) Scope() Scope { return r.scope }

// Close stops the commands and waits for them to exit. Serve must have returned.
func (r *Runner) Close() {
	if r.pool != nil {
		r.pool.close()
	}
}

// The remaining methods require a Runner with a command.

// State returns the state of the command. It is reported as down while the agent refuses to attach the Runner.
func (r *Runner) State() api.CommandState {
	if err := r.rejected.Load(); err != nil {
		state := r.pool.describeCommand()
		state.Down, state.Error = true, (*err).Error()
		return state
	}
	return r.pool.report().CommandState
}

func (r *Runner) Command() Command { return r.pool.wanted() }

// Update changes the command to c, and reports whether the running command will be replaced. If fresh is true,
// workers are replaced even if the command is unchanged. A command that is waiting to restart is started immediately.
//
// Workers are replaced one at a time: an old worker exits once it has answered its message and a new worker is ready.
// The old command keeps serving while the new one cannot run.
func (r *Runner) Update(c Command, fresh bool) (replaces bool) { return r.pool.update(c, fresh) }

// Settled waits until the command from the last Update is serving in all slots. If the command fails first, Settled
// returns that error, and the Runner keeps retrying.
func (r *Runner) Settled(ctx context.Context) error {
	if err := r.rejected.Load(); err != nil {
		return *err
	}
	return r.pool.awaitSettled(ctx)
}
