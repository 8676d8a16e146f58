package outbox

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// JobState is how far a stored message has come.
type JobState string

// A job has ended in the last three states.
const (
	JobDelayed   JobState = "delayed"   // until Entry.At
	JobWaiting   JobState = "waiting"   // for its receiver, its turn or its next attempt
	JobRunning   JobState = "running"   // see Entry.Running
	JobDone      JobState = "done"      // a handler has handled it
	JobFailed    JobState = "failed"    // it is a dead letter; see Entry.Reason and Entry.Text
	JobCancelled JobState = "cancelled" // by Remove; see Entry.MaybeHandled
)

func (s JobState) hasEnded() bool { return s == JobDone || s == JobFailed || s == JobCancelled }

// Job is a stored message, before or after its end.
//
// Of one that is done or cancelled, Entry has ID, Topic, Put, When, Attempts, MaybeHandled and WantsResult.
// Of a delivered one without Options.Result, At and Attempts, it may have only the ID.
type Job struct {
	Entry
	State JobState // of the message now

	// Result is what the handler has returned, for a job that is done and has Options.Result. An empty one is not nil.
	// If such a job has none, Entry.Text says why.
	Result []byte
}

// Job returns the state of a message, and its result once it has one. Reading does not remove a result.
// If Retry has given the message a new ID, the old one leads to it.
//
// Errors:
//   - ErrNotFound: this outbox has never had the ID, or has forgotten it; see Config.KeepResults
//   - ErrClosed, *StoreError
func (o *Outbox) Job(id ID) (Job, error) {
	var j Job
	err := o.store.View(func(tx *bbolt.Tx) (err error) {
		j, err = o.job(tx, id)
		return err
	})
	if errors.Is(err, ErrNotFound) {
		err = ErrNotFound // no error of the file
	}
	if err != nil {
		return Job{}, fmt.Errorf("outbox: job %v: %w", id, err)
	}
	return j, nil
}

func (o *Outbox) job(tx *bbolt.Tx, id ID) (Job, error) {
	for {
		if m := locate(tx, id); m.shelf != nowhere {
			e := o.entryOf(tx, &m)
			return Job{Entry: e, State: e.state()}, nil
		}
		value := store.Lookup(tx.Bucket(bucketEndings), idKey(id))
		if value == nil {
			return tracelessJob(tx, id)
		}
		e, err := decodeEnding(id, value)
		switch {
		case err != nil:
			return Job{}, err
		case e.fate == fateUnused:
			return Job{}, ErrNotFound
		case e.fate != fateRetried:
			return e.job(id), nil
		case e.retriedAs() <= id.Seq: // damage has made the numbers begin anew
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

func (e *ending) job(id ID) Job {
	j := Job{State: JobDone, Entry: Entry{
		ID: id, Topic: e.topic, Put: e.put, When: e.when, Attempts: int(e.failures), MaybeHandled: e.maybeHandled, WantsResult: e.wantsResult,
	}}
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

// Wait is [Outbox.Job] once the message is done, has failed or was cancelled. A failure of the job is no error.
//
// Errors: those of Job, and the error of ctx. With that, the Job has the present state, and the job goes on.
func (o *Outbox) Wait(ctx context.Context, id ID) (Job, error) {
	for {
		j, again, err := o.awaitNews(ctx, id)
		if !again {
			return j, err
		}
		id = j.ID
	}
}

// awaitNews reads a job. Unless that answers Wait, it returns when another look is due.
func (o *Outbox) awaitNews(ctx context.Context, id ID) (j Job, again bool, err error) {
	w := o.watch(id)
	defer o.unwatch(id, w)
	news := w.notifier.Next()
	j, err = o.Job(id)
	switch {
	case err != nil || j.State.hasEnded():
		return j, false, err
	case ctx.Err() != nil:
		return j, false, fmt.Errorf("outbox: wait for %v, which is %s: %w", id, j.State, await.Cause(ctx))
	case o.ctx.Err() != nil:
		return j, false, fmt.Errorf("outbox: wait for %v: %w", id, ErrClosed)
	case j.ID != id:
		return j, true, nil
	}
	select {
	case <-news:
	case <-ctx.Done():
	case <-o.ctx.Done():
	}
	return j, true, nil
}

// watchers are the calls that wait for one job. Only its own end wakes them.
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

func (o *Outbox) unwatch(id ID, w *watchers) {
	o.mu.Lock()
	defer o.mu.Unlock()
	w.count--
	if w.count == 0 {
		delete(o.watched, id)
	}
}

// wakeWatchersLocked tells of the jobs that a commit has ended. After damage that may be any. o.mu is held.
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
