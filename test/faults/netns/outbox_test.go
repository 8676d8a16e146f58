//go:build integration && linux

package netns

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// When the receiver cannot be dialed, the outbox delivers in order through a third node. Delivery continues after the
// block is removed.
func TestOutboxThroughAThirdNode(t *testing.T) {
	t.Parallel()
	hosts := newNetwork(t, 3)
	data := filepath.Join(t.TempDir(), "data")
	one := hosts[0].start(t, "node1", "--bind", "0.0.0.0:7946", "--data-dir", data)
	two := hosts[1].start(t, "node2", "--bind", "0.0.0.0:7946", "--join", one.IP)
	three := hosts[2].start(t, "node3", "--bind", "0.0.0.0:7946", "--join", one.IP)
	for _, a := range []*agent{one, two, three} {
		a.waitStatus(t, "alive", one, two, three)
	}
	one.drop(t, two.host, true)
	bodies := []string{"first", "second", "third"}
	for _, body := range bodies {
		if _, errs, code := one.Run("send", "--outbox", "node2", body); code != 0 || !strings.HasPrefix(errs, "stored as node2/") {
			t.Fatalf("send --outbox: exit %d: %s; want 0 and \"stored as\"", code, errs)
		}
	}
	if via, ok := one.ping(t, two); !ok || via != "node3" {
		t.Errorf("ping: ok %v, via %q; want success via node3", ok, via)
	}
	delivered := func() bool {
		out, _, code := one.Run("outbox", "ls", "--json")
		return code == 0 && out == ""
	}
	testwait.For(t, "the outbox is empty", harness.Paced(delivered))
	two.inbox.Await("third")
	at := -1
	for _, body := range bodies {
		now := strings.Index(two.inbox.Out(), `"`+body+`"`)
		if now <= at || strings.Count(two.inbox.Out(), `"`+body+`"`) != 1 {
			t.Errorf("%s is missing, duplicated or out of order", body)
		}
		at = now
	}
	if via, ok := one.ping(t, two); !ok || via != "node3" {
		t.Errorf("ping after delivery: ok %v, via %q; want success via node3", ok, via)
	}
	one.heal(t)
	if _, errs, code := one.Run("send", "--outbox", "node2", "directly"); code != 0 {
		t.Fatalf("exit %d: %s", code, errs)
	}
	testwait.For(t, "the outbox is empty again", harness.Paced(delivered))
}
