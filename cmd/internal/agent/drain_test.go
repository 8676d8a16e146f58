//go:build unix

package agent

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/handler/runner"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
)

// startWithJob starts an agent, and stores a job that the agent itself handles by running command.
func startWithJob(t *testing.T, command string, options api.JobOptions) (a *Agent, id string) {
	t.Parallel()
	a = startAgentWith(t, Config{Cluster: cluster.Config{DataDir: t.TempDir()}, Handlers: []runner.Spec{handlerOf("t", command, false)}})
	stored, err := a.OutboxPut(t.Context(), api.SendOptions{Node: "agent", Topic: "t", JobOptions: options}, nil, wiring.PutOptions{})
	if err != nil {
		t.Fatal(err)
	}
	return a, stored.ID
}

func storeAnother(t *testing.T, a *Agent) error {
	_, err := a.OutboxPut(t.Context(), api.SendOptions{Node: "away", Topic: "t"}, nil, wiring.PutOptions{})
	return err
}

// wantFailedDrain runs a drain that must fail, and calls onProgress for each progress report.
func wantFailedDrain(t *testing.T, a *Agent, timeout time.Duration, code api.Code, words string, onProgress func()) {
	t.Helper()
	for _, err := range a.Drain(t.Context(), timeout) {
		if f, ok := errors.AsType[*api.Fault](err); ok {
			if f.Code != code || !strings.Contains(f.Message, words) {
				t.Errorf("got %s: %v; want %s: %s", f.Code, f, code, words)
			}
			return
		}
		onProgress()
	}
	t.Error("the drain succeeded")
}

func wantInService(t *testing.T, a *Agent) {
	t.Helper()
	if err := errors.Join(a.checkReady(t.Context(), false), storeAnother(t, a)); err != nil {
		t.Error(err)
	}
}

func TestDrainDeliversDelayedJobsAndLeaves(t *testing.T) {
	a, id := startWithJob(t, "echo done", api.JobOptions{Delay: time.Hour})
	var last api.DrainProgress
	for p, err := range a.Drain(t.Context(), testwait.Limit) {
		if err != nil {
			t.Fatal(err)
		}
		last = p
		f, _ := errors.AsType[*api.Fault](storeAnother(t, a))
		if f == nil || f.Outcome != api.NotDelivered || f.HTTPStatus() != http.StatusServiceUnavailable {
			t.Fatalf("storing a job in phase %s: got %v, want an undelivered fault with status 503", p.Phase, f)
		}
		if a.checkReady(t.Context(), false) == nil {
			t.Errorf("the agent is ready while %s", p.Phase)
		}
		if p.Delayed > 0 {
			if _, err := a.OutboxRetry(t.Context(), id); err != nil {
				t.Fatal(err)
			}
		}
	}
	if last.Phase != api.DrainLeft || last.Warning() != "" {
		t.Errorf("got final progress %+v, want DrainLeft without a warning", last)
	}
}

func TestDrainTimesOutWhileItsCallerIsSuspended(t *testing.T) {
	a, _ := startWithJob(t, "true", api.JobOptions{Delay: time.Hour})
	wantFailedDrain(t, a, 300*time.Millisecond, api.CodeTimeout, "1 delayed job", func() {
		testwait.For(t, "readiness", func() bool { return a.checkReady(t.Context(), false) == nil })
	})
	wantInService(t, a)
}

func TestDrainIsCancelledWhenItsCallerStopsReading(t *testing.T) {
	a, _ := startWithJob(t, "true", api.JobOptions{Delay: time.Hour})
	for range a.Drain(t.Context(), time.Hour) {
		break
	}
	wantInService(t, a)
}

func TestDrainKeepsDeadLetters(t *testing.T) {
	a, _ := startWithJob(t, "exit 65", api.JobOptions{})
	wantFailedDrain(t, a, time.Hour, api.CodeJobFailed, "1 dead letter", func() {})
	wantInService(t, a)
}

func TestDrainKeepsUnreadResults(t *testing.T) {
	a, id := startWithJob(t, "echo done", api.JobOptions{KeepResult: true})
	wantFailedDrain(t, a, time.Hour, api.CodeJobFailed, "parley outbox result "+id, func() {})
	if warning := a.OutboxContents().Warning(); !strings.Contains(warning, "1 unread result") {
		t.Errorf("a plain leave would warn %q, want the unread result", warning)
	}
	if _, err := a.Job(t.Context(), api.JobCall{ID: id, ReadsResult: true}); err != nil {
		t.Fatal(err)
	}
	for p, err := range a.Drain(t.Context(), testwait.Limit) {
		if err != nil || p.Results > 0 {
			t.Fatalf("after the read: got %+v, %v", p, err)
		}
	}
}

func TestFullOutboxAdvisesRemovingDeadLetters(t *testing.T) {
	advice := adviseOnFull(&outbox.FullError{What: "messages"}).String()
	if !strings.Contains(advice, "| xargs -r parley outbox rm") || strings.HasPrefix(advice, "wait") {
		t.Errorf("got %q, want a command that removes many dead letters", advice)
	}
}

func TestDrainFailsIfTheAgentIsStopped(t *testing.T) {
	a, _ := startWithJob(t, "true", api.JobOptions{Delay: time.Hour})
	wantFailedDrain(t, a, time.Hour, api.CodeUnreachable, "1 delayed job", a.stop)
}

func TestDrainOfADisabledOutboxFails(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	a := startAgentWith(t, Config{Cluster: cluster.Config{DataDir: dir}})
	if err := os.Remove(filepath.Join(dir, "outbox", "outbox.db")); err != nil {
		t.Fatal(err)
	}
	wantFailedDrain(t, a, time.Hour, api.CodeStorage, "the outbox is disabled", func() {})
	if err := a.checkReady(t.Context(), false); err != nil {
		t.Error(err)
	}
}

func TestRetryByAClientReturnsAUniqueID(t *testing.T) {
	a, short := startWithJob(t, "exit 65", api.JobOptions{})
	testwait.For(t, "the dead letter", func() bool { return a.OutboxContents().Dead == 1 })
	job, err := a.Job(t.Context(), api.JobCall{ID: short, Action: api.JobRetry})
	if short != "agent/1" || len(job.ID) != len("agent/")+18 || job.HasOptions {
		t.Errorf("retry of %s: got %+v, %v; want agent/1 to get an 18-character ID and no options", short, job, err)
	}
}
