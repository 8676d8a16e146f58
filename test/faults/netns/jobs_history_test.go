//go:build integration && linux

package netns

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/control/api"
)

// jobKind selects the options of a job, and what its producer does with it.
type jobKind int

const (
	plainJob    jobKind = iota
	onceJob             // must not start twice
	delayedJob          // starts after a second
	keyedJob            // is stored repeatedly with one idempotency key
	expiringJob         // has a TTL that is longer than the test, and no worker until the faults are over
	canceledJob         // is delayed for longer than the test, and then canceled
	jobKinds            // the number of kinds that producers cycle through

	bulkJob // is padded to bulkJobSize, and has no worker until the disks are nearly full
)

const bulkJobSize = 256 << 10

// jobHistory records what callers were told about one job, and how workers ran it. Times count from the start of the test.
type jobHistory struct {
	body   string // unique
	kind   jobKind
	origin string
	group  string // of a bulkJob
	stores []jobCall
	reads  []jobCall // lookups and cancellations in the order of their completion; the last one follows all faults
	runs   []jobRun
}

// jobCall is a call to an agent, and its outcome.
type jobCall struct {
	agent      string
	start, end time.Duration
	mustWork   bool // the timeout outlasts every fault, and no fault targets the agent
	mayBeFull  bool // the call overlapped a shortage of disk space
	err        error

	id     string          // of a store
	state  client.JobState // of a read
	why    string          // of a read
	result string          // of a read that fetched it
}

func (c jobCall) String() string {
	return fmt.Sprintf("\n\t%v to %v at %s: %s%s %s %q, error %v", c.start, c.end, c.agent, c.id, c.state, c.why, c.result, c.err)
}

// isFinal reports whether the call saw a state that can never change.
func (c jobCall) isFinal() bool { return c.state == client.JobDone || c.state == client.JobCanceled }

// jobRun is one start of a handler.
type jobRun struct {
	worker    string
	start     time.Duration
	messageID string
	from      string
	result    string // unique
}

func (r jobRun) String() string {
	return fmt.Sprintf("\n\t%v at %s: %s from %s, %q", r.start, r.worker, r.messageID, r.from, r.result)
}

// workerCrashes maps a worker to the time at which it had recovered from its last crash.
type workerCrashes map[string]time.Duration

// id returns the ID of the first acknowledged store, or "".
func (j *jobHistory) id() string {
	for _, store := range j.stores {
		if store.err == nil {
			return store.id
		}
	}
	return ""
}

// violation returns a guarantee that the history breaks, or "".
func (j *jobHistory) violation(crashes workerCrashes) string {
	return cmp.Or(j.checkStores(), j.checkRuns(crashes), j.checkOutcome(crashes), j.checkReads(), j.checkAvailability())
}

func (j *jobHistory) checkStores() string {
	mayExist := false
	for _, store := range j.stores {
		if store.err == nil && store.id != j.id() {
			return "one key has two IDs"
		}
		mayExist = mayExist || !errors.Is(store.err, client.ErrNotDelivered)
	}
	if !mayExist && len(j.runs) > 0 {
		return "a job ran after NOT DELIVERED"
	}
	return ""
}

func (j *jobHistory) checkRuns(crashes workerCrashes) string {
	for i, run := range j.runs {
		isRepeated := i < len(j.runs)-1
		switch {
		case run.from != j.origin:
			return "a job has the wrong origin"
		case j.kind == canceledJob:
			return "a canceled job ran"
		case isRepeated && j.kind == onceJob:
			return "a once job started twice"
		case run.messageID != j.runs[0].messageID:
			return "a job was stored twice"
		case isRepeated && crashes[run.worker] < run.start:
			return "a job ran again although its worker had not crashed"
		case slices.ContainsFunc(j.reads, func(read jobCall) bool { return read.isFinal() && read.end < run.start }):
			return "a finished job ran again"
		}
	}
	return ""
}

func (j *jobHistory) checkOutcome(crashes workerCrashes) string {
	if j.id() == "" {
		return ""
	}
	last := j.reads[len(j.reads)-1]
	worker, _, _ := strings.Cut(last.why, ":") // the only place where a dead letter names its worker
	switch {
	case last.err != nil:
		return "an acknowledged job or its result is lost"
	case j.kind == canceledJob:
		if !last.isFinal() && slices.ContainsFunc(j.reads, jobCall.isFinal) {
			return "an acknowledged cancellation is lost"
		}
	case j.kind == onceJob && last.state == client.JobFailed && crashes[worker] > j.stores[0].start:
		// The crash may have interrupted the job.
	case last.state != client.JobDone:
		return "a job has failed or expired"
	case !slices.ContainsFunc(j.runs, func(run jobRun) bool { return run.result == last.result }):
		return "no run produced the result"
	}
	return ""
}

func (j *jobHistory) checkReads() string {
	for i, read := range j.reads {
		if errors.Is(read.err, client.ErrNotFound) { // a reader has the ID only after the acknowledgment
			return "a read missed an acknowledged job"
		}
		for _, earlier := range j.reads[:i] {
			if read.err == nil && earlier.isFinal() && earlier.end < read.start && read.state != earlier.state {
				return "a read returned a stale state"
			}
			if read.result != "" && earlier.result != "" && read.result != earlier.result {
				return "a result has changed"
			}
		}
	}
	return ""
}

func (j *jobHistory) checkAvailability() string {
	for i, call := range slices.Concat(j.stores, j.reads) {
		isExcused := i == 0 && call.mayBeFull && isRefusedForSpace(call.err) // only a new job needs space
		if call.mustWork && call.err != nil && !isExcused {
			return "a call with a long timeout failed"
		}
	}
	return ""
}

func isRefusedForSpace(err error) bool {
	e, ok := errors.AsType[*client.Error](err)
	return ok && e.Code == string(api.CodeDiskFull) && errors.Is(err, client.ErrNotDelivered)
}
