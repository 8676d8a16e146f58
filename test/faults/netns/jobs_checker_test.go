//go:build integration && linux

package netns

import (
	"errors"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/client"
)

func TestJobHistoryChecker(t *testing.T) {
	crashes := workerCrashes{"crashed": 100}
	repeat := func(j *jobHistory, firstWorker string) {
		j.runs = append(j.runs, j.runs[0])
		j.runs[0].worker, j.runs[0].result = firstWorker, "discarded"
	}
	fail := func(j *jobHistory, kind jobKind, worker string) {
		j.kind, j.reads = kind, []jobCall{{state: client.JobFailed, why: worker + ": it restarted"}}
	}
	cancel := func(j *jobHistory, last client.JobState) {
		j.kind, j.runs, j.reads = canceledJob, nil, []jobCall{{state: client.JobCanceled}, {state: last}}
	}
	refuse := func(j *jobHistory, mayBeFull bool, code string) {
		err := errors.Join(&client.Error{Code: code}, client.ErrNotDelivered)
		j.stores, j.runs, j.reads = []jobCall{{mustWork: true, mayBeFull: mayBeFull, err: err}}, nil, nil
	}
	tests := []struct {
		name   string
		change func(j *jobHistory)
		want   string // a part of the violation, or "" for a valid history
	}{
		{"no fault", func(*jobHistory) {}, ""},
		{"unknown outcome", func(j *jobHistory) { j.stores[0].err, j.reads = client.ErrUnknownOutcome, nil }, ""},
		{"retry after a crash", func(j *jobHistory) { repeat(j, "crashed") }, ""},
		{"interrupted once job", func(j *jobHistory) { fail(j, onceJob, "crashed") }, ""},
		{"cancellation", func(j *jobHistory) { cancel(j, client.JobCanceled) }, ""},
		{"concurrent reads", func(j *jobHistory) { j.reads[1] = jobCall{start: 15, state: client.JobRunning} }, ""},
		{"short timeout", func(j *jobHistory) { j.reads[1] = jobCall{start: 30, err: client.ErrNoAgent} }, ""},
		{"refusal on full disks", func(j *jobHistory) { refuse(j, true, "disk_full") }, ""},

		{"needless refusal", func(j *jobHistory) { refuse(j, false, "disk_full") }, "long timeout"},
		{"outage on full disks", func(j *jobHistory) { refuse(j, true, "unavailable") }, "long timeout"},
		{"forgotten key", func(j *jobHistory) { j.stores = append(j.stores, jobCall{id: "other"}) }, "two IDs"},
		{"false outcome", func(j *jobHistory) { j.stores[0].err = client.ErrNotDelivered }, "NOT DELIVERED"},
		{"wrong origin", func(j *jobHistory) { j.runs[0].from = "server" }, "origin"},
		{"canceled job runs", func(j *jobHistory) { j.kind = canceledJob }, "canceled job ran"},
		{"repeated once job", func(j *jobHistory) { repeat(j, "crashed"); j.kind = onceJob }, "started twice"},
		{"duplicate", func(j *jobHistory) { repeat(j, "crashed"); j.runs[1].messageID = "other" }, "stored twice"},
		{"needless retry", func(j *jobHistory) { repeat(j, "healthy") }, "had not crashed"},
		{"retry when done", func(j *jobHistory) { repeat(j, "crashed"); j.runs[1].start = 25 }, "finished job"},
		{"lost job", func(j *jobHistory) { j.reads[2] = jobCall{err: client.ErrNotFound} }, "is lost"},
		{"lost result", func(j *jobHistory) { j.reads[2].err = client.ErrNoJobResult }, "is lost"},
		{"lost cancellation", func(j *jobHistory) { cancel(j, client.JobDelayed) }, "cancellation is lost"},
		{"early expiry", func(j *jobHistory) { fail(j, expiringJob, "") }, "expired"},
		{"abandoned once job", func(j *jobHistory) { fail(j, onceJob, "healthy") }, "failed"},
		{"done without a run", func(j *jobHistory) { j.runs = nil }, "no run"},
		{"missed job", func(j *jobHistory) { j.reads[0] = jobCall{err: client.ErrNotFound} }, "missed"},
		{"stale state", func(j *jobHistory) { j.reads[1].state = client.JobRunning }, "stale"},
		{"changed result", func(j *jobHistory) { j.reads[0].result = "other" }, "changed"},
		{"long timeout", func(j *jobHistory) { j.reads[1] = jobCall{mustWork: true, err: client.ErrNoAgent} }, "long timeout"},
	}
	for _, tt := range tests {
		j := &jobHistory{
			origin: "web",
			stores: []jobCall{{start: 1, end: 2, id: "id"}},
			runs:   []jobRun{{worker: "healthy", start: 3, from: "web", result: "result"}},
			reads: []jobCall{
				{start: 10, end: 20, state: client.JobDone, result: "result"},
				{start: 30, end: 40, state: client.JobDone},
				{start: 50, end: 60, state: client.JobDone, result: "result"},
			},
		}
		tt.change(j)
		if got := j.violation(crashes); !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%s: the violation is %q, want %q", tt.name, got, tt.want)
		}
	}
}
