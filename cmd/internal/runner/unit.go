package runner

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/shell"
)

// The pause before a restart doubles from firstPause to longestPause. A command that stays in
// service for longestPause starts over.
const (
	firstPause   = 100 * time.Millisecond
	longestPause = 30 * time.Second
)

// proofTime is how long a worker that reads must stay up before it has come up, unless it answers
// sooner. A wrapper such as "docker run -i" reads for a program that is about to fail.
const proofTime = time.Second

// downAfter is the number of failures in a row after which a command that does come up counts as down.
const downAfter = 4

// unit is the part of a pool that is restarted together: one worker, or all slots of a command
// that starts a process for each message. The pool's mutex guards it.
type unit struct {
	command    Command
	generation int
	end        context.CancelFunc
	wake       chan struct{} // ends a pause

	phase    phase
	executor executor // in service, or nil
	running  int      // messages
	retired  bool     // it gets no further messages
	cameUp   bool     // since the last update
	failure  error    // why it was down, since the last update
	failures int      // in a row
	down     bool     // its last start came to nothing, or it keeps failing
}

type phase int

const (
	checking phase = iota // whether the command can run
	starting
	serving
	pausing
)

func (u *unit) capacity() int {
	if u.command.Worker {
		return 1
	}
	return u.command.Parallel
}

// ready reports whether the unit takes messages, if it has room.
func (u *unit) ready() bool {
	return u.executor != nil && !u.retired && !isClosed(u.executor.stopped())
}

// supervise keeps u in service until ctx ends.
func (p *pool) supervise(ctx context.Context, u *unit) {
	defer p.change(func() { p.remove(u) })
	for probed := true; ; {
		worked, diedReading, err := p.serveOnce(ctx, u, probed)
		// A worker that parses whatever one read returns dies of the probe, so it gets a start
		// without one. If that comes to nothing too, the probe was not the cause.
		if !worked {
			probed = !probed || !diedReading
		}
		var pause time.Duration
		var retired bool
		p.change(func() {
			u.executor, retired = nil, u.retired
			if err != nil && !retired {
				pause = p.recordFailure(u, err, worked)
			}
		})
		if retired || ctx.Err() != nil {
			<-ctx.Done() // its last messages have their results
			return
		}
		if err == nil {
			continue
		}
		p.cfg.Failed(err, pause)
		select {
		case <-time.After(pause):
		case <-u.wake:
		case <-ctx.Done():
			return
		}
	}
}

// serveOnce starts the command and keeps it in service until it stops or ctx ends. It reports whether
// the command came up or began a message, and else whether it had read. The error says why it stopped.
func (p *pool) serveOnce(ctx context.Context, u *unit, probed bool) (worked, read bool, err error) {
	e, err := p.start(ctx, u.command, probed)
	if err != nil {
		return false, false, err
	}
	if u.command.Worker {
		p.change(func() { u.phase = starting })
	}
	if !e.awaitReady(ctx) {
		_, err := e.close()
		return false, false, err
	}
	p.change(func() {
		u.phase, u.executor, u.down = serving, e, false
		if !u.command.Worker {
			p.recordUp(u)
		}
	})

	var proof <-chan time.Time
	if probed {
		proof = time.After(proofTime)
	}
	for steady := time.After(longestPause); ctx.Err() == nil && !isClosed(e.stopped()); {
		select {
		case <-proof:
			worked = true
			p.change(func() { p.recordUp(u) })
		case <-steady:
			worked = true
			p.change(func() { p.recordSuccess(u) })
		case <-e.stopped():
		case <-ctx.Done():
		}
	}
	used, err := e.close()
	return worked || used, true, err
}

func (p *pool) startExecutor(ctx context.Context, c Command, probed bool) (executor, error) {
	if err := shell.Check(ctx, c.Line); err != nil {
		return nil, err
	}
	if c.Worker {
		return startWorker(c, p.cfg.Env, probed, p.output.write, p.cfg.Warn)
	}
	return newSpawner(c.Line, p.cfg.Env, p.output.write), nil
}

func (p *pool) recordUp(u *unit) { u.cameUp, p.state.CameUp = true, true }

func (p *pool) recordSuccess(u *unit) {
	u.failures = 0
	p.recordUp(u)
}

// recordFailure takes u out of service and returns the pause before its next start.
func (p *pool) recordFailure(u *unit, err error, worked bool) time.Duration {
	pause := min(firstPause<<min(u.failures, 16), longestPause)
	u.phase = pausing
	u.failures++
	u.down = !worked || u.failures >= downAfter
	if u.down {
		u.failure = err
	}
	p.state.Failures++
	p.state.Error, p.state.Retry = err.Error(), time.Now().Add(pause)
	return pause
}
