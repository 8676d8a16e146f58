package outbox_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// servers is a test cluster with a replicated outbox. Leadership rotates among three nodes.
type servers struct {
	*farm
	log  *outbox.FakeLog
	term int
}

var serverNames = []string{"front", "second", "third"}

func onServers(t *testing.T, test func(*testing.T, *servers)) {
	onFarm(t, func(t *testing.T, f *farm) {
		for _, name := range serverNames[1:] {
			f.Start(f.config(name))
		}
		s := &servers{farm: f, log: outbox.NewFakeLog(memkv.New())}
		s.elect()
		test(t, s)
	})
}

func (s *servers) leader() string { return serverNames[s.term%len(serverNames)] }

// elect opens the outbox on the next server, and leaves the previous one running.
func (s *servers) elect() {
	s.t.Helper()
	s.electWith(func(n *cluster.Node) outbox.ClusterNode { return friend.Of(n) })
}

// electWith is elect with a replacement for the server's node.
func (s *servers) electWith(directory func(*cluster.Node) outbox.ClusterNode) {
	s.t.Helper()
	s.term++
	cfg := outbox.Config{Logger: slog.New(slog.NewTextHandler(failOnWrite{s.t}, &slog.HandlerOptions{Level: slog.LevelError}))}
	s.log.Elect(&cfg)
	n := s.Node(s.leader())
	box, err := outbox.OpenOn("", friend.Of(n.Mail), directory(n.Cluster), cfg)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { box.Close() })
	s.front = box
}

// handOver closes the outbox, and opens it on the next server after a pause.
func (s *servers) handOver(pause time.Duration) {
	s.t.Helper()
	started := time.Now()
	if err := s.front.Close(); err != nil || time.Since(started) > 0 {
		s.t.Errorf("Close took %v and returned %v, want nil immediately", time.Since(started), err)
	}
	time.Sleep(pause)
	s.elect()
}

func (s *servers) store(body string, opts outbox.Options) outbox.ID {
	s.t.Helper()
	return s.putFrom("web1", "job", body, opts)
}

func (s *servers) expectAfter(d time.Duration, id outbox.ID, want outbox.JobState) outbox.Job {
	s.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	job, err := s.front.Job(id)
	if err != nil || job.State != want {
		s.t.Fatalf("got %+v, %v; want a job that is %s", job, err, want)
	}
	return job
}

func (s *servers) expectRuns(want int) {
	s.t.Helper()
	if runs := s.ran(""); len(runs) != want {
		s.t.Errorf("got %d runs, want %d: %v", len(runs), want, runs)
	}
}

type failOnWrite struct{ t *testing.T }

func (w failOnWrite) Write(line []byte) (int, error) {
	w.t.Errorf("unexpected log line: %s", line)
	return len(line), nil
}

// sleepsForBody is a handler that runs for the duration in the job's body.
func sleepsForBody(ctx context.Context, m unicast.Message) error {
	d, _ := time.ParseDuration(string(m.Body))
	return takes(d)(ctx, m)
}

func TestRunningJobsSurviveFailovers(t *testing.T) {
	onServers(t, func(t *testing.T, s *servers) {
		s.worker("w1", 4, sleepsForBody)
		ids := map[string]outbox.ID{}
		for _, body := range []string{"0s", "2s", "20s", "5m"} {
			ids[body] = s.store(body, outbox.Options{Once: true, Result: true})
		}
		started := s.expectAfter(time.Second, ids["5m"], outbox.JobRunning).Running
		for range 4 {
			s.handOver(3 * time.Second)
			if job := s.expectAfter(time.Second, ids["5m"], outbox.JobRunning); job.Running.Sub(started).Abs() > time.Second {
				t.Errorf("the job has run since %v, but is reported as running since %v", started, job.Running)
			}
		}
		s.Kill(s.leader())
		s.handOver(2 * time.Minute)
		s.flush(5 * time.Minute)
		for body, id := range ids {
			if job := s.expectAfter(0, id, outbox.JobDone); string(job.Result) != "w1: "+body || job.Attempts != 0 {
				t.Errorf("job %s = %+v, want the result from w1 and Attempts 0", body, job)
			}
		}
		s.expectRuns(len(ids))
	})
}

func TestDeliveriesResumeAfterHandover(t *testing.T) {
	onServers(t, func(t *testing.T, s *servers) {
		const jobs, slots = 400, 4
		var running atomic.Int32
		s.worker("w1", slots, func(ctx context.Context, m unicast.Message) error {
			defer running.Add(-1)
			if running.Add(1) > slots {
				t.Error("the worker runs more jobs than it has slots")
			}
			return takes(20*time.Millisecond)(ctx, m)
		})
		var ids []outbox.ID
		for i := range jobs {
			ids = append(ids, s.store(strconv.Itoa(i), outbox.Options{}))
		}
		for range 5 {
			time.Sleep(310 * time.Millisecond)
			s.handOver(0)
		}
		s.flush(time.Minute)
		s.expectRuns(jobs)
		runs := s.ran("")
		for i, r := range runs[1:] {
			if pause := r.begun.Sub(runs[i].begun); pause > 200*time.Millisecond {
				t.Errorf("no job started for %v", pause)
			}
		}
		for _, id := range ids {
			if job := s.expectAfter(0, id, outbox.JobDone); job.Attempts != 0 {
				t.Errorf("a handover used an attempt: %+v", job)
			}
		}
	})
}

func TestStoredStateSurvivesFailover(t *testing.T) {
	onServers(t, func(t *testing.T, s *servers) {
		expiring := s.store("expiring", outbox.Options{TTL: time.Minute})
		delayed := s.store("delayed", outbox.Options{At: time.Now().Add(2 * time.Minute), Key: "key"})
		removed := s.store("removed", outbox.Options{})
		if _, err := s.front.Remove(t.Context(), removed); err != nil {
			t.Fatal(err)
		}
		s.handOver(30 * time.Second)
		s.expectAfter(29*time.Second, expiring, outbox.JobWaiting)
		s.expectAfter(2*time.Second, expiring, outbox.JobFailed)

		before := s.front.Stats()
		s.handOver(0)
		want := outbox.Stats{
			Dead: 1, Delayed: 1, Keys: 1, Results: 1,
			DeadBytes: before.DeadBytes, PendingBytes: before.PendingBytes, ResultBytes: before.ResultBytes,
		}
		if got := s.front.Stats(); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
		if id := s.store("delayed", outbox.Options{Key: "key"}); id != delayed {
			t.Errorf("one key stored %v and %v", delayed, id)
		}
		s.worker("w1", 1, takes(0))
		s.expectAfter(45*time.Second, delayed, outbox.JobDelayed)
		s.expectAfter(15*time.Second, delayed, outbox.JobDone)
		s.expectAfter(0, removed, outbox.JobCancelled)
		s.expectRuns(1)
	})
}

func TestReplicatedClockIgnoresTheSystemClock(t *testing.T) {
	onServers(t, func(t *testing.T, s *servers) {
		time.Sleep(time.Minute)
		if n := len(s.log.Appends()); n != 1 {
			t.Errorf("an empty outbox made %d commits, want 1", n)
		}
		id := s.store("x", outbox.Options{TTL: 2 * time.Minute})
		time.Sleep(65 * time.Second)
		s.front.Close()
		time.Sleep(3 * time.Minute) // to the next leader, this downtime looks like clock skew
		s.log.Restart()
		s.elect()
		if left := s.expectAfter(0, id, outbox.JobWaiting).Left; left < 55*time.Second || left > 65*time.Second {
			t.Errorf("%v of the TTL is left, want about a minute", left)
		}
	})
}

func TestFailoversKeepAttemptsAndBackoff(t *testing.T) {
	onServers(t, func(t *testing.T, s *servers) {
		const attempts = 10 // the backoffs add up to about 50 s
		s.worker("w1", 1, func(context.Context, unicast.Message) error { return errors.New("broken") })
		id := s.store("x", outbox.Options{Attempts: attempts})
		for range 30 {
			time.Sleep(time.Second)
			s.handOver(0)
		}
		s.expectAfter(0, id, outbox.JobWaiting)
		for range 40 {
			time.Sleep(time.Second)
			s.handOver(0)
		}
		if job := s.expectAfter(0, id, outbox.JobFailed); job.Attempts != attempts || !strings.HasSuffix(job.Text, "at w1: broken") {
			t.Errorf("got %+v, want Attempts 10 and the handler's error", job)
		}
		s.expectRuns(attempts)
	})
}

func TestJobsAreListedInOrderAcrossLeaders(t *testing.T) {
	onServers(t, func(t *testing.T, s *servers) {
		var ids []outbox.ID
		for range 12 { // the clock stands still, so it cannot provide the order
			ids = append(ids, s.store("x", outbox.Options{}))
			s.handOver(0)
		}
		entries, err := s.front.List("", outbox.ID{}, 100)
		if err != nil || !slices.EqualFunc(entries, ids, func(e outbox.Entry, id outbox.ID) bool { return e.ID == id }) {
			t.Errorf("the jobs %v are not listed in that order: %v", ids, err)
		}
	})
}

func TestExportedFileContinuesOnServers(t *testing.T) {
	onServers(t, func(t *testing.T, s *servers) {
		s.hostShared(s.Node("front"))
		s.worker("w1", 1, sleepsForBody)
		ids := map[string]outbox.ID{}
		for _, body := range []string{"0s", "10s", "1s"} { // done, running and waiting
			ids[body] = s.store(body, outbox.Options{Key: body, Result: true, Once: true})
		}
		ids["2s"] = s.store("2s", outbox.Options{Key: "2s", Result: true, Once: true, At: time.Now().Add(20 * time.Second)})
		dead := s.store("expiring", outbox.Options{TTL: time.Second})
		s.expectAfter(2*time.Second, dead, outbox.JobFailed)

		s.front.StopDelivery()
		contents, err := friend.Of(s.front).Export()
		if err != nil {
			t.Fatal(err)
		}
		s.log = outbox.NewFakeLog(contents)
		s.handOver(time.Second)
		s.expectAfter(30*time.Second, dead, outbox.JobFailed)
		for body, id := range ids {
			job := s.expectAfter(0, id, outbox.JobDone)
			if string(job.Result) != "w1: "+body || s.store(body, outbox.Options{Key: body, Result: true, Once: true}) != id {
				t.Errorf("job %s has lost its result or its key: %+v", body, job)
			}
		}
		s.expectRuns(len(ids))
	})
}

// Log entries must stay small. A large one would block replication until the leader is deposed, and the next leader
// would write it again.
func TestLogEntriesAreBounded(t *testing.T) {
	const jobs = 12
	for name, opts := range map[string]outbox.Options{"expired": {TTL: 5 * time.Second}, "failed": {Attempts: 1}} {
		t.Run(name, func(t *testing.T) {
			onServers(t, func(t *testing.T, s *servers) {
				if opts.Attempts > 0 {
					s.worker("w1", jobs, func(context.Context, unicast.Message) error {
						time.Sleep(5 * time.Second)
						return errors.New("broken")
					})
				}
				for range jobs {
					s.store(strings.Repeat("x", 1<<20), opts)
				}
				time.Sleep(4 * time.Second)
				time.AfterFunc(5*time.Second, s.log.StallNext())
				if err := friend.Of(s.front).Confirm(t.Context()); err != nil {
					t.Fatal(err)
				}
				s.flush(time.Minute)
				if largest, dead := slices.Max(s.log.Appends()), s.front.Stats().Dead; largest > 6<<20 || dead != jobs {
					t.Errorf("%d dead letters were written in entries of up to %d bytes, want 12 and at most 6 MiB", dead, largest)
				}
			})
		})
	}
}
