//go:build integration && unix

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// workerPool is a front end and three members of @workers with one slot each.
type workerPool struct {
	*host
	front *node
	seed  string
}

const poolJobs = 12

// newWorkerPool starts three workers: w1 runs w1Command for each job, and w2 and w3 take 0.3 s per job. Each worker
// appends a line to the file "jobs" when it starts a job.
func newWorkerPool(t *testing.T, configured bool, w1Command string) *workerPool {
	testwait.LongOnly(t)
	p := &workerPool{host: newHost(t)}
	p.env = append(p.env, "PARLEY_AGENT=front", "PARLEY_PRINT=", "PARLEY_TIMEOUT=1h")
	p.front = p.agent("front", "--data-dir", "front")
	for name, work := range map[string]string{"w1": w1Command, "w2": "sleep 0.3", "w3": "sleep 0.3"} {
		command, config := "echo "+name+" $(cat) >>jobs; "+work, ""
		if configured {
			config = fmt.Sprintf("[[handler]]\ngroup = 'workers'\nparallel = 1\nexec = %q\n", command)
		}
		p.script(name+".toml", config)
		p.seed = p.agent(name, "--join", p.front.addr, "--config", name+".toml").addr
		if !configured {
			p.listen(name, "--group", "workers", "--parallel", "1", "--exec", command)
		}
	}
	p.eventuallyShows(`(?s)w1.*w2.*w3`, "groups")
	return p
}

// submit sends all jobs concurrently, and returns how many failed.
func (p *workerPool) submit(args ...string) (failed int) {
	var calls []*process
	for i := range poolJobs {
		calls = append(calls, p.start("", append(args, "@workers", fmt.Sprint("job", i))...))
	}
	for _, c := range calls {
		if c.wait() != 0 {
			failed++
			c.awaitStderr("(member w1) failed (HANDLER FAILED): its handler failed: broken")
		}
	}
	return failed
}

// started counts the jobs that the given workers have started, by worker and by job.
func (p *workerPool) started(workers ...string) (byWorker, byJob map[string]int) {
	byWorker, byJob = make(map[string]int), make(map[string]int)
	text, _ := os.ReadFile(filepath.Join(p.dir, "jobs"))
	for line := range strings.Lines(string(text)) {
		for _, w := range workers {
			if job, ok := strings.CutPrefix(line, w); ok {
				byWorker[w]++
				byJob[job]++
			}
		}
	}
	return byWorker, byJob
}

// eachRanOnce checks that these workers together have run each job once.
func (p *workerPool) eachRanOnce(since time.Time, workers ...string) {
	p.t.Helper()
	took := time.Since(since)
	all, _ := p.started("w1", "w2", "w3")
	p.t.Logf("%v in %v", all, took.Round(10*time.Millisecond))
	_, byJob := p.started(workers...)
	for i := range poolJobs {
		if n := byJob[fmt.Sprintf(" job%d\n", i)]; n != 1 {
			p.t.Errorf("job %d ran %d times, want 1", i, n)
		}
	}
	if testwait.Timed() && took > 10*time.Second {
		p.t.Errorf("the jobs took %v, want at most 10s", took)
	}
}

func TestPoolWithSlowWorker(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"listen", "handler"} {
		t.Run(kind, func(t *testing.T) {
			p, start := newWorkerPool(t, kind == "handler", "sleep 8"), time.Now()
			p.submit("request")
			p.eachRanOnce(start, "w1", "w2", "w3")
		})
	}
}

func TestPoolOutlivesItsFrontEnd(t *testing.T) {
	p, start := newWorkerPool(t, true, "sleep 8"), time.Now()
	p.submit("send", "--outbox")
	testwait.For(t, "half of the jobs", func() bool {
		_, byJob := p.started("w1", "w2", "w3")
		return len(byJob) >= poolJobs/2
	})
	p.front.kill()
	_ = os.Remove(p.front.ready)
	p.agent("front", "--data-dir", "front", "--join", p.seed)
	p.awaitEmptyOutbox("front")
	p.eachRanOnce(start, "w1", "w2", "w3")
}

func TestPoolWithFailingWorker(t *testing.T) {
	t.Parallel()
	const broken = "echo broken >&2; exit 1"
	t.Run("request", func(t *testing.T) {
		p, start := newWorkerPool(t, false, broken), time.Now()
		failed := p.submit("request")
		p.eachRanOnce(start, "w1", "w2", "w3")
		p.shows(fmt.Sprintf(`w1 +0/1 +\d +0 +%d\n`, failed), "groups")
	})
	t.Run("outbox", func(t *testing.T) {
		p, start := newWorkerPool(t, true, broken), time.Now()
		p.submit("send", "--outbox")
		p.awaitEmptyOutbox("front")
		p.eachRanOnce(start, "w2", "w3")
	})
}
