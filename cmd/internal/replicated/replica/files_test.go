package replica

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/unicast"
)

const (
	smallDisk = 16 << 20
	largeJob  = 200 << 10
)

func (l *lab) resizeDisks(size int64, names ...string) {
	for _, name := range names {
		l.servers[name].diskSize.Store(size)
	}
	time.Sleep(time.Second)
}

// fill stores jobs until one is refused for lack of disk space.
func (l *lab) fill() {
	l.t.Helper()
	for range smallDisk / largeJob {
		err := l.tryPut(10*time.Second, make([]byte, largeJob))
		if fault, ok := errors.AsType[*api.Fault](err); ok && fault.Code == api.CodeDiskFull && fault.Outcome == api.NotDelivered {
			if !strings.Contains(fault.Message, "was not stored") || !strings.Contains(fault.Message, "add disk space") {
				l.t.Errorf("got %v, want a refusal that says to add disk space", err)
			}
			return
		}
		l.must(err)
	}
	l.t.Fatal("no job was refused")
}

func (l *lab) startWorker(resultSize int) {
	handle := func(context.Context, unicast.Message) ([]byte, error) {
		time.Sleep(100 * time.Millisecond)
		return make([]byte, resultSize), nil
	}
	node := l.Start(parley.Config{Name: "worker", DataDir: l.path("worker"), Logger: silent, Handler: unicast.HandlerFunc(handle)})
	l.must(node.Enter("g"))
}

func (l *lab) awaitDrained() {
	l.t.Helper()
	for _, id := range l.stored {
		l.eventually(id+" is done", func() bool {
			job, _ := l.job(l.web, id, time.Second)
			return job.State == api.StateDone
		})
	}
}

func TestNearlyFullDisksRefuseJobsAndDrain(t *testing.T) {
	t.Parallel()
	for name, afterFilling := range map[string]func(*lab){
		"filled by jobs": func(*lab) {},
		"no space for a snapshot": func(l *lab) {
			time.Sleep(time.Second) // a compaction that has already started would fail
			for name := range l.servers {
				l.resizeDisks(diskUsage(l.path(name))+1<<20, name)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withJobs(t, func(t *testing.T, l *lab) {
				l.resizeDisks(smallDisk, "a", "b", "c")
				l.fill()
				if len(l.stored) < 20 {
					t.Errorf("got %d stored jobs, want at least 20", len(l.stored))
				}
				afterFilling(l)
				l.wantProblem("a", "too little space")
				l.startWorker(10)
				l.awaitDrained()

				time.Sleep(shrinkInterval + time.Second)
				for name, s := range l.servers {
					if used, status := diskUsage(l.path(name)), s.Status(); used > 2<<20 || status.Term != 1 {
						t.Errorf("%s: got %d bytes used and %+v, want at most 2 MiB in term 1", name, used, status)
					}
				}
				l.resizeDisks(smallDisk, "a", "b", "c")
				l.must(l.tryPut(time.Second, make([]byte, largeJob)))
			})
		})
	}
}

func TestLargeResultsWaitForDiskSpace(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		l.resizeDisks(smallDisk, "a", "b", "c")
		l.put(smallDisk / largeJob)
		l.startWorker(largeJob)
		time.Sleep(20 * time.Second)
		if status := l.servers["a"].Status(); status.FailureTolerance != 1 || status.Term != 1 {
			t.Fatalf("got %+v, want all servers running in term 1", status)
		}
		l.resizeDisks(0, "a", "b", "c")
		l.awaitDrained()
	})
}

func TestEveryServerCountsTheSpaceThatIsSetAsideForJobs(t *testing.T) {
	withJobs(t, func(_ *testing.T, l *lab) {
		l.resizeDisks(smallDisk, "a", "b", "c")
		leader, followers := l.awaitHealthy()
		l.eventually("the followers report the leader's Growth", func() bool {
			growth := l.servers[leader].report().Growth
			return growth > 0 && l.servers[followers[0]].report().Growth == growth && l.servers[followers[1]].report().Growth == growth
		})
	})
}

func TestOneSmallDiskRefusesNoJob(t *testing.T) {
	t.Parallel()
	for _, role := range []string{"leader", "follower"} {
		t.Run(role, func(t *testing.T) {
			withJobs(t, func(_ *testing.T, l *lab) {
				small, followers := l.awaitHealthy()
				if role == "follower" {
					small = followers[0]
				}
				l.resizeDisks(2<<20, small)
				for range 15 {
					l.must(l.tryPut(10*time.Second, make([]byte, largeJob)))
				}
				l.wantProblem(small, "its disk")
				l.resizeDisks(0, small)
				l.awaitHealthy()
			})
		})
	}
}

func TestSmallDiskLimitsTheOutboxWhileTheMajorityNeedsIt(t *testing.T) {
	withJobs(t, func(_ *testing.T, l *lab) {
		_, followers := l.awaitHealthy()
		l.stop(followers[0])
		l.resizeDisks(smallDisk, followers[1])
		l.fill()
	})
}
