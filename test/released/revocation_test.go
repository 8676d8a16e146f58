package released

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// A released node gets no digests and no list, and the command names it.
func TestPublishedRevocationBesideAReleasedNode(t *testing.T) {
	needHistory(t)
	eachRelease(t, func(t *testing.T, r release) {
		m, program, today := newMachine(t, "shop"), r.build(t), harness.Build(t)
		m.Start(program, "ca", "init").End(0)
		m.Start(program, "ca", "issue", "old", "new1", "new2").End(0)
		old := startAgent(m, program, "old")
		first := startAgent(m, today, "new1", "--join", old.addr)
		startAgent(m, today, "new2", "--join", first.addr)

		revoke := first.verb("ca", "revoke", "lost", "--timeout", "1m")
		contains(t, revoke.End(6), "old", "its release takes no published list")
		contains(t, revoke.Err(), "at 2 of 3 nodes")
		old.verb("send", "--wait", "new2", "still one cluster").End(0)
		if strings.Contains(old.Err(), "WARN") {
			t.Errorf("the released node warns:\n%s", old.Err())
		}
	})
}
