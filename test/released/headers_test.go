//go:build integration

package released

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// The released version accepts only 1 KiB of headers. Larger ones are refused, and stored jobs wait for the upgrade.
func TestLargeHeadersNeedAnUpgrade(t *testing.T) {
	needHistory(t)
	t.Parallel()
	released, current := latest.build(t), harness.Build(t)
	m := newMachine(t, "shop")
	m.Start(current, "ca", "init").End(0)
	m.Start(current, "ca", "issue", "today").End(0)
	m.Start(current, "ca", "issue", "old").End(0)
	today := startAgent(m, current, "today")
	old := startAgent(m, released, "old", "--join", today.addr)
	old.command("listen", "--group", "workers").Await("listening")
	old.command("subscribe", "news").Await("subscribed")
	old.command("subscribe", "--group", "readers", "tasks").Await("subscribed")

	token := strings.Repeat("t", 8000)
	refused := func(args ...string) {
		t.Helper()
		p := today.command(append(args, "body", "--header", "token="+token)...)
		if code := p.Wait(); code == 0 || !strings.Contains(p.Out()+p.Err(), "accepts only 1024; upgrade old") {
			t.Errorf("%v exited with %d, want a refusal that names the old node: %s%s", args, code, p.Out(), p.Err())
		}
	}
	today.command("send", "--wait", "@workers", "body", "--header", "token="+token[:1024-len("token")]).End(0)
	refused("send", "old")
	refused("send", "@workers")
	refused("push", "old")
	refused("broadcast")
	refused("publish", "--acked", "news")
	refused("publish", "--acked", "tasks")

	for _, to := range []string{"old", "@workers"} {
		today.command("send", "--outbox", "--attempts", "1", to, "stored for "+to, "--header", "token="+token).End(0)
	}
	today.Until("both jobs wait", harness.Paced(func() bool {
		return strings.Count(today.command("outbox", "--json").End(0), "upgrade old") == 2
	}))
	old.command("leave").End(0)
	old.End(0)
	upgraded := startAgent(m, current, "old", "--join", today.addr)
	upgraded.Await("stored for old")
	listener := upgraded.command("listen", "--json", "--group", "workers")
	listener.Await("stored for @workers")
	listener.Await(token)
}
