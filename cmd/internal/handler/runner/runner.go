// Package runner runs and supervises the handler processes of "parley listen", "parley subscribe" and [[handler]].
//
// A [Runner] attaches to an agent as one listener or subscriber, either in the same process or through package
// client. It passes each message to a pool of processes, which package shell starts. It reports the pool's free
// capacity to the agent, so a worker that is starting or being replaced receives no messages, and returns any message
// that no process has read. Without a command, a Runner only prints messages.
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

// Config has the settings that last as long as a Runner. All functions but Flush are required, and may be
// called concurrently.
type Config struct {
	Env        []string      // for commands, in addition to the environment of this process
	Configured bool          // it is a [[handler]]
	Grace      time.Duration // for running commands after ErrDrain; 0: until they end

	Attached func(agent string)                   // a session has begun
	Print    func(api.Message) error              // before each message is handled; an error ends Serve
	Output   func(line string)                    // a line that a command has logged
	Failed   func(err error, pause time.Duration) // a command cannot run or a worker has failed, and is started again after pause
	Warn     func(text string)

	// Flush lets Print buffer its output, for a Runner without a command. Printed messages are then
	// answered after the next Flush, which each api.ListenerIdle of the Source causes.
	Flush func() error
}

// Runner is one listener or subscriber, as described by a [Spec]. It reads messages from a [Source], runs the handler
// for each, and sends the result back.
type Runner struct {
	cfg        Config
	scope      Scope
	pool       *pool        // nil without a command
	finished   atomic.Int64 // messages that count toward Scope.Limit
	listenerID atomic.Pointer[string]
	rejected   atomic.Pointer[error] // why the agent does not let it attach; nil if it does
}

// Start starts the commands of spec. The caller must call Close.
func Start(spec Spec, cfg Config) *Runner { return newRunner(spec, cfg, nil) }

// newRunner is Start with a replacement for the starting of processes, unless start is nil.
func newRunner(spec Spec, cfg Config, start startFunc) *Runner {
	r := &Runner{cfg: cfg, scope: spec.Scope}
	if spec.Line != "" {
		r.pool = newPool(cfg, start)
		r.pool.update(spec.Command, false)
	}
	return r
}

// Serve handles the messages of one session at source. It returns when ctx ends, the limit is reached
// or the agent stops, and can then be called again. Running commands are stopped, unless the cause
// of ctx is ErrDrain. If Config.Grace then ends before messages whose senders do not learn of it, the error counts them.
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

// Done reports whether the Runner has had all messages of its limit.
func (r *Runner) Done() bool { return r.scope.Limit > 0 && r.finished.Load() >= int64(r.scope.Limit) }

// ListenerID returns the agent's name for the present session, or "" if there is none.
func (r *Runner) ListenerID() string {
	if name := r.listenerID.Load(); name != nil {
		return *name
	}
	return ""
}

// Scope returns the messages that the Runner gets.
func (r *Runner) Scope() Scope { return r.scope }

// Close ends the commands and waits for them. Serve must have returned.
func (r *Runner) Close() {
	if r.pool != nil {
		r.pool.close()
	}
}

// The remaining methods need a Runner with a command.

// State describes the commands. While the agent rejects the Runner they serve nobody, and count as down.
func (r *Runner) State() api.CommandState {
	if err := r.rejected.Load(); err != nil {
		state := r.pool.describeCommand()
		state.Down, state.Error = true, (*err).Error()
		return state
	}
	return r.pool.report().CommandState
}

// Command returns the command that is to run.
func (r *Runner) Command() Command { return r.pool.wanted() }

// Update makes c the command, and reports whether that replaces the present one. With fresh, the
// workers of an unchanged command are replaced too. A command that waits for a restart is tried at once.
//
// Workers are replaced one by one: an old one ends when a new one is ready and it has answered
// its message. While the new command cannot run, the old one serves.
func (r *Runner) Update(c Command, fresh bool) (replaces bool) { return r.pool.update(c, fresh) }

// Settled waits until the command of the last Update serves in all slots. It returns the first
// failure of that command, which is tried again all the same.
func (r *Runner) Settled(ctx context.Context) error {
	if err := r.rejected.Load(); err != nil {
		return *err
	}
	return r.pool.awaitSettled(ctx)
}
