package runner

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
	"github.com/parley-mesh/parley/internal/await"
)

// The restart backoff is reset when a command stays up for maxBackoff.
const (
	minBackoff = 100 * time.Millisecond
	maxBackoff = 30 * time.Second
)

// minUptime is how long a worker must keep running after it reads the probe in order to count as up. Answering a
// message also counts. Reading alone proves nothing, because a wrapper such as "docker run -i" reads its input even if
// the program inside is about to fail.
const minUptime = time.Second

// downAfter is the number of consecutive failures after which a command counts as down, even though it starts
// successfully.
const downAfter = 4

const maxFatalJobs = 256

// startMode selects how to detect that a worker has finished starting.
type startMode struct {
	probed   bool          // wait until the worker reads the probe
	loadTime time.Duration // without a probe, wait as long as an earlier start took
}

type outcome struct {
	read     bool          // the command became ready
	loadTime time.Duration // time until the command became ready
	worked   bool          // the command came up or started a message
	job      string        // the stored job in progress when the command exited, if any
	err      error         // nil after a clean exit
}

func (p *pool) supervise(ctx context.Context, u *unit) {
	defer p.change(func() { p.remove(u) })
	for mode := (startMode{probed: true}); ; {
		o := p.serveOnce(ctx, u, mode)
		// A worker that parses the result of each read separately crashes on the probe, so the next start omits it.
		// If that start also fails, the probe was not the cause.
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
			<-ctx.Done() // ctx is cancelled once the unit's last messages have finished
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
		u.on(started)
		u.on(read)
		if !u.command.Worker {
			p.recordUp(u)
		}
	})

	proof := minUptime
	if !mode.probed {
		proof += mode.loadTime // allow for a slower start than the one that was measured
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

// recordFailureLocked takes u out of service and returns the delay before its next start.
//
// A stored job that crashes a command counts as only one failure. Otherwise the retries of one bad job would mark a
// healthy command as down for all other messages.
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
