package replica

import (
	"os"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestListChangesByRestartsInAnyOrder(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		random := testwait.Rand(t.Name())
		for _, list := range []string{"a,b,d", "a,b,c,d,e", "b,c,e", "a,b,d"} {
			names := union(replication.Servers(l.list), replication.Servers(list))
			random.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
			l.list = list
			for _, name := range names {
				if l.servers[name] != nil {
					l.stop(name)
				}
				l.start(name)
				time.Sleep(2 * time.Second)
				l.must(l.tryPut(time.Second, nil))
			}
			l.awaitHealthy()
			for _, name := range names {
				if !slices.Contains(replication.Servers(list), name) {
					l.eventually(name+" has retired", func() bool { return l.servers[name].Status() == nil && !HasReplica(l.path(name)) })
				}
			}
			l.wantAllJobs()
		}
	})
}

func TestDeadServerIsSwapped(t *testing.T) {
	withJobs(t, func(_ *testing.T, l *lab) {
		l.kill("a")
		l.list = "b,c,d"
		l.start("d")
		for _, name := range []string{"b", "c"} {
			l.stop(name)
			l.start(name)
			l.put(1)
		}
		l.awaitHealthy()
		l.kill("b")
		l.wantAllJobs()
	})
}

func TestRestartingSurvivorIsNoReasonToRecover(t *testing.T) {
	withJobs(t, func(_ *testing.T, l *lab) {
		l.kill("a")
		l.stop("b")
		l.wantUnavailable("is restarting")
		time.Sleep(5 * time.Minute)
		l.wantUnavailable("outbox recover")
	})
}

func TestCreationNeedsAllServersWithOneList(t *testing.T) {
	inLab(t, func(_ *testing.T, l *lab) {
		l.start("a", "b")
		l.wantUnavailable("missing: c")
		l.list = "b,c,d"
		l.start("c")
		l.wantUnavailable("has --outbox-at")
		l.list = "a,b,c"
		l.stop("c")
		l.start("c")
		l.put(1)
	})
}

func TestDisjointListCreatesNoSecondOutbox(t *testing.T) {
	withJobs(t, func(_ *testing.T, l *lab) {
		l.list = "d,e,f"
		l.start("d", "e", "f")
		l.wantProblem("d", "second outbox")
		l.Cut("d", "e", "f")
		time.Sleep(time.Minute)
		l.wantProblem("d", "cannot create")
	})
}

func TestSingleHostPreventsCreation(t *testing.T) {
	inLab(t, func(_ *testing.T, l *lab) {
		l.must(new(SingleHost).AnswerPolls(l.Start(parley.Config{Name: "host", Logger: silent}).Mail, "host"))
		l.start("a", "b", "c")
		l.wantUnavailable("second outbox")
		l.Stop("host")
		l.put(1)
	})
}

func TestSingleHostsJobsAreNotDiscarded(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		l.kill("c")
		l.must(os.RemoveAll(l.path("c", replicaDir)))
		l.must(os.WriteFile(l.path("c", hostFile), nil, 0o600))
		l.start("c")
		l.wantProblem("c", "cannot be merged")
		if !HasHostFile(l.path("c")) {
			t.Error("the file was moved")
		}
	})
}
