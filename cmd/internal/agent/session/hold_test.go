package session_test

import (
	"fmt"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func (p *peer) hold(ref int, key, value string) {
	p.t.Helper()
	p.useMap("hold", ref, `"key":%q,"body":%q`, key, value)
	p.expect(frame.TypeAttached)
}

func (p *peer) release(ref int) {
	p.t.Helper()
	p.send(`{"type":"cancel","ref":%d}`, ref)
	p.expect(frame.TypeEnd)
}

func TestKeyLastsUntilItsLastHold(t *testing.T) {
	t.Parallel()
	a := startAgent(t, "a", "--map", "m:owned")
	p, old, young := a.connect(), a.connect(), a.connectWebsocket()
	has := func(want string) {
		t.Helper()
		if got := p.get("k"); got != want {
			t.Fatalf("the key has %q, want %q", got, want)
		}
	}
	old.hold(1, "k", "1")
	young.hold(1, "k", "2")
	young.hold(2, "k", "3")
	old.release(1)
	has("3")
	young.release(2)
	has("2")

	p.set("k", "4")
	p.set("k", "5")
	p.useMap("delete", 1, `"key":"k"`)
	p.expect(frame.TypeResult)
	p.useMap("delete", 1, `"key":"k"`)
	p.expectFault(api.CodeRefused, "")
	has("2")

	young.set("agent's", "6")
	young.conn.Close()
	testwait.For(t, "the key is deleted with its connection", func() bool { return p.get("k") == "" })
	if p.get("agent's") != "6" {
		t.Error("a key that was set, not held, was deleted with the connection")
	}
}

func TestHoldsDoNotUseUpWatchCapacity(t *testing.T) {
	t.Parallel()
	p := startAgent(t, "a", "--map", "m:owned").connect()
	for ref := range 300 {
		p.hold(ref, fmt.Sprint(ref), "1")
	}
	p.useMap("watch", 300, `"prefix":"x"`)
	p.expect(frame.TypeAttached)
}

func TestHoldsOfOneKeyAreBounded(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	p, value := startAgent(t, "a", "--map", "m:owned").connect(), jsonText(api.MaxMessage)
	for ref := range 63 {
		p.hold(ref, "k", value)
	}
	p.useMap("hold", 63, `"key":"k","body":%q`, value)
	p.expectFault(api.CodeBusy, "")
	p.release(0)
	p.hold(63, "k", value)
}
