package outbox_test

import (
	"context"
	"errors"
	"iter"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

func forEachFault(t *testing.T, test func(*testing.T, *servers, outbox.Fault)) {
	for name, fault := range map[string]outbox.Fault{
		"not appended": outbox.NotAppended, "uncertain and lost": outbox.UncertainLost, "uncertain and committed": outbox.UncertainCommitted,
	} {
		t.Run(name, func(t *testing.T) {
			onServers(t, func(t *testing.T, s *servers) { test(t, s, fault) })
		})
	}
}

// forward stores a job as a forwarding agent does. A retry passes the same request number.
func (s *servers) forward(number int, opts outbox.Options) (outbox.ID, error) {
	extra := wiring.PutOptions{Origin: "web1", Request: wiring.PutRequest{Session: 1, Number: uint64(number), Floor: uint64(number)}}
	return friend.Of(s.front).Put(s.t.Context(), "@workers", "job", []byte(strconv.Itoa(number)), opts, extra)
}

func TestForwardedPutIsStoredOnceAcrossFailover(t *testing.T) {
	forEachFault(t, func(t *testing.T, s *servers, fault outbox.Fault) {
		s.worker("w1", 1, takes(0))
		s.log.FailNext(fault)
		_, err := s.forward(1, outbox.Options{})
		if !errors.Is(err, outbox.ErrClosed) || errors.Is(err, outbox.ErrUncertain) == (fault == outbox.NotAppended) {
			t.Errorf("Put = %v, want ErrClosed, with ErrUncertain unless the entry was not appended", err)
		}
		s.handOver(time.Second)
		id, err := s.forward(1, outbox.Options{})
		if err != nil {
			t.Fatal(err)
		}
		s.expectAfter(time.Second, id, outbox.JobDone)
		s.expectRuns(1)
	})
}

func TestFailoverAtEachCommitOfAJob(t *testing.T) {
	forEachFault(t, func(t *testing.T, s *servers, fault outbox.Fault) {
		id := s.store("2s", outbox.Options{Once: true, Result: true})
		s.log.FailNext(fault) // fails the commit of the assignment
		s.worker("w1", 1, sleepsForBody)
		s.expectRuns(0)
		s.elect()
		s.expectAfter(time.Second, id, outbox.JobRunning)

		// If the leader acknowledged the first job's result before committing it, this job would carry that
		// acknowledgment to the worker.
		s.store("0s", outbox.Options{Once: true})
		s.log.FailNext(fault) // fails the commit of the result
		time.Sleep(3 * time.Second)
		s.elect()
		if job := s.expectAfter(time.Second, id, outbox.JobDone); string(job.Result) != "w1: 2s" {
			t.Errorf("got %+v, want the result \"w1: 2s\"", job)
		}
		s.expectRuns(2)
	})
}

func TestCancellationSurvivesFailover(t *testing.T) {
	forEachFault(t, func(t *testing.T, s *servers, fault outbox.Fault) {
		var cancelled atomic.Bool
		s.worker("w1", 1, func(ctx context.Context, _ unicast.Message) error {
			<-ctx.Done()
			cancelled.Store(context.Cause(ctx) == outbox.ErrRemoved)
			return ctx.Err()
		})
		id := s.store("x", outbox.Options{})
		s.expectAfter(time.Second, id, outbox.JobRunning)
		s.log.FailNext(fault)
		if _, err := s.front.Remove(t.Context(), id); !errors.Is(err, outbox.ErrClosed) || cancelled.Load() {
			t.Fatalf("Remove = %v, handler cancelled = %t, want ErrClosed and false", err, cancelled.Load())
		}
		s.Cut("w1") // the next leader cannot finish the cancellation either
		s.handOver(0)
		if _, err := s.front.Remove(t.Context(), id); (err == nil) == (fault == outbox.UncertainCommitted) {
			t.Errorf("second Remove = %v, want an error only if the first was committed", err)
		}
		s.handOver(0)
		s.Heal()
		s.expectAfter(time.Minute, id, outbox.JobCancelled)
		if !cancelled.Load() {
			t.Error("the handler of the cancelled job is still running")
		}

		s.handOver(0)
		time.Sleep(time.Second)
		if s.front.Stats().Commits > 0 {
			t.Error("a finished cancellation was repeated")
		}
	})
}

func TestDeposedOutboxStopsQuietly(t *testing.T) {
	onServers(t, func(t *testing.T, s *servers) {
		s.worker("w1", 1, sleepsForBody)
		running := s.store("3s", outbox.Options{})
		s.store("0s", outbox.Options{At: time.Now().Add(4 * time.Second)})
		s.expectAfter(time.Second, running, outbox.JobRunning)
		old := s.front
		s.elect()

		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if _, err := old.Wait(ctx, running); !errors.Is(err, outbox.ErrClosed) || ctx.Err() != nil {
			t.Errorf("Wait = %v with context error %v, want ErrClosed before the timeout", err, ctx.Err())
		}
		s.expectAfter(time.Minute, running, outbox.JobDone)
		s.expectRuns(2)
		if stats := old.Stats(); stats.CommitsFailed > 0 || stats.WriteError != "" || stats.Disabled != "" {
			t.Errorf("a failover is reported as a fault: %+v", stats)
		}
	})
}

func TestConfirmFailsWithoutLeadership(t *testing.T) {
	forEachFault(t, func(t *testing.T, s *servers, fault outbox.Fault) {
		if err := friend.Of(s.front).Confirm(t.Context()); err != nil {
			t.Error(err)
		}
		// Confirm must not rely on a commit that started before it was called.
		time.AfterFunc(time.Second, s.log.StallNext())
		go s.forward(1, outbox.Options{})
		synctest.Wait()
		s.log.FailNext(fault)
		if err := friend.Of(s.front).Confirm(t.Context()); err != outbox.ErrClosed {
			t.Errorf("Confirm = %v, want ErrClosed", err)
		}
	})
}

// A leader freezes after committing an assignment, and its successor delivers the job. The job must not run again when
// the old leader resumes.
func TestThawedLeaderCannotRepeatAJob(t *testing.T) {
	for _, restart := range []bool{false, true} {
		onServers(t, func(t *testing.T, s *servers) {
			id := s.store("once", outbox.Options{Once: true})
			thaw := s.log.StallNext()
			defer thaw()
			s.worker("w1", 2, takes(0))
			s.elect()
			s.expectAfter(time.Second, id, outbox.JobDone)
			s.expectAfter(time.Second, s.store("deletes the receipt", outbox.Options{}), outbox.JobDone)
			if restart {
				s.Kill("w1")
				s.worker("w1", 2, takes(0))
			}
			thaw()
			time.Sleep(10 * time.Second)
			s.expectRuns(2)
		})
	}
}

// laggingDirectory reports no Providers. In a large cluster, that list can lag by two seconds.
type laggingDirectory struct {
	outbox.ClusterNode
	lookupFails bool
}

func (laggingDirectory) Providers(context.Context, string) iter.Seq[map[string]codec.Endpoint] {
	return func(yield func(map[string]codec.Endpoint) bool) { yield(nil) }
}

func (d laggingDirectory) Lookup(node, service string) (codec.Endpoint, error) {
	if d.lookupFails {
		return codec.Endpoint{}, cluster.ErrUnknownNode
	}
	return d.ClusterNode.Lookup(node, service)
}

func TestThawedLeaderCannotRepeatAJobOnANewWorker(t *testing.T) {
	for _, lookupFails := range []bool{false, true} {
		onServers(t, func(t *testing.T, s *servers) {
			s.electWith(func(n *cluster.Node) outbox.ClusterNode { return laggingDirectory{friend.Of(n), lookupFails} })
			id := s.store("once", outbox.Options{Once: true})
			commits, thaw := len(s.log.Appends()), s.log.StallNext()
			defer thaw()
			s.worker("w1", 2, takes(0))
			if isAssigned := len(s.log.Appends()) > commits; isAssigned == lookupFails {
				t.Errorf("job assigned = %t, lookup fails = %t, want them to differ", isAssigned, lookupFails)
			}
			s.log.StallNext()() // the next leader must not inherit an unused stall
			s.elect()
			s.expectAfter(time.Second, id, outbox.JobDone)
			s.expectAfter(time.Second, s.store("deletes the receipt", outbox.Options{}), outbox.JobDone)
			s.Kill("w1")
			s.worker("w1", 2, takes(0))
			thaw()
			time.Sleep(10 * time.Second)
			s.expectRuns(2)
		})
	}
}

func TestRandomFailovers(t *testing.T) {
	random := testwait.Rand(t.Name())
	onServers(t, func(t *testing.T, s *servers) {
		s.worker("w1", 3, takes(30*time.Millisecond))
		s.worker("w2", 3, takes(200*time.Millisecond))
		var ids []outbox.ID
		for number := 1; number <= 300; number++ {
			switch random.IntN(15) {
			case 0:
				s.log.FailNext(outbox.NotAppended + outbox.Fault(random.IntN(3)))
			case 1:
				s.elect()
			case 2:
				s.handOver(100 * time.Millisecond)
			}
			time.Sleep(time.Duration(random.IntN(20)) * time.Millisecond)
			opts := outbox.Options{Result: true, Once: random.IntN(2) == 0}
			id, err := s.forward(number, opts)
			if errors.Is(err, outbox.ErrClosed) {
				s.elect()
				id, err = s.forward(number, opts)
			}
			if err != nil {
				t.Fatal(err)
			}
			ids = append(ids, id)
		}
		s.flush(time.Minute)
		s.expectRuns(len(ids))
		for i, id := range ids {
			job, body := s.expectAfter(0, id, outbox.JobDone), strconv.Itoa(i+1)
			if string(job.Result) != s.ran(body)[0].worker+": "+body || job.Attempts != 0 {
				t.Errorf("job %s = %+v, want its worker's result and Attempts 0", body, job)
			}
		}
	})
}
