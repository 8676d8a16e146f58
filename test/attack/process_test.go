//go:build integration

package attack

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// soon is the timeout for operations that should take milliseconds. It allows for a busy machine.
const soon = testwait.Limit

// never is a timeout that outlasts every wait of a test.
const never = 5 * soon

// process is a target, an asker or a node. It answers each command with a line of JSON.
type process struct {
	*harness.Process
	t       testing.TB
	answers chan string
	hello   hello
	killed  bool
}

// spawn starts this binary in a role. The process must exit successfully when the test finishes.
func spawn(t testing.TB, role string, config any) *process {
	t.Helper()
	p := &process{t: t, answers: make(chan string, 1)}
	cmd := harness.Self(t, nil, role, config)
	cmd.Stdout = harness.Lines(func(line string) { p.answers <- line })
	p.Process = harness.Launch(t, cmd)
	t.Cleanup(p.quit)
	p.answer(&p.hello)
	if p.hello.Error != "" {
		t.Skip(p.hello.Error)
	}
	return p
}

func (p *process) quit() {
	if p.EndOfInput(); !p.killed {
		p.End(0)
	}
}

func (p *process) kill() {
	p.killed = true
	p.Kill()
}

func (p *process) answer(to any) {
	p.t.Helper()
	var line string
	select {
	case line = <-p.answers:
	case <-p.Done():
		if len(p.answers) > 0 {
			line = <-p.answers
		}
	case <-time.After(soon):
	}
	if err := json.Unmarshal([]byte(line), to); err != nil {
		p.t.Fatalf("no answer from %s: %v", p, err)
	}
}

func (p *process) call(cmd string, to any) {
	p.t.Helper()
	p.Type(strings.TrimSpace(cmd) + "\n")
	p.answer(to)
}

// A target is a listener in a separate process.
type target struct {
	*process
	puller bool
}

func newTarget(t testing.TB, spec targetSpec) *target {
	t.Helper()
	spec.HandshakeTimeout, spec.StallTimeout = cmp.Or(spec.HandshakeTimeout, never), cmp.Or(spec.StallTimeout, never)
	return &target{spawn(t, "target", spec), spec.Puller}
}

func (p *target) url() string { return p.hello.URL }

func (p *target) look() (r report) {
	p.t.Helper()
	p.call(cmdLook, &r)
	return r
}

func (p *target) settle() (r report) {
	p.t.Helper()
	p.call(cmdSettle, &r)
	return r
}

// waitFor polls the target until its Stats satisfy ok.
func (p *target) waitFor(what string, ok func(sp.Stats) bool) report {
	p.t.Helper()
	var r report
	p.eventually(what, func() bool {
		r = p.look()
		return ok(r.Stats)
	}, func() any { return r.Stats })
	return r
}

func (p *process) eventually(what string, ok func() bool, seen func() any) {
	p.t.Helper()
	met := false
	defer func() {
		if !met {
			p.t.Logf("last seen: %+v", seen())
		}
	}()
	testwait.For(p.t, what, harness.Paced(ok))
	met = true
}

// waitForBaseline waits until connections, goroutines, files and heap have returned to the levels in base.
func (p *target) waitForBaseline(base report) {
	p.t.Helper()
	const slack = 512 << 10 // allows for tables that have grown
	var r report
	p.eventually("resource usage returns to the baseline", func() bool {
		r = p.settle()
		st := r.Stats
		return st.Pipes == base.Stats.Pipes && st.Pending == 0 && r.Goroutines <= base.Goroutines &&
			r.Files <= base.Files && r.Heap <= base.Heap+slack
	}, func() any { return []report{base, r} })
}

// checkLogRate fails the test if nothing was logged, or if any message was logged more than once per second.
func (p *target) checkLogRate(r report) {
	p.t.Helper()
	if len(r.Lines) == 0 { // a line is logged after its counter is incremented
		p.eventually("something is logged", func() bool {
			r = p.look()
			return len(r.Lines) > 0
		}, func() any { return r.Stats })
	}
	for what, n := range r.Lines {
		if most := 1 + int(r.Age/time.Second); n > most {
			p.t.Errorf("got %d log lines %q in %v, want at most one per second", n, what, r.Age)
		}
	}
}

// An asker is an honest peer in a separate process.
type asker struct{ *process }

func newAsker(t testing.TB, of *target) *asker {
	t.Helper()
	return &asker{spawn(t, "asker", of.hello)}
}

// check returns the latencies since the previous call. It fails the test if a request failed or, in timed runs, was
// too slow.
func (p *asker) check(when string) latencies {
	p.t.Helper()
	var l latencies
	p.Until("an honest request", func() bool { p.call(cmdLatencies, &l); return l.Requests > 0 })
	p.t.Logf("%s: %v", when, l)
	if l.Failed > 0 {
		p.t.Errorf("%s: %d of %d honest requests failed: %s", when, l.Failed, l.Requests, l.Error)
	}
	if testwait.Timed() && l.P99 > time.Second {
		p.t.Errorf("%s: honest requests waited %v (p99)", when, l.P99)
	}
	return l
}

// baseline measures the latencies while the target is otherwise idle.
func (p *asker) baseline() latencies {
	p.t.Helper()
	var l latencies
	p.call(cmdLatencies, &l)
	time.Sleep(testwait.Size(0, 300*time.Millisecond)) // measurement interval
	return p.check("before")
}

func summary(took []time.Duration) latencies {
	if len(took) == 0 {
		return latencies{}
	}
	s := slices.Sorted(slices.Values(took))
	return latencies{Requests: len(s), P50: s[len(s)/2], P99: s[len(s)*99/100], Max: s[len(s)-1]}
}

func hostport(url string) string { return url[strings.Index(url, "://")+3:] }
