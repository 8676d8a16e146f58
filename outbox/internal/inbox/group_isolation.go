package inbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/limit/timeout"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/unicast"
)

// This file runs a job alone in its worker if the sender suspects it of causing a crash.

const (
	// minDrainTimeout is how long a reserved worker initially has to finish its other jobs.
	minDrainTimeout = 30 * time.Second

	// clearedDelay is the delay that is requested for a clearedError. A sender stops isolating a job that has been
	// delayed.
	clearedDelay = 100 * time.Millisecond
)

var errWorkerNotIdle = errors.New("no worker has finished its other jobs yet")

// clearedError postpones an isolated job, as ErrNotNow does, and reports that the job did not crash its worker.
type clearedError struct{ error }

func (e clearedError) Unwrap() error { return e.error }

type isolation struct {
	local   *localJobs
	workers wiring.Isolator
	noSlots *unicast.Slots // always empty, so that jobs stay on their senders while the workers are reserved

	mu     sync.Mutex
	drains map[string]drainBackoff // by group; only for groups with long-running jobs
}

// A drainBackoff keeps isolation from starving long-running ordinary jobs. Waiting for a worker to drain leaves its
// free slots idle. If the wait times out, no worker is reserved for an equally long time. The timeout then doubles, so
// that it is eventually long enough.
type drainBackoff struct {
	timeout   time.Duration
	notBefore time.Time
}

func newIsolation(workers wiring.Isolator) *isolation {
	local := &localJobs{running: make(map[string]*run)}
	if workers == nil {
		workers = local
	}
	return &isolation{local: local, workers: workers, noSlots: unicast.NewSlots(0), drains: make(map[string]drainBackoff)}
}

// runJob returns an ErrNotNow if the job may not start yet.
func (m *groupMember) runJob(r *run, tx *Tx, msg Message, j *wirefmt.OutboxJob) error {
	isolated := j.Isolated
	if isolated {
		release, err := m.awaitWorker(r, &msg)
		if errors.Is(err, wiring.ErrWorkerSurvived) {
			return clearedError{notNow(err)}
		}
		if err != nil {
			return notNow(err)
		}
		release = sync.OnceFunc(release)
		defer release()
		defer context.AfterFunc(r.ctx, release)() // a handler that ignores its timeout must not keep the worker
		if !j.Strict {
			defer time.AfterFunc(delivery.IsolationLimit, release).Stop()
		}
		if m.runs.isClosed() {
			return notNow(errInboxClosing)
		}
	}
	if err := m.isolation.local.add(msg.ID, r); err != nil {
		return notNow(err)
	}
	defer m.isolation.local.remove(msg.ID)
	r.ctx.OnExpiry(func() { m.logTimeout(r) })
	defer r.ctx.OnExpiry(nil)

	err := m.handler(r.ctx, tx, msg)
	if isolated && errors.Is(err, ErrNotNow) && !unicast.IsRejection(err) {
		return clearedError{err}
	}
	return err
}

func notNow(err error) error { return fmt.Errorf("%w: %w", ErrNotNow, err) }

func (m *groupMember) logTimeout(r *run) {
	m.quiet.Warn("a job timed out, and keeps its slot until its handler returns",
		slog.String("peer", r.from), slog.String("topic", r.topic), slog.Any("err", context.Cause(r.ctx)))
}

// awaitWorker reserves a worker for msg. The wait does not count toward the handler's timeout.
//
// Another job can crash this node during the wait. The attempt is therefore recorded in stoppedBucket until it starts,
// so that after a restart this node tells the sender not to count it.
func (m *groupMember) awaitWorker(r *run, msg *Message) (release func(), err error) {
	defer timeout.Pause(r.ctx)()
	if !m.cfg.Concurrent || m.isolation.local.isIdle() {
		return m.isolation.reserve(r.ctx, msg)
	}
	record := func(value []byte) error {
		return m.Update(r.ctx, func(tx *Tx) error {
			tx.top().put(stoppedBucket, stoppedKey(*r.job), value)
			return nil
		})
	}
	if err := record([]byte{}); err != nil {
		return nil, err
	}
	release, err = m.isolation.reserve(r.ctx, msg)
	if deleteErr := record(nil); err == nil && deleteErr != nil {
		release()
		return nil, deleteErr
	}
	return release, err
}

func (x *isolation) reserve(ctx context.Context, msg *Message) (release func(), err error) {
	x.mu.Lock()
	backoff := x.drains[msg.Group]
	x.mu.Unlock()
	started := time.Now()
	if started.Before(backoff.notBefore) {
		return nil, errWorkerNotIdle
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	// context.WithTimeout would keep the handler's earlier deadline, even though that deadline is paused.
	defer time.AfterFunc(max(backoff.timeout, minDrainTimeout), func() { cancel(errWorkerNotIdle) }).Stop()
	release, err = x.workers.Isolate(ctx, msg.ID, msg.Group, msg.Topic)

	x.mu.Lock()
	defer x.mu.Unlock()
	switch waited := time.Since(started); {
	case errors.Is(err, errWorkerNotIdle):
		x.drains[msg.Group] = drainBackoff{timeout: 2 * waited, notBefore: time.Now().Add(waited)}
	case err == nil && waited < minDrainTimeout:
		delete(x.drains, msg.Group)
	}
	return release, err
}
