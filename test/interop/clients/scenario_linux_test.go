//go:build integration

package clients

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// scenario tests one behavior of one client, through the agent "a".
type scenario struct {
	*testing.T
	language Language
	machine  *harness.Machine

	agent    *harness.Agent
	flags    []string
	observer *client.Client // reads the states of jobs
}

func (s *scenario) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// expect checks the outcome of a result, and returns its value.
func (s *scenario) expect(result event, outcome string) string {
	s.Helper()
	if result.Outcome != outcome {
		s.Fatalf("the result is %+v, want the outcome %s", result, outcome)
	}
	return result.Value
}

func (s *scenario) socket(agent string) string {
	return filepath.Join(s.machine.Dir, "parley", agent+".sock")
}

func (s *scenario) startAgent(flags ...string) {
	s.flags = append(flags, "--data-dir", "a.data")
	s.restartAgent()
	observer, err := client.New(client.Config{Socket: s.socket("a"), Timeout: testwait.Limit, Logger: slog.New(slog.DiscardHandler)})
	s.check(err)
	s.observer = observer
	s.Cleanup(func() { _ = observer.Close() })
}

func (s *scenario) restartAgent() { s.agent = s.machine.Agent("a", s.flags...) }

func (s *scenario) stopAgent() {
	s.agent.Signal(syscall.SIGTERM)
	s.agent.Wait() // the exit code is not 0 if a handler outlasts the grace period
}

func (s *scenario) killAgent() { s.agent.Kill() }

func (s *scenario) startDriver() *driver { return startDriver(s.T, s.language, s.socket("a")) }

func (s *scenario) deadline() context.Context {
	ctx, cancel := context.WithTimeout(s.Context(), testwait.Limit)
	s.Cleanup(cancel)
	return ctx
}

func (s *scenario) state(id string) client.JobState {
	job, err := s.observer.Job(s.Context(), id)
	s.check(err)
	return job.State
}

func (s *scenario) awaitState(id string, want client.JobState) {
	testwait.For(s, "the job is "+string(want), func() bool { return s.state(id) == want })
}

// finishJobs waits until the outbox is empty and the worker has reported all of its handlers.
func (s *scenario) finishJobs(worker *driver) {
	testwait.For(s, "the outbox is empty", harness.Paced(func() bool { return s.agent.Parley("outbox", "ls", "--json").End(0) == "" }))
	worker.beginShutdown()
	worker.await("closed", "")
}

func (s *scenario) agentDescriptors() int {
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", s.agent.PID()))
	s.check(err)
	return len(open)
}

func (s *scenario) agentPeakMiB() int {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", s.agent.PID()))
	s.check(err)
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	var kiB int
	_, err = fmt.Sscan(rest, &kiB)
	s.check(err)
	return kiB >> 10
}

// A load is a set of concurrent callers, each of which makes sequential calls through a driver.
type load struct {
	scenario  *scenario
	successes []atomic.Int64 // by kind of call, in the current round
	stopping  atomic.Bool
	callers   sync.WaitGroup

	mu    sync.Mutex
	calls []finishedCall
}

type finishedCall struct {
	Do, Key string
	event
}

const callersOfEachKind = 8

// startLoad starts callers for each kind of call. A kind returns the order for a unique name.
func (s *scenario) startLoad(d *driver, kinds ...func(name string) order) *load {
	l := &load{scenario: s, successes: make([]atomic.Int64, len(kinds))}
	s.Cleanup(l.callers.Wait)
	for caller := range callersOfEachKind * len(kinds) {
		kind := caller % len(kinds)
		l.callers.Go(func() {
			for n := 0; !l.stopping.Load() && s.Context().Err() == nil; n++ {
				l.call(d, kind, kinds[kind](fmt.Sprintf("%d.%d", caller, n)))
			}
		})
	}
	return l
}

func (l *load) call(d *driver, kind int, o order) {
	if l.successes[kind].Load() > 400 {
		time.Sleep(50 * time.Millisecond) // a slow restart must not build up a backlog that takes long to process
	}
	d.give(o)
	for deadline := time.Now().Add(testwait.Limit); d.count("result", o.Name) == 0; time.Sleep(time.Millisecond) {
		if l.scenario.Context().Err() != nil {
			return
		}
		if time.Now().After(deadline) {
			l.scenario.Errorf("the call %+v has no result", o)
			return
		}
	}
	result := d.seen("result", o.Name)[0]
	if result.Outcome == succeeded {
		l.successes[kind].Add(1)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.calls = append(l.calls, finishedCall{o.Do, o.Key, result})
}

// awaitProgress starts a new round, and waits until calls of every kind have succeeded in it.
func (l *load) awaitProgress() {
	for kind := range l.successes {
		l.successes[kind].Store(0)
	}
	for kind := range l.successes {
		testwait.For(l.scenario, "further calls succeed", func() bool { return l.successes[kind].Load() >= 50 })
	}
}

// stop waits for the calls in flight, and returns all calls.
func (l *load) stop() []finishedCall {
	l.stopping.Store(true)
	l.callers.Wait()
	return l.calls
}
