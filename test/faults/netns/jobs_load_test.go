//go:build integration && linux

package netns

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// A call with the short timeout fails during an outage, and one with the long timeout is retried across it.
const (
	shortTimeout = 300 * time.Millisecond
	longTimeout  = time.Minute
)

// jobCaller is a program that uses its machine's agent.
type jobCaller struct {
	*jobMachine
	timeout  time.Duration
	mustWork bool // see jobCall
}

// jobLoad runs producers, readers and workers, and records the history of every job.
type jobLoad struct {
	t       *testing.T
	pause   time.Duration // between the calls of one caller
	started time.Time
	ctx     context.Context // canceling it stops the callers after their current call
	cancel  context.CancelFunc
	callers sync.WaitGroup

	acknowledged, failed atomic.Int64 // numbers of stores
	isSpaceShort         atomic.Bool  // the outbox may refuse new jobs

	mu      sync.Mutex // also guards the histories
	jobs    map[string]*jobHistory
	stored  []*jobHistory // in the order of acknowledgment
	crashes workerCrashes
}

// newJobLoad returns a load without callers. The test must defer stop.
func newJobLoad(t *testing.T, pause time.Duration) *jobLoad {
	l := &jobLoad{t: t, pause: pause, started: time.Now(), jobs: map[string]*jobHistory{}, crashes: workerCrashes{}}
	l.ctx, l.cancel = context.WithCancel(t.Context())
	return l
}

func (l *jobLoad) now() time.Duration { return time.Since(l.started) }

func (l *jobLoad) stop() {
	l.cancel()
	l.callers.Wait()
}

// work makes m a worker of a group. Each job takes the given time.
func (l *jobLoad) work(m *jobMachine, group string, duration time.Duration) {
	_, err := m.client.Listen(l.t.Context(), "job", func(_ context.Context, message client.Message) ([]byte, error) {
		result := l.recordRun(m.name, message)
		time.Sleep(duration)
		return []byte(result), nil
	}, client.InGroup(group), client.Slots(16))
	m.must(err)
}

func (l *jobLoad) recordRun(worker string, m client.Message) (result string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	j := l.jobs[string(bytes.TrimRight(m.Body, " "))]
	if j == nil {
		l.t.Errorf("%s received a job that nobody stored: %q", worker, m.Body)
		return ""
	}
	result = fmt.Sprintf("%s, run %d", j.body, len(j.runs)+1)
	j.runs = append(j.runs, jobRun{worker: worker, start: l.now(), messageID: m.ID, from: m.From, result: result})
	return result
}

// recordCrash notes that a worker has just recovered from a crash.
func (l *jobLoad) recordCrash(worker string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.crashes[worker] = l.now()
}

// repeat calls step in the background until the load stops.
func (l *jobLoad) repeat(step func()) {
	l.callers.Go(func() {
		for n := 0; n < 100_000 && await.Sleep(l.ctx, l.pause); n++ {
			step()
		}
	})
}

// produce starts a producer, and returns the counter of its acknowledged jobs.
func (l *jobLoad) produce(c jobCaller) *atomic.Int64 {
	count := new(atomic.Int64)
	l.repeat(func() {
		j := l.newJob(c.name)
		if l.store(c, j) != nil {
			l.failed.Add(1)
			return
		}
		l.noteStored(j)
		if j.kind == canceledJob {
			l.lookUp(c, j, c.client.CancelJob)
		}
		l.acknowledged.Add(1)
		count.Add(1)
	})
	return count
}

func (l *jobLoad) noteStored(j *jobHistory) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stored = append(l.stored, j)
}

// watch starts a reader of the latest jobs, whose state a failover is most likely to lose.
func (l *jobLoad) watch(c jobCaller) {
	random := testwait.Rand(l.t.Name() + c.name)
	l.repeat(func() {
		if jobs := l.latest(16); len(jobs) > 0 {
			l.read(c, jobs[random.IntN(len(jobs))])
		}
	})
}

// latest returns up to n of the most recently acknowledged jobs.
func (l *jobLoad) latest(n int) []*jobHistory {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.stored[max(0, len(l.stored)-n):]
}

func (l *jobLoad) newJob(origin string) *jobHistory {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := len(l.jobs)
	j := &jobHistory{body: fmt.Sprint("job-", n), kind: jobKind(n) % jobKinds, origin: origin}
	l.jobs[j.body] = j
	return j
}

// record times a call, and appends its outcome to calls.
func (l *jobLoad) record(c jobCaller, calls *[]jobCall, do func(context.Context) jobCall) jobCall {
	ctx, cancel := context.WithTimeout(l.t.Context(), c.timeout)
	defer cancel()
	start, wasSpaceShort := l.now(), l.isSpaceShort.Load()
	call := do(ctx)
	l.mu.Lock()
	defer l.mu.Unlock()
	call.agent, call.mustWork, call.start, call.end = c.name, c.mustWork, start, l.now()
	call.mayBeFull = wasSpaceShort || l.isSpaceShort.Load()
	*calls = append(*calls, call)
	return call
}

func (l *jobLoad) store(c jobCaller, j *jobHistory) error {
	group, body := "@workers", j.body
	var option client.CallOption
	switch j.kind {
	case onceJob:
		option = client.Once()
	case delayedJob:
		option = client.Delay(time.Second)
	case keyedJob:
		option = client.Key(j.body)
	case expiringJob:
		group, option = "@late", client.TTL(45*time.Minute)
	case canceledJob:
		option = client.Delay(30 * 24 * time.Hour)
	case bulkJob:
		group, body = j.group, fmt.Sprintf("%-*s", bulkJobSize, body)
	}
	return l.record(c, &j.stores, func(ctx context.Context) jobCall {
		id, err := c.client.Put(ctx, group, "job", []byte(body), client.KeepResult(), option)
		return jobCall{id: id, err: err}
	}).err
}

// read looks up an acknowledged job, and repeats its store if it has a key.
func (l *jobLoad) read(c jobCaller, j *jobHistory) {
	l.lookUp(c, j, c.client.Job)
	if j.kind == keyedJob {
		_ = l.store(c, j) // the history has the error
	}
}

// lookUp records the state that get returns, and the result if the job is done.
func (l *jobLoad) lookUp(c jobCaller, j *jobHistory, get func(context.Context, string) (client.Job, error)) jobCall {
	l.mu.Lock()
	id := j.id()
	l.mu.Unlock()
	return l.record(c, &j.reads, func(ctx context.Context) jobCall {
		job, err := get(ctx, id)
		var result []byte
		if job.State == client.JobDone {
			result, err = c.client.JobResult(ctx, id)
		}
		return jobCall{state: job.State, why: job.Why, result: string(result), err: err}
	})
}

// awaitMore waits until each counter of stores has grown by n.
func awaitMore(t *testing.T, n int64, counters ...*atomic.Int64) {
	t.Helper()
	var targets []int64
	for _, counter := range counters {
		targets = append(targets, counter.Load()+n)
	}
	for i, counter := range counters {
		testwait.For(t, fmt.Sprint(n, " more stores"), func() bool { return counter.Load() >= targets[i] })
	}
}

// finish stops the load, lets the remaining jobs run, reads every acknowledged job, and checks all histories.
func (l *jobLoad) finish(worker, reader *jobMachine) {
	l.stop()
	l.work(worker, "@late", 0)
	l.awaitDrain(reader)
	for jobs := range slices.Chunk(l.stored, len(l.stored)/32+1) {
		l.callers.Go(func() {
			for _, j := range jobs {
				l.read(jobCaller{reader, longTimeout, true}, j)
			}
		})
	}
	l.callers.Wait()
	l.check()
}

// awaitDrain waits until the outbox has only dead letters, and jobs that their producers could not cancel.
func (l *jobLoad) awaitDrain(reader *jobMachine) {
	var pending string
	defer func() {
		if l.t.Failed() {
			l.t.Logf("the last pending job: %s", pending)
		}
	}()
	testwait.For(l.t, "all jobs have run", harness.Paced(func() bool {
		out, _, code := reader.agent.Run("outbox", "ls", "--json")
		pending = ""
		for line := range strings.Lines(out) {
			var job api.OutboxEntry
			reader.must(json.Unmarshal([]byte(line), &job))
			switch {
			case job.SetAside != nil, time.Until(job.At) > 24*time.Hour:
				continue
			case job.State == api.StateDelayed && time.Until(job.Put) > time.Hour:
				// As documented, the start time came from the clock of a leader, which was ahead.
				_, err := reader.client.RetryJob(l.t.Context(), job.ID)
				reader.must(err)
			}
			pending = line
		}
		return code == 0 && pending == ""
	}))
}

func (l *jobLoad) check() {
	l.mu.Lock()
	defer l.mu.Unlock()
	violations := make(map[string][]*jobHistory)
	var reads, runs int
	for _, j := range l.jobs {
		if violation := j.violation(l.crashes); violation != "" {
			violations[violation] = append(violations[violation], j)
		}
		reads += len(j.reads)
		runs += len(j.runs)
	}
	for violation, jobs := range violations {
		l.t.Errorf("%d violations: %s", len(jobs), violation)
		for _, j := range jobs[:min(3, len(jobs))] {
			l.t.Logf("%s of kind %d\nstores: %v\nruns: %v\nreads: %v", j.body, j.kind, j.stores, j.runs, j.reads)
		}
	}
	l.t.Logf("%d stores were acknowledged and %d failed; %d runs, %d reads", len(l.stored), l.failed.Load(), runs, reads)
}
