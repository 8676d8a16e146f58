package outbox

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/outbox/internal/kv"
)

// JobState is the state of a stored message.
type JobState string

// The states of a job. JobDone, JobFailed and JobCancelled mean that the job has finished.
const (
	JobDelayed   JobState = "delayed"   // scheduled for Entry.At
	JobWaiting   JobState = "waiting"   // waiting for the receiver, for earlier messages or for the next attempt
	JobRunning   JobState = "running"   // a handler is running; see Entry.Running
	JobDone      JobState = "done"      // handled successfully
	JobFailed    JobState = "failed"    // a dead letter; see Entry.Reason and Entry.Text
	JobCancelled JobState = "cancelled" // canceled by Remove; see Entry.MaybeHandled
)

func (s JobState) isFinished() bool { return s == JobDone || s == JobFailed || s == JobCancelled }

// Job describes a stored message, whether pending or finished.
//
// If the job is done or canceled, only the Entry fields ID, Topic, Put, When, Attempts, MaybeHandled and
// WantsResult are set. For a delivered message without Options.Result, At or Attempts, ID may be the only
// field set.
type Job struct {
	Entry
	State JobState // the current state

	// Result is the handler's result, if the job is done and has Options.Result. An empty result is not nil.
	// If such a job has no result, Entry.Text gives the reason.
	Result []byte
}

// Job returns the state of a message, and its result if one is available. Reading a result does not remove it,
// but allows the Outbox to evict it; see Config.MaxResultBytes. If Retry has assigned a new ID to the message, the old
// ID still refers to it.
//
// Errors:
//   - ErrNotFound: this outbox never issued the ID, or no longer retains the job; see Config.KeepResults
//   - ErrClosed, *StoreError
func (o *Outbox) Job(id ID) (Job, error) {
	j, err := o.peekJob(id)
	o.noteRead(&j)
	return j, err
}

func (o *Outbox) peekJob(id ID) (Job, error) {
	o.hurry()
	o.jobReads <- struct{}{}
	defer func() { <-o.jobReads }()
	var j Job
	err := o.view(func(tx kv.Tx) (err error) {
		j, err = o.job(tx, id)
		return err
	})
	if errors.Is(err, ErrNotFound) {
		err = ErrNotFound // unwrap it, because it is not a storage error
	}
	if err != nil {
		return Job{}, fmt.Errorf("outbox: job %v: %w", id, err)
	}
	return j, nil
}

// maxJobReads limits concurrent calls to Job. Each may hold a copy of a large result while it waits for the
// database's locks.
const maxJobReads = 4

func (o *Outbox) job(tx kv.Tx, id ID) (Job, error) {
	for {
		if m := locate(tx, id); m.location != nowhere {
			e := o.entryOf(tx, &m)
			return Job{Entry: e, State: e.state()}, nil
		}
		value := tx.Bucket(bucketResults).Get(idKey(id))
		if value == nil {
			return inferJob(tx, id)
		}
		e, err := decodeJobResult(id, value)
		switch {
		case err != nil:
			return Job{}, err
		case e.fate == fateUnused:
			return Job{}, ErrNotFound
		case e.fate != fateRetried:
			return e.job(id), nil
		case e.retriedAs() <= id.Seq: // the sequence numbers restarted after damage
			return Job{}, ErrNotFound
		}
		id.Seq = e.retriedAs()
	}
}

func (e *Entry) state() JobState {
	switch {
	case e.Reason != 0:
		return JobFailed
	case !e.At.IsZero():
		return JobDelayed
	case !e.Running.IsZero():
		return JobRunning
	}
	return JobWaiting
}

func (e *jobResult) job(id ID) Job {
	j := Job{State: JobDone,
		ID: id, Topic: e.topic, Put: e.put, When: e.when, Attempts: int(e.failures), MaybeHandled: e.maybeHandled, WantsResult: e.wantsResult}
	switch e.fate {
	case fateRemoved:
		j.State = JobCancelled
	case fateDropped:
		j.State, j.Reason = JobFailed, e.dropReason()
	}
	if e.hasResult {
		j.Result = append([]byte{}, e.body...)
	} else {
		j.Text = string(e.body)
	}
	return j
}

// Wait blocks until the job is done, has failed or is canceled, and then returns it as [Outbox.Job] does. A
// failed job is reported in Job.State, not as an error.
//
// Wait returns the same errors as Job. If ctx is done first, it returns the job's current state with the
// context's error, and the job continues.
func (o *Outbox) Wait(ctx context.Context, id ID) (Job, error) {
	j, err := o.awaitJob(ctx, id)
	o.noteRead(&j)
	return j, err
}

func (o *Outbox) awaitJob(ctx context.Context, id ID) (Job, error) {
	for {
		j, again, err := o.awaitChange(ctx, id)
		if !again {
			return j, err
		}
		id = j.ID
	}
}

func (o *Outbox) awaitChange(ctx context.Context, id ID) (j Job, again bool, err error) {
	w := o.watch(id)
	defer o.unwatch(id, w)
	changed := w.notifier.Next()
	j, err = o.peekJob(id)
	switch {
	case err != nil || j.State.isFinished():
		return j, false, err
	case ctx.Err() != nil:
		return j, false, fmt.Errorf("outbox: wait for %v, which is %s: %w", id, j.State, await.Cause(ctx))
	case o.ctx.Err() != nil:
		return j, false, fmt.Errorf("outbox: wait for %v: %w", id, ErrClosed)
	case j.ID != id:
		return j, true, nil
	}
	select {
	case <-changed:
	case <-ctx.Done():
	case <-o.ctx.Done():
	}
	return j, true, nil
}

// watchers tracks the Wait calls for one job, so that other jobs do not wake them.
type watchers struct {
	count    int // guarded by Outbox.mu
	notifier await.Notifier
}

func (o *Outbox) watch(id ID) *watchers {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.watched[id] == nil {
		o.watched[id] = new(watchers)
	}
	o.watched[id].count++
	return o.watched[id]
}

func (o *Outbox) isAwaited(id ID) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.watched[id] != nil
}

func (o *Outbox) unwatch(id ID, w *watchers) {
	o.mu.Lock()
	defer o.mu.Unlock()
	w.count--
	if w.count == 0 {
		delete(o.watched, id)
	}
}

// o.mu is held.
func (c *change) wakeWatchersLocked() {
	ended := slices.Values(c.ended)
	if c.foundDamage {
		ended = maps.Keys(c.o.watched)
	}
	for id := range ended {
		if w := c.o.watched[id]; w != nil {
			w.notifier.Notify()
		}
	}
}
