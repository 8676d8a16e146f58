package client

import (
	"bytes"
	"container/list"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// This file lets stored messages survive a restart of the agent. A job that is running when the connection closes
// becomes an orphan, and its handler continues. When the listener registers again, it lists its orphans and its most
// recently finished jobs, so that the agent prefers it for those jobs. A redelivered job then gets the answer from
// its first run instead of running again.

// These constants limit the answers that a listener remembers. A forgotten job runs again if it is redelivered.
const (
	maxAnswers     = 4096
	maxResultBytes = 64 << 20
)

// orphanTime is how long an orphan waits for its redelivery after a reconnect. It exceeds the minute that an outbox
// waits for an unresponsive member.
const orphanTime = 90 * time.Second

// storedJobs tracks the stored messages of a Listener by their IDs. Listener.mu guards it.
type storedJobs struct {
	secret  string // identifies the listener across its connections
	running map[string]*task

	answers     map[string]*list.Element
	byAge       list.List // jobAnswer values, newest first
	resultBytes int
}

type jobAnswer struct {
	id string
	api.Answer
}

func newStoredJobs() storedJobs {
	return storedJobs{secret: rand.Text(), running: make(map[string]*task), answers: make(map[string]*list.Element)}
}

func (j *storedJobs) begin(t *task) {
	if t.message.Kind == api.KindOutbox {
		j.running[t.message.ID] = t
	}
}

// finish remembers the answer to a job, in case the job is redelivered. Successes are kept because the agent does not
// confirm answers. A failure is kept only if it could not be sent; otherwise the next delivery is a new attempt.
func (j *storedJobs) finish(t *task, a api.Answer) {
	id := t.message.ID
	if j.running[id] != t {
		return
	}
	delete(j.running, id)
	if t.ctx.Err() == context.Canceled || a.Err != "" && (t.conn != nil || a.Verdict == api.NotNow) {
		return
	}
	j.forget(id)
	a.Reply = bytes.Clone(a.Reply)
	j.answers[id] = j.byAge.PushFront(jobAnswer{id, a})
	j.resultBytes += len(a.Reply)
	for j.byAge.Len() > maxAnswers || j.resultBytes > maxResultBytes {
		j.forget(j.byAge.Back().Value.(jobAnswer).id)
	}
}

func (j *storedJobs) forget(id string) {
	if element := j.answers[id]; element != nil {
		j.resultBytes -= len(j.byAge.Remove(element).(jobAnswer).Reply)
		delete(j.answers, id)
	}
}

// held returns the IDs of the orphans, followed by those of the last finished jobs. recent limits the number of
// finished jobs. The result is never nil.
func (j *storedJobs) held(recent int) []string {
	ids := []string{}
	for id, t := range j.running {
		if t.ctx.Err() == nil {
			ids = append(ids, id)
		}
	}
	for element := j.byAge.Front(); element != nil && recent > 0; element, recent = element.Next(), recent-1 {
		ids = append(ids, element.Value.(jobAnswer).id)
	}
	return ids[:min(len(ids), frame.MaxHeld)]
}

// resume handles the redelivery of a job that is running or has finished. It returns false if the job must run.
func (j *storedJobs) resume(repeat *task) bool {
	id := repeat.message.ID
	if first := j.running[id]; first != nil {
		if first.conn == nil && first.ctx.Err() == nil {
			first.conn, first.seq = repeat.conn, repeat.seq
		} else {
			repeat.answer(api.Answer{Verdict: api.NotNow, Err: "its worker is still running an earlier attempt"})
		}
		return true
	}
	element := j.answers[id]
	if element == nil {
		return false
	}
	a := element.Value.(jobAnswer).Answer
	if a.Err != "" {
		j.forget(id)
	}
	repeat.answer(a)
	return true
}

// orphans counts the running jobs that the agent does not know about.
func (j *storedJobs) orphans() (n int) {
	for _, t := range j.running {
		if t.conn == nil {
			n++
		}
	}
	return n
}

func (l *Listener) cancelOrphans(reason string) {
	l.mu.Lock()
	canceled := 0
	for _, t := range l.jobs.running {
		if t.conn == nil && t.ctx.Err() == nil {
			t.cancel(errors.New(reason))
			canceled++
		}
	}
	l.mu.Unlock()
	if canceled > 0 {
		l.log.Warn("a Parley listener has canceled running jobs, which will be delivered again", "jobs", canceled, "reason", reason)
	}
}

// awaitOrphans waits for the orphans to be redelivered, and cancels them after orphanTime. The agent considers their
// slots free and may send other jobs for them. awaitOrphans hands such jobs back, because they would block the
// redelivery.
func (c *connection) awaitOrphans() {
	for start := time.Now(); c.hasOrphans() && await.Sleep(c.ctx, time.Second); {
		c.mu.Lock()
		c.dequeueLocked(func(t *task) bool {
			isBlocked := t.message.Kind == api.KindOutbox && c.workers == c.opts.Slots
			if isBlocked {
				t.answer(api.Answer{Verdict: api.NotNow, Err: "its worker is busy with a job from before a reconnect"})
			}
			return isBlocked
		})
		if c.jobs.orphans() == c.opts.Slots && slices.ContainsFunc(c.queue, (*task).isMessage) {
			// Restart the timeout, because a queued message that is waiting for an orphan's slot blocks the redelivery.
			start = time.Now()
		}
		c.mu.Unlock()
		if time.Since(start) > orphanTime {
			c.cancelOrphans("the job was not delivered again after the agent's restart")
		}
	}
}

func (l *Listener) hasOrphans() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.jobs.orphans() > 0
}
