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
	p.say(`{"type":"listen","ref":1,"topics":["t"],"groups":["@g"],"answer":true}`)
	p.hear(frame.TypeAttached)
	return p
}

// store returns the ID of a new stored message.
func (p *peer) store(fields string) string {
	p.t.Helper()
	p.say(`{"type":"outbox","timeout":%q,%s}`, testwait.Limit, fields)
	return p.hear(frame.TypeResult).Stored.ID
}

// askJob writes a job frame. fields is empty, or begins with a comma.
func (p *peer) askJob(id, fields string) {
	p.say(`{"type":"job","ref":"job","id":%q,"timeout":%q%s}`, id, testwait.Limit, fields)
}

// expectJob is askJob that returns the result, which must have that state.
func (p *peer) expectJob(id, fields, state string) frame.FromAgent {
	p.t.Helper()
	p.askJob(id, fields)
	f := p.hear(frame.TypeResult)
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
		"empty":                {resultsHello, ``, api.StateDone, true},
		"older client":         {hello, ``, api.StateDone, false},
		"older client replies": {hello, `,"body":"9"`, api.StateDone, true},
		"unusable":             {resultsHello, `,"no_result":true`, api.StateDone, false},
		"large reply":          {resultsHello, `,"body":"` + strings.Repeat("x", api.MaxMessage+1) + `"`, api.StateDone, false},
		"large error":          {resultsHello, `,"error":"` + strings.Repeat("x", frame.MaxLine) + `"`, api.StateFailed, false},
		"delay alone":          {resultsHello, `,"delay":"1h"`, api.StateFailed, false},
	} {
		t.Run(name, func(t *testing.T) {
			a := startWithOutbox(t)
			worker, caller := a.worker(c.hello), a.connect()
			id := caller.store(`"node":"@g","topic":"t","result":true,"attempts":1`)
			worker.say(`{"type":"answer","ref":1,"seq":%d%s}`, worker.hear(frame.TypeMessage).Seq, c.answer)
			job := caller.expectJob(id, `,"wait":true`, c.state).Job
			if job.HasResult != c.hasResult || !c.hasResult && job.Why == "" {
				t.Errorf("%+v", job)
			}
		})
	}
}

func TestCopyGivesNoResult(t *testing.T) {
	a := startWithOutbox(t)
	printer, caller := a.connectWith(resultsHello), a.connect()
	printer.say(`{"type":"listen","ref":1}`)
	printer.hear(frame.TypeAttached)
	id := caller.store(`"node":"a","topic":"t","result":true`)
	printer.answer(printer.hear(frame.TypeMessage), []byte("seen"))
	if job := caller.expectJob(id, `,"wait":true`, api.StateDone).Job; job.HasResult {
		t.Errorf("%+v", job)
	}
}

func TestJobThroughAllItsStates(t *testing.T) {
	a := startWithOutbox(t)
	worker, caller := a.worker(resultsHello), a.connectWebsocket()
	id := caller.store(`"node":"@g","topic":"t","result":true,"attempts":2,"delay":"1h"`)
	attempt := func(number int, answer string) {
		t.Helper()
		f := worker.hear(frame.TypeMessage)
		if f.Message.Attempt != number || !f.Message.WantsResult {
			t.Errorf("got %+v, want attempt %d", f.Message, number)
		}
		worker.say(`{"type":"answer","ref":1,"seq":%d,%s}`, f.Seq, answer)
	}
	retry := func() {
		caller.askJob(id, `,"action":"retry"`)
		caller.hear(frame.TypeResult)
	}
	caller.expectJob(id, `,"wait":true,"timeout":"1ms"`, api.StateDelayed)
	retry()
	attempt(1, `"error":"later","not_now":true,"delay":"3h"`)
	testwait.For(t, "the job is put off", func() bool {
		caller.askJob(id, "")
		return time.Until(caller.hear(frame.TypeResult).Job.At) > 2*time.Hour
	})
	retry()
	attempt(1, `"error":"first"`)
	attempt(2, `"error":"second"`)
	if job := caller.expectJob(id, `,"wait":true`, api.StateFailed).Job; job.Reason != "failed" || !strings.Contains(job.Why, "second") {
		t.Errorf("%+v", job)
	}
	retry()
	attempt(1, `"body":"9"`)
	caller.expectJob(id, `,"wait":true`, api.StateDone)
	if f := caller.expectJob(id, `,"action":"cancel","result":true`, api.StateDone); string(f.Reply) != "9" {
		t.Errorf("the result is %q", f.Reply)
	}
	caller.askJob(id, `,"action":"retry"`)
	caller.hearFault(api.CodeRefused, "")
}

func TestWaitsFillNoWindowAndHoldUpNoStop(t *testing.T) {
	const waits = 1100
	a := startWithOutbox(t)
	p := a.connect()
	id := p.store(`"node":"away","result":true`)
	for ref := range waits {
		p.say(`{"type":"job","ref":%d,"id":%q,"wait":true,"timeout":"1h"}`, ref, id)
	}
	p.say(`{"type":"members"}`)
	if members := p.hear(frame.TypeResult).Members; len(members) != 1 {
		t.Errorf("%+v", members)
	}
	p.say(`{"type":"cancel","ref":7}`)
	p.hearFault(api.CodeCanceled, "")

	// This message keeps the agent stopping until the waits have ended.
	worker := a.worker(hello)
	p.store(`"node":"a","topic":"t"`)
	running := worker.hear(frame.TypeMessage)
	go a.stop()
	for range waits - 1 {
		p.hearFault(api.CodeUnreachable, "")
	}
	worker.answer(running, nil)
}

func TestEachWaitGetsALargeResult(t *testing.T) {
	const waits = 6
	a := startWithOutbox(t)
	worker, caller := a.worker(hello), a.connect()
	id := caller.store(`"node":"a","topic":"t","result":true`)
	for ref := range waits {
		caller.say(`{"type":"job","ref":%d,"id":%q,"wait":true,"result":true,"timeout":"1h"}`, ref, id)
	}
	result := bytes.Repeat([]byte{0xff}, api.MaxMessage)
	worker.answer(worker.hear(frame.TypeMessage), result)
	for range waits {
		if f := caller.hear(frame.TypeResult); !bytes.Equal(f.Reply, result) {
			t.Fatalf("%d bytes, %+v", len(f.Reply), f.Job)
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
		refusals[scoped.hearFault(api.CodeNoMessage, "").Error.Message] = true
	}
	if len(refusals) != 1 {
		t.Errorf("the refusals differ: %v", refusals)
	}
	testwait.For(t, "the job waits behind the other topic", func() bool {
		return strings.Contains(program.expectJob(own, "", api.StateWaiting).Job.Why, "secret")
	})
	for _, f := range []frame.FromAgent{scoped.expectJob(own, "", api.StateWaiting), scoped.expectJob(own, `,"action":"cancel"`, api.StateCancelled)} {
		if text := f.Append(nil); bytes.Contains(text, []byte("secret")) {
			t.Errorf("%s", text)
		}
	}
	program.expectJob(plain, "", api.StateWaiting)
	program.expectJob(plain, `,"action":"cancel"`, api.StateCancelled)
}

func TestWrongJobFrames(t *testing.T) {
	p := startWithOutbox(t).connect()
	for _, fields := range []string{`,"id":""`, `,"action":"stop"`, `,"action":"retry","wait":true`, `,"wait":true,"ref":null`, `,"timeout":"25h"`} {
		p.askJob("a/1", fields)
		p.hearFault(api.CodeUsage, "")
	}
	for _, id := range []string{"17", "@g/x", strings.Repeat("x", 2000)} {
		p.askJob(id, "")
		p.hearFault(api.CodeNoMessage, "")
	}
	p.say(`{"type":"outbox","node":"a","attempts":0}`)
	p.hearFault(api.CodeUsage, api.NotDelivered)
}

func TestAdviceIsInTheWordsOfTheClient(t *testing.T) {
	a := startWithOutbox(t)
	for language, words := range map[string]string{
		"python":     "members(), or use wait=True",
		"javascript": "members(), or use wait: true",
		"ruby":       `"parley members", or use "wait":true`,
	} {
		p := a.connectWith(fmt.Sprintf(`{"type":"hello","language":%q}`, language))
		p.call(1, api.KindSend, "nobody", "t", nil)
		if text := p.hearFault(api.CodeUnknownNode, api.NotDelivered).Error.Message; !strings.Contains(text, words) {
			t.Errorf("%s: %s", language, text)
		}
	}
	p := a.worker(hello)
	p.call(2, api.KindOutbox, "g", "t", nil)
	if warning := p.hear(frame.TypeResult).Stored.Warning; !strings.Contains(warning, "@g") {
		t.Errorf("a group without its @ has the warning %q", warning)
	}
}
