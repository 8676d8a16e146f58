package replica

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cmd/internal/replicated/sharedoutbox"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// TestSimulation injects seeded faults under load, and checks the history. PARLEY_TEST_COUNT is the number of faults.
func TestSimulation(t *testing.T) {
	testwait.Heavy(t)
	t.Parallel()
	for _, list := range []string{"a,b,c", "a,b,c,d,e"} {
		t.Run(list, func(t *testing.T) {
			inLab(t, func(t *testing.T, l *lab) {
				l.list = list
				l.web = l.clientOn(l.Start(parley.Config{Name: "producer", Logger: silent}))
				random := testwait.Rand(t.Name())
				violations := simulate(l, func(s *simulation) {
					for range testwait.Count(testwait.Size(8, 100)) {
						s.injectFault(random)
					}
				})
				for _, v := range violations {
					t.Error(v)
				}
			})
		})
	}
}

// localJournal acknowledges commits without replicating them.
type localJournal struct {
	wiring.Journal
	contents *memkv.Map
}

func (j localJournal) Append(changes memkv.WriteSet) (*memkv.Map, error) {
	err := j.contents.Apply(changes)
	return j.contents.Clone(), err
}

func TestSimulationFindsAPlantedBug(t *testing.T) {
	inLab(t, func(t *testing.T, l *lab) {
		l.wrapJournal = func(j wiring.Journal) wiring.Journal {
			contents, _ := j.Load()
			return localJournal{j, contents.Clone()}
		}
		violations := simulate(l, func(*simulation) {
			leader, _ := l.awaitHealthy()
			time.Sleep(time.Second)
			l.kill(leader)
			l.start(leader)
		})
		if len(violations) == 0 {
			t.Error("the checker did not notice the lost jobs")
		}
	})
}

type simulation struct {
	*lab
	mu         sync.Mutex
	jobs       map[string]*jobHistory // by body
	violations []string
}

type jobHistory struct {
	isOnce         bool
	id, outcome    string // exactly one is set
	result         string // the first result that was read
	starts         int
	mayHaveCrashed bool // its worker was killed soon after it started
	lastStart      time.Time
}

func simulate(l *lab, faults func(*simulation)) (violations []string) {
	s := &simulation{lab: l, jobs: map[string]*jobHistory{}}
	l.start(replication.Servers(l.list)...)
	s.startWorker("w1")
	s.startWorker("w2")
	ctx, stop := context.WithCancel(l.t.Context())
	var producers sync.WaitGroup
	defer producers.Wait()
	defer stop()
	for _, timeout := range []time.Duration{200 * time.Millisecond, time.Second, 5 * time.Minute} {
		producers.Go(func() { s.produce(ctx, timeout) })
	}
	faults(s)
	l.awaitHealthy()
	stop()
	producers.Wait()
	for body, h := range s.jobs {
		if h.id != "" {
			l.eventually(body+" has finished", func() bool { return s.read(body, time.Minute) })
		}
	}
	s.checkStarts()
	return s.violations
}

func (s *simulation) violationLocked(format string, args ...any) {
	s.violations = append(s.violations, fmt.Sprintf(format, args...))
}

func (s *simulation) startWorker(name string) {
	handle := func(ctx context.Context, m unicast.Message) ([]byte, error) {
		s.mu.Lock()
		h := s.jobs[string(m.Body)]
		h.starts++
		h.lastStart = time.Now()
		result := fmt.Appendf(nil, "%s, run %d", m.Body, h.starts)
		s.mu.Unlock()
		await.Sleep(ctx, 200*time.Millisecond)
		return result, ctx.Err()
	}
	node := s.Start(parley.Config{Name: name, DataDir: s.path(name), Logger: silent, Handler: unicast.Limit(8, unicast.HandlerFunc(handle))})
	s.must(node.Enter("g"))
}

func (s *simulation) produce(running context.Context, timeout time.Duration) {
	var stored []string
	for i := 0; await.Sleep(running, 250*time.Millisecond); i++ {
		body, h := fmt.Sprintf("%v-%d", timeout, i), &jobHistory{isOnce: i%2 == 0}
		s.mu.Lock()
		s.jobs[body] = h
		s.mu.Unlock()
		ctx, cancel := context.WithTimeout(s.t.Context(), timeout)
		m := sharedoutbox.Message{To: "@g", Topic: "job", Once: h.isOnce, Delay: time.Duration(i%3) * time.Second}
		id, err := s.web.Put(ctx, m, []byte(body), wiring.PutOptions{})
		cancel()

		s.mu.Lock()
		h.id = id
		if fault, ok := errors.AsType[*api.Fault](err); ok {
			h.outcome = fault.Outcome
		}
		if err != nil && timeout > time.Minute {
			s.violationLocked("a caller with a long timeout got an error: %v", err)
		}
		s.mu.Unlock()
		if err == nil {
			stored = append(stored, body)
			s.read(stored[max(len(stored)-4, 0)], timeout)
		}
	}
}

// read compares the state of an acknowledged job with its history, and reports whether that state is final.
func (s *simulation) read(body string, timeout time.Duration) (isFinal bool) {
	s.mu.Lock()
	h := s.jobs[body]
	s.mu.Unlock()
	job, err := s.job(s.web, h.id, timeout)
	s.mu.Lock()
	defer s.mu.Unlock()
	switch fault, _ := errors.AsType[*api.Fault](err); {
	case fault != nil && fault.Code == api.CodeNoMessage:
		s.violationLocked("%s was acknowledged, and is lost", body)
		return true
	case err != nil:
		return false
	case h.result != "" && h.result != string(job.Result):
		s.violationLocked("the result of %s changed from %q to %q", body, h.result, job.Result)
	case job.State == api.StateDone && (h.starts == 0 || !job.HasResult):
		s.violationLocked("%s is done without a run or a result", body)
	case job.State == api.StateFailed && (!h.isOnce || !job.MaybeHandled || h.starts > 0 && !h.mayHaveCrashed):
		s.violationLocked("%s has failed: %+v", body, job)
	}
	h.result = string(job.Result)
	return job.HasFinished()
}

func (s *simulation) checkStarts() {
	s.mu.Lock()
	defer s.mu.Unlock()
	outcomes := map[string]int{}
	for body, h := range s.jobs {
		outcomes[h.outcome]++
		if h.starts > 1 && (h.isOnce || !h.mayHaveCrashed) || h.starts > 0 && h.outcome == api.NotDelivered {
			s.violationLocked("%s ran too often: %+v", body, h)
		}
	}
	s.t.Logf("%d jobs acknowledged, %d not delivered, %d unknown", outcomes[""], outcomes[api.NotDelivered], outcomes[api.Unknown])
}

// injectFault breaks as many servers as the outbox can tolerate, usually including the leader, and then repairs them.
func (s *simulation) injectFault(random *rand.Rand) {
	pause := func(limit time.Duration) { time.Sleep(time.Duration(random.Int64N(int64(limit)))) }
	leader, followers := s.awaitHealthy()
	pause(2 * time.Second)
	victims := append([]string{leader}, followers...)[random.IntN(3)/2:][:len(followers)/2]
	var repairs []func()
	for _, name := range victims {
		repairs = append(repairs, s.breakServer(name, followers[len(followers)-1], random))
		pause(time.Second)
	}
	if random.IntN(3) == 0 {
		s.crashWorker([]string{"w1", "w2"}[random.IntN(2)])
	}
	pause(8 * time.Second)
	s.Heal()
	for _, repair := range repairs {
		repair()
	}
	if random.IntN(4) == 0 { // while the victims are catching up
		pause(1500 * time.Millisecond)
		s.t.Log("fault: kill all")
		s.kill(replication.Servers(s.list)...)
		s.start(replication.Servers(s.list)...)
	}
	time.Sleep(time.Second) // until the reports reflect the fault
}

func (s *simulation) breakServer(name, other string, random *rand.Rand) (repair func()) {
	kinds := []string{"stop", "kill", "wipe", "damage", "partition", "cut one link", "freeze", "full disk"}
	kind, server := kinds[random.IntN(len(kinds))], s.servers[name]
	s.t.Logf("fault: %s %s", kind, name)
	switch kind {
	case "stop":
		s.stop(name)
	case "kill":
		s.kill(name)
	case "wipe":
		s.kill(name)
		s.wipe(name)
	case "damage":
		s.kill(name)
		s.edit(name, []string{"log", "snapshot"}[random.IntN(2)], flipBit)
	case "partition":
		s.Cut(name)
	case "cut one link":
		s.CutLink(name, other)
	case "freeze":
		server.isStalled.Store(true)
		s.Cut(name)
	case "full disk":
		server.isFull.Store(true)
	}
	return func() {
		server.isStalled.Store(false)
		server.isFull.Store(false)
		if s.servers[name] == nil {
			s.start(name)
		}
	}
}

func (s *simulation) crashWorker(name string) {
	s.t.Logf("fault: kill %s", name)
	s.mu.Lock()
	for _, h := range s.jobs {
		h.mayHaveCrashed = h.mayHaveCrashed || time.Since(h.lastStart) < time.Second
	}
	s.mu.Unlock()
	s.Kill(name)
	s.startWorker(name)
}
