//go:build integration

package clients

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// behaviors lists the guarantees that every client must provide.
var behaviors = []struct {
	name string
	test func(*scenario)
}{
	{"agent restart", restartUnderLoad},
	{"agent restart during a job", func(s *scenario) { runningJobSurvives(s, s.stopAgent) }},
	{"agent crash", crashUnderLoad},
	{"agent crash during a job", func(s *scenario) { runningJobSurvives(s, s.killAgent) }},
	{"shutdown during a handler", shutdownFinishesHandlers},
	{"shutdown during a call", shutdownFinishesCalls},
	{"shutdown during a query", shutdownFinishesQueries},
	{"shutdown without an agent", shutdownFailsUnsentCalls},
	{"policy denial", policyDenial},
	{"query target", queryNeedsTarget},
	{"burst", burstIsBounded},
	{"poison job", poisonJobFailsAlone},
}

func TestClientsBehaveAlike(t *testing.T) {
	t.Parallel()
	for _, b := range behaviors {
		for _, l := range []Language{goLanguage, Python, JavaScript} {
			t.Run(b.name+"/"+string(l), func(t *testing.T) {
				if l != goLanguage {
					Dir(t)
				}
				t.Parallel()
				b.test(&scenario{T: t, language: l, machine: harness.NewMachine(t)})
			})
		}
	}
}

// window is the time that a scenario allows for something that must not happen. On a slow machine, the scenario can
// therefore miss a defect, but never reports a false one.
const window = 300 * time.Millisecond

// A graceful restart loses and repeats nothing, and no outcome is unknown unless its handler has started.
func restartUnderLoad(s *scenario) {
	s.startAgent("--grace", testwait.Limit.String())
	producer, worker := s.startDriver(), s.startDriver()
	worker.listen("work")
	l := s.startLoad(producer,
		func(name string) order { return message("request", "work", name) },
		func(name string) order { return message("store", "work", name) })
	for range 3 {
		l.awaitProgress()
		s.stopAgent()
		s.restartAgent()
	}
	l.awaitProgress()
	calls := l.stop()
	s.finishJobs(worker)

	for _, c := range calls {
		want := 1
		if c.Outcome == notDelivered {
			want = 0
		}
		if runs := worker.count("started", c.Name); runs != want || c.Do == "store" && c.Outcome != succeeded {
			s.Errorf("%s %s ran %d times, with the result %+v", c.Do, c.Name, runs, c.event)
		}
	}
}

// After a crash, a store with a key succeeds and creates one job. Other calls report a true outcome.
func crashUnderLoad(s *scenario) {
	producer, worker := startHeldRequest(s)
	l := s.startLoad(producer,
		func(name string) order { return message("store", "later", name) },
		func(name string) order {
			keyed := message("store", "later", name)
			keyed.Key = name
			return keyed
		})
	for range 2 {
		l.awaitProgress()
		s.killAgent()
		s.restartAgent()
	}
	l.awaitProgress()
	calls := l.stop()
	s.expect(producer.await("result", "held request"), unknown)
	worker.await("canceled", "held request")

	worker.listen("later") // only now, so that each stored job runs exactly once
	s.finishJobs(worker)
	possibleJobs := map[string][]int{succeeded: {1}, notDelivered: {0}, unknown: {0, 1}}
	for _, c := range calls {
		if jobs := worker.count("started", c.Name); !slices.Contains(possibleJobs[c.Outcome], jobs) || c.Key != "" && c.Outcome != succeeded {
			s.Errorf("the store with the key %q created %d jobs, with the result %+v", c.Key, jobs, c.event)
		}
	}
	if runs := worker.count("started", "held request"); runs != 1 {
		s.Errorf("the request ran %d times", runs)
	}
}

// A job's handler keeps running while its agent is replaced, and its result counts.
func runningJobSurvives(s *scenario, exit func()) {
	s.startAgent("--grace", "1s")
	worker := s.startDriver()
	worker.listen("work")
	id := s.expect(worker.call(message("store", "work", "held job")), succeeded)
	worker.await("started", "held job")
	exit()
	s.restartAgent()
	s.expect(worker.call(message("request", "work", "reconnected")), succeeded)
	s.awaitState(id, client.JobRunning)
	worker.give(order{Do: "release", Name: "held job"})

	if result, err := s.observer.JobResult(s.deadline(), id); string(result) != "held job" {
		s.Errorf("the result is %q: %v", result, err)
	}
	if runs, canceled := worker.count("started", "held job"), worker.count("canceled", "held job"); runs != 1 || canceled != 0 {
		s.Errorf("the job ran %d times, and was canceled %d times", runs, canceled)
	}
}

// A graceful shutdown waits for running handlers. Later calls are not delivered.
func shutdownFinishesHandlers(s *scenario) {
	caller, worker := startHeldRequest(s)
	worker.beginShutdown()
	time.Sleep(window)
	worker.give(order{Do: "release", Name: "held request"})
	s.expect(caller.await("result", "held request"), succeeded)
	worker.await("closed", "")
	s.expect(worker.call(message("store", "work", "too late")), notDelivered)
}

// A graceful shutdown waits for a call that was sent, and does not cancel its handler.
func shutdownFinishesCalls(s *scenario) {
	caller, worker := startHeldRequest(s)
	expectShutdownAfter(s, "held request", caller, worker)
}

// A graceful shutdown also waits for the running requests of a query.
func shutdownFinishesQueries(s *scenario) {
	s.startAgent()
	caller, worker := s.startDriver(), s.startDriver()
	worker.listen("work")
	caller.give(order{Do: "query", To: "*", Topic: "work", Name: "held query"})
	worker.await("started", "held query")
	expectShutdownAfter(s, "held query", caller, worker)
}

func expectShutdownAfter(s *scenario, held string, caller, worker *driver) {
	caller.beginShutdown()
	time.Sleep(window)
	if caller.count("closed", "") > 0 {
		s.Error("the client has closed while its call was running")
	}
	worker.give(order{Do: "release", Name: held})
	s.expect(caller.await("result", held), succeeded)
	caller.await("closed", "")
}

// A graceful shutdown does not wait for an absent agent.
func shutdownFailsUnsentCalls(s *scenario) {
	caller, _ := startHeldRequest(s)
	s.killAgent()
	s.expect(caller.await("result", "held request"), unknown)
	caller.give(message("request", "work", "unsent"))
	caller.beginShutdown()
	if text := s.expect(caller.await("result", "unsent"), notDelivered); !strings.Contains(text, "closed") {
		s.Errorf("the error does not say that the client is closed: %s", text)
	}
	caller.await("closed", "")
}

func startHeldRequest(s *scenario) (caller, worker *driver) {
	s.startAgent()
	caller, worker = s.startDriver(), s.startDriver()
	worker.listen("work")
	caller.give(message("request", "work", "held request"))
	worker.await("started", "held request")
	return caller, worker
}

// The receiver's policy denies a request, and the policy of a shared outbox denies a job, with the same error.
func policyDenial(s *scenario) {
	s.machine.Parley("ca", "init").End(0)
	s.machine.Parley("ca", "issue", "a", "host").End(0)
	s.check(os.WriteFile(filepath.Join(s.machine.Dir, "host", "policy"), []byte("node:a request,outbox allowed\n"), 0o600))
	host := s.machine.Agent("host", "--identity", "host", "--data-dir", "host.data", "--outbox-at", "host")
	s.startAgent("--identity", "a", "--join", host.Addr, "--outbox-at", "host")
	caller, worker := s.startDriver(), startDriver(s.T, s.language, s.socket("host"))
	worker.listen("allowed")
	worker.listen("denied")

	for do, to := range map[string]string{"request": "host", "store": "@allowed"} {
		s.expect(caller.call(order{Do: do, To: to, Topic: "allowed", Name: "allowed " + do}), succeeded)
		result := caller.call(order{Do: do, To: to, Topic: "denied", Name: "denied " + do})
		if !result.Denied || result.Outcome != notDelivered {
			s.Errorf("the result is %+v, want a denial that is not delivered", result)
		}
	}
	s.finishJobs(worker)
	if worker.count("started", "denied request")+worker.count("started", "denied store") > 0 {
		s.Error("a denied message was handled")
	}
}

// A query without a target sends nothing, and its error says how to address all nodes.
func queryNeedsTarget(s *scenario) {
	s.startAgent()
	d := s.startDriver()
	d.listen("work")
	advice := s.expect(d.call(order{Do: "query", Topic: "work", Name: "unset"}), notDelivered)
	if !strings.Contains(advice, `"*" for all nodes`) && !strings.Contains(advice, "client.AllNodes") {
		s.Errorf("the error does not say how to address all nodes: %s", advice)
	}
	if reply := s.expect(d.call(order{Do: "query", To: "*", Topic: "work", Name: "all"}), succeeded); reply != "all" {
		s.Errorf("the reply is %q", reply)
	}
	if d.count("started", "unset") > 0 {
		s.Error("the query without a target was handled")
	}
}

// The client queues a burst of large stores, so the agent needs few descriptors and little memory.
func burstIsBounded(s *scenario) {
	const stores, maxMoreDescriptors, maxMiB = 200, 32, 300
	s.machine.Env = append(s.machine.Env, "GOGC=100") // the test suite raises it
	s.startAgent()
	producer := s.startDriver()
	s.expect(producer.call(message("store", "work", "first")), succeeded)
	before := s.agentDescriptors()
	for i := range stores {
		large := message("store", "work", fmt.Sprint(i))
		large.Size = 1 << 20
		producer.give(large)
	}
	peak := before
	for i := range stores {
		producer.Until("the store has a result", func() bool {
			peak = max(peak, s.agentDescriptors())
			return producer.count("result", fmt.Sprint(i)) > 0
		})
		s.expect(producer.await("result", fmt.Sprint(i)), succeeded)
	}
	memory := s.agentPeakMiB()
	s.Logf("the agent had up to %d descriptors and %d MiB", peak, memory)
	if peak > before+maxMoreDescriptors || memory > maxMiB {
		s.Errorf("the limits are %d descriptors and %d MiB", before+maxMoreDescriptors, maxMiB)
	}
}

// One process serves two groups. A job that always crashes it uses up no attempt of the other group's jobs.
func poisonJobFailsAlone(s *scenario) {
	const poison = "held poison"
	s.startAgent()
	producer := s.startDriver()
	ids := make(map[string]string)
	for name, topic := range map[string]string{poison: "images", "held mail 1": "mail", "held mail 2": "mail"} {
		job := message("store", topic, name)
		job.Attempts = 1
		ids[name] = s.expect(producer.call(job), succeeded)
	}
	startWorker := func() *driver {
		worker := s.startDriver()
		worker.listen("mail")
		worker.listen("images")
		return worker
	}
	for range 2 { // the second crash makes the agent isolate all three jobs
		worker := startWorker()
		for name := range ids {
			worker.await("started", name)
		}
		worker.Kill()
	}

	worker, released := startWorker(), make(map[string]bool)
	testwait.For(s, "all jobs have finished", func() bool {
		var running []string
		finished := 0
		for name, id := range ids {
			if state := s.state(id); state == client.JobDone || state == client.JobFailed {
				finished++
			} else if worker.count("started", name) > 0 && !released[name] {
				running = append(running, name)
			}
		}
		time.Sleep(window) // for a job of the other group to start too
		if worker.count("started", poison) > 0 {
			worker.Kill()
			worker, released = startWorker(), make(map[string]bool)
			return false
		}
		for _, name := range running {
			worker.give(order{Do: "release", Name: name})
			released[name] = true
		}
		return finished == len(ids)
	})
	for name, id := range ids {
		if state := s.state(id); (state == client.JobFailed) != (name == poison) {
			s.Errorf("%s is %s", name, state)
		}
	}
}
