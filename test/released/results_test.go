//go:build integration

package released

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// storeJob stores a job on the topic t with --result, and returns its ID.
func storeJob(a *harness.Agent, args ...string) string {
	return strings.TrimSpace(a.Parley(append([]string{"send", "--outbox", "--result", "--topic", "t"}, args...)...).End(0))
}

// releasedAgent starts an agent with the given program. Commands that are run through the returned Agent use the
// current CLI.
func releasedAgent(m *harness.Machine, program, name string, flags ...string) *harness.Agent {
	m.Program = program
	defer func() { m.Program = "" }()
	return m.Agent(name, flags...)
}

func TestJobIDFromAReleasedSender(t *testing.T) {
	needHistory(t)
	t.Parallel()
	m := harness.NewMachine(t)
	today := m.Agent("today", "--data-dir", "today", "--tag", "is=today")
	old := releasedAgent(m, latest.build(t), "old", "--data-dir", "old", "--join", today.Addr)
	today.Parley("listen", "--topic", "t", "--exec", `echo "[$PARLEY_JOB_ID]"`).Await("listening")

	for _, to := range []string{"@is=today", "today"} {
		id := storeJob(old, to, "x")
		contains(t, old.Parley("outbox", "result", id).End(0), "["+id+"]")
	}
}
