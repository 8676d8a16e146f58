package session_test

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

const resultsHello = `{"type":"hello","raw":true,"results":true}`

func startWithOutbox(t *testing.T) *agent {
	t.Parallel()
	return startAgent(t, "a", "--data-dir", t.TempDir(), "--grace", "1h")
}

// worker returns a client that answers the topic t, also in @g.
func (a *agent) worker(hello string) *peer {
	p := a.connectWith(hello)
	p.send(`{"type":"listen","ref":1,"topics":["t"],"groups":["@g"],"answer":true}`)
	p.expect(frame.TypeAttached)
	return p
}

// store stores a message in the outbox and returns its ID.
func (p *peer) store(fields string) string {
	p.t.Helper()
	p.send(`{"type":"outbox","timeout":%q,%s}`, testwait.Limit, fields)
	return p.expect(frame.TypeResult).Stored.ID
}

// askJob writes a job frame. fields is empty, or begins with a comma.
func (p *peer) askJob(id, fields string) {
	p.send(`{"type":"job","ref":"job","id":%q,"timeout":%q%s}`, id, testwait.Limit, fields)
}

// expectJob calls askJob and returns the result, which must have the given state.
func (p *peer) expectJob(id, fields, state string) frame.FromAgent {
	p.t.Helper()
	p.askJob(id, fields)
	f := p.expect(frame.TypeResult)
	if f.Job.State != state {
		p.t.Fatalf("got %+v, want %s", f.Job, state)
	}
	return f
}

func TestWhichAnswerIsAResult(t *testing.T) {
	for name, c := range map[string]struct {
		hello, answer, state string
		hasResult            bool
	}{
		"empty":                          {resultsHello, ``, api.StateDone, true},
		"no results in hello":            {hello, ``, api.StateDone, false},
		"reply without results in hello": {hello, `,"body":"9"`, api.StateDone, true},
		"unusable":                       {resultsHello, `,"no_result":true`, api.StateDone, false},
		"large reply":                    {resultsHello, `,"body":"` + strings.Repeat("x", api.MaxMessage+1) + `"`, api.StateDone, false},
		"large error":                    {resultsHello, `,"error":"` + strings.Repeat("x", api.MaxMessage) + `"`, api.StateFailed, false},
		"delay alone":                    {resultsHello, `,"delay":"1h"`, api.StateFailed, false},
	} {
		t.Run(name, func(t *testing.T) {
			a := startWithOutbox(t)
			worker, caller := a.worker(c.hello), a.connect()
			id := caller.store(`"node":"@g","topic":"t","result":true,"attempts":1`)
			worker.send(`{"type":"answer","ref":1,"seq":%d%s}`, worker.expect(frame.TypeMessage).Seq, c.answer)
			job := caller.expectJob(id, `,"wait":true`, c.state).Job
			if job.HasResult != c.hasResult || !c.hasResult && job.Why == "" {
				t.Errorf("got %+v, want HasResult = %v, and a reason if there is no result", job, c.hasResult)
			}
		})
	}
}

func TestCopyGivesNoResult(t *testing.T) {
	a := startWithOutbox(t)
	printer, caller := a.connectWith(resultsHello), a.connect()
	printer.send(`{"type":"listen","ref":1,"topics":["t"]}`)
	printer.expect(frame.TypeAttached)
	id := caller.store(`"node":"a","topic":"t","result":true`)
	printer.answer(printer.expect(frame.TypeMessage), []byte("seen"))
	if job := caller.expectJob(id, `,"wait":true`, api.StateDone).Job; job.HasResult {
		t.Errorf("got %+v, want no result", job)
	}
}

func TestJobThroughAllItsStates(t *testing.T) {
	a := startWithOutbox(t)
	worker, caller := a.worker(resultsHello), a.connectWebsocket()
	id := caller.store(`"node":"@g","topic":"t","result":true,"attempts":2,"delay":"1h"`)
	attempt := func(number int, answer string) {
		t.Helper()
		f := worker.expect(frame.TypeMessage)
		if f.Message.Attempt != number || !f.Message.WantsResult {
			t.Errorf("got %+v, want attempt %d", f.Message, number)
		}
		worker.send(`{"type":"answer","ref":1,"seq":%d,%s}`, f.Seq, answer)
	}
	retry := func() {
		caller.askJob(id, `,"action":"retry"`)
		caller.expect(frame.TypeResult)
	}
	caller.expectJob(id, `,"wait":true,"timeout":"1ms"`, api.StateDelayed)
	retry()
	attempt(1, `"error":"later","not_now":true,"delay":"3h"`)
	testwait.For(t, "the job is postponed", func() bool {
		caller.askJob(id, "")
		return time.Until(caller.expect(frame.TypeResult).Job.At) > 2*time.Hour
	})
	retry()
	attempt(1, `"error":"first"`)
	attempt(2, `"error":"second"`)
	if job := caller.expectJob(id, `,"wait":true`, api.StateFailed).Job; job.Reason != "failed" || !strings.Contains(job.Why, "second") {
		t.Errorf("got %+v, want a job that failed with the second error", job)
	}
	retry()
	attempt(1, `"body":"9"`)
	caller.expectJob(id, `,"wait":true`, api.StateDone)
	if f := caller.expectJob(id, `,"action":"cancel","result":true`, api.StateDone); string(f.Reply) != "9" {
		t.Errorf("got result %q, want 9", f.Reply)
	}
	caller.askJob(id, `,"action":"retry"`)
	caller.expectFault(api.CodeRefused, "")
}

func TestJobWaitsBlockNeitherCallsNorShutdown(t *testing.T) {
	const waits = 1100
	a := startWithOutbox(t)
	p := a.connect()
	id := p.store(`"node":"away","result":true`)
	for ref := range waits {
		p.send(`{"type":"job","ref":%d,"id":%q,"wait":true,"timeout":"1h"}`, ref, id)
	}
	p.send(`{"type":"members"}`)
	if members := p.expect(frame.TypeResult).Members; len(members) != 1 {
		t.Errorf("got members %+v, want one", members)
	}
	p.send(`{"type":"cancel","ref":7}`)
	p.expectFault(api.CodeCanceled, "")

	// This running job delays the shutdown until the waits have been answered.
	worker := a.worker(hello)
	p.store(`"node":"a","topic":"t"`)
	running := worker.expect(frame.TypeMessage)
	go a.stop()
	for range waits - 1 {
		p.expectFault(api.CodeUnreachable, "")
	}
	worker.answer(running, nil)
}

func TestEachWaitGetsALargeResult(t *testing.T) {
	const waits = 6
	a := startWithOutbox(t)
	worker, caller := a.worker(hello), a.connect()
	id := caller.store(`"node":"a","topic":"t","result":true`)
	for ref := range waits {
		caller.send(`{"type":"job","ref":%d,"id":%q,"wait":true,"result":true,"timeout":"1h"}`, ref, id)
	}
	result := bytes.Repeat([]byte{0xff}, api.MaxMessage)
	worker.answer(worker.expect(frame.TypeMessage), result)
	for range waits {
		if f := caller.expect(frame.TypeResult); !bytes.Equal(f.Reply, result) {
			t.Fatalf("got %d bytes and %+v, want the full result", len(f.Reply), f.Job)
		}
	}
}

func TestScopesReachOnlyJobsOfTheirTopics(t *testing.T) {
	a := startWithOutbox(t)
	program, scoped := a.connectWebsocket(), a.connectScoped("outbox mine")
	other := program.store(`"node":"a","topic":"secret","result":true`)
	plain := program.store(`"node":"a","topic":"mine"`)
	own := scoped.store(`"node":"a","topic":"mine","attempts":3,"key":"secret","body":"secret"`)
	refusals := make(map[string]bool)
	for _, id := range []string{other, plain, "a/99"} {
		scoped.askJob(id, `,"action":"cancel"`)
		refusals[scoped.expectFault(api.CodeNoMessage, "").Error.Message] = true
	}
	if len(refusals) != 1 {
		t.Errorf("the refusals differ: %v", refusals)
	}
	testwait.For(t, "the job waits behind the other topic", func() bool {
		return strings.Contains(program.expectJob(own, "", api.StateWaiting).Job.Why, "secret")
	})
	for _, f := range []frame.FromAgent{scoped.expectJob(own, "", api.StateWaiting), scoped.expectJob(own, `,"action":"cancel"`, api.StateCancelled)} {
		if text := f.Append(nil); bytes.Contains(text, []byte("secret")) {
			t.Errorf("the response reveals the secret: %s", text)
		}
	}
	program.expectJob(plain, "", api.StateWaiting)
	program.expectJob(plain, `,"action":"cancel"`, api.StateCancelled)
}

func TestInvalidJobFramesAreRejected(t *testing.T) {
	p := startWithOutbox(t).connect()
	for _, fields := range []string{`,"id":""`, `,"action":"stop"`, `,"action":"retry","wait":true`, `,"wait":true,"ref":null`, `,"timeout":"25h"`} {
		p.askJob("a/1", fields)
		p.expectFault(api.CodeUsage, "")
	}
	for _, id := range []string{"17", "@g/x", strings.Repeat("x", 2000)} {
		p.askJob(id, "")
		p.expectFault(api.CodeNoMessage, "")
	}
	p.send(`{"type":"outbox","node":"a","attempts":0}`)
	p.expectFault(api.CodeUsage, api.NotDelivered)
}

func TestAdviceUsesTheClientsLanguage(t *testing.T) {
	a := startWithOutbox(t)
	for language, words := range map[string]string{
		"python":     "members(), or use wait=True",
		"javascript": "members(), or use wait: true",
		"ruby":       `"parley members", or use "wait":true`,
	} {
		p := a.connectWith(fmt.Sprintf(`{"type":"hello","language":%q}`, language))
		p.call(1, api.KindSend, "nobody", "t", nil)
		if text := p.expectFault(api.CodeUnknownNode, api.NotDelivered).Error.Message; !strings.Contains(text, words) {
			t.Errorf("%s: got %s, want %q", language, text, words)
		}
	}
	p := a.worker(hello)
	p.call(2, api.KindOutbox, "g", "t", nil)
	if warning := p.expect(frame.TypeResult).Stored.Warning; !strings.Contains(warning, "@g") {
		t.Errorf("group name without @: got warning %q, want a suggestion of @g", warning)
	}
}
