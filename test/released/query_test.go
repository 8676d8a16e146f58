//go:build integration

package released

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestQueriesWithAReleasedNode(t *testing.T) {
	needHistory(t)
	t.Parallel()
	eachRelease(t, func(t *testing.T, r release) {
		const command = `grep good || { head -c 500000 /dev/zero | tr '\0' x; echo why >&2; exit 3; }`
		m, program := harness.NewMachine(t), r.build(t)
		today := m.Agent("today", "--tag", "role=web")
		releasedAgent(m, program, "old", "--tag", "role=web", "--join", today.Addr)
		m.Start(program, "listen", "--agent", "old", "--topic", "t", "--exec", command).Await("listening")
		// This listener runs the current CLI against the released agent.
		m.Parley("listen", "--agent", "old", "--topic", "u", "--exec", command).Await("listening")
		today.Parley("listen", "--topic", "t", "--topic", "u", "--exec", command).Await("listening")

		for _, topic := range []string{"t", "u"} {
			query := []string{"request", "--all", "--wait", "--timeout", "1m", "--parallel", "1", "--topic", topic}
			contains(t, today.Parley(append(query, "@role=web", "good")...).End(0), "old: good\ntoday: good\n")
			fromOld, fromToday, _ := strings.Cut(today.Parley(append(query, "--json", "bad")...).End(6), "\n")
			contains(t, fromOld, `"node":"old","outcome":"HANDLER FAILED"`, "exit status 3")
			contains(t, fromToday, `"exit_code":3`, `"body":"xxx`)
			if r.version >= v05 {
				contains(t, fromOld, `"exit_code":3`, `"body":"xxx`)
			} else if strings.Contains(fromOld, "exit_code") {
				t.Errorf("the released node reports an exit code: %s", fromOld)
			}
		}

		// A released receiver stops its handler command when the caller's timeout expires, so the query must not
		// continue with the next node.
		m.Start(program, "listen", "--agent", "old", "--topic", "slow", "--exec", "sleep 60").Await("listening")
		stopped := today.Parley("request", "--all", "--to", "old,today", "--timeout", "5s", "--parallel", "1", "--topic", "slow", "x").End(6)
		contains(t, stopped, "today: NOT DELIVERED: not sent: the query stopped because it cannot tell whether old has finished: it runs an older version")

		// The current CLI sends a query through the released agent.
		contains(t, m.Parley("request", "--agent", "old", "--all", "--timeout", "1m", "--parallel", "1", "--topic", "t", "good").End(0), "old: good\ntoday: good\n")
		if r.version >= v02 {
			contains(t, m.Parley("request", "--agent", "old", "--all", "--timeout", "1m", "--topic", "t", "@role=web", "good").End(0), "old: good\n", "today: good\n")
			m.Parley("request", "--agent", "old", "--all", "@role=db", "good").End(3)
		}

		// The released CLI reports a handler's failure through either agent, even if its version ignores the handler's
		// output.
		for _, agent := range []string{"old", "today"} {
			failed := m.Start(program, "request", "--agent", agent, "--timeout", "1m", "--topic", "t", "today", "bad")
			failed.End(7)
			contains(t, failed.Err(), "HANDLER FAILED", "why (exit status 3)")
		}
	})
}
