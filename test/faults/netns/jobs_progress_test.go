//go:build integration && linux

package netns

import (
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// awaitCompletions waits until reader has seen n jobs as done that were stored after this call, each in less than
// maxStoreTime. The faults are still in effect, so this checks that workers get jobs and that results are committed.
func (l *jobLoad) awaitCompletions(reader *jobMachine, n int, maxStoreTime time.Duration) {
	l.t.Helper()
	since := l.now()
	done := make(map[*jobHistory]bool)
	testwait.For(l.t, fmt.Sprintf("%d new jobs are stored in less than %v, and complete", n, maxStoreTime), func() bool {
		for _, j := range l.startedJobs(since, maxStoreTime) {
			if len(done) < n && !done[j] && l.isDone(reader, j) {
				done[j] = true
			}
		}
		return len(done) == n
	})
}

// startedJobs returns the jobs that have reached a worker, and were stored after since in less than maxStoreTime.
func (l *jobLoad) startedJobs(since, maxStoreTime time.Duration) (jobs []*jobHistory) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, j := range slices.Backward(l.stored) {
		store := j.stores[0]
		if store.end < since {
			break
		}
		if store.start >= since && store.end-store.start < maxStoreTime && len(j.runs) > 0 {
			jobs = append(jobs, j)
		}
	}
	slices.Reverse(jobs) // the oldest are the most likely to be done
	return jobs
}

func (l *jobLoad) isDone(reader *jobMachine, j *jobHistory) bool {
	return l.lookUp(jobCaller{reader, longTimeout, true}, j, reader.client.Job).state == client.JobDone
}

// storeUntilRefused stores large jobs for a group that has no worker, and returns those that were acknowledged.
func (l *jobLoad) storeUntilRefused(c jobCaller, group string) (backlog []*jobHistory) {
	l.t.Helper()
	for range diskSize() / bulkJobSize {
		j := l.newJob(c.name)
		j.kind, j.group = bulkJob, group
		err := l.store(c, j)
		if isRefusedForSpace(err) {
			return backlog
		}
		if err != nil {
			l.t.Fatalf("after %d large jobs, the outbox failed instead of refusing the next: %v", len(backlog), err)
		}
		l.noteStored(j)
		backlog = append(backlog, j)
	}
	l.t.Fatal("the outbox accepted more than its disks can hold")
	return nil
}
