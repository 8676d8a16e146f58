//go:build integration

package released

import (
	"errors"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestQueriesWithAReleasedNode(t *testing.T) {
	needHistory(t)
	t.Parallel()
	const command = `grep good || { head -c 500000 /dev/zero | tr '\0' x; echo why >&2; exit 3; }`
	m, program := harness.NewMachine(t), latest.build(t)
	today := m.Agent("today", "--tag", "role=web")
	releasedAgent(m, program, "old", "--tag", "role=web", "--join", today.Addr)
	m.Start(program, "listen", "--agent", "old", "--topic", "t", "--exec", command).Await("listening")
	// This listener runs the current CLI against the released agent.
	m.Parley("listen", "--agent", "old", "--topic", "u", "--exec", command).Await("listening")
	today.Parley("listen", "--topic", "t", "--topic", "u", "--exec", command).Await("listening")

	for _, topic := range []string{"t", "u"} {
		query := []string{"request", "--all", "--wait", "--timeout", "1m", "--parallel", "1", "--topic", topic}
		contains(t, today.Parley(append(query, "@role=web", "good")...).End(0), "old: good\ntoday: good\n")
		fromOld, fromToday, _ := strings.Cut(today.Parley(append(query, "--json", "*", "bad")...).End(6), "\n")
		contains(t, fromOld, `"node":"old","outcome":"HANDLER FAILED"`, "exit status 3")
		contains(t, fromOld, `"exit_code":3`, `"body":"xxx`)
		contains(t, fromToday, `"exit_code":3`, `"body":"xxx`)
	}

	// The current CLI sends a query through the released agent.
	contains(t, m.Parley("request", "--agent", "old", "--all", "--timeout", "1m", "--parallel", "1", "--topic", "t", "*", "good").End(0), "old: good\ntoday: good\n")
	contains(t, m.Parley("request", "--agent", "old", "--all", "--timeout", "1m", "--topic", "t", "@role=web", "good").End(0), "old: good\n", "today: good\n")
	m.Parley("request", "--agent", "old", "--all", "@role=db", "good").End(3)

	// The released CLI reports a handler's failure through either agent.
	for _, agent := range []string{"old", "today"} {
		failed := m.Start(program, "request", "--agent", agent, "--timeout", "1m", "--topic", "t", "today", "bad")
		failed.End(7)
		contains(t, failed.Err(), "HANDLER FAILED", "why (exit status 3)")
	}
}

// expectQueryRefusal checks the query of a client whose agent is the released one.
func expectQueryRefusal(t *testing.T, c *client.Client) {
	_, err := firstOf(c.RequestAll(t.Context(), "@g", "t", nil))
	if !errors.Is(err, client.ErrNotDelivered) || !strings.Contains(err.Error(), "restart the agent") {
		t.Errorf("query through the released agent: got %v, want a refusal that advises a restart", err)
	}
}

// useQueries needs a listener on the node "a" that echoes the topic "t" in the group @g.
func useQueries(t *testing.T, c *client.Client) {
	for _, target := range []string{"@g", client.AllNodes} {
		reply, err := firstOf(c.RequestAll(t.Context(), target, "t", []byte("x")))
		if err != nil || reply.Node != "a" || string(reply.Body) != "x" {
			t.Errorf("query to %s: got %+v, %v; want x from a", target, reply, err)
		}
	}
	_, err := firstOf(c.RequestAll(t.Context(), "@nobody", "t", nil))
	if !errors.Is(err, client.ErrEmptyGroup) || strings.Contains(err.Error(), "--") {
		t.Errorf("query to nobody: got %v, want ErrEmptyGroup without a flag in its advice", err)
	}
}
