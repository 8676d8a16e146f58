//go:build integration && unix

package clients

import (
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
	"github.com/parley-mesh/parley/test/tools/history"
)

const poolGroup = "@workers"

// TestPythonPool kills, stops and restarts the workers, the caller and their agents under load, in a seeded order. w0
// and its worker are never affected.
func TestPythonPool(t *testing.T) {
	Dir(t)
	t.Parallel()
	p := startPool(t)
	stop := func(process *harness.Process) {
		process.Signal(syscall.SIGTERM)
		process.End(0)
	}
	kill := (*harness.Process).Kill
	faults := []func(){
		func() { p.restartWorker("w1", kill) },
		func() { p.restartWorker("w1", stop) },
		func() { p.restartAgent("w1", kill) },
		func() { p.restartAgent("w1", stop) },
		func() { p.restartAgent("front", kill) },
		func() { p.restartAgent("front", stop) },
		func() { p.caller.Load().Kill(); p.startCaller() },
	}
	random := testwait.Rand(t.Name())
	for range testwait.Size(1, 10) {
		for _, i := range random.Perm(len(faults)) {
			p.awaitAnswers()
			faults[i]()
		}
	}
	p.awaitAnswers()
	p.stopLoad()
	testwait.For(t, "the outbox is empty", harness.Paced(func() bool { return p.agents["front"].Parley("outbox", "ls", "--json").End(0) == "" }))
	for _, w := range p.workers {
		stop(w.Process)
		w.jobs.Wait()
	}
	p.fetchResults()
	floor := history.Floor{OK: 20, Checked: map[history.Promise]int{history.Refusal: 1, history.Durable: 1}}
	if report := p.history.Verify(t, floor); t.Failed() {
		t.Log(strings.Join(report.Errors[history.Request], "\n"))
	}
}

// A pool consists of the agents w0 and w1, each with a Python worker, and the agent front with a Python caller.
type pool struct {
	t       *testing.T
	machine *harness.Machine
	history *history.History
	agents  map[string]*harness.Agent
	workers map[string]*worker
	lives   uint64
	caller  atomic.Pointer[Caller]

	stopping atomic.Bool
	senders  sync.WaitGroup
	answered sync.Map // names of members that have answered for the group
	stored   sync.Map // the *history.Message of each job that wants a result, by its ID
}

type worker struct {
	*harness.Process
	record *history.Node
	jobs   sync.WaitGroup
}

func startPool(t *testing.T) *pool {
	p := &pool{
		t: t, machine: harness.NewMachine(t), history: history.New(history.Lenient()),
		agents: make(map[string]*harness.Agent), workers: make(map[string]*worker),
	}
	t.Cleanup(p.stopLoad) // runs after the caller has exited, if the test fails
	for _, name := range []string{"w0", "w1", "front"} {
		p.startAgent(name)
	}
	p.startWorker("w0")
	p.startWorker("w1")
	p.startCaller()
	p.startSender("plain", poolGroup, history.Request, map[string]any{"wait": true})
	p.startSender("idempotent", poolGroup, history.Request, map[string]any{"wait": true, "idempotent": true})
	p.startSender("by name", "w1", history.Request, nil)
	p.startSender("stored", poolGroup, history.Outbox, map[string]any{"force": true})
	p.startSender("with a result", poolGroup, history.Outbox, map[string]any{"force": true, "result": true})
	p.startSender("delayed, by name", "w1", history.Outbox, map[string]any{"force": true, "result": true, "delay": 100 * time.Millisecond})
	return p
}

func (p *pool) startAgent(name string) {
	flags := []string{"--data-dir", name}
	if name != "w0" {
		flags = append(flags, "--join", p.agents["w0"].Addr)
	}
	p.agents[name] = p.machine.Agent(name, flags...)
}

func (p *pool) restartAgent(name string, end func(*harness.Process)) {
	end(p.agents[name].Process)
	p.startAgent(name)
}

func (p *pool) startCaller() {
	p.caller.Store(StartCaller(p.t, Python, Address{Socket: filepath.Join(p.machine.Dir, "parley", "front.sock")}))
}

func (p *pool) startWorker(name string) {
	source, err := os.ReadFile("testdata/worker.py")
	if err != nil {
		p.t.Fatal(err)
	}
	p.lives++
	w := &worker{record: p.history.Node(name, p.lives)}
	w.record.Enter(poolGroup)
	launched := make(chan struct{})
	cmd := Python.Command(p.t, string(source), name)
	cmd.Env = p.machine.Env
	cmd.Stdout = harness.Lines(func(line string) {
		<-launched
		w.jobs.Go(func() { w.work(strings.Fields(line)) })
	})
	w.Process = harness.Launch(p.t, cmd)
	close(launched)
	p.workers[name] = w
}

func (p *pool) restartWorker(name string, end func(*harness.Process)) {
	w := p.workers[name]
	end(w.Process)
	w.jobs.Wait()
	w.record.Down()
	p.startWorker(name)
}

// work runs a job that the worker has printed. Every fifth request fails.
func (w *worker) work(job []string) {
	number, topic := job[0], job[1]
	body, _ := hex.DecodeString(job[2]) // Handle reports an invalid body
	m, handling, ok := w.record.Handle(body)
	if !ok {
		return
	}
	time.Sleep(time.Duration(m.Seq%4) * 10 * time.Millisecond)
	if topic == "job" && m.Seq%5 == 0 {
		handling.Done(errors.New("as planned"))
		w.Type(number + " fails\n")
		return
	}
	handling.Done(nil)
	w.Type(fmt.Sprintf("%s %x\n", number, m.Reply(w.record.Name(), 0).Append(nil)))
}

func (p *pool) startSender(name, to string, kind history.Kind, options map[string]any) {
	s := p.history.Sender(history.SenderConfig{
		Name: name, From: "front", To: to, Kind: kind, Repeats: options["idempotent"] == true || kind == history.Outbox,
	})
	p.senders.Go(func() {
		for !p.stopping.Load() {
			p.send(s, options)
			time.Sleep(10 * time.Millisecond)
		}
	})
}

func (p *pool) send(s *history.Sender, options map[string]any) {
	cfg, m := s.Config(), s.Next(0, 0)
	call := MethodCall{Method: string(cfg.Kind), Node: cfg.To, Topic: "job", Body: m.Append(nil), Timeout: testwait.Limit, Options: options}
	success := history.OK
	if cfg.Kind == history.Outbox {
		call.Topic, success = "stored", history.Accepted
		options["key"] = fmt.Sprint(cfg.Name, m.Seq)
		defer time.Sleep(50 * time.Millisecond)
	}
	result, err := p.caller.Load().Do(call)
	ret := history.Return{Outcome: history.Unknown, Err: err}
	switch {
	case errors.Is(err, ErrEnded):
	case err == nil && result.Code == "":
		ret = history.Return{Outcome: success, Reply: result.Body, By: result.Node}
		if options["result"] == true {
			p.stored.Store(string(result.Body), m)
		}
		if cfg.To == poolGroup {
			p.answered.Store(result.Node, true)
		}
	case result.Outcome == "UNKNOWN":
		ret.Err = errors.New(result.Message)
	case result.Outcome == "NOT DELIVERED":
		ret = history.Return{Outcome: history.Refused, Err: errors.New(result.Message)}
	case result.Outcome == "HANDLER FAILED":
		ret = history.Return{Outcome: history.Failed, Err: errors.New(result.Message)}
	default:
		p.history.Wrong("a call of %s has no outcome: %+v, %v", cfg.Name, result, err)
	}
	s.Return(m, ret)
}

// fetchResults records the result of each job that wants one. Some of the jobs were stored by an earlier caller
// process.
func (p *pool) fetchResults() {
	fetched := 0
	for id, message := range p.stored.Range {
		result, err := p.caller.Load().Do(MethodCall{Method: "result", Body: []byte(id.(string)), Timeout: testwait.Limit})
		if err == nil && result.Code != "" {
			err = errors.New(result.Message)
		}
		m := message.(*history.Message)
		p.history.Of(m).Result(m, result.Body, err)
		fetched++
	}
	if fetched == 0 {
		p.t.Error("no job with a result was stored")
	}
}

// awaitAnswers waits until each member handles another job of the group.
func (p *pool) awaitAnswers() {
	p.t.Helper()
	for name := range p.workers {
		p.answered.Delete(name)
		testwait.For(p.t, name+" answers", func() bool {
			_, ok := p.answered.Load(name)
			return ok
		})
	}
}

func (p *pool) stopLoad() {
	p.stopping.Store(true)
	p.senders.Wait()
}
