package runner

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
	"github.com/parley-mesh/parley/internal/await"
)

// The pause before a restart doubles from minBackoff to maxBackoff. A command that stays in
// service for maxBackoff starts over.
const (
	minBackoff = 100 * time.Millisecond
	maxBackoff = 30 * time.Second
)

// minUptime is how long a worker that reads must stay up before it has come up, unless it answers
// sooner. A wrapper such as "docker run -i" reads for a program that is about to fail.
const minUptime = time.Second

// downAfter is the number of failures in a row after which a command that does come up counts as down.
const downAfter = 4

// maxFatalJobs bounds the stored jobs that are remembered for having ended a command.
const maxFatalJobs = 256

// startMode says how a start of a worker is seen to be over.
type startMode struct {
	probed   bool          // by the probe
	loadTime time.Duration // otherwise by the time that the worker once took to read the probe
}

// outcome is what became of one start of a command.
type outcome struct {
	read     bool          // it became ready
	loadTime time.Duration // until then
	worked   bool          // it came up or began a message
	job      string        // the stored job that it ended with, if any
	err      error         // why it failed; nil after an orderly end
}

// supervise keeps u in service until ctx ends.
func (p *pool) supervise(ctx context.Context, u *unit) {
	defer p.change(func() { p.remove(u) })
	for mode := (startMode{probed: true}); ; {
		o := p.serveOnce(ctx, u, mode)
		// A worker that parses whatever one read returns dies of the probe, so it gets a start
		// without one. If that comes to nothing too, the probe was not the cause.
		diedOfProbe := mode.probed && o.read && !o.worked
		if !o.worked {
			mode = startMode{probed: !diedOfProbe, loadTime: o.loadTime}
		}
		var pause time.Duration
		var isRetired bool
		p.change(func() {
			u.executor, isRetired = nil, u.state == retired
			excused := diedOfProbe && u.failures == 0
			if o.err != nil && !isRetired && !excused {
				pause = p.recordFailureLocked(u, o)
			} else {
				u.on(ended)
			}
		})
		switch {
		case isRetired || ctx.Err() != nil:
			<-ctx.Done() // its last messages have their results
			return
		case o.err == nil:
			continue
		case pause == 0:
			p.cfg.Warn("the worker exited after reading only the space that precedes its first line; restarting it without that space")
			continue
		}
		p.cfg.Failed(o.err, pause)
		select {
		case <-time.After(pause):
		case <-u.wake:
		case <-ctx.Done():
			return
		}
	}
}

// serveOnce starts the command and keeps it in service until it stops or ctx ends.
func (p *pool) serveOnce(ctx context.Context, u *unit, mode startMode) outcome {
	e, err := p.start(ctx, u.command, mode.probed)
	if err != nil {
		return outcome{err: err}
	}
	if u.command.Worker {
		p.change(func() { u.on(started) })
	}
	began := time.Now()
	if !e.awaitReady(ctx) || !mode.probed && !outlasts(ctx, e, mode.loadTime) {
		return outcome{err: e.close().err}
	}
	o := outcome{read: true, loadTime: time.Since(began)}
	p.change(func() {
		u.executor = e
		u.on(started) // unless it is a worker, it is never seen to start
		u.on(read)
		if !u.command.Worker {
			p.recordUp(u)
		}
	})

	proof := minUptime
	if !mode.probed {
		proof += mode.loadTime // this start may be slower
	}
	cameUp := outlasts(ctx, e, proof)
	if cameUp {
		p.change(func() { p.recordUp(u) })
	}
	if outlasts(ctx, e, maxBackoff) {
		p.change(func() { p.recordSuccess(u) })
	}
	select {
	case <-e.stopped():
	case <-ctx.Done():
	}
	end := e.close()
	o.worked, o.job = cameUp || end.used, end.job
	if endedIdle := cameUp && !end.used && errors.Is(end.err, errExited); !endedIdle {
		o.err = end.err
	}
	return o
}

// outlasts waits for d, and returns false if e stops or ctx ends first.
func outlasts(ctx context.Context, e executor, d time.Duration) bool {
	select {
	case <-time.After(d):
		return !await.IsClosed(e.stopped())
	case <-e.stopped():
	case <-ctx.Done():
	}
	return false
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

func (p *pool) recordUp(u *unit) {
	u.on(proved)
	p.state.CameUp = true
}

func (p *pool) recordSuccess(u *unit) {
	u.failures = 0
	p.recordUp(u)
}

// recordFailureLocked takes u out of service and returns the pause before its next start.
//
// A stored job that ends a command counts only once. Otherwise the retries of one bad job would
// take a sound command away from all other messages.
func (p *pool) recordFailureLocked(u *unit, o outcome) time.Duration {
	switch {
	case o.job == "":
		u.failures++
	case !slices.Contains(p.fatalJobs, o.job):
		u.failures++
		p.fatalJobs = append(p.fatalJobs[max(len(p.fatalJobs)+1-maxFatalJobs, 0):], o.job)
	}
	if o.worked && u.failures < downAfter {
		u.on(ended)
	} else {
		u.on(broke)
	}
	if u.state == down && p.isCurrentLocked(u) {
		p.failure = o.err
	}
	pause := min(minBackoff<<min(max(u.failures-1, 0), 16), maxBackoff)
	p.state.Failures++
	p.state.Error, p.state.AtStart, p.state.Retry = o.err.Error(), !o.worked, time.Now().Add(pause)
	return pause
}
