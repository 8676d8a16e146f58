package session_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// queryRig has the agents a and b, each with a listener for the topic "t", and a caller on a.
type queryRig struct {
	agent            *agent
	caller, onA, onB *peer
}

func newQueryRig(t *testing.T) queryRig {
	a, b := startPair(t)
	r := queryRig{a, a.connect(), a.connect(), b.connect()}
	serve(r.caller, r.onA, "a", 1)
	serve(r.caller, r.onB, "b", 1)
	return r
}

// openQuery sends a query on the topic "t" with further fields, and returns the "attached" frame.
func (p *peer) openQuery(fields string) frame.FromAgent {
	p.t.Helper()
	p.send(`{"type":"query","ref":7,"to":"*","topic":"t","timeout":%q,%s}`, testwait.Limit, fields)
	return p.expect(frame.TypeAttached)
}

// expectReply returns the next frame, which must be the reply of node. outcome is empty for a success.
func (p *peer) expectReply(node, outcome string) frame.FromAgent {
	p.t.Helper()
	f := p.expect(frame.TypeReply)
	var got string
	if f.Error != nil {
		got = f.Error.Outcome
	}
	if f.Node != node || got != outcome {
		p.t.Fatalf("got %s, want a reply of %s with the outcome %q", f.Append(nil), node, outcome)
	}
	return f
}

// expectNotAsked checks that a later request is the next message to reach the listener on node.
func (r queryRig) expectNotAsked(node string, listener *peer) {
	r.caller.t.Helper()
	r.caller.call(1, api.KindRequest, node, "t", []byte("later"))
	m := listener.expect(frame.TypeMessage)
	if string(m.Message.Body) != "later" {
		r.caller.t.Fatalf("%s has received the query's request too early", node)
	}
	listener.answer(m, nil)
	r.caller.expect(frame.TypeResult)
}

func TestAnswersControlTheProgressOfAQuery(t *testing.T) {
	r := newQueryRig(t)
	attached := r.caller.openQuery(`"to":"*","parallel":1,"body":"ping"`)
	if !slices.Equal(attached.Audience.Nodes, []string{"a", "b"}) || attached.Parallel != 1 {
		t.Fatalf("got %s, want the nodes a and b, and parallel 1", attached.Append(nil))
	}
	r.expectNotAsked("a", r.onA)
	r.caller.answer(attached, nil)
	m := r.onA.expect(frame.TypeMessage)
	r.onA.answer(m, m.Message.Body)
	reply := r.caller.expectReply("a", "")
	if string(reply.Reply) != "ping" {
		t.Errorf("got the reply %q, want ping", reply.Reply)
	}

	r.expectNotAsked("b", r.onB)
	r.caller.answer(reply, nil)
	r.onB.send(`{"type":"answer","ref":1,"seq":%d,"error":"why","exit_code":3,"body":"output"}`, r.onB.expect(frame.TypeMessage).Seq)
	if failed := r.caller.expectReply("b", api.HandlerFailed); failed.Error.ExitCode != 3 || string(failed.Reply) != "output" {
		t.Errorf("got exit code %d and %q, want 3 and the output", failed.Error.ExitCode, failed.Reply)
	}
	r.caller.expect(frame.TypeEnd)
}

func TestRepliesDoNotWaitForAnswers(t *testing.T) {
	r := newQueryRig(t)
	large := bytes.Repeat([]byte("x"), api.MaxMessage)
	r.caller.answer(r.caller.openQuery(`"to":"a,b"`), nil)
	for _, listener := range []*peer{r.onA, r.onB} {
		listener.answer(listener.expect(frame.TypeMessage), large)
	}
	for range 2 { // both are parked, and "end" must not overtake them
		if got := r.caller.expect(frame.TypeReply).Reply; !bytes.Equal(got, large) {
			t.Errorf("got a reply of %d bytes, want %d", len(got), len(large))
		}
	}
	r.caller.expect(frame.TypeEnd)
}

func TestStoppedQueryReportsEveryNode(t *testing.T) {
	for name, test := range map[string]struct {
		stop    func(r queryRig, running frame.FromAgent)
		outcome string // of the running request
	}{
		"cancel":   {func(r queryRig, _ frame.FromAgent) { r.caller.send(`{"type":"cancel","ref":7}`) }, api.Unknown},
		"shutdown": {func(r queryRig, _ frame.FromAgent) { r.agent.stop() }, api.Unknown},
		"drain": {func(r queryRig, running frame.FromAgent) {
			r.caller.send(`{"type":"drain","ref":7}`)
			r.caller.sync()
			r.onB.answer(running, nil)
		}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			r := newQueryRig(t)
			r.caller.answer(r.caller.openQuery(`"to":"b,a","parallel":1`), nil)
			test.stop(r, r.onB.expect(frame.TypeMessage))
			r.caller.expectReply("b", test.outcome)
			if skipped := r.caller.expectReply("a", api.NotDelivered); skipped.Seq != 0 || skipped.Error.Code != api.CodeCanceled {
				t.Errorf("got %s, want the code canceled and no seq", skipped.Append(nil))
			}
			r.caller.expect(frame.TypeEnd)
		})
	}
}

func TestQueryStoppedBeforeItsStartAsksNoNode(t *testing.T) {
	r := newQueryRig(t)
	for _, stop := range []string{frame.TypeCancel, frame.TypeDrain} {
		attached := r.caller.openQuery(`"to":"b"`)
		r.caller.send(`{"type":%q,"ref":7}`, stop)
		r.caller.answer(attached, nil)
		r.caller.expectReply("b", api.NotDelivered)
		r.caller.expect(frame.TypeEnd)
		r.expectNotAsked("b", r.onB)
	}
}

func TestInvalidQueryFrames(t *testing.T) {
	t.Parallel()
	p := startAgent(t, "a").connect()
	for fields, code := range map[string]api.Code{
		`"to":"a"`:                         api.CodeUsage,
		`"ref":1,"to":""`:                  api.CodeUsage,
		`"ref":1`:                          api.CodeUsage,
		`"ref":1,"to":"*","topic":"$t"`:    api.CodeUsage,
		`"ref":1,"to":"*","parallel":0`:    api.CodeUsage,
		`"ref":1,"to":"*","parallel":1025`: api.CodeUsage,
		`"ref":1,"to":"@none"`:             api.CodeEmptyGroup,
		`"ref":1,"to":"a,nobody"`:          api.CodeUnknownNode,
		fmt.Sprintf(`"ref":1,"to":"*","headers":{"h":%q}`, strings.Repeat("x", 8180)): api.CodeUsage,
	} {
		p.send(`{"type":"query",%s}`, fields)
		if got := p.expect(frame.TypeFault).Error; got.Code != code {
			t.Errorf("%.40s: got %v, want the code %s", fields, got, code)
		}
	}
}

func TestQueriesHaveTheirOwnWindow(t *testing.T) {
	t.Parallel()
	p := startAgent(t, "a").connect()
	const limit = 1024
	for ref := range limit {
		p.send(`{"type":"query","ref":%d,"to":"*"}`, ref+1)
		p.expect(frame.TypeAttached)
	}
	p.send(`{"type":"query","ref":"extra","to":"*"}`)
	if f := p.expect(frame.TypeFault); !f.WindowFull {
		t.Errorf("got %s, want window_full", f.Append(nil))
	}
	p.send(`{"type":"members","ref":"call"}`)
	p.expect(frame.TypeResult)
	p.send(`{"type":"listen","ref":"listener"}`)
	p.expect(frame.TypeAttached)

	p.send(`{"type":"cancel","ref":1}`)
	p.expectReply("a", api.NotDelivered)
	p.expect(frame.TypeEnd)
	p.send(`{"type":"query","ref":"extra","to":"*"}`)
	p.expect(frame.TypeAttached)
}
