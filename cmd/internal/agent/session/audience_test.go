package session_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

func TestAudienceFrame(t *testing.T) {
	a, _ := startPair(t)
	p := a.connect()
	p.send(`{"type":"audience","ref":1}`)
	if got := p.expect(frame.TypeResult).Audience; got == nil || !slices.Equal(got.Nodes, []string{"a", "b"}) {
		t.Errorf("all nodes: got %+v, want a and b", got)
	}
	p.send(`{"type":"audience","ref":2,"to":"@none"}`)
	p.expectFault(api.CodeEmptyGroup, api.NotDelivered)
	for _, to := range []string{"", "role=web"} {
		p.send(`{"type":"audience","ref":3,"to":%q}`, to)
		p.expectFault(api.CodeUsage, "")
	}
}

func TestOutputOfAFailedCommandReachesOnlyClientsThatAskForIt(t *testing.T) {
	a, b := startPair(t)
	command := b.connect()
	command.send(`{"type":"listen","ref":1,"answer":true}`)
	command.expect(frame.TypeAttached)
	output := strings.Repeat("x", 500_000)
	for hello, want := range map[string]string{`{"type":"hello","raw":true,"outputs":true}`: output, `{"type":"hello","raw":true}`: ""} {
		caller := a.connectWith(hello)
		for range 3 { // later requests take the fast path
			caller.call(1, api.KindRequest, "b", "t", nil)
			command.send(`{"type":"answer","ref":1,"seq":%d,"error":"why","exit_code":3,"body":%q}`, command.expect(frame.TypeMessage).Seq, output)
			got := caller.expectFault(api.CodeHandlerFailed, api.HandlerFailed)
			if got.Error.ExitCode != 3 || string(got.Reply) != want {
				t.Errorf("after %s: got exit code %d and %d bytes, want 3 and %d", hello, got.Error.ExitCode, len(got.Reply), len(want))
			}
		}
	}
}
