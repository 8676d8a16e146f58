package runner

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
)

const maxReportedLine = 4 << 10

// pool keeps a command running, as one unit per worker process or a single unit for a spawner. An update starts a new
// generation of units, which take over from the older ones as they become ready.
type pool struct {
	cfg     Config
	start   startFunc
	output  *lineLimiter
	changed await.Notifier

	ctx   context.Context // canceled by close
	stop  context.CancelFunc
	tasks sync.WaitGroup

	mu         sync.Mutex
	command    Command
	generation int
	units      []*unit
	failure    error            // why a current unit went down after the last update
	fatalJobs  []string         // stored jobs that made a command exit, oldest first
	state      api.CommandState // only the fields that outlive units: CameUp, Failures, Error, AtStart and Retry
}

// startFunc starts an executor. If probed is true, a worker is not ready until it has read the probe byte.
type startFunc func(ctx context.Context, c Command, probed bool) (executor, error)

func newPool(cfg Config, start startFunc) *pool {
	p := &pool{cfg: cfg, start: start, output: &lineLimiter{emit: cfg.Output}}
	if start == nil {
		p.start = p.startExecutor
	}
	p.ctx, p.stop = context.WithCancel(context.Background())
	return p
}

func (p *pool) close() {
	p.change(p.stop)
	p.tasks.Wait()
	p.output.reportDropped()
}

// change calls do with p.mu held, and then starts and retires units to match the new state.
func (p *pool) change(do func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	do()
	p.retireOutdatedLocked()
	p.startMissingLocked()
	p.changed.Notify()
}

func (p *pool) wanted() Command {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.command
}

func (p *pool) update(c Command, fresh bool) (replaces bool) {
	p.change(func() {
		old := p.command
		p.command = c
		replaces = c.Line != old.Line || c.Worker != old.Worker || c.Parallel != old.Parallel || fresh && c.Worker
		if replaces {
			p.generation++
		}
		p.failure = nil
		for _, u := range p.units {
			if p.isCurrentLocked(u) {
				u.on(updated)
			}
			if u.state.isPaused() {
				select {
				case u.wake <- struct{}{}:
				default:
				}
			}
		}
	})
	return replaces
}

func (p *pool) isCurrentLocked(u *unit) bool { return u.generation == p.generation }

func (p *pool) unitsWantedLocked() int {
	if p.command.Worker {
		return p.command.Parallel
	}
	return 1
}

func (p *pool) capacityOfLocked(match func(*unit) bool) (n int) {
	for _, u := range p.units {
		if match(u) {
			n += u.capacity()
		}
	}
	return n
}

// retireOutdatedLocked retires the units of older generations that are no longer needed. A busy worker stays until
// the new generation is complete, so that a long job does not delay the replacement of other workers.
func (p *pool) retireOutdatedLocked() {
	replaced := p.capacityOfLocked(func(u *unit) bool { return p.isCurrentLocked(u) && u.ready() && u.state == serving })
	spare := p.capacityOfLocked(func(u *unit) bool { return u.ready() && u.state == serving }) - p.command.Parallel
	for _, u := range p.units {
		switch {
		case p.isCurrentLocked(u), u.state == retired:
		case replaced >= p.command.Parallel:
			u.on(spared)
		case !u.ready():
			if replaced > 0 || !p.isFallbackLocked(u) {
				u.on(spared)
			}
		case u.running == 0 && u.capacity() <= spare:
			spare -= u.capacity()
			u.on(spared)
		}
		if u.state == retired && u.executor != nil {
			u.executor.retire()
		}
		if u.state == retired && u.running == 0 {
			u.end()
		}
	}
}

// isFallbackLocked reports whether to keep restarting the outdated unit u until a new unit has come up. That requires a
// different command that has worked before, and enough capacity for a new worker to start.
func (p *pool) isFallbackLocked(u *unit) bool {
	differs := u.command.Line != p.command.Line || u.command.Worker != p.command.Worker
	outdated := p.capacityOfLocked(func(u *unit) bool { return u.command.Worker && u.state != retired && !p.isCurrentLocked(u) })
	return differs && u.state.hasComeUp() && outdated <= p.command.Parallel
}

// startMissingLocked starts the units that the current generation lacks. Workers can use a lot of memory, so old and
// new workers together exceed the configured number by at most one.
func (p *pool) startMissingLocked() {
	current := 0
	for _, u := range p.units {
		if p.isCurrentLocked(u) {
			current++
		}
	}
	for ; current < p.unitsWantedLocked() && p.ctx.Err() == nil; current++ {
		if p.command.Worker && p.capacityOfLocked(func(u *unit) bool { return u.command.Worker }) > p.command.Parallel {
			return
		}
		ctx, end := context.WithCancel(p.ctx)
		u := &unit{command: p.command, generation: p.generation, end: end, wake: make(chan struct{}, 1)}
		p.units = append(p.units, u)
		p.tasks.Go(func() { p.supervise(ctx, u) })
	}
}

func (p *pool) remove(u *unit) {
	p.units = slices.DeleteFunc(p.units, func(other *unit) bool { return other == u })
}

// slot is a reservation for one message at an executor.
type slot struct {
	unit     *unit
	executor executor
	command  Command // the current command, for its timeout
}

// take reserves a slot in the newest unit that has one free. The caller must then call run or release.
func (p *pool) take() (s slot, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, u := range slices.Backward(p.units) {
		if u.ready() && u.running < u.capacity() {
			u.running++
			return slot{u, u.executor, p.command}, true
		}
	}
	return slot{}, false
}

func (p *pool) run(ctx context.Context, s slot, j job) ([]byte, error) {
	if s.command.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, s.command.Timeout, timeoutError(s.command, p.cfg.Configured))
		defer cancel()
	}
	reply, err := s.executor.run(ctx, j)
	p.change(func() {
		s.unit.running--
		if _, isDone := err.(noResultError); err == nil || isDone {
			p.recordSuccess(s.unit)
		}
	})
	return reply, err
}

// release frees a slot that was not used.
func (p *pool) release(s slot) { p.change(func() { s.unit.running-- }) }

func (p *pool) describeCommand() api.CommandState {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.withCommandLocked(api.CommandState{})
}

func (p *pool) withCommandLocked(s api.CommandState) api.CommandState {
	c := p.command
	s.Command = strings.ToValidUTF8(c.Line[:min(len(c.Line), maxReportedLine)], "")
	s.Worker, s.Configured, s.Timeout, s.Parallel = c.Worker, p.cfg.Configured, c.Timeout, c.Parallel
	return s
}

func (p *pool) report() api.ListenerReport {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.command
	r := api.ListenerReport{CommandState: p.withCommandLocked(p.state)}
	r.Down = slices.ContainsFunc(p.units, p.isCurrentLocked)
	for _, u := range p.units {
		if u.ready() {
			r.Slots += u.capacity()
			r.Ready += u.capacity()
		} else {
			r.Slots += u.running
		}
		switch {
		case u.state == retired:
			continue
		case u.ready() && !p.isCurrentLocked(u):
			r.Outdated += u.capacity()
		case u.state.isStarting():
			r.Starting++
		}
		r.Down = r.Down && u.state.isDown()
		r.FailuresInARow = max(r.FailuresInARow, u.failures)
	}
	r.Slots, r.Ready, r.Outdated = min(r.Slots, c.Parallel), min(r.Ready, c.Parallel), min(r.Outdated, c.Parallel)
	return r
}

// awaitCheck waits until it is known whether the command can run.
func (p *pool) awaitCheck(ctx context.Context) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.changed.Await(&p.mu, ctx.Done(), nil, func() bool {
		return !slices.ContainsFunc(p.units, func(u *unit) bool { return u.state == checking })
	})
}

func (p *pool) awaitSettled(ctx context.Context) (err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	settled := p.changed.Await(&p.mu, ctx.Done(), p.ctx.Done(), func() bool {
		err = p.failure
		return err != nil || p.capacityOfLocked(func(u *unit) bool { return p.isCurrentLocked(u) && u.state.hasComeUp() }) >= p.command.Parallel
	})
	switch {
	case !settled:
		return errors.Join(context.Cause(ctx), p.ctx.Err())
	case err != nil && slices.ContainsFunc(p.units, func(u *unit) bool { return u.state != retired && !p.isCurrentLocked(u) }):
		return fmt.Errorf("%w; the previous command keeps serving until this one can run", err)
	}
	return err
}
